"""What ``--screen auto`` chooses, and the defences that it turns on."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.mixtures._division import Division
from dmtl.algorithms.mixtures.mixture import compute_responsibilities
from dmtl.study.runs import run_once
from tests.algorithms.test_bounded_duals import TASKS

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

WIDE = "synthetic:clusters=1,spread=0.3,rows=20,features=25"
SETTINGS = {"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "complete", "rounds": 3, "screen": "auto"}


def plan(**settings):
    return dmtl.plan(dmtl.load(SETTINGS | settings))


@pytest.mark.parametrize(
    ("settings", "screen", "held_out"),
    [
        ({"algorithm": "fedem"}, "gate-cap-anchor", 0.3),
        ({"algorithm": "mgda"}, "gate-cap-anchor", 0.3),
        ({"algorithm": "drom:sums=gossip,rounds=2"}, "average", 0),
        ({"algorithm": "mocha"}, "cs-plus", 0),
        ({"algorithm": "pdmm", "data": WIDE}, "cs-plus", 0),
        (
            {"algorithm": "fedem", "data": WIDE},
            "gate-cap-anchor",
            0.3,
        ),  # No other screen has a guarantee on so few rows.
        ({"algorithm": "pdmm", "data": WIDE, "topology": "ring"}, "self-centred-clipping", 0),
        ({"algorithm": "pdmm"}, "gate-cap-anchor", 0.3),
        ({"algorithm": "pdmm:screened=false"}, "average", 0),
        ({"algorithm": "local", "screen": "ubar"}, "ubar", 0),
        ({"algorithm": "scaffold-gossip"}, "median", 0),
        ({"algorithm": "diffusion:0.1", "task": "mlp"}, "step-clipping", 0),
        ({"data": "exam", "tasks": "44-49"}, "median", 0),  # One of these schools has two pupils.
        ({"partition": "iid", "topology": "ring"}, "step-clipping", 0),
        ({"partition": "iid", "algorithm": "laplacian:strength=1"}, "median", 0),
        ({"partition": "iid", "topology": "star"}, "gate-cap-anchor", 0.3),
        ({"algorithm": "fedem", "personalise": None}, "anchored-median", 0),
        ({"algorithm": "pdmm", "personalise": None}, "anchored-median", 0),
        ({"algorithm": "ditto", "topology": "ring", "byzantine": "0,2", "attack": "alie"}, "median", 0),
        ({"data": "digits", "partition": "shards", "personalise": None}, "anchored-median", 0),
        ({"data": "digits", "partition": "shards", "personalise": None, "test_set": "common"}, "step-clipping", 0),
        ({"data": "digits", "partition": "iid", "personalise": None}, "step-clipping", 0),
    ],
)
def test_the_choice_suits_method_graph_and_tasks_and_is_stored(settings, screen, held_out):
    planned = plan(**{"personalise": False} | settings)
    planned.nodes(range(6))
    assert (planned.config.screen[-1]["name"], planned.config.held_out) == (screen, held_out)
    assert dmtl.plan(planned.config).config == planned.config


@pytest.mark.parametrize("method", ["diffusion", "laplacian", "ditto", "pdmm", "mocha", "network-lasso"])
@pytest.mark.parametrize(
    "settings", [{}, {"personalise": False}, {"partition": "iid"}, {"partition": "iid", "topology": "ring"}]
)
def test_the_defence_and_the_length_of_a_run_do_not_depend_on_the_attackers(method, settings):
    def describe(**attack):
        config = plan(algorithm=method, rounds=0, **settings, **attack).config
        return config.algorithm, config.screen, config.held_out, config.personalise, config.stop, config.rounds

    calm = describe()
    assert calm == describe(byzantine="0,2", attack="alie")
    assert calm[-2:] == ("", 60 if calm[0]["name"] == "adaptive-gossip" else 300)


@pytest.mark.parametrize("method", ["pdmm", "mocha:strength=1", "network-lasso", "fedem"])
def test_honest_tasks_with_few_rows_keep_their_gain_under_the_screen(method):
    def measure_error(**settings):
        run = run_once("", SETTINGS | {"data": WIDE, "rounds": 100} | settings)
        return np.mean([row["test_rmse"] ** 2 for row in run.rows])

    alone = measure_error(algorithm="local:best=true")
    gain = alone - measure_error(algorithm=method, screen="average")
    chosen = plan(algorithm=method, data=WIDE).config.screen
    assert alone - measure_error(algorithm=method, screen=chosen) > 0.8 * gain > 0
    assert alone - measure_error(algorithm=method) > (0.75 if "mocha" in method else 0.8) * gain


class Sent(NamedTuple):
    x: np.ndarray
    gradient: np.ndarray


@dataclass(frozen=True)
class SentGradients(dmtl.Algorithm):
    def init(self, x0, task, view):
        return Sent(x0, task.grad(x0))

    def send(self, state, view):
        return (state.gradient,)

    def step(self, state, inbox, mix, task, view):
        return self.init(state.x - 0.1 * mix(), task, view)


class SentModels(SentGradients):
    def send(self, state, view):
        return (state.x - 0.1 * state.gradient,)

    def step(self, state, inbox, mix, task, view):
        return self.init(mix(), task, view)


@pytest.mark.parametrize(("method", "names"), [(SentGradients(), ["median"]), (SentModels(), ["clip", "median"])])
def test_only_models_are_clipped_at_a_fixed_radius(method, names):
    config = plan(data="digits", test=0.9, partition="iid", algorithm=method).config
    assert [part["name"] for part in config.screen] == names


def test_no_gradient_of_a_neighbour_stops_mgda_with_a_clip():
    def step(method):
        return dmtl.simulate("complete", TASKS, method, rounds=1, byzantine={4: "constant:value=0"}).models[:4]

    assert np.abs(step("mgda:form=neighbourhood,step_size=0.1")).max() < 1e-6
    gradients = np.array([task.grad(np.zeros(3)) for task in TASKS[:4]])
    np.testing.assert_allclose(step("mgda:form=neighbourhood,step_size=0.1,clip=0.25"), -0.075 * gradients, atol=1e-6)


def test_the_halves_of_a_component_add_up_to_it():
    models = np.random.default_rng(0).standard_normal((2, 3))
    division = Division(TASKS[0], models, lambda losses: compute_responsibilities(losses, np.array([0.3, 0.7])))
    (part,) = division.make_weighted_tasks([1], halves=True)
    np.testing.assert_allclose(part.half_grads(models[[0, 0]]).mean(axis=0), part.grad(models[0]))
    assert np.mean([part.half_losses(models[:1], half) for half in (0, 1)]) == pytest.approx(part.loss(models[0]))
