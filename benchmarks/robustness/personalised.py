"""Measure gossip and primal-dual methods with --screen auto, which personalises their models.

    python benchmarks/robustness/personalised.py [--parts methods others lengths time]

It needs 'dmtl fetch school landmine computer-survey'. further.md explains the tables.
"""

from __future__ import annotations

import sys
import warnings
from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import numpy as np

import dmtl
from benchmarks.harness import parser, say, table
from benchmarks.robustness.personalised_sets import SETS, write_tasks
from benchmarks.robustness.screened import BYZANTINE, GRAPHS
from dmtl.experiment.plan import plan_for_runner
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner

METHODS = ("laplacian", "pdmm")
OTHERS = (
    *("dadmm", "diffusion", "mocha", "network-lasso"),
    *("amtl", "apfl", "ditto", "dmtc", "dmtc-joint", "dpfl", "drom", "fedala", "fedavg-gossip", "fedem"),
    *("fednova-gossip", "fedprox-gossip", "fedspd", "ifca", "laplacian-diffusion", "local-gossip", "mgda"),
    *("model-propagation", "pfedme", "private-coordinate-descent", "resilient-mtl", "scaffold-gossip"),
    *("shared-subspace", "uncertainty-weighted"),
)
ATTACKS = ("push", "lure")
DISGUISED_ATTACKS = ("hug", "benchmarks.robustness.personalised_attack:Disguise")
IMPOSTORS = ("benchmarks.robustness.personalised_attack:Impostors",)
EXPOSED_GRAPHS = ("six neighbours", "ring")
ALONE = {"algorithm": "local:best=true"}
Settings = dict[str, Any]


def evaluate(settings: Settings, ignored: Sequence[int] = BYZANTINE) -> list[dict[str, float]]:
    """Return the final metrics of all ranks but the ignored ones."""
    runner = Runner(plan_for_runner(dmtl.load(settings | {"eval_every": 10**6})), progress=False)
    states = runner.run(judge=False).states
    nodes = (node for node in runner.nodes if node.view.rank not in ignored)
    return [dict(node.algorithm.evaluate(states[node.view.rank].model, node.task)) for node in nodes]


def measure(draws: Sequence[Settings], graph: str = "six neighbours", attack: str = "", **settings: Any) -> Any:
    """Return for each draw the honest ranks' squared test error, or for classes their log loss."""
    settings |= {"topology": GRAPHS[graph], "byzantine": [{"ranks": BYZANTINE, "attack": attack}] if attack else []}
    runs = (evaluate(draw | settings) for draw in draws)
    return np.array([sum(rank.get("test_loss") or rank["test_rmse"] ** 2 for rank in run) for run in runs])


def measure_worst(draws: Sequence[Settings], attacks: Sequence[str], **settings: Any) -> list[float]:
    """Return the total error under the worst of some attacks, on each of the ``EXPOSED_GRAPHS``."""
    return [max(measure(draws, graph, one, **settings).sum() for one in attacks) for graph in EXPOSED_GRAPHS]


def draw_set(name: str, given: Namespace, seeds: int) -> list[Settings]:
    """Return the settings that read each draw of a set."""
    return [write_tasks(name, seed, given.scratch / f"{name[:3]}{seed}.npz") for seed in range(seeds)]


def compare_methods(given: Namespace) -> str:
    """Return the table of the methods on all sets."""
    lines = []
    for name in SETS:
        draws = draw_set(name, given, given.seeds)
        alone = measure(draws, **ALONE).sum()
        cells = [[measure(draws, algorithm="auto").sum()]]
        for method in METHODS:
            settings = {"algorithm": method, "screen": "auto", "rounds": given.rounds}
            cells.append([measure(draws, **settings).sum(), *measure_worst(draws, ATTACKS, **settings)])
        settings = {"algorithm": METHODS[0], "screen": "auto", "rounds": given.rounds}
        cells += [measure_worst(draws, attacks, **settings) for attacks in (DISGUISED_ATTACKS, IMPOSTORS)]
        cautious = settings | {"screen": "median", "personalise": True}
        cells.append(measure_worst(draws, DISGUISED_ATTACKS + IMPOSTORS, **cautious))
        lines.append([name, *(" / ".join(f"{error / alone:.2f}" for error in cell) for cell in cells)])
        say(" | ".join(lines[-1]))
    methods = (f"`{method}`" for method in ("auto", *METHODS))
    return table(["set", *methods, "disguised attacks", "impostors", "all three with `median`"], lines)


def compare_others(given: Namespace) -> str:
    """Return the table of all other methods under 'push', on one draw of three sets."""
    names = ("two clusters", "unrelated", "survey")
    draws = [draw_set(name, given, 1)[0] for name in names]
    alone = measure(draws, **ALONE)
    lines = []
    for method in sorted(OTHERS):
        errors = measure(draws, attack="push", algorithm=method, screen="auto", rounds=given.rounds)
        lines.append([f"`{method}`", *(f"{ratio:.2f}" for ratio in errors / alone)])
        say(" | ".join(lines[-1]))
    return table(["method", *names], lines)


def compare_lengths(given: Namespace) -> str:
    """Return the error after 4,000 rounds over that after 100, under the two attacks that add up."""
    methods = ("laplacian", "pdmm")
    lines = []
    for name in ("one cluster", "survey", "Produc"):
        draws = draw_set(name, given, 1)
        lines.append([name])
        for method in methods:
            run = partial(measure, draws, "six neighbours", algorithm=method, screen="auto")
            ratios = [run(attack, rounds=4000).sum() / run(attack, rounds=100).sum() for attack in ("drift", "push")]
            lines[-1].append(" / ".join(f"{ratio:.2f}" for ratio in ratios))
        say(" | ".join(lines[-1]))
    return table(["set", *(f"`{method}`" for method in methods)], lines)


def compare_times(given: Namespace) -> str:
    """Return the processor time of 100 rounds with their run folder, over that with a plain trimmed mean."""
    defences = ({"screen": "trimmed-mean"}, {"screen": "trimmed-mean", "personalise": True}, {"screen": "auto"})
    lines = []
    for name in ("School", "Landmine"):
        settings = draw_set(name, given, 1)[0] | {"topology": "random-regular:d=6", "out": str(given.scratch / "run")}
        settings |= {"algorithm": "laplacian", "rounds": 100, "overwrite": True}
        seconds = np.empty((5, len(defences)))
        for turn, column in np.ndindex(seconds.shape):
            start = process_time()
            plan = plan_for_runner(dmtl.load(settings | defences[column]))
            Runner(plan, files=RunFiles(plan), progress=False).run()
            seconds[turn, column] = process_time() - start
        lines.append([name, *(f"{ratio:.2f}" for ratio in np.median(seconds[:, 1:] / seconds[:, :1], axis=0))])
    return table(["set", "with `--personalise`", "`--screen auto`"], lines)


def main() -> None:
    """Print the tables."""
    parts = {
        "methods": compare_methods,
        "others": compare_others,
        "lengths": compare_lengths,
        "time": compare_times,
    }
    flags = parser(__doc__)
    flags.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    flags.add_argument("--seeds", type=int, default=2)
    flags.add_argument("--rounds", type=int, default=40)
    given = flags.parse_args()
    warnings.simplefilter("ignore")
    with TemporaryDirectory() as folder:
        given.scratch = Path(folder)
        for part in given.parts:
            print(parts[part](given), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
