"""No single site decides the loss, a reference level or the method of a fit."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def trial(sites=6, rows=30, values=(0.0, 1.0)):
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"site": np.repeat([f"s{site}" for site in range(sites)], rows)})
    table["arm"] = rng.choice(["b", "c"], len(table))
    table["y"] = rng.choice(values, len(table))
    return table


def summarise(data, **options):
    task = "site" if hasattr(data, "columns") else None
    return dmtl.fit(data, "y", task, folds=0, **options).summary()


@pytest.mark.parametrize(
    ("values", "stray"), [((0.0, 1.0), 0.5), ((0, 1), 2), ((1, 2), -9), (("no", "yes"), "maybe")], ids=str
)
def test_an_odd_target_of_one_site_gives_the_fit_without_its_row(values, stray):
    table = trial(values=values)
    table.loc[70, "y"] = stray
    summary = summarise(table)
    assert summary.loss == "logistic"
    assert summary.effects == summarise(table.drop(70)).effects
    assert any(note.startswith("'s2' alone has other values of 'y'") for note in summary.notes)


def test_the_files_of_sites_decide_as_one_table_does(tmp_path):
    table = trial()
    table.loc[70, "y"] = 0.5
    table.loc[100, "arm"] = "a"
    for site, rows in table.groupby("site"):
        rows.drop(columns="site").to_csv(tmp_path / f"{site}.csv", index=False)
    assert summarise(tmp_path).effects == summarise(table).effects


@pytest.mark.parametrize(
    ("sites", "rows", "options"), [(6, [70, 100], {}), (4, [70], {}), (6, [70], {"loss": "least-squares"})]
)
def test_two_sites_or_one_of_four_or_the_user_do_decide(sites, rows, options):
    table = trial(sites)
    table.loc[rows, "y"] = 0.5
    summary = summarise(table, **options)
    assert (summary.loss, sum(task.rows for task in summary.tasks)) == ("least-squares", len(table))


@pytest.mark.parametrize("loss", [None, "least-squares"])
def test_nothing_is_certified_where_a_fifth_of_the_sites_has_chosen_the_loss(loss):
    table = trial(sites=10)
    table.loc[[70, 100], "y"] = 0.5
    summary = summarise(table, loss=loss)
    assert any(note.startswith("only 's2', 's3' have other values") for note in summary.notes) == (not loss)
    assert [bool(effect.certified) for effect in summary.effects] == [bool(loss)] * 2


def test_another_spelling_of_a_class_is_still_refused():
    table = trial(values=("no", "yes"))
    table.loc[70, "y"] = "Yes"
    with pytest.raises(dmtl.ConfigError, match="Spell them alike"):
        summarise(table)


@pytest.mark.parametrize(("rows", "reference"), [([70, 71], "b"), ([70, 100], "a")])
def test_the_reference_is_the_first_level_that_two_sites_have(rows, reference):
    table = trial(values=np.linspace(0, 1, 20))
    table.loc[rows, "arm"] = "a"
    assert summarise(table).references == {"arm": reference}


def test_a_flood_of_levels_from_one_site_does_not_change_the_method():
    table = trial(values=np.linspace(0, 1, 20))
    flood = pd.DataFrame({"site": "s9", "arm": [f"arm {level}" for level in range(450)], "y": np.linspace(0, 1, 450)})
    summary = summarise(pd.concat([table, flood]))
    assert (summary.method, [effect.name for effect in summary.effects]) == ("mixed-model", ["intercept", "arm=c"])
    assert any("'s9' alone has 450 of the levels" in note for note in summary.notes)


@pytest.mark.parametrize(
    ("values", "stray", "loss"), [(("no", "yes"), "died", "softmax"), ((0, 1), 2, "least-squares")], ids=str
)
def test_an_outcome_of_one_site_is_refused_from_three_rows_on(values, stray, loss):
    table = trial(values=values)
    table.loc[70:71, "y"] = stray
    assert summarise(table).loss == "logistic"
    table.loc[72, "y"] = stray
    with pytest.raises(dmtl.ConfigError, match=f"'s2' alone .* in 3 rows.* empty these cells.*{loss}"):
        summarise(table)
    assert sum(task.rows for task in summarise(table, loss=loss).tasks) == len(table)


def test_codes_for_missing_values_are_refused_unless_gaps_are_stated(tmp_path):
    rng = np.random.default_rng(0)
    table = trial().assign(dose=rng.normal(size=180)).drop(columns="arm")
    table["y"] = 2 * table.dose + rng.normal(size=180)
    table.loc[::15, "dose"] = -999
    with pytest.raises(dmtl.ConfigError, match=r"'dose' has cells of -999.*gaps=\"-999\".*gaps=\"\""):
        summarise(table)
    assert summarise(table, gaps="-999").effects[1].estimate == pytest.approx(2, abs=0.25)
    for gaps in ("", []):
        assert summarise(table, gaps=gaps).effects[1].estimate == pytest.approx(0, abs=0.1)
    table.to_csv(tmp_path / "t.csv", index=False)
    words = ("fit", str(tmp_path / "t.csv"), "--target", "y", "--task", "site", "--folds", "0", "--out")
    assert command(*words, str(tmp_path / "a")).code == 2
    assert command(*words, str(tmp_path / "b"), "--gaps", "").code == 0
    assert command(*words, str(tmp_path / "c"), "--gaps", "-999").code == 0
    assert dmtl.fit(str(tmp_path / "t.csv") + ',gaps=""', "y", "site", folds=0)


def test_one_site_has_no_variance_between_sites():
    summary = summarise(trial(sites=1, values=np.linspace(0, 1, 20)))
    assert (summary.between.sd, summary.between.level_sd, summary.between.icc) == ({}, None, None)
    assert "residual SD" in str(summary)
    assert "intraclass" not in str(summary)
    assert "SD between" not in str(summary)
    assert "intraclass" in str(summarise(trial(sites=2, values=np.linspace(0, 1, 20))))
