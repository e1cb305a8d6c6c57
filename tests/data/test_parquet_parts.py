"""A folder of Parquet parts is one table, and a process reads only the row groups of its tasks."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.data.tables.formats import read_file_tables
from dmtl.data.tables.table import Text

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
parquet = pytest.importorskip("pyarrow.parquet", reason="Parquet is read by the optional package pyarrow")

SPARK = "part-{:05d}-7c1f-c000.snappy.parquet"


@pytest.fixture
def table():
    rng = np.random.default_rng(0)
    rows = pandas.DataFrame({"site": np.repeat(list("abcd"), 30), "x": rng.normal(size=120)})
    rows["arm"] = rng.choice(["old", "new"], 120)
    return rows.assign(y=rows.x + (rows.arm == "new") + rng.normal(size=4).repeat(30) + rng.normal(size=120))


def write_parts(folder, parts, name=SPARK):
    folder.mkdir()
    for number, part in enumerate(parts):
        part.to_parquet(folder / name.format(number), index=False)
    return str(folder)


def list_cells(column):
    return [*map(Text.from_column(column).get_cell, range(len(column)))]


def load(path):
    return File(str(path), task="site", categories="onehot").load(0, 0)


@pytest.mark.parametrize("name", [SPARK, "part.{}.parquet", "data_{}.parquet"])
@pytest.mark.parametrize("rows", [10, 50], ids=["one task in a part", "several tasks in a part"])
def test_parts_give_the_rows_of_one_file(table, tmp_path, name, rows):
    table.to_parquet(tmp_path / "one.parquet")
    folder = write_parts(
        tmp_path / "parts", [table[start : start + rows] for start in range(0, 130 + rows, rows)], name
    )
    (tmp_path / "parts" / "_SUCCESS").touch()
    parts, whole = load(folder), load(tmp_path / "one.parquet")
    assert (parts.labels, parts.features, parts.notes) == (whole.labels, whole.features, whole.notes)
    for field in ("x", "y", "task"):
        assert np.array_equal(getattr(parts, field), getattr(whole, field))


def test_parts_are_tasks_only_by_a_pattern(table, tmp_path):
    sites = [rows for _, rows in table.groupby("site")]
    names = tuple(f"part-{number}" for number in range(4))
    named = write_parts(tmp_path / "named", sites, "part-{}.parquet")
    assert load(named).labels == tuple("abcd")
    folder = write_parts(tmp_path / "bare", [rows.drop(columns="site") for rows in sites], "part-{}.parquet")
    assert "has no column 'task'" in File(folder, categories="onehot").load(0, 0).undivided
    assert File(f"{folder}/{{task}}.parquet", categories="onehot").load(0, 0).labels == names


def test_a_fault_is_named_by_its_part_and_row(table, tmp_path):
    table.loc[62, "x"] = np.inf
    with pytest.raises(ConfigError, match=r"part-00001.*row 3\b"):
        load(write_parts(tmp_path / "parts", [table[:60], table[60:]]))


@pytest.mark.mpi
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_processes_fit_parts_as_one_process_fits_the_frame(table, tmp_path, shared_job):
    (tmp_path / "parts").mkdir()
    for number, part in enumerate([table[:20], table[20:100], table[100:]]):
        part.to_parquet(tmp_path / "parts" / SPARK.format(number), row_group_size=10)
    fit = ("fit", str(tmp_path / "parts"), "--target", "y", "--task", "site", "--folds", "0")
    shared_job(2, *fit, "--out", str(tmp_path / "model"))
    assert dmtl.load(tmp_path / "model").summary().effects == dmtl.fit(table, "y", "site", folds=0).summary().effects


@pytest.mark.parametrize(
    ("change", "tasks", "groups"),
    [
        ({}, "bd", [1, 3]),
        ({}, "z", []),
        ({"site": lambda rows: rows.site.astype("category")}, "c", [2]),
        ({"flag": lambda rows: rows.x > 0}, "c", [2]),
        ({"flag": lambda rows: (rows.x > 0).astype(object).mask(rows.index == 0)}, "c", [0, 1, 2, 3]),
        ({"code": lambda rows: pandas.Categorical(3 - rows.index // 30)}, "c", [0, 1, 2, 3]),
    ],
)
def test_only_the_row_groups_of_the_wanted_tasks_are_read(table, tmp_path, monkeypatch, change, tasks, groups):
    path = tmp_path / "table.parquet"
    table.assign(**change).to_parquet(path, row_group_size=30)
    how = File(str(path), task="site").reading
    wanted = how._replace(keep=set(tasks).__contains__)
    expected = read_file_tables(path, how)[0].select_tasks(wanted)
    read_groups = []
    iterate = parquet.ParquetFile.iter_batches

    def note(file, size, row_groups, columns):
        read_groups.extend(row_groups if "y" in columns else ())
        return iterate(file, size, row_groups=row_groups, columns=columns)

    monkeypatch.setattr(parquet.ParquetFile, "iter_batches", note)
    assert [*read_file_tables(path, wanted._replace(only=("site",)))[0].columns] == ["site"]
    (own,) = read_file_tables(path, wanted)
    assert read_groups == groups
    assert own.lines.tolist() == expected.lines.tolist()
    assert own.orders.get("code") == expected.orders.get("code")
    for name, column in expected.columns.items():
        assert type(own.columns[name]) is type(column)
        assert list_cells(own.columns[name]) == list_cells(column)
