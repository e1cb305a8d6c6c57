"""A table fits its reader: one block at 80 columns, few marks, and only the notes that matter."""

from __future__ import annotations

import re
from itertools import product

import pytest

from dmtl.study.statistics import Cell, Layout, Table
from dmtl.study.tables import format_table
from tests.support.commands import dmtl

SCREENS = ("average", "median", "krum:f=2", "cs-plus:b=2")
ATTACKS = ("none", "sign-flip", "dissensus", "spectral")


@pytest.fixture(autouse=True)
def _use_80_columns(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")


def make_table(is_unconverged, beyond=False):
    rows = tuple((screen,) for screen in (*SCREENS, "alone"))
    cells = {
        (row, attack): Cell(0.123, 0.045, seeds=5, beyond=beyond and row[0] in SCREENS[:2])._replace(
            unconverged=row != ("alone",) and is_unconverged(row[0], attack)
        )
        for row, attack in product(rows, ATTACKS)
    }
    return Table(Layout(("screen",), "attack", "test_error"), rows, ATTACKS, cells, {}, 5)


@pytest.mark.parametrize(
    ("is_unconverged", "marks"),
    [
        (lambda screen, attack: True, 0),
        (lambda screen, attack: screen != "median", 13),
        (lambda screen, attack: (screen, attack) != ("median", "none"), 16),
        (lambda screen, attack: screen == "median", 5),
    ],
)
def test_each_cell_shows_its_mark_even_if_nearly_all_share_it(is_unconverged, marks):
    table = make_table(is_unconverged)
    assert ("(u): not converged" if marks else "but learning alone is not converged") in format_table(table, "text")
    assert format_table(table, "text").count("(u)") == marks
    latex = format_table(table, "latex")  # A paper marks the exceptions instead. Each sign is explained once.
    assert (latex.count(r"\ddag"), latex.count(r"\P{}")) == ((0, 18 - marks) if marks > 11 else (marks, 0))
    unconverged = sum(cell.unconverged for cell in table.cells.values())
    assert format_table(table, "json").count('"unconverged": 1') == unconverged


def test_intervals_move_to_a_second_line_before_a_table_breaks():
    body = format_table(make_table(lambda screen, _: screen == "median", beyond=True), "text").split("\n\ntest_error")[
        0
    ]
    assert "\n\n" not in body
    assert max(map(len, body.splitlines())) <= 80
    assert body.count("0.123") == body.count("+- 0.045") == 20


def test_conditions_become_headings_before_a_table_breaks():
    rows = tuple(product(("ring", "random-regular:d=6"), ("empirical-bayes", "laplacian/auto")))
    cells = {position: Cell(4.1, 1.023, seeds=5, own=6.73) for position in product(rows, ("0", "20%"))}
    cells[rows[0], "20%"] = Cell(14.2, 0.01, seeds=5, own=6.73, beyond=True, unconverged=True)
    table = Table(Layout(("topology", "algorithm"), "byzantine", "test_rmse"), rows, ("0", "20%"), cells, {}, 5)
    head, _, *lines = (" ".join(line.split()) for line in format_table(table, "text").split("\n\n")[0].splitlines())
    assert head == "algorithm byzantine=0 byzantine=20%"
    assert lines[:2] == ["topology ring", "empirical-bayes 4.10 +- 1.02 [6.73] 14.2 +- 0.010 [6.73] (!) (u)"]
    assert lines[3:5] == ["topology random-regular:d=6", "empirical-bayes 4.10 +- 1.02 [6.73] 4.10 +- 1.02 [6.73]"]
    body = re.search(r"\\toprule\n(.*)\\bottomrule", format_table(table, "latex"), re.DOTALL)[1]
    assert [line.count("&") for line in body.splitlines() if line.endswith(r"\\")] == [2, 3, 3, 3, 3, 3]


def test_notes_that_do_not_change_the_reading_are_printed_only_if_no_file_has_them(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    options = "--ranks 6 --topology complete --rounds 5 --algorithm laplacian:strength=1 --screen trimmed-mean"
    options += " --attack gaussian"
    study = dmtl("study", *options.split(), "--over=byzantine=0,3", "--seeds=1", "--jobs=1", "--out=study")
    notes = tmp_path / "study" / "table-notes.txt"
    assert "All notes are in study/table-notes.txt." in study.stdout
    assert "Cells also differ in b of trimmed-mean." in study.stdout
    details = ("fast solver is unsafe", "1 for byzantine=0", "withstands")
    assert all(words in notes.read_text() and words not in study.stdout + study.stderr for words in details)
    notes.unlink()
    report = dmtl("report", "study")
    assert all(words in " ".join((report.stdout + report.stderr).split()) for words in details)
