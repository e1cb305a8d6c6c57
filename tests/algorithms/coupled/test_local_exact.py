"""``local`` reaches the minimiser of each loss in one round, unless the user has said how it is to train."""

import tomllib

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.data import Dataset
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner
from dmtl.settings.config import to_toml
from dmtl.tasks import LeastSquares, Logistic
from tests.support import commands

RUN = {"data": "synthetic:rows=20,features=3", "ranks": 3, "algorithm": "local"}
OWN_LOSSES = """
import numpy as np
from dmtl.core.task import Proximable, Smooth

class Mean(Smooth):
    smoothness = 1.0
    def __init__(self, data):
        self.dim = data.x.shape[1]
        self.mean = data.x.mean(axis=0) + 1
    def loss(self, w):
        return float(np.square(w - self.mean).sum() / 2)
    def grad(self, w, batch=None):
        return w - self.mean
    def evaluate(self, w):
        return {}

class MeanWithMap(Mean, Proximable):
    def prox(self, v, rho):
        return (self.mean + rho * v) / (1 + rho)
"""


def make_plan(**settings):
    return plan_for_runner(dmtl.load(RUN | settings))


def measure_remaining_gradient(plan):
    """Return the largest gradient of a rank at the end of the run, relative to that at zero."""
    states = Runner(plan, progress=False).run().states
    assert states[0].view.round == 1
    nodes = plan.nodes(range(len(states)))
    return max(
        np.linalg.norm(node.task.grad(state.x)) / np.linalg.norm(node.task.grad(0 * state.x))
        for node, state in zip(nodes, states, strict=True)
    )


@pytest.mark.parametrize("loss", ["least-squares", "logistic", "softmax", "poisson", "negative-binomial"])
@pytest.mark.parametrize("rows", [7, 100])
@pytest.mark.parametrize(("dtype", "tolerance"), [("float64", 1e-8), ("float32", 1e-3)])
def test_the_gradient_vanishes_after_one_round(loss, rows, dtype, tolerance, tmp_path):
    rng = np.random.default_rng(0)
    features = rng.normal(size=(3 * rows, 1)) + 0.1 * rng.normal(size=(3 * rows, 8))
    targets = rng.poisson(np.exp(features[:, 0])).clip(0, {"logistic": 1, "softmax": 2}.get(loss, 100))
    targets = targets + (rng.normal(size=3 * rows) if loss == "least-squares" else 0.0)
    np.savez(tmp_path / "rows.npz", X=features, y=targets, task=np.arange(3 * rows) % 3)
    plan = make_plan(data=str(tmp_path / "rows.npz"), task=loss, dtype=dtype)
    assert measure_remaining_gradient(plan) < tolerance


@pytest.mark.parametrize("rows", [4, 40])
@pytest.mark.parametrize("unit", [1.0, 1e4])
def test_without_a_ridge_it_finds_the_shortest_minimiser_as_gradient_descent_does(rows, unit):
    rng = np.random.default_rng(0)
    features = unit * rng.normal(size=(rows, 4))
    features = np.hstack([features, features[:, :2] + features[:, 2:]])
    targets = rng.normal(size=rows)
    task = LeastSquares(l2=0.0, bias=False).build(Dataset(features, targets, *(features[:0], targets[:0]) * 2))
    (model,) = dmtl.simulate(nx.empty_graph(1), [task], "local").models
    np.testing.assert_allclose(model, np.linalg.pinv(features) @ targets, atol=1e-5 / unit)


def test_a_run_continues_to_the_minimiser_from_the_states_of_gradient_steps():
    tasks = [node.task for node in make_plan().nodes(range(3))]
    unfinished = dmtl.simulate("ring", tasks, "local", rounds=2)
    continued = dmtl.simulate("ring", tasks, "local", states=unfinished.states)
    np.testing.assert_allclose(continued.models, dmtl.simulate("ring", tasks, "local").models)


def test_neither_the_run_nor_its_report_doubts_the_convergence(tmp_path):
    run = commands.dmtl("run", "--data", RUN["data"], "--ranks", "3", "--algorithm", "local", "--out", str(tmp_path))
    report = commands.dmtl("report", str(tmp_path))
    assert (run.code, report.code) == (0, 0)
    assert "converged" not in run.stderr + report.stderr


def test_a_given_classifier_without_a_ridge_keeps_its_gradient_steps():
    features = np.array([[1.0], [-1.0]])
    data = Dataset(features, np.array([1, 0]), *(features[:0], np.zeros(0, int)) * 2, classes=2)
    methods = [dmtl.plan(dmtl.Config(algorithm="local"), tasks=[Logistic(l2).build(data)] * 3).method for l2 in (0, 1)]
    assert [method.exact for method in methods] == [None, True]


def test_a_loss_of_the_user_is_solved_if_it_has_a_proximal_map(tmp_path):
    (tmp_path / "own.py").write_text(OWN_LOSSES)
    assert measure_remaining_gradient(make_plan(task=f"{tmp_path / 'own.py'}:MeanWithMap")) < 1e-8
    assert not make_plan(task=f"{tmp_path / 'own.py'}:Mean").method.exact


@pytest.mark.parametrize(
    "settings",
    [
        {"rounds": 50},
        {"stop": "stalled=5"},
        {"tune": "l2"},
        {"join": "1@5"},
        {"algorithm": "local:0.1"},
        {"algorithm": "local:exact=false"},
        {"task": "least-squares:batch=4"},
        {"task": "logistic:l2=0", "data": "synthetic:classes=2"},
    ],
)
def test_other_runs_keep_their_gradient_steps(settings):
    plan = make_plan(**settings)
    assert not plan.method.exact
    assert plan.config.rounds > 1


def test_stored_settings_train_as_they_did():
    first = make_plan()
    assert dmtl.plan(dmtl.load(tomllib.loads(to_toml(first.config)))).run_identity == first.run_identity


@pytest.mark.parametrize(
    "settings", [{"task": "mlp"}, {"stream": 1}, {"algorithm": "local:exact=true,steps=2"}], ids=str
)
def test_the_setting_is_refused_where_it_cannot_work(settings):
    with pytest.raises(dmtl.DmtlError, match="exact=true"):
        make_plan(**{"algorithm": "local:exact=true"} | settings)
