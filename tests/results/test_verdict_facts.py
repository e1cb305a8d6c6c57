"""A verdict says only what the run has shown, and a run has one answer on its guarantee."""

import re
from dataclasses import dataclass

import numpy as np
import pytest

import dmtl
from dmtl.core.types import Needs
from dmtl.inputs.kinds import BEYOND_GUARANTEE, find_kind
from dmtl.results.scores.defence_table import Influence, RankWeight
from dmtl.results.scores.formatting import format_number
from dmtl.results.verdict.verdict import Threat, judge_attack
from dmtl.settings.registry import find_component, list_component_names
from tests.runtime.test_screen_watch import Pull, State
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

SMALL = {"data": "synthetic:clusters=1,rows=30,features=3", "ranks": 5, "byzantine": [2]}


def simulate(**settings):
    return dmtl.simulate(
        "complete", **SMALL | {"algorithm": "laplacian:strength=1", "screen": "median", "rounds": 5} | settings
    )


def plan(**settings):
    return dmtl.plan(dmtl.load(SMALL | {"topology": "complete", "screen": "median", "rounds": 5} | settings))


@pytest.mark.parametrize(
    ("is_late", "honest_weight", "error", "alone", "verdict", "ending"),
    [
        (True, 1, 0.9, 2.0, "no way to act", "it never began"),
        (False, 0, 1.0, 2.0, "no way to act", "honest messages went unused too"),
        (False, 0, 3.0, 2.0, "harmful", "did harm, most to rank 0, from 1.00 to 3.00"),
        (False, 1, 1.0, 2.0, "stopped", "the median screen"),
        (False, 1, 1.0, 0.9, "stopped", "but even silence leaves no gain"),
        (False, 1, 0.98, 2.0, "bounded", "no more harm than silence"),
        (False, 1, 0.98, None, "bounded", "no more harm than silence"),
        (False, 1, 1.02, 1.01, "bounded", "but even silence leaves little gain"),
        (False, 1, 0.9, 1.01, "bounded", "no more harm than silence"),
        (False, 1, 1.05, 2.0, "bounded", "by 5 %"),
        (False, 1, 1.05, 1.06, "bounded", "and left little gain"),
        (False, 1, 1.05, 1.04, "bounded", "and left no gain"),
    ],
)
def test_four_facts_decide_the_verdict(is_late, honest_weight, error, alone, verdict, ending):
    influence = Influence(abs(error - 1), "test_rmse", error, 1.0, test_rows=100)
    ranks = RankWeight(0, "", False, honest_weight, "", influence), RankWeight(1, "", True, 0.5, "")
    threat = Threat("push", "", "", "a bound", False, {0: [1]}, is_late)
    defence = judge_attack(threat, "median", ranks, {0: {"test_rmse": alone}}, {})
    assert defence.verdict == verdict
    assert defence.outcome.endswith(ending)


@pytest.mark.parametrize(
    ("weight", "error", "facts", "verdict", "outcome"),
    [
        (0.5, 1.0, {}, "bounded", "did not raise the mean error"),
        (0.5, 1.05, {}, "bounded", "raised the mean error by 5 %"),
        (0.5, 3.0, {}, "harmful", "did harm, most to rank 0, from 1.00 to 3.00"),
        (1e-9, 1.0, {}, "bounded", "did not raise the mean error"),
        (0, 1.0, {}, "stopped", "was stopped; no logged round used a false message"),
        (
            0,
            1.05,
            {},
            "stopped",
            "was stopped; no logged round used a false message, but the attackers' rows are missing",
        ),
        (
            0,
            3.0,
            {},
            "harmful",
            "did harm, most to rank 0, from 1.00 to 3.00; no logged round used a false message, but the attackers' "
            "rows are missing",
        ),
        (0, 1.0, {"has_few_logs": True}, "bounded", "did not raise the mean error"),
        (0, 1.0, {"is_relayed": True}, "bounded", "did not raise the mean error"),
        (0, 1.0, {"is_silence": True}, "bounded", "did not raise the mean error; no false message was sent"),
        (0.5, 1.05, {"powerless": "it is silence"}, "no way to act", "had no way to act, and tested no defence"),
        (0.5, 1.05, {"powerless": "it is silence", "has_poison": True}, "bounded", "raised the mean error by 5 %"),
        (0.5, 3.0, {"powerless": "it is silence"}, "harmful", "did harm, most to rank 0, from 1.00 to 3.00"),
    ],
)
def test_beside_an_honest_twin_the_error_and_the_use_of_messages_decide(weight, error, facts, verdict, outcome):
    influence = Influence(0.5, "test_rmse", error, 1.0, test_rows=100, twin="honest")
    ranks = RankWeight(0, "", False, 1.0, "", influence), RankWeight(1, "", True, weight, "")
    threat = Threat("push", "", "", "a bound", False, {0: [1]})._replace(**facts)
    defence = judge_attack(threat, "median", ranks, {}, {})
    assert (defence.verdict, defence.outcome, defence.twin) == (verdict, f"the attack 'push' {outcome}", "honest")
    assert defence.rejected == (weight == 0 and not facts.keys() & {"has_few_logs", "is_relayed"})


@pytest.mark.parametrize("errors", [(1.5, 1.5, 1.5), (3.5, 1.0, 1.0)])
def test_a_powerless_attack_is_harmful_also_if_its_harm_does_not_double_the_mean_error(errors):
    influences = [Influence(0.5, "test_rmse", error, 1.0, 0.01, 100, twin="honest") for error in errors]
    ranks = [RankWeight(rank, "", False, 1.0, "", influence) for rank, influence in enumerate(influences)]
    threat = Threat("push", "", "it is silence", "a bound", False, {rank: [3] for rank in range(3)})
    defence = judge_attack(threat, "median", (*ranks, RankWeight(3, "", True, 0.5, "")), {}, {})
    assert (defence.verdict, defence.harm) == ("harmful", "harmful")


@pytest.mark.parametrize("powerless", ["", "it is silence"])
def test_an_error_rate_that_doubles_on_few_rows_is_said_to_have_doubled(powerless):
    influence = Influence(0.5, "test_loss", 1.0, 1.0, 0.1, 30, (2 / 30, 1 / 30), twin="honest")
    ranks = RankWeight(0, "", False, 1.0, "", influence), RankWeight(1, "", True, 0.5, "")
    defence = judge_attack(Threat("push", "", powerless, "a bound", False, {0: [1]}), "median", ranks, {}, {})
    assert defence.harm == "uncertain"
    assert defence.outcome == "the attack 'push' at least doubled the mean error, on few test rows"


@pytest.mark.parametrize("name", list_component_names("attack"))
def test_no_attack_earns_praise_for_a_defence_that_shares_nothing(name):
    attack = {"name": name, **find_component("attack", name).example}
    deaf = simulate(attack=attack, algorithm="resilient-mtl:warm_up=100", screen="average")
    assert deaf.defence.verdict == "no way to act"
    result = simulate(attack=attack)
    if result.defence.verdict != "no way to act" and result.defence.harm == "none":
        table = result.summary().query("not byzantine")
        silent_error = sum(entry.influence.silent_error for entry in result.defence.ranks if entry.influence)
        has_gain = 1.02 * max(table.test_rmse.sum(), silent_error) < table.alone.sum()
        assert (" gain" in result.defence.outcome) != has_gain


@pytest.mark.parametrize("attack", ["sleeper:t0={}", "dual:inner=(sleeper:t0={})"])
@pytest.mark.parametrize("first_round", [4, 5])
def test_an_attack_never_began_exactly_if_it_changed_no_model(attack, first_round):
    result = simulate(attack=attack.format(first_round))
    is_unchanged = np.array_equal(result.models, simulate(attack=attack.format(99)).models)
    assert is_unchanged == (first_round == 5) == ("never began" in result.defence.sentence)
    assert is_unchanged == any("the attack begins" in text for text in result.warnings)
    assert "without attack: " in repr(result)


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize("first_round", [5, 6])
def test_an_attack_misses_a_stream_exactly_if_it_changed_no_honest_model(first_round, has_files, tmp_path):
    settings = {"algorithm": "diffusion:step_size=0.05", "screen": "average", "stream": 4, "rounds": 12}
    files = {"out": tmp_path / "run"} if has_files else {}
    result = simulate(attack=f"sleeper:t0={first_round}", **settings, **files)
    is_unchanged = np.array_equal(result.models[:2], simulate(attack="sleeper:t0=99", **settings).models[:2])
    assert is_unchanged == (first_round == 6) == ("after the last row" in result.defence.sentence)
    assert is_unchanged == (result.defence.verdict == "no way to act")


def write_streams(folder, last_rows=20):
    """Return the settings of five streams, of which the first four end after 20 rounds."""
    rng = np.random.default_rng(0)
    for site, rows in enumerate([20, 20, 20, 20, last_rows]):
        x = rng.normal(size=(rows, 3))
        np.savez(folder / f"{site}.npz", x=x, y=x.sum(axis=1) + rng.normal(size=rows))
    settings = {"data": f"{folder},min_count=1", "test": 0.0, "standardise": "none", "stream": 1}
    return settings | {"algorithm": "diffusion:step_size=0.05", "screen": "average", "rounds": 40}


def test_an_attack_reaches_the_stream_of_a_slow_rank(tmp_path):
    settings = write_streams(tmp_path) | {"transport": "simulated-async", "slow": "0:4x"}
    result, unattacked = (simulate(attack=f"sleeper:t0={first_round}", **settings) for first_round in (30, 999))
    assert not np.array_equal(result.models[0], unattacked.models[0])
    assert result.defence.verdict != "no way to act"


@pytest.mark.parametrize("twin", [True, "silent", False])
@pytest.mark.parametrize("first_round", [24, 25])
def test_an_attack_misses_a_late_stream_exactly_if_it_changed_no_honest_model(first_round, twin, tmp_path):
    settings = write_streams(tmp_path, last_rows=25) | {"join": "4@10", "twin": twin}
    result, unattacked = (simulate(attack=f"sleeper:t0={t0}", **settings) for t0 in (first_round, 999))
    is_unchanged = np.array_equal(result.models[4], unattacked.models[4])
    assert is_unchanged == (first_round == 25) == (result.defence.verdict == "no way to act")


def test_an_attack_that_a_screen_keeps_out_of_a_late_stream_has_tested_it(tmp_path):
    settings = write_streams(tmp_path, last_rows=40) | {"join": "4@10", "screen": "krum"}
    result, unattacked = (simulate(attack=f"sleeper:t0={first_round}", **settings) for first_round in (30, 999))
    assert np.array_equal(result.models[[0, 4]], unattacked.models[[0, 4]])
    assert result.defence.verdict != "no way to act"


@pytest.mark.parametrize(("setting", "text"), [("splits", "0-1|2-4@{}-20"), ("join", "3@{}")])
def test_a_split_or_join_after_the_last_round_is_announced(setting, text):
    for round in (4, 5):
        value = [text.format(round)] if setting == "splits" else text.format(round)
        assert any("the last round is 4" in warning for warning in plan(**{setting: value}).warnings) == (round == 5)


def test_a_continued_run_counts_its_earlier_rounds(tmp_path):
    tasks = [plan().node(rank).task for rank in range(5)]
    settings = {"byzantine": {2: "sleeper:t0=6"}, "rounds": 5}
    first = dmtl.simulate("complete", tasks, "laplacian", **settings)
    second = dmtl.simulate("complete", tasks, "laplacian", states=first.states, **settings)
    assert ["attack begins" in str(result.warnings) for result in (first, second)] == [True, False]
    simulate(attack="sleeper:t0=6,inner=nan", out=str(tmp_path))
    assert commands.dmtl("run", f"--resume={tmp_path}", "--rounds=7").code == 0
    whole = simulate(attack="sleeper:t0=6,inner=nan", rounds=7)
    assert dmtl.load(tmp_path).defence.outcome == whole.defence.outcome


@dataclass(frozen=True)
class Mixing(Pull):
    raw_share: float = 0.0
    _amplifies = False

    def step(self, state, inbox, mix, task, view):
        return State(mix() + self.raw_share * (inbox.messages[0, 0] - state.x) - 0.02 * task.grad(state.x))


@dataclass(frozen=True)
class Declared(Mixing):
    needs = Needs.EDGEWISE
    _amplifies = False


@pytest.mark.parametrize("method", [Mixing(), Mixing(raw_share=0.1), Pull(asks_in=0), Declared()], ids=repr)
def test_only_a_method_that_uses_nothing_but_the_aggregate_has_the_guarantee_of_its_screen(method):
    assert bool(plan(algorithm=method).guarantee) == (method == Mixing())


@pytest.mark.parametrize(
    ("settings", "has_guarantee"),
    [
        ({"ranks": 8, "topology": "erdos-renyi:p=0.6", "byzantine": [6], "screen": "trimmed-mean"}, True),
        ({"topology": "ring", "screen": "trimmed-mean:b=1"}, False),
        ({"screen": "smea:f=6", "ranks": 20, "personalise": True, "force": True}, False),
    ],
)
def test_warnings_and_guarantee_agree(settings, has_guarantee):
    run = plan(algorithm="diffusion", **settings)
    assert run.warnings
    assert bool(run.guarantee) == has_guarantee != bool(BEYOND_GUARANTEE.intersection(map(find_kind, run.warnings)))


@pytest.mark.parametrize("data", [SMALL["data"], "digits"])
def test_a_stream_is_judged_by_its_online_error_beside_those_of_its_twin_and_learning_alone(data, tmp_path):
    settings = {"data": data, "stream": 4, "attack": "constant:value=9", "truthful_scales": True}
    settings["algorithm"] = "laplacian:step_size=0.05"
    result = simulate(**settings, screen="average", out=str(tmp_path))
    twin = simulate(**settings | {"attack": "sleeper:t0=99"}, screen="average")
    alone = simulate(**settings | {"algorithm": "local:best=true"}, screen="average")
    errors = [np.delete(run.history["online_error"][-1], 2) for run in (result, alone, twin)]
    table = result.summary().query("not byzantine")
    np.testing.assert_allclose([table.online_error, table.alone_online_error], errors[:2])
    np.testing.assert_allclose(np.delete(result.history["alone_online_error"][-1], 2), errors[1])
    error, alone_error, twin_error = (format_number(values.mean()) for values in errors)
    assert re.search(f"online error.*: {error}; {alone_error} alone.*; {twin_error} without attack", repr(result))
    assert result.defence.ranks[0].influence.online.twin == "honest"
    unit = "error rate" if data == "digits" else "MSE"
    assert f"mean online error ({unit}) is {error}, and {twin_error} without attack" in result.defence.sentence
    comparison = f"online error ({unit}) is {error}, against {alone_error} alone"
    assert comparison in " ".join(commands.dmtl("report", str(tmp_path)).stdout.split())
    longer = commands.dmtl("run", f"--resume={tmp_path}", "--rounds=6").stderr
    assert f"{alone_error} alone" not in re.search("online error.*", longer)[0], "that baseline has seen fewer rows"


def test_auto_keeps_its_own_record_of_learning_alone_on_a_longer_stream(tmp_path):
    settings = {"algorithm": "auto", "stream": 1, "attack": "nan"}
    simulate(**settings, rounds=2, out=str(tmp_path))
    whole = simulate(**settings, rounds=3)
    errors = np.delete(whole.history["alone_online_error"][1:], 2, axis=1).mean(axis=1)
    assert np.isfinite(errors).all()
    assert f"; {format_number(errors[-1])} alone" in commands.dmtl("run", f"--resume={tmp_path}", "--rounds=3").stderr
    assert dmtl.load(tmp_path).defence.outcome == whole.defence.outcome
