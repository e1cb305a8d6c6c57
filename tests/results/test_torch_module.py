"""A trained neural network gives the outputs of ``predict`` as a PyTorch module and as an ONNX file."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from tests.support import commands

torch = pytest.importorskip("torch")
onnxruntime = pytest.importorskip("onnxruntime")

X = np.random.default_rng(0).integers(0, 256, (60, 7, 9, 3), np.uint8)
CLASSES = np.arange(60) % 3
TASK = "rank 1"
NETWORKS = """
from torch import nn

def normed(features, classes):
    return nn.Sequential(nn.Linear(features, 5), nn.BatchNorm1d(5), nn.Dropout(), nn.Linear(5, classes or 1))

class Counting(nn.Linear):
    def __init__(self, features, classes):
        super().__init__(features, classes)
    def forward(self, rows):
        return super().forward(rows[: len(rows)])
"""


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("networks.py").write_text(NETWORKS)


def train(loss, y=CLASSES, method="diffusion", data="own.npz"):
    np.savez("own.npz", x=X, y=y)
    options = f"--data {data} --loss {loss} --algorithm {method} --lr 0.05 --ranks 2 --rounds 3 --out run"
    assert commands.dmtl("run", *options.split()).code == 0
    return dmtl.load("run")


def export(*options):
    return commands.dmtl("export", "run", "--task", TASK, "--out", "model.onnx", *options).code


@pytest.mark.parametrize(
    ("loss", "y", "method"),
    [
        ("cnn", CLASSES, "diffusion"),
        ("cnn", 100.5 + 7 * CLASSES, "diffusion"),
        ("torch:networks.py:normed", CLASSES, "fedem"),
        ("torch:networks.py:normed,loss=mse", CLASSES, "diffusion"),
    ],
)
def test_the_module_and_its_exports_equal_predict(loss, y, method):
    run = train(loss, y, method)
    expected = (run.probabilities if run.classes else run.predict)(X, TASK)
    module = run.module(TASK)
    images = torch.tensor(X)
    for given in (images, images.float(), images.permute(0, 3, 1, 2) / 255, images.flatten(1), images[:1]):
        np.testing.assert_allclose(module(given).detach(), expected[: len(given)], 1e-6, 1e-5)
    assert export() == 0
    session = onnxruntime.InferenceSession("model.onnx")
    metadata = session.get_modelmeta().custom_metadata_map
    assert metadata["image_shape"] == "7x9x3"
    (outputs,) = session.run(None, {"x": X.reshape(60, -1) / int(metadata["pixel_divisor"])})
    np.testing.assert_allclose(outputs, expected, 1e-6, 1e-5)


def test_a_cnn_can_be_saved_whole():
    module = train("cnn").module(TASK)
    torch.save(module, "module.pt")
    assert torch.load("module.pt", weights_only=False)(torch.tensor(X)).equal(module(torch.tensor(X)))


def test_gaps_in_a_table_are_filled():
    rows = np.where(X[:, 0, 0] > 30, X[:, 0, 0], np.nan)
    np.savez("table.npz", x=rows, y=CLASSES, task=np.arange(60) // 30)
    run = train("torch:networks.py:normed", data="table.npz,missing=mean")
    expected = run.probabilities(rows, "1")
    np.testing.assert_allclose(run.module("1")(torch.tensor(rows)).detach(), expected, atol=1e-6)
    run.export("model.onnx", "1")
    np.testing.assert_allclose(
        onnxruntime.InferenceSession("model.onnx").run(None, {"x": rows})[0], expected, atol=1e-6
    )


def test_a_cnn_that_has_not_recorded_its_images_knows_them_from_its_loss():
    run = train("cnn")
    model = run.model(TASK)
    facts = msgspec.structs.replace(model.facts, image_shape=(), pixel_bounds=None)
    module = dmtl.Trained.in_memory({TASK: model._replace(facts=facts)}, []).module()
    outputs = module(torch.tensor(X).permute(0, 3, 1, 2).float())
    np.testing.assert_allclose(outputs.detach(), run.probabilities(X, TASK), atol=1e-6)


def test_the_code_of_a_foreign_run_needs_trust(monkeypatch):
    run = train("torch:networks.py:normed")
    monkeypatch.delitem(sys.modules, "networks.py")  # A new process has not imported it.
    config = Path("run/config.toml")
    config.write_text(config.read_text().partition("# signature")[0])
    for call in (lambda: run.module(TASK), lambda: run.export("model.onnx", TASK)):
        with pytest.raises(ConfigError, match=r"networks\.py:normed.*trust_code=True"):
            call()
    assert export() != 0
    assert export("--trust-code") == 0
    assert run.module(TASK, trust_code=True).networks[0][1].momentum == 0.1


@pytest.mark.filterwarnings("ignore:Using len")
def test_a_trace_that_holds_only_for_its_example_is_not_written():
    with pytest.raises(ConfigError, match="any number of rows"):
        train("torch:networks.py:Counting").export("model.onnx", TASK)
    assert not Path("model.onnx").exists()


def test_predictions_leave_the_threads_of_the_caller():
    run = train("torch:networks.py:normed")
    before = torch.get_num_threads()
    torch.set_num_threads(3)
    try:
        for use in (lambda: run.predict(X, TASK), lambda: run.module(TASK)):
            use()
            assert torch.get_num_threads() == 3
    finally:
        torch.set_num_threads(before)


def test_other_losses_have_no_module():
    with pytest.raises(ConfigError, match="only cnn and torch"):
        train("softmax").module(TASK)
