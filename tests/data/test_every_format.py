"""Settings and limits hold for every format, and ``predict`` reads a fitted file as the fit did."""

import json
import shutil
import struct
import zlib
from unittest.mock import Mock

import numpy as np
import pytest

import dmtl
from dmtl.cli import predict as command
from dmtl.core.errors import ConfigError
from dmtl.data.tables import _contents, _typed_files
from tests.data.test_meanings import load, predict, write_delta, write_hudi, write_iceberg
from tests.data.test_round_trips import WRITERS as PLAIN_WRITERS

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
arrow = pytest.importorskip("pyarrow", reason="Parquet is read by the optional package pyarrow")
pyreadstat = pytest.importorskip("pyreadstat", reason="SPSS is read by the optional package pyreadstat")

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_table(seed, rows=60):
    rng = np.random.default_rng(seed)
    table = pandas.DataFrame({"site": rng.choice(["Омск", "Тверь", "Уфа"], rows), "x": rng.normal(size=rows).round(2)})
    table["ward"] = rng.choice([3, 7, 12, 999], rows)
    table["age"] = np.where(rng.random(rows) < 0.2, 999, rng.integers(20, 70, rows))
    table["arm"] = rng.choice(["да", "нет"], rows)
    return table.assign(note="seen", y=(table.x + rng.normal(size=rows)).round(2))


def write_with_log(write_versions):
    def write(table, path):
        path.mkdir()
        write_versions(path, [arrow.Table.from_pandas(table)])

    return write


def write_mapped_delta(table, path):
    settings = {"delta.enableDeletionVectors": "true", "delta.columnMapping.mode": "name"}
    for start in range(0, len(table), 20):
        rows = arrow.Table.from_pandas(table[start : start + 20], preserve_index=False)
        pytest.importorskip("deltalake").write_deltalake(path, rows, mode="append", configuration=settings)


def write_old_stata(table, path):
    disguised = table.map(lambda cell: cell.encode("cp1251").decode("latin-1") if isinstance(cell, str) else cell)
    disguised.to_stata(path, write_index=False, version=114)


def write_misdeclared_spss(table, path):
    pyreadstat.write_sav(table, str(path))
    content = path.read_bytes()
    for text in {*table.site, *table.arm}:
        content = content.replace(text.encode(), text.encode("cp1251").ljust(len(text.encode())))
    path.write_bytes(content)


def write_workbook(table, path):
    pytest.importorskip("openpyxl")
    with pandas.ExcelWriter(path) as book:
        table.assign(x=0.5).to_excel(book, sheet_name="draft", index=False)
        table.to_excel(book, sheet_name="final", index=False)


WITH_METADATA = {
    "t.parquet": PLAIN_WRITERS["pandas.parquet"],
    "t.feather": PLAIN_WRITERS["pandas.feather"],
    "t.dta": lambda table, path: table.to_stata(path, write_index=False, version=118, convert_strl=["arm"]),
    "t.zsav": lambda table, path: pyreadstat.write_sav(table, str(path), compress=True),
    "delta": write_with_log(write_delta),
    "mapped": write_mapped_delta,
    "iceberg": write_with_log(write_iceberg),
    "hudi": write_with_log(write_hudi),
}
IN_CP1251 = {
    "old.csv": lambda table, path: table.to_csv(path, index=False, encoding="cp1251"),
    "old.dta": write_old_stata,
    "old.sav": write_misdeclared_spss,
    "old.parquet": lambda table, path: table.assign(site=table.site.str.encode("cp1251")).to_parquet(path),
}
WRITERS = {**PLAIN_WRITERS, **WITH_METADATA, **IN_CP1251, "t.xlsx": write_workbook}


def read_to_predict(folder, path, monkeypatch):
    """Return the rows that the command hands to the models."""
    spy = Mock(wraps=command.predict_rows)
    monkeypatch.setattr(command, "predict_rows", spy)
    predict(folder, path)
    return spy.call_args.args[1]


@pytest.mark.parametrize(("seed", "name"), [*enumerate(WRITERS)])
def test_predict_reads_the_rows_of_the_fit_without_being_told_how(seed, name, tmp_path, monkeypatch):
    table = draw_table(seed)
    path = tmp_path / name
    WRITERS[name](table, path)
    settings = {"gaps": "999", "drop": "note", "sheet": "final", "encoding": "cp1251" if name in IN_CP1251 else "utf-8"}
    pool = load(path, text="ward", **settings)
    expected = load(table, text="ward", **settings)
    assert (pool.labels, pool.features) == (expected.labels, expected.features)
    assert sorted(map(repr, pool.x.tolist())) == sorted(map(repr, expected.x.tolist()))
    dmtl.fit(path, "y", "site", categories=["ward"], folds=0, out=tmp_path / "model", **settings)
    rows = read_to_predict(tmp_path / "model", path, monkeypatch)
    np.testing.assert_array_equal(rows.features, pool.x)
    for number, task in enumerate(pool.labels):
        np.testing.assert_array_equal(rows.tasks[task], np.flatnonzero(pool.task == number))


@pytest.mark.parametrize("name", ["t.npz", "t.h5", "t.mat", "t.json", "t.svm"])
def test_predict_reads_the_arrays_of_the_fit(name, tmp_path, monkeypatch):
    table = draw_table(0)
    arrays = {"x": table[["x", "age"]].to_numpy(), "y": table.y.to_numpy(), "task": np.arange(60) // 30 + 1}
    halves = {str(task): {key: arrays[key][arrays["task"] == task].tolist() for key in "xy"} for task in (1, 2)}
    path = tmp_path / name
    if name == "t.npz":
        np.savez(path, **arrays, note=np.array([{}] * 60))
    elif name == "t.h5":
        with pytest.importorskip("h5py").File(path, "w") as file:
            file.update({f"{task}/{key}": own[key] for task, own in halves.items() for key in own})
    elif name == "t.mat":
        pytest.importorskip("scipy.io").savemat(path, arrays)
    elif name == "t.json":
        path.write_text(json.dumps({"user_data": halves}))
    else:
        lines = [f"{y} qid:{task} 0:{x} 1:{age}\n" for (x, age), y, task in zip(*arrays.values(), strict=True)]
        path.write_text("".join(lines))
    dmtl.fit(path, "y", gaps="999", drop="note", folds=0, out=tmp_path / "model")
    rows = read_to_predict(tmp_path / "model", path, monkeypatch).features
    np.testing.assert_array_equal(rows.toarray() if name == "t.svm" else rows, table[["x", "age"]].replace(999, np.nan))


def test_the_gaps_of_a_factor_stay_gaps(tmp_path, monkeypatch):
    table = draw_table(0)
    table.replace(999, np.nan).to_csv(tmp_path / "t.csv", index=False, na_rep="NA")
    dmtl.fit(tmp_path / "t.csv", formula="y ~ factor(ward) + (1 | site)", folds=0, out=tmp_path / "model")
    rows = read_to_predict(tmp_path / "model", tmp_path / "t.csv", monkeypatch)
    np.testing.assert_array_equal(np.isnan(rows.features[:, 0]), table.ward == 999)


@pytest.mark.parametrize("name", WITH_METADATA)
def test_limits_hold_before_a_row_is_read_and_only_used_columns_are(name, tmp_path, monkeypatch):
    path = tmp_path / name
    WITH_METADATA[name](draw_table(0), path)
    spy = Mock(wraps=_contents.frame_table)
    for module in ("_contents", "_typed_files", "_parquet"):
        monkeypatch.setattr(f"dmtl.data.tables.{module}.frame_table", spy)
    for variable, limit in (("DMTL_MAX_COLUMNS", "6"), ("DMTL_MAX_BYTES", "500"), ("DMTL_MAX_UNPACKED", "0")):
        monkeypatch.setenv(variable, limit)
        with pytest.raises(ConfigError, match=variable):
            load(path)
        monkeypatch.delenv(variable)
    monkeypatch.setattr(_contents, "_measure_memory_limit", lambda: 60 * 3 * 8)
    with pytest.raises(ConfigError, match="does not fit into memory: its 60 rows of 7 columns"):
        load(path)
    assert not spy.called
    assert load(path, formula="y ~ x").features == ("x",)
    assert spy.call_args.args[1].shape == (60, 3)


def test_a_file_of_stata_is_the_same_in_chunks_and_its_years_are_numbers(tmp_path, monkeypatch):
    table = draw_table(0).assign(year=np.arange(1960, 2020))
    dated = table.assign(year=pandas.to_datetime(table.year.astype(str)))
    dated.to_stata(
        tmp_path / "t.dta", write_index=False, version=118, convert_dates={"year": "ty"}, convert_strl=["arm"]
    )
    monkeypatch.setattr(_typed_files, "_CHUNK_BYTES", 400)
    np.testing.assert_array_equal(load(tmp_path / "t.dta", drop="x").x, load(table, drop="x").x)


def test_an_impossible_date_matters_only_if_its_column_is_used(tmp_path):
    table = draw_table(0)
    path = tmp_path / "t.sav"
    pyreadstat.write_sav(table.assign(note=7e12), str(path), variable_format={"note": "DATE11"})
    with pytest.raises(ConfigError, match="'note' has an impossible date"):
        load(path)
    model = dmtl.fit(path, "y", "site", gaps="999", drop="note", folds=0, out=tmp_path / "model")
    np.testing.assert_allclose(predict(tmp_path / "model", path), model.predict(table))


def test_a_wrong_encoding_is_named(tmp_path):
    write_misdeclared_spss(draw_table(0), tmp_path / "t.sav")
    with pytest.raises(ConfigError, match="not in the encoding that it declares"):
        load(tmp_path / "t.sav")
    write_old_stata(draw_table(0), tmp_path / "t.dta")
    with pytest.raises(ConfigError, match=r"t\.dta' is not in UTF-8"):
        load(tmp_path / "t.dta")


def test_rows_in_a_deletion_vector_are_left_out(tmp_path):
    table = draw_table(0, rows=20)
    write_mapped_delta(table, tmp_path)
    # The library only reads such vectors. This one is a Roaring bitmap of the rows 3 and 7.
    bitmap = struct.pack("<IQIIIHHIHH", 1681511377, 1, 0, 12346, 1, 0, 1, 16, 3, 7)
    content = struct.pack(">BI", 1, len(bitmap)) + bitmap + struct.pack(">I", zlib.crc32(bitmap))
    (tmp_path / "deletion_vector_00000000-0000-0000-0000-000000000000.bin").write_bytes(content)
    vector = {"storageType": "u", "pathOrInlineDv": "0" * 20, "offset": 1, "sizeInBytes": len(bitmap), "cardinality": 2}
    (log,) = tmp_path.glob("_delta_log/*.json")
    actions = [*map(json.loads, log.read_text().splitlines())]
    next(action["add"] for action in actions if "add" in action)["deletionVector"] = vector
    log.write_text("\n".join(map(json.dumps, actions)))
    assert load(tmp_path).y.tolist() == table.y.drop([3, 7]).tolist()


def test_a_folder_with_two_tables_is_refused_with_a_path_that_chooses(tmp_path):
    dropped, current, other = (arrow.Table.from_pandas(draw_table(seed)) for seed in range(3))
    write_iceberg(tmp_path, [dropped, dropped])
    write_iceberg(tmp_path, [current])
    with pytest.raises(ConfigError, match="holds 2 tables") as refusal:
        load(tmp_path)
    latest = str(refusal.value).split("'")[3]
    assert load(latest).y.tolist() == current["y"].to_pylist()
    shutil.copy(latest, tmp_path / "metadata/v1.metadata.json")
    (tmp_path / "metadata/version-hint.text").write_text("1")
    assert load(tmp_path).y.tolist() == current["y"].to_pylist()
    write_delta(tmp_path, [other])
    with pytest.raises(ConfigError, match=r"_delta_log' \(Delta Lake\), .*metadata' \(Iceberg\)"):
        load(tmp_path)
    assert sorted(load(tmp_path / "_delta_log").y) == sorted(other["y"].to_pylist())
    assert load(tmp_path / "metadata").y.tolist() == current["y"].to_pylist()
