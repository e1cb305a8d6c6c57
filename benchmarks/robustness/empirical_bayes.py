"""What does `empirical-bayes` keep of its gain under attacks that pass its screen? defence.md has the table."""

from __future__ import annotations

import sys
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))


import dmtl
from benchmarks.harness import parser, table
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.attacks._primal_dual import shift_votes
from dmtl.attacks.common.directions import normalise_vector
from dmtl.attacks.common.echo import iterate_victims
from dmtl.attacks.common.harm import find_harmful_direction, refit_model
from dmtl.attacks.minimisers import TargetVectors
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.types import Block, Inbox, Vec, View

RANKS = 10
BYZANTINE = (2, 7)
HONEST = [rank for rank in range(RANKS) if rank not in BYZANTINE]
SIX = "random-regular:d=6"
DATA = {
    "Produc": {"data": "produc", "tasks": "0-9", "test": 0.7},
    "Exam": {"data": "exam", "tasks": "0-9", "test": 0.8},
    "few rows": {"data": "synthetic:clusters=1,spread=0.1,rows=100,features=25", "ranks": RANKS, "test": 0.9},
    "two classes": {"data": "synthetic:classes=2,rows=100,features=8", "ranks": RANKS, "test": 0.8},
}
VOTES = {
    "rigid": 9 * np.array([-1.0, -1, -1, 1, 1, -1, 1, 1]),
    "loose": 9 * np.array([1.0, 1, 1, 1, -1, -1, 1, 1]),
}
"""Rows cannot correct a rigid prior, and overfit under a loose one. Both votes let neighbours pull hard."""


@dataclass(frozen=True)
class Lead(Omniscient):
    """Lead the target's common mean to a model that fits its training rows and is wrong on its test rows.

    The message is the target's own, moved by less than honest messages differ, so that it passes the screen and still
    fills the dual of the edge. The votes are extreme but valid.
    """

    votes: str = "rigid"
    reach: float = 0.5
    """The step, in median distances of the honest messages from the target's."""

    def prepare(self, view: View, known: Knowledge) -> Any:
        def choose_goal(task: Any) -> Vec:
            local_model = task.alone()[0]
            length = 10 * np.linalg.norm(local_model[: -task.intercepts])
            return refit_model(
                task, refit_model(task, local_model + length * find_harmful_direction(task, local_model, view))
            )

        return TargetVectors.from_tasks(view, known, choose_goal)

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        assert known is not None
        messages = outbox.copy()
        task = known.task(view.rank)
        first_vote = outbox.shape[1] - known.algorithm.message_votes(task)
        means = slice(0, first_vote, first_vote // known.algorithm._message_folds())
        for victim in iterate_victims(outbox, inbox, view):
            message = messages[victim.row]
            message[:] = victim.message
            gaps = (victim.others - message)[:, means, : -task.intercepts]
            step = self.reach * np.median(np.linalg.norm(gaps, axis=2))
            message[means] += step * normalise_vector(memory.rows[victim.row] - message[means].mean(axis=0))
            shift_votes(message[first_vote:], VOTES[self.votes])
        return messages


@dataclass(frozen=True)
class Decoy(Lead):
    """Make the feature that matters least to the target look like the only one, so that it takes all prior variance.

    The first message is the target's own, with a huge slope for that feature. Later ones lead the common mean to a
    model that has no other slope.
    """

    def prepare(self, view: View, known: Knowledge) -> Any:
        def choose_goal(task: Any) -> Vec:
            goal = task.alone()[0].copy()
            slopes = goal[: -task.intercepts].reshape(-1, task.intercepts)
            sizes = np.linalg.norm(slopes, axis=1)
            slopes[:] = 0
            slopes[sizes.argmin(), 0] = 10 * np.linalg.norm(sizes)
            return goal

        return TargetVectors.from_tasks(view, known, choose_goal)

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        assert known is not None
        messages = super().attack(outbox, inbox, memory, view, known)
        if not view.round:
            slopes = slice(-known.task(view.rank).intercepts)
            messages[:, 0, slopes] += memory.rows[:, slopes]
        return messages


SITUATIONS: dict[str, tuple[str, Any, dict[str, Any]]] = {
    "no attack": (SIX, None, {}),
    "no attack, 2 rounds": (SIX, None, {"rounds": 2}),
    "no attack, 10 rounds": (SIX, None, {"rounds": 10}),
    "`forge:aim=pull`": (SIX, "forge:aim=pull", {}),
    "false mean, wide prior": (SIX, Lead("loose"), {}),
    "false mean": (SIX, Lead(), {}),
    "false mean, 30 % of messages lost": (SIX, Lead(), {"link": "drop=0.3"}),
    "false mean, 600 rounds": (SIX, Lead(), {"rounds": 600}),
    "false feature": (SIX, Decoy(), {}),
    "ring, no attack": ("ring", None, {}),
    "ring, `drift`": ("ring", "drift", {}),
    "ring, false mean": ("ring", Lead(), {}),
    "ring, false feature": ("ring", Decoy(), {}),
}


def measure_error(tasks: list[Any], models: Any) -> float:
    """Return the mean test RMSE or error rate of the ranks that are never Byzantine."""
    metric = "test_rmse" if tasks[0].has_noise else "test_error"
    return float(np.mean([tasks[rank].evaluate(models[rank])[metric] for rank in HONEST]))


def measure_ratios(data: dict[str, Any], method: str, seed: int) -> list[float]:
    """Return the error in each situation over that of learning alone."""
    plan = dmtl.plan(dmtl.load(data | {"algorithm": method, "seed": seed}))
    tasks = [plan.node(rank).task for rank in range(RANKS)]
    error_alone = measure_error(tasks, fit_baseline_models(tasks))
    ratios = []
    for graph, attack, settings in SITUATIONS.values():
        byzantine = dict.fromkeys(BYZANTINE, attack) if attack else {}
        result = dmtl.simulate(graph, tasks, method, byzantine=byzantine, seed=seed, curves=False, **settings)
        ratios.append(measure_error(tasks, result.models) / error_alone)
    return ratios


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[14])
    flags.add_argument("--method", default="empirical-bayes")
    given = flags.parse_args()
    warnings.simplefilter("ignore", UserWarning)  # Short runs and cut rings are meant.
    rows = [[name] for name in SITUATIONS]
    for data in DATA.values():
        ratios = np.array([measure_ratios(data, given.method, seed) for seed in given.seeds])
        for row, by_seed in zip(rows, ratios.T, strict=True):
            row.append(f"{by_seed.mean():.2f}")
    print(table(["situation", *DATA], rows))


if __name__ == "__main__":
    main()
