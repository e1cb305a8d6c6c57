"""Attackers report the true scales of their rows, unless the user or a stored run states otherwise."""

from __future__ import annotations

import pickle
import tomllib

import numpy as np
import pytest
from msgspec.structs import replace

import dmtl
from dmtl.settings.config import Config, hash_config, parse_config, to_toml
from dmtl.study._mpi_run import _format_stated_settings

STATES = {"data": "produc", "tasks": "0-5", "screen": "median", "rounds": 20, "baseline": False}
SLEEPER = {"byzantine": [1], "attack": "sleeper:t0=99"}


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
def test_an_attack_that_never_begins_changes_the_models_only_with_false_scales():
    honest = dmtl.simulate("complete", **STATES).models
    true_scales = dmtl.simulate("complete", **STATES, **SLEEPER, twin=False).models
    false_scales = dmtl.simulate("complete", **STATES, **SLEEPER, twin=False, truthful_scales=False).models
    np.testing.assert_array_equal(true_scales, honest)
    assert not np.allclose(false_scales, honest, rtol=0.01)


@pytest.mark.parametrize(
    ("settings", "is_truthful"),
    [({}, True), ({"truthful_scales": False}, False)],
)
def test_stated_false_scales_survive_every_way_of_passing_settings(settings, is_truthful):
    settings = {"byzantine": 1, "force": True, **settings}
    config = parse_config(settings)
    copies = [Config(**settings), pickle.loads(pickle.dumps(config))]
    copies += [parse_config(tomllib.loads(write(config))) for write in (to_toml, _format_stated_settings)]
    assert all(dmtl.plan(copy).config.truthful_scales is is_truthful for copy in (config, *copies))


@pytest.mark.parametrize("stated", [{}, {"truthful_scales": False}], ids=["unstated", "false"])
@pytest.mark.parametrize("origin", ["settings", "plan", "stored plan"])
def test_attackers_that_are_added_later_make_the_experiment_that_the_settings_give_directly(origin, stated):
    settings = {"data": "produc", "tasks": "0-5", "topology": "complete", "screen": "median", "rounds": 20}
    attacked = Config(**settings, **stated, byzantine=[{"ranks": [1], "attack": "sign-flip"}])
    honest = Config(**settings) if origin == "settings" else dmtl.plan(Config(**settings)).config
    honest = parse_config(tomllib.loads(to_toml(honest))) if origin == "stored plan" else honest
    direct, derived = dmtl.plan(attacked), dmtl.plan(replace(honest, byzantine=attacked.byzantine, **stated))
    assert derived.config.truthful_scales is (not stated)
    assert hash_config(derived.config) == hash_config(direct.config)
    losses = [plan.node(0).task.loss(np.ones(plan.node(0).task.dim)) for plan in (direct, derived)]
    assert losses[0] == losses[1]


def test_the_plan_of_a_run_without_attackers_has_a_truth_value_that_no_digest_names():
    assert Config().truthful_scales is None
    planned = dmtl.plan(Config(ranks=3)).config
    assert planned.truthful_scales is True
    assert "scales" not in to_toml(planned)
    stated = dmtl.plan(Config(ranks=3, truthful_scales=False)).config
    assert hash_config(planned) == hash_config(dmtl.plan(planned).config) == hash_config(stated)


@pytest.mark.parametrize(
    ("settings", "digest"),
    [
        ({}, "417db03c"),
        ({"truthful_scales": True}, "cd8f91af"),
        ({"byzantine": 1}, "1a662bda"),
        ({"byzantine": 1, "truthful_scales": False}, "db3e5a9b"),
    ],
)
def test_settings_keep_the_digests_of_release_0_20_0(settings, digest):
    assert hash_config(parse_config({"algorithm": "diffusion", "topology": "ring", **settings})).startswith(digest)


@pytest.mark.parametrize(("settings", "is_truthful"), [({}, True), ({"truthful_scales": False}, False)])
def test_learning_alone_has_true_scales_and_takes_stated_false_ones(settings, is_truthful):
    config = parse_config({"algorithm": "local:best=true", "ranks": 4, "byzantine": 1, "force": True, **settings})
    assert dmtl.plan(config).config.truthful_scales is is_truthful
