"""A column of vectors is one feature for each position, in every typed format and at every entry point."""

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data.tables import _parquet
from dmtl.data.tables.formats import read_file_tables
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.table import ReadOptions
from tests.support.commands import dmtl as command

pandas = pytest.importorskip("pandas")
arrow = pytest.importorskip("pyarrow")

X = np.random.default_rng(0).normal(size=(60, 3)).astype(np.float32)
NAMES = ["e[0]", "e[1]", "e[2]"]
OTHERS = pandas.DataFrame({"site": list("abc") * 20, "y": X @ [1.0, -2.0, 0.5] + np.sin(np.arange(60))})
ROWS = OTHERS.assign(e=list(X))
SPREAD = OTHERS.assign(**dict(zip(NAMES, X.T, strict=True)))
FIXED = arrow.table(OTHERS).append_column("e", arrow.FixedSizeListArray.from_arrays(X.ravel(), 3))
TENSORS = arrow.table(OTHERS).append_column("e", arrow.FixedShapeTensorArray.from_numpy_ndarray(X))
OPTIONS = ReadOptions("site", ("y",))


def replace_cell(row, cell):
    return ROWS.assign(e=[cell if number == row else vector for number, vector in enumerate(X)])


def to_polars(table):
    return pytest.importorskip("polars").from_arrow(table)


def to_tensors():
    return pandas.Series([*pytest.importorskip("torch").tensor(X, requires_grad=True)], dtype=object)


FRAMES = {
    "arrays": lambda: ROWS,
    "lists": lambda: ROWS.assign(e=X.tolist()),
    "tensors": lambda: ROWS.assign(e=to_tensors()),
    "pandas on arrow": lambda: FIXED.to_pandas(types_mapper=pandas.ArrowDtype),
    "arrow": lambda: FIXED,
    "arrow tensors": lambda: TENSORS,
    "polars tensors": lambda: to_polars(TENSORS),
    "polars list": lambda: to_polars(arrow.table(ROWS)),
    "polars array": lambda: to_polars(FIXED),
}


@pytest.fixture(scope="module")
def model():
    return dmtl.fit(ROWS, "y", "site", folds=0)


@pytest.mark.parametrize("kind", FRAMES)
def test_each_kind_of_frame_gives_the_features_in_order(kind):
    table = frame_table("X", FRAMES[kind](), OPTIONS)
    assert list(table.columns) == ["site", "y", *NAMES]
    assert np.array_equal([table.columns[name] for name in NAMES], X.T)


def test_a_fit_equals_that_of_separate_columns_and_predicts_from_either_form(model):
    expected = dmtl.fit(SPREAD, "y", "site", folds=0).predict(SPREAD)
    for rows in (ROWS, SPREAD, ROWS.rename(columns={"e": "E"}).assign(tags=[["new"]] * 60)):
        assert np.array_equal(model.predict(rows), expected)


@pytest.mark.parametrize("kind", [kind for kind in FRAMES if not kind.startswith("arrow")])
def test_an_estimator_takes_a_column_of_vectors(kind):
    def predict(x):
        return dmtl.MultiTaskRegressor("local").fit(x, OTHERS.y, OTHERS.site).predict(x, OTHERS.site)

    assert predict(FRAMES[kind]()[["e"]]) == pytest.approx(predict(X), abs=1e-5)


def test_an_estimator_takes_an_arrow_table_with_or_without_a_column_of_tasks():
    def predict(x, task=None, tasks=None):
        return dmtl.MultiTaskRegressor("local", task=task).fit(x, OTHERS.y, tasks).predict(x, tasks)

    expected = predict(ROWS[["site", "e"]], "site")
    assert np.array_equal(predict(FIXED.select(["site", "e"]), "site"), expected)
    assert np.array_equal(predict(FIXED.select(["e"]), tasks=OTHERS.site), expected)


@pytest.mark.parametrize("suffix", ["parquet", "feather"])
def test_a_run_reads_predicts_and_continues_from_a_file(suffix, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    predictions = []
    for name, rows in {"vectors": ROWS, "spread": SPREAD}.items():
        getattr(rows, f"to_{suffix}")(path := f"{name}.{suffix}")
        run = ("run", "--data", f"{path},task=site,target=y", "--algorithm", "local", "--rounds", "2")
        assert command(*run, "--out", f"first-{name}").code == 0
        assert command(*run, "--start-from", f"first-{name}", "--out", name).code == 0
        predictions.append(command("predict", name, "--data", path).stdout)
    assert predictions[0] == predictions[1]
    assert len(predictions[0].splitlines()) == 61


@pytest.mark.parametrize("suffix", ["parquet", "feather"])
@pytest.mark.parametrize("rows", [FIXED, TENSORS], ids=["lists", "tensors"])
def test_a_file_from_a_frame_that_arrow_backs_is_read(rows, suffix, tmp_path):
    rows = rows.append_column("ward", arrow.array(["inner", "outer"] * 30).dictionary_encode())
    getattr(rows.to_pandas(types_mapper=pandas.ArrowDtype), f"to_{suffix}")(path := tmp_path / f"rows.{suffix}")
    (table,) = read_file_tables(path, OPTIONS)
    assert np.array_equal([table.columns[name] for name in NAMES], X.T)
    assert table.categorical == ("ward",)


def test_a_process_without_rows_finds_the_length_of_tensors(tmp_path):
    pytest.importorskip("pyarrow.parquet").write_table(TENSORS, path := tmp_path / "rows.parquet", row_group_size=20)
    (table,) = read_file_tables(path, OPTIONS._replace(keep=lambda task: False))
    assert list(table.columns) == ["site", "y", *NAMES]


@pytest.mark.parametrize(
    ("cell", "fault"),
    [
        (np.ones(4), "a vector of length 4"),
        ([], "a vector of length 0"),
        (["1", "2", "3"], "no vector of numbers"),
        (np.ones((3, 1)), "no vector of numbers"),
        ([1, [2, 3], 4], "no vector of numbers"),
        (0.5, "no vector of numbers"),
    ],
)
def test_a_cell_that_differs_from_the_first_vector_is_named(cell, fault):
    with pytest.raises(ConfigError, match=f"column 'e', row 41 is {fault}, and the first one has length 3"):
        frame_table("X", replace_cell(40, cell), OPTIONS)


@pytest.mark.parametrize("length", [2, 4])
def test_a_model_refuses_the_vectors_of_another_encoder(model, length):
    with pytest.raises(ConfigError, match=f"row 1 is a vector of length {length}, and that of the model has length 3"):
        model.predict(ROWS.assign(e=[np.ones(length)] * 60))


@pytest.mark.parametrize(("variable", "size"), [("DMTL_MAX_BYTES", 8 * X.size), ("DMTL_MAX_COLUMNS", 3)])
def test_the_limits_hold_for_the_columns_that_vectors_become(variable, size, monkeypatch):
    rows = pandas.DataFrame({"e": [X[0]] + [None] * 59})  # A missing vector takes as much memory as any other.
    monkeypatch.setenv(variable, str(size))
    assert list(frame_table("X", rows, OPTIONS).columns) == NAMES
    monkeypatch.setenv(variable, str(size - 1))
    with pytest.raises(ConfigError, match=variable):
        frame_table("X", rows, OPTIONS)


def test_a_missing_vector_is_missing_in_each_position(model):
    expected = model.predict(SPREAD[:1].assign(**dict.fromkeys(NAMES, np.nan)))
    assert np.array_equal(model.predict(replace_cell(0, None)[:1]), expected)


def test_all_batches_of_a_parquet_file_have_the_length_of_its_first_vector(tmp_path, monkeypatch):
    monkeypatch.setattr(_parquet, "_BATCH_ROWS", 1)
    path = tmp_path / "rows.parquet"
    replace_cell(0, None)[:6].to_parquet(path, row_group_size=2)
    (table,) = _parquet.read_parquet(path, OPTIONS)
    assert np.array_equal(table.columns["e[2]"], [np.nan, *X[1:6, 2]], equal_nan=True)
    (table,) = _parquet.read_parquet(path, OPTIONS._replace(keep=lambda task: False))
    assert list(table.columns) == ["site", "y", *NAMES]
    replace_cell(4, X[0, :2])[:6].to_parquet(path, row_group_size=2)
    with pytest.raises(ConfigError, match="column 'e', row 5 is a vector of length 2"):
        _parquet.read_parquet(path, OPTIONS)


def test_settings_that_name_the_column_and_other_lists_keep_their_meaning():
    assert list(frame_table("X", replace_cell(1, []), OPTIONS._replace(drop=("e",))).columns) == ["site", "y"]
    assert list(frame_table("X", ROWS, OPTIONS._replace(text=("e",))).columns) == ["site", "y", "e"]
    for rows, options in ((ROWS, OPTIONS._replace(targets=("e",))), (ROWS.assign(e=[["a"]] * 60), OPTIONS)):
        with pytest.raises(ConfigError, match="column 'e' has several values in a cell"):
            frame_table("X", rows, options)


@pytest.mark.parametrize("columns", [["e", "e[1]"], ["e[1]", "e"], ["e", "e"]])
def test_a_position_replaces_no_other_column(columns):
    with pytest.raises(ConfigError, match="two columns with the name"):
        frame_table("X", SPREAD.assign(e=list(X))[columns], OPTIONS)


def test_a_column_of_numbers_beside_numbered_ones_is_no_vector():
    rows = SPREAD.rename(columns={"e[0]": "e"})
    assert np.isfinite(dmtl.fit(rows, "y", "site", folds=0).predict(rows)).all()


def test_a_formula_takes_all_positions_by_its_dot_or_none():
    assert dmtl.fit(ROWS, formula="y ~ . + (1 | site)", folds=0).predict(ROWS).shape == (60,)
    with pytest.raises(ConfigError, match=r"column 'e' has several values in a cell.*only by its dot"):
        dmtl.fit(ROWS, formula="y ~ `e[0]` + (1 | site)")


def test_a_formula_can_subtract_a_column_of_vectors():
    rows = ROWS.assign(age=np.cos(np.arange(60)))
    models = [dmtl.fit(rows, formula=f"y ~ {terms} + (1 | site)", folds=0) for terms in (". - e", "age")]
    np.testing.assert_array_equal(*(model.predict(rows) for model in models))


def test_a_summary_counts_the_effects_that_it_does_not_name():
    rows = ROWS.assign(e=list(np.tile(X, 10)))
    (note,) = [note for note in dmtl.fit(rows, "y", "site", folds=0).summary().notes if "do not determine" in note]
    assert note.count("e[") == 8
    assert " more: a column is constant" in note
