"""The loss ``cnn``: its network, its defaults, and what its evaluations cost."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.tasks import CNN
from dmtl.tasks._torch_model import TorchModel
from tests.support import commands

torch = pytest.importorskip("torch")


def build(settings: CNN, x: np.ndarray, classes: int = 10):
    y = np.arange(len(x), dtype=np.float64) % classes
    return settings.build(Dataset(x, y, x[:0], y[:0], x, y, classes))


@pytest.fixture
def bars(tmp_path):
    """A file of 8 x 8 images whose class is the bright one of four rows."""
    rng = np.random.default_rng(0)
    y = rng.integers(4, size=1600)
    x = rng.integers(100, size=(1600, 8, 8), dtype=np.uint8)
    x[np.arange(1600), 2 * y] += 150
    np.savez(tmp_path / "bars.npz", x=x, y=y, test=np.arange(1600) >= 1400)
    return tmp_path / "bars.npz"


def test_the_network_computes_its_documented_layers():
    x = np.random.default_rng(0).normal(size=(5, 784))
    task = build(CNN(), x)
    w = task.start(np.random.default_rng(1))
    assert (task.dim, list(task.layers)) == (37610, ["conv1", "conv2", "hidden", "head"])
    shapes = [(8, 1, 5, 5), (8,), (16, 8, 5, 5), (16,), (128, 256), (128,), (10, 128), (10,)]
    parts = torch.tensor(w).split([int(np.prod(shape)) for shape in shapes])
    parts = [part.view(shape) for part, shape in zip(parts, shapes, strict=True)]
    functional = torch.nn.functional
    values = torch.tensor(x, dtype=torch.float32).view(5, 1, 28, 28)
    for index in (0, 2):
        values = functional.max_pool2d(functional.conv2d(values, *parts[index : index + 2]).relu(), 2)
    scores = functional.linear(functional.linear(values.flatten(1), *parts[4:6]).relu(), *parts[6:])
    np.testing.assert_allclose(task.predictions(w), scores.softmax(1).numpy(), atol=1e-6)


@pytest.mark.parametrize("sides", [(32, 32), (17, 21), (5, 40)])
def test_channels_first_and_last_give_the_same_predictions(sides):
    images = np.random.default_rng(0).normal(size=(4, 3, *sides))
    first = build(CNN(shape="3x{}x{}".format(*sides)), images.reshape(4, -1))
    last = build(CNN(shape="{}x{}x3".format(*sides)), images.transpose(0, 2, 3, 1).reshape(4, -1))
    w = first.start(np.random.default_rng(0))
    np.testing.assert_allclose(first.predictions(w), last.predictions(w), atol=1e-6)


def test_rows_that_are_no_images_are_refused():
    with pytest.raises(ConfigError, match=r"square images.* 10 features"):
        build(CNN(), np.zeros((4, 10)))
    with pytest.raises(ConfigError, match="two or three axes"):
        CNN(shape="784")


def test_the_remembered_loss_follows_parameters_that_change_in_place():
    task = build(CNN(), np.random.default_rng(0).normal(size=(6, 64)))
    w = task.start(np.random.default_rng(0))
    assert task.loss(w) != pytest.approx(np.log(10), abs=1e-5)
    w[:] = 0
    assert task.loss(w) == pytest.approx(np.log(10), abs=1e-5)


def test_the_defaults_learn_and_evaluations_take_a_fifth_of_the_work(bars, tmp_path, monkeypatch):
    evaluated = []
    outputs = TorchModel.compute_outputs
    monkeypatch.setattr(
        TorchModel, "compute_outputs", lambda self, w, x: evaluated.append(len(x)) or outputs(self, w, x)
    )
    arguments = ["--data", bars, "--loss", "cnn", "--ranks", 2, "--rounds", 160, "--out", tmp_path / "run"]
    assert commands.dmtl("run", "--no-baseline", *map(str, arguments)).code == 0
    # A gradient of the CNN costs at least three forward passes.
    assert 2 * 21 * 256 < sum(evaluated) <= (sum(evaluated) + 2 * 3 * 160 * 64) / 5
    model = dmtl.load(tmp_path / "run")
    with np.load(bars) as file:
        x, y = file["x"][1400:], file["y"][1400:]
    assert np.mean(model.predict(x, task="rank 0").astype(int) == y) > 0.95
    assert np.array_equal(model.probabilities(x, task="rank 0"), model.probabilities(x / 255, task="rank 0"))


def test_ranks_share_the_common_test_set_and_the_score_of_equal_models(bars):
    first, second = (
        node.task for node in dmtl.plan(dmtl.Config(data=bars, task="cnn", ranks=2, test_set="common")).nodes([0, 1])
    )
    assert first.parts.test is second.parts.test
    w = first.start(np.random.default_rng(0))
    assert first.evaluate(w)["test_loss"] == second.evaluate(w)["test_loss"] != pytest.approx(np.log(4), abs=1e-5)
    w[:] = 0
    assert second.evaluate(w)["test_loss"] == pytest.approx(np.log(4), abs=1e-5)


@pytest.mark.parametrize(
    ("algorithm", "step_size"),
    [
        *(("diffusion", 0.1), ("fedavg-gossip", 0.1), ("diffusion:0.5", 0.5), ("gt-adam", None)),
        ("drom", 0.1),
        ("drom:step_size=0.1/sqrt(t)", "0.1/sqrt(t)"),
        ("diffusion:momentum=0.9", 0.1),
        ("local:momentum=0.9", 0.1),  # A single step in a round has no momentum.
        ("local:momentum=0.25,steps=2", 0.08),
        ("fedavg-gossip:momentum=0.5", 0.05),
        ("fedprox-gossip:momentum=0.9,epochs=5", 0.01),
        ("fedavg-gossip:momentum=0.9,step_size=0.1", 0.1),
    ],
)
def test_only_an_open_step_size_and_length_are_filled_in(bars, algorithm, step_size):
    config = dmtl.plan(dmtl.Config(data=bars, task="cnn", ranks=2, algorithm=algorithm)).config
    assert (config.algorithm.get("step_size"), config.rounds, config.task["shape"]) == (step_size, 300, "8x8")
