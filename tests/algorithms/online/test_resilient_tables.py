"""'resilient-mtl' without a stream."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms import ResilientMTL
from dmtl.study.runs import run_once

SETTINGS = {
    "data": "synthetic:clusters=1,spread=0.1,rows=30,features=10",
    "ranks": 8,
    "topology": "complete",
    "algorithm": "resilient-mtl",
    "rounds": 500,
    "eval_every": 500,
}


def make_plan(**settings):
    return dmtl.plan(dmtl.load(SETTINGS | settings))


def measure_error(**settings):
    return np.mean([row["test_rmse"] for row in run_once("", SETTINGS | settings).rows])


def test_defaults_gain_from_similar_neighbours_although_rows_are_held_out():
    assert measure_error() < 0.9 * measure_error(algorithm="resilient-mtl:rule=none")


@pytest.mark.parametrize("method", ["resilient-mtl", ResilientMTL()])
def test_a_fixed_table_is_scored_on_held_out_rows_and_the_stored_settings_repeat_that(method):
    plan = make_plan(algorithm=method)
    assert (plan.config.algorithm["score"], plan.config.held_out) == ("held-out", 0.3)
    assert "held-out rows" in " ".join(plan.inferences)
    assert dmtl.plan(plan.config).method == plan.method


@pytest.mark.parametrize(
    ("settings", "is_told"),
    [
        ({"stream": 1}, False),
        ({"algorithm": "resilient-mtl:rule=none"}, False),
        ({"algorithm": "resilient-mtl:score=next-batch"}, True),
    ],
)
def test_streams_and_named_scores_keep_their_rows(settings, is_told):
    plan = make_plan(**settings)
    assert (plan.method.score, plan.config.held_out) == ("next-batch", 0)
    assert ("may never cooperate" in " ".join(plan.inferences)) == is_told


class OwnScores(ResilientMTL):
    """A user's variant."""


def test_a_subclass_scores_on_held_out_rows_too():
    plan = make_plan(algorithm=OwnScores())
    assert (plan.method.score, plan.config.held_out) == ("held-out", make_plan().config.held_out)


def test_given_tasks_are_scored_on_held_out_rows_only_if_all_have_some():
    config = dmtl.Config(algorithm="resilient-mtl", rounds=5)
    for held_out, score in ((0.0, "next-batch"), (0.3, "held-out")):
        tasks = [node.task for node in make_plan(algorithm="local", held_out=held_out).nodes(range(8))]
        assert dmtl.plan(config, tasks=tasks).method.score == score


def test_held_out_scores_are_refused_for_given_tasks_without_such_rows():
    tasks = [node.task for node in make_plan(algorithm="local").nodes(range(8))]
    with pytest.raises(dmtl.CompatibilityError, match="rank 0 has none"):
        dmtl.plan(dmtl.Config(algorithm="resilient-mtl:score=held-out"), tasks=tasks).node(0)


def test_a_rank_too_small_to_hold_out_a_row_still_runs_and_a_short_run_is_told_of_the_warm_up():
    tiny = {"data": "synthetic:rows=3,features=2", "test": 0.6, "rounds": 3}
    plan = make_plan(**tiny)
    assert not plan.node(0).task.held_out_rows
    assert "takes warm_up=0" in " ".join(plan.inferences)
    assert "at least 200 rounds" in " ".join(make_plan(**tiny, algorithm="resilient-mtl:warm_up=200").inferences)
    assert all(np.isfinite(row["loss"]) for row in run_once("", SETTINGS | tiny).rows or [{"loss": np.nan}])


def test_a_run_whose_chosen_length_is_mostly_warm_up_says_so():
    def list_notes(method):
        plan = make_plan(algorithm=method, rounds=0, byzantine="0,", attack="sign-flip")
        return " ".join(plan.notes)

    assert "learns alone for 200 of its 300 rounds" in list_notes("resilient-mtl")
    assert "resilient-mtl:gamma=0.027" in list_notes("resilient-mtl")
    assert "learns alone" not in list_notes("resilient-mtl:gamma=0.027")
