"""The trace norm and joint sparsity on ranks that do not wait, against the central solver."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms.penalties.intercepts import exclude_intercepts
from dmtl.algorithms.regularised import _asynchronous
from dmtl.core.errors import CompatibilityError
from dmtl.planner.plan import plan
from dmtl.runtime.local.simulated_async import compute_synchronous_times, simulate_async
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config

RANKS = 5
BASE = {"data": "synthetic:shape=low-rank,features=6,rank=2,rows=30", "ranks": RANKS, "topology": "ring", "seed": 1}
SLOW = {"transport": "simulated-async", "slow": "3:10x"}
METHODS = {"trace-norm": "nuclear", "joint-sparse": "l21"}


def planned(algorithm: str, **more):
    run_plan = plan(parse_config({**BASE, "algorithm": algorithm, **more}))
    return run_plan, [run_plan.node(rank) for rank in range(RANKS)]


def models(states) -> np.ndarray:
    return np.array([state.x for state in states])


def objective(nodes, states) -> float:
    penalty = exclude_intercepts(nodes[0].algorithm.penalty, nodes[0].task.intercepts)
    losses = [node.task.loss(state.x) for node, state in zip(nodes, states, strict=True)]
    return sum(losses) + penalty.value(models(states).T)


def central(method: str, strength: str = "5%", **more):
    _, nodes = planned(f"central-fista:penalty=({METHODS[method]}:strength={strength})", rounds=150, **more)
    return run_nodes(nodes, 150)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize(
    "conditions",
    [
        {**SLOW, "link": "jitter=0.005,drop=0.2"},
        {"link": "age=2,drop=0.3"},
        {"time_varying": "matching"},
        {"split": "0-1|2-4@5-60"},
    ],
    ids=["asynchronous", "late and lost", "changing links", "split"],
)
def test_the_bare_name_reaches_the_central_minimum_on_unreliable_links(method, conditions):
    run_plan, nodes = planned(method, rounds=200, **conditions)
    assert run_plan.config.algorithm["form"] == "asynchronous"
    assert not run_plan.warnings
    states = simulate_async(nodes, 200, run_plan.conditions) if run_plan.config.asynchronous else run_nodes(nodes, 200)
    assert objective(nodes, states) == pytest.approx(objective(nodes, central(method)), rel=1e-6)


@pytest.mark.parametrize("method", METHODS)
def test_with_a_slow_rank_it_is_within_one_per_cent_in_half_the_time_of_synchronous_ranks(method):
    """Time is that of the virtual clock."""
    run_plan, nodes = planned(method, topology="complete", **SLOW)
    near = 1.01 * objective(nodes, central(method))
    _, waiting = planned(method, topology="complete", rounds=20)
    rounds = next(rounds for rounds in range(1, 20) if objective(nodes, run_nodes(waiting, rounds)) < near)
    time = compute_synchronous_times([node.view for node in waiting], rounds, run_plan.conditions)[-1].max()
    assert objective(nodes, simulate_async(nodes, 1000, run_plan.conditions, until=time / 2)) < near


def test_features_that_no_task_needs_are_exactly_zero_on_all_ranks():
    run_plan, nodes = planned("joint-sparse:strength=60%", **SLOW)
    unused = models(simulate_async(nodes, 200, run_plan.conditions)) == 0
    assert unused.any()
    assert np.array_equal(unused, models(central("joint-sparse", "60%")) == 0)


@pytest.mark.parametrize("solver", ["Newton", "proximal map", "gradient"])
def test_each_local_solver_has_the_central_minimiser(monkeypatch, solver):
    if solver != "Newton":
        monkeypatch.setattr(_asynchronous, "has_hessian", lambda task: False)
    if solver == "gradient":
        monkeypatch.setattr(_asynchronous, "Proximable", type(None))
        monkeypatch.setattr(_asynchronous, "is_solvable", lambda task: False)
    logistic = {"data": f"{BASE['data']},classes=2", "task": "logistic:l2=0.1"}
    _, nodes = planned("trace-norm", rounds=120, link="drop=0.2", **logistic)
    assert np.allclose(models(run_nodes(nodes, 120)), models(central("trace-norm", **logistic)), rtol=0, atol=1e-5)


def test_reliable_links_keep_the_replicated_form_and_other_forms_are_not_replaced():
    assert planned("trace-norm", slow="3:10x", link="delay=0.01")[0].config.algorithm["form"] == "replicated"
    with pytest.raises(CompatibilityError, match="needs every message in its own round"):
        planned("trace-norm:form=lifted", **SLOW)


def test_the_default_length_grows_with_the_slowest_rank_and_the_delays():
    settings = ({}, {"slow": "3:30x"}, {"link": "delay=0.05"})
    rounds = [planned("trace-norm", transport="simulated-async", **more)[0].config.rounds for more in settings]
    assert rounds == [300, 60 * (30 + 2), 60 * (1 + 2 * 51)]


def test_compression_is_refused_and_byzantine_ranks_are_warned_of():
    with pytest.raises(CompatibilityError, match="Leave out --compress"):
        planned("joint-sparse", compressor="bfloat16", **SLOW)
    run_plan, _ = planned("joint-sparse", byzantine=[{"ranks": [0], "attack": "sign-flip"}], rounds=10, **SLOW)
    assert any("replace the record of every task" in warning for warning in run_plan.warnings)
