"""Attackers report the true scales of their rows, unless the user or a stored run states otherwise."""

from __future__ import annotations

import pickle
import tomllib

import numpy as np
import pytest

import dmtl
from dmtl.experiment.config import Config, hash_config, parse_config, to_toml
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
    [({}, True), ({"truthful_scales": False}, False), ({"format": 19}, False), ({"format": 8}, False)],
)
def test_stated_and_stored_false_scales_survive_every_way_of_passing_settings(settings, is_truthful):
    settings = {"byzantine": 1, **settings}
    config = parse_config(settings)
    copies = [Config(**settings), pickle.loads(pickle.dumps(config))]
    copies += [parse_config(tomllib.loads(write(config))) for write in (to_toml, _format_stated_settings)]
    assert all(copy.truthful_scales is is_truthful for copy in (config, *copies))


def test_attackers_that_are_added_to_the_file_of_an_honest_run_report_true_scales():
    assert parse_config({**tomllib.loads(to_toml(Config())), "byzantine": 1}).truthful_scales


def test_a_run_without_byzantine_ranks_keeps_its_digest():
    assert hash_config(Config()) == hash_config(parse_config({})) == hash_config(Config(truthful_scales=False))


@pytest.mark.parametrize(("settings", "is_truthful"), [({"format": 19}, True), ({"truthful_scales": False}, False)])
def test_learning_alone_has_true_scales_in_stored_studies_and_takes_stated_false_ones(settings, is_truthful):
    config = parse_config({"algorithm": "local:best=true", "ranks": 4, "byzantine": 1, "force": True, **settings})
    assert dmtl.plan(config).config.truthful_scales is is_truthful
