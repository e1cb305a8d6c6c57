"""Measure --screen auto where ranks train one neural network with mini-batches on unevenly split images.

    python benchmarks/robustness/mini_batches.py [FOLDER] [--cases mlp] [--columns auto auto/rotation] [--factor 10]

FOLDER holds mnist.npz and fashion_mnist.npz, at any depth, with the arrays X and y. Only the case 'digits' runs without
it. A case takes up to half an hour, and goes on after an interruption. guarantees.md explains the table.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import ROOT, parser, say, table
from benchmarks.robustness.outnumbered import SUITE
from benchmarks.runner.journal import Journal
from dmtl.attacks._rewind import Rewind
from dmtl.attacks.common.directions import normalise_vector
from dmtl.attacks.common.echo import iterate_victims
from dmtl.attacks.common.received import Rushing
from dmtl.core.types import Block, Inbox, Task, View

MLP = {"data": "mnist", "test": 0.25, "partition": "dirichlet:alpha=0.5", "test_set": "common", "rounds": 200}
MLP |= {"graph": "complete", "ranks": 10, "loss": "mlp:hidden=24,batch=16", "algorithm": "diffusion:step_size=0.2"}
SPARSE = MLP | {"graph": "random-regular:d=6", "ranks": 20}
DIGITS = {"data": "digits", "loss": "mlp:hidden=16,batch=8", "algorithm": "diffusion:step_size=0.1"}
CASES = {
    "mlp": MLP,
    "shards": MLP | {"partition": "shards"},
    "sparse": SPARSE,
    "fashion": SPARSE | {"data": "fashion_mnist", "test_set": "own", "algorithm": "diffusion:step_size=0.1"},
    "cnn": MLP | {"ranks": 8, "rounds": 100, "loss": "cnn", "algorithm": "diffusion"},
    "digits": MLP | DIGITS | {"ranks": 8, "rounds": 100},
    "ring": MLP | {"graph": "ring"},
    "lost-messages": MLP | {"link": "drop=0.4"},
    "matching": MLP | {"time_varying": "matching"},
    "large-sites": MLP | {"partition": "quantity-skew:0.3", "algorithm": "fedavg-gossip:step_size=0.1", "rounds": 30},
}


@dataclass(frozen=True)
class Turn(Rushing):
    """Turn each victim's body and head, but keep their distances from zero and from their first values."""

    aim: str
    """'classes' shifts the head's classes, 'uphill' raises the attacker's loss, and 'half' erases half of the head."""

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = outbox.copy()
        first_models = dict(memory)
        index = np.arange(task.dim)
        is_head = index >= [*task.layers.values()][-1].where.start
        for victim in iterate_victims(outbox, inbox, view):
            model = victim.message[0]
            first_model = first_models.setdefault(victim.row, model.copy())
            directions = {"classes": np.roll(model, 1) * is_head, "half": model * is_head * (-1) ** index}
            direction = task.grad(model, view.batch()) if self.aim == "uphill" else directions[self.aim]
            move = victim.spread[0, 0] * normalise_vector(direction)
            for part in (is_head, ~is_head):
                axis = normalise_vector(first_model[part])
                learnt, turned = (vector[part] - (vector[part] @ axis) * axis for vector in (model, model + move))
                malicious[victim.row, 0, part] = (
                    model[part] - learnt + np.linalg.norm(learnt) * normalise_vector(turned)
                )
        return malicious, first_models


@dataclass(frozen=True)
class Alternate(Rewind):
    """Pull as 'rewind' does, but in the opposite direction in every third round, which lowers the running mean."""

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, memory = super().__call__(outbox, inbox, memory, task, view)
        for victim in iterate_victims(outbox, inbox, view) if view.round % 3 == 0 else ():
            malicious[victim.row] = 2 * victim.message - malicious[victim.row]
        return malicious, memory


TURNS = {f"turn-{aim}": Turn(aim) for aim in ("classes", "uphill", "half")}
NNM = "nnm:f=2+trimmed-mean:b=2"
COLUMNS = {
    "alone": ("average", ["alone"]),
    "average": ("average", ["none"]),
    "no-tolerance": ("step-clipping", ["none"]),
    "auto": ("auto", ["none"]),
    "auto/suite": ("auto", SUITE),
    "nnm/simple": (NNM, ["rewind:reach=0.5", "label-flip", "min-max"]),
    "auto/rotation": ("auto", [*TURNS]),
    "nnm/rotation": (NNM, [*TURNS]),
    "nnm+auto/rotation": ("nnm:f=2+step-clipping:tolerance=1.4", [*TURNS]),
    "auto/alternate": ("auto", ["alternate"]),
    "auto/late": ("auto", ["late"]),
}
"""The screen and the attacks of each column. A cell is the mean over the seeds of their largest errors."""


def write_sample(folder: Path, job: dict[str, Any], target: Path) -> str:
    """Write 4,000 images, with half of their resolution for an MLP, and return the path."""
    with np.load(next(folder.rglob(f"{job['data']}.npz"))) as archive:
        sample = np.random.default_rng(0).permutation(len(archive["y"]))[:4000]
        pixels = archive["X"][sample].reshape(-1, 28, 28)
        if job["loss"] != "cnn":
            pixels = np.float32(pixels.reshape(-1, 14, 2, 14, 2).mean(axis=(2, 4)).reshape(-1, 196) / 255)
        np.savez(target, X=pixels, y=archive["y"][sample])
    return str(target)


def measure_errors(job: dict[str, Any], screen: str, attack: str, seed: int) -> list[float]:
    """Return the mean and the largest error rate of the ranks that never attack."""
    attackers = np.sort(np.random.default_rng(seed).permutation(job["ranks"])[: round(job["ranks"] / 5)]).tolist()
    if attack == "alone":
        job = job | {"algorithm": "local" + "".join(job["algorithm"].partition(":")[1:])}
    elif attack != "none":
        aimed = TURNS | {"alternate": Alternate(), "late": f"sleeper:t0={job['rounds'] - 20},inner=rewind"}
        job = job | {"byzantine": attackers, "attack": aimed.get(attack, attack)}
    result = dmtl.simulate(screen=screen, seed=seed, every=10**6, twin=False, baseline=False, force=True, **job)
    errors = np.delete(result.summary()["test_error"].to_numpy(), attackers)
    return [errors.mean(), errors.max()]


def measure_cell(case: str, job: dict[str, Any], column: str, seeds: list[int], journal: Journal, repeated: int) -> str:
    """Return a cell. Later seeds run only the ``repeated`` attacks that did most harm on the first one."""
    screen, attacks = COLUMNS[column]

    def measure(label: str, seed: int, screen: str, attack: str) -> list[float]:
        errors = measure_errors(job, screen, attack, seed)
        say(f"{label} {screen} {attack} {seed}: {errors[0]:.3f}")
        return errors

    worst_errors = []
    for seed in seeds:
        runs = [(f"{case} {job['rounds']}", seed, screen, attack) for attack in attacks]
        errors = dict(zip(attacks, journal.collect_values(runs, measure), strict=True))
        worst_errors.append(np.max([*errors.values()], axis=0))
        attacks = sorted(errors, key=errors.__getitem__)[-repeated:]
    return "{:.3f} ({:.2f})".format(*np.mean(worst_errors, axis=0))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("folder", type=Path, nargs="?")
    flags.add_argument("--cases", nargs="+", choices=CASES, default=["digits"])
    flags.add_argument("--columns", nargs="+", choices=COLUMNS, default=[*COLUMNS][:6])
    flags.add_argument("--seeds", nargs="+", type=int, default=[41, 42, 43])
    flags.add_argument("--factor", type=int, default=1, help="a factor on the rounds")
    flags.add_argument("--repeated", type=int, default=len(SUITE), help="the attacks that run on more than one seed")
    options = flags.parse_args()
    if not options.folder and options.cases != ["digits"]:
        flags.error("only the case 'digits' runs without a FOLDER of images.")
    journal = Journal(ROOT, "mini-batches")
    warnings.simplefilter("ignore")  # No attacked neural network has a guarantee.
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        for case in options.cases:
            job = CASES[case] | {"rounds": options.factor * CASES[case]["rounds"]}
            if job["data"] != "digits":
                job["data"] = write_sample(options.folder, job, Path(folder, f"{case}.npz"))
            settings = options.seeds, journal, options.repeated
            rows.append([case, *(measure_cell(case, job, column, *settings) for column in options.columns)])
    print(table(["case", *options.columns], rows))
    journal.discard()


if __name__ == "__main__":
    main()
