"""Advice on growing losses names their likely cause, and a remedy that the run does not have yet."""

from dataclasses import dataclass

import msgspec
import numpy as np
import pytest

import dmtl
from dmtl.results.verdict.metrics import describe_loss_rise

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
RUN = {"data": "synthetic:rows=20,features=3", "ranks": 6, "algorithm": "diffusion:step_size=0.1", "rounds": 300}


@dataclass(frozen=True)
class Inflating(dmtl.Screen):
    def __call__(self, rows, weights, memory, task, view):
        return dmtl.Mixed(9 * rows[0], np.ones(len(rows) - 1))


@dataclass(frozen=True)
class Amplify(dmtl.Attack):
    def __call__(self, outbox, inbox, memory, task, view):
        return np.full_like(outbox, 1.2**view.round), memory


@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        (
            {"screen": "median", "byzantine": [0, 2], "attack": Amplify()},
            "at 1 of 4 honest ranks. .* honest neighbours",
        ),
        ({"byzantine": [0], "attack": Amplify()}, r"The attack .* Try --screen auto\.$"),
        ({"screen": Inflating()}, "Your screen may"),
        ({"byzantine": [0], "attack": "silent", "algorithm": "diffusion:step_size=9"}, "Lower the step size"),
    ],
)
def test_a_divergence_names_its_cause(settings, advice):
    with pytest.raises(dmtl.DivergedError, match=advice) as caught:
        dmtl.simulate("ring", **RUN | settings)
    assert ("step" in str(caught.value)) == ("step" in advice)


@pytest.mark.parametrize("screen", ["average", "median", "auto"])
def test_a_rise_under_attack_gets_no_remedy_that_the_run_has(screen):
    settings = {"topology": "complete", "screen": screen, "byzantine": 1, "attack": "alie", "personalise": False}
    warning = describe_loss_rise(msgspec.to_builtins(dmtl.plan(dmtl.load(RUN | settings)).config), [(1, 100)])
    assert "step size" not in warning
    assert ("--screen" in warning, "neighbours" in warning) == (screen != "auto", screen != "average")


def test_an_outnumbered_stream_is_not_told_to_try_the_screen_that_it_has():
    settings = {"algorithm": "auto", "stream": 1, "topology": "complete", "byzantine": 4, "attack": "ipm"}
    warnings = " ".join(dmtl.plan(dmtl.load(RUN | settings)).warnings)
    assert "at 2 of 2 honest ranks" in warnings
    assert "--screen" not in warnings
