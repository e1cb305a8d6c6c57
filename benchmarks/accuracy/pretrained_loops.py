"""Sites train a head on embeddings, or LoRA adapters, in their own loops. Prints error rates and shares of a gain.

    python benchmarks/accuracy/pretrained_loops.py FOLDER head|lora [RUN...] [--seeds 1 2] [--opposed 1] [--attackers 2]

A run is METHOD[+judge][/SCREEN][@ATTACK]. The attack 'standard' stands for each attack of the standard suite. The last
sites attack, and are never scored. The first --opposed sites have swapped labels, and are scored apart. A judge holds
out a quarter of the rows. The share is that of the gain of plain averaging over learning alone, both without attack.

For 'head', FOLDER holds reviews_minilm.npz, with embeddings x (rows, features), classes y that are 0 or 1, and the
domain of each row in task. Seven domains of at least 220 rows are drawn, and each site trains on 20 rows.

For 'lora', it holds reviews_tokens.npz, with the tokens (sites, rows, length) of all-MiniLM-L6-v2, without padding, and
their classes y (sites, rows). Each site trains on 64 rows. Only the top two layers have adapters, so the others are
computed once. This needs the extra 'transformers', and downloads the model. A run of six sites takes about 25 seconds.
"""

from __future__ import annotations

import argparse
import copy
import io
import warnings
from collections.abc import Callable
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.nn.functional import cross_entropy

import dmtl
from dmtl.study._suite import STANDARD_ATTACKS

POISONS: dict[str, Callable[[torch.Tensor, torch.Tensor], tuple[torch.Tensor, torch.Tensor]]] = {
    "label-flip": lambda x, y: (x, 1 - y),
    "noise-features": lambda x, y: (x.mean(0) + x.std(0) * torch.randn(x.shape, generator=torch.Generator()), y),
}
"""The standard attacks on rows, which a loop has to apply by itself."""


class Problem(NamedTuple):
    """The shuffled rows of each site, and how a site trains on the first of them."""

    sites: list[tuple[torch.Tensor, torch.Tensor]]
    model: torch.nn.Module
    rows: int
    steps: int
    step_size: float


class TopLayers(torch.nn.Module):
    """The last layers of an encoder, and a linear head on the mean of their outputs."""

    def __init__(self, layers: torch.nn.ModuleList, width: int) -> None:
        super().__init__()
        self.layers = copy.deepcopy(layers)
        self.head = torch.nn.Linear(width, 2)

    def forward(self, hidden: torch.Tensor) -> Any:
        for layer in self.layers:
            output = layer(hidden)
            hidden = output[0] if isinstance(output, tuple) else output
        return self.head(hidden.mean(1))


def load_heads(folder: Path) -> Callable[[np.random.Generator], Problem]:
    """Return a function that draws seven sites with a linear head."""
    file = np.load(folder / "reviews_minilm.npz")
    x = torch.tensor(file["x"]).float()
    x /= x.std()
    y = torch.tensor(file["y"]).long()

    def draw(rng: np.random.Generator) -> Problem:
        domains = rng.permutation(np.unique(file["task"]))[:7]
        orders = [rng.permutation(np.flatnonzero(file["task"] == domain)) for domain in domains]
        return Problem([(x[order], y[order]) for order in orders], torch.nn.Linear(x.shape[1], 2), 20, 80, 0.002)

    return draw


def load_adapters(folder: Path) -> Callable[[np.random.Generator], Problem]:
    """Return a function that draws the rows of the sites and their initial adapters."""
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModel

    file = np.load(folder / "reviews_tokens.npz")
    encoder = AutoModel.from_pretrained("sentence-transformers/all-MiniLM-L6-v2").eval()
    top_layers = encoder.encoder.layer[4:]
    encoder.encoder.layer = encoder.encoder.layer[:4]
    with torch.no_grad():
        states = [encoder(tokens).last_hidden_state for tokens in torch.tensor(file["tokens"]).long()]
    labels = torch.tensor(file["y"]).long()

    def draw(rng: np.random.Generator) -> Problem:
        order = rng.permutation(labels.shape[1])
        adapters = LoraConfig(target_modules=["query", "value"], lora_alpha=16, modules_to_save=["head"])
        model = get_peft_model(TopLayers(top_layers, encoder.config.hidden_size), adapters).eval()
        return Problem([(x[order], y[order]) for x, y in zip(states, labels, strict=True)], model, 64, 40, 0.003)

    return draw


def train_site(problem: Problem, rank: int, peer: dmtl.Peer | None = None, has_judge: bool = False) -> Any:
    """Return a site's model after its last optimiser step."""
    x, y = problem.sites[rank]
    model = copy.deepcopy(problem.model)
    optimizer = torch.optim.AdamW([weight for weight in model.parameters() if weight.requires_grad], problem.step_size)
    count = problem.rows - has_judge * problem.rows // 4
    generator = torch.Generator().manual_seed(rank)
    order = torch.cat([torch.randperm(count, generator=generator) for _ in range(problem.steps)])

    def judge() -> torch.Tensor:
        return cross_entropy(model(x[count : problem.rows]), y[count : problem.rows], reduction="none")

    if peer:
        peer.optimizer(optimizer, every=4, model=model, judge=judge if has_judge else None)
    for batch in order[: 8 * problem.steps].view(-1, 8):
        optimizer.zero_grad()
        cross_entropy(model(x[batch]), y[batch]).backward()
        optimizer.step()
    return model


def measure_errors(problem: Problem, run: str, attackers: int) -> list[float]:
    """Return the test error rate of each site that never attacks."""
    defence, _, attack = run.partition("@")
    method, _, screen = defence.partition("/")
    honest_count = len(problem.sites) - attackers
    settings: dict[str, Any] = {"screen": screen} if screen else {}
    if attack in POISONS:
        poisoned_sites = [POISONS[attack](*site) for site in problem.sites[honest_count:]]
        problem = problem._replace(sites=problem.sites[:honest_count] + poisoned_sites)
    elif attack:
        settings |= {"byzantine": [*range(honest_count, len(problem.sites))], "attack": attack}

    def train_in_network() -> Any:
        with dmtl.join(topology="complete", method=method.removesuffix("+judge")) as peer:
            return train_site(problem, peer.rank, peer, method.endswith("+judge"))

    if run == "alone":
        models = [train_site(problem, rank) for rank in range(honest_count)]
    else:
        models = dmtl.spawn(train_in_network, len(problem.sites), **settings)[:honest_count]
    with torch.no_grad():
        return [
            float((model(x[problem.rows :]).argmax(1) != y[problem.rows :]).float().mean())
            for model, (x, y) in zip(models, problem.sites, strict=False)
        ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("model", choices=["head", "lora"])
    parser.add_argument("runs", nargs="*", default=["alone", "average", "auto", "auto:related=true"])
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2, 3])
    parser.add_argument("--opposed", type=int, default=0)
    parser.add_argument("--attackers", type=int, default=1)
    options = parser.parse_args()
    torch.set_num_threads(1)
    warnings.simplefilter("ignore")
    draw = (load_heads if options.model == "head" else load_adapters)(options.folder)
    problems = []
    for seed in options.seeds:
        torch.manual_seed(seed)
        problem = draw(np.random.default_rng(seed))
        sites = [(x, 1 - y if rank < options.opposed else y) for rank, (x, y) in enumerate(problem.sites)]
        problems.append(problem._replace(sites=sites))
    runs = [run.replace("@standard", f"@{attack}") for run in options.runs for attack in STANDARD_ATTACKS]
    means = {}
    for run in dict.fromkeys(runs):
        with redirect_stderr(io.StringIO()):
            errors = np.array([measure_errors(problem, run, options.attackers) for problem in problems])
        seed_errors = errors[:, options.opposed :].mean(axis=1)
        means[run] = seed_errors.mean()
        line = f"{run}: error {means[run]:.3f}, by seed {' '.join(f'{error:.3f}' for error in seed_errors)}"
        if options.opposed:
            line += f"; opposed sites {errors[:, : options.opposed].mean():.3f}"
        elif means.keys() >= {"alone", "average"}:
            line += f"; share {(means['alone'] - means[run]) / (means['alone'] - means['average']):.0%}"
        print(line, flush=True)


if __name__ == "__main__":
    main()
