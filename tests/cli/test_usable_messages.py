"""Doing what a message says has the effect that it suggests."""

from __future__ import annotations

import re

import pytest

from dmtl.cli._docstrings import rewrap_docstring
from dmtl.planner.plan import plan
from dmtl.results.verdict.defence import read_defence
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl


def test_the_named_attackers_can_be_given_to_byzantine_and_the_report_has_the_verdict(tmp_path):
    options = ["--data=exam", "--tasks=0-7", "--topology=complete", "--screen=median", "--rounds=3"]
    ending = dmtl("run", *options, "--byzantine=4,6", f"--out={tmp_path / 'run'}").stderr
    assert "; ranks 4 and 6 send negated messages\n" in ending
    assert f"verdict on run: {read_defence(tmp_path / 'run').verdict}." in dmtl("report", str(tmp_path / "run")).stdout


@pytest.mark.parametrize(("ranks", "advice"), [(4, "Try --screen auto."), (7, "Raise b;")])
def test_a_higher_budget_is_advised_only_if_the_graph_allows_it(ranks, advice):
    settings = {"ranks": ranks, "topology": "complete", "screen": "trimmed-mean:b=1", "byzantine": "2", "force": True}
    count = f"Attackers are too many at {ranks - 2} of {ranks - 2} honest ranks."
    assert f"has 2. {count} {advice}" in " ".join(plan(parse_config(settings)).warnings)


@pytest.mark.parametrize("width", [0, 60])
def test_a_manual_page_separates_paragraphs_and_keeps_formulas_together(width):
    full_line = "word " * 21 + "ends."
    text = f"{full_line}\nIt continues.\nThe update is:\n  x = y.\n  y = z.\nThat is all."
    paragraphs = rewrap_docstring(text, width).split("\n\n")
    assert [re.sub(r"\s+", " ", paragraph) for paragraph in paragraphs] == [
        f"{full_line} It continues.",
        "The update is: x = y. y = z.",
        "That is all.",
    ]
