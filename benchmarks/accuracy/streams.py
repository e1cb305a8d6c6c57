"""Online errors of 'auto', River and the published online methods, on ten tasks of four benchmarks.

    dmtl fetch school parkinsons landmine wisdm
    pip install river
    python benchmarks/accuracy/streams.py [--sets school] [--methods dmtc] [--seeds 101 102]
    python benchmarks/accuracy/streams.py --cost

benchmarks/accuracy.md describes the table. Without River, its row is left out.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from time import process_time
from types import SimpleNamespace
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table
from dmtl.algorithms import HedgedStream
from dmtl.algorithms.wrappers import Streamed
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import LeastSquares, Logistic, Softmax

TASKS = 10
HONEST = 8
ROWS = 80
TEST_ROWS = 20
ALONE = "local:best=true"
PUBLISHED = {
    "resilient-mtl": ("rule=none", [f"<={size}" for size in (0.005, 0.02, 0.1, 0.5)]),
    "dmtc": ("coupling=0", [f"<={size}/sqrt(t)" for size in (0.03, 0.1, 0.3, 1, 3)]),
    "drom": ("g=0", [f"<={size}/sqrt(t)" for size in (0.03, 0.1, 0.3, 1, 3)]),
}
"""For each method, the setting that turns cooperation off, and the step sizes that are tried."""


def draw_tasks(name: str, seed: int) -> list[Any]:
    """Return standardised tasks with shuffled rows, so that the test rows resemble those of the stream."""
    pool = dmtl.plan(dmtl.load({"data": name, "algorithm": "local"})).pool
    rng = np.random.default_rng(seed)
    chosen = rng.choice(np.flatnonzero(np.bincount(pool.task) >= ROWS + TEST_ROWS), TASKS, replace=False)
    rows = np.array([rng.choice(np.flatnonzero(pool.task == task), ROWS + TEST_ROWS, replace=False) for task in chosen])
    features = standardise(pool.x[rows])
    targets = pool.y[rows] if pool.classes else standardise(pool.y[rows])
    loss = {0: LeastSquares, 2: Logistic}.get(pool.classes, Softmax)()
    return [
        loss.build(Dataset(x[:ROWS], y[:ROWS], x[:0], y[:0], x[ROWS:], y[ROWS:], pool.classes))
        for x, y in zip(features, targets, strict=True)
    ]


def standardise(values: np.ndarray) -> np.ndarray:
    values = values.astype(float)
    return np.nan_to_num((values - np.nanmean(values, (0, 1))) / (np.nanstd(values, (0, 1)) + 1e-12))


def score(tasks: Sequence[Any], states: Sequence[Any]) -> np.ndarray:
    """Return the honest ranks' mean online error and mean final test error: the RMSE, or for classes the log loss."""
    errors = []
    for task, state in zip(tasks[:HONEST], states, strict=False):
        loss = state.online.loss / state.online.rows
        test = task.evaluate(state.x)
        errors.append(((2 * loss) ** 0.5, test["test_rmse"]) if task.has_noise else (loss, test["test_loss"]))
    return np.mean(errors, axis=0)


def simulate(tasks: Sequence[Any] | None, method: str, **settings: Any) -> list[Any]:
    """Return the last states of a streamed run, on these tasks or on the data of the settings."""
    settings |= {"algorithm": method, "stream": 1, "topology": "random-regular:d=6"}
    plan = dmtl.plan(dmtl.load(settings), tasks=tasks)
    return [state.model for state in run_nodes([*map(plan.node, range(TASKS))], plan.config.rounds)]


def surround(task: Any, threshold: float) -> Any:
    """Return the last state of a rank whose screen is dictated by an attacker who knows the next row and its target.

    The attacker helps while the rank's share of cooperation is below ``threshold``, and otherwise harms.
    """
    method: Any = Streamed(HedgedStream(), 1)
    state = method.init(np.zeros(task.dim), task, None)
    inbox = SimpleNamespace(valid=np.ones(1, bool))
    for round in range(task.training_rows):
        view = SimpleNamespace(round=round)
        future = method.step(state, inbox, state.x.copy, task, view).inner
        row = (round + 1) % task.training_rows
        gradient = task.window(row, row + 1).grad(future.alone.ravel())
        force = 30 if future.hedge.share >= threshold else -0.3
        centre = future.alone.ravel() + force * gradient / (np.linalg.norm(gradient) + 1e-12)
        state = method.step(state, inbox, centre.copy, task, view)
    return state


def follow_with_river(task: Any, setting: float) -> float:
    """Return the online error of River's Bayesian regression with this prior, or of its AdaGrad with this step."""
    from river import linear_model, optim

    x, y = task.parts.train
    rows = [dict(enumerate([*row[:-1], 3.0])) for row in x.tolist()]  # A larger constant frees the intercept.
    total = 0.0
    if task.has_noise:
        regressor = linear_model.BayesianLinearRegression(alpha=30 * setting**2)
        for row, target in zip(rows, y.tolist(), strict=True):
            total += (target - regressor.predict_one(row)) ** 2
            regressor.learn_one(row, target)
        return float(np.sqrt(total / len(y)))
    one_hot = y if y.ndim == 2 else np.column_stack((-y, y))
    classifier = linear_model.SoftmaxRegression(optim.AdaGrad(setting))
    for label in range(one_hot.shape[1]):  # An empty row announces a class.
        classifier.learn_one({0: 0.0}, label)
    for row, label in zip(rows, one_hot.argmax(axis=1).tolist(), strict=True):
        total -= np.log(max(classifier.predict_proba_one(row)[label], 1e-15))
        classifier.learn_one(row, label)
    return total / len(y)


def measure(name: str, seed: int, methods: Sequence[str]) -> dict[str, float]:
    """Return the errors of one draw, relative to learning alone."""
    tasks = draw_tasks(name, seed)

    def run(method: str, **settings: Any) -> np.ndarray:
        return score(tasks, simulate(tasks, method, seed=seed, rounds=ROWS, **settings))

    alone = run(ALONE)
    ratios = {}
    if "auto" in methods:
        attacks = ("ipm", "alie", "sign-flip", "mirror", "edge")
        runs = {
            "`auto`": [run("auto")],
            "`auto`, a fifth attacks": [
                run("auto", byzantine=[*range(HONEST, TASKS)], attack=attack) for attack in attacks
            ],
            "`auto`, all neighbours attack": [
                score(tasks, [surround(task, threshold) for task in tasks[:HONEST]]) for threshold in (0, 0.1, 0.4, 0.9)
            ],
        }
        # Two attackers dictate most plain averages, and strike when no row is left to refute them.
        ambush = f"sleeper:t0={ROWS - 1},inner=(sign-flip:scale=100)"
        runs["`auto --screen average`, attacked at the end"] = [
            run("auto", screen="average", byzantine=[*range(HONEST, TASKS)], attack=ambush)
        ]
        for label, errors in runs.items():
            ratios[label], ratios[f"{label}: final model"] = np.max(errors, axis=0) / alone
    if "river" in methods and find_spec("river"):
        means = [
            np.mean([follow_with_river(task, setting) for task in tasks[:HONEST]]) for setting in (0.03, 0.1, 0.3, 1)
        ]
        ratios["River, tuned, alone"] = min(means) / alone[0]
    for method in filter(PUBLISHED.__contains__, methods):
        isolation, sizes = PUBLISHED[method]
        ratios[f"`{method}`"] = run(method)[0] / alone[0]
        for label, options in (("tuned", ""), ("tuned, alone", f",{isolation}")):
            ratios[f"`{method}`, {label}"] = (
                min(run(f"{method}:step_size={size}{options}")[0] for size in sizes) / alone[0]
            )
    return ratios


def measure_cost(method: str, features: int, rows: int) -> str:
    """Return the processor milliseconds for a row of one rank, with ten ranks in one process."""
    start = process_time()
    simulate(None, method, data=f"synthetic:tasks={TASKS},features={features},rows={rows}", test=0)
    return f"{1000 * (process_time() - start) / (TASKS * rows):.2f}"


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--sets", nargs="+", default=["school", "parkinsons", "landmine", "wisdm"])
    flags.add_argument("--methods", nargs="+", default=["auto", "river", *PUBLISHED])
    flags.add_argument("--seeds", nargs="+", type=int, default=[101, 102])
    flags.add_argument("--cost", action="store_true", help="measure the time of a row instead")
    options = flags.parse_args()
    warnings.simplefilter("ignore")
    if options.cost:
        measure_cost("auto", 27, 10)  # This loads the modules.
        sizes = ((27, 1000), (27, 10_000), (561, 30))
        print(
            table(
                ["features", "rows", "milliseconds"], [[*map(str, size), measure_cost("auto", *size)] for size in sizes]
            )
        )
        return
    try:
        columns = [[measure(name, seed, options.methods) for seed in options.seeds] for name in options.sets]
    except dmtl.ConfigError as error:
        sys.exit(str(error))
    rows = [
        [label, *(f"{np.mean([draw[label] for draw in draws]):.2f}" for draws in columns)] for label in columns[0][0]
    ]
    print(table(["method", *options.sets], rows))


if __name__ == "__main__":
    main()
