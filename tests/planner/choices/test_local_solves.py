"""The solver 'proximal' of 'laplacian', and when --screen auto chooses it."""

import numpy as np
import pytest

import dmtl
from dmtl.runtime.runner import Runner
from dmtl.study._shared_solver import choose_solvers

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

RUN = {"data": "synthetic:rows=12,features=4", "ranks": 8, "topology": "complete", "algorithm": "laplacian:1"}


def plan(**settings):
    return dmtl.plan(dmtl.load(RUN | settings))


def train(**settings):
    return np.array([state.x for state in Runner(plan(**settings), progress=False).run(judge=False).states])


@pytest.mark.parametrize(
    ("settings", "solver"),
    [
        ({}, "proximal"),
        ({"personalise": False}, "proximal"),
        ({"tune": "auto"}, "proximal"),
        ({"personalise": False, "held_out": 0}, "gradient"),
        ({"screen": "anchored-median", "personalise": True}, "gradient"),
        ({"algorithm": "laplacian:solver=gradient"}, "gradient"),
        ({"algorithm": "laplacian:step_size=0.1"}, "gradient"),
        ({"task": "least-squares:batch=2"}, "gradient"),
        ({"data": "digits", "partition": "shards", "algorithm": "laplacian:strength=1"}, "gradient"),
    ],
)
def test_the_solver_is_chosen_once_and_stored(settings, solver):
    config = plan(**{"screen": "auto"} | settings).config
    assert config.algorithm["solver"] == solver
    assert dmtl.plan(config).config == config


@pytest.mark.parametrize("strength", [0, 0.3])
def test_local_solves_reach_the_same_minimiser_sooner(strength):
    method = f"laplacian:strength={strength},solver="
    exact = train(algorithm=method + "fast", rounds=300)
    proximal, gradient = (train(algorithm=method + solver, rounds=30) for solver in ("proximal", "gradient"))
    assert abs(proximal - exact).max() < 1e-6 < abs(gradient - exact).max()


def test_the_range_that_was_measured_for_gradient_steps_is_not_claimed():
    attacked = {"data": "synthetic:rows=60,features=4", "screen": "median", "byzantine": "20%", "attack": "drift"}
    assert plan(**attacked).guarantee
    assert not plan(**attacked, algorithm="laplacian:solver=proximal").guarantee


@pytest.mark.parametrize("settings", [{}, {"byzantine": "20%", "attack": "drift"}])
def test_a_tuned_run_has_the_rounds_of_its_trials_and_of_an_untuned_run(settings):
    config = plan(screen="auto", tune="strength=0.1:1", **settings).config
    assert (config.rounds, config.stop) == (2 * 201 + 300, "")


@pytest.mark.parametrize(
    ("screens", "solver"), [("average auto", "proximal"), ("auto median", "gradient"), ("median auto", "gradient")]
)
def test_the_cells_of_a_study_share_the_slowest_solver(screens, solver):
    assert choose_solvers(RUN | {"screen": screen} for screen in screens.split()) == {"laplacian": {"solver": solver}}


def test_a_named_screen_keeps_the_stopping_rule_of_a_tuned_run():
    assert plan(screen="gate-cap-anchor", tune="strength=0.1:1").config.stop
