"""``--stop bytes`` ends a run in the last round in which the mean that a rank has sent is within the budget."""

from statistics import fmean

import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.settings.config import parse_config


def plan(stop="bytes=29kB", **settings):
    defaults = {"data": "synthetic:rows=20,features=4", "topology": "star", "algorithm": "diffusion"}
    return dmtl.plan(parse_config({**defaults, "stop": stop, **settings}), 6)


def count_mean(run, rounds):
    return fmean(node.bytes_sent(rounds) for node in run.nodes(range(6)))


@pytest.mark.parametrize(
    "settings",
    [
        *({"algorithm": name} for name in ("diffusion", "mocha", "fedem")),
        *({"algorithm": name, "data": "synthetic:rows=20,features=40"} for name in ("empirical-bayes", "default")),
        {"compressor": "bfloat16"},
        {"time_varying": "matching", "topology": "complete"},
        {"byzantine": [{"ranks": [2], "attack": "alie"}]},
    ],
)
def test_the_last_round_is_the_last_within_the_budget(settings):
    run = plan(**settings)
    assert not run.config.stop
    assert count_mean(run, run.config.rounds) <= 29_000 < count_mean(run, run.config.rounds + 1)


@pytest.mark.parametrize(
    ("settings", "method"),
    [
        ({"algorithm": "default", "stop": "bytes=4kB"}, "adaptive-gossip"),
        ({"algorithm": "primal-dual", "stop": "bytes=4kB"}, "pdmm"),
        ({"algorithm": "default", "stop": "bytes=15kB"}, "empirical-bayes"),
        ({"algorithm": "default", "stop": "bytes=1GB"}, "empirical-bayes"),
    ],
)
def test_the_choice_of_the_method_sees_the_budget(settings, method):
    run = plan(**settings)
    assert run.config.algorithm["name"] == method
    assert run.config.rounds >= 20
    assert dmtl.plan(run.config).config.algorithm == run.config.algorithm


def test_stated_rounds_beyond_those_of_the_method_keep_the_budget_too():
    run = plan("bytes=400kB", algorithm="empirical-bayes", rounds=5000)
    assert run.config.rounds > 60
    assert count_mean(run, run.config.rounds) <= 400_000


def test_a_budget_below_one_round_is_refused():
    with pytest.raises(ConfigError, match="the first round of 'diffusion' sends 67"):
        plan("bytes=60")


def test_each_trial_has_the_budget():
    run = plan(algorithm="laplacian", tune="strength=0.1:1")
    length = run.config.planning.trial_rounds
    assert count_mean(run, length) <= 29_000 < count_mean(run, length + 1)
    assert run.config.rounds >= 3 * length


def test_a_budget_that_is_not_reached_changes_nothing_and_says_so():
    for settings in ({"rounds": 7}, {"algorithm": "local"}):
        run = plan(**settings)
        assert run.config == plan("", **settings).config
        assert any("has no effect" in note for note in run.notes)


@pytest.mark.parametrize("text", ["", "0", "-3kB", "29kb", "nan", "infMB", "5%"])
def test_other_budgets_are_refused(text):
    with pytest.raises(ConfigError, match="as bytes=29kB"):
        plan(f"bytes={text}")
