"""Each method that accepts the loss ``cnn`` learns with its defaults, also with a momentum, and needs under 3 GB."""

from __future__ import annotations

import re
import resource
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import CompatibilityError
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import BUILTIN, find_component
from dmtl.tasks._torch_model import TorchModel

pytest.importorskip("torch")
datasets = pytest.importorskip("sklearn.datasets")

METHODS = sorted(BUILTIN["algorithm"])
WITH_MOMENTUM = [
    name for name in METHODS if "momentum" in getattr(find_component("algorithm", name), "__dataclass_fields__", ())
]
MUST_ACCEPT = ("cross-stitch", "dmtc", "mgda", "relationship-network")
"""These methods learn in the usual test run, and the others among the slow tests."""
MOST_GRADIENTS = 1200
"""A run ends after so many gradients. With one or two in a round, both ranks take all default rounds."""
SPARE_BYTES = 2 * 10**9
"""Of the 3 GB, one is left for the interpreter and PyTorch."""


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    """A folder with handwritten digits of 8 x 8 pixels, and a few that have the size of MNIST."""
    folder = tmp_path_factory.mktemp("images")
    digits = datasets.load_digits()
    x = (15 * digits.images).astype(np.uint8)
    np.savez(folder / "small.npz", x=x, y=digits.target)
    large = np.pad(x[:60].repeat(3, 1).repeat(3, 2), ((0, 0), (2, 2), (2, 2)))
    np.savez(folder / "large.npz", x=large, y=digits.target[:60])
    return folder


@pytest.fixture
def limited_memory():
    status = Path("/proc/self/status")
    if not status.exists():
        pytest.skip("only Linux limits the memory of a process in this way")
    used = 1024 * int(re.search(r"VmData:\s*(\d+)", status.read_text())[1])
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit = min(value for value in (soft, used + SPARE_BYTES) if value != resource.RLIM_INFINITY)
    resource.setrlimit(resource.RLIMIT_DATA, (limit, hard))
    yield
    resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def plan_if_accepted(data, method, **settings):
    try:
        plan = plan_for_runner(dmtl.Config(data=data, task="cnn", ranks=2, algorithm=method, **settings))
        plan.node(0)
    except CompatibilityError:
        assert method.partition(":")[0] not in (*MUST_ACCEPT, *WITH_MOMENTUM)
        return None
    return plan


@pytest.mark.parametrize("method", METHODS)
def test_a_network_for_mnist_fits_into_memory(method, images, limited_memory):
    rounds = 61 if method == "relationship-network" else 3  # By then it has updated both covariances.
    if plan := plan_if_accepted(images / "large.npz", method, rounds=rounds):
        for state in Runner(plan, progress=False).run().states:
            assert np.isfinite(state.x).sum() == 37_610


@pytest.mark.parametrize(
    "method",
    [
        *(pytest.param(name, marks=() if name in MUST_ACCEPT else pytest.mark.slow) for name in METHODS),
        *(f"{name}:momentum=0.9" for name in WITH_MOMENTUM),
    ],
)
def test_the_defaults_learn(method, images, limited_memory, monkeypatch):
    if not (plan := plan_if_accepted(images / "small.npz", method)):
        return
    calls = []
    gradient = TorchModel.gradient
    monkeypatch.setattr(TorchModel, "gradient", lambda *arguments: calls.append(None) or gradient(*arguments))
    with Runner(plan, progress=False) as runner:
        runner.open()
        for round in range(1, plan.config.rounds + 1):
            runner.advance(round)
            if len(calls) > MOST_GRADIENTS:
                break
        for node, state in zip(runner.nodes, runner.states, strict=True):
            assert node.algorithm.evaluate(state.model, node.task)["test_error"] < 0.3  # Guessing has 0.9.


def test_frank_wolfe_runs_only_if_forced(images):
    assert plan_if_accepted(images / "large.npz", "frank-wolfe") is None
    assert "does not train 'cnn'" in plan_if_accepted(images / "large.npz", "frank-wolfe", force=True).warnings[0]
