"""The text files of several sites: mixed encodings, a typing error in one of them, and vectors in their cells."""

from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from tests.support.commands import dmtl as command
from tests.support.reading import read_tables_with

pandas = pytest.importorskip("pandas")

X = np.random.default_rng(0).integers(-999, 999, (72, 8)) / 64
POSITIONS = tuple(f"e[{position}]" for position in range(8))
PLAIN = pandas.DataFrame({"site": np.repeat(list("abc"), 24), "y": X.sum(axis=1) + np.sin(np.arange(72))})
CITIES = PLAIN.assign(city=["Zürich", "Sant’Elia"] * 36)  # noqa: RUF001
LISTS = PLAIN.assign(e=[*map(str, X.tolist())])
RUN = ("run", "--target", "y", "--algorithm", "local", "--rounds", "2")


@pytest.fixture(autouse=True)
def _work_in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_sites(rows, folder="sites", **encodings):
    Path(folder).mkdir()
    for site, site_rows in rows.groupby("site"):
        site_rows.drop(columns="site").to_csv(
            f"{folder}/{site}.csv", index=False, encoding=encodings.get(site, "utf-8")
        )
    return str(folder)


def change(rows, name, indices, cell):
    rows = rows.copy()
    rows.loc[indices, name] = cell
    return rows


def read(path, **settings):
    return File(path, categories="onehot", missing="mean", **settings).load(0, 0)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-le"])
def test_the_stated_encoding_spares_the_files_in_utf_8(encoding):
    with pytest.raises(ConfigError, match=r"b\.csv") as refusal:
        read(write_sites(CITIES, b=encoding))
    assert refusal.value.advice == (("data.encoding", None),)
    pool = read("sites", encoding=encoding)
    assert pool.schema.categories == {"city": tuple(sorted({*CITIES.city}))}
    assert f"'sites/a.csv' and 1 more: valid UTF-8 is read as such, and not as {encoding}" in pool.notes


def test_the_column_of_tasks_is_found_in_a_first_file_in_utf_8():
    write_sites(CITIES.assign(Höhe=["u", "v"] * 36), b="cp1252")
    assert read("sites", task="Höhe", encoding="cp1252").labels == ("u", "v")


@pytest.mark.parametrize(
    ("rows", "settings", "place"),
    [
        (change(CITIES, "city", 50, "zürich"), {}, r"c\.csv', column 'city', row 3 is 'zürich'"),
        (change(CITIES, "city", range(24, 48), "zürich"), {}, r"b\.csv', column 'city', row 1 is 'zürich'"),
        (change(change(CITIES, "city", [0, 1], "Bern"), "city", 50, "bern"), {}, r"c\.csv', column 'city', row 3 "),
        (change(CITIES, "city", 50, "zürich"), {"formula": "y ~ city + (1 | task)"}, r"c\.csv', column 'city', row 3 "),
        (change(CITIES, "city", 50, "zürich"), {"target": "city"}, r"c\.csv', column 'city', row 3 "),
        (change(CITIES, "city", 50, "zürich"), {"task": "city"}, r"c\.csv', column 'city', row 3 "),
        (change(CITIES, "city", 50, "zürich"), {"min_count": 3}, r"c\.csv', column 'city', row 3 "),
    ],
    ids=["one cell", "one site", "rare category", "formula", "class", "task", "undisclosed"],
)
def test_the_rarer_spelling_is_refused_in_its_own_file(rows, settings, place):
    with pytest.raises(ConfigError, match=place):
        read(write_sites(rows), **settings)


def test_the_spelling_of_most_files_prevails_over_that_of_a_large_one():
    rows = pandas.concat([CITIES, *[CITIES[48:]] * 3], ignore_index=True)
    with pytest.raises(ConfigError, match=r"c\.csv', column 'city', row 1 is 'zürich'"):
        read(write_sites(change(rows, "city", rows.site == "c", "zürich")))


def test_a_mistyped_header_of_the_first_file_is_blamed_on_it():
    CITIES[:24].drop(columns="site").rename(columns={"city": "ctiy"}).to_csv(
        f"{write_sites(CITIES)}/a.csv", index=False
    )
    with pytest.raises(ConfigError, match=r"^'sites/a\.csv' has other columns than 'sites/b\.csv'"):
        read("sites")


@pytest.mark.parametrize("cells", [X.tolist(), list(X), [*map(list, X)]], ids=["lists", "arrays", "scalars"])
@pytest.mark.parametrize("separator", ",;")
def test_lists_in_cells_are_features(cells, separator):
    PLAIN.assign(e=cells).to_csv("rows.csv", index=False, sep=separator)
    pool = File("rows.csv", task="site").load(0, 0)
    assert pool.features == POSITIONS
    assert np.array_equal(pool.x, X)


def test_long_arrays_on_many_lines_do_not_hide_the_separator():
    vectors = np.random.default_rng(0).normal(size=(24, 768))
    PLAIN[:24].assign(e=list(vectors)).to_csv("rows.csv", index=False)
    np.testing.assert_allclose(read("rows.csv", task="site").x, vectors, atol=1e-7)


def test_missing_lists_are_gaps_even_at_a_whole_site():
    rows = change(change(LISTS, "e", range(24), None), "e", 30, "NA")
    expected = np.where((rows.e.isna() | (rows.e == "NA")).to_numpy()[:, None], np.nan, X)
    assert np.array_equal(read(write_sites(rows)).x, expected, equal_nan=True)


def test_lists_are_spread_again_when_another_column_must_be_read_as_text():
    pool = read(write_sites(LISTS.assign(ward=["1"] * 24 + ["inner", "outer"] * 24)))
    assert np.array_equal(pool.x[:, :8], X)


@pytest.mark.parametrize(
    ("rows", "settings"),
    [
        (PLAIN.assign(e=X[:, :7].tolist()), {}),
        (change(LISTS, "e", 40, str([0] * 9)), {}),
        (change(LISTS, "e", range(24, 48), str([0] * 9)), {}),
        (change(LISTS, "e", 40, "unknown"), {}),
        (LISTS.assign(e="x" + LISTS.e.str[1:]), {}),
        (LISTS.assign(e=["[1, 2, 3, ..., 8, 9, 10]", "[1, 2]"] * 36), {}),
        (LISTS.assign(**{"e[3]": 1}), {}),
        (LISTS, {"text": "e"}),
        (LISTS, {"formula": "y ~ e + (1 | task)"}),
    ],
)
def test_other_texts_and_named_columns_stay_categories(rows, settings):
    assert list(read(write_sites(rows), **settings).schema.categories) == ["e"]


def test_a_note_says_why_lists_are_categories():
    notes = read(write_sites(change(LISTS, "e", 40, "[1, 2]"))).notes
    assert "the lists in 'e' are categories; as features, all need the same length of 8 or more" in notes


def test_a_note_names_lists_that_became_features_and_the_way_back():
    assert "the lists in 'e' are read as 8 features; text=e makes them categories" in read(write_sites(LISTS)).notes
    assert not any("lists" in note for note in read("sites", text="e").notes)
    assert "--categories e makes them" in command("fit", "sites", "--target", "y", "--folds", "0").stdout


def test_a_shortened_array_is_refused_unless_it_is_dropped():
    write_sites(PLAIN.assign(e=list(np.tile(X, 126))))
    with pytest.raises(ConfigError, match=r"a\.csv', column 'e', row 1 is an array that NumPy has shortened.*drop=e"):
        read("sites")
    assert read("sites", drop="e").features == ()


def test_a_fit_on_text_equals_that_on_vectors_and_predicts_from_each_form():
    vectors = PLAIN.assign(e=list(X))
    expected = dmtl.fit(vectors, "y", "site", folds=0).predict(vectors)
    model = dmtl.fit(write_sites(LISTS), "y", folds=0, out="model")
    assert np.array_equal(model.predict(LISTS.rename(columns={"site": "task"})), expected)
    assert dmtl.fit(LISTS, formula="y ~ . + (1 | site)", folds=0).facts.features == POSITIONS
    lines = command("predict", "model", "--data", "sites").stdout.splitlines()[1:]
    assert [float(line.split(",")[1]) for line in lines] == pytest.approx(expected)
    refusal = command("predict", "model", "--data", write_sites(change(LISTS, "e", 30, "[1, 2]"), "new")).stderr
    assert "b.csv', column 'e', row 7 is a vector of length 2, and that of the model has length 8" in refusal


def test_a_table_without_a_header_is_predicted_from_its_lists():
    LISTS.to_csv("rows.csv", index=False, header=False)
    assert command(*RUN, "--data", "rows.csv,task=1", "--target", "2", "--out", "run").code == 0
    assert len(command("predict", "run", "--data", "rows.csv").stdout.splitlines()) == 73


@pytest.mark.parametrize("loss", ["", "task = 'least-squares'"])
def test_a_stored_model_that_did_not_inspect_text_keeps_its_reading_and_hands_it_on(loss):
    write_sites(CITIES.assign(e=[*LISTS.e[:2], LISTS.e[0]] * 24), b="cp1252")
    data = "sites,encoding=cp1252,categories=onehot"
    Path("old.toml").write_text(f"data = '{data}'\n{loss}")
    with read_tables_with(inspects_text=False):
        assert command(*RUN, "--config", "old.toml", "--out", "old").code == 0
    assert command(*RUN, "--data", data, "--start-from", "old", "--out", "later").code == 0
    for folder in ("old", "later"):
        categories = dmtl.load(folder).facts.schema.categories
        assert {name: len(levels) for name, levels in categories.items()} == {"city": 4, "e": 2}
        done = command("predict", folder, "--data", "sites", "--encoding", "cp1252")
        assert (done.code, done.stderr) == (0, "")


def test_the_refusals_of_many_files_and_of_two_targets_name_forms_that_work():
    write_sites(CITIES.assign(z=X[:, 0]))
    assert "Name the folder: --data sites/\n" in command(*RUN, "--data", "sites/a.csv", "sites/b.csv").stderr
    assert "Name the folder" not in command(*RUN, "sites/a.csv").stderr
    assert "--data PATH,target=y+z\n" in command("run", "--data", "sites/", "--target", "y+z").stderr
    assert command("run", "--data", "sites/,target=y+z", "--drop", "city", *RUN[3:], "--out", "run").code == 0
