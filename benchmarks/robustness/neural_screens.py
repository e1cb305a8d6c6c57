"""Measure --screen auto on neural networks, also under an attack that passes its gate.

python benchmarks/robustness/neural_screens.py [--cases ring common] [--rounds 1000] [--data FOLDER]

guarantees.md quotes the tables. The cases 'cnn' and 'cnn-shards' need MNIST.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import mnist, parser, require_data, table
from benchmarks.robustness.personalised import evaluate
from dmtl.attacks._neighbourhoods import Observation
from dmtl.attacks.common.directions import normalise_vector
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.errors import DivergedError
from dmtl.core.types import Block, Inbox, View

DIGITS = {"data": "digits", "task": "mlp:hidden=32", "algorithm": "diffusion:0.3", "ranks": 10, "topology": "complete"}
SKEWED = DIGITS | {"partition": "dirichlet:alpha=0.5"}
CNN = SKEWED | {"task": "cnn", "algorithm": "diffusion", "ranks": 8}
CASES = {
    "six": SKEWED | {"topology": "random-regular:d=6"},
    "ring": SKEWED | {"topology": "ring"},
    "shards": DIGITS | {"partition": "shards"},
    "common": DIGITS | {"partition": "shards", "test_set": "common"},
    "cnn": CNN,
    "cnn-shards": CNN | {"partition": "shards"},
}
AIMS = ("ascent", "apart")


@dataclass(frozen=True, slots=True)
class InsideGate(Omniscient):
    """Send each target its own model, moved almost as far as its gate allows.

    The attackers count as the farthest neighbours, which raises the median distance. They know the target's rows.
    """

    aim: Literal["ascent", "apart"] = "ascent"
    """The direction: up the target's loss, or away from its honest neighbours."""
    reach: float = 2.5
    """The length in median distances. The gate allows 3, but on a sparse graph the attacker can only estimate them."""

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        assert known
        malicious = outbox.copy()
        observation = Observation.from_inbox(outbox, inbox, view, known)
        for index, target in enumerate(view.targets):
            neighbourhood = observation.build_neighbourhood(target, 0)
            if neighbourhood is None or neighbourhood.byzantine.all():
                continue
            model = neighbourhood.honest_vectors[0]
            differences = neighbourhood.honest_vectors[1:] - model
            distances = np.sort(np.linalg.norm(differences, axis=1))
            median = distances[min((len(neighbourhood.byzantine) - 1) // 2, len(distances) - 1)]
            direction = known.task(target).grad(model) if self.aim == "ascent" else -differences.sum(axis=0)
            malicious[index, 0] = model + self.reach * median * normalise_vector(direction)
        return malicious


def measure(settings: dict[str, Any], attack: str, attackers: list[int], seeds: list[int]) -> str:
    """Return the mean test error of the other ranks, as a cell of the table."""
    if attack in AIMS:
        attack = f"benchmarks.robustness.neural_screens:InsideGate:aim={attack}"
    byzantine = [] if attack == "none" else [{"ranks": attackers, "attack": attack}]
    settings = settings | {"byzantine": byzantine, "truthful_scales": False}
    try:
        runs = [evaluate(settings | {"seed": seed}, attackers) for seed in seeds]
    except DivergedError:
        return "diverged"
    return f"{np.mean([rank['test_error'] for run in runs for rank in run]):.3f}"


def write_images(source: Path, folder: str) -> str:
    """Write 2,000 training and 1,000 test images of MNIST, and return the path of their file."""
    with np.load(source) as archive:
        rows = np.random.default_rng(2).permutation(len(archive["y"]))[:3000]
        images = archive["X"][rows].reshape(-1, 28, 28)
        labels = archive["y"][rows]
    path = f"{folder}/images.npz"
    np.savez(path, x_train=images[:2000], y_train=labels[:2000], x_test=images[2000:], y_test=labels[2000:])
    return path


def main() -> None:
    flags = parser(__doc__, data=True)
    flags.add_argument("--cases", nargs="+", choices=CASES, default=["six", "ring", "shards", "common"])
    flags.add_argument("--screens", nargs="+", default=["median", "auto"])
    flags.add_argument(
        "--attacks", nargs="+", default=["none", "sign-flip", "drift", "rewind:aim=zero,reach=2.5", *AIMS]
    )
    flags.add_argument("--attackers", nargs="+", type=int, default=[2, 7])
    flags.add_argument("--rounds", type=int, default=100)
    flags.add_argument("--seeds", nargs="+", type=int, default=[2, 3])
    given = flags.parse_args()
    warnings.simplefilter("ignore")  # Each attacked run warns that it has no guarantee.
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        for case in given.cases:
            settings = CASES[case] | {"rounds": given.rounds}
            if settings["task"] == "cnn":
                require_data(flags, given)
                settings["data"] = write_images(mnist(given.data), folder)
            local = {"algorithm": settings["algorithm"].replace("diffusion", "local")}
            alone = measure(settings | local, "none", given.attackers, given.seeds)
            for screen in given.screens:
                screened = settings | {"screen": screen}
                errors = [measure(screened, attack, given.attackers, given.seeds) for attack in given.attacks]
                rows.append([case, alone, f"`{screen}`", *errors])
    print(table(["case", "learning alone", "screen", *given.attacks], rows))


if __name__ == "__main__":
    main()
