"""For every screen and every method with a defence, the verdict of twin=silent agrees with a run with silent ranks."""

import numpy as np
import pytest
from scipy.stats import ttest_rel

from dmtl import load
from dmtl.planner.plan import plan_for_runner
from dmtl.results.verdict.defence import judge_run
from dmtl.runtime.observers import Observer, TrustLog
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import find_component, list_component_names
from tests.contracts.test_forge import claims_a_defence

ATTACKS = ("nan", "constant:value=1e6", "sign-flip", "sleeper:t0=3,inner=nan")
"""The last one has an effect only in its first rounds."""
HONEST = [0, 1, 3, 4, 5, 6, 7]


class Models(Observer):
    def __init__(self):
        self.rounds = []

    def on_evaluation(self, evaluation):
        self.rounds.append([evaluation.states[rank].x.copy() for rank in HONEST])
        self.errors = [evaluation.numbers[rank]["test_rmse"] for rank in HONEST]
        self.tasks = [evaluation.nodes[rank].task for rank in HONEST]

    def list_row_losses(self):
        return np.concatenate([task.test_losses(x) for task, x in zip(self.tasks, self.rounds[-1], strict=True)])


def check_harm(defence, attacked, silent):
    """A large rise is never harmless, and is in doubt only if it is moderate and scipy's test does not confirm it."""
    ratios = np.divide(attacked.errors, silent.errors)
    mean_ratio = np.mean(attacked.errors) / np.mean(silent.errors)
    assert (defence.harm != "none") == (mean_ratio > 1.1 or ratios.max() > 2), defence.sentence
    if defence.verdict in ("bounded", "harmful"):
        assert (defence.verdict == "harmful") == (defence.harm == "harmful")
    if defence.harm == "uncertain":
        assert mean_ratio < 1.5
        assert ratios.max() < 3
        chance = ttest_rel(attacked.list_row_losses(), silent.list_row_losses(), alternative="greater").pvalue
        assert mean_ratio <= 1.1 or chance > 0.005, defence.sentence


def run(settings, **faults):
    """Return the defence of a run, and its honest models after each round."""
    common = {"data": "synthetic:rows=30,features=3", "topology": "complete", "ranks": 8, "byzantine": [2]}
    common |= {"twin": "silent"}
    plan = plan_for_runner(load({**common, "eval_every": 1, "force": True, **settings, **faults}))
    models = Models()
    trust = TrustLog()
    outcome = Runner(plan, None, [models, trust], progress=False, measures_attack=True).run(judge=False)
    return judge_run(plan, trust.rounds, outcome.influences), models


def check_verdicts(settings, faults):
    """Return the verdict on each fault, after comparing it with the run with a silent rank."""
    _, silent = run(settings, attack="silent")
    quiet = np.array(silent.rounds)
    travelled = np.maximum.accumulate(np.linalg.norm(quiet - quiet[0], axis=2))
    verdicts = []
    for fault in faults:
        defence, attacked = run(settings, **fault)
        distances = np.linalg.norm(attacked.rounds - quiet, axis=2)
        rises = np.divide(attacked.errors, silent.errors) - 1
        is_near = (distances <= 0.01 * travelled).all() and np.abs(rises).max() <= 0.01
        if defence.verdict == "no way to act" and "sleeper" in fault.get("attack", "") and "sealed" in defence.sentence:
            continue  # The rank has sent its true summary before it woke.
        assert (defence.verdict in ("stopped", "no way to act")) == is_near, (fault, defence.sentence)
        if defence.verdict != "no way to act":
            check_harm(defence, attacked, silent)
            assert [defence.ranks[rank].influence.silent_error for rank in HONEST] == silent.errors
        verdicts.append(defence.verdict)
    return verdicts


@pytest.mark.parametrize("name", list_component_names("screen"))
def test_a_screen_has_stopped_an_attack_exactly_if_the_models_are_those_of_silence(name):
    screen = {"name": name, **find_component("screen", name).example}
    settings = {"algorithm": "laplacian:strength=1", "screen": [screen], "rounds": 6}
    verdicts = check_verdicts(settings, [{"attack": attack} for attack in ATTACKS])
    assert verdicts[0] == ("no way to act" if name == "average" else "stopped")


@pytest.mark.parametrize("name", [*filter(claims_a_defence, list_component_names("algorithm"))])
def test_a_method_has_stopped_an_attack_exactly_if_the_models_are_those_of_silence(name):
    settings = {"algorithm": name, "rounds": 6 if name in ("auto", "mixed-model") else 10}
    if name == "network-lasso":  # The twin keeps an estimated strength, whereas a run without poison has another.
        settings["algorithm"] += ":strength=0.1"
    if name == "resilient-mtl":  # It uses none of these messages, so only false scales can move its models.
        settings["truthful_scales"] = False
    faults = [*({"attack": attack} for attack in (*ATTACKS, "forge")), {"poison": "noise-features"}]
    verdicts = check_verdicts(settings, faults)
    assert verdicts[0] in ("stopped", "no way to act")
    assert set(verdicts) - {"stopped", "no way to act"}


def test_a_poisoned_summary_counts_although_the_attack_on_messages_has_no_way_to_act():
    defence, _ = run({"algorithm": "mixed-model:robust=false"}, attack="sleeper:t0=1000", poison="noise-features")
    assert defence.verdict == "undefended"


def test_rejected_finite_messages_are_stopped_and_clipped_ones_are_not():
    faults = [{"attack": "constant:value=1e6"}]
    settings = {"algorithm": "laplacian:strength=1", "rounds": 30}
    assert check_verdicts(settings | {"screen": "gate-cap-anchor"}, faults) == ["stopped"]
    assert check_verdicts(settings | {"screen": "median"}, faults) == ["bounded"]
    for radius, harm in ((1, "none"), (10, "harmful")):
        defence, _ = run(settings | {"screen": f"centred-clipping:tau={radius}"}, **faults[0])
        assert (defence.verdict, defence.harm) == ("not bounded", harm)
