"""An unstated warm-up of 'resilient-mtl' fits the length of the run."""

import pytest

import dmtl
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config


def plan(algorithm="resilient-mtl", **settings):
    defaults = {"data": "synthetic:clusters=1,rows=30,features=10", "topology": "complete", "algorithm": algorithm}
    return dmtl.plan(parse_config(defaults | settings), 8)


@pytest.mark.parametrize(("rounds", "warm_up"), [(100, 25), (200, 50), (400, None)])
def test_the_ranks_cooperate_within_the_run(rounds, warm_up):
    run = plan(rounds=rounds)
    assert run.method.warm_up == warm_up
    assert sum(state.model.weights[0] < 1 for state in run_nodes(run.nodes(range(8)), rounds)) >= 4


def test_a_stated_warm_up_stays():
    assert plan("resilient-mtl:warm_up=150", rounds=200).method.warm_up == 150


def test_stored_settings_give_the_same_warm_up():
    run = plan(byzantine=[{"ranks": [2], "attack": "alie"}])
    assert dmtl.plan(run.config, 8).method == run.method
