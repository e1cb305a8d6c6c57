"""A method of the user's that never asks its screen, and a screen that declares no capacity."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl
from dmtl.results.verdict.defence import read_defence
from tests.algorithms.test_bounded_duals import TASKS, Trusting
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")


class State(NamedTuple):
    x: np.ndarray


@dataclass(frozen=True)
class Pull(dmtl.Algorithm):
    asks_in: int = -1
    """the only round in which it asks the screen"""

    stackable = True

    def init(self, x0, task, view):
        return State(x0)

    def step(self, state, inbox, mix, task, view):
        trust = mix.trust() if view.round == self.asks_in else view.trust
        gaps = np.where(inbox.valid[:, None], state.x - inbox.messages[:, 0], 0)
        return State(state.x - 0.02 * (task.grad(state.x) + trust @ gaps))


@pytest.mark.parametrize("copies", [1, 3], ids=["single", "batched"])
@pytest.mark.parametrize("asks_in", [-1, 3])
def test_only_a_method_that_never_asks_is_told_so(asks_in, copies):
    faults = {"screen": "median", "byzantine": {1: "sign-flip"}}
    result = dmtl.simulate("complete", copies * TASKS, Pull(asks_in), rounds=8, **faults)
    assert any("mix.trust()" in warning for warning in result.warnings) == (asks_in < 0)
    assert (result.defence.screen == "none") == (result.defence.ranks[1].weight is None) == (asks_in < 0)


def test_the_stored_verdict_credits_the_screen_only_once_it_has_been_asked(tmp_path):
    faults = ["--screen=median", "--byzantine=1", "--attack=sign-flip", "--topology=complete", "--data=synthetic"]
    run = command(
        "run", f"--algorithm={__name__}:Pull:asks_in=5", "--ranks=5", "--rounds=4", *faults, f"--out={tmp_path}"
    )
    assert "'Pull' never asked 'median'" in run.stderr
    assert "'Pull' never asked its screen" in read_defence(tmp_path).sentence
    assert command("run", f"--resume={tmp_path}", "--rounds=8", "--trust-code").code == 0
    assert read_defence(tmp_path).screen == "median"


def test_a_screen_without_a_capacity_is_told_what_to_declare():
    with pytest.warns(UserWarning, match=r"capacity\(self, neighbours\)"):
        dmtl.simulate("complete", TASKS, "laplacian", screen=Trusting(), byzantine={1: "sign-flip"}, rounds=1)
