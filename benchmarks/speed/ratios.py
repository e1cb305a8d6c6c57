"""How far dmtl is from central tools, from hand-written numpy, from an earlier release and from the speed of memory.

    python benchmarks/speed/ratios.py --school school.npz
        all parts, in about fifteen minutes
    python benchmarks/speed/ratios.py --parts nodes screens
        some of: school, tune, nodes, command, growth, screens
    python benchmarks/speed/ratios.py --why network-lasso
        whether a method runs in node batches, and if not, at which line it leaves them

All times are processor times with one thread, which other load changes less than it does the clock. The two sides of a
ratio take turns, and the least time of each counts.

school    fits with default settings over statsmodels' MixedLM with random intercepts. statsmodels and the file are not
          part of dmtl. The file has the arrays X (15362, 28), y and task of the ILEA examination scores.
tune      a fit of School with tune="auto" over one with default settings
nodes     a round of diffusion on 1,000 nodes over the same arithmetic, stacked by hand; both must have the same bits
command   dmtl run on 10,000 nodes for 100 rounds, beside the source of an earlier commit, which git supplies
growth    dmtl run for 10 rounds on 100,000 nodes over that on 10,000
screens   a screen on 9 rows of ten million float32 over one product that reads them; install dmtl[fast]
"""

from __future__ import annotations

import os

os.environ.update({f"{library}_NUM_THREADS": "1" for library in ("OMP", "OPENBLAS", "MKL")})  # before numpy loads

import argparse
import subprocess
import sys
import tempfile
import traceback
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from time import process_time
from typing import Any
from unittest.mock import patch

import networkx as nx
import numpy as np

import dmtl
from dmtl.data import Dataset
from dmtl.experiment.specs import make_screen, parse_chain
from dmtl.runtime import simulated
from dmtl.tasks import LeastSquares

ROOT = Path(__file__).resolve().parents[2]
EARLIER = "71b63e5"
METHODS = ("laplacian", "auto", "mean-regularised", "joint-sparse", "trace-norm", "relationship")
SCREENS = ("median", "trimmed-mean:b=1", "cs-plus", "krum", "geometric-median")
STEP = 0.1
DIFFUSION = "--data synthetic:rows=20,features=29 --topology ring --algorithm diffusion"

WITH_FILE = ("school", "tune")

Row = tuple[str, str, str, float]
"""what is measured, its cost, the cost that it is compared with, and the ratio"""


def in_turns(turns: int, *programs: Callable[[], Any]) -> list[float]:
    """Return the least processor time of each program."""
    times = np.empty((turns, len(programs)))
    for turn in range(turns):
        for index, program in enumerate(programs):
            began = process_time()
            program()
            times[turn, index] = process_time() - began
    return list(times.min(axis=0))


def scores(path: Path) -> tuple[Any, Any, Any]:
    """Return features, targets and schools, once a small fit has loaded all modules."""
    with np.load(path) as file:
        x, y, task = file["X"].astype(np.float64), file["y"].astype(np.float64), file["task"]
    x = x[:, x.std(axis=0) > 0]
    dmtl.MultiTaskRegressor("auto").fit(x[task < 3], y[task < 3], tasks=task[task < 3])
    return x, y, task


def school(options: argparse.Namespace) -> Iterator[Row]:
    """Yield the time of each method's fit over that of MixedLM."""
    from sklearn.exceptions import ConvergenceWarning
    from statsmodels.regression.mixed_linear_model import MixedLM

    x, y, task = scores(options.school)
    # MixedLM needs independent columns, and each group of one-hot columns sums to the intercept.
    columns = np.column_stack((np.ones(len(x)), x))
    pivots = np.abs(np.diagonal(np.linalg.qr(columns, mode="r")))
    independent = columns[:, pivots > 1e-9 * pivots.max()]
    for method in options.methods:
        estimator = dmtl.MultiTaskRegressor(method)
        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            fit = partial(estimator.fit, x, y, tasks=task)
            central, ours = in_turns(options.turns, lambda: MixedLM(y, independent, task).fit(), fit)
        limit = any(issubclass(warning.category, ConvergenceWarning) for warning in said)
        rounds = f"{estimator.n_iter_} rounds" + ", not converged" * limit
        yield f"School, `{method}` ({rounds}), over `MixedLM`", f"{ours:.2f} s", f"{central:.2f} s", ours / central


def tune(options: argparse.Namespace) -> Iterator[Row]:
    """Yield the time of each method's fit with tuning over that without."""
    x, y, task = scores(options.school)
    for method in (method for method in options.methods if method != "auto"):  # which has nothing to tune
        both = [dmtl.MultiTaskRegressor(method, tune=setting) for setting in ("auto", "")]
        tuned, plain = in_turns(options.turns, *(partial(one.fit, x, y, tasks=task) for one in both))
        rounds = " over ".join(str(one.n_iter_) for one in both)
        yield (
            f"School, `{method}` ({rounds} rounds), tuned over plain",
            f"{tuned:.2f} s",
            f"{plain:.2f} s",
            tuned / plain,
        )


def problem(n: int) -> tuple[Any, Any, list[Any], nx.Graph]:
    """Return rows (n, 20, 30) with the constant, targets (n, 20), their tasks, and a ring with four neighbours."""
    rng = np.random.default_rng(0)
    x, y = np.concatenate((rng.normal(size=(n, 20, 29)), np.ones((n, 20, 1))), axis=2), rng.normal(size=(n, 20))
    none = (x[0, :0, :-1], y[0, :0]) * 2
    tasks = [LeastSquares().build(Dataset(rows[:, :-1], targets, *none)) for rows, targets in zip(x, y, strict=True)]
    return x, y, tasks, nx.circulant_graph(n, [1, 2])


def by_hand(x: Any, y: Any, sources: Any, weights: Any, screen: str, rounds: int) -> Any:
    """Return the models of diffusion, with the check of messages and for the median with the trust."""
    models = np.zeros((len(x), x.shape[2]))
    for _ in range(rounds):
        residuals = x @ models[..., None] - y[..., None]
        sent = models - STEP * ((x.mT @ residuals)[..., 0] / y.shape[1] + LeastSquares().l2 * models)
        if not (np.vecdot(sent, sent) <= 1e200).all():
            sys.exit("a message is invalid")
        if screen == "average":
            models = (weights[:, None] @ sent.take(sources, 0))[:, 0]
            continue
        own, a, b, c, d = rows = sent.take(sources.T, 0)
        second = np.maximum(np.minimum(a, b), np.minimum(c, d))
        third = np.minimum(np.maximum(a, b), np.maximum(c, d))
        models = np.minimum(np.maximum(own, np.minimum(second, third)), np.maximum(second, third))
        (rows[1:] == models).sum(axis=2)
    return models


def nodes(options: argparse.Namespace, n: int = 1000, rounds: int = 200) -> Iterator[Row]:
    """Yield the time of a node's round over that of hand-written stacks."""
    x, y, tasks, graph = problem(n)
    for screen in ("average", "median"):
        run = partial(dmtl.simulate, graph, tasks, f"diffusion:step_size={STEP}", screen=screen, curves=False)
        result = run(rounds=rounds)
        views = [state.view for state in result.states]
        sources, weights = np.array([(v.rank, *v.sources) for v in views]), np.array([v.weights for v in views])
        limit = partial(by_hand, x, y, sources, weights, screen, rounds)
        if result.models.tobytes() != limit().tobytes():
            sys.exit(f"with {screen} the stacks by hand have other bits than dmtl")
        start, whole, hand = in_turns(options.turns, partial(run, rounds=1), partial(run, rounds=1 + rounds), limit)
        ours, theirs = (1e6 * seconds / (n * rounds) for seconds in (whole - start, hand))
        yield f"a node's round, `{screen}`, over stacks by hand", f"{ours:.2f} us", f"{theirs:.2f} us", ours / theirs


def spent(source: Path, ranks: int, rounds: int, method: str = DIFFUSION) -> tuple[float, float]:
    """Return the processor seconds of dmtl run with the package in ``source``, and the MB of its largest process."""
    given = f"run {method} --ranks {ranks} -q"
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-m", "dmtl", *given.split(), "--rounds", str(rounds), "--out", "run"]
        job = subprocess.Popen(command, cwd=folder, env={**os.environ, "PYTHONPATH": str(source)})
        _, status, used = os.wait4(job.pid, 0)
    job.returncode = os.waitstatus_to_exitcode(status)
    if job.returncode:
        sys.exit(f"'dmtl {given}' ended with exit code {job.returncode}.")
    return used.ru_utime + used.ru_stime, used.ru_maxrss / 1000


def command(options: argparse.Namespace) -> Iterator[Row]:
    """Yield the time of a whole command of the earlier release over that of today."""
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.run(["git", "-C", str(ROOT), "archive", EARLIER], capture_output=True)
        if archive.returncode:
            sys.exit(f"git has no commit {EARLIER} in {ROOT}. Run the part 'command' in a full clone.")
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
        for source in (ROOT, Path(folder)):
            spent(source, 4, 1)  # Python compiles modules at their first import
        first, earlier, last = (spent(source, 10_000, 100)[0] for source in (ROOT, Path(folder), ROOT))
    ours = min(first, last)
    yield f"10,000 nodes, 100 rounds: {EARLIER} over today", f"{earlier:.1f} s", f"{ours:.1f} s", earlier / ours


def growth(options: argparse.Namespace) -> Iterator[Row]:
    """Yield time and memory of ten times the nodes."""
    first, many, last = (spent(ROOT, ranks, 10) for ranks in (10_000, 100_000, 10_000))
    for what, unit, large, small in zip(("time", "memory"), ("s", "MB"), many, np.minimum(first, last), strict=True):
        yield f"{what}, 100,000 nodes over 10,000", f"{large:.1f} {unit}", f"{small:.1f} {unit}", large / small


def screens(options: argparse.Namespace) -> Iterator[Row]:
    """Yield the time of each screen in passes over its rows."""
    rows, weights = np.random.default_rng(0).random((9, 10**7), np.float32), np.full(9, 1 / 9, np.float32)
    for name in SCREENS:
        screen = partial(make_screen(parse_chain(name, "screen")), rows, weights, (), None, None)
        screen()  # numba compiles
        ours, one = in_turns(2 * options.turns, screen, partial(np.dot, rows.ravel(), rows.ravel()))
        yield (
            f"`{name}`, 9 rows of 1e7 float32, over one pass",
            f"{1e3 * ours:.0f} ms",
            f"{1e3 * one:.0f} ms",
            ours / one,
        )


def why(method: str, screen: str) -> None:
    """Print how many rounds of a small network are batched, and where members last stepped alone."""
    _, _, tasks, graph = problem(16)
    made, make = list[Any](), simulated.form_batches

    def noted(members: Any) -> Any:
        made.extend(batches := make(members))
        return batches

    with patch.object(simulated, "form_batches", noted):
        dmtl.simulate(graph, tasks, method, screen=screen, rounds=200, stop="settled=0.01%", curves=False)
    print(f"{sum(batch.rounds for batch in made)} batched rounds")
    for batch in made:
        if batch.failure:
            traceback.print_exception(batch.failure, limit=-6, chain=False)


PARTS = {part.__name__: part for part in (school, tune, nodes, command, growth, screens)}


def main() -> None:
    """Print the table, row by row."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--parts", nargs="+", choices=PARTS, help="default: all; school and tune only with their file")
    parser.add_argument("--school", type=Path, metavar="FILE", help="the npz file of the School data")
    parser.add_argument("--methods", nargs="+", default=METHODS, help="those that are fitted to School")
    parser.add_argument("--turns", type=int, default=3, help="of the parts within this process")
    parser.add_argument("--why", metavar="METHOD", help="say where a method leaves its node batch")
    parser.add_argument("--screen", default="average", help="the screen for --why")
    options = parser.parse_args()
    if options.why:
        return why(options.why, options.screen)
    parts = options.parts or [name for name in PARTS if options.school or name not in WITH_FILE]
    if set(WITH_FILE) & set(parts) and not (options.school and options.school.is_file()):
        parser.error("the parts 'school' and 'tune' need the file of their data: give --school FILE")
    print("| | measured | compared with | ratio |\n|---|---|---|---|")
    for name in parts:
        for *cells, ratio in PARTS[name](options):
            print(f"| {' | '.join(cells)} | {ratio:.1f} |", flush=True)


if __name__ == "__main__":
    main()
