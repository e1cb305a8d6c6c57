"""``Config.format`` keeps its released default, and new settings are still told from those that a release stored."""

from __future__ import annotations

import tomllib

import msgspec
import pytest

import dmtl
from dmtl.experiment.config import Config, get_true_format, parse_config, to_toml
from dmtl.formats.table import FORMAT

SETTINGS = {"algorithm": "auto", "data": "synthetic:features=3,rows=40", "ranks": 8}


@pytest.mark.parametrize("config", [Config(), Config(**SETTINGS)], ids=["defaults", "auto"])
def test_new_settings_have_the_released_default_and_survive_every_round_trip(config):
    assert (config.format, get_true_format(config)) == (3, FORMAT)
    assert parse_config(msgspec.to_builtins(config)) == config
    stored = tomllib.loads(to_toml(config))
    assert stored["format"] == FORMAT
    assert parse_config(stored) == config


def test_loading_settings_equals_constructing_them():
    assert parse_config({}) == Config()
    assert parse_config(SETTINGS) == Config(**SETTINGS)


@pytest.mark.parametrize(("given", "number"), [({"format": 3}, 3), ({"preprocessing": "plain"}, FORMAT)])
def test_settings_with_the_plain_preprocessing_keep_their_format(given, number):
    config = parse_config(given)
    assert (get_true_format(config), config.preprocessing) == (number, "plain")
    assert parse_config(msgspec.to_builtins(config)) == config


def test_auto_makes_the_current_choice_for_new_settings_and_the_earlier_one_for_stored_settings():
    assert dmtl.plan(Config(**SETTINGS)).config.algorithm["name"] == "mixed-model"
    assert dmtl.plan(parse_config({**SETTINGS, "format": 3})).config.algorithm["name"] == "empirical-bayes"
