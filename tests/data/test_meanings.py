"""Labels, gaps, logs and separators mean what the program that wrote a file meant by them."""

import csv
import json
import sys

import numpy as np
import pytest

import dmtl
from dmtl.cli.predict import print_predictions
from dmtl.core.errors import ConfigError
from dmtl.data._frame import Frame
from dmtl.data.file import File
from tests.support.reading import read_tables_with

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
arrow = pytest.importorskip("pyarrow", reason="Parquet is read by the optional package pyarrow")

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

LABELS = {"site": {1: "north", 2: "south"}, "dose": {1: "low", 2: "mid", 3: "high"}, "age": {30: "thirty"}}


@pytest.fixture
def table():
    rng = np.random.default_rng(0)
    rows = pandas.DataFrame({"site": np.arange(60) // 20 + 1, "dose": 3.0 - np.arange(60) % 3})
    return rows.assign(age=np.arange(20.0, 80), y=rows.dose + rng.normal(size=60))


def load(data, **settings):
    settings = {"task": "site", "categories": "onehot", "missing": "shrunk", **settings}
    source = Frame("frame", **settings).attach_frame(data) if hasattr(data, "columns") else File(str(data), **settings)
    return source.load(0, 0)


def predict(folder, path):
    print_predictions(str(folder), str(path), "", str(folder / "predicted.csv"), "utf-8")
    return pandas.read_csv(folder / "predicted.csv")["y"].to_numpy()


@pytest.mark.parametrize("name", ["t.dta", "t.sav"])
def test_labels_name_categories_and_declared_codes_are_gaps(name, table, tmp_path):
    pyreadstat = pytest.importorskip("pyreadstat")
    path = tmp_path / name

    def write(rows):
        if name == "t.sav":
            gaps = {"dose": [-9], "age": [{"lo": -99, "hi": -1}]}
            pyreadstat.write_sav(rows.fillna(-9), str(path), variable_value_labels=LABELS, missing_ranges=gaps)
        else:
            rows = rows.assign(dose=["a" if np.isnan(dose) else dose for dose in rows.dose])
            pyreadstat.write_dta(rows, str(path), variable_value_labels=LABELS, missing_user_values={"dose": ["a"]})

    table.loc[4, ["dose", "age"]] = np.nan
    write(table)
    pool = load(path, text="dose")
    assert pool.labels == ("north", "south", "3")
    assert pool.features == ("dose=low", "dose=mid", "dose=high", "age")
    np.testing.assert_array_equal(pool.x[:, :3] @ [1, 2, 3], table.dose)
    np.testing.assert_array_equal(pool.x[:, 3], table.age)
    dmtl.fit(path, "y", "site", folds=0, out=tmp_path / "model")
    expected = predict(tmp_path / "model", path)
    write(table[10:11])  # All its ages have labels.
    np.testing.assert_allclose(predict(tmp_path / "model", path), expected[10:11])


@pytest.mark.parametrize("name", ["t.dta", "t.sav", "t.feather"])
def test_a_damaged_file_is_refused_by_name(name, tmp_path):
    pytest.importorskip("pyreadstat")
    (tmp_path / name).write_text("site,y\n" * 50)
    with pytest.raises(ConfigError, match=f"{name}' cannot be read"):
        load(tmp_path / name)


def test_an_enum_keeps_its_order_in_a_frame_and_in_files(table, tmp_path):
    polars = pytest.importorskip("polars")
    frame = polars.from_pandas(table.assign(dose=table.dose.map(LABELS["dose"])))
    frame = frame.cast({"dose": polars.Enum(["no; never", "low", "mid", "high"])})
    frame.write_parquet(tmp_path / "t.parquet")
    frame.write_ipc(tmp_path / "t.feather")
    for data in (frame, *tmp_path.iterdir()):
        assert load(data).features[:3] == ("dose=low", "dose=mid", "dose=high")
        assert load(data, formula="y ~ dose").features == ("dose=mid", "dose=high")


@pytest.mark.parametrize("bare_gaps", [True, False])
def test_a_bare_na_is_a_gap_unless_the_model_has_learnt_it_as_a_category(bare_gaps, table, tmp_path):
    table["dose"] = table.dose.map({1: "DE", 2: "NA"})
    path = tmp_path / "r.csv"
    path.write_text(table.to_csv(index=False, quoting=csv.QUOTE_NONNUMERIC).replace('""', "NA"))
    meant = table if bare_gaps else table.fillna("NA")
    with read_tables_with(bare_gaps=bare_gaps):
        dmtl.fit(path, "y", "site", folds=0, out=tmp_path / "model")
    expected = dmtl.fit(meant, "y", "site", folds=0).predict(meant)
    np.testing.assert_allclose(predict(tmp_path / "model", path), expected, atol=1e-6)


def test_a_setting_names_the_separator_and_the_model_remembers_it(table, tmp_path):
    path = tmp_path / "t.csv"
    table.to_csv(path, sep="^", index=False)
    with pytest.raises(ConfigError, match="give separator"):
        load(path)
    with pytest.raises(ConfigError, match="Give one sign"):
        load(path, separator="^^")
    model = dmtl.fit(path, "y", "site", separator="^", folds=0, out=tmp_path / "model")
    np.testing.assert_allclose(predict(tmp_path / "model", path), model.predict(table))


def test_identifiers_that_arrive_as_rounded_floats_are_refused(table):
    with pytest.raises(ConfigError, match="lost their last digits"):
        load(table.assign(site=table.site + 1e17))


def test_every_file_below_a_folder_is_read_or_named(table, tmp_path):
    (tmp_path / "late").mkdir()
    table[:30].to_parquet(tmp_path / "part-0.parquet")
    table[30:].to_parquet(tmp_path / "late" / "rest")
    table.to_csv(tmp_path / "late" / "copy.csv")
    pool = load(tmp_path)
    assert sorted(pool.y) == sorted(table.y)
    assert "are not read: 'late/copy.csv'" in pool.notes[0]


@pytest.mark.parametrize("column", ["site", "task"])
def test_a_named_column_gives_the_tasks_of_a_folder(column, table, tmp_path):
    for name, rows in (("spring", table[:30]), ("winter", table[30:])):
        rows.rename(columns={"site": column}).to_csv(tmp_path / f"{name}.csv", index=False)
    assert [*dmtl.fit(tmp_path, "y", column, folds=0).tasks] == ["1", "2", "3"]


def write_delta(folder, versions):
    for rows in versions:
        pytest.importorskip("deltalake").write_deltalake(folder, rows, mode="overwrite", partition_by=["site"])


def write_iceberg(folder, versions):
    catalogue = pytest.importorskip("pyiceberg.catalog.memory").InMemoryCatalog("c", warehouse=str(folder))
    catalogue.create_namespace("n")
    stored = catalogue.create_table("n.t", versions[0].schema, location=folder.as_uri())
    for rows in versions:
        stored.overwrite(rows)
    catalogue.engine.dispose()


def write_hudi(folder, versions):
    """Write what Spark would; the package hudi only reads."""
    pytest.importorskip("hudi")
    (folder / ".hoodie").mkdir()
    properties = {"table.name": "t", "table.type": "COPY_ON_WRITE", "table.version": 6, "timeline.layout.version": 1}
    (folder / ".hoodie/hoodie.properties").write_text("".join(f"hoodie.{k}={v}\n" for k, v in properties.items()))
    for number, rows in enumerate(versions):
        time = f"2024010100000000{number}"
        name = f"f-0_0-0-0_{time}.parquet"
        keys = [*map(str, range(len(rows)))]
        own = {"commit_time": time, "commit_seqno": keys, "record_key": keys, "partition_path": "", "file_name": name}
        rows.to_pandas().assign(**{f"_hoodie_{key}": value for key, value in own.items()}).to_parquet(folder / name)
        commit = {"partitionToWriteStats": {"": [{"fileId": "f-0", "path": name}]}}
        (folder / f".hoodie/{time}.commit").write_text(json.dumps(commit))


@pytest.mark.parametrize("write", [write_delta, write_iceberg, write_hudi])
def test_a_table_with_a_log_has_only_its_current_rows(write, table, tmp_path):
    write(tmp_path, [arrow.Table.from_pandas(rows) for rows in (table.assign(y=0.0), table)])
    pool = load(tmp_path)
    assert (pool.labels, pool.features) == (("1", "2", "3"), ("dose", "age"))
    assert sorted(pool.y) == sorted(table.y)
    (tmp_path / "data").mkdir(exist_ok=True)
    with pytest.raises(ConfigError, match="may hold deleted rows"):
        load(tmp_path / "data")


def test_without_its_library_such_a_table_is_refused(tmp_path, monkeypatch):
    (tmp_path / "_delta_log").mkdir()
    monkeypatch.setitem(sys.modules, "deltalake", None)
    with pytest.raises(ConfigError, match="pip install deltalake"):
        load(tmp_path)
