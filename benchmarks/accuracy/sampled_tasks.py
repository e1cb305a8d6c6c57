"""The test error of ``auto`` with samples of the tasks, over that with all tasks.

    python benchmarks/accuracy/sampled_tasks.py [--draws 2] [--attacked-draws 10]

To be quick, the models are small, and are sampled by the rule for large ones. Each attack also meets the sample with
most attackers among a thousand.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.algorithms._relay import selection
from dmtl.data import Dataset
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import LeastSquares, Softmax

TEST_ROWS = 200


class Problem(NamedTuple):
    tasks: int
    rows: int
    features: int
    directions: int = 0
    """The dimension of the subspace in which the tasks differ, or 0 for all features."""
    classes: int = 0


PROBLEMS = {
    "numbers": Problem(800, 30, 15),
    "numbers, three directions": Problem(1500, 15, 20, directions=3),
    "classes": Problem(400, 25, 10, classes=3),
}
ATTACKED = Problem(500, 20, 8)
ATTACKS = ("forge", "forge:aim=mislead", "silent")
SEEDS = range(100, 1100)


def draw_tasks(problem: Problem, seed: int) -> list[Any]:
    """Return tasks whose slopes scatter around common ones."""
    rng = np.random.default_rng(seed)
    _, rows, features, directions, classes = problem
    common_slopes = rng.normal(size=(features, classes or 1))
    axes = rng.normal(size=(features, directions)) / directions**0.5 if directions else 0.5 * np.eye(features)
    tasks = []
    for _ in range(problem.tasks):
        x = rng.normal(size=(rows + TEST_ROWS, features))
        scores = x @ (common_slopes + axes @ rng.normal(size=(axes.shape[1], classes or 1))) / features**0.5
        if classes:
            y = (2 * scores + rng.gumbel(size=scores.shape)).argmax(axis=1).astype(float)
        else:
            y = scores[:, 0] + rng.normal(size=len(x))
        data = Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], classes)
        tasks.append((Softmax() if classes else LeastSquares()).build(data))
    return tasks


def measure_error(tasks: list[Any], seed: int, attack: str, nearest: int = 0) -> float:
    """Return the honest tasks' mean test error. Every fifth rank has the ``attack``, if there is one."""
    byzantine = dict.fromkeys(range(0, len(tasks), 5), attack) if attack else {}
    settings = {"algorithm": f"mixed-model:flooding=processes,nearest={nearest}", "topology": "random-regular:d=6"}
    plan = plan_for_runner(dmtl.load(settings | {"byzantine": byzantine, "seed": seed}), len(tasks), tasks=tasks)
    states = run_nodes(plan.nodes(range(len(tasks))), plan.config.rounds)
    metrics = [task.evaluate(states[rank].x) for rank, task in enumerate(tasks) if rank not in byzantine]
    error = float(np.mean([values.get("test_rmse") or values["test_error"] for values in metrics]))
    say(f"{plan.algorithm.session.selection.count} of {len(tasks)} tasks, seed {seed} {attack}: {error:.4f}")
    return error


def compare_errors(problem: Problem, seeds: list[int], attack: str = "") -> list[str]:
    """Return the number of tasks and of samples, and the mean and the worst ratio of the errors."""
    tasks = draw_tasks(problem, SEEDS[0])
    ratios = np.array([measure_error(tasks, seed, attack) for seed in seeds])
    ratios /= measure_error(tasks, SEEDS[0], attack, nearest=problem.tasks)
    return [str(problem.tasks), str(len(seeds)), f"{ratios.mean():.3f}", f"{ratios.max():.3f}"]


def count_sampled_attackers(seed: int) -> int:
    order = sorted(range(ATTACKED.tasks), key=selection.make_tie_breaker(seed, ATTACKED.tasks))
    return sum(rank % 5 == 0 for rank in order[: selection.FEWEST_SAMPLED])


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--draws", type=int, default=2)
    flags.add_argument("--attacked-draws", type=int, default=10)
    given = flags.parse_args()
    warnings.simplefilter("ignore")
    selection.SAMPLE_ENTRIES = 0
    rows = [[name, *compare_errors(problem, [*SEEDS[: given.draws]])] for name, problem in PROBLEMS.items()]
    seeds = [*SEEDS[: given.attacked_draws], max(SEEDS, key=count_sampled_attackers)]
    say(f"attackers in the samples: {[*map(count_sampled_attackers, seeds)]}")
    rows += [[f"numbers, a fifth `{attack}`", *compare_errors(ATTACKED, seeds, attack)] for attack in ATTACKS]
    print(table(("problem", "tasks", "samples", "mean ratio", "worst ratio"), rows))


if __name__ == "__main__":
    main()
