"""Multi-task methods in a loop of the user's own: a small network on sites that are related and differ.

    python benchmarks/robustness/own_sites.py [--methods auto laplacian] [--attacks sign-flip alie] [--seeds 3]

Six sites on a complete graph have 100 rows each. Their targets come from one random network whose last layer differs
from site to site by ``--apart`` times its size. Adam takes 300 steps, with an exchange after every ten. Each cell is
the mean squared error of the sites 0 to 4 on new rows; under an attack site 5 is Byzantine. ``+judge`` gives a method
the losses of 32 further rows. The last line is for a frozen first layer with factors B A of rank 4: by how much the
product of the averaged factors misses the mean of the products, as a share of that mean.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path
from statistics import mean

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import torch

import dmtl
from benchmarks.harness import parser, table

SITES, FEATURES, HIDDEN = 6, 10, 32
METHODS = ("alone", "average", "auto", "auto+judge", "laplacian", "network-lasso", "ditto", "mean-regularised")
METHODS += ("pfedme", "apfl", "fedala", "resilient-mtl+judge")


def rows(seed: int, site: int, apart: float) -> list[tuple[torch.Tensor, torch.Tensor]]:
    """Return the rows of a site for training, for judging and for the test."""
    common, own = (torch.Generator().manual_seed(1000 * seed + stream) for stream in (0, 1 + site))
    first, last = torch.randn(FEATURES, 8, generator=common) / 2, torch.randn(8, 1, generator=common)
    x = torch.randn(1132, FEATURES, generator=own)
    y = (x @ first).tanh() @ (last + apart * torch.randn(8, 1, generator=own)) / 2
    y[:132] += 0.3 * torch.randn(132, 1, generator=own)
    return list(zip(x.split([100, 32, 1000]), y.split([100, 32, 1000]), strict=True))


def error(method: str, attack: str, seed: int, apart: float, rate: float, steps: int) -> float:
    """Return the mean test error of the honest sites."""
    name, judged, _ = method.partition("+judge")
    faults = {"byzantine": f"{SITES - 1},", "attack": attack} if attack != "none" else {}

    def train() -> float:
        torch.manual_seed(seed)
        layers = torch.nn.Linear(FEATURES, HIDDEN), torch.nn.ReLU(), torch.nn.Linear(HIDDEN, 1)
        model = torch.nn.Sequential(*layers)
        optimizer = torch.optim.Adam(model.parameters(), lr=rate)
        with dmtl.join(topology="complete", method="average" if name == "alone" else name, **faults) as peer:
            (x, y), held_out, test = rows(seed, peer.rank, apart)

            def losses(x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
                return (model(x) - y).square()

            if name != "alone":
                peer.optimizer(optimizer, 10, model, judge=(lambda: losses(*held_out)) if judged else None)
            for batch in torch.randint(len(x), (steps, 32)):
                optimizer.zero_grad()
                losses(x[batch], y[batch]).mean().backward()
                optimizer.step()
        return float(losses(*test).mean().detach())

    with warnings.catch_warnings(action="ignore"):  # that a method has no defence is what the table shows
        return mean(dmtl.spawn(train, ranks=SITES)[:-1])


def missed(seed: int, apart: float, rate: float, steps: int) -> list[float]:
    """Return that share in each exchange."""

    def train() -> torch.Tensor:
        torch.manual_seed(seed)
        first, last = torch.nn.Linear(FEATURES, HIDDEN).requires_grad_(False), torch.nn.Linear(HIDDEN, 1)
        a, b = torch.nn.Parameter(torch.randn(4, FEATURES) / FEATURES**0.5), torch.nn.Parameter(torch.zeros(HIDDEN, 4))
        optimizer, updates = torch.optim.Adam(trained := [a, b, *last.parameters()], lr=rate), []
        with dmtl.join(topology="complete") as peer:
            (x, y), *_ = rows(seed, peer.rank, apart)
            for step, batch in enumerate(torch.randint(len(x), (steps, 32)), 1):
                optimizer.zero_grad()
                (last((first(x[batch]) + x[batch] @ (b @ a).T).relu()) - y[batch]).square().mean().backward()
                optimizer.step()
                if not step % 10:
                    own = (b @ a).detach()
                    peer.average(trained)
                    updates.append(torch.stack([own, (b @ a).detach()]))
        return torch.stack(updates)

    wanted, made = torch.stack(dmtl.spawn(train, ranks=SITES)).mean(0).unbind(1)
    shares: list[float] = ((made - wanted).flatten(1).norm(dim=1) / wanted.flatten(1).norm(dim=1)).tolist()
    return shares


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--methods", nargs="+", default=METHODS)
    flags.add_argument("--attacks", nargs="+", default=["none"])
    flags.add_argument("--seeds", type=int, default=3)
    flags.add_argument("--first-seed", type=int, default=10)
    flags.add_argument("--apart", type=float, nargs="+", default=[0.3])
    flags.add_argument("--rate", type=float, default=0.01)
    flags.add_argument("--steps", type=int, default=300)
    given = flags.parse_args()
    torch.set_num_threads(1)
    seeds = range(given.first_seed, given.first_seed + given.seeds)
    columns = [(attack, apart) for apart in given.apart for attack in given.attacks]

    def cell(method: str, attack: str, apart: float) -> str:
        return f"{mean(error(method, attack, seed, apart, given.rate, given.steps) for seed in seeds):.3f}"

    lines = [[method, *(cell(method, *column) for column in columns)] for method in given.methods]
    print(table(["method", *(f"apart {apart}, attack {attack}" for attack, apart in columns)], lines))
    shares = torch.tensor([missed(seed, given.apart[0], given.rate, given.steps) for seed in seeds]).mean(0)
    print(f"\nproducts of averaged factors miss by {shares[0]:.1%} in the first exchange, {shares[-1]:.1%} in the last")


if __name__ == "__main__":
    main()
