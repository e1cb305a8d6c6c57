"""The sums of products with an extreme number do not show the rest of its row."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.disclosure.blending import blend_exposed_rows
from dmtl.disclosure.dominance import clip_dominant_cells, find_dominant_rows
from dmtl.disclosure.extreme_targets import add_covering_noise, blend_extreme_counts
from dmtl.disclosure.private_mean import average_private_rows
from dmtl.stats.mixed.pooled import fit_ridge
from tests.planner.test_rebuilt_rows import draw_site, plan_sites

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

FEATURES = 24
ROWS = 400
FOLDS = "mixed-model:validation_folds=5,complete_rows=true"


def draw_sites(loss="least-squares"):
    tables = [draw_site(ROWS, seed, FEATURES) for seed in range(3)]
    if loss == "least-squares":
        return tables
    rng = np.random.default_rng(0)
    return [table.assign(y=rng.poisson(2, ROWS) if loss == "poisson" else 1 * (table.y > 0)) for table in tables]


def list_sums(plan):
    """Return each X'[X, y] of site 0 that others can compute, where X ends with a column of ones."""
    node = plan.node(0)
    if not hasattr(node.algorithm, "session"):  # Enough rounds determine these sums.
        rows = node.task._get_observations()
        return [rows.x.T @ np.column_stack((rows.x, rows.y))]
    session = node.algorithm.session
    if session.design.has_noise:
        sums = [np.column_stack((part.curvature, part.linear)) for part in session.compute_first_summaries(0)]
    else:  # The summaries blur these sums further.
        tables = [task.rows for subset in session.subsets if (task := subset.get_disclosed_task(0))]
        sums = [rows.x.T @ np.column_stack((rows.x, rows.y)) for rows in tables]
    return sums + [sums[0] - other for other in sums[1:]]


def guess_first_row(plan, combination):
    """Return the best correlation of the first row's last 22 features with their sums, weighted by a combination.

    The ``combination`` (p + 1,) of features and target is in the units of the table.
    """
    scale, _ = plan.scaling(0)
    weights = np.concatenate((combination[:-1] * scale.deviation, [0], combination[-1:]))
    secret = plan._data.prepare_dataset(0, is_alone=True).x[0, 2:]
    best = 0.0
    for total in list_sums(plan):
        if total[-1, FEATURES] > 0:
            products = total @ weights
            guess = (products - total[:, FEATURES] * products[-1] / total[-1, FEATURES])[2:FEATURES]
            best = max(best, np.corrcoef(guess, secret)[0, 1])
    return best


@pytest.mark.parametrize("algorithm", [FOLDS, "empirical-bayes"])
@pytest.mark.parametrize("kind", ["feature", "difference", "target", "pair"])
def test_the_rest_of_the_row_does_not_follow(algorithm, kind, tmp_path):
    combination = np.eye(FEATURES + 1)[-1 if kind == "target" else 0]
    combination[1] -= kind == "difference"
    for size, min_count in ((1000, 1), (40, 3), (1000, 3)):
        tables = draw_sites()
        if kind == "difference":  # No single column has an extreme value.
            tables = [table.eval(f"x1 = x2 + x1 / {size}") for table in tables]
            tables[0].loc[0, "x1"] += 1
        else:
            tables[0].loc[: int(kind == "pair"), "y" if kind == "target" else "x1"] = [size, size / 2][
                : 1 + (kind == "pair")
            ]
        correlation = guess_first_row(plan_sites(tables, tmp_path, min_count, algorithm=algorithm), combination)
        assert (correlation > 0.85) == (min_count == 1)


@pytest.mark.parametrize("algorithm", ["mixed-model", "empirical-bayes"])
@pytest.mark.parametrize(("loss", "column"), [("logistic", "x1"), ("poisson", "x1"), ("poisson", "y")])
def test_nor_does_it_for_classes_and_counts(algorithm, loss, column, tmp_path):
    tables = draw_sites(loss)
    tables[0].loc[0, column] = 200
    combination = np.eye(FEATURES + 1)[-1 if column == "y" else 0]
    for min_count in (1, 3):
        plan = plan_sites(tables, tmp_path, min_count, algorithm=algorithm, task=loss)
        assert (guess_first_row(plan, combination) > 0.85) == (min_count == 1)


def test_a_row_that_dominates_only_its_fold_stays_in_the_summary_of_all_rows(tmp_path):
    tables = draw_sites()
    tables[0].loc[0, "x1"] = 16
    plan = plan_sites(tables, tmp_path, 3, algorithm=FOLDS)
    sums = list_sums(plan)
    assert sums[0][-1, FEATURES] == pytest.approx(ROWS)
    assert all(np.array_equal(total, sums[0]) for total in sums[1:6])


def test_a_site_that_sends_all_rows_for_each_fold_is_still_scored_on_rows_that_it_has_held_out(tmp_path):
    for site in range(3):
        table = draw_site(160, site, features=9).eval("y = y + x2 + x3 + x4")
        table.loc[0, "x1"] = 11
        table.to_csv(tmp_path / f"{site}.csv", index=False)
    config = dmtl.Config(data=f"{tmp_path},target=y,min_count=3", test=0.0, algorithm=FOLDS)
    session = dmtl.plan(config).node(0).algorithm.session
    fold = session.subsets[-1]
    assert 0 in fold.undivided_ranks
    tables = [fold.own_tasks[0].rows, *(fold.get_disclosed_task(rank).rows for rank in (1, 2))]
    assert fold.own_pooled[0] == pytest.approx(fit_ridge(tables, fold.design)[0])
    guarded, plain = (
        dmtl.fit(tmp_path, "y", min_count=count, progress=False).summary().validation.scores[0] for count in (3, 1)
    )
    assert (guarded.model, guarded.pooled) == pytest.approx((plain.model, plain.pooled), rel=0.01)


def test_an_extreme_target_among_the_incomplete_rows_is_covered_by_these(tmp_path):
    tables = draw_sites()
    tables[0].loc[:199, "x1"] = np.where(np.arange(200) % 2, tables[0].x1[:200], np.nan)
    tables[0].loc[0, "y"] = 1000
    for site, table in enumerate(tables):
        table.to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},target=y,missing=mean,min_count=3"
    plan = dmtl.plan(dmtl.Config(data=data, test=0.0, topology="complete", algorithm=FOLDS))
    assert guess_first_row(plan, np.eye(FEATURES + 1)[-1]) < 0.85


@pytest.mark.parametrize(("rows", "features"), [(6, 1), (12, 3), (60, 19), (20, 40)])
def test_few_tables_of_normal_rows_have_a_dominant_one(rows, features):
    rng = np.random.default_rng(0)
    assert sum(find_dominant_rows(rng.normal(size=(rows, features)), None, 3).any() for _ in range(300)) <= 6


@pytest.mark.parametrize("min_count", [2, 3, 5])
def test_as_many_extreme_rows_as_the_minimum_count_cover_each_other(min_count):
    for count in (min_count - 1, min_count + 1):
        x = np.random.default_rng(0).normal(size=(100, 4))
        x[:count, 0] = 1000
        assert find_dominant_rows(x, None, min_count).sum() == (count if count < min_count else 0)


def test_the_visits_of_a_patient_are_no_cover_for_each_other():
    groups = np.arange(200) // 4
    x = np.random.default_rng(0).normal(size=(200, 3))
    x[:4, 0] += 40
    assert not find_dominant_rows(x, None, 3).any()
    assert np.array_equal(find_dominant_rows(x, groups, 3), groups == 0)
    assert clip_dominant_cells(x, groups, 3)[:, 0].max() == x[4:, 0].max()
    errors = np.bincount(groups, add_covering_noise(x[:, 1:], x[:, 0], groups, 3))
    assert errors[0] ** 2 < 0.7 * errors @ errors


def test_noise_leaves_the_slope_of_a_skewed_target_unbiased_and_leaving_out_would_not():
    rng = np.random.default_rng(0)
    changes = []
    for _ in range(600):
        x = rng.normal(size=(40, 1))
        y = np.exp(x[:, 0] / 2 + rng.normal(size=40))
        is_kept = ~find_dominant_rows(np.column_stack((x, y)), None, 3)
        noisy_y = add_covering_noise(x, y, None, 3)
        assert noisy_y.sum() == pytest.approx(y.sum())
        fits = [np.polyfit(*rows, 1)[0] for rows in ((x[:, 0], y), (x[:, 0], noisy_y), (x[is_kept, 0], y[is_kept]))]
        changes.append(np.subtract(fits[1:], fits[0]))
    noise_score, omission_score = np.mean(changes, axis=0) / np.std(changes, axis=0) * np.sqrt(len(changes))
    assert abs(noise_score) < 3
    assert omission_score < -6


def test_an_extreme_count_is_blended_with_rows_of_nearly_its_expected_count():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(300, 4))
    y = rng.poisson(np.exp(2 + x[:, 0] / 2)).astype(float)
    y[0] = 2000
    blended = blend_extreme_counts(x, y, 1.0, None, 3)
    assert (blended != x).any(axis=1).sum() == 3
    assert blended[0, 0] == pytest.approx(x[0, 0], abs=0.15)


def test_the_summary_of_a_fit_says_what_was_left_out_and_the_effect_survives(tmp_path):
    for site in range(6):
        table = draw_site(60, site).eval("y = y + x1")
        table.loc[0, "x1"] = 40 if site < 2 else table.x1[0]
        table.loc[0, "y"] += 12 * (site == 2)
        table.assign(w=1 + np.arange(60) % 2).to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},min_count=3"
    summary = dmtl.fit(data, "y", row_weights="w", folds=0, progress=False, out=tmp_path / "model").summary()
    notes = " ".join(summary.notes)
    assert "'x1' rests on 346 rows at 6 of 6 sites" in notes
    assert "cover 352 of their sites' 360 rows" in notes
    assert "extreme target is blurred at 1 of 6 sites" in notes
    assert summary.effects[1].estimate == pytest.approx(1, abs=0.15)


def test_a_polynomial_holds_at_the_edge_of_the_data(tmp_path):
    rng = np.random.default_rng(1)
    for site, level in enumerate(0.3 * rng.normal(size=8)):
        x = rng.normal(size=60)
        table = pd.DataFrame({"x": x, "y": 2 * np.tanh(2 * x) + level + 0.5 * rng.normal(size=60)})
        table.to_csv(tmp_path / f"{site}.csv", index=False)
    guarded, plain = (dmtl.fit(tmp_path, formula="y ~ poly(x, 5)", min_count=k, progress=False) for k in (3, 1))
    scores = guarded.summary().validation.scores[0]
    assert scores.model < min(scores.alone, 1.1 * plain.summary().validation.scores[0].model)
    assert "rows count only through their site's mean of them" in " ".join(guarded.summary().notes)


def test_private_rows_show_only_their_mean_and_keep_the_residual_variance():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(30, 3))
    y = x.sum(axis=1) + rng.normal(size=30)
    is_shared = np.arange(30) >= 5
    table = np.column_stack((x, y))
    other_table = table.copy()
    other_table[:2] += [[7.0], [-7.0]]
    averaged, other = (
        np.column_stack(average_private_rows(t[:, :3], t[:, 3], is_shared)) for t in (table, other_table)
    )
    np.testing.assert_allclose(averaged, other)
    np.testing.assert_allclose(averaged.sum(axis=0), table.sum(axis=0))
    squares = np.linalg.lstsq(np.column_stack((x, np.ones(30)))[is_shared], y[is_shared])[1][0]
    assert averaged[:5, 3].var(ddof=1) == pytest.approx(squares / 21)


@pytest.mark.parametrize("extremes", ["features", "all"])
def test_a_wide_table_of_skewed_columns_is_capped_and_not_blended_whole(extremes):
    rng = np.random.default_rng(0)
    x, y = rng.lognormal(sigma=1.5, size=(120, 100)), rng.normal(size=(120, 1))
    x[0, 0], y[1] = 1e3, 50
    blended = blend_exposed_rows(x, y, 3, rng, extremes=extremes)
    assert (blended.cells >= 0).sum() <= 6
    assert (blended.cells[1] >= 0) == (extremes == "all")
    assert blended.x[0, 0] <= x[1:, 0].max()


def test_a_rare_column_shares_no_cell_with_extreme_rows():
    rng = np.random.default_rng(0)
    x, y = rng.normal(size=(100, 3)), rng.normal(size=(100, 1))
    x[:, 0] = np.arange(100) == 0
    x[1, 1] = y[2] = 50
    cells = blend_exposed_rows(x, y, 3, rng, extremes="all").cells
    assert sorted(cells[:3]) == [0, 1, 2]
    assert np.bincount(cells + 1).min() >= 3


def test_the_step_on_the_true_rows_gives_no_steep_slope_to_a_column_that_hardly_varies(tmp_path):
    for site in range(5):
        table = draw_site(60, site).eval("y = y + x2")
        if not site:
            table["x1"] = 0.02 * (np.arange(60) == 0)
            table.loc[0, "y"] += 1
        table.to_csv(tmp_path / f"{site}.csv", index=False)
    model = dmtl.fit(tmp_path, "y", min_count=3, algorithm="empirical-bayes", folds=0, progress=False)
    rows = draw_site(2, 0).iloc[[0, 0]].assign(x1=[0.0, 1.0])
    assert abs(np.diff(np.ravel(model.predict(rows, task="0")))[0]) < 5
