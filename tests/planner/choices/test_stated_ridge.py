"""The ridge that a user states changes the models, or a warning says that it does not."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks import LeastSquares

RUN = {"data": "synthetic:rows=20,features=3", "ranks": 5, "topology": "complete", "algorithm": "laplacian"}


@pytest.mark.parametrize(
    ("settings", "is_used"),
    [
        ({"screen": "auto", "rounds": 5}, True),
        ({"algorithm": "laplacian:strength=auto", "rounds": 5}, False),
        ({"algorithm": "local"}, True),
        ({"algorithm": "local:best=true"}, False),
        ({"algorithm": "auto"}, False),
    ],
    ids=str,
)
def test_a_ridge_acts_or_is_named(settings, is_used):
    plans = [plan(parse_config(RUN | settings | {"task": f"least-squares:l2={l2}"})) for l2 in (0.01, 50)]
    weak, strong = ([state.x for state in run_nodes([*map(run.node, range(5))], run.config.rounds)] for run in plans)
    assert np.allclose(weak, strong) != is_used
    assert any("l2=50" in warning for warning in plans[1].warnings) != is_used


@pytest.mark.parametrize(
    ("task", "is_learnt"),
    [
        ("least-squares", True),
        ("least-squares:l2=auto", True),
        (LeastSquares(), True),
        ("least-squares:l2=0.001", False),
        ("least-squares:5", False),
        (LeastSquares(l2=0.0), False),
    ],
    ids=str,
)
def test_only_a_stated_number_keeps_the_strength_fixed(task, is_learnt):
    planned = plan(dmtl.Config(**RUN, screen="auto", task=task))
    for run in (planned, plan(planned.config)):
        assert (run.config.algorithm["name"] == "adaptive-gossip") == is_learnt
        assert not any("l2" in warning for warning in run.warnings)


@pytest.mark.parametrize(("l2", "is_named"), [(50, True), (0.001, False), ("auto", False)])
def test_the_ridge_of_tasks_that_the_user_has_built_is_named(l2, is_named, recwarn):
    built = plan(parse_config(RUN | {"task": f"least-squares:l2={l2}"}))
    dmtl.simulate("complete", [built.node(rank).task for rank in range(5)], "laplacian:strength=auto", rounds=2)
    assert any("l2=" in str(warning.message) for warning in recwarn) == is_named
