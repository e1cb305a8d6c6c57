"""No sum that leaves a site, and no difference of two, shows a row or the sum of two rows."""

from itertools import combinations

import numpy as np
import pandas as pd
import pytest
from scipy import sparse

import dmtl
from dmtl.api._fitting.held_out import FoldRows
from dmtl.disclosure.exposure import find_marked_rows, find_rare_columns
from dmtl.planner.checked_run import get_datasets
from dmtl.planner.methods.folds import assign_folds

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

SITES = 8


def draw_sites(seed, gaps=0.0, rows=150):
    """Site k has k rows with ``rare``, k in ward "a", and k in which ``twin`` differs from ``sex``."""
    rng = np.random.default_rng(seed)
    tables = []
    for count in range(SITES):
        rare, is_in_a, is_odd = (rng.permutation(rows) < count for _ in range(3))
        sex = rng.random(rows) < 0.5
        table = pd.DataFrame({"age": rng.normal(50, 10, rows), "rare": rare, "sex": sex, "twin": sex ^ is_odd}) * 1.0
        table["y"] = table.age / 10 + table.rare + rng.normal(size=rows)
        table["ward"] = np.where(is_in_a, "a", rng.choice(["b", "c"], rows))
        table.loc[rng.random(rows) < gaps * (count % 3) ** 4, "age"] = np.nan
        tables.append(table)
    return tables


def plan_sites(tables, folder, min_count=3, algorithm="mixed-model:validation_folds=5,complete_rows=true"):
    for site, table in enumerate(tables):
        table.to_csv(folder / f"{site}.csv", index=False)
    data = {"name": "file", "path": str(folder), "target": "y", "missing": "mean", "min_count": min_count}
    data["categories"] = "onehot"
    return dmtl.plan(dmtl.Config(data=data, test=0.0, algorithm=algorithm, topology="complete"))


def count_rebuilt(plan, rank):
    """Count the rows and pairs of rows that follow from a site's summaries and its means."""
    data = plan.dataset(rank)
    rows = np.column_stack((data.x, np.ones(len(data.y)), data.y))
    summaries = plan.node(rank).algorithm.session.first_summaries.get(rank, [])
    sums = [np.column_stack((summary.curvature, summary.linear)) for summary in summaries]
    sums += [first - second for first, second in combinations(sums, 2)]
    scale, _ = plan.scaling(rank)
    columns = [np.append(unit, mean) for unit, mean in zip(np.diag(scale.deviation), scale.mean, strict=True)]
    one = np.eye(len(columns) + 1)[-1]
    marks = columns + [first + sign * second for first, second in combinations(columns, 2) for sign in (-1, 1)]
    marks = np.array(marks + [one - mark for mark in marks])
    guesses = [marks @ total for total in sums]
    guesses += [(rows.sum(axis=0) - total[-1])[None] for total in sums[:2]]  # Means cover all rows.
    if not guesses:
        return 0
    probe = np.random.default_rng(0).normal(size=rows.shape[1])
    prints = rows @ probe
    secrets = np.abs(np.concatenate((prints, np.add.outer(prints, prints)[np.triu_indices(len(rows), 1)])))
    return np.intersect1d(secrets.round(9), np.abs(np.vstack(guesses) @ probe).round(9)).size


@pytest.mark.parametrize("gaps", [0.0, 0.02])
@pytest.mark.parametrize("seed", range(3))
def test_no_row_follows_from_the_sums(seed, gaps, tmp_path):
    plan = plan_sites(draw_sites(seed, gaps), tmp_path)
    assert [count_rebuilt(plan, rank) for rank in range(SITES)] == [0] * SITES
    session = plan.node(0).algorithm.session
    assert not session.withholding
    assert sum(summaries[0].rows for summaries in session.first_summaries.values()) > 0.9 * 150 * SITES


def test_without_a_minimum_count_the_oracle_rebuilds_rows(tmp_path):
    plan = plan_sites(draw_sites(0), tmp_path, min_count=1)
    assert all(count_rebuilt(plan, rank) for rank in range(1, SITES))


def test_a_site_is_told_what_it_withholds_and_learns_from_all_its_rows(tmp_path):
    plan = plan_sites(draw_sites(0), tmp_path)
    session = plan.node(0).algorithm.session
    assert [session.own_tasks[rank].rows.rows for rank in range(SITES)] == [150] * SITES
    assert session.first_summaries[0][0].rows == 150
    notes = " ".join(plan.private_notes([1]))
    assert "no mean or variance of 'rare'" in notes
    assert f"keeps {150 - session.first_summaries[1][0].rows} of its rows out" in notes
    statistics = get_datasets(plan)._gather_feature_statistics()
    assert [np.isnan(site.mean[1]) for site in statistics] == [0 < count < 3 for count in range(SITES)]
    observed = get_datasets(plan)._gather_observed_values()
    assert [np.isnan(site.mean[1]) for site in observed] == [0 < count < 3 for count in range(SITES)]


def test_no_fold_that_is_sent_has_one_or_two_deaths_and_those_that_are_scored_are_stratified(tmp_path):
    tables = [table.assign(y=table.rare > 0)[["age", "sex", "y"]] for table in draw_sites(0)]
    plan = plan_sites(tables, tmp_path)
    session = plan.node(0).algorithm.session
    assert not any(subset.get_disclosed_task(rank).rows.y.any() for subset in session.subsets for rank in (1, 2))
    assert "hides which rows have which target" in " ".join(plan.private_notes([1]))
    for rank in range(3, SITES):
        deaths = [rank - fold.get_disclosed_task(rank).rows.y.sum() for fold in session.subsets[1:]]
        assert sum(deaths) == rank
        assert not {1, 2} & {*deaths}
        assert np.ptp([fold.own_tasks[rank].rows.y.sum() for fold in session.subsets[1:]]) <= 2


def test_the_runs_of_folds_send_no_mean_of_a_column_that_is_rare_in_a_fold(tmp_path):
    plan = plan_sites(draw_sites(0), tmp_path, algorithm="local")
    datasets = get_datasets(plan)
    fold_datasets = type(datasets)(
        *(
            plan.config,
            FoldRows(plan, assign_folds(plan, 5), 0).load(SITES, 0),
            plan.rows,
            {},
            None,
            None,
            None,
            False,
            True,
        )
    )
    assert not datasets.find_withheld_columns(5)[:2].any()
    assert fold_datasets.find_withheld_columns(5)[:2].tolist() == [False, True]


@pytest.mark.parametrize("min_count", [2, 3, 5])
def test_rare_columns_are_those_of_the_definition(min_count):
    rng = np.random.default_rng(0)
    for rows in (1, 3, 4, 7, 30):
        x = rng.integers(1, 3, (rows, 200)) * (rng.random((rows, 200)) < rng.random(200) ** 2) * 1.0
        x[rng.random(x.shape) < 0.05] = np.nan
        counts = [np.unique(column[~np.isnan(column)], return_counts=True)[1] for column in x.T]
        expected = [0 < ((count.sum() - count.max(initial=0)) or count.sum()) < min_count for count in counts]
        assert find_rare_columns(x, None, min_count).tolist() == expected
        assert find_rare_columns(sparse.csr_array(x), None, min_count).tolist() == expected


def test_the_rows_of_one_patient_count_once():
    x = (np.arange(40) < 5)[:, None] * 1.0
    assert not find_rare_columns(x, None, 3).any()
    assert find_rare_columns(x, np.arange(40) // 5, 3).all()


@pytest.mark.parametrize("count", [1, 2, 3])
def test_rows_that_a_mixture_of_columns_marks_are_found(count):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(30, 4))
    x[count:, 0] = 7.0
    is_marked = find_marked_rows(x @ rng.normal(size=(4, 4)), 3)
    assert np.flatnonzero(is_marked).tolist() == ([*range(count)] if count < 3 else [])
