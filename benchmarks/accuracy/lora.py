"""Do adapters of a language model gain from multi-task learning, also with a Byzantine site?

FOLDER has one text for each site. The manual's figures are of Tiny Shakespeare (data/tinyshakespeare/input.txt in
github.com/karpathy/char-rnn) in six parts, each of which begins in another play:

    mkdir texts && split -n l/6 --additional-suffix .txt input.txt texts/
    python benchmarks/accuracy/lora.py texts --tune    # settings, on validation text and a seed of its own
    python benchmarks/accuracy/lora.py texts           # held-out loss with the settings in CHOSEN

A site uses the beginning of its text, in passages of 64 tokens: 32 to train on and 32 held out, which the seed draws,
and 16 further ones for validation. The last site is the Byzantine one where there is any, so all losses are means over
the others. Intervals are 95 % by Student's t for the paired differences of the seeds.

Two things make this cheap enough for one core. LoRA adapts the last block only, so the blocks below it are computed
once. And the vocabulary is cut to the tokens in these passages, so losses are lower than with the whole one.
"""

from __future__ import annotations

import copy
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from peft import LoraConfig, inject_adapter_in_model
from scipy import stats
from transformers import AutoModelForCausalLM, AutoTokenizer

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks import harness
from benchmarks.harness import table

MODEL = "distilbert/distilgpt2"
LENGTH, BATCH, EVERY = 64, 2, 4
"""tokens of a passage, passages of a step, and steps between two exchanges"""
RATES, EPOCHS = (0.001, 0.003, 0.01), (1, 2, 3, 4, 6)
"""what --tune tries for every way to train"""
SEEDS, TUNING_SEED = (1, 2, 3), 0
METHODS = {"alone": None, "one common adapter": "average", "multi-task": "bounded-pull"}
CHOSEN = {"alone": (0.001, 3), "one common adapter": (0.01, 3), "multi-task": (0.01, 3)}
"""learning rate and epochs, as --tune prints them"""


class Sites(NamedTuple):
    """The texts as the last block of the model sees them."""

    top: Any
    """the model from its last block on"""
    head: torch.Tensor
    """(vocabulary, width)"""
    hidden: torch.Tensor
    """(sites, passages, LENGTH, width) what the blocks below make of the tokens"""
    targets: torch.Tensor
    """(sites, passages, LENGTH) the next tokens, as rows of the head"""

    def loss(self, top: Any, site: int, passages: torch.Tensor) -> torch.Tensor:
        states = top(inputs_embeds=self.hidden[site, passages], use_cache=False).last_hidden_state
        return torch.nn.functional.cross_entropy(
            states.flatten(0, 1) @ self.head.T, self.targets[site, passages].flatten()
        )


def passages_of(folder: Path, count: int) -> torch.Tensor:
    """Return the first passages of each text, with the token that follows each: (sites, count, LENGTH + 1)."""
    tokenizer, needed = AutoTokenizer.from_pretrained(MODEL), count * LENGTH + 1
    files = sorted(folder.glob("*.txt"))
    if len(files) < 4:
        raise SystemExit(f"{folder} has {len(files)} files *.txt. Give a folder with one for each site, at least 4.")
    texts = [tokenizer(file.read_text("utf-8"), truncation=True, max_length=needed)["input_ids"] for file in files]
    for file, tokens in zip(files, texts, strict=True):
        if len(tokens) < needed:
            raise SystemExit(f"{file} has {len(tokens)} tokens, and a site needs {needed}. Lower --passages.")
    return torch.tensor(texts).unfold(1, LENGTH + 1, LENGTH)


@torch.no_grad()
def prepared(model: Any, tokens: torch.Tensor) -> Sites:
    """Compute the frozen blocks for passages (sites, count, LENGTH + 1)."""
    below, top = model.transformer, copy.deepcopy(model.transformer).requires_grad_(False)
    top.h, top.wte = top.h[-1:], torch.nn.Embedding(0, 0)
    top.wpe.weight.zero_()  # the positions are in what comes from below
    hidden = [below(site[:, :-1], output_hidden_states=True, use_cache=False).hidden_states[-2] for site in tokens]
    vocabulary, targets = tokens[..., 1:].unique(return_inverse=True)
    return Sites(top.requires_grad_(False), model.lm_head.weight[vocabulary], torch.stack(hidden), targets)


def losses(sites: Sites, method: str | None, rate: float, epochs: tuple[int, ...], seed: int, **faults: Any) -> Any:
    """Return the loss after each of these numbers of epochs, on validation text for the seed of --tune."""
    size, count = sites.targets.shape[:2]
    part = count * 2 // 5

    def train() -> list[float]:
        torch.manual_seed(seed)
        lora = LoraConfig(r=8, lora_alpha=16, target_modules=["c_attn", "c_proj", "c_fc"], fan_in_fan_out=True)
        top = inject_adapter_in_model(lora, copy.deepcopy(sites.top)).eval()
        optimizer = torch.optim.AdamW([one for one in top.parameters() if one.requires_grad], lr=rate)
        measured = []
        with dmtl.join(topology="complete", method=method or "average", seed=seed, **faults) as peer:
            if method:
                peer.optimizer(optimizer, every=EVERY, model=top)
            random = torch.Generator().manual_seed(1000 * seed + peer.rank)
            own, held_out = torch.randperm(2 * part, generator=random).split(part)
            unseen = torch.arange(2 * part, count) if seed == TUNING_SEED else held_out
            for epoch in range(1, max(epochs) + 1):
                for batch in own[torch.randperm(part, generator=random)].split(BATCH):
                    optimizer.zero_grad()
                    sites.loss(top, peer.rank, batch).backward()
                    optimizer.step()
                if epoch in epochs and peer.rank < size - 1:
                    with torch.no_grad():
                        measured.append(float(sites.loss(top, peer.rank, unseen)))
        return measured

    return np.mean(dmtl.spawn(train, ranks=size)[:-1], axis=0)


def tune(sites: Sites, names: list[str]) -> None:
    rows = []
    for name in names:
        by_rate = np.array([losses(sites, METHODS[name], rate, EPOCHS, TUNING_SEED) for rate in RATES])
        rows += [[name, str(rate), *(f"{loss:.3f}" for loss in row)] for rate, row in zip(RATES, by_rate, strict=True)]
        rate, epochs = np.unravel_index(by_rate.argmin(), by_rate.shape)
        print(f"{name}: ({RATES[rate]}, {EPOCHS[epochs]})", flush=True)
    print(table(["validation loss", "learning rate", *(f"epoch {epochs}" for epochs in EPOCHS)], rows))


def measure(sites: Sites, attacks: list[str], seeds: tuple[int, ...] = SEEDS) -> dict[str, Any]:
    """Return the held-out losses (seeds,) of each way to train."""
    ways: dict[str, tuple[str, dict[str, str]]] = {name: (name, {}) for name in METHODS}
    for attack in attacks:
        ways[f"multi-task beside {attack}"] = (
            "multi-task",
            {"byzantine": f"{len(sites.targets) - 1},", "attack": attack},
        )
    by_way = {}
    for way, (name, faults) in ways.items():
        rate, epochs = CHOSEN[name]
        by_way[way] = np.concatenate([losses(sites, METHODS[name], rate, (epochs,), seed, **faults) for seed in seeds])
        print(f"{way}: {by_way[way].round(4)}", flush=True)
    return by_way


def interval(differences: Any) -> str:
    half = stats.t.ppf(0.975, len(differences) - 1) * stats.sem(differences)
    return f"{differences.mean():+.3f} ± {half:.3f}"


def report(by_way: dict[str, Any]) -> None:
    alone, common, multi = (by_way[name] for name in METHODS)
    rows = []
    for way, loss in by_way.items():
        against = ["" if loss is other else interval(loss - other) for other in (alone, common)]
        kept = "" if way in METHODS else f"{(alone - loss).mean() / (alone - multi).mean():.0%}"
        rows.append([way, f"{loss.mean():.3f}", *against, kept])
    print(table(["", "held-out loss", "minus alone", "minus one common adapter", "gain over alone kept"], rows))


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--tune", nargs="*", choices=list(METHODS), help="try settings for these ways, or for all")
    parser.add_argument("--attacks", nargs="*", default=["sign-flip"])
    parser.add_argument("--passages", type=int, default=80, help="of each site, two fifths of them to train on")
    given = parser.parse_args()
    torch.set_num_threads(1)
    sites = prepared(AutoModelForCausalLM.from_pretrained(MODEL), passages_of(given.folder, given.passages))
    if given.tune is None:
        report(measure(sites, given.attacks))
    else:
        tune(sites, given.tune or list(METHODS))
    print(f"\n{len(sites.head)} tokens in the vocabulary; {time.process_time() / 60:.1f} CPU minutes")
    print(harness.computer(harness.load()))


if __name__ == "__main__":
    main()
