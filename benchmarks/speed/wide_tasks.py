"""Processor seconds on wide tasks and on several classes, in turns with ``LogisticRegressionCV`` on each task alone.

    python benchmarks/speed/wide_tasks.py --data FOLDER [--wisdm SOURCE] [--parts peer growth commands] [--turns 3]

``peer`` needs FOLDER/har/har_features561.npz, and 'dmtl fetch wisdm' unless SOURCE is a file with the arrays X, y and
task. ``growth`` draws its own rows. ``commands`` times 'dmtl check' on HAR and the steps of ./run_mpi.sh, with the
start of their processes.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import numpy as np
from sklearn.linear_model import LogisticRegressionCV
from threadpoolctl import threadpool_limits

import dmtl
from benchmarks import harness
from dmtl.cli.main import cli
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import find_component

PARTS = ("peer", "growth", "commands")
LOSSES = {"HAR": "logistic", "WISDM": "softmax"}
TRAINING_SHARES = {"HAR": 0.25, "WISDM": 0.2}
NETWORK = ("--partition", "natural", "--topology", "random-regular:d=6")
ONLY_TRAINING = ("--eval-every", "10000", "--no-twin", "--no-baseline", "--force", "--quiet")
RUNS = (("HAR", "empirical-bayes", ""), ("HAR", "auto", ""), ("WISDM", "auto", ""), ("WISDM", "auto", "forge"))
"""The set, the method, and the attack of a fifth of the ranks."""
FEATURES = (500, 4000)
GROWTH_ROWS = 85
GROWTH_RANKS = 7
HAR_FILE = "har/har_features561.npz"
"""Data set 240 of the UCI repository, as the arrays X, y (activities counted from 0) and task (people)."""
SITTING = 3


def read_arrays(source: str, folder: Path | None) -> Any:
    """Return the arrays X, y and task of a file in the folder, or of a named set."""
    if source.endswith(".npz"):
        return np.load(folder / source)
    pool = find_component("data", source)().load(0, 0)
    return {"X": pool.x, "y": pool.y, "task": pool.task}


def write_rows(name: str, source: str, folder: Path | None, path: Path) -> list[int]:
    """Write a set with its division into training and test rows; return a random fifth of its tasks."""
    arrays = read_arrays(source, folder)
    x = arrays["X"].astype(np.float64)
    y = arrays["y"] == SITTING if name == "HAR" else arrays["y"]
    task = arrays["task"]
    rng = np.random.default_rng(0)
    draws = rng.random(len(y))
    is_test = np.zeros(len(y), np.bool_)
    for number in np.unique(task):
        rows = np.flatnonzero(task == number)
        is_test[rows] = (draws[rows].argsort().argsort() + 1) / len(rows) > TRAINING_SHARES[name]
    np.savez(path, X=x[:, np.isfinite(x).all(axis=0)], y=y.astype(np.float64), task=task, test=is_test)
    ranks = rng.permutation(task.max() + 1)
    return sorted(ranks[: len(ranks) // 5].tolist())


def time_peer(path: Path) -> float:
    """Return the processor seconds in which scikit-learn fits each task alone, without reading the file."""
    x, y, task, is_test = map(np.load(path).get, ("X", "y", "task", "test"))
    start = process_time()
    for number in np.unique(task):
        rows = (task == number) & ~is_test
        if np.ptp(y[rows]):  # It refuses rows of a single class.
            LogisticRegressionCV(cv=3).fit(x[rows], y[rows])
    return process_time() - start


def time_run(options: Sequence[str]) -> float:
    """Return the processor seconds of ``dmtl run`` in this process, from reading the file to writing the folder."""
    with TemporaryDirectory() as folder, redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        start = process_time()
        cli(["run", *options, *ONLY_TRAINING, "--out", f"{folder}/run"], standalone_mode=False)
        return process_time() - start


def compare_with_peer(paths: dict[str, Path], byzantine: dict[str, list[int]], turns: int) -> Iterator[list[str]]:
    """Yield a line for each run. Neither side is charged for its imports."""
    time_run(["--data", "synthetic:rows=20,features=401,classes=2", "--algorithm", "auto", "--ranks", "4"])
    for name, method, attack in RUNS:
        options = ["--data", str(paths[name]), "--loss", LOSSES[name], *NETWORK, "--algorithm", method]
        if attack:
            options += ["--byzantine", ",".join(map(str, byzantine[name])), "--attack", attack]
        label = f"`{method}` on {name}" + (f" under `{attack}`" if attack else "")
        harness.say(label)
        pairs = harness.alternated(turns, partial(time_run, options), partial(time_peer, paths[name]))
        seconds = [f"{median(column):.1f}" for column in zip(*pairs, strict=True)]
        yield [label, *seconds, harness.spread([own / peer for own, peer in pairs], 1)]


def fit_drawn_tasks(features: int, ranks: int = GROWTH_RANKS) -> None:
    """Run ``empirical-bayes`` on tasks of two classes, each of which is a neighbour of all others."""
    data = f"synthetic:rows={round(GROWTH_ROWS / 0.75)},features={features},classes=2"
    settings = {"data": data, "test": 0.25, "algorithm": "empirical-bayes", "topology": "complete", "ranks": ranks}
    Runner(dmtl.plan(dmtl.load(settings))).run()


def read_peak_kilobytes() -> int:
    """Return the peak memory of this process on Linux. That of ``getrusage`` would begin at its parent's peak."""
    return int(Path("/proc/self/status").read_text("utf-8").partition("VmHWM:")[2].split()[0])


def measure_rank(features: int) -> tuple[float, float]:
    """Return the processor seconds and the megabytes that a run adds to a fresh process, for each of its ranks."""
    fit_drawn_tasks(401, ranks=2)  # This loads the modules of wide tasks.
    before = read_peak_kilobytes()
    start = process_time()
    fit_drawn_tasks(features)
    seconds = process_time() - start
    kilobytes = read_peak_kilobytes() - before
    return seconds / GROWTH_RANKS, kilobytes / 1000 / GROWTH_RANKS


def measure_growth() -> Iterator[list[str]]:
    """Yield a line for each number of features, and one with the ratios."""
    costs = []
    for features in FEATURES:
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            costs.append(pool.submit(measure_rank, features).result())
        yield [f"{features:,}", f"{costs[-1][0]:.2f}", f"{costs[-1][1]:.1f}"]
    yield [f"ratio: {FEATURES[-1] / FEATURES[0]:g}", *(f"{ratio:.1f}" for ratio in np.divide(costs[-1], costs[0]))]


def time_commands(*commands: Sequence[str]) -> str:
    """Return the processor seconds of some commands and of all processes that they start."""
    before = os.times()
    for command in commands:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=900)
    after = os.times()
    return f"{after.children_user + after.children_system - before.children_user - before.children_system:.1f}"


def measure_commands(har: Path, out: Path) -> Iterator[list[str]]:
    """Yield a line for the check of each method on HAR, and one for the demonstration."""
    check = [sys.executable, "-m", "dmtl", "check", "--data", str(har), "--loss", LOSSES["HAR"], *NETWORK]
    for method in ("empirical-bayes", "auto"):
        yield [f"`dmtl check` of `{method}` on HAR", time_commands([*check, "--algorithm", method])]
    demonstration = [str(harness.ROOT / "benchmarks" / "suites" / "demonstration.py"), "--out", str(out)]
    job = harness.mpi_job(10, sys.executable, [*demonstration, "run"])
    yield ["the steps and the report of `./run_mpi.sh`", time_commands(job, [sys.executable, *demonstration, "report"])]


def main() -> None:
    parser = harness.parser(__doc__, data=True)
    parser.add_argument("--wisdm", default="wisdm", metavar="SOURCE", help="a name of dmtl's, or a file in FOLDER")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--turns", type=int, default=3)
    arguments = parser.parse_args()
    sources = {}
    if {"peer", "commands"} & set(arguments.parts):
        harness.require_data(parser, arguments)
        sources["HAR"] = HAR_FILE
    if "peer" in arguments.parts:
        sources["WISDM"] = arguments.wisdm
    os.environ.update(harness.ONE_THREAD)
    warnings.simplefilter("ignore")
    print(harness.computer(harness.load()))
    with TemporaryDirectory() as folder, threadpool_limits(1):
        paths = {name: Path(folder, f"{name}.npz") for name in sources}
        byzantine = {name: write_rows(name, source, arguments.data, paths[name]) for name, source in sources.items()}
        tables: dict[str, tuple[list[str], Callable[[], Iterator[list[str]]]]] = {
            "peer": (
                ["run", "dmtl, s", "scikit-learn, s", "ratio"],
                lambda: compare_with_peer(paths, byzantine, arguments.turns),
            ),
            "growth": ([f"features of {GROWTH_ROWS} rows", "s for each rank", "MB for each rank"], measure_growth),
            "commands": (["command", "s"], lambda: measure_commands(paths["HAR"], Path(folder, "demonstration"))),
        }
        for part in arguments.parts:
            head, measure = tables[part]
            print(f"\n{harness.table(head, list(measure()))}", flush=True)


if __name__ == "__main__":
    main()
