"""A run without a stated length goes on well beyond its last attack, split or join."""

import networkx as nx
import numpy as np
import pytest

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

DATA = "synthetic:rows=20,features=3"


def simulate(**settings):
    return dmtl.simulate(nx.complete_graph(5), data=DATA, **settings)


@pytest.mark.parametrize(
    ("settings", "rounds"),
    [
        ({}, 60),
        ({"join": "3@100"}, 160),
        ({"splits": ["0-1|2-4@100-200"]}, 260),
        ({"splits": ["0-1|2-4@100-999999"]}, 160),
        ({"join": "3@100", "rounds": 40}, 40),
        ({"join": "3@100", "algorithm": "diffusion"}, 300),
        ({"join": "3@400", "algorithm": "diffusion"}, 700),
        ({"join": "3@400", "algorithm": "private-coordinate-descent:epsilon=0.5,step_size=0.1"}, 300),
    ],
)
def test_the_rounds_reach_beyond_the_last_event(settings, rounds):
    config = dmtl.load({"data": DATA, "ranks": 5, "topology": "complete"} | settings)
    assert dmtl.plan(config).config.rounds == rounds


def test_a_sleeper_wakes_under_the_default_method():
    attacked = simulate(byzantine=1, attack="sleeper")
    asleep = simulate(byzantine=1, attack="sleeper:t0=9999", rounds=160)
    assert not np.array_equal(attacked.models, asleep.models)
    assert not any("the attack begins" in warning for warning in attacked.warnings)
