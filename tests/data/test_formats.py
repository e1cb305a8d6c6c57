"""The formats of the field give the same pool in one process and in many, and predict; the limits of files hold."""

from __future__ import annotations

import gzip
import json
import re
import tracemalloc
import zipfile

import numpy as np
import pytest
from scipy import io

from dmtl.core.errors import ConfigError
from dmtl.data import optional
from dmtl.data.file import File
from dmtl.data.sparse import to_dense
from dmtl.inputs import files
from dmtl.network.generators.files import File as GraphFile
from dmtl.settings.config import parse_config as load_settings
from dmtl.settings.settings import read_settings_file as read_settings
from tests.data.test_dialects import own_pools
from tests.support.commands import dmtl

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

_RNG = np.random.default_rng(0)
X = {name: _RNG.integers(1000, 9999, (6, 4)) / 1000 for name in "123"}
Y = {name: _RNG.integers(0, 99, 6) + 0.5 for name in "123"}


def frame(name):
    return pandas.DataFrame(X[name], columns=[*"abcd"]).assign(y=Y[name])


def sheets(folder):
    pytest.importorskip("openpyxl", reason="workbooks are read by the optional package openpyxl")
    with pandas.ExcelWriter(folder / "t.xlsx") as book:
        pandas.DataFrame({"About": ["our sites"]}).to_excel(book, sheet_name="Notes", index=False)
        for name in X:
            frame(name).to_excel(book, sheet_name=name, index=False, startrow=int(name), startcol=1)
    return folder / "t.xlsx"


def one_sheet(folder):
    pytest.importorskip("openpyxl", reason="workbooks are read by the optional package openpyxl")
    pandas.concat([frame(name).assign(task=int(name)) for name in X]).to_excel(folder / "t.xlsx", index=False)
    return folder / "t.xlsx"


def leaf_text(rows=slice(None)):
    users = {name: {"x": X[name][rows].tolist(), "y": Y[name][rows].tolist()} for name in X}
    return json.dumps({"users": [*X], "user_data": users})


def leaf(folder):
    (folder / "t.json").write_text(leaf_text(), "utf-8-sig")
    return folder / "t.json"


def matlab(folder):
    cells = {"X": np.empty((1, 3), object), "Y": np.empty((1, 3), object)}
    for index, name in enumerate(X):
        cells["X"][0, index], cells["Y"][0, index] = X[name], Y[name][:, None]
    io.savemat(folder / "t.mat", cells, do_compression=True)
    return folder / "t.mat"


def large_matlab(folder):
    h5py = pytest.importorskip("h5py", reason="HDF5 is read by the optional package h5py")
    with h5py.File(folder / "t.mat", "w", userblock_size=512) as file:
        for key, arrays in (("X", X), ("Y", Y)):
            cells = [file.create_dataset(f"#refs#/{key}{name}", data=np.atleast_2d(arrays[name].T)).ref for name in X]
            file.create_dataset(key, data=np.array([cells], h5py.ref_dtype).T)
    with (folder / "t.mat").open("r+b") as file:
        file.write(b"MATLAB 7.3 MAT-file")
    return folder / "t.mat"


def hdf5(folder):
    h5py = pytest.importorskip("h5py", reason="HDF5 is read by the optional package h5py")
    with h5py.File(folder / "t.h5", "w") as file:
        for name in X:
            file[f"examples/{name}/pixels"], file[f"examples/{name}/y"] = X[name].reshape(6, 2, 2), Y[name]
    return folder / "t.h5"


def libsvm(folder):
    pytest.importorskip("sklearn", reason="sparse rows are read by the optional package scikit-learn")
    rows = [(y, name, enumerate(x)) for name in X for x, y in zip(X[name], Y[name], strict=True)]
    lines = [f"{y} qid:{name} {' '.join(f'{at}:{value}' for at, value in x)}\n" for y, name, x in rows]
    (folder / "rows").write_text("".join(lines))
    return folder / "rows"


def headless(folder):
    (folder / "sites").mkdir()
    for name in X:
        frame(name).to_csv(folder / "sites" / f"{name}.data", header=False, index=False)
    (folder / "sites" / "notes.txt").write_text("three sites")
    return folder / "sites"


@pytest.mark.parametrize("write", [sheets, one_sheet, leaf, matlab, large_matlab, hdf5, libsvm, headless])
def test_a_format_is_read_as_written_and_predicts(write, tmp_path):
    path, target = write(tmp_path), "5" if write is headless else "y"
    source = File(str(path), target=target)
    whole, own = source.load(0, 0), own_pools(source, [0, 1, 1])
    for task, name in enumerate(X):
        for pool in (whole, own[min(task, 1)]):
            assert pool.labels == (*X,)
            assert np.array_equal(to_dense(pool.x, "")[pool.task == task], X[name])
            assert np.array_equal(pool.y[pool.task == task], Y[name])
    spec, run = f"file:{path},target={target}", str(tmp_path / "run")
    assert dmtl("run", "-q", "--data", spec, "--algorithm", "local", "--rounds", "2", "--out", run).code == 0
    done = dmtl("predict", run, "--data", spec)
    assert done.code == 0, done.stderr
    from dmtl import load

    expected = np.concatenate([load(run).predict(X[name], name) for name in X])
    np.testing.assert_allclose([float(line.split(",")[1]) for line in done.stdout.splitlines()[1:]], expected)


def test_the_test_folder_of_leaf_has_the_test_rows(tmp_path):
    for part, rows in (("train", slice(4)), ("test", slice(4, None))):
        (tmp_path / part).mkdir()
        (tmp_path / part / "all.json").write_text(leaf_text(rows))
    pool = File(str(tmp_path)).load(0, 0)
    assert np.array_equal(pool.y[pool.test & (pool.task == 1)], Y["2"][4:])


def test_a_sheet_that_lacks_only_the_target_is_not_skipped(tmp_path):
    with pandas.ExcelWriter(sheets(tmp_path), mode="a") as book:
        frame("1").rename(columns={"y": "why"}).to_excel(book, sheet_name="late", index=False)
    with pytest.raises(ConfigError, match="sheet 'late' has no column 'y'"):
        File(str(tmp_path / "t.xlsx")).load(0, 0)
    assert np.array_equal(File(str(tmp_path / "t.xlsx"), sheet="2").load(0, 0).x, X["2"])


@pytest.mark.parametrize(("write", "package"), [(sheets, "openpyxl"), (hdf5, "h5py")])
def test_a_missing_library_is_named_with_its_extra(write, package, tmp_path, monkeypatch):
    path = write(tmp_path)
    monkeypatch.setattr(optional, "import_module", lambda name: __import__(f"no_{name}"))
    with pytest.raises(ConfigError, match=rf"needs {package}: pip install 'dmtl\[formats\]'"):
        File(str(path)).load(0, 0)


def test_a_member_that_is_no_array_is_refused(tmp_path):
    np.savez(tmp_path / "t.npz", x=X["1"])
    with zipfile.ZipFile(tmp_path / "t.npz", "a") as archive:
        archive.writestr("y", "text")
    with pytest.raises(ConfigError, match="array 'y' cannot be read: it is no array"):
        File(str(tmp_path / "t.npz")).load(0, 0)


def data(path):
    return File(str(path)).load(0, 0)


def graph(path):
    return GraphFile(str(path)).graph(None, 0)


TABLE = b"a,b,y\n1,2,0.5\n"
BEYOND = [
    (files.BYTES, 10, data, "t.csv", TABLE),
    (files.UNPACKED, 1, data, "t.csv.gz", gzip.compress(TABLE + b" " * 999_990 + b"\n" * 9)),
    (files.COLUMNS, 2, data, "t.csv", TABLE),
    (files.CELL, 20, data, "t.csv", TABLE + b"Source: " + b"x" * 20),
    (files.FEATURES, 50, data, "t.svm", b"0.5 90:1\n"),
    (files.NESTING, 3, data, "t.json", leaf_text().encode()),
    (files.TEXT, 5, graph, "g.edges", b"0 1\n1 2\n"),
    (files.TEXT, 5, read_settings, "s.toml", b"rounds = 5\n"),
    (files.NESTING, 1, read_settings, "s.toml", b"a = [[1]]\n"),
    (files.NESTING, 1, graph, "g.gml", b"graph [ node [ id 0 ] ]"),
    (files.NESTING, 2, graph, "g.graphml", b'<graphml><graph><node id="0"/></graph></graphml>'),
    (files.NODES, 2, graph, "g.edges", b"0 1\n1 2\n"),
    (files.NODES, 5, graph, "g.edges", b"9\n0 1\n"),
    (files.NODES, 5, graph, "g.mtx", b"%%MatrixMarket matrix coordinate pattern symmetric\n9 9 1\n1 2\n"),
]


@pytest.mark.parametrize(
    ("limit", "most", "reader", "name", "content"), BEYOND, ids=[f"{one[0].variable} {one[3]}" for one in BEYOND]
)
def test_a_file_beyond_a_limit_is_refused_and_read_once_that_is_raised(
    limit, most, reader, name, content, tmp_path, monkeypatch
):
    (tmp_path / name).write_bytes(content)
    monkeypatch.setenv(limit.variable, str(most))
    with pytest.raises(ConfigError, match=f"{name}' is beyond the limit of {most} .*{limit.variable}"):
        reader(tmp_path / name)
    monkeypatch.setenv(limit.variable, "1e9")
    assert reader(tmp_path / name)


def test_a_cell_of_a_dropped_column_has_the_same_limit(tmp_path, monkeypatch):
    (tmp_path / "t.csv").write_text(f"a,note,y\n1,{'x' * 51},0.5\n")
    monkeypatch.setenv(files.CELL.variable, "50")
    with pytest.raises(ConfigError, match="it has 51 or more"):
        File(str(tmp_path / "t.csv"), drop="note").load(0, 0)


def test_merged_cells_hold_for_all_their_rows_and_a_legend_is_no_task(tmp_path):
    path = one_sheet(tmp_path)
    with open(path, "rb") as file:  # Given a path, the oldest openpyxl leaves the file open.
        book = pytest.importorskip("openpyxl").load_workbook(file)
    for first in (2, 8, 14):
        book.active.merge_cells(f"F{first}:F{first + 5}")
    legend = book.create_sheet("Legend", 0)
    for name in ("column", *"abcdy", "task"):
        legend.append([name, "what it means", 0, 100])
    book.save(path)
    pool = data(path)
    assert (pool.labels, pool.task.tolist()) == ((*X,), [0] * 6 + [1] * 6 + [2] * 6)
    assert np.array_equal(pool.x, np.concatenate([*X.values()]))
    assert "sheet 'Legend'" in pool.notes[0]


def test_an_index_of_a_frame_counts_where_it_is_named(tmp_path):
    pytest.importorskip("pyarrow", reason="Parquet is read by the optional package pyarrow")
    frame("1").assign(task=[*"uuuvvv"], visit=7).set_index(["task", "visit"]).to_parquet(tmp_path / "t.parquet")
    pool = data(tmp_path / "t.parquet")
    assert (pool.labels, pool.features) == (("u", "v"), (*"abcd",))


def test_cell_arrays_of_other_names_are_listed(tmp_path):
    io.savemat(tmp_path / "t.mat", {"Xtrain": np.array([X["1"], None], object)[:1]})
    with pytest.raises(ConfigError, match="cell arrays 'Xtrain'"):
        data(tmp_path / "t.mat")


def test_a_matlab_file_with_a_damaged_type_is_refused(tmp_path):
    io.savemat(tmp_path / "t.mat", {"X": X["1"], "y": Y["1"]})
    content = bytearray((tmp_path / "t.mat").read_bytes())
    content[content.index(X["1"].tobytes("F")) - 8] = 200
    (tmp_path / "t.mat").write_bytes(content)
    with pytest.raises(ConfigError, match="damaged at byte 176"):
        data(tmp_path / "t.mat")


def test_a_matlab_file_on_which_scipy_crashes_is_refused(tmp_path):
    io.savemat(tmp_path / "t.mat", {"X": np.array([X["1"], None], object)[:1]})
    content = bytearray((tmp_path / "t.mat").read_bytes())
    content[144] = 14  # The cell array now claims to hold integers.
    (tmp_path / "t.mat").write_bytes(content)
    with pytest.raises(ConfigError, match="it is damaged"):
        data(tmp_path / "t.mat")


def test_check_describes_sparse_rows(tmp_path):
    done = dmtl("check", "--data", str(libsvm(tmp_path)))
    assert done.code == 0, done.stderr
    assert re.search(r"data rows per rank +6\n", done.stdout)


def test_tuning_may_be_a_truth_value_in_a_file():
    assert [load_settings({"tune": value}).tune for value in (True, False)] == ["auto", ""]


def test_an_array_that_is_only_declared_is_not_made(tmp_path):
    h5py = pytest.importorskip("h5py", reason="HDF5 is read by the optional package h5py")
    with h5py.File(tmp_path / "t.h5", "w") as file:
        file.create_dataset("a/x", (10**9, 100), "f8", chunks=(10, 10))
    with pytest.raises(ConfigError, match=files.UNPACKED.variable):
        data(tmp_path / "t.h5")


def test_one_long_cell_costs_its_own_length(tmp_path):
    rows = [f"{row},{'x' * 20_000 if row == 7 else 'ok'},0.5" for row in range(5000)]
    (tmp_path / "t.csv").write_text("\n".join(["a,note,y", *rows]))
    tracemalloc.start()
    try:
        assert File(str(tmp_path / "t.csv"), categories="onehot").load(0, 0).x.shape == (5000, 3)
        assert tracemalloc.get_traced_memory()[1] < 20e6  # an array of strings would take 400 MB
    finally:
        tracemalloc.stop()


def test_the_manual_states_every_limit(pytestconfig):
    page = (pytestconfig.rootpath / "docs" / "reference.md").read_text("utf-8")
    assert all(f"`{limit.variable}`" in page for limit in files.LIMITS)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_settings_may_have_a_byte_order_mark(encoding, tmp_path):
    (tmp_path / "s.toml").write_bytes('```toml\r\nname\xa0= "a\xa0b"\r\n```\r\n'.encode(encoding))
    assert read_settings(tmp_path / "s.toml") == {"name": "a\xa0b"}
