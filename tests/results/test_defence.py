"""The table of the defence names what has run, and gives the verdict that the models bear out."""

import json
import re

import numpy as np
import pytest

from dmtl import load
from dmtl.results._defence import read_defence
from dmtl.results._defence_table import Defence, RankWeight
from tests.support.commands import dmtl

COMMON = ["--data", "synthetic:rows=30,features=3", "--topology", "complete", "--ranks", "8", "--byzantine", "2,"]
LAPLACIAN = ["--algorithm", "laplacian", "--rounds", "8"]
AUTO = ["--algorithm", "auto"]
FAR = ["--attack", "constant:value=100"]


def run(folder, *options):
    done = dmtl("run", *COMMON, *options, "--out", str(folder))
    assert done.code == 0, done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("options", "screen", "verdict"),
    [
        ([*LAPLACIAN, *FAR], "average", "undefended"),
        ([*LAPLACIAN, *FAR, "--screen", "median"], "median", "stopped"),
        ([*LAPLACIAN, "--attack", "alie", "--screen", "median"], "median", "bounded"),
        (
            [*LAPLACIAN, *FAR, "--screen", "trimmed-mean:b=1", "--byzantine", "3", "--force"],
            "trimmed-mean",
            "not bounded",
        ),
        ([*LAPLACIAN, "--attack", "nan"], "average", "stopped"),
        ([*LAPLACIAN, "--attack", "silent"], "average", "no way to act"),
        (["--algorithm", "trace-norm", "--rounds", "8", "--attack", "sign-flip"], "none", "undefended"),
        (["--algorithm", "bounded-pull", "--rounds", "8", *FAR], "built-in", "stopped"),
        (["--algorithm", "local", *FAR], "none", "no way to act"),
        ([*AUTO, *FAR], "built-in", "no way to act"),
        ([*AUTO, "--attack", "forge"], "built-in", "bounded"),
        ([*AUTO, "--attack", "forge", "--byzantine", "50%"], "built-in", "not bounded"),
        (["--algorithm", "mixed-model:robust=false", "--attack", "forge"], "none", "undefended"),
    ],
)
def test_terminal_report_and_json_have_the_same_verdict_and_table(options, screen, verdict, tmp_path):
    printed = run(tmp_path, *options)
    defence = read_defence(tmp_path)
    assert (defence.screen, defence.verdict) == (screen, verdict)
    assert f"screen {screen}\n" in printed
    assert f"{defence.sentence}.\n{defence.format_table()}" in printed
    assert defence.format_table() in dmtl("report", str(tmp_path)).stdout
    stored = json.loads(dmtl("report", str(tmp_path), "--json").stdout)["runs"][0]["defence"]
    assert (stored["verdict"], [one["rank"] for one in stored["ranks"]]) == (verdict, list(range(8)))


def test_an_attack_without_a_way_to_act_is_announced_and_equals_silence(tmp_path):
    printed = run(tmp_path / "attacked", *AUTO, *FAR)
    assert printed.index("warning: the attack has no way to act") < printed.index("mean test")
    assert "warning: the attack" not in run(tmp_path / "silent", *AUTO, "--attack", "silent")
    attacked, silent = (np.delete(np.asarray(load(tmp_path / name).models), 2, 0) for name in ("attacked", "silent"))
    np.testing.assert_array_equal(attacked, silent)


def test_an_attack_on_summaries_has_no_way_to_act_on_messages(tmp_path):
    printed = run(tmp_path, *LAPLACIAN, "--attack", "tests.attacks.test_summary_attack:Shift")
    assert "warning: the attack has no way to act" in printed
    assert read_defence(tmp_path).verdict == "no way to act"


def test_an_attack_that_is_rejected_only_in_the_last_rounds_does_not_count_as_stopped(tmp_path):
    run(tmp_path, *LAPLACIAN, "--screen", "median", "--attack", "sleeper:t0=4,inner=(constant:value=100)")
    assert read_defence(tmp_path).verdict == "bounded"


def test_the_table_of_thousands_of_ranks_is_short_and_begins_with_the_most_trusted_attacker():
    ranks = tuple(RankWeight(rank, f"t{rank}", rank % 5 == 0, rank / 5000, "") for rank in range(5000))
    table = Defence("median", "bounded", "", ranks).format_table().splitlines()
    assert len(table) == 17
    assert re.match(r" +49\d\d .* Byzantine +1.00", table[1])
    assert "3,993 others" in table[-1]


def test_a_run_without_logged_rounds_claims_nothing(tmp_path):
    run(tmp_path, *LAPLACIAN, *FAR, "--screen", "median")
    for path in tmp_path.glob("*.jsonl"):
        path.write_text("".join(line for line in path.read_text().splitlines(True) if '"event": "round"' not in line))
    assert read_defence(tmp_path).verdict == "unknown"
