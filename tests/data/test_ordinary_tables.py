"""Tables as they come: tiny sites, unmeasured columns, trial arms, no features, weights and exposure, frames."""

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data._frame import Frame
from dmtl.data._gaps import describe_observed_values, estimate_population
from dmtl.data.file import File
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.data.test_dialects import own_pools

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


@pytest.fixture
def rows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    table = pandas.DataFrame({"task": np.repeat(list("abcd"), 10), "age": rng.integers(20, 90, 40)})
    table["bmi"] = rng.normal(26, 4, 40).round(1)
    return table.assign(y=(0.2 * table.age + 0.5 * table.bmi + rng.normal(size=40)).round(2))


def plan_of(table, settings="", **more):
    table.to_csv("t.csv", index=False)
    return plan(parse_config({"data": f"t.csv{settings}", "algorithm": "laplacian", **more}))


def test_a_site_with_one_row_is_trained_and_named(rows):
    planned = plan_of(rows[:31])
    assert [len(planned.dataset(rank).test_y) for rank in range(4)] == [3, 3, 3, 0]
    assert len(planned.dataset(3).y) == 1
    assert any("no test error: 'd'" in warning for warning in planned.warnings)
    with pytest.raises(ConfigError, match=r"no rank has rows to test on.*--test 0"):
        plan_of(rows[::10])


@pytest.mark.parametrize(
    ("count", "settings", "ranks", "note"),
    [
        (5, {}, 1, "too few rows to divide"),
        (8, {}, 1, "too few rows to divide"),
        (8, {"test": 0}, 8, "divided at random among 8 ranks"),
        (9, {}, 8, "divided at random among 8 ranks"),
        (5, {"ranks": 2}, 2, "divided at random among 2 ranks"),
    ],
)
def test_a_table_with_one_site_runs_and_says_how_it_is_divided(rows, count, settings, ranks, note):
    planned = plan_of(rows[:count], algorithm="auto", **settings)
    assert planned.topology.size == ranks
    assert sum(map(len, planned.rows)) == count
    assert "one task, 'a'" in planned.pool.notes[0]
    assert note in planned.pool.notes[0]


@pytest.mark.parametrize("partition", ["iid", "natural"])
def test_a_chosen_partition_of_one_site_needs_no_note(rows, partition):
    assert not any("one task" in note for note in plan_of(rows[:10], partition=partition).pool.notes)


def test_processes_that_all_find_the_same_site_say_so(rows):
    rows[:10].to_csv("one.csv", index=False)
    for pool in own_pools(File("one.csv"), [0, 1]):
        assert "all 2 ranks find the one task 'a'" in pool.notes[0]
    rows[:20].to_csv("two.csv", index=False)
    assert not any("one task" in note for pool in own_pools(File("two.csv"), [0, 1]) for note in pool.notes)


def test_a_column_that_a_site_never_measured_has_the_mean_of_the_others_and_no_say_in_the_scale(rows):
    others = plan_of(rows[:30], test=0).scaling(0)[0]
    planned = plan_of(rows.assign(bmi=rows.bmi.where(rows.task != "d")), ",missing=mean", test=0)
    scale, filling = planned.scaling(3)
    assert filling[1] == pytest.approx(rows.bmi[:30].mean())
    assert (scale.mean[1], scale.deviation[1]) == (others.mean[1], others.deviation[1])
    (warning,) = planned.data_warnings()
    assert "'bmi' has no value in the training rows of 'd'" in warning


def test_a_column_without_a_training_value_is_named(rows):
    table = rows.assign(test=np.arange(40) % 2, bmi=rows.bmi.where(np.arange(40) % 2 == 1))
    with pytest.raises(ConfigError, match=r"'bmi' has no value .* of 'a'.* drop=bmi"):
        plan_of(table, ",missing=mean").dataset(0)


def test_complete_rows_leave_a_filling_for_new_ones(rows):
    filling = plan_of(rows, ",missing=mean", test=0).scaling(1)[1]
    np.testing.assert_allclose(filling, rows[rows.task == "b"][["age", "bmi"]].mean())


@pytest.mark.parametrize("between", [0.0, 0.7, 5.0])
def test_shrunk_means_are_about_as_near_to_the_truth_as_the_best_weights_allow(between):
    rng = np.random.default_rng(0)
    truth = 50 + between * rng.standard_normal(300)
    sites = [describe_observed_values(rng.normal(mean, 1, (2, 1))) for mean in truth]
    population = estimate_population(sites)
    error = np.mean(
        (np.concatenate([population.compute_fill_values(site, shrink=True) for site in sites]) - truth) ** 2
    )
    assert error <= 1.25 * 0.5 * between**2 / (0.5 + between**2) + 0.02  # the own mean has 0.5


def test_false_means_do_not_reach_the_gaps_of_others():
    rng = np.random.default_rng(0)
    honest = [describe_observed_values(rng.normal(5, 1, (20, 1))) for _ in range(7)]
    liars = [honest[0]._replace(mean=np.array([claim]), count=np.array([1e9])) for claim in (1e6, np.inf, np.nan)]
    assert estimate_population(honest + liars).mean == pytest.approx(np.mean([site.mean for site in honest]))


@pytest.mark.parametrize("arms", [np.arange(40) % 2, np.arange(40) // 20, np.arange(40) % 3])
def test_a_column_called_group_with_few_values_is_a_feature_unless_it_is_named(rows, arms):
    table = rows.assign(group=arms)
    assert plan_of(table).pool.features == ("age", "bmi", "group")
    assert plan_of(table, ",group=group", test=0).pool.features == ("age", "bmi")


def test_a_table_without_features_learns_intercepts(rows):
    planned = plan_of(rows[["task", "y"]], test=0)
    task = planned.node(0).task
    assert task.dim == 1
    level, unit = planned.units(0)
    assert task.grad(np.array([(rows.y[:10].mean() - level) / unit])) == pytest.approx(0, abs=0.02)


def test_advice_proposes_no_column_by_its_cells(rows):
    table = rows.rename(columns={"task": "Subject", "y": "Reaction"}).assign(Days=np.arange(40) % 2)
    for settings in ("", ",target=Reaction,categories=onehot"):
        with pytest.raises(ConfigError, match=r"=NAME") as raised:
            plan_of(table, settings)
        assert not any(f"={name}" in str(raised.value) for name in table)


def test_weights_and_exposure_stay_with_their_rows(rows):
    table = rows.assign(y=np.arange(40) % 3, w=rows.age / 2, years=rows.age + 1)
    planned = plan_of(table, ",row_weights=w,exposure=years", tasks="c,a,b", standardise="none", held_out=0.3)
    assert (planned.config.task["name"], planned.pool.classes, planned.units(0)) == ("poisson", 0, (0, 1))
    assert planned.pool.features == ("age", "bmi")
    data = planned.dataset(0)
    for x, weights, exposure in zip((data.x, data.held_x, data.test_x), data.weights, data.exposure, strict=True):
        assert len(x)
        assert np.array_equal(weights, x[:, 0] / 2)
        assert np.array_equal(exposure, x[:, 0] + 1)
    assert plan_of(table, ",drop=w+years", task="poisson").pool.classes == 0


def test_weights_are_in_the_hash_and_refused_by_a_loss_without_them(rows):
    hashes = {plan_of(rows.assign(w=weight), ",row_weights=w").data_identity for weight in (1, 2)}
    assert len(hashes | {plan_of(rows).data_identity}) == 3
    with pytest.raises(ConfigError, match="exposure, which task 'least-squares' would ignore"):
        plan_of(rows.assign(w=1), ",exposure=w", task="least-squares")


@pytest.mark.parametrize(
    ("role", "cell", "fault"),
    [
        ("row_weights", "-1", "is -1. A weight"),
        ("row_weights", "", "has no value"),
        ("row_weights", "heavy", "is 'heavy', which is no number"),
        ("exposure", "0", "is 0. An exposure"),
        ("exposure", "inf", "is inf"),
    ],
)
def test_a_wrong_weight_or_exposure_is_refused_with_its_row(rows, role, cell, fault):
    with pytest.raises(ConfigError, match=f"column 'w', row 3 {fault}"):
        plan_of(rows.assign(w=["1", "1", cell, *"1" * 37]), f",{role}=w,missing=mean")


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_a_frame_is_read_as_its_file(rows, library):
    table = rows.assign(ward=["u", "v", None, "w"] * 10, bmi=rows.bmi.where(rows.age > 30))
    table.to_csv("t.csv", index=False)
    settings = {"categories": "onehot", "missing": "shrunk"}
    frame = pytest.importorskip(library).read_csv("t.csv")
    ours = Frame("the frame", **settings).attach_frame(frame).load(0, 0)
    theirs = File("t.csv", **settings).load(0, 0)
    np.testing.assert_array_equal(ours.x, theirs.x)
    assert (ours.features, ours.labels, ours.notes) == (theirs.features, theirs.labels, theirs.notes)
