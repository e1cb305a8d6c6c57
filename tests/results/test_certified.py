"""Certified intervals and the notes on effects, from the table to the summary."""

from __future__ import annotations

import json

import numpy as np
import pytest

import dmtl
from dmtl.stats.mixed import classical
from tests.support import commands

pandas = pytest.importorskip("pandas")


@pytest.fixture
def table():
    rng = np.random.default_rng(0)
    site = np.arange(15).repeat(20)
    rows = pandas.DataFrame({"site": site, "age": rng.normal(60, 10, 300), "ward": rng.choice(["a", "b"], 300)})
    rows["rural"] = 1 * (site < 2)
    rows["y"] = 100 + 0.5 * rows.age + 4 * (rows.ward == "b") + rng.normal(0, 2, 15)[site] + rng.normal(size=300)
    return rows


def test_effects_in_the_users_units_are_certified_unless_few_sites_inform_them(table):
    model = dmtl.fit(table, "y", "site", folds=0)
    plain = model.effects.drop("rural")
    certified = model.certified.drop("rural")
    assert (certified.low < plain.low).all()
    assert (certified.high > plain.high).all()
    assert (certified.high - certified.low < 3 * (plain.high - plain.low)).all()
    assert certified.byzantine.tolist() == [3, 3, 3]
    assert certified.sign_survives.tolist() == [7, 7, 7]
    assert model.certified.loc["rural"].isna().all()
    assert "For rural there is no certified interval: too few tasks" in str(model.summary())


def test_the_command_takes_the_number_of_liars_and_stores_the_intervals(table, tmp_path):
    table.to_csv(tmp_path / "t.csv", index=False)
    arguments = "--target", "y", "--task", "site", "--folds", "0", "--certify", "1", "--out", str(tmp_path / "run")
    assert "holds whichever 1 of them is wrong" in " ".join(
        commands.dmtl("fit", str(tmp_path / "t.csv"), *arguments).stdout.split()
    )
    effects = json.loads(commands.dmtl("summary", str(tmp_path / "run"), "--json").stdout)["effects"]
    expected = dmtl.fit(table, "y", "site", folds=0, certify=1).certified
    assert [effect["certified"]["low"] for effect in effects] == pytest.approx(expected.low.tolist())
    assert [effect["certified"]["byzantine"] for effect in effects] == [1] * 4


def test_the_number_of_liars_is_a_fifth_of_the_run_and_not_of_the_summaries_that_a_site_holds(table):
    summary = dmtl.fit(table, "y", "site", folds=0, algorithm="mixed-model:nearest=6").summary()
    assert not any(effect.certified for effect in summary.effects)
    assert "if 3 of them lied" in summary.effects[1].not_certified


def test_the_summary_says_whether_the_ends_were_searched_for(table):
    assert "Signs beyond 3 were found by a search" in dmtl.fit(table, "y", "site", folds=0).summary().assumptions
    summary = dmtl.fit(table.assign(site=np.arange(300) // 6), "y", "site", folds=0).summary()
    assert "Ends and signs were found by a search" in summary.assumptions


def test_a_negative_number_of_liars_is_refused(table):
    with pytest.raises(dmtl.ConfigError, match="certify is -1"):
        dmtl.fit(table, "y", "site", certify=-1)


def test_an_optimiser_that_has_not_converged_warns(table, monkeypatch):
    monkeypatch.setattr(classical, "MAX_STARTS", 0)
    with pytest.warns(UserWarning, match="has not converged"):
        model = dmtl.fit(table, "y", "site", folds=0, random=1, robust=False)
    assert "has not converged" in model.summary().notes[0]
