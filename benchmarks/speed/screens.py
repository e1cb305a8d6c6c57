"""Processor time of screens: whole simulations against the median, and single calls of NNM against ByzFL.

    python benchmarks/speed/screens.py [--screens ios:f=2] [--algorithm diffusion] [--attack alie] [--dims 30 1000000]

A simulation has 200 synthetic tasks with six neighbours each. A call aggregates seven vectors by NNM and the median,
and --dims needs the package byzfl. Both sides of a ratio run in one process, in turns.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import process_time
from timeit import timeit

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import alternated, parser, spread, table, topology
from dmtl.screens import NNM, CSPlus, Gate, Median, StepClipping
from dmtl.screens.piped import Piped

SCREENS = ("nnm:f=2+median", "ios:f=2", "faba:f=2", "geometric-median", "arc:f=2+median", "bucketing+median")
TASKS = 200
ROUNDS = 60
"""The length of every run. A stopping criterion would give each screen another one."""


def compare(work: Callable[[], object], reference: Callable[[], object], repeats: int, calls: int = 1) -> list[str]:
    """Return the milliseconds of a call of each function, and their ratio. The first calls are not timed."""
    work()
    reference()
    timers = [partial(timeit, function, timer=process_time, number=calls) for function in (work, reference)]
    seconds = np.array(alternated(repeats, *timers)) / calls
    return [*(f"{1e3 * value:.4g}" for value in np.median(seconds, axis=0)), spread(seconds[:, 0] / seconds[:, 1])]


def simulate(screen: str, algorithm: str, attack: str | None) -> None:
    """Plan and run one simulation, in which a fifth of the ranks may attack."""
    settings = {"data": "synthetic", "ranks": TASKS, "algorithm": algorithm, "screen": screen}
    if attack:
        settings |= {"byzantine": list(range(TASKS // 5)), "attack": attack}
    dmtl.simulate("random-regular:d=6", rounds=ROUNDS, every=10**6, twin=False, baseline=False, **settings)


def compare_call(d: int, repeats: int) -> list[str]:
    """Compare NNM and the median on seven vectors of length ``d`` with ByzFL's."""
    import byzfl

    rows = np.random.default_rng(0).normal(size=(7, d))
    call = partial(Piped((NNM(2),), Median()), rows, np.full(7, 1 / 7), (), None, None)
    mix = byzfl.NNM(2)
    aggregate = byzfl.Median()
    return compare(call, lambda: aggregate(mix(rows)), repeats, max(50_000 // d, 1))


def compare_clipping(d: int, repeats: int) -> list[str]:
    """Compare 'step-clipping' on seven float32 vectors of length ``d`` with a gate and CS+."""
    rows = (5 + np.random.default_rng(0).normal(size=(7, d))).astype(np.float32)
    weights = np.full(7, 1 / 7, np.float32)
    screen = StepClipping(tolerance=1.4)
    view = topology("complete", 7).view(0)
    memory = screen(rows, weights, screen.init(None, view), None, view).memory
    call = partial(screen, rows, weights, memory, None, view)
    return compare(call, partial(Piped((Gate(),), CSPlus(2)), rows, weights, (), None, None), repeats, 10)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--screens", nargs="*", default=SCREENS)
    flags.add_argument("--algorithm", default="laplacian:strength=auto")
    flags.add_argument("--attack")
    flags.add_argument("--dims", type=int, nargs="+", default=[], help="lengths of the vectors in single calls")
    flags.add_argument("--repeats", type=int, default=5)
    options = flags.parse_args()
    warnings.simplefilter("ignore")  # Some ranks have more Byzantine neighbours than a screen withstands.
    run = partial(simulate, algorithm=options.algorithm, attack=options.attack)
    rows = [
        [screen, "median", *compare(partial(run, screen), partial(run, "median"), options.repeats)]
        for screen in options.screens
    ]
    rows += [[f"one call, d={d}", "ByzFL", *compare_call(d, options.repeats)] for d in options.dims]
    rows.append(["step-clipping, d=1000000", "gate+cs-plus", *compare_clipping(10**6, options.repeats)])
    print(table(["work", "reference", "ms", "ms of the reference", "ratio (range)"], rows))


if __name__ == "__main__":
    main()
