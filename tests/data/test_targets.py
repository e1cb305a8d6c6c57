"""A shift or a scale of numeric targets changes no error, and all that a user sees is in the units of the data."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.api.estimators import MultiTaskRegressor
from dmtl.core.errors import CompatibilityError
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support import commands

RNG = np.random.default_rng(0)
X, TASK = RNG.normal(size=(120, 3)), np.arange(120) % 4
Y = X @ [1.0, -1.0, 0.5] + TASK * (X[:, 0] + 1) / 3 + 0.3 * RNG.normal(size=120)
LEVEL, UNIT = 5000.0, 40.0


def table(folder, level=0.0, unit=1.0):
    path = folder / f"rows-{level:g}-{unit:g}.npz"
    np.savez(path, x=X, y=level + unit * Y, task=TASK)
    return str(path)


def errors(data, **settings):
    planned = plan(parse_config({"data": data, "rounds": 15, **settings}))
    nodes = [planned.node(rank) for rank in range(4)]
    pairs = zip(nodes, run_nodes(nodes, 15), strict=True)
    return np.array([node.algorithm.evaluate(state.model, node.task)["test_rmse"] for node, state in pairs])


@pytest.mark.parametrize(
    "settings",
    [
        *({"algorithm": name} for name in ("local", "diffusion", "network-lasso", "trace-norm", "fedem")),
        *({"task": name} for name in ("least-squares:l2=auto", "gp-features:count=10")),
        {"task": "mlp:hidden=4", "algorithm": "diffusion:step_size=0.1"},
        {"task": "many:inner=least-squares", "partition": "iid", "ranks": 4},
        {"screen": "median", "topology": "complete", "byzantine": [{"count": 1, "attack": "gaussian"}]},
        {"screen": "median", "topology": "complete", "byzantine": 1, "truthful_scales": False},
        {"byzantine": [{"count": 1, "poison": "label-flip"}]},
        {"dtype": "float32"},
    ],
    ids=str,
)
def test_errors_follow_the_units_of_the_targets(tmp_path, settings):
    plain, moved = errors(table(tmp_path), **settings), errors(table(tmp_path, LEVEL, UNIT), **settings)
    assert np.allclose(moved, UNIT * plain, rtol=1e-5)


def test_a_task_without_intercept_gets_none_by_its_targets(tmp_path):
    planned = plan(parse_config({"data": table(tmp_path, LEVEL), "task": "least-squares:bias=false"}))
    assert planned.units(0) == (0, pytest.approx(LEVEL, rel=1e-3))


def test_a_rank_with_wild_targets_leaves_the_scale_among_those_of_the_others(tmp_path):
    np.savez(tmp_path / "wild.npz", x=X, y=np.where(TASK == 2, 1e9 * Y, Y), task=TASK)
    level, unit = plan(parse_config({"data": str(tmp_path / "wild.npz")})).units(0)
    assert abs(level) < 2
    assert 1 < unit < 3


def test_a_task_that_knows_nothing_of_units_is_refused():
    with pytest.raises(CompatibilityError, match="Leave it out"):
        plan(parse_config({"data": "localisation", "task": "bearing", "standardise": "none", "targets": "common"}))


@pytest.mark.parametrize("algorithm", ["laplacian", "local"])
def test_saved_models_are_in_the_units_of_the_data(tmp_path, monkeypatch, algorithm):
    monkeypatch.chdir(tmp_path)
    run = ("run", "-q", "--algorithm", algorithm, "--test", "0", "--rounds")
    commands.dmtl(*run, "50", "--data", table(tmp_path), "--out", "plain")
    commands.dmtl(*run, "50", "--data", table(tmp_path, LEVEL, UNIT), "--out", "moved")
    moved = dmtl.load("moved")
    wanted = LEVEL + UNIT * dmtl.load("plain").predict(X, "1")
    assert np.allclose(moved.predict(X, "1"), wanted, rtol=1e-10)
    assert np.abs(wanted - LEVEL - UNIT * Y)[TASK == 1].mean() < UNIT / 2
    assert np.allclose(np.c_[X, np.ones(len(X))] @ moved.models.loc["1"].to_numpy(), wanted, rtol=1e-10)

    still = ("--algorithm", "local:step_size=1e-12", "--rounds", "1", "--start-from", "moved")
    commands.dmtl("run", "-q", *still, "--data", table(tmp_path, 2 * LEVEL, UNIT), "--out", "more")
    assert np.allclose(dmtl.load("more").predict(X, "1"), wanted, rtol=1e-10)

    evaluator = pytest.importorskip("onnx.reference").ReferenceEvaluator
    moved.export("one.onnx", "1")
    assert np.allclose(evaluator("one.onnx").run(None, {"x": X})[0], wanted, rtol=1e-10)


def test_estimators_predict_in_the_units_of_their_targets():
    plain, moved = (MultiTaskRegressor("laplacian").fit(X, y, TASK).predict(X, TASK) for y in (Y, LEVEL + UNIT * Y))
    assert np.allclose(moved, LEVEL + UNIT * plain, rtol=1e-10)
