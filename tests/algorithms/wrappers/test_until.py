"""Runs that end by themselves, and settings that ranks choose together."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import networkx as nx
import numpy as np
import pytest

from dmtl import Algorithm, simulate
from dmtl.algorithms.consensus.question import VOTE
from dmtl.algorithms.wrappers.until import MIN_STEPS_BEFORE_CHECK
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.networks import quadratics

EXAM = {
    "data": "synthetic:rows=30,features=4,shape=clustered",
    "ranks": 6,
    "algorithm": "diffusion",
    "topology": "ring",
}


def run(**more):
    planned = plan(parse_config({**EXAM, **more}))
    nodes = [planned.node(rank) for rank in range(planned.topology.size)]
    return nodes, run_nodes(nodes, planned.config.rounds)


@pytest.mark.parametrize(
    "algorithm",
    [
        "diffusion",
        "laplacian:strength=1",
        "trace-norm",
        "network-lasso",
        "pairwise-gossip",
        "resilient-mtl",
        "local:exact=false",
        "central-fista",
    ],
)
def test_a_run_without_rounds_has_the_models_of_one_with_as_many(algorithm):
    nodes, states = run(algorithm=algorithm)
    rounds = {state.model.round for state in states}
    assert all(node.algorithm.done(state.model) for node, state in zip(nodes, states, strict=True))
    if algorithm != "local:exact=false":  # its ranks end alone
        assert len(rounds) == len({state.view.round for state in states}) == 1
        _, fixed = run(algorithm=algorithm, rounds=max(rounds))
        assert np.array_equal([state.x for state in states], [state.x for state in fixed])


def test_the_screen_keeps_its_trust_over_a_pause():
    """'resilient-mtl' weights its neighbours by the trust of a screen."""
    _, states = run(algorithm="resilient-mtl:step_size=0.1", screen="median", topology="complete")
    _, fixed = run(
        algorithm="resilient-mtl:step_size=0.1", screen="median", topology="complete", rounds=states[0].model.round
    )
    assert np.array_equal([state.x for state in states], [state.x for state in fixed])


def test_a_finished_run_is_near_the_minimum():
    tasks = quadratics(8)
    best = np.linalg.solve(sum(t.hessian for t in tasks), sum(t.hessian @ t.b for t in tasks))
    models = simulate(nx.cycle_graph(8), tasks, "nids").models
    value, least = (sum(t.loss(x) for t in tasks) for x in (models[0], best))
    assert least <= value <= least + 1e-3 * abs(least)


@pytest.mark.parametrize("goal", ["stalled=20", "held_out_rmse=0.9", "settled=1%"])
def test_all_ranks_reach_other_goals_in_the_same_round(goal):
    nodes, states = run(algorithm="laplacian:strength=1", stop=goal, held_out=0.3)
    assert len({(state.model.answer, state.model.round) for state in states}) == 1
    assert states[0].model.over
    if goal.startswith("held"):
        errors = [node.task.evaluate(state.x)["held_out_rmse"] for node, state in zip(nodes, states, strict=True)]
        assert np.mean(errors) == pytest.approx(states[0].model.answer)
        assert np.mean(errors) <= 0.9


@pytest.mark.parametrize("algorithm", ["mgda", "upgrad"])
def test_models_that_wait_for_a_step_have_not_converged(algorithm):
    """A step of 'mgda' takes up to 21 rounds here, so its losses stay the same for longer than a question waits."""
    _, states = run(algorithm=algorithm, stop="settled=0.1%")
    assert len({(state.model.round, state.model.inner.steps) for state in states}) == 1
    assert states[0].model.over
    assert states[0].model.inner.steps >= MIN_STEPS_BEFORE_CHECK


def test_settings_are_those_with_the_best_votes_and_the_last_run_learns_all_rows():
    nodes, states = run(algorithm="laplacian", tune="strength=0.01:1:100")
    (scores,) = {tuple(state.model.scores) for state in states}
    votes = np.clip(np.diff(np.log([state.model.losses for state in states])), -VOTE, VOTE)
    assert np.allclose(scores, np.cumsum([0, *votes.mean(axis=0)]))
    best = (0.01, 1.0, 100.0)[int(np.argmin(scores))]
    assert f"strength={best:g}" in nodes[0].algorithm.ending(states[0].model)
    _, alone = run(algorithm=f"laplacian:strength={best}")
    assert np.allclose([state.x for state in states], [state.x for state in alone], rtol=0, atol=1e-2)


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"stop": "held_out_rmse=0.1"}, "--held-out"),
        ({"stop": "test_rmze=0.1"}, "test_rmse"),
        ({"stop": "val_loss=0.2"}, "no rank has the metric val_loss"),
        ({"stop": "settled=0.1%", "link": "drop=0.1"}, "drop"),
        ({"tune": "strength", "algorithm": "diffusion"}, "strength"),
        ({"tune": "l2=x", "algorithm": "diffusion"}, "l2"),
        ({"tune": "auto", "algorithm": "trace-norm", "byzantine": [{"count": 1, "attack": "nan"}]}, "Byzantine rank"),
        ({"tune": "auto", "algorithm": "central-fista"}, "central-fista"),
    ],
)
def test_wrong_goals_and_settings_are_refused(settings, named):
    with pytest.raises((ConfigError, CompatibilityError), match=named):
        run(**settings)


@pytest.mark.parametrize("algorithm", ["diffusion:0.005", "local:step_size=0.005"])
def test_a_metric_for_which_higher_is_better_must_rise_to_its_goal(algorithm):
    nodes, states = run(data="synthetic:rows=60,features=4,clusters=1", algorithm=algorithm, stop="test_r2=0.6")
    mean = np.mean([node.task.evaluate(state.x)["test_r2"] for node, state in zip(nodes, states, strict=True)])
    assert all(state.model.over and state.model.round > MIN_STEPS_BEFORE_CHECK for state in states)
    assert np.mean([state.model.answer for state in states]) == pytest.approx(mean)
    assert mean >= 0.6


@pytest.mark.parametrize("algorithm", ["diffusion", "local:exact=false"])
@pytest.mark.parametrize(
    "settings",
    [
        {"stop": "test_rmse=9", "test": 0},
        {"stop": "test_r2=0.1", "data": "synthetic:rows=5,features=2", "test": 0.2},  # One test row has no variance.
    ],
    ids=str,
)
def test_a_metric_that_no_rank_has_is_never_reached(algorithm, settings):
    nodes, states = run(algorithm=algorithm, rounds=50, **settings)
    assert not any(state.model.over for state in states)
    assert f"the metric {settings['stop'].partition('=')[0]}" in nodes[0].algorithm.ending(states[0].model)


def test_a_metric_of_the_users_own_counts_if_one_rank_has_it(monkeypatch):
    tasks = quadratics(4)
    with pytest.warns(Warning, match="no rank has the metric val_loss"):
        simulate("ring", tasks, "diffusion", stop="val_loss=0.2", rounds=60)
    monkeypatch.setattr(type(tasks[0]), "evaluate", lambda task, w: {"val_loss": 0.1} if task is tasks[2] else {})
    assert simulate("ring", tasks, "diffusion", stop="val_loss=0.2", rounds=60).states[0].view.round < 40


class Course(NamedTuple):
    x: np.ndarray


@dataclass(frozen=True)
class Circling(Algorithm[Course]):
    """A model that swings around a point near its task's minimiser, which moves by ``drift`` in each round."""

    swing: float
    drift: float = 0.0

    def init(self, x0, task, view):
        return Course(task.b + 1.0)

    def send(self, state, view):
        return (state.x,)

    def step(self, state, inbox, mix, task, view):
        # Neighbours swing in opposite directions, so that the mean loss hardly does.
        swing = self.swing * (-1) ** view.rank * np.sin(2 * view.round)
        return Course(task.b + 1.0 + swing + self.drift * view.round)


def circle(method, **settings):
    config = {"algorithm": method, "screen": "median", "stop": "settled=0.01%", "rounds": 1900} | settings
    planned = plan(parse_config(config), tasks=quadratics(1) * 4)
    nodes = [planned.node(rank) for rank in range(4)]
    return nodes[0].algorithm, [state.model for state in run_nodes(nodes, planned.config.rounds)]


def test_models_that_oscillate_behind_a_screen_end_at_the_first_check_after_1000_rounds():
    method, states = circle(Circling(1e-3))
    assert {(state.over, state.round) for state in states} == {(True, 1166)}
    assert "oscillate" in method.ending(states[0])


@pytest.mark.parametrize(
    ("method", "settings"),
    [
        pytest.param(Circling(1e-3, -1e-6), {}, id="the mean loss falls"),
        pytest.param(Circling(0.01, 3e-5), {}, id="the mean loss rises much"),
        pytest.param(Circling(0, 1e-5), {}, id="the models drift"),
        pytest.param(Circling(1e-3), {"screen": "average"}, id="no screen"),
        pytest.param(Circling(1e-3), {"stop": "settled=0.009%"}, id="another criterion"),
    ],
)
def test_other_runs_go_on(method, settings):
    assert not any(state.over for state in circle(method, rounds=1250, **settings)[1])
