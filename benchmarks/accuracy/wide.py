"""Wide tasks: the error of ``auto`` beside local and central models, with and without forgers, and its cost.

    python benchmarks/accuracy/wide.py [--data FOLDER] [--seeds 2] [--sets har ...] [--tables errors costs]

further.md defines the figures, and lists the files of FOLDER.
"""

from __future__ import annotations

import argparse
import resource
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import chain, product
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from scipy import sparse
from scipy.linalg import block_diag, solve
from sklearn.linear_model import LassoCV, RidgeCV
from threadpoolctl import threadpool_limits
from wide_sets import SITTING, Tasks, draw_tasks, draw_words, read_fashion, read_genes, read_plays, read_sensors

import dmtl

FIRST_SEED = 21
STEPS = 80
"""of the accelerated proximal gradient method, for each strength of a path"""

Decomposition = Callable[[np.ndarray], tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]]
"""From slopes (tasks, p) to the sizes that a penalty sums, and to a function that multiplies these by factors."""


class Case(NamedTuple):
    """A set of tasks as a function of the seed, and the aim of ``forge`` against it."""

    make: Callable[[int], Tasks]
    aim: str
    is_related: bool = True


CASES = {
    "features-100": Case(partial(draw_tasks, "features", 50, 100, False), "erase"),
    "features-400c": Case(partial(draw_tasks, "features", 50, 400, True), "erase"),
    "features-5000c": Case(partial(draw_tasks, "features", 100, 5000, True), "flatten"),
    "most-features-1000": Case(partial(draw_tasks, "most features", 50, 1000, False), "mislead"),
    "mean-400": Case(partial(draw_tasks, "mean", 50, 400, False), "erase"),
    "subspace-400c": Case(partial(draw_tasks, "subspace", 50, 400, True), "echo"),
    "unrelated-100c": Case(partial(draw_tasks, "unrelated", 50, 100, True), "pull", is_related=False),
    "sparse-400": Case(partial(draw_tasks, "sparse", 50, 400, False), "echo", is_related=False),
    "genes": Case(read_genes, "echo", is_related=False),
}
FILES = {
    "har": ("har/har_features561.npz", partial(read_sensors, SITTING, 40), "pull"),
    "fashion": ("fashion_mnist/fashion_mnist.npz", read_fashion, "erase"),
    "shakespeare": ("shakespeare/shakespeare.txt", read_plays, "echo"),
    "vehicle": ("vehicle/vehicle.npz", partial(read_sensors, 1, 15), "pull"),
}
"""name -> file in the folder of data, its reader, and the aim of ``forge``"""


def score_local_models(tasks: Tasks) -> list[float]:
    """Return the errors of a lasso and a ridge that each task cross-validates."""
    ridges = np.var(tasks.training[0][0], axis=0).sum() * np.logspace(-3, 2, 16)
    pairs = list(zip(tasks.training, tasks.tests, strict=False))
    return [
        tasks.score(model.fit(*training).predict(test[0]) for training, test in pairs)
        for model in (LassoCV(alphas=15, eps=0.02, tol=1e-3), RidgeCV(ridges))
    ]


def score_server(tasks: Tasks) -> float:
    """Return the least test error over three penalties and their strengths."""
    x, y = map(np.array, zip(*tasks.training, strict=True))
    models = chain(_fit_means(x, y), _fit_path(x, y, _split_by_feature), _fit_path(x, y, _split_by_direction))
    return min(
        tasks.score(test[0] @ slopes[task] + intercepts[task] for task, test in enumerate(tasks.tests))
        for slopes, intercepts in models
    )


def _fit_means(x: np.ndarray, y: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield slopes and intercepts of ridges on a common model plus a deviation of each task."""
    centre = x.mean(axis=(0, 1))
    length = np.sqrt(x.var(axis=(0, 1)).sum())
    scaled = (x - centre) / length
    stacked = np.vstack(scaled)
    between = stacked @ stacked.T + 1
    within = block_diag(*(scaled @ scaled.mT + 0.1))
    for own_share, ridge in product((0, 0.1, 0.4, 0.9), (0.03, 0.2, 1, 5)):
        kernel = (1 - own_share) * between + own_share * within + ridge * np.eye(y.size)
        duals = solve(kernel, y.ravel(), assume_a="pos").reshape(y.shape)
        pulls = (duals[:, None] @ scaled)[:, 0] / length
        slopes = (1 - own_share) * pulls.sum(axis=0) + own_share * pulls
        yield slopes, (1 - own_share) * duals.sum() + 0.1 * own_share * duals.sum(axis=1) - slopes @ centre


def _split_by_feature(slopes: np.ndarray) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    return np.linalg.norm(slopes, axis=0), lambda factors: slopes * factors


def _split_by_direction(slopes: np.ndarray) -> tuple[np.ndarray, Callable[[np.ndarray], np.ndarray]]:
    squares, axes = np.linalg.eigh(slopes @ slopes.T)
    return np.sqrt(squares.clip(0)), lambda factors: axes * factors @ axes.T @ slopes


def _fit_path(x: np.ndarray, y: np.ndarray, split: Decomposition) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield slopes and intercepts for falling strengths of a penalty."""
    means = x.mean(axis=1)
    centred = (x - means[:, None]).astype(np.float32)
    targets = y[:, None].astype(np.float32)
    curvature = np.linalg.eigvalsh(centred @ centred.mT).max()
    threshold = split((targets @ centred)[:, 0] / curvature)[0].max()
    slopes = np.zeros(means.shape, np.float32)
    for _ in range(9):
        threshold *= 0.6
        previous = slopes
        for step in range(STEPS):
            ahead = slopes + step / (step + 3) * (slopes - previous)
            residuals = targets - ahead[:, None] @ centred.mT
            sizes, rescale = split(ahead + (residuals @ centred)[:, 0] / curvature)
            previous = slopes
            slopes = rescale(1 - threshold / sizes.clip(threshold))
        yield slopes, y.mean(axis=1) - np.vecdot(means, slopes)


def fit(tasks: Tasks, aim: str = "", method: str = "auto") -> Any:
    """Return the fitted estimator; with an ``aim``, the last fifth of the ranks forge."""
    x, y = zip(*tasks.training, strict=True)
    stack = sparse.vstack if sparse.issparse(x[0]) else np.vstack
    forgers = ",".join(map(str, range(len(tasks.tests), len(x))))
    settings = {"byzantine": forgers, "attack": f"forge:aim={aim}"} if aim else {}
    estimator = dmtl.MultiTaskClassifier if tasks.has_classes else dmtl.MultiTaskRegressor
    model = estimator(method, topology="random-regular:d=6", settings=settings)
    return model.fit(stack(x), np.concatenate(y), np.repeat(range(len(x)), tasks.rows))


def score(tasks: Tasks, model: Any) -> float:
    """Return the test error of a fitted estimator."""
    return tasks.score(model.predict(x, [task] * len(y)) for task, (x, y) in enumerate(tasks.tests))


def measure(tasks: Tasks, aim: str) -> list[float]:
    """Return the errors of local models, server, ``auto`` and the attacked run, and the count of true features."""
    model = fit(tasks)
    true_count = np.nan
    if tasks.shared:
        first_ten = {feature.name for feature in model.network_.summary().shared_features[:10]}
        true_count = len(first_ten & {f"x[:, {column}]" for column in tasks.shared})
    local = [*score_local_models(tasks), score(tasks, fit(tasks, method="local:best=true"))]
    errors = [*local, score_server(tasks), score(tasks, model), score(tasks, fit(tasks, aim))]
    return [*errors, true_count]


def list_errors(cases: Mapping[str, Case], seeds: range) -> Iterator[str]:
    """Yield the table of the mean errors, and its summary. The figures of each seed go to standard error."""
    yield "| set | lasso | ridge | alone | server | `auto` | `forge` | aim | gain, % | under `forge` | true features |"
    yield "|---" * 11 + "|"
    ratios = []
    shares = []
    for name, case in cases.items():
        figures = [measure(case.make(seed), case.aim) for seed in seeds]
        print(name, np.round(figures, 3).tolist(), file=sys.stderr)
        *errors, true_count = np.mean(figures, axis=0)
        lasso, ridge, alone, server, *ours = errors
        local = min(lasso, ridge, alone)
        ratios.append(np.array(ours) / local)
        gains = ["", ""]
        if case.is_related:
            shares.append(100 * (local - np.array(ours)) / (local - server))
            gains = [f"{share:.0f}" for share in shares[-1]]
        features = "" if np.isnan(true_count) else f"{true_count:.1f}"
        yield f"| {' | '.join([name, *(f'{error:.2f}' for error in errors), case.aim, *gains, features])} |"
    yield "\n| | no attack | `forge` |\n|---|---|---|"
    yield "| error over the best local model, worst set | {:.2f} | {:.2f} |".format(*np.max(ratios, axis=0))
    if shares:
        yield "| gain, mean over the related sets | {:.0f} % | {:.0f} % |".format(*np.mean(shares, axis=0))


def fit_lassos(tasks: Tasks) -> None:
    """Fit scikit-learn's default lasso to each task."""
    for x, y in tasks.training:
        LassoCV().fit(x, y)


def measure_cost(learn: Callable[[Tasks], Any], make: Callable[[int], Tasks]) -> str:
    """Return two cells: the processor seconds of a fit, and the peak memory of this process in megabytes."""
    tasks = make(FIRST_SEED)
    start = time.process_time()
    with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
        learn(tasks)
    return f"{time.process_time() - start:.1f} | {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f}"


def list_costs() -> Iterator[str]:
    """Yield the table of costs. Each fit has a new process, so that its peak memory is its own."""
    yield "| fit | processor seconds | peak MB |\n|---|---|---|"
    draw = partial(draw_tasks, "features", 100, test_rows=0)
    jobs = {
        "`auto`, 100 rows of 500 columns": (fit, partial(draw, 500, True)),
        "`auto`, 100 rows of 5,000 columns": (fit, partial(draw, 5000, True)),
        "`LassoCV()` on each of these tasks": (fit_lassos, partial(draw, 5000, True)),
        "`auto`, 200 sparse rows of 50,000 columns": (fit, partial(draw_words, 200, 50_000)),
    }
    for name, job in jobs.items():
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            yield f"| {name} | {process.submit(measure_cost, *job).result()} |"


def main() -> None:
    """Print the tables."""
    flags = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    flags.add_argument("--seeds", type=int, default=2)
    flags.add_argument("--data", type=Path, help="the folder of the real data")
    flags.add_argument("--sets", nargs="+", choices=[*CASES, *FILES])
    flags.add_argument("--tables", nargs="+", choices=["costs", "errors"], default=["costs", "errors"])
    options = flags.parse_args()
    cases = {}
    for name in options.sets or [*CASES, *(FILES if options.data else ())]:
        if name in CASES:
            cases[name] = CASES[name]
            continue
        file, read, aim = FILES[name]
        if not (options.data and (options.data / file).is_file()):
            flags.error(f"the set {name!r} needs {file} in the folder of --data. See further.md, or name other --sets.")
        cases[name] = Case(partial(read, options.data / file), aim)
    seeds = range(FIRST_SEED, FIRST_SEED + options.seeds)
    tables = {"costs": list_costs(), "errors": list_errors(cases, seeds)}
    with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
        for name in options.tables:
            for line in tables[name]:
                print(line, flush=True)
            print()


if __name__ == "__main__":
    main()
