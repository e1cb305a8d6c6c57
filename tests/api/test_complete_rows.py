"""With gaps, the effects of ``fit`` are those of the complete rows, and its models those of all rows."""

import pickle

import numpy as np
import pandas as pd
import pytest
from scipy.special import expit

import dmtl
from dmtl.planner.methods import mixed_setup
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def confounded(loss="least-squares", sites=8, rows=60):
    """Return a table in which the treatment does nothing, and a fifth of the confounder is missing."""
    rng = np.random.default_rng(0)
    site = np.repeat(np.arange(sites), rows)
    severity = rng.normal(size=len(site))
    score = rng.normal(0, 0.5, sites)[site] + severity
    draw = {"least-squares": rng.normal, "logistic": lambda score: rng.binomial(1, expit(score))}[loss]
    table = pd.DataFrame({"site": site, "treated": rng.binomial(1, expit(1.5 * severity)), "y": draw(score)})
    return table.assign(severity=np.where(rng.random(len(site)) < 0.2, np.nan, severity))


def fit(table, **options):
    return dmtl.fit(table, "y", "site", **{"folds": 0, **options})


@pytest.mark.parametrize("loss", ["least-squares", "logistic"])
def test_the_effects_are_those_of_a_table_of_the_complete_rows(loss, tmp_path):
    table = confounded(loss)
    table.loc[table.site == 3, "severity"] = np.nan
    model = fit(table, random=1, robust=False, out=tmp_path / "model")
    expected = fit(table.dropna(), random=1, robust=False).effects[["estimate", "se"]]
    np.testing.assert_allclose(model.effects[["estimate", "se"]], expected, atol=2e-3)
    summary = model.summary()
    assert summary.complete_rows == len(table.dropna())
    assert f"{summary.complete_rows} complete rows of 7 tasks" in summary.notes[0]
    assert sum(task.rows or 0 for task in summary.tasks) == len(table.dropna())
    assert [task.name for task in summary.tasks if task.withheld] == ["3"]
    assert model.task_effects["treated"].to_numpy() == pytest.approx(model.effects.estimate["treated"], abs=1e-3)
    assert dmtl.load(tmp_path / "model").summary() == summary == pickle.loads(pickle.dumps(model)).summary()


def test_predictions_and_their_errors_are_those_of_the_filled_rows(monkeypatch):
    table = confounded()
    model = fit(table, folds=2)
    monkeypatch.setattr(mixed_setup, "_gather_sharing_flags", lambda plan, design: [(True, False, False)] * 8)
    filled = fit(table, folds=2)
    assert np.array_equal(model.predict(table), filled.predict(table))
    assert model.summary().validation == filled.summary().validation
    assert model.effects.low["treated"] < 0 < filled.effects.low["treated"]


def test_a_table_without_gaps_has_no_further_summary(monkeypatch):
    monkeypatch.delattr("dmtl.planner.methods.row_subsets._make_complete_subset")
    assert fit(confounded().dropna()).summary().complete_rows is None


def test_without_complete_rows_a_note_says_that_the_effects_may_be_biased():
    table = confounded()
    summary = fit(table.assign(other=np.where(table.severity.isna(), table.index % 5, np.nan))).summary()
    assert summary.complete_rows is None
    assert any("Too few rows are complete" in note for note in summary.notes)
    assert not any(effect.certified for effect in summary.effects)


def test_a_site_that_the_effects_leave_out_is_flagged():
    table = confounded(sites=12, rows=40)
    table["y"] += 15 * table.severity.fillna(table.index.to_series() % 3 - 1) + 3 * table.treated * (table.site == 3)
    tasks = fit(table).summary().tasks
    assert [task.name for task in tasks if task.flagged] == [task.name for task in tasks if not task.weight] == ["3"]


def write_sites(table, folder):
    for site, rows in table.groupby("site"):
        rows.drop(columns="site").to_csv(folder / f"{site}.csv", index=False)
    return f"{folder},min_count=3"


@pytest.mark.parametrize("loss", ["least-squares", "logistic"])
def test_a_site_with_one_gap_keeps_that_row_and_four_others_out_of_all_its_summaries(loss, tmp_path):
    table = confounded(loss).fillna(0.0)
    table.loc[5, "severity"] = np.nan
    data = write_sites(table, tmp_path)
    summary = dmtl.fit(data, "y").summary()
    assert (summary.complete_rows, summary.validation.rows) == (len(table) - 5, len(table))
    config = dmtl.Config(data=f"{data},target=y,missing=mean", test=0.0, algorithm="auto:validation_folds=5")
    whole, complete, *folds = dmtl.plan(config).node(0).algorithm.session.compute_first_summaries(0)
    assert whole.rows == complete.rows == 55
    if loss == "least-squares":  # One severity would dominate a fold.
        assert all(np.array_equal(fold.linear, whole.linear) for fold in folds)
    else:
        assert sum(whole.rows - fold.rows for fold in folds) == 55
        assert min(whole.rows - fold.rows for fold in folds) >= 9


def test_sites_that_are_too_small_to_send_change_nothing_for_the_others(tmp_path):
    table = confounded(sites=10).dropna()
    table = table[(table.site < 6) | (table.groupby("site").cumcount() < 6)]
    model = dmtl.fit(write_sites(table, tmp_path), "y", folds=0)
    large = table[table.site < 6]
    assert model.predict(large.rename(columns={"site": "task"})) == pytest.approx(fit(large).predict(large), abs=0.02)
    summary = model.summary()
    assert not summary.flagged
    assert any(note.endswith("only learn from the others: 6, 7, 8, 9.") for note in summary.notes)


@pytest.mark.parametrize(
    ("loss", "weight", "has_note"), [("logistic", 900, True), ("logistic", 1, False), ("least-squares", 900, False)]
)
def test_large_weights_that_count_as_rows_get_a_note(loss, weight, has_note):
    summary = fit(confounded(loss).dropna().assign(w=weight), row_weights="w").summary()
    assert any("read as that number of rows" in note for note in summary.notes) == has_note


def test_a_run_certifies_nothing_from_filled_gaps(tmp_path):
    confounded().to_csv(tmp_path / "t.csv", index=False)
    data = f"{tmp_path / 't.csv'},task=site,target=y,missing=mean"
    assert command("run", "--data", data, "--algorithm", "mixed-model", "--out", str(tmp_path / "run")).code == 0
    summary = dmtl.load(tmp_path / "run").summary()
    assert any("rest on filled gaps" in note for note in summary.notes)
    assert all("filled gaps" in effect.not_certified for effect in summary.effects)


def test_a_column_that_is_rare_at_every_site_is_not_called_constant_alone(tmp_path):
    table = confounded().fillna(0.0)
    table["treated"] = (table.groupby("site").cumcount() < 2).astype(int)
    notes = dmtl.fit(write_sites(table, tmp_path), "y", folds=0).summary().notes
    assert any("do not determine treated" in note and "too rare to leave" in note for note in notes)


def test_sites_with_enough_rows_are_told_that_rows_with_rare_values_do_not_count(tmp_path):
    table = confounded(rows=10).fillna(0.0)
    table["treated"] = (table.groupby("site").cumcount() < 2).astype(int)
    with pytest.raises(dmtl.ConfigError, match="each needs 9 without a rare or extreme value"):
        dmtl.fit(write_sites(table, tmp_path), "y", folds=0, algorithm="mixed-model")
