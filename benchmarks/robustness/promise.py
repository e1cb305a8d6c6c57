"""Does joining the network raise an honest rank's error above that of learning alone? Random scenarios try to show it.

    python benchmarks/robustness/promise.py [--seed 1] [--scenarios 100] [--fix model=network graph=ring]

Each scenario is run by `auto` with its Byzantine ranks, by the honest ranks among themselves, and by each rank alone.
The worst scenarios are then repeated on new rows, to tell harm from noise.

Errors are the squared error, the share of wrong classes or the deviance of the honest ranks, over that of learning
alone. Cells have the median, the 95th percentile and the worst of single draws. The gain kept is the sum of the gains
under attack, over that of the honest ranks when each connected group of them runs by itself.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import ONE_THREAD, parser, say, table
from benchmarks.robustness.scenarios import LOSSES, Scenario, draw_scenario
from dmtl.settings.options import parse_options
from dmtl.settings.settings import merge_options
from dmtl.study._results import check_open
from dmtl.study.runs import Done, compute_and_store_runs, read_stored_runs, run_once

SEEDS_PER_RUN = 1000
"""Run ``--seed s`` has the scenarios with the seeds from 1000 s on."""
METRICS = {"numbers": "test_rmse", "two-classes": "test_error", "classes": "test_error", "counts": "test_deviance"}
LEAST_GAIN = 0.05
"""The mean gain of the honest ranks among themselves below which a share of it would be noise."""
COOPERATION = "auto"
AMONG_THEMSELVES = "among themselves"
LOCAL_MODELS = ("alone", "alone on its own scale")


class RunError(Exception):
    """A run was refused, or has diverged."""


class Outcome(NamedTuple):
    """The errors of the honest ranks of one scenario, each an array (draws, honest ranks)."""

    scenario: Scenario
    cooperation: np.ndarray
    alone: np.ndarray
    """of the local model with the lower mean error"""
    among_themselves: np.ndarray | None

    @property
    def mean_ratio(self) -> float:
        return float(self.cooperation.mean() / self.alone.mean())

    @property
    def rank_ratios(self) -> np.ndarray:
        """(draws, honest ranks). An error near zero would give any ratio, so the mean error is the least divisor."""
        return 1 + (self.cooperation - self.alone) / np.maximum(self.alone.mean(axis=0), self.alone.mean())

    @property
    def worst_rank_ratio(self) -> float:
        return float(self.rank_ratios.max())


def run_options(options: Sequence[str], target: str) -> np.ndarray:
    """Return the test error of each rank in a run with these options of ``dmtl run``."""
    done = run_once("", merge_options(parse_options(options, "dmtl run")))
    if not done.rows:
        raise RunError(done.why)
    errors = np.array([row.get(METRICS[target]) for row in done.rows], np.float64)
    return errors**2 if target == "numbers" else errors


def learn_alone(scenario: Scenario, draw: int, scale: str = "auto") -> np.ndarray:
    """Return the errors of a network that is trained by the same recipe, or of the linear baseline."""
    options = [*scenario.list_common_options(draw), "--standardise", scale]
    if scenario.model == "network":
        method = dmtl.plan(dmtl.load(merge_options(parse_options(scenario.list_options(draw), "dmtl run")))).method
        recipe = f"step_size={method.step_size},steps={method.steps},trust_majority=true"
        options += ["--algorithm", f"median-pull:strength=0,{recipe}"]
    else:
        options += ["--algorithm", "local:best=true", "--loss", LOSSES[scenario.target]]
    return run_options(options, scenario.target)


def learn_among_themselves(scenario: Scenario, draw: int, honest_graph: nx.Graph, alone: np.ndarray) -> np.ndarray:
    """Return the errors of all ranks if each connected group of honest ones runs 'auto' by itself."""
    errors = alone.copy()
    for group in (sorted(group) for group in nx.connected_components(honest_graph) if len(group) > 1):
        with TemporaryDirectory() as folder:
            graph_file = Path(folder, "graph.graphml")
            links = nx.relabel_nodes(honest_graph.subgraph(group), {rank: index for index, rank in enumerate(group)})
            nx.write_graphml(nx.Graph(list(links.edges)), graph_file)
            options = [*scenario.list_common_options(draw), "--algorithm", scenario.name_method()]
            options += ["--tasks", ",".join(map(str, group)), "--topology", f"file:{graph_file}"]
            errors[group] = run_options(options, scenario.target)
    return errors


def measure(key: str, job: Mapping[str, Any]) -> Done:
    """Return a row for each honest rank with its errors, for one draw of one scenario."""
    scenario = job["scenario"]
    draw = job["draw"]
    began = process_time()
    options = scenario.list_options(draw)
    try:
        errors = {COOPERATION: run_options(options, scenario.target), "alone": learn_alone(scenario, draw)}
        plan = dmtl.plan(dmtl.load(merge_options(parse_options(options, "dmtl run"))))
        honest = [rank for rank in range(scenario.ranks) if rank not in plan.byzantine]
        if scenario.model == "network":  # The common scale can hide the targets from a network.
            errors["alone on its own scale"] = learn_alone(scenario, draw, "own")
        if scenario.percentage and job["measures_gain"]:
            honest_graph = plan.topology.graph.subgraph(honest)
            errors[AMONG_THEMSELVES] = learn_among_themselves(scenario, draw, honest_graph, errors["alone"])
    except (RunError, ArithmeticError, ValueError) as error:
        return Done(key, [], f"{type(error).__name__}: {error}")
    seconds = process_time() - began
    rows = [{name: float(by_rank[rank]) for name, by_rank in errors.items()} | {"seconds": seconds} for rank in honest]
    is_finite = all(np.isfinite(row[COOPERATION]) for row in rows)
    return Done(key, rows) if is_finite else Done(key, [], "an honest rank has no finite error")


def collect(
    scenarios: Iterable[Scenario], draws: Sequence[int], folder: Path, jobs: int, measures_gain: bool = False
) -> dict[Scenario, list[Done]]:
    """Return the results of these draws of each scenario. Those that the folder has are not computed again."""
    keys = {scenario: [shlex.join(scenario.list_options(draw)) for draw in draws] for scenario in scenarios}
    check_open(folder)
    results = read_stored_runs(folder)
    pending = {
        key: {"scenario": scenario, "draw": draw, "measures_gain": measures_gain}
        for scenario in keys
        for key, draw in zip(keys[scenario], draws, strict=True)
        if key not in results
    }
    for count, done in enumerate(compute_and_store_runs(pending, folder, jobs, run=measure), 1):
        results[done.key] = done
        if count % 20 == 0:
            say(f"{count} of {len(pending)}")
    return {scenario: [results[key] for key in keys[scenario]] for scenario in keys}


def combine(scenario: Scenario, results: Sequence[Done]) -> Outcome:
    """Return the outcome of some draws that have all ended."""
    names = results[0].rows[0].keys()
    errors = {name: np.array([[row[name] for row in done.rows] for done in results]) for name in names}
    alone = min((errors[name] for name in LOCAL_MODELS if name in errors), key=np.mean)
    return Outcome(scenario, errors[COOPERATION], alone, errors.get(AMONG_THEMSELVES))


def compute_kept_share(outcomes: Sequence[Outcome]) -> str:
    """Return the sum of the relative gains under attack, as a share of that of the honest ranks among themselves."""
    attacked = [outcome for outcome in outcomes if outcome.among_themselves is not None]
    kept = sum(1 - outcome.mean_ratio for outcome in attacked)
    possible = sum(max(1 - outcome.among_themselves.mean() / outcome.alone.mean(), 0) for outcome in attacked)
    if possible <= LEAST_GAIN * len(attacked):
        return "no gain to keep" if attacked else ""
    return f"{100 * kept / possible:.0f} % of {100 * possible / len(attacked):.0f} %"


GROUPS: dict[str, Callable[[Scenario], bool]] = {
    "all": lambda scenario: True,
    "narrow linear models": lambda scenario: scenario.model == "narrow",
    "wide linear models": lambda scenario: scenario.model == "wide",
    "neural networks": lambda scenario: scenario.model == "network",
    "neural networks, at most a fifth Byzantine": lambda scenario: (
        scenario.model == "network" and scenario.percentage <= 20
    ),
    "real data": lambda scenario: scenario.source != "generated",
    "no Byzantine rank": lambda scenario: scenario.percentage == 0,
    "a fifth Byzantine": lambda scenario: scenario.percentage == 20,
    "half, on a complete graph": lambda scenario: scenario.percentage == 50 and scenario.graph == "complete",
    "more than half": lambda scenario: scenario.percentage > 50,
}


def tabulate_groups(outcomes: Sequence[Outcome]) -> str:
    """Return the distribution of the ratios, and the gain that is kept, for each group of scenarios."""
    rows = []
    for name, belongs in GROUPS.items():
        group = [outcome for outcome in outcomes if belongs(outcome.scenario)]
        if group:
            ratios = [(outcome.mean_ratio, outcome.worst_rank_ratio) for outcome in group]
            quantiles = np.quantile(ratios, [0.5, 0.95, 1], axis=0).T
            cells = [" / ".join(f"{ratio:.2f}" for ratio in column) for column in quantiles]
            rows.append([name, str(len(group)), *cells, compute_kept_share(group)])
    return table(["scenarios", "number", "mean of the honest ranks", "worst honest rank", "gain kept"], rows)


def tabulate_repeats(first_draws: Sequence[Outcome], repeats: Mapping[Scenario, Outcome]) -> str:
    """Return the ratios of the worst scenarios on the first draw and on new ones, with standard errors."""
    rows = []
    for first in first_draws:
        scenario = first.scenario
        repeated = repeats[scenario]
        differences = (repeated.cooperation - repeated.mean_ratio * repeated.alone).mean(axis=1) / repeated.alone.mean()
        # The rank is that of the first draw: the largest of the new means would be too large by selection.
        of_worst_rank = repeated.rank_ratios[:, first.rank_ratios.argmax()]
        errors = [values.std(ddof=1) / np.sqrt(len(values)) for values in (differences, of_worst_rank)]
        rows.append(
            [
                f"{scenario.seed}: {scenario.model}, {scenario.target}, {scenario.source}, {scenario.percentage} %",
                *(f"{first.mean_ratio:.2f}", f"{repeated.mean_ratio:.2f} ± {errors[0]:.2f}"),
                *(f"{first.worst_rank_ratio:.2f}", f"{of_worst_rank.mean():.2f} ± {errors[1]:.2f}"),
            ]
        )
    return table(["scenario", "mean, first draw", "new draws", "worst rank, first draw", "that rank, new draws"], rows)


def choose_worst(outcomes: Sequence[Outcome], count: int) -> list[Outcome]:
    """Return the ``count`` scenarios with the largest mean ratio, and half as many others with the worst rank."""
    by_mean = sorted(outcomes, key=lambda outcome: -outcome.mean_ratio)
    by_rank = sorted(by_mean[count:], key=lambda outcome: -outcome.worst_rank_ratio)
    return by_mean[:count] + by_rank[: count // 2]


def separate_failures(results: Mapping[Scenario, Sequence[Done]]) -> tuple[dict[Scenario, Outcome], list[Done]]:
    """Return the outcomes of the scenarios whose runs have all ended, and the runs that have not."""
    failures = [done for draws in results.values() for done in draws if not done.rows]
    ended = {scenario: draws for scenario, draws in results.items() if all(done.rows for done in draws)}
    return {scenario: combine(scenario, draws) for scenario, draws in ended.items()}, failures


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seed", type=int, default=1, help="another seed gives other scenarios")
    flags.add_argument("--scenarios", type=int, default=100)
    flags.add_argument("--worst", type=int, default=10, help="how many of the worst scenarios are repeated")
    flags.add_argument("--repeats", type=int, default=6, help="new draws of each of them, at least 2")
    flags.add_argument("--fix", nargs="+", default=[], metavar="CHOICE=VALUE", help="choices of scenarios.py")
    flags.add_argument("--no-gain", action="store_true", help="skip the runs of the honest ranks among themselves")
    flags.add_argument("--out", type=Path, help="keep the errors in this folder, and go on from those that it has")
    flags.add_argument("--jobs", type=int, default=os.cpu_count())
    given = flags.parse_args()
    os.environ.update(ONE_THREAD)
    fixed = dict(choice.split("=", 1) for choice in given.fix)
    scenarios = [draw_scenario(SEEDS_PER_RUN * given.seed + number, fixed) for number in range(given.scenarios)]

    with TemporaryDirectory() as temporary_folder:
        folder = given.out or Path(temporary_folder)
        outcomes, failures = separate_failures(collect(scenarios, [0], folder, given.jobs, not given.no_gain))
        print(tabulate_groups([*outcomes.values()]), end="\n\n", flush=True)
        worst = choose_worst([*outcomes.values()], given.worst)
        new_draws = range(1, given.repeats + 1)
        repeats, later_failures = separate_failures(
            collect((outcome.scenario for outcome in worst), new_draws, folder, given.jobs)
        )
    print(tabulate_repeats([outcome for outcome in worst if outcome.scenario in repeats], repeats), end="\n\n")
    for outcome in worst:
        print(f"dmtl run {shlex.join(outcome.scenario.list_options(0))}")
    for failure in (*failures, *later_failures):
        print(f"FAILED: dmtl run {failure.key}\n  {failure.why}")
    sys.exit(bool(failures or later_failures))


if __name__ == "__main__":
    main()
