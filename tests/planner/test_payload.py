"""Messages that are not models get no anchor, and do not become centres of the last step."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl
from dmtl.core._needs import Payload
from dmtl.planner.checks.payload import find_payload
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import find_component, list_component_names
from dmtl.study.runs import run_once

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

SETTINGS = {"data": "synthetic:rows=20,features=11,clusters=1", "ranks": 6, "topology": "complete", "screen": "auto"}
OWN = f"{__name__}:Sharing:content="
PERSONALISABLE = [
    name
    for name in list_component_names("algorithm")
    if name not in ("auto", "empirical-bayes", "hedged-stream", "mixed-model", "local")
    and not name.startswith("central-")
]
VARIANTS = [
    *("laplacian-diffusion:polynomial=1 1", "local-gossip:parts=2", "drom:sums=gossip,rounds=2", "drom:sums=exact"),
    *("mocha:relations=learned", "mgda:form=exact", "exact-diffusion:step_size=0.1"),
]


class State(NamedTuple):
    x: np.ndarray
    gradient: np.ndarray


@dataclass(frozen=True)
class Sharing(dmtl.Algorithm):
    """Gradient descent that shares its gradient, its next model, or both."""

    content: str = "gradient"

    _amplifies = False

    def message_shape(self, task):
        return 1 + (self.content == "both"), task.dim

    def init(self, x0, task, view):
        return State(x0, task.grad(x0))

    def send(self, state, view):
        model = state.x - 0.1 * state.gradient
        return {"gradient": (state.gradient,), "model": (model,), "both": (model, state.gradient)}[self.content]

    def step(self, state, inbox, mix, task, view):
        x = state.x - 0.1 * mix() if self.content == "gradient" else mix()
        return State(x, task.grad(x))


def plan(algorithm, **settings):
    return dmtl.plan(dmtl.load(SETTINGS | {"algorithm": algorithm, "rounds": 3} | settings))


@pytest.mark.parametrize(
    ("algorithm", "screen", "reads_models"),
    [
        (OWN + "model", "anchored-median", True),
        (OWN + "both", "median", True),
        (OWN + "gradient", "median", False),
        ("gradient-tracking", "median", True),
        ("scaffold-gossip", "median", True),
        ("local-gossip", "anchored-median", True),
        ("dadmm", "anchored-median", True),
        ("dmtc", "median", False),
        ("shared-subspace", "median", False),
        ("pmtl", "average", False),
        ("dinuzzo", "average", False),
    ],
)
def test_only_models_are_anchored_and_remembered_but_all_get_the_last_step(algorithm, screen, reads_models):
    run = plan(algorithm)
    state = Runner(run, progress=False).run(judge=False).states[0].model
    assert (run.config.screen[-1]["name"], state.models.any(), state.is_finished) == (screen, reads_models, True)


@pytest.mark.parametrize("method", [*PERSONALISABLE, *VARIANTS])
def test_what_a_method_declares_as_models_is_near_the_common_optimum_of_equal_tasks(method):
    rng = np.random.default_rng(0)
    features = np.tile(np.sqrt(6) * np.eye(6), (3, 1))
    optimum = 5 * rng.normal(size=6)
    task = dmtl.tasks.LeastSquares(bias=False).build(dmtl.data.Dataset(*(features, features @ optimum) * 3))
    algorithm = method if method in VARIANTS else {"name": method, **find_component("algorithm", method).example}
    config = dmtl.load({"algorithm": algorithm, "topology": "complete", "rounds": 12, "personalise": True})
    run = dmtl.plan(config, tasks=[task] * 4)
    if find_payload(run.algorithm, run.topology) is not Payload.OTHER:
        models = Runner(run, progress=False).run(judge=False).states[0].model.models
        assert (models @ optimum > 0.9 * np.linalg.norm(models, axis=1) * np.linalg.norm(optimum)).all()


def test_the_lipschitz_constants_of_gradient_tracking_are_not_remembered():
    assert not Runner(plan("gradient-tracking", rounds=1), progress=False).run().states[0].model.is_heard.any()


@pytest.mark.parametrize("algorithm", ["dmtc", "gradient-tracking", OWN + "gradient"])
def test_gradients_keep_over_a_third_of_their_gain(algorithm):
    def measure_error(**settings):
        run = run_once("", SETTINGS | {"algorithm": algorithm, "rounds": 100} | settings)
        return np.mean([row["test_rmse"] for row in run.rows])

    alone = measure_error(algorithm="local:best=true")
    assert alone - measure_error() > (alone - measure_error(screen="median")) / 3 > 0


@pytest.mark.parametrize("screen", ["auto", "median", "gate-cap-anchor"])
def test_screened_gradients_have_no_guarantee_without_the_last_step(screen):
    attacked = {"data": "synthetic:rows=60,features=3", "screen": screen, "personalise": False, "byzantine": "1"}
    assert plan(OWN + "model", **attacked).guarantee
    run = plan(OWN + "gradient", **attacked)
    assert "not all models" in run.weakness
    assert run.config.screen[-1]["name"] == screen.replace("auto", "median")
