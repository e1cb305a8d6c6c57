"""The trust that a run reports for a user's method that reads single messages."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl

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
