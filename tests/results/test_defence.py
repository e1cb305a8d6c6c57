"""The table of the defence names what has run, and gives the verdict that the models bear out."""

import json
import pickle
import re
import shutil
from dataclasses import dataclass

import numpy as np
import pandas as pd
import pytest

from dmtl import Attack, Config, fit, load, plan, simulate
from dmtl.attacks.silent import Silent
from dmtl.results.scores.defence_table import Defence, RankWeight
from dmtl.results.verdict.defence import read_defence
from tests.support.commands import dmtl

COMMON = ["--data", "synthetic:rows=30,features=3", "--topology", "complete", "--ranks", "8", "--byzantine", "2,"]
LAPLACIAN = ["--algorithm", "laplacian:strength=1", "--rounds", "8"]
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
        ([*LAPLACIAN, *FAR, "--screen", "median"], "median", "bounded"),
        ([*LAPLACIAN, *FAR, "--screen", "gate-cap-anchor"], "gate-cap-anchor", "stopped"),
        (
            [*LAPLACIAN, *FAR, "--screen", "trimmed-mean:b=1", "--byzantine", "3", "--force"],
            "trimmed-mean",
            "not bounded",
        ),
        ([*LAPLACIAN, "--attack", "nan"], "average", "no way to act"),
        (["--algorithm", "laplacian:strength=1e-6", "--rounds", "8", "--attack", "sign-flip"], "average", "undefended"),
        ([*LAPLACIAN, "--attack", "silent"], "average", "no way to act"),
        (["--algorithm", "trace-norm", "--rounds", "8", "--attack", "sign-flip"], "none", "undefended"),
        (["--algorithm", "bounded-pull", "--rounds", "8", *FAR], "built-in", "not bounded"),
        ([*LAPLACIAN, *FAR, "--screen", "median", "--byzantine", "2,4,6"], "median", "harmful"),
        (["--algorithm", "local", *FAR], "none", "no way to act"),
        ([*AUTO, "--attack", "extreme"], "built-in", "no way to act"),
        ([*AUTO, "--attack", "forge"], "built-in", "bounded"),
        ([*AUTO, "--attack", "forge", "--byzantine", "50%"], "built-in", "not bounded"),
        (["--algorithm", "mixed-model:robust=false", "--attack", "forge"], "none", "undefended"),
    ],
)
def test_terminal_report_and_json_have_the_same_verdict_and_table(options, screen, verdict, tmp_path):
    printed = run(tmp_path, *options, "--set", "twin=silent")
    defence = read_defence(tmp_path)
    assert load(tmp_path).defence == defence
    assert (defence.screen, defence.verdict) == (screen, verdict)
    unnamed_screens = {"average": "no screen", "none": "no screen", "built-in": "a screen of its own"}
    assert unnamed_screens.get(screen, f"its screen is {screen}") + "\n" in printed
    ending = printed[printed.index("dmtl: mean test") :]
    assert max(len(line) for line in ending.splitlines() if str(tmp_path) not in line) <= 100
    report = dmtl("report", str(tmp_path)).stdout
    assert defence.outcome in " ".join(ending.split())
    for clause in (defence.outcome, defence.guarantee):
        assert clause in defence.sentence
        assert clause in " ".join(report.split())
    assert ("it could not get past" in ending) == (verdict == "stopped")
    assert ("- guarantee: " in report) == (verdict in ("stopped", "bounded", "harmful"))
    reasons = re.findall("not bounded|beyond the guarantee|has no defence|believes every", printed)
    assert len(reasons) == (verdict in ("undefended", "not bounded") or "nan" in options)
    assert defence.format_table() in report
    stored = json.loads(dmtl("report", str(tmp_path), "--json").stdout)["runs"][0]["defence"]
    assert (stored["verdict"], [one["rank"] for one in stored["ranks"]]) == (verdict, list(range(8)))


@pytest.mark.parametrize(
    ("options", "verdict", "outcome"),
    [
        ([*LAPLACIAN, *FAR], "undefended", "did harm"),
        ([*LAPLACIAN, *FAR, "--screen", "gate-cap-anchor"], "stopped", "no logged round used a false message"),
        ([*LAPLACIAN, "--attack", "silent", "--screen", "median"], "bounded", "no false message was sent"),
        ([*LAPLACIAN, "--attack", "silent", "--screen", "median", "--no-twin"], "unknown", "was not measured"),
        ([*LAPLACIAN, "--attack", "nan"], "no way to act", "its messages were invalid"),
        ([*AUTO, "--attack", "extreme"], "no way to act", "tested no defence"),
    ],
)
def test_terminal_and_json_compare_with_the_run_without_attack(options, verdict, outcome, tmp_path):
    printed = " ".join(run(tmp_path, *options).split())
    stored = json.loads(dmtl("report", str(tmp_path), "--json").stdout)["runs"][0]["defence"]
    is_measured = verdict != "unknown"
    assert (stored["verdict"], stored["twin"]) == (verdict, "honest" * is_measured)
    assert outcome in stored["outcome"]
    assert stored["outcome"] in printed
    assert ("dmtl: without attack: " in printed) == is_measured
    assert "attackers silent" not in printed


def test_a_step_size_that_ruins_the_twin_too_is_not_blamed_on_the_screen(tmp_path):
    options = ["--lr", "1.7", "--rounds", "30", "--attack", "gaussian:1000", "--screen", "median", "--byzantine", "2"]
    options += ["--set", "truthful_scales=false"]  # With the true ones, the models grow until the noise looks honest.
    printed = " ".join(run(tmp_path, *options, "--data", "synthetic:rows=20,features=3", "--ranks", "6").split())
    assert "worse than untrained ones. Lower the step size" in printed
    assert "--screen auto" not in printed


def test_an_attack_is_called_rejected_only_if_nothing_of_it_was_used(tmp_path):
    noise = [*LAPLACIAN, "--attack", "gaussian:1e6", "--screen"]
    assert re.search("no logged round used", run(tmp_path / "chosen", *noise, "krum:f=1"))
    assert not re.search(
        "no logged round used|was stopped", run(tmp_path / "clipped", *noise, "centred-clipping:tau=1")
    )
    assert read_defence(tmp_path / "chosen").ranks[2].weight == 0
    assert 0 < read_defence(tmp_path / "clipped").ranks[2].weight < 1e-5


def test_the_screens_reasons_explain_only_low_weights(tmp_path):
    run(tmp_path, *LAPLACIAN, *FAR, "--screen", "trimmed-mean:b=2")
    ranks = sorted(read_defence(tmp_path).ranks, key=lambda one: one.weight)
    assert ranks[0].reason == "its values were among the most extreme"
    assert ranks[4].reason == "used about as much as a typical honest rank"
    assert all(one.reason.startswith("used ") for one in ranks[4:])


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("width", [1e-9, 10])
def test_ranks_are_said_to_have_learnt_alone_exactly_if_no_neighbour_has_affected_them(width):
    tasks = make_tasks(6)
    settings = {"screen": f"balance:gamma={width}", "byzantine": {4: "constant:value=1e6"}, "rounds": 8}
    one, other = (simulate("complete", [*tasks[:3], last, tasks[4]], "diffusion", **settings) for last in tasks[3::2])
    is_alone = np.array_equal(one.models[:3], other.models[:3])
    assert is_alone == (width < 1)
    assert ("all honest ranks learnt alone" in one.defence.sentence) == is_alone


def test_an_attack_without_a_way_to_act_is_announced_and_equals_silence(tmp_path):
    printed = run(tmp_path / "attacked", *AUTO, "--attack", "nan")
    assert printed.index("is at most silence") < printed.index("mean test") < printed.index("had no way to act")
    assert "at most silence" not in run(tmp_path / "silent", *AUTO, "--attack", "silent")
    attacked, silent = (np.delete(np.asarray(load(tmp_path / name).models), 2, 0) for name in ("attacked", "silent"))
    np.testing.assert_array_equal(attacked, silent)


def test_an_attack_on_summaries_has_no_way_to_act_on_messages(tmp_path):
    printed = run(tmp_path, *LAPLACIAN, "--attack", "tests.attacks.test_summary_attack:Shift")
    assert "warning: the attack has no way to act: the attack forges summaries, and this method sends none" in printed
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


def test_a_run_that_has_not_measured_the_influence_is_never_called_stopped(tmp_path):
    """Earlier releases store no influence, and a run that began without its twin has missed some rounds."""
    for name, switch in (("earlier", "--twin"), ("resumed", "--no-twin")):
        run(tmp_path / name, *LAPLACIAN, *FAR, "--screen", "gate-cap-anchor", switch)
    for path in (tmp_path / "earlier").glob("*.jsonl"):
        path.write_text(path.read_text().replace('"influence"', '"other"'))
    resumed = dmtl("run", "--resume", str(tmp_path / "resumed"), "--rounds", "12", "--twin")
    assert (resumed.code, "state of round 8 was not saved" in resumed.stderr) == (0, True)
    for name in ("earlier", "resumed"):
        defence = read_defence(tmp_path / name)
        assert (defence.verdict, defence.ranks[2].weight) == ("unknown", 0)


@dataclass(frozen=True)
class OneBlow(Attack):
    def __call__(self, outbox, inbox, memory, task, view):
        return (np.full_like(outbox, 100.0), ()) if view.round == 1 else Silent()(outbox, inbox, memory, task, view)


def make_tasks(ranks):
    planned = plan(Config(), ranks=ranks)
    return [planned.node(rank).task for rank in range(ranks)]


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_one_message_between_two_evaluations_counts_although_its_effect_has_faded():
    tasks = make_tasks(4)
    attacked, silent = (
        simulate("ring", tasks, "laplacian:strength=1", byzantine={0: attack}, rounds=600, every=600)
        for attack in (OneBlow(), "silent")
    )
    np.testing.assert_allclose(attacked.models[1:], silent.models[1:], atol=1e-4)
    assert attacked.defence.verdict == "not bounded"
    assert "false message" not in attacked.defence.outcome
    assert "no false message was sent" in silent.defence.outcome
    assert pickle.loads(pickle.dumps(attacked)).defence == attacked.defence
    assert simulate("ring", tasks, "laplacian", rounds=2).defence is None


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_two_captured_ranks_among_forty_decide_the_verdict():
    settings = {"screen": "centred-clipping:tau=1", "byzantine": {0: "constant:value=1e6"}, "rounds": 2, "force": True}
    defence = simulate("ring", make_tasks(40), "laplacian:strength=1", **settings).defence
    assert [one.rank for one in defence.ranks[1:] if one.influence.shift > 0.1] == [1, 39]
    assert defence.verdict != "stopped"
    assert re.search(r"rank (1|39), with 1 of 2 neighbours Byzantine", defence.sentence)


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("flooding", ["ranks", "processes"])
def test_a_fit_has_the_verdict_of_its_folder_and_keeps_it_in_a_pickle(flooding, tmp_path):
    rng = np.random.default_rng(0)
    rows = pd.DataFrame({"site": np.repeat(list("abcdefgh"), 12), "x": rng.normal(size=96)})
    rows["y"] = rows["x"] + rng.normal(size=96)
    options = {"algorithm": f"mixed-model:flooding={flooding}", "byzantine": 1, "attack": "forge", "folds": 0}
    defence = fit(rows, "y", "site", **options).defence
    assert sum(one.influence is not None for one in defence.ranks) == 7
    assert fit(rows, "y", "site", out=tmp_path / "fit", **options).defence == defence
    stored = pickle.dumps(load(tmp_path / "fit"))
    shutil.rmtree(tmp_path / "fit")
    assert pickle.loads(stored).defence == defence


def test_a_run_without_a_twin_names_the_setting(tmp_path):
    run(tmp_path, *LAPLACIAN, *FAR, "--screen", "median", "--no-twin")
    report = " ".join(dmtl("report", str(tmp_path)).stdout.split())
    assert "the same run without attack, which --no-twin or twin = false has left out" in report
    assert "synchronous" not in report
