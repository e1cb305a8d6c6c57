"""A run says in plain words what it did and found, and its report has what it leaves out."""

import json
import re
from pathlib import Path

import pytest

from dmtl.results.scores.defence_table import Defence, Influence, RankWeight, name_ranks
from dmtl.results.scores.formatting import format_number
from dmtl.results.verdict.closing import list_closing_lines
from dmtl.results.verdict.ending import Ending
from dmtl.results.verdict.verdict import Threat, judge_attack
from tests.support.commands import dmtl

SCHOOLS = "--data exam --tasks 0-5 --test 0.8 --algorithm gossip --rounds 6"
"""Their tasks are called 1 to 6, and dmtl chooses their screen."""


def run(options, folder):
    done = dmtl("run", *options.split(), "--out", str(folder))
    assert done.code == 0, done.stderr
    return done.stderr


def read_report(folder):
    (report,) = json.loads(dmtl("report", str(folder), "--json").stdout)["runs"]
    return report


@pytest.mark.parametrize("attack", ["", "--byzantine 2,4"])
def test_a_run_has_one_numbering_and_leaves_the_options_that_nobody_gave_to_its_report(attack, tmp_path):
    printed = run(f"{SCHOOLS} {attack}", tmp_path)
    assert not re.search(r"--screen|tie=|personalise|personalising:|tasks? \d", printed)
    assert printed.startswith(f"dmtl: 6 ranks with 5 neighbours each{attack and '; ranks 2 and 4 send negated'}")
    report = read_report(tmp_path)
    assert int(re.search(r"dmtl: (?:all )?(\d) .*ranks ha.* lower error", printed)[1]) == report["improved"]
    first_screen = " ".join(dmtl("report", str(tmp_path)).stdout.split())
    assert f"before that, the mean test RMSE was {format_number(report['unpersonalised_error'])}" in first_screen
    assert dmtl("run", "--resume", str(tmp_path), "--rounds", "7").code == 0
    details = " ".join(dmtl("report", str(tmp_path), "--all").stdout.split())
    for text in ("the graph is complete", "screen is anchored-median:tie=0.0: personalising limits", "--no-personal"):
        assert text in details


def test_a_user_who_asks_for_the_automatic_screen_is_told_its_name_and_its_last_step(tmp_path):
    printed = run(f"{SCHOOLS} --screen auto", tmp_path)
    assert "its screen is anchored-median\n" in printed
    assert "anchored-median:tie=0.0" in dmtl("report", str(tmp_path), "--all").stdout
    assert "--no-personalise" in printed


@pytest.mark.parametrize(
    ("options", "line"),
    [
        ("--topology star", "4 ranks with 1 to 3 neighbours each"),
        ("--topology pull", "4 ranks whose neighbours change from round to round"),
        ("--byzantine 1, --attack sign-flip:10", "4 ranks with 3 neighbours each; rank 1 uses the attack 'sign-flip'"),
    ],
)
def test_the_first_line_has_the_neighbours_and_the_attackers(options, line, tmp_path):
    printed = run(f"--ranks 4 --algorithm diffusion --rounds 2 --no-twin {options}", tmp_path)
    assert printed.startswith(f"dmtl: {line}\n")


def test_the_lines_of_a_run_that_loses_end_with_their_figures(tmp_path):
    printed = run("--ranks 6 --algorithm diffusion:0.001 --rounds 10 --stream 2", tmp_path)
    assert len(re.findall(r"^dmtl: (mean test|learning alone).*: [\d.]+$", printed, re.MULTILINE)) == 2
    assert re.search(r"^dmtl: mean online error.* alone$", printed, re.MULTILINE)
    assert "this run is worse than alone" in printed


def judge(influences):
    ranks = [RankWeight(rank, str(rank + 1), False, 1.0, "", influence) for rank, influence in enumerate(influences)]
    ranks.append(RankWeight(len(ranks), str(len(ranks) + 1), True, 0.5, ""))
    threat = Threat("push", "", "", "a bound", False, {entry.rank: [len(ranks) - 1] for entry in ranks})
    return judge_attack(threat, "median", tuple(ranks), {}, {})


def regress(error, twin_error):
    return Influence(1.0, "test_rmse", error, twin_error, 1.0, 100, twin="honest")


def classify(loss, twin_loss, rate, twin_rate):
    return Influence(1.0, "test_loss", loss, twin_loss, 0.01, 100, (rate, twin_rate), twin="honest")


@pytest.mark.parametrize(
    ("influences", "harm", "outcome"),
    [
        ([regress(1, 2), regress(0.4, 0.1)], "harmful", "hurt rank 1 most, from 0.100 to 0.400"),
        ([regress(1, 2), regress(0.25, 0.1)], "uncertain", "may have hurt rank 1, from 0.100 to 0.250"),
        ([regress(2, 2), regress(0.4, 0.1)], "harmful", "did harm, most to rank 1, from 0.100 to 0.400"),
        (
            [classify(1, 1, 0.1, 0.2), classify(5, 1, 0.1, 0.3)],
            "harmful",
            "raised the loss, but not clearly the error rate; it hurt rank 1 most, from 1.00 to 5.00 in test loss",
        ),
    ],
)
def test_the_victim_is_named_by_rank_and_a_run_that_beats_its_twin_is_not_called_harmed(influences, harm, outcome):
    defence = judge(influences)
    assert (defence.harm, defence.outcome) == (harm, f"the attack 'push' {outcome}")


def test_tasks_are_called_by_their_names_unless_these_are_numbers():
    assert name_ranks([0, 2], {0: "west", 2: "east"}) == "west and east"
    assert name_ranks([0, 2], {0: "west", 2: "7"}) == "ranks 0 and 2"
    assert name_ranks(range(5), {}, 3) == "ranks 0, 1, 2 and 2 more"


def test_a_run_with_everything_to_say_has_seven_lines_before_its_folder_and_omits_only_the_log_loss():
    fields = ["online", "error", "alone", "log_loss", "auc", "gains", "absent", "disagreement", "following", "advice"]
    ending = Ending(unconverged="<unconverged>", **{name: f"<{name}>" for name in fields})
    ranks = (RankWeight(0, "", False, 1.0, "", regress(1, 1)),)
    defence = Defence("median", "bounded", "", ranks, "none", outcome="<outcome>", twin="honest", caveats=("<caveat>",))
    lines = list_closing_lines(Path("absent"), ending, defence)
    assert len(lines) == 7
    assert lines[:5] == ["<online>", "<error>", "<alone>", "without attack: 1.00", "<auc>"]
    assert {*re.findall("<(.*?)>", " ".join(lines))} == {*fields, "unconverged", "outcome", "caveat"} - {"log_loss"}
