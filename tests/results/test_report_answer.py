"""The answer with which a report begins: who gains, and what became of an attack."""

from __future__ import annotations

import re
from dataclasses import replace
from math import nan

import pytest

from dmtl.cli.report import print_report
from dmtl.results.report.answer import describe_findings
from dmtl.results.scores.formatting import MANY_RUNS
from dmtl.results.scores.summary import Outcome
from tests.support.commands import dmtl
from tests.support.runs import summary_of

LOCAL = replace(summary_of([0.5]), name="alone", algorithm="local", trust_byzantine=None)


def compared(*gains, **fields):
    outcomes = tuple(Outcome(rank, f"site {rank}", False, 0.1, 0.1, gain) for rank, gain in enumerate(gains))
    known = {"gain": sum(gains) / len(gains), "improved": sum(gain > 0 for gain in gains), "trust_byzantine": None}
    return replace(summary_of([0.1]), name="run", baseline="alone", outcomes=outcomes, **known | fields)


@pytest.mark.parametrize(
    ("gains", "text"),
    [
        ((1, 1), "2 of 2 ranks gain over alone"),
        ((1, 0, -1), "1 of 3 ranks gains over alone, but not site 2"),
        ((nan, -1, 1, 1), "2 of 4 ranks gain over alone, but not site 0 and site 1"),
        ((-1, -1, -1, -1), "0 of 4 ranks gain over alone, and 4 lose"),
        ((-1, -1), "0 of 2 ranks gain over alone, and 2 lose"),
        ((0, -1), "0 of 2 ranks gain over alone, and 1 loses"),
    ],
)
def test_ranks_that_gain_are_counted_and_a_few_that_lose_are_named(gains, text):
    assert describe_findings([LOCAL, compared(*gains)]) == [f"run: {text}."]


def test_a_task_whose_name_is_a_number_does_not_read_as_a_count():
    run = compared(-1, 1)
    run = replace(run, outcomes=(replace(run.outcomes[0], label="10"), run.outcomes[1]))
    assert describe_findings([LOCAL, run])[0].endswith("but not rank 0 (task 10).")


def test_many_runs_get_one_sentence():
    many = [LOCAL, compared(-1), *[compared(1)] * MANY_RUNS]
    assert describe_findings(many) == [
        f"{MANY_RUNS} of {MANY_RUNS + 1} runs have a lower mean error than their local baseline."
    ]


def test_the_advice_on_the_baseline_works_when_followed_and_gains_then_count_against_that_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(name, options):
        assert dmtl("run", "--data", "synthetic", "--ranks", "3", "--rounds", "3", *options, "--out", name).code == 0

    def report(*names):
        return " ".join(dmtl("report", *names).stdout.split())

    run("together", ["--no-baseline"])
    run("weak", ["--algorithm", "local"])
    options = re.search(r"on the same data with (.*?)\. error", report("together"))[1]
    assert f"a fairer one is {options}." in report("weak", "together")
    run("strong", options.split())
    final = report("weak", "strong", "together")
    assert " over strong" in final
    assert "fairer" not in final


def test_a_real_report_has_one_table_then_the_answer_and_its_page_folds_the_details(tmp_path, capsys):
    pytest.importorskip("matplotlib")
    common = ["--data", "synthetic:rows=30,features=4", "--topology", "complete", "--ranks", "7", "--rounds", "12"]
    attack = ["--algorithm", "diffusion", "--byzantine", "1", "--attack", "constant:value=100"]
    runs = {
        "alone": ["--algorithm", "local"],
        "open": attack,
        "screened": [*attack, "--screen", "gate+average", "--force"],
    }
    for name, options in runs.items():
        assert dmtl("run", *common, *options, "--out", str(tmp_path / name)).code == 0
    print_report(tuple(str(tmp_path / name) for name in runs), False, True, str(tmp_path), everything=False)
    printed = capsys.readouterr().out
    assert sum(line.startswith("──") for line in printed.splitlines()) == 1
    unscreened, screened = " ".join(printed.split()).split(" open: ")[1].split(" screened: ")
    assert unscreened.startswith("0 of 6 honest ranks gain over alone, and 6 lose. - the attack 'constant' did harm")
    assert "not bounded: the plain average is no defence" in unscreened
    assert "no logged round used a false message" in screened
    page = (tmp_path / "report.html").read_text("utf-8")
    assert page.index("<table") < page.index("undefended") < page.index("<details") < page.index("did harm")
    assert page.count("the plain average is no defence") == 1
    unfolded = page
    while "<details>" in unfolded:
        before, _, inside = unfolded.rpartition("<details>")
        unfolded = before + inside.partition("</details>")[2]
    assert (unfolded.count("<table"), unfolded.count("<img")) == (1, 1)
