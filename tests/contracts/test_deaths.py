"""What every registered method promises when ranks die and return, judged by test errors.

The reference is the worse of two errors of the same ranks: learning alone, and the undisturbed run. A method that is
worse than alone on these data without any death is not held to more.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

import numpy as np
import pytest

from dmtl.algorithms.consensus.graph_info import CentralMethod
from dmtl.core.types import Recovery
from dmtl.planner.derived.accepted import find_recovery
from dmtl.planner.plan import Plan, plan
from dmtl.settings.config import parse_config
from dmtl.settings.registry import find_component, list_component_names
from tests.contracts.test_algorithm import VARIANTS
from tests.support.deaths import Death, Ended, with_deaths

METHODS = [
    name
    for name in list_component_names("algorithm")
    if not issubclass(find_component("algorithm", name), CentralMethod)
    and name != "hedged-stream"  # It needs a stream.
]
RANKS, TESTED, SLACK = 6, 100, 1.1
ROWS = {"few": 9, "many": 40}
"""training rows of a rank: with few cooperation gains much, with many a small bias is worse than alone"""
ENDS = {"rounds": {"rounds": 200}, "rule": {"rounds": 800, "stop": "settled=10%"}}
FATES = {
    "dead from the start": ("ring", [Death(2, 0)]),
    "dead early": ("ring", [Death(0, 2)]),
    "dead late": ("complete", [Death(3, 150)]),
    "two dead, two parts": ("ring", [Death(1, 8), Death(4, 11)]),
    "the hub is dead": ("star", [Death(0, 7)]),
    "back from a checkpoint": ("path", [Death(2, 9, back=16, saved=5)]),
    "back with nothing": ("ring", [Death(5, 4, back=31)]),
    "back late": ("grid", [Death(1, 30, back=185, saved=20)]),
}


@pytest.fixture(scope="module")
def planned(tmp_path_factory):
    """From a method, the rows, a graph and settings to the plan, and a function that makes its undisturbed run."""
    folder, rng = tmp_path_factory.mktemp("deaths"), np.random.default_rng(3)
    for kind, rows in ROWS.items():
        x, laws = rng.normal(size=(RANKS, rows + TESTED, 5)), rng.normal(size=5) + 0.1 * rng.normal(size=(RANKS, 5))
        y = np.einsum("trd,td->tr", x, laws) + 0.5 * rng.normal(size=x.shape[:2])
        np.savez(folder / f"{kind}.npz", x=x.reshape(-1, 5), y=y.ravel(), task=np.repeat(range(RANKS), rows + TESTED))

    @cache
    def made(method: str, rows: str, graph: str, **settings) -> tuple[Plan, Callable[[], Ended]]:
        data = {"data": str(folder / f"{rows}.npz"), "test": TESTED / (TESTED + ROWS[rows])}
        run_plan = plan(parse_config({**data, "algorithm": method, "topology": graph, **settings}))
        return run_plan, cache(lambda: with_deaths(run_plan))

    return made


def check(planned, method: str, rows: str, fate: str, **settings) -> None:
    graph, deaths = FATES[fate]
    if method == "mixed-model":  # it ends by its schedule, and refuses a rule
        settings.pop("stop", None)
    run_plan, run_undisturbed = planned(method, rows, graph, **settings)
    ended, recovery = with_deaths(run_plan, deaths), run_plan.algorithm.recovery
    assert method not in METHODS or find_recovery(method) in (recovery, None)  # what ``dmtl show`` says
    # Without any neighbour, 'resilient-mtl' learns alone from the rows that it has not held out for its scores.
    split = {"held_out": run_plan.config.held_out} if (method, fate) == ("resilient-mtl", "the hub is dead") else {}
    references = [planned("local", rows, "ring", rounds=200, **split)[1]()]
    if ended.halted:  # the run says so, and the ranks have the models that they had reached
        change = max(death.back if death.rank in ended.alive else death.round for death in deaths)
        assert recovery is Recovery.STOPS or 2 * change >= run_plan.config.rounds
        references = [with_deaths(run_plan, deaths, change) if change else ended, *references]
    elif recovery is Recovery.REPEATS and not ended.terminated:  # the run says which share of its steps was left
        references.append(with_deaths(run_plan, until=int(ended.steps_left(run_plan) * run_plan.config.rounds)))
    ours, *others = (run.errors()[ended.alive].mean() for run in (ended, *references))
    if not ours <= SLACK * max(others):  # The undisturbed run takes as long again, so it is made only where it decides.
        undisturbed = run_undisturbed().errors()[ended.alive].mean()
        assert ours <= SLACK * undisturbed, np.round([ours, undisturbed, *others], 2)
    if not (ended.terminated or ended.halted) and run_undisturbed().terminated:  # A sparser graph may need more rounds.
        assert with_deaths(planned(method, rows, graph, **settings | {"rounds": 0})[0], deaths).terminated


@pytest.mark.parametrize("method", METHODS)
def test_survivors_are_no_worse_than_alone_and_terminate(planned, method):
    check(planned, method, "many", "dead early", rounds=100)
    check(planned, method, "few", "back from a checkpoint", rounds=400, stop="settled=10%")


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("fate", FATES)
@pytest.mark.parametrize("method", METHODS)
def test_the_same_for_every_fate(planned, request, method, fate, end):
    if method in ("dirty", "dsml") and (fate, end) == ("two dead, two parts", "rule"):
        request.applymarker(pytest.mark.xfail(reason="two tasks with few rows are too few to select features"))
    check(planned, method, "many" if end == "rounds" else "few", fate, **ENDS[end])


@pytest.mark.slow
@pytest.mark.parametrize("method", VARIANTS)
def test_the_same_with_other_settings(planned, method):
    settings = ENDS["rounds"] | {"held_out": 0.3 * ("held-out" in method)}
    check(planned, method, "many", "dead early", **settings)
    check(planned, method, "few", "back with nothing", **settings)
