"""The last lines of ``dmtl run``: what came out, beside what each rank reaches alone."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from dmtl.algorithms.auto.median_pull.record import Obstacle
from dmtl.results.scores.defence_table import Defence
from dmtl.results.scores.following import describe_following
from dmtl.results.scores.formatting import format_number
from dmtl.results.verdict.closing import list_closing_lines
from dmtl.results.verdict.ending import Ending
from tests.support.commands import dmtl

DATA = ("--data", "synthetic:rows=40", "--ranks", "6", "--rounds", "20")


def outcomes(name):
    (run,) = json.loads(dmtl("report", name, "--json").stdout)["runs"]
    return run["outcomes"]


def mean(name, ranks):
    errors = [outcome["error"] for outcome in outcomes(name) if outcome["rank"] in ranks]
    return format_number(sum(errors) / len(errors))


def test_a_run_ends_with_the_error_of_the_honest_ranks_and_of_each_alone(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    attack = ("--topology", "complete", "--screen", "median", "--byzantine", "1", "--attack", "sign-flip")
    first = dmtl("run", *DATA, *attack, "--out", "first").stderr
    honest = {outcome["rank"] for outcome in outcomes("first") if not outcome["byzantine"]}
    assert len(honest) == 5
    assert f"dmtl: mean test RMSE of 5 honest ranks: {mean('first', honest)}\n" in first
    assert first.endswith("dmtl: results are in first; see: dmtl report first\n")

    other = dmtl("run", *DATA, "--seed", "1", "--algorithm", "local", "--out", "a").stderr  # on other test rows
    alone = dmtl("run", *DATA, "--algorithm", "local", "--out", "alone").stderr
    assert f"mean test RMSE of 6 ranks, each alone: {mean('alone', range(6))}\n" in alone
    again = dmtl("run", *DATA, *attack, "--no-baseline", "--out", "again").stderr
    assert f"5 honest ranks: {mean('first', honest)}; each alone: {mean('alone', honest)} (alone); a fairer" in again
    assert mean("a", honest) != mean("alone", honest)
    assert "each alone" in other


def test_a_run_without_test_rows_says_where_its_results_are(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lines = dmtl("run", *DATA, "--test", "0", "--out", "run").stderr.splitlines()
    assert not [line for line in lines if "mean" in line]
    assert lines[-1] == "dmtl: results are in run; see: dmtl report run"


def test_a_run_that_makes_the_models_worse_says_so_at_its_end_and_in_its_report(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    attack = (
        "--algorithm",
        "diffusion",
        "--topology",
        "complete",
        "--byzantine",
        "1",
        "--attack",
        "gaussian:sigma=100",
    )
    printed = dmtl("run", *DATA, *attack, "--out", "open").stderr
    (run,) = json.loads(dmtl("report", "open", "--json").stdout)["runs"]
    losses = run["series"]["loss"]
    rise = f"the mean training loss rose from {losses[0]:.3g} to {losses[-1]:.3g}"
    assert re.search(r"did harm, most to rank \d, from \S+ to \S+\ndmtl: Try --screen auto.\n", printed)
    assert "warning" not in printed  # The verdict has said it.
    unmeasured = " ".join(dmtl("run", *DATA, *attack, "--no-twin", "--out", "unmeasured").stderr.split())
    assert f"dmtl: warning: {rise}" in unmeasured
    assert unmeasured.count("Try") == 1
    report = dmtl("report", "open").stderr
    assert rise in report
    assert "more --rounds" not in report
    assert "rose" not in dmtl("run", *DATA, *attack, "--screen", "median", "--out", "screened").stderr


def read_figure(printed, label):
    (figure,) = re.findall(rf"{label}[^:]*: ([\d.]*\d)", printed)
    return float(figure)


@pytest.mark.parametrize("loss", ["least-squares", "logistic", "hinge", "poisson"])
def test_the_figure_of_the_twin_is_the_headline_of_that_run(loss, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    y = rng.integers(2, size=300)
    np.savez("rows.npz", X=rng.normal(size=(300, 3)) + y[:, None], y=y, task=np.arange(300) % 5)
    options = ("--data", "rows.npz", "--loss", loss, "--algorithm", "diffusion:step_size=0.05", "--rounds", "10")
    attacked, silent, beside_silence = (
        dmtl(
            "run", *options, "--byzantine", "1", "--attack", attack, "--set", f"twin={twin}", "--out", attack + twin
        ).stderr
        for attack, twin in (("gaussian", "true"), ("silent", "true"), ("gaussian", "silent"))
    )
    assert read_figure(beside_silence, "attackers silent") == read_figure(silent, "mean test")
    behaved = ("--byzantine", "1", "--attack", "sleeper:t0=99", "--set", "truthful_scales=true")
    honest_error = read_figure(dmtl("run", *options, *behaved).stderr, "mean test")
    assert read_figure(attacked, "without attack") == read_figure(silent, "without attack") == honest_error


def test_the_bare_run_gains_and_needs_no_advice(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    bare = dmtl("run").stderr
    assert read_figure(bare, "mean test") < 0.95 * read_figure(bare, "learning alone")
    assert "Try" not in bare


def test_one_common_model_says_why_it_loses_and_its_advice_gains(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    common = dmtl("run", "--algorithm", "diffusion", "--topology", "ring").stderr
    assert "fits one model to 3 clusters" in common
    advised = dmtl("run", *re.search(r"Try (--\S+ \w+)", common)[1].split()).stderr
    assert read_figure(advised, "mean test") < 0.9 * read_figure(advised, "learning alone")


def test_a_run_without_attackers_says_if_no_message_was_used(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "all ranks learnt alone" in dmtl("run", *DATA, "--link", "drop=0.999999").stderr
    assert "learnt alone" not in dmtl("run", *DATA, "--link", "drop=0.6").stderr
    assert "learnt alone" not in dmtl("run", *DATA, "--link", "drop=0.6", "--eval-every", "20", "--out", "rare").stderr


def test_an_attacked_run_names_the_bound_of_a_cluster_and_counts_its_lone_ranks_once():
    follower = {"followed": 1.0, "obstacle": Obstacle.UNHEARD, "doubted": 0, "cluster_rounds": 3}
    lone_ranks = [{"followed": 0, "obstacle": kind, "doubted": 0} for kind in (Obstacle.UNRELATED, Obstacle.OUTVOTED)]
    assert describe_following((rank.get for rank in lone_ranks), is_attacked=True)[0].endswith("; 2 stayed alone")
    following, _ = describe_following([follower.get], is_attacked=True)
    assert "one attacker among six neighbours" in following
    assert following in list_closing_lines(
        Path("absent"), Ending(following=following), Defence("built-in", "bounded", "", ())
    )


def test_an_attacked_run_says_what_the_automatic_screen_costs_fedem(tmp_path):
    options = "--data mixture:features=3 --ranks 4 --topology complete --algorithm fedem --screen auto --rounds 2"
    printed = dmtl("run", *options.split(), "--byzantine", "1", "--no-twin", "--out", str(tmp_path)).stderr
    assert "'cs-plus'" in printed
    assert "the chosen screen is" not in printed
