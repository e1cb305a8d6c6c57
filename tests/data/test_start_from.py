"""Next month's rows are read by the schema of the run from which they start."""

from functools import cached_property

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.data.test_disclosure import cache_without_lock, plan_apart
from tests.support.commands import dmtl

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


@pytest.fixture(scope="module", params=["dose", "grade"])
def first(request, tmp_path_factory):
    """The rows of the first month, and a function that plans a run from its models."""
    folder, rng = tmp_path_factory.mktemp("months"), np.random.default_rng(0)
    rows = pandas.DataFrame({"task": np.repeat(list("abc"), 12), "age": rng.integers(20, 90, 36)})
    rows = rows.assign(kidney=rng.normal(1, 0.2, 36).round(4), ward=["01", "02", "9X"] * 12)
    rows["y"] = (10 * rows.kidney + 0.1 * rows.age).round(2) if request.param == "dose" else [2, 5, 7, 7] * 9
    rows.to_csv(folder / "first.csv", index=False)
    settings = ("--data", f"{folder / 'first.csv'},categories=onehot", "--algorithm", "laplacian", "--rounds", "5")
    assert dmtl("run", *settings, "--out", str(folder / "first")).code == 0

    def next_month(table, **more):
        table.to_csv(folder / "next.csv", index=False)
        settings = {"data": str(folder / "next.csv"), "start_from": str(folder / "first"), "algorithm": "laplacian"}
        return plan(parse_config({**settings, "test": 0, **more}))

    return rows, next_month


def test_columns_match_by_name_and_new_ones_are_left_out(first):
    rows, next_month = first
    same = next_month(rows)
    moved = next_month(rows[["y", "ward", "kidney", "task", "age"]].rename(columns={"age": "Age"}).assign(note="x"))
    assert np.array_equal(same.dataset(1).x, moved.dataset(1).x)
    assert any("left out: 'note'" in note for note in moved.pool.notes)
    with pytest.raises(ConfigError, match="lacks features of the earlier run: 'kidney'"):
        next_month(rows.drop(columns="kidney"))


def test_absent_categories_and_classes_keep_their_places(first):
    rows, next_month = first
    kept = ((rows.ward != "9X") & (rows.y != 2)).to_numpy()
    whole, part = next_month(rows).pool, next_month(rows[kept]).pool
    assert (part.features, part.kinds) == (whole.features, whole.kinds)
    assert np.array_equal(part.x, whole.x[kept])
    assert np.array_equal(part.y, whole.y[kept])


def test_an_unseen_category_is_noted_and_an_unseen_class_refused(first):
    rows, next_month = first
    pool = next_month(rows.assign(ward=["new", *rows.ward[1:]])).pool
    assert not pool.x[0, 2:].any()
    assert any("'new', a category that the run has not seen" in note for note in pool.notes)
    if pool.classes:
        with pytest.raises(ConfigError, match=r"row 1 is '9', a class that the earlier run had not. Allowed: 2, 5, 7"):
            next_month(rows.assign(y=[9, *rows.y[1:]]))


def test_a_new_site_begins_at_the_mean_model_on_the_common_scale(first):
    rows, next_month = first
    planned = next_month(pandas.concat([rows, rows[:12].assign(task="d")]))
    np.testing.assert_allclose(planned.node(3).first, np.mean([planned.node(rank).first for rank in range(3)], axis=0))
    assert np.array_equal(planned.dataset(3).x, planned.dataset(0).x)
    assert np.array_equal(planned.dataset(3).y, planned.dataset(0).y)
    assert planned.data_warnings() == ["new tasks begin at the mean of the earlier models: 'd'."]


def test_every_process_names_the_new_sites_of_all(first, monkeypatch):
    monkeypatch.setattr(cached_property, "__get__", cache_without_lock)
    rows, next_month = first
    whole = next_month(pandas.concat([rows, rows[:12].assign(task="d")]))
    plans, _ = plan_apart(data=whole.config.data, start_from=whole.config.start_from, algorithm="laplacian", test=0)
    assert [planned.data_warnings() for planned in plans] == [whole.data_warnings()] * 4
