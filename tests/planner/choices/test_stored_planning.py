"""Settings plan the same run after they were stored, copied or pickled, and the planner infers nothing from values."""

import copy
import pickle
import tomllib

import msgspec
import pytest

import dmtl
from dmtl.algorithms import Diffusion
from dmtl.settings.config import hash_config, parse_config, to_toml
from dmtl.settings.settings import combine_settings
from tests.support import commands

RUN = {"data": "synthetic:rows=30,features=3", "ranks": 6, "topology": "complete"}
TUNED = {"algorithm": "laplacian", "tune": "strength=0.1:10", "tune_folds": 1}
JUDGED = {"algorithm": "diffusion", "screen": "auto", "personalise": False}


def make_plan(**settings):
    return dmtl.plan(parse_config(RUN | settings))


def store(plan):
    return tomllib.loads(to_toml(plan.config))


@pytest.mark.parametrize(
    "duplicate",
    [
        copy.copy,
        copy.deepcopy,
        lambda config: pickle.loads(pickle.dumps(config)),
        lambda config: msgspec.structs.replace(config, name="other"),
        lambda config: parse_config(msgspec.to_builtins(config)),
        lambda config: parse_config(msgspec.structs.asdict(config)),
        lambda config: parse_config(tomllib.loads(to_toml(config))),
        lambda config: dmtl.Config(**msgspec.to_builtins(config)),
    ],
    ids=["copy", "deepcopy", "pickle", "replace", "builtins", "asdict", "toml", "constructor"],
)
@pytest.mark.parametrize("method", ["diffusion", "D-SGD", Diffusion(0.1)], ids=["name", "alias", "object"])
def test_a_duplicate_remembers_a_stated_default(duplicate, method):
    config = parse_config(RUN | JUDGED | {"algorithm": method, "held_out": 0})
    planned = dmtl.plan(duplicate(config)).config
    assert planned.held_out == 0
    assert hash_config(planned) == hash_config(dmtl.plan(config).config)


@pytest.mark.parametrize(("flags", "assignments"), [({"held_out": 0.0}, []), ({}, ["held-out=0"])])
def test_a_default_that_overrides_a_stored_file_is_stated(flags, assignments):
    stored = store(make_plan())
    assert dmtl.plan(parse_config(combine_settings(stored, JUDGED))).config.held_out == 0.3
    assert dmtl.plan(parse_config(combine_settings(stored, JUDGED | flags, assignments))).config.held_out == 0


@pytest.mark.parametrize(
    "settings",
    [
        TUNED | {"screen": "auto"},
        TUNED | {"screen": "anchored-median", "rounds": 600},
        TUNED | {"tune_folds": 2, "rounds": 600},
        {"algorithm": "diffusion", "tune": "l2", "topology": "exponential:directed=true"},
        {"algorithm": "pmtl", "screen": "auto", "stop": "gap=1e-3", "tune": "l2"},
        {"algorithm": "laplacian", "screen": "median", "byzantine": 1},
    ],
)
def test_stored_settings_plan_the_same_run(settings):
    first = make_plan(**settings)
    again = dmtl.plan(parse_config(store(first)))
    assert (store(again), again.last_third) == (store(first), first.last_third)


def test_a_tuned_run_of_the_automatic_screen_keeps_its_fixed_length_with_another_seed_and_more_rounds():
    stored = store(make_plan(**TUNED, screen="auto"))
    plan = dmtl.plan(parse_config(combine_settings(stored, {"seed": 1, "rounds": stored["rounds"] + 100})))
    assert (plan.config.stop, plan.last_third) == ("", 0)


def test_evaluations_do_not_remove_a_stopping_criterion():
    settings = TUNED | {"tune_folds": 2, "rounds": 600}
    assert make_plan(**settings, eval_every=100).config.stop == make_plan(**settings).config.stop != ""


@pytest.mark.parametrize("change", [{"screen": "median"}, {"algorithm": "diffusion"}])
def test_the_automatic_choice_is_forgotten_with_another_screen_or_method(change):
    stored = store(make_plan(algorithm="laplacian", screen="auto"))
    assert dmtl.plan(parse_config(stored)).config.planning.auto_defence == (
        "adaptive-gossip",
        stored["screen"][-1]["name"],
    )
    assert not dmtl.plan(parse_config(combine_settings(stored, change))).config.planning.auto_defence


@pytest.mark.parametrize("planning", [3, {"last_third": "x"}, {"stated_defaults": 1}, {"unknown": 1}])
def test_a_malformed_record_is_refused(planning):
    with pytest.raises(dmtl.ConfigError, match="setting planning"):
        parse_config({"planning": planning, "held_out": 0})


def test_a_run_without_a_stopping_criterion_resumes_without_one(tmp_path):
    options = [
        "--data",
        RUN["data"],
        "--ranks",
        "4",
        "--topology",
        "exponential:directed=true",
        "--algorithm",
        "diffusion",
    ]
    options += ["--tune", "l2=0.1:1", "--checkpoint-every", "100"]
    assert commands.dmtl("run", "-q", *options, "--out", str(tmp_path / "run")).code == 0
    stored = tomllib.loads((tmp_path / "run" / "config.toml").read_text())
    assert stored["planning"]["has_fixed_length"]
    resumed = commands.dmtl("run", "-q", "--resume", str(tmp_path / "run"))
    assert resumed.code == 0, resumed.stderr
    assert tomllib.loads((tmp_path / "run" / "config.toml").read_text())["stop"] == ""


def test_stored_settings_lose_retired_records_and_a_new_run_refuses_them():
    stored = store(make_plan(algorithm="empirical-bayes"))
    config = parse_config(stored)
    stored["algorithm"]["hedged"] = False
    stored["planning"] = stored.get("planning", {}) | {"has_screened_step": True, "may_widen_priors": True}
    assert parse_config(stored) == config
    with pytest.raises(dmtl.ConfigError, match="hedged"):
        make_plan(algorithm="empirical-bayes:hedged=false")
