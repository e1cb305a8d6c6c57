"""Which coupling suits which relation of the tasks?

    python benchmarks/accuracy/which_method.py [--draws 10] [--jobs 2]

Tasks of linear regression with 20 features are related in one of five ways, or not at all. An entry is the squared
distance of the models from the true ones, relative to that of models learnt alone, summed over tasks and draws. As in
``real_tasks.py``, a fifth of the training rows selects ridge and strength from 21 candidates for every method, and the
minimisers are those of the methods of the same names on any network. The script takes two minutes on one core.
"""

from __future__ import annotations

import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.accuracy.real_tasks import METHODS, fit, scores
from benchmarks.accuracy.real_tasks_data import Rows, selection
from benchmarks.harness import parser, table

FEATURES, NOISE = 20, 0.5
RELATIONS = ("equal", "similar", "groups", "few features", "subspace", "unrelated")
COUPLINGS = ("pooled", "mean-regularised", "clustered, k = 5", "joint-sparse", "trace-norm", "relationship")


def truth(relation: str, tasks: int, rng: np.random.Generator) -> np.ndarray:
    """Return the true models (FEATURES, tasks), of length 1 on average."""
    own = rng.normal(size=(FEATURES, tasks))
    if relation == "unrelated":
        w = own
    elif relation == "few features":  # the same three for all tasks
        w = own * (np.arange(FEATURES) < 3)[:, None]
    elif relation == "subspace":
        w = rng.normal(size=(FEATURES, 2)) @ own[:2]
    else:
        centres = rng.normal(size=(FEATURES, 4 if relation == "groups" else 1))
        spread = {"equal": 0.0, "similar": 0.4, "groups": 0.1}[relation]
        w = centres[:, np.arange(tasks) % centres.shape[1]] + spread * own
    return w / np.sqrt(np.mean(np.sum(w**2, axis=0)))


def errors(relation: str, tasks: int, rows: int, seed: int) -> dict[str, float]:
    """Return the squared distance of all models from the true ones, for each method."""
    rng = np.random.default_rng([seed, tasks, rows, RELATIONS.index(relation)])
    w = truth(relation, tasks, rng)
    data = []
    for model in w.T:
        x = rng.normal(size=(rows, FEATURES))
        data.append(Rows((x, x @ model + NOISE * rng.normal(size=rows)), (x[:0], x[:0, 0])))
    inner = selection(data, seed)
    by_method = {}
    for name in ("alone", *COUPLINGS):
        settings = METHODS[name][1][::-1]
        losses = [_loss(models, inner) for models in fit(name, inner, settings, 0)]
        (models,) = fit(name, data, [settings[int(np.argmin(losses))]], 0)
        by_method[name] = float(np.sum((models[:-1] - w) ** 2))
    return by_method


def _loss(models: np.ndarray, tasks: list[Rows]) -> float:
    predicted = scores(models, tasks)
    return float(sum(np.sum((each - task.test[1]) ** 2) for each, task in zip(predicted, tasks, strict=True)))


def relative(cells: list[tuple[str, int, int]], draws: int, jobs: int) -> list[dict[str, str]]:
    """Return for each cell (relation, tasks, rows) the error of each method relative to 'alone'."""
    with ProcessPoolExecutor(jobs) as pool:
        results = list(pool.map(errors, *zip(*((*cell, seed) for cell in cells for seed in range(draws)), strict=True)))
    sums = [
        {name: sum(each[name] for each in results[index * draws :][:draws]) for name in results[0]}
        for index in range(len(cells))
    ]
    return [{name: f"{one[name] / one['alone']:.2f}" for name in COUPLINGS} for one in sums]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--draws", type=int, default=10)
    flags.add_argument("--jobs", type=int, default=2)
    given = flags.parse_args()
    ratios = relative([(relation, 16, 40) for relation in RELATIONS], given.draws, given.jobs)
    heads = [name.partition(",")[0] for name in COUPLINGS]
    print(table(["relation", *heads], [[name, *each.values()] for name, each in zip(RELATIONS, ratios, strict=True)]))
    sizes = [(16, 10), (16, 40), (16, 160), (3, 20), (8, 20), (32, 20)]
    rows = []
    for relation, *methods in (("similar", "pooled", "mean-regularised"), ("subspace", "trace-norm")):
        ratios = relative([(relation, *size) for size in sizes], given.draws, given.jobs)
        rows += [[relation, method, *(each[method] for each in ratios)] for method in methods]
    print("\n" + table(["relation", "method", *(f"{tasks} tasks, {each} rows" for tasks, each in sizes)], rows))


if __name__ == "__main__":
    main()
