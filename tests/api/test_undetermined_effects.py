"""The effect of an exposure that separate sites have in so few rows that most of them stay private."""

import numpy as np
import pandas as pd
import pytest

import dmtl


def fit_exposed_rows(folder, outcomes, min_count=3):
    """Fit six sites, of which the first ones have exposed rows with these ``outcomes``."""
    rng = np.random.default_rng(0)
    for site in range(6):
        table = pd.DataFrame({"age": rng.normal(size=80).round(2), "dialysis": 0, "y": rng.integers(2, size=80)})
        for row, outcome in enumerate(outcomes[site] if site < len(outcomes) else ()):
            table.loc[row, ["dialysis", "y"]] = 1, outcome
        table.to_csv(folder / f"s{site}.csv", index=False)
    return dmtl.fit(folder, "y", min_count=min_count, folds=0).summary()


@pytest.mark.parametrize("outcome", [0, 1])
def test_three_shared_rows_with_one_outcome_give_no_estimate_anywhere(tmp_path, outcome):
    summary = fit_exposed_rows(tmp_path, [[outcome] * 3, [1 - outcome] * 2, [1 - outcome]])
    for effects in (summary.effects, *(task.effects for task in summary.tasks)):
        assert [effect.name for effect in effects if effect.estimate is None] == ["dialysis"]
    assert any("'dialysis' rests on 3 rows at 1 of 6 sites." in note for note in summary.notes)


def test_the_summary_counts_the_rows_behind_an_effect_only_if_some_were_removed(tmp_path):
    outcomes = [[0, 1, 1], [1, 0, 1, 1], [1]]
    summary = fit_exposed_rows(tmp_path, outcomes)
    assert summary.effects[2].low < np.log(5 / 2) < summary.effects[2].high
    assert any("so 'dialysis' rests on 7 rows at 2 of 6 sites." in note for note in summary.notes)
    for summary in (fit_exposed_rows(tmp_path, outcomes[:2]), fit_exposed_rows(tmp_path, outcomes, min_count=1)):
        assert not any("rests on" in note for note in summary.notes)


def test_only_collinear_columns_lack_effects_and_dropping_one_gives_them_back():
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"site": np.arange(300) % 6, "age": rng.normal(size=300), "male": rng.integers(2, size=300)})
    table = table.assign(female=1 - table.male, y=table.age + table.male + 0.5 * rng.normal(size=300))
    model = dmtl.fit(table, "y", task="site", folds=0)
    assert [*model.effects.estimate.dropna().index] == [*model.task_effects.dropna(axis=1)] == ["age"]
    assert (model.models.male - model.models.female).to_numpy() == pytest.approx(1, abs=0.25)
    model = dmtl.fit(table, "y", task="site", folds=0, drop="female")
    assert model.task_effects.male.to_numpy() == pytest.approx(1, abs=0.25)
