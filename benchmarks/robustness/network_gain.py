"""What do neural networks gain under 'auto': over tuned local training, in long runs, and beside Byzantine ranks?

    python benchmarks/robustness/network_gain.py FOLDER

further-data.md quotes the tables. FOLDER has the files that network_sites.py names. It needs the extra 'data'.
The same command goes on after an interruption.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import ROOT, parser, say, table
from benchmarks.robustness.network_attack import reveal_updates
from benchmarks.runner.journal import Journal
from dmtl.algorithms.local_steps.steps import Moments, run_adam
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.options import parse_options
from dmtl.settings.settings import merge_options
from dmtl.tasks.rows import Part

SITES = f"--data {Path(__file__).with_name('network_sites.py')}:Sites:folder={{}},table="
SETS = {
    "recordings": "--data watch --test 0.9",
    "watch": f"{SITES}watch",
    "har": f"{SITES}har",
    "vehicle": f"{SITES}vehicle",
    "mnist": f"{SITES}mnist --standardise none",
    "fashion": f"{SITES}fashion --standardise none",
    "sarcos": f"{SITES}sarcos",
    "conflict": f"{SITES}watch,camps=3",
    "one-vs-rest": "--data digits-one-vs-rest --test 0.7",
    "shards": "--data digits --ranks 10 --test 0.5 --partition shards",
}
SIX = "--topology random-regular:d=6"
PLACES = {
    "fifth": f"{SIX} --byzantine 8,9",
    "half": "--topology complete --byzantine 5,6,7,8,9",
    "most": "--topology complete --byzantine 3,4,5,6,7,8,9",
    "hub": "--topology star --byzantine 10%@hubs",
}
ATTACKS = {"forge": "forge", "pull": "forge:aim=pull", "shadow": "benchmarks.robustness.network_attack:Shadow"}
SITUATIONS = {"honest": SIX, "ring": "--topology ring", "star": "--topology star"} | {
    f"{place}-{attack}": f"{PLACES[place]} --attack {ATTACKS[attack]}" for place in PLACES for attack in ATTACKS
}
CAUTIOUS = "auto:trust_majority=false"
CASES = [
    *((name, "honest", "auto", 1000) for name in ("har", "mnist")),
    *((name, "honest", "auto", 100) for name in ("watch", "fashion", "conflict", "shards")),
    *((name, "ring", "auto", 100) for name in ("har", "mnist")),
    *((name, "fifth-shadow", "auto", 100) for name in ("har", "mnist", "watch", "fashion")),
    *(("watch", situation, "auto", 100) for situation in ("half-pull", "half-shadow", "most-shadow")),
    *(("watch", situation, CAUTIOUS, 100) for situation in ("honest", "half-shadow")),
]
"""the set, the situation, the method and the rounds of each row"""
BACKDOOR = f"--data digits --ranks 10 --test 0.7 {PLACES['fifth']}"
BACKDOOR_ROUNDS = 30
BACKDOOR_METHODS = ("median-pull:strength=0,step_size=0.003", "median-pull:step_size=0.003", "auto", CAUTIOUS)
STEP_SIZES = (0.001, 0.004, 0.016)
DEFAULT_ROUNDS = 100


def make_nodes(options: str) -> list[dmtl.Node]:
    words = f"--loss mlp:hidden=32,batch=16 --dtype float32 --force --set truthful_scales=false {options}".split()
    plan = dmtl.plan(dmtl.load(merge_options(parse_options(words, "dmtl run"))))
    return [plan.node(rank) for rank in range(plan.topology.size)]


def measure_error(task: dmtl.Task, model: np.ndarray) -> float:
    metrics = task.evaluate(model)
    return metrics.get("test_error", metrics.get("test_rmse"))


def train(task: dmtl.Task, model: np.ndarray, step_size: float, stages: tuple[int, ...]) -> list[np.ndarray]:
    """Return the model after each of some numbers of further steps."""
    rng = np.random.default_rng(0)
    moments = Moments(0 * model, 0 * model, 0)
    models = []
    for steps in stages:
        model, moments = run_adam(task.grad, model, rng, step_size, steps, 0.0, moments)
        models.append(model)
    return models


def measure_baselines(options: str) -> list:
    """Return the errors (2, ranks, recipes) of learning alone, and of pooled training with local fine-tuning."""
    nodes = make_nodes(f"{options} --algorithm auto:step_size=0.001")
    tasks = [node.task for node in nodes]
    start = nodes[0].start().x
    rows = Part(*map(np.concatenate, zip(*(task.parts.train for task in tasks), strict=True)))
    settings = replace(tasks[0].settings, batch=tasks[0].settings.batch * len(tasks))
    server = replace(tasks[0], settings=settings, parts=tasks[0].parts._replace(train=rows))
    pooled = [train(server, start, step_size, (1000,))[0] for step_size in STEP_SIZES]
    alone = [
        [measure_error(task, model) for size in STEP_SIZES for model in train(task, start, size, (100, 200, 700))]
        for task in tasks
    ]
    tuned = [
        [measure_error(task, model) for common in pooled for model in train(task, common, 0.001, (0, 20, 80))]
        for task in tasks
    ]
    return [alone, tuned]


def measure_run(options: str, rounds: int) -> list[list[float]]:
    """Return (4, ranks) the errors after 100 rounds and at the end, who warns, and the step size; NaN if Byzantine."""
    nodes = make_nodes(options)
    results = np.zeros((4, len(nodes)))

    def watch(states: Sequence[dmtl.NodeState]) -> None:
        reveal_updates(states)
        if states[0].view.round == DEFAULT_ROUNDS:
            results[0] = [measure_error(node.task, state.x) for node, state in zip(nodes, states, strict=True)]

    reveal_updates([node.start() for node in nodes])
    for rank, (node, state) in enumerate(zip(nodes, run_nodes(nodes, rounds, watch=watch), strict=True)):
        warns = node.algorithm.metrics(state.model, state.view).get("doubted", 0)
        method = getattr(node.algorithm, "method", node.algorithm)
        results[1:, rank] = measure_error(node.task, state.x), warns, method.step_size
    results[:, [bool(node.attack) for node in nodes]] = np.nan
    return results.tolist()


def measure_backdoor(options: str) -> float:
    """Return the mean success of the trigger at the honest ranks."""
    nodes = make_nodes(options)
    pairs = zip(nodes, run_nodes(nodes, BACKDOOR_ROUNDS), strict=True)
    return float(np.mean([node.task.evaluate(state.x)["backdoor_success"] for node, state in pairs if not node.attack]))


def describe_runs(runs: np.ndarray, baselines: np.ndarray, rounds: int) -> list[str]:
    """Return the cells of a row, from what ``measure_run`` and ``measure_baselines`` have returned for each seed."""
    is_honest = np.isfinite(runs[:, 0])
    alone, server = baselines.swapaxes(1, 2)[is_honest].mean(axis=0).min(axis=1)
    errors, last_errors, warns, step_sizes = np.nanmean(runs, axis=2).T
    return [
        ", ".join(f"{step_size:g}" for step_size in step_sizes),
        f"{errors.mean():.3f}",
        f"{errors.mean() / alone:.2f}",
        f"{server / alone:.2f}",
        ", ".join(f"{ratio:.2f}" for ratio in last_errors / errors) if rounds > DEFAULT_ROUNDS else "",
        f"{100 * warns.mean():.0f} %",
    ]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("folder")
    flags.add_argument("--seeds", type=int, nargs="+", default=[31], help="none was used in the design")
    flags.add_argument(
        "--case",
        nargs=4,
        action="append",
        metavar=("SET", "SITUATION", "METHOD", "ROUNDS"),
        help=f"measure only these rows, with 100 rounds or more; sets: {list(SETS)}; situations: {list(SITUATIONS)}",
    )
    given = flags.parse_args()
    warnings.simplefilter("ignore")
    journal = Journal(ROOT, "network-gain")

    def measure_seeds(measure: Callable[..., Any], options: str, *arguments: int) -> np.ndarray:
        runs = [(options, seed, measure.__name__, str(arguments)) for seed in given.seeds]
        values = journal.collect_values(runs, lambda _, seed, *__: measure(f"{options} --seed {seed}", *arguments))
        return np.array(values)

    rows = []
    for name, situation, method, rounds in given.case or CASES:
        data = SETS[name].format(given.folder)
        runs = measure_seeds(measure_run, f"{data} --algorithm {method} {SITUATIONS[situation]}", int(rounds))
        cells = describe_runs(runs, measure_seeds(measure_baselines, data), int(rounds))
        rows.append([name, situation if method == "auto" else f"{situation}, `{method}`", *cells])
        say(" | ".join(rows[-1]))
    head = ["set", "situation", "step sizes", "error", "over local", "server over local", "long run", "warnings"]
    print(table(head, rows), end="\n\n", flush=True)
    if given.case:
        journal.discard()
        return
    attacks = ("backdoor", "backdoor:paced=true")
    rows = []
    for method in BACKDOOR_METHODS:
        options = [f"{BACKDOOR} --algorithm {method} --attack {attack}" for attack in attacks]
        rows.append(
            [f"`{method}`", *(f"{100 * measure_seeds(measure_backdoor, each).mean():.0f} %" for each in options)]
        )
    print(table(["method", *(f"`{attack}`" for attack in attacks)], rows))
    journal.discard()


if __name__ == "__main__":
    main()
