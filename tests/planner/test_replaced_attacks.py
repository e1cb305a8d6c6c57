"""An attack that acts like another one says so, and a simulated attacker's scales say nothing about the table."""

import numpy as np
import pandas as pd
import pytest

from dmtl import load, plan
from tests.support.commands import dmtl

LINEAR = "--data synthetic:rows=20,features=3,classes=2 --ranks 4 --topology complete --rounds 2 --byzantine 1"
NEURAL = {"task": "mlp:hidden=4", "algorithm": "diffusion:step_size=0.1"}


def plan_attack(attack, **settings):
    common = {"data": "synthetic:rows=20,features=3,classes=2", "ranks": 4, "rounds": 2, "byzantine": {0: attack}}
    return plan(load(common | settings))


def test_run_check_and_study_warn_of_a_backdoor_without_a_trigger(tmp_path):
    options = [*LINEAR.split(), "--attack", "backdoor"]
    study = ["study", *options, "--seeds", "1", "--jobs", "1", "--over", "screen=median,average"]
    for command in (["check", *options], ["run", *options, "--out", tmp_path / "run"], [*study, "--out", tmp_path]):
        done = dmtl(*map(str, command))
        text = " ".join((done.stdout + done.stderr).split())
        assert "'backdoor' plants no trigger here, and acts like edge:lesson=ascent" in text
        assert "Use a loss such as mlp" in text
    assert "plants no trigger" in (tmp_path / "table-notes.txt").read_text()


@pytest.mark.parametrize(
    ("attack", "settings", "is_replaced"),
    [
        ("backdoor", NEURAL, False),
        ("backdoor", NEURAL | {"private": "head"}, True),
        ("sleeper:t0=1,inner=backdoor", {}, True),
        ("teach", NEURAL, False),
        ("teach", {}, True),
        ("edge", {}, True),
        ("creep", {}, True),
        ("edge:lesson=ascent", {}, False),
    ],
)
def test_exactly_the_attacks_that_lack_their_classifier_are_named(attack, settings, is_replaced):
    run = plan_attack(attack, **settings)
    assert any("needs a neural classifier" in text for text in (*run.warnings, *run.notes)) == is_replaced


@pytest.mark.parametrize("method", ["diffusion", "empirical-bayes"])
def test_an_aim_of_forge_that_the_method_does_not_offer_is_named(method):
    notes = plan_attack("forge:aim=echo", algorithm=method).notes
    assert ("against this method, forge:aim=echo acts as aim=mislead." in notes) == (method == "diffusion")
    assert not any("acts as" in note for note in plan_attack("forge", algorithm=method).notes)


@pytest.mark.parametrize("factor", [1, 50])
def test_only_a_real_scale_leads_to_advice_on_the_table(factor, tmp_path):
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(240, 3)), columns=[*"aby"])
    rows["site"] = np.arange(240) % 6
    rows.loc[rows.site == 5, "a"] *= factor
    rows.to_csv(tmp_path / "sites.csv", index=False)
    data = f"file:{tmp_path / 'sites.csv'},target=y,task=site"
    run = plan_attack("sign-flip", data=data, ranks=6, truthful_scales=False, **NEURAL)
    assert [" in '5' as" in text for text in run.data_warnings()] == [True] * (factor > 1)
