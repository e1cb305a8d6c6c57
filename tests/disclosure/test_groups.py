"""With stated groups every threshold counts patients, however many visits they have."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.disclosure.blending import blend_exposed_rows
from dmtl.disclosure.count_ranges import find_count_ranges
from dmtl.disclosure.exposure import find_marked_rows
from dmtl.stats.mixed.groups import GroupedRows, unpack_sums
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_clinic(seed, patients=50, visits=4, dialysis=15):
    rng = np.random.default_rng(seed)
    table = pd.DataFrame(rng.normal(size=(patients, 2)), columns=["age", "height"])
    table = table.assign(dialysis=1 * (table.index < dialysis), patient=table.index, level=rng.normal(size=patients))
    rows = table.loc[table.index.repeat(visits)].reset_index(drop=True)
    return rows.assign(y=rows.age + rows.level + rng.normal(size=len(rows))).drop(columns="level")


def plan_clinics(tables, folder, options="min_count=3", **settings):
    for site, table in enumerate(tables):
        table.to_csv(folder / f"{site}.csv", index=False)
    data = f"{folder},target=y,group=patient,categories=onehot,{options}"
    return dmtl.plan(dmtl.Config(data=data, test=0.0, topology="complete", **settings))


def shows_first_patient(plan, products, table):
    """Return whether the row of 'dialysis' in some sums of products gives the age and height of the first patient."""
    scale, _ = plan.scaling(0)
    to_units = np.block([[np.diag(scale.deviation), scale.mean[:, None]], [np.zeros(3), 1.0]])
    row = (to_units @ products @ to_units.T)[2]
    return abs(row[2]) > 1e-6 and np.allclose(row[:2] / row[2], table.loc[0, ["age", "height"]].astype(float))


@pytest.mark.parametrize("algorithm", ["mixed-model", "empirical-bayes"])
@pytest.mark.parametrize("min_count", [1, 3])
def test_the_sums_do_not_show_the_only_dialysis_patient(algorithm, min_count, tmp_path):
    tables = [draw_clinic(0, dialysis=1), draw_clinic(1), draw_clinic(2)]
    plan = plan_clinics(tables, tmp_path, f"min_count={min_count}", algorithm=algorithm)
    node = plan.node(0)
    if algorithm == "mixed-model":
        products = node.algorithm.session.compute_first_summaries(0)[0].curvature
    else:
        x = node.task._get_observations().x
        products = x.T @ x
    assert shows_first_patient(plan, products, tables[0]) == (min_count == 1)
    assert ("sends no mean or variance of 'dialysis'" in " ".join(plan.private_notes([0]))) == (min_count == 3)


def test_the_folds_do_not_show_the_only_patient_with_another_number_of_visits(tmp_path):
    """Exact folds are combinations of the whole summary and of that patient's, which have rank 3 with the target."""
    tables = [draw_clinic(seed, patients=120).drop(index=[0, 1]) for seed in range(3)]
    plan = plan_clinics(tables, tmp_path, algorithm="mixed-model:validation_folds=3")
    summaries = [summary.curvature for summary in plan.node(0).algorithm.session.compute_first_summaries(0)]
    patient = plan.node(0).task._get_observations().x[0]
    matrices = np.array([*summaries, np.outer(patient, patient)]).reshape(len(summaries) + 1, -1)
    singular_values = np.linalg.svd(matrices / np.linalg.norm(matrices, axis=1, keepdims=True), compute_uv=False)
    assert singular_values[-1] > 1e-6


@pytest.mark.parametrize("hides_groups", [False, True])
def test_a_nested_summary_does_not_show_the_only_patient_with_another_number_of_visits(hides_groups):
    means = np.random.default_rng(0).normal(size=(30, 4))
    rows = GroupedRows(np.zeros((4, 4)), means, np.append(2.0, np.full(29, 4.0)), 118)
    summary = rows.summarise(1.0, hides_groups)
    rest = unpack_sums(summary.dispersion_sums, 3)[1][:3, :3] - 0.8 * summary.curvature  # 0.8 is 4 / (1 + 4).
    assert (np.linalg.matrix_rank(rest, 1e-9) == 1) != hides_groups


@pytest.mark.parametrize("marked", [[7], [7, 20]])
def test_a_combination_of_columns_that_marks_one_or_two_patients_is_found(marked):
    groups = np.arange(120) // 4
    x = np.random.default_rng(0).normal(size=(120, 2))
    x = np.column_stack((x, x[:, 0] + np.isin(groups, marked)))
    assert not find_marked_rows(x, 3).any()
    assert np.array_equal(find_marked_rows(x, 3, groups), np.isin(groups, marked))
    x[:, 2] += np.isin(groups, [1, 2])
    assert not find_marked_rows(x, 3, groups).any()


def test_a_category_of_one_patient_is_not_named(tmp_path):
    tables = [draw_clinic(seed) for seed in range(3)]
    tables = [table.assign(ward=np.where(table.patient % 2, "east", "west")) for table in tables]
    tables[0].loc[tables[0].patient == 0, "ward"] = "isolation"
    assert plan_clinics(tables, tmp_path).pool.schema.categories["ward"] == ("east", "west")
    said = command("check", "--data", f"{tmp_path}/0.csv,target=y,group=patient,categories=onehot,min_count=3").stdout
    assert "groups for a text or a statistic" in said
    assert "withholds 1 that are rare" in said


@pytest.mark.parametrize("labels", [["well", "ill", "dead"], [1, 2, 3]])
def test_a_class_of_one_patient_is_not_named(labels, tmp_path):
    tables = [draw_clinic(seed) for seed in range(3)]
    tables = [table.assign(y=np.take(labels, table.patient % 2)) for table in tables]
    tables[0].loc[tables[0].patient == 0, "y"] = labels[2]
    with pytest.raises(dmtl.ConfigError, match="that no site has in 3 groups"):
        plan_clinics(tables, tmp_path, task="softmax")


def test_the_events_of_one_patient_get_the_range_of_too_few():
    groups = np.arange(120) // 4
    assert find_count_ranges(1 * (groups == 0), 3, groups) == {0: (3, 120), 1: (1, 8)}


def test_a_site_of_two_patients_sends_no_statistic_hash_or_model(tmp_path):
    tables = [draw_clinic(0, patients=2, visits=30), draw_clinic(1), draw_clinic(2)]
    plan = plan_clinics(tables, tmp_path, algorithm="empirical-bayes")
    assert plan._data.gather_row_hashes()[0] == "60 rows"
    assert plan._data.find_withheld_columns(0).all()
    with pytest.raises(dmtl.CompatibilityError, match="fewer than min_count=3 training groups"):
        plan.node(0)


def test_a_summary_needs_three_patients_for_each_coefficient(tmp_path):
    tables = [draw_clinic(0, patients=11, dialysis=5), draw_clinic(1, patients=12, dialysis=6), draw_clinic(2)]
    assert plan_clinics(tables, tmp_path, algorithm="mixed-model").node(0).algorithm.session.withholding == {0}


def test_a_formula_learns_no_scale_from_two_patients(tmp_path):
    def find_feature(shift):
        tables = [draw_clinic(0, patients=2, visits=30).eval(f"age = age + {shift}"), draw_clinic(1), draw_clinic(2)]
        plan = plan_clinics(tables, tmp_path, "min_count=3,formula=y ~ scale(age)", algorithm="local")
        return plan.pool.x[-1, 0]

    assert find_feature(0) == find_feature(1)


def draw_frequent_visitor(dialysis):
    """The first patient has 12 visits, and the others have two."""
    table = draw_clinic(0, patients=80, visits=12, dialysis=dialysis)
    return table[(table.patient == 0) | (table.index % 12 < 2)]


def test_a_patient_with_many_visits_does_not_dominate_the_blended_rows():
    table = draw_frequent_visitor(dialysis=1)
    x, groups = table[["age", "height", "dialysis"]].to_numpy(), table.patient.to_numpy()
    cells = blend_exposed_rows(x, table[["y"]].to_numpy(), 3, np.random.default_rng(0), groups).cells
    assert 2 * 12 < np.count_nonzero(cells == cells[0]) < 40


@pytest.mark.parametrize(("dialysis", "formula"), [(1, ""), (15, ",formula=y ~ age + height + (1 | site/patient)")])
def test_a_patient_with_many_visits_does_not_dominate_the_rows_outside_a_summary(dialysis, formula, tmp_path):
    """Others get the sum of these rows from the means. A nested summary would weigh that patient unlike the means."""
    tables = [draw_frequent_visitor(dialysis), draw_clinic(1), draw_clinic(2)]
    plan = plan_clinics(tables, tmp_path, f"min_count=3{formula}", algorithm="mixed-model")
    summarised_rows = plan.node(0).algorithm.session.compute_first_summaries(0)[0].rows
    assert 2 * 12 < len(tables[0]) - summarised_rows < 50
