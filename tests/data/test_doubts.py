"""What could be read in two ways is named with its place, and the advice of the message works."""

from __future__ import annotations

import re

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.file import File
from dmtl.settings.specs import make_from_spec, parse_spec

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")


def write(path, separator=",", **columns):
    count = len(next(iter(columns.values())))
    usual = {"task": ["a", "b"] * (count // 2), "n": range(count), "y": [100 * row + 1 for row in range(count)]}
    pandas.DataFrame(usual | columns).to_csv(path, sep=separator, index=False)
    return path


def load(path, settings=""):
    return make_from_spec("data", parse_spec(f"file:{path},categories=onehot{settings}", "data")).load(0, 0)


def among(cell, cells):
    return [*cells[:5], cell, *cells[6:]]


WEIGHTS, AGES = [f"{60 + row}.5" for row in range(40)], [str(20 + row) for row in range(40)]
DOUBTS = {
    "error": ({"c": among("#DIV/0!", WEIGHTS)}, "'c', row 6 is '#DIV/0!'"),
    "word among few numbers": ({"c": among("three", ["1", "2"] * 20)}, "'c', row 6 is 'three'"),
    "many words among ages": ({"c": among("not known", AGES)[:30] + ["not known"] * 10}, "'c', row 6 is 'not known'"),
    "bounds": ({"c": among("<0.5", WEIGHTS)[:20] + ["<0.5"] * 20}, "'c', row 6 is '<0.5'"),
    "units": ({"c": [f"{age} kg" for age in AGES]}, "'c', row 1 is '20 kg'"),
    "dates": ({"c": [f"2024-01-{row + 1:02}" for row in range(30)]}, "'c', row 1 is '2024-01-01'"),
    "word in the target": ({"y": among("lost", WEIGHTS)}, "'y', row 6 is 'lost'"),
    "error among classes": ({"y": among("#REF!", ["u", "v"] * 20)}, "'y', row 6 is '#REF!'"),
    "thousands": ({"c": among("1,234", AGES)}, "'c', row 6 is '1,234', which is 1234 .* and 1.234"),
    "two marks": ({"c": among("7,5", WEIGHTS)}, "'c', row 6 is '7,5'"),
    "case": ({"c": among("Inner", ["inner", "outer"] * 20)}, "'c', row 6 is 'Inner'.* 'inner'"),
    "blank inside": ({"c": among("NewYork", ["New York", "Rome"] * 20)}, "'c', row 6 is 'NewYork'"),
    "lost zero": ({"c": among("1", ["01", "9X"] * 20)}, "'c', row 6 is '1'.* '01'"),
    "case of a class": ({"y": among("YES", ["yes", "no"] * 20)}, "'y', row 6 is 'YES'"),
    "decimals of a task": ({"task": among("1.0", ["1", "2"] * 20)}, "'task', row 6 is '1.0'"),
    "plus in a cell": ({"c": among("90+", AGES)}, "'c', row 6 is '90\\+'"),
    "plus in a name": ({"Na+": among("low", WEIGHTS)}, "'Na\\+', row 6 is 'low'"),
    "case of a task": ({"task": among("A", ["a", "b"] * 20)}, "'task', row 6 is 'A'"),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_a_doubt_is_named_and_each_advice_works(doubt, tmp_path):
    columns, named = DOUBTS[doubt]
    path = write(tmp_path / "t.csv", **columns)
    with pytest.raises(ConfigError, match=rf"t\.csv', column {named}") as caught:
        load(path)
    advice = re.findall(r'\b\w+=(?:"[^"]*"|\S*[^\s.,])(?:,missing=mean)?', str(caught.value))
    assert advice
    for setting in advice:
        assert len(load(path, f",{setting}").y) >= 29


def test_the_marks_of_a_file_decide_what_one_column_leaves_open(tmp_path):
    for separator, other, cell, meant in (
        (";", "0,5", "1.234", 1234),
        (";", "0,5", "1,234", 1.234),
        (",", "0.5", "1,234", 1234),
    ):
        assert load(write(tmp_path / "t.csv", separator, c=[cell] * 2, d=[other] * 2)).x[0, 1] == meant
    assert load(write(tmp_path / "t.csv", c=["1.234"] * 2)).x[0, 1] == 1.234
    with pytest.raises(ConfigError, match=r"row 1 is '1\.234'"):
        load(write(tmp_path / "t.csv", ";", c=["1.234"] * 2))
    assert load(tmp_path / "t.csv", ",decimal=comma").x[0, 1] == 1234


def test_numbers_of_accountants_and_typesetters_are_read(tmp_path):
    cells = ["(1,200.50)", "3.5-", "\u22122.5", "\uff11\uff12", "1 234.5", "1,23,456.5"]
    assert load(write(tmp_path / "t.csv", c=cells)).x[:, 1].tolist() == [-1200.5, -3.5, -2.5, 12, 1234.5, 123456.5]


def test_a_number_has_the_bits_of_pandas_whatever_else_its_column_holds(tmp_path):
    cells = [*map(str, np.random.default_rng(0).standard_normal(200) / 1000)]
    expected = pandas.read_csv(write(tmp_path / "t.csv", c=cells))["c"].to_numpy()
    assert np.array_equal(load(tmp_path / "t.csv").x[:, 1], expected)
    assert np.array_equal(
        load(write(tmp_path / "t.csv", c=[*cells[:-1], "?"]), ",missing=mean").x[:-1, 1], expected[:-1]
    )


def test_none_and_na_are_names_and_rows_without_a_target_are_counted(tmp_path):
    path = write(tmp_path / "t.csv", c=["NA", "EU"] * 4, y=["None", "Mild", "", "N/A"] * 2)
    pool = load(path, ",missing=mean")
    assert (pool.features, pool.kinds, len(pool.y)) == (("n", "c=EU", "c=NA"), ("Mild", "None"), 4)
    assert "rows without a target, which are left out: 4" in pool.notes
    assert load(path, ",missing=mean,gaps=NA").features == ("n", "c=EU")


def test_a_declared_number_is_a_gap(tmp_path):
    pool = load(write(tmp_path / "t.csv", c=[-9, 1.5, -9.0, 2]), ",missing=mean,gaps=-9")
    assert np.isnan(pool.x[:, 1]).tolist() == [True, False, True, False]


def test_a_column_that_one_site_has_is_dropped_as_advised(tmp_path):
    (tmp_path / "p.csv").write_text("a,b,y\n1,2,0.5\n")
    (tmp_path / "q.csv").write_text("B,note,a,y,unused\n4,late,3,1.5,\n")
    with pytest.raises(ConfigError, match=r"q\.csv' .*'note'.* drop=note\."):
        load(tmp_path)
    assert load(tmp_path, ",drop=note").x.tolist() == [[1, 2], [3, 4]]
    with pytest.raises(ConfigError, match="no column 'nota'"):
        load(tmp_path, ",drop=note+nota")


@pytest.mark.parametrize(
    "text",
    [
        "# a b y\n1 2 0.5\n3 4 1.5\n",
        "a,b,y\nkg,-,m\n1,2,0.5\n3,4,1.5\n",
        "Size,,Result\na,b,y\n1,2,0.5\n3,4,1.5\nTotal,6,2\n",
        "```csv\na,b,y\n1,2,0.5\n3,4,1.5\n```\n",
        "a,b,y\n1,2,0.5,\n3,4,1.5,\n",
        '"a" "b" "y"\n"1" 1 2 0.5\n"7" 3 4 1.5\n',
        "a,b,y\n1,2,0.5\n3,4,1.5\n\x1a",
        ",a,b,y\n0,1,2,0.5\n1,3,4,1.5\n",
        "Unnamed: 0,a,b,y\n0,1,2,0.5\n1,3,4,1.5\n",
    ],
)
def test_what_holds_no_data_is_left_out(text, tmp_path):
    (tmp_path / "t.csv").write_text(text)
    pool = load(tmp_path / "t.csv")
    assert (pool.features, pool.x.tolist(), pool.y.tolist()) == (("a", "b"), [[1, 2], [3, 4]], [0.5, 1.5])


def test_a_target_with_a_plus_is_named_as_advised(tmp_path):
    path = write(tmp_path / "t.csv", **{"CD4+ count": WEIGHTS})
    with pytest.raises(ConfigError, match=r"write target=\"\[CD4\+ count\]\""):
        load(path, ",target=CD4+ count")
    assert load(path, ",target=[CD4+ count]").y.tolist() == [*map(float, WEIGHTS)]


def test_names_match_as_words(tmp_path):
    (tmp_path / "a.csv").write_text("body_mass,dose_mg\n1,0.5\n")
    (tmp_path / "b.csv").write_text("Dose mg,Body Mass\n1.5,2\n")
    pool = load(tmp_path, ",target=dose_mg")
    assert (pool.x.tolist(), pool.y.tolist()) == ([[1], [2]], [0.5, 1.5])


@pytest.mark.parametrize("remark", ['"5 inch', '"'])
@pytest.mark.parametrize("end", ["", "\n"])
def test_a_stray_quotation_mark_takes_in_no_rows(remark, end, tmp_path):
    (tmp_path / "t.csv").write_text(f"a,y,note\n1,0.5,ok\n2,1.5,{remark}\n3,2.5,{remark}\n4,3.5,ok{end}")
    with pytest.raises(ConfigError, match=r"line 3: a quotation mark .* up to line 4"):
        load(tmp_path / "t.csv", ",drop=note")
    (tmp_path / "t.csv").write_text(f'a,y,note\n1,0.5,"ill\nbetter, then worse, then well"\n2,1.5,ok{end}')
    assert load(tmp_path / "t.csv", ",drop=note").x.tolist() == [[1], [2]]


def test_a_dropped_column_still_tells_totals_and_rows_without_values(tmp_path):
    (tmp_path / "t.csv").write_text("who,a,y\nP1,1,0.5\n,,\nP2,2,1.5\nTotal,3,2\n")
    assert load(tmp_path / "t.csv", ",drop=who").x.tolist() == [[1], [2]]
    (tmp_path / "t.csv").write_text("who,a,y\nP1,1,0.5\nP2,,\nP3,2,1.5\n")
    with pytest.raises(ConfigError, match="row 2 is empty"):
        load(tmp_path / "t.csv", ",drop=who")


@pytest.mark.parametrize(
    ("columns", "note"),
    [
        ({"task": ["a", "a Total"]}, "'a Total' is read as a task"),
        ({"task": ["a", "NULL"]}, "'NULL' is read as a task"),
        ({"patient_id": [7, 8]}, "drop=patient_id leaves identifiers out"),
        ({"zip": ["01067", "80331"]}, "the column 'zip' has leading zeros"),
    ],
)
def test_a_reading_that_may_not_be_meant_is_told(columns, note, tmp_path):
    assert note in load(write(tmp_path / "t.csv", **columns)).notes[0]


def test_totals_that_could_be_data_are_named(tmp_path):
    (tmp_path / "t.csv").write_text("a,y\n1,0.5\n2,0.5\n4,1.5\n1,1\n8,3.5\n")
    with pytest.raises(ConfigError, match="row 5 is the sum of the rows above"):
        load(tmp_path / "t.csv")
    assert "'Subtotal' is read as a task" in load(write(tmp_path / "t.csv", task=["a", "Subtotal"] * 2)).notes[0]


def test_a_table_without_a_header_has_numbered_columns_and_loses_no_row(tmp_path):
    (tmp_path / "t.data").write_text("3,?,y,0.5\n1,4,n,1.5\n2,3,y,2.5\n")
    with pytest.raises(ConfigError, match=r"no header.* 1, 2, 3, 4. .* target=NAME"):
        load(tmp_path / "t.data")
    assert load(tmp_path / "t.data", ",target=4,missing=mean").y.tolist() == [0.5, 1.5, 2.5]
    (tmp_path / "t.csv").write_text("0,1,2\n5,6,0.5\n7,8,1.5\n")
    assert load(tmp_path / "t.csv", ",target=2").x.tolist() == [[5, 6], [7, 8]]


def test_stored_runs_keep_the_types_that_pandas_guesses(tmp_path):
    (tmp_path / "p.csv").write_text("code,y\n01,None\n9X,u \n02,v\n")
    (tmp_path / "q.csv").write_text("code,y\n01,u\n02,v\n02,?\n")
    pool = File(str(tmp_path), categories="onehot", missing="mean", guessed=True).load(0, 0)
    assert pool.features == ("code=01", "code=1", "code=02", "code=2", "code=9X")
    assert (pool.kinds, pool.y.tolist(), pool.schema) == (("?", "u", "u ", "v"), [2, 3, 1, 3], None)
