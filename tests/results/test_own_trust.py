"""The trust that a run reports for a user's method that reads single messages."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl
from dmtl.results.scores.message_status import count_status
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.defence import read_defence
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


class State(NamedTuple):
    x: np.ndarray


def is_near(state, messages):
    return 1.0 * (np.linalg.norm(messages[:, 0] - state.x, axis=1) < 5)


@dataclass(frozen=True)
class Near(dmtl.Algorithm[State]):
    needs = dmtl.Needs.SMOOTH | dmtl.Needs.EDGEWISE

    def init(self, x0, task, view):
        return State(x0)

    def step(self, state, inbox, mix, task, view):
        x = np.vstack([state.x, inbox.messages[is_near(state, inbox.messages) > 0, 0]]).mean(axis=0)
        return State(x - task.grad(x) / task.smoothness)


@dataclass(frozen=True)
class NearWithHook(Near):
    def acceptance(self, state, messages):
        return is_near(state, messages)


def attack(method, screen="average"):
    options = {"data": "synthetic:clusters=1,rows=30,features=10", "ranks": 5, "rounds": 20, "screen": screen}
    return dmtl.simulate("complete", algorithm=method, byzantine={4: "gaussian:sigma=100"}, **options).defence


@pytest.mark.parametrize("screen", ["average", "median"])
def test_acceptance_is_the_reported_weight(screen):
    defence = attack(NearWithHook(), screen)
    assert [rank.weight for rank in defence.ranks] == [1, 1, 1, 1, 0]
    assert "invalid" not in defence.sentence


@pytest.mark.parametrize("screen", ["average", "median"])
def test_without_the_hook_the_weight_is_unknown(screen):
    assert {(rank.weight, rank.reason.partition(":")[0]) for rank in attack(Near(), screen).ranks} == {
        (None, "unknown")
    }


@dataclass(frozen=True)
class Undeclared(Near):
    needs = dmtl.Needs.SMOOTH


def test_a_step_that_does_not_declare_how_it_reads_messages_has_unknown_weights_too():
    defence = attack(Undeclared())
    assert {rank.weight for rank in defence.ranks} == {None}
    assert defence.verdict == "not bounded"


class Weighted(NamedTuple):
    x: np.ndarray
    weights: np.ndarray


@dataclass(frozen=True)
class NearWithMetric(Near):
    def init(self, x0, task, view):
        return Weighted(x0, np.ones(len(view.sources)))

    def step(self, state, inbox, mix, task, view):
        return Weighted(super().step(state, inbox, mix, task, view).x, is_near(state, inbox.messages))

    def metrics(self, state, view):
        return {"trust": state.weights}


@pytest.mark.parametrize("screen", ["average", "median"])
def test_a_reported_trust_decides_which_messages_count_as_used(screen, tmp_path):
    options = f"--data synthetic:clusters=1,rows=30 --ranks 5 --topology complete --rounds 20 --screen {screen}"
    faults = "--byzantine 1 --attack gaussian:sigma=100"
    run = command("run", f"--algorithm={__name__}:NearWithMetric", *f"{options} {faults} --out {tmp_path}".split())
    assert run.code == 0, run.stderr
    status = count_status(read_run(tmp_path))
    assert (set(status.honest), set(status.byzantine)) == ({"kept"}, {"rejected"})
    assert not read_defence(tmp_path).isolation


def test_the_messages_of_a_method_that_never_asks_its_screen_are_not_counted_as_kept(tmp_path):
    options = "--ranks 5 --topology complete --rounds 8 --screen median --byzantine 1 --attack gaussian"
    assert command("run", f"--algorithm={__name__}:Near", *options.split(), f"--out={tmp_path}").code == 0
    assert count_status(read_run(tmp_path)) is None
