"""What 'auto' chooses, and what it says."""

from __future__ import annotations

import pytest

import dmtl
from dmtl.algorithms import EmpiricalBayes

SMALL = {"data": "synthetic:rows=20,features=3", "algorithm": "auto", "ranks": 6}


def plan(**settings):
    return dmtl.plan(dmtl.load({**SMALL, **settings}))


@pytest.mark.parametrize("settings", [{}, {"screen": "auto"}, {"link": "drop=0.1"}, {"rounds": 60}, {"join": "2@9"}])
def test_summaries_are_preferred_and_the_run_is_stored_under_the_chosen_name(settings):
    job = plan(**settings)
    assert job.config.algorithm["name"] == "mixed-model"
    assert job.notes[0].startswith("'auto' chose 'mixed-model'")


@pytest.mark.parametrize(
    "settings",
    [{"time_varying": "matching"}, {"transport": "simulated-async"}, {"topology": "epidemic"}, {"rounds": 3}],
)
def test_on_every_network_the_run_says_that_summaries_leave_and_its_settings_plan_it_again(settings):
    job = plan(**settings)
    assert any("sites share summaries" in note and "summaries=false" in note for note in job.notes)
    assert dmtl.plan(job.config).algorithm.session.schedule == job.algorithm.session.schedule


@pytest.mark.parametrize("settings", [{}, {"transport": "simulated-async"}, {"topology": "epidemic"}])
def test_compression_shortens_the_messages(settings):
    node = plan(compressor="bfloat16", **settings).node(0)
    assert node.message_bytes == 2 * node.message_shape[0] * node.message_shape[1]


def test_the_hinge_loss_is_refused_in_the_name_that_the_user_gave():
    with pytest.raises(dmtl.CompatibilityError, match="'auto' needs a likelihood"):
        plan(data="synthetic:classes=2,rows=20", task="hinge")


def test_a_paced_run_and_one_of_more_rounds_gossip_for_all_that_time():
    assert plan().config.rounds < 20
    assert plan(pace=0.1).algorithm.session.schedule.rounds == plan(pace=0.1).config.rounds == 60
    assert plan(rounds=100).algorithm.session.schedule.rounds == 100


def test_a_configuration_made_in_python_gets_the_same_choice():
    assert dmtl.plan(dmtl.Config(algorithm={"name": "auto"}), 4).config.algorithm["name"] == "mixed-model"


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"algorithm": "auto:summaries=false"}, "summaries=false"),
        ({"algorithm": "auto:directions=4"}, "directions and folds"),
        ({"algorithm": "auto:2"}, "directions and folds"),
        ({"screen": "median", "topology": "complete"}, "a screen"),
        ({"compressor": "bfloat16"}, "compressed"),
        ({"stop": "settled=0.1%", "rounds": 60}, "--stop"),
        ({"time_varying": "matching", "topology": "complete", "ranks": 300}, "GB of messages"),
        ({"data": "synthetic:rows=20,features=500"}, "501 parameters is too large"),
    ],
)
def test_otherwise_it_is_empirical_bayes_with_the_reason(settings, reason):
    job = plan(**settings)
    assert type(job.method) is EmpiricalBayes
    assert job.config.algorithm["name"] == "empirical-bayes"
    assert reason in job.notes[0]


def test_settings_of_the_mixed_model_are_never_dropped_in_silence():
    with pytest.raises(dmtl.ConfigError, match=r"random=1, which needs 'mixed-model', but .* compressed"):
        plan(algorithm="auto:random=1", compressor="bfloat16")
    with pytest.raises(dmtl.ConfigError, match="column in random: 'age'"):
        plan(algorithm="auto:random=age")
    with pytest.raises(dmtl.CompatibilityError, match="does not go with --compress"):
        plan(algorithm="mixed-model", compressor="bfloat16")
