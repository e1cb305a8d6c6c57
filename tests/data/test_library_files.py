"""Files as h5py, pandas, pyarrow and openpyxl write them, and settings that are nested too deeply."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.settings.config import parse_config
from dmtl.settings.settings import combine_settings, read_settings_file
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.data.test_dialects import own_pools

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


def write_groups(path, groups):
    """Write four rows into each group, whose targets are its number plus a half."""
    h5py = pytest.importorskip("h5py", reason="HDF5 is read by the optional package h5py")
    with h5py.File(path, "w") as file:
        for number, group in enumerate(groups):
            file[f"{group}/x"] = np.arange(8.0).reshape(4, 2)
            file[f"{group}/y"] = np.full(4, number + 0.5)
    return File(str(path))


def targets_by_task(pool, rows=True):
    return {label: sorted({*pool.y[(pool.task == task) & rows]}) for task, label in enumerate(pool.labels)}


@pytest.mark.parametrize(
    ("groups", "names"),
    [
        ("all/north/icu all/south/icu all/south/ward", "north/icu south/icu south/ward"),
        ("north/rows south/rows", "north south"),
        ("north/icu south/ward", "icu ward"),
        ("bus train", "bus train"),
        ("a a/a", "a a/a"),
    ],
)
def test_each_group_of_hdf5_is_a_task_of_its_own(groups, names, tmp_path):
    pool = write_groups(tmp_path / "t.h5", groups.split()).load(0, 0)
    assert targets_by_task(pool) == {name: [number + 0.5] for number, name in enumerate(names.split())}


@pytest.mark.parametrize(
    ("groups", "tested", "note"),
    [
        ("a/train a/valid b/train b/valid", {"a": [1.5], "b": [3.5]}, "'valid' are test rows"),
        ("Train/a Val/a Test/a Train/b Test/b", {"a": [2.5], "b": [4.5]}, "'val' are training rows"),
    ],
)
def test_splits_of_hdf5_divide_the_rows_of_a_task(groups, tested, note, tmp_path):
    pool = write_groups(tmp_path / "t.h5", groups.split()).load(0, 0)
    assert targets_by_task(pool, pool.test) == tested
    assert len(pool.y) == 4 * len(groups.split())
    assert any(note in each for each in pool.notes)


def test_a_link_of_hdf5_is_named_and_not_followed(tmp_path):
    write_groups(tmp_path / "other.h5", ["c"])
    source = write_groups(tmp_path / "t.h5", ["a", "b"])
    h5py = pytest.importorskip("h5py")
    with h5py.File(source.path, "a") as file:
        file["c"] = h5py.ExternalLink("other.h5", "c")
    pool = source.load(0, 0)
    assert pool.labels == ("a", "b")
    assert any("links are not followed, so these are left out: 'c'" in note for note in pool.notes)
    with h5py.File(source.path, "a") as file:
        file["d/x"] = h5py.ExternalLink("other.h5", "c/x")
    with pytest.raises(ConfigError, match="has its data in links, which are not followed: 'd/x'"):
        source.load(0, 0)


@pytest.fixture
def visits():
    pytest.importorskip("pyarrow", reason="Parquet is read by the optional package pyarrow")
    clinics = np.repeat(["a", "b c", "d/e"], 12)
    return pandas.DataFrame({"clinic": clinics, "year": [2020, 2021] * 18, "age": range(36), "y": np.arange(36) + 0.5})


def test_a_stored_index_that_is_left_out_is_named(visits, tmp_path):
    visits.astype({"age": float}).set_index(["clinic", "age"]).to_parquet(tmp_path / "t.parquet")
    pool = File(str(tmp_path / "t.parquet"), task="clinic").load(0, 0)
    assert pool.features == ("year",)
    assert [note.split(";")[0] for note in pool.notes if "index" in note] == ["the stored index 'age' is left out"]


@pytest.mark.parametrize("codes", [["1", "2", "7"], [1, 2, 7]])
def test_categories_that_are_read_as_numbers_are_named(codes, visits, tmp_path):
    visits.assign(ward=pandas.Categorical(codes * 12)).to_parquet(tmp_path / "t.parquet")
    pool = File(str(tmp_path / "t.parquet"), task="clinic").load(0, 0)
    assert pool.x[:3, -1].tolist() == [1, 2, 7]
    assert any("'ward' is stored as categories and read as numbers" in note for note in pool.notes)


@pytest.mark.parametrize("codes", [["1", "2", "7"], [1, 2, 7], list(range(36))])
def test_a_column_of_categories_stays_one(codes, visits, tmp_path):
    wards = codes * (36 // len(codes))
    visits.assign(ward=pandas.Categorical(wards)).to_parquet(tmp_path / "t.parquet")
    pool = File(str(tmp_path / "t.parquet"), task="clinic", categories="onehot").load(0, 0)
    assert pool.schema.categories == {"ward": tuple(map(str, codes))}
    assert [codes[column] for column in pool.x[:, 2:].argmax(axis=1)] == wards


@pytest.mark.parametrize("keys", [["clinic"], ["year", "clinic"]])
def test_a_partitioned_folder_has_the_rows_of_its_frame(keys, visits, tmp_path):
    visits.to_parquet(tmp_path / "t.parquet", partition_cols=keys)
    (tmp_path / "t.parquet" / "_SUCCESS").touch()
    source = File(str(tmp_path / "t.parquet"), task="clinic")
    pool = source.load(0, 0)
    rows = pandas.DataFrame(pool.x, columns=pool.features).assign(y=pool.y, clinic=np.array(pool.labels)[pool.task])
    assert rows.sort_values("y")[visits.columns].to_numpy().tolist() == visits.to_numpy().tolist()
    for rank, own in enumerate(own_pools(source, [0, 1, 2])):
        np.testing.assert_array_equal(own.x, pool.x[pool.task == rank])


def test_each_site_may_have_only_its_own_partition(visits, tmp_path):
    for rank, (_, rows) in enumerate(visits.groupby("clinic")):
        rows.to_parquet(tmp_path / str(rank), partition_cols=["clinic", "year"])
    pools = own_pools(File(str(tmp_path / "{rank}"), task="clinic"), [0, 1, 2])
    assert pools[0].labels == ("a", "b c", "d/e")
    assert [sorted(pool.y) for pool in pools] == visits.y.to_numpy().reshape(3, 12).tolist()


def write_sheet(path, rows, merges):
    book = pytest.importorskip("openpyxl", reason="workbooks are read by the optional package openpyxl").Workbook()
    for row in rows:
        book.active.append(row)
    for cells in merges.split():
        book.active.merge_cells(cells)
    book.save(path)
    return File(str(path)).load(0, 0)


@pytest.mark.parametrize(
    ("rows", "merges"),
    [
        (
            [
                ["Visits"],
                ["task", None, "left", "right", "y"],
                ["a", None, 1, 2, 0.5],
                [None, None, 3, 3, 1.5],
                ["b", None, 5, 6, 2.5],
                [None, None, 7, 8, 3.5],
            ],
            "A1:E1 A2:B2 A3:B4 A5:B6",
        ),
        (
            [["task", "left", "right", "y"], ["a", 1, 2, 0.5], ["a", 3, None, 1.5], ["b", 5, 6, 2.5], ["b", 7, 8, 3.5]],
            "B3:C3",
        ),
        (
            [
                ["task", "eye", None, "y"],
                [None, "left", "right", None],
                ["a", 1, 2, 0.5],
                ["a", 3, 3, 1.5],
                ["b", 5, 6, 2.5],
                ["b", 7, 8, 3.5],
            ],
            "A1:A2 B1:C1 D1:D2",
        ),
        (
            [
                ["task", "left", None, "right", "y"],
                ["a", 1, None, 2, 0.5],
                ["a", 3, None, 3, 1.5],
                ["b", 5, None, 6, 2.5],
                ["b", 7, None, 8, 3.5],
            ],
            "B1:C1 B2:C2 B3:C3 B4:C4 B5:C5",
        ),
    ],
    ids=["blocks of tasks", "one number for two columns", "header of two rows", "a wide column"],
)
def test_cells_that_are_merged_over_columns_give_the_plain_table(rows, merges, tmp_path):
    pool = write_sheet(tmp_path / "t.xlsx", rows, merges)
    assert (pool.labels, pool.task.tolist(), pool.features) == (("a", "b"), [0, 0, 1, 1], ("left", "right"))
    assert pool.x.tolist() == [[1, 2], [3, 3], [5, 6], [7, 8]]


def test_settings_that_are_nested_too_deeply_are_refused_in_every_spelling(tmp_path):
    table = {"name": "alie"}
    for _ in range(2000):
        table = {"name": "sleeper", "inner": table}
    (tmp_path / "brackets.toml").write_text("data = " + "[" * 2000 + "]" * 2000)
    (tmp_path / "keys.toml").write_text("data" + ".inner" * 2000 + " = 1")
    for read in (
        lambda: make_from_spec("attack", parse_spec("sleeper:inner=(" * 400 + "alie" + ")" * 400, "attack")),
        lambda: make_from_spec("attack", parse_spec("sleeper:inner=" * 400 + "alie", "attack")),
        lambda: parse_config({"byzantine": 1, "attack": table}),
        lambda: combine_settings({}, {}, ["algorithm" + ".inner" * 2000 + "=1"]),
        lambda: combine_settings({}, {}, ["rounds=" + "[" * 2000 + "]" * 2000]),
        lambda: read_settings_file(str(tmp_path / "brackets.toml")),
        lambda: parse_config(read_settings_file(str(tmp_path / "keys.toml"))),
    ):
        with pytest.raises(ConfigError, match=r"^'[^']*' is beyond the limit of 100 levels .* DMTL_MAX_NESTING\.$"):
            read()
