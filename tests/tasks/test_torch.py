"""The task 'torch': against the perceptron in numpy, against differences, and the modules that it refuses."""

from __future__ import annotations

import sys

import numpy as np
import pytest

import dmtl
from dmtl.cli.start import start_run
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks.mlp import MLP
from dmtl.tasks.torch import Torch
from tests.contracts.test_task import dataset, differences

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

ROWS = 30
NETS = """
import torch
from torch import nn

def perceptron(features, classes):
    return nn.Sequential(nn.Linear(features, 6), nn.Tanh(), nn.Linear(6, classes or 1))

def dropping(features, classes):
    return nn.Sequential(nn.Linear(features, 6), nn.Dropout(0.5), nn.Linear(6, classes))

def lazy(classes):
    return nn.Sequential(nn.LazyLinear(5), nn.LazyLinear(classes))

class Named(nn.Module):
    def __init__(self, features, classes, width=4):
        super().__init__()
        self.scale = nn.Parameter(torch.ones(1))
        self.first = nn.Linear(features, width)
        self.tied = nn.Linear(width, width, bias=False)
        self.frozen = nn.Linear(width, width)
        self.frozen.requires_grad_(False)
        self.again = nn.Linear(width, width)
        self.again.weight = self.tied.weight
        self.head = nn.Linear(width, classes)
        self.register_buffer("mask", torch.ones(width))
    def forward(self, rows):
        h = self.first(rows * self.scale).tanh()
        return self.head(self.again(self.frozen(self.tied(h)) * self.mask))

class Counting(nn.Linear):
    def __init__(self, features, classes):
        super().__init__(features, classes)
        self.register_buffer("seen", torch.zeros(()))
    def forward(self, rows):
        if self.training:
            self.seen += len(rows)
        return super().forward(rows)

def running(features, classes):
    norm = nn.InstanceNorm1d(6, track_running_stats=True)
    return nn.Sequential(nn.Linear(features, 6), norm, nn.Linear(6, classes))

def normed(features, classes):
    return nn.Sequential(nn.Linear(features, 6), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, classes))

def narrow(features):
    return nn.Linear(features, 2)

def wide(features):
    return nn.Linear(features, 9)

def still(features):
    return nn.Flatten()

def complex_(features):
    return nn.Linear(features, 3, dtype=torch.complex64)

def misfit(classes):
    return nn.Linear(17, classes)

def raising(features):
    raise RuntimeError("no luck")

def no_module(features):
    return 3

def cubes(scores, y):
    return ((scores - y).abs() ** 3).mean()

def hinge(scores, labels):
    return nn.functional.multi_margin_loss(scores, labels)

def each(scores, y):
    return nn.functional.cross_entropy(scores, y, reduction="none")

def plain(scores, y):
    return 3.0

def failing(scores, y):
    return scores @ y
"""


@pytest.fixture(scope="module")
def nets(tmp_path_factory):
    file = tmp_path_factory.mktemp("nets") / "nets.py"
    file.write_text(NETS)
    yield str(file)
    sys.path.remove(str(file.parent))


def build(nets, module, data=None, **settings):
    loss = settings.pop("loss", "")
    settings["loss"] = f"{nets}:{loss}" if loss in ("cubes", "hinge", "each", "plain", "failing") else loss
    return Torch(module=f"{nets}:{module}", **settings).build(data or dataset(3, rows=ROWS))


def in_numpy(task, classes):
    """The same perceptron as 'mlp', and the order of its vector: there each matrix is transposed, biases below."""
    settings, outputs = task.settings, classes or 1
    other = MLP(hidden="6", activation="tanh", l2=settings.l2, batch=settings.batch).build(dataset(classes, rows=ROWS))
    order = [np.arange(24).reshape(6, 4).T.ravel(), np.arange(24, 30)]
    order += [30 + np.arange(6 * outputs).reshape(outputs, 6).T.ravel(), 30 + np.arange(6 * outputs, 7 * outputs)]
    return other, np.concatenate(order)


def test_a_perceptron_of_torch_is_that_of_numpy(nets):
    task = build(nets, "perceptron", batch=7, l2=0.01)
    w = task.start(np.random.default_rng(0)).astype(np.float64)
    other, order = in_numpy(task, 3)
    assert task.dim == other.dim
    weights, models = np.random.default_rng(2).random(ROWS), np.array([w, w / 2])
    assert task.loss(w) == pytest.approx(other.loss(w[order]), rel=1e-6)
    for rng in (lambda: None, lambda: np.random.default_rng(4)):
        assert np.allclose(task.grad(w, rng())[order], other.grad(w[order], rng()), atol=1e-6)
        for each in (weights, np.where(weights < 0.6, 0, weights), np.zeros(ROWS)):
            ours, theirs = task.weighted_grad(w, each, rng()), other.weighted_grad(w[order], each, rng())
            assert np.allclose(ours[order], theirs, atol=1e-6)
    same = models[:, order]
    assert np.allclose(task.row_losses(models), other.row_losses(same), atol=1e-6)
    assert np.allclose(task.held_out_losses(models), other.held_out_losses(same), atol=1e-6)
    assert np.allclose(task.half_grads(models)[:, order], other.half_grads(same), atol=1e-6)
    assert task.evaluate(w) == pytest.approx(other.evaluate(w[order]), rel=1e-5)
    shares = np.array([0.3, 0.7])
    assert task.blend(models, shares) == pytest.approx(other.blend(same, shares), rel=1e-5)
    assert task.window(3, 8).surprise(w) == pytest.approx(other.window(3, 8).surprise(w[order]), rel=1e-5)


def test_for_numbers_the_loss_is_the_mean_square_which_is_twice_that_of_the_perceptron_in_numpy(nets):
    task = build(nets, "perceptron", dataset(0, rows=ROWS), batch=0)
    w = task.start(np.random.default_rng(0)).astype(np.float64)
    other, order = in_numpy(task, 0)
    assert task.loss(w) == pytest.approx(2 * other.loss(w[order]), rel=1e-6)
    assert np.allclose(task.grad(w)[order], 2 * other.grad(w[order]), atol=1e-4)
    ours, theirs = task.evaluate(w), other.evaluate(w[order])
    assert ours.keys() == theirs.keys()
    assert all(ours[key] == pytest.approx(theirs[key], rel=1e-5) for key in ours if key != "train_loss")
    loss, square = task.surprise(w)
    assert loss == pytest.approx(square)


@pytest.mark.parametrize(("loss", "classes"), [("cubes", 0), ("hinge", 3)])
def test_a_loss_of_ones_own_is_evaluated_row_by_row(nets, loss, classes):
    task = build(nets, "perceptron", dataset(classes, rows=ROWS), loss=loss, l2=0.02, batch=0)
    w = task.start(np.random.default_rng(1)).astype(np.float64)
    slope = differences(task.loss, w, 1e-2)  # in single precision
    assert np.allclose(task.grad(w), slope, atol=2e-3 * max(1, np.abs(slope).max()))
    assert task.row_losses(w[None]).mean() == pytest.approx(task.loss(w) - 0.01 * w @ w, rel=1e-5)
    assert np.allclose(task.weighted_grad(w, np.ones(ROWS)), task.grad(w), rtol=1e-5, atol=1e-5)
    metrics = task.evaluate(w)
    assert metrics["held_out_loss"] == pytest.approx(task.held_out_losses(w[None]).mean(), rel=1e-5)
    assert ("test_error" if classes else "test_rmse") in metrics


def test_the_vector_holds_every_trainable_parameter_once_and_layers_are_the_children(nets):
    task = build(nets, "Named")
    sizes = {name: layer.where.stop - layer.where.start for name, layer in task.layers.items()}
    assert sizes == {"scale": 1, "first": 20, "tied": 16, "again": 4, "head": 15}
    assert task.dim == 56
    assert [layer.where.start for layer in task.layers.values()] == [0, 1, 21, 37, 41]
    changed = task.start(np.random.default_rng(0))
    changed[task.layers["tied"].where] *= 2  # both of its uses change with it
    task.loss(changed)
    module = task.network.module
    assert torch.equal(module.tied.weight, module.again.weight)
    assert np.allclose(module.tied.weight.detach().numpy().ravel(), changed[task.layers["tied"].where])
    assert list(build(nets, "perceptron").layers) == ["0", "2"]
    assert build(nets, "lazy").dim == 5 * 5 + 6 * 3


def test_it_starts_as_the_module_does_and_the_same_on_all_ranks(nets):
    task, other = build(nets, "perceptron"), build(nets, "perceptron", dataset(3, rows=20))
    torch.manual_seed(1)
    before = torch.get_rng_state()
    w = task.start(make_rng(0, Purpose.START))
    assert np.array_equal(w, other.start(make_rng(0, Purpose.START)))
    assert not np.array_equal(w, task.start(make_rng(1, Purpose.START)))
    assert torch.equal(torch.get_rng_state(), before), "the user's own random state is restored"
    assert np.abs(w[:24]).max() <= 0.5  # U(-1/sqrt(4), 1/sqrt(4)), PyTorch's own
    assert w.dtype == np.float32


def test_dropout_follows_the_stream_of_the_batch_and_is_off_in_metrics(nets):
    task = build(nets, "dropping", batch=ROWS)  # all rows, and still random
    w = task.start(np.random.default_rng(0))
    grads = [task.grad(w, np.random.default_rng(seed)) for seed in (1, 1, 2)]
    assert np.array_equal(grads[0], grads[1])
    assert not np.array_equal(grads[0], grads[2])
    assert np.array_equal(task.grad(w), task.grad(w))
    assert task.evaluate(w) == task.evaluate(w)
    wide = w.astype(np.float64)
    slope = differences(lambda v: task.loss(v, np.random.default_rng(5)), wide, 1e-2)
    assert np.allclose(task.grad(wide, np.random.default_rng(5)), slope, atol=1e-2)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_arguments_are_not_written_to_and_every_gradient_is_a_new_vector(nets, dtype):
    task = build(nets, "perceptron", batch=5)
    w = task.start(np.random.default_rng(0)).astype(dtype)
    w.setflags(write=False)
    first = task.grad(w, np.random.default_rng(0))
    copy, second = first.copy(), task.grad(w, np.random.default_rng(1))
    task.evaluate(w)
    assert first.dtype == dtype
    assert np.array_equal(first, copy)
    assert not np.shares_memory(first, second)
    assert not np.shares_memory(first, w)


def test_back_propagation_adds_to_the_returned_vector(nets):
    """So that there is memory for one vector only."""
    task = build(nets, "perceptron")
    w, addresses = task.start(np.random.default_rng(0)), []
    for each in task.network.module.parameters():
        each.register_post_accumulate_grad_hook(lambda each: addresses.append(each.grad.data_ptr()))
    first = task.grad(w).ctypes.data
    assert sorted(address - first for address in addresses) == [0, 24 * 4, 30 * 4, 48 * 4]


def test_models_of_nan_have_infinite_losses_and_missing_rows_none(nets):
    task, data = build(nets, "perceptron"), dataset(3, rows=ROWS)
    assert np.isposinf(task.held_out_losses(np.full((1, task.dim), np.nan))).all()
    empty = build(nets, "perceptron", type(data)(data.x, data.y, *[data.x[:0], data.y[:0]] * 2, classes=3))
    assert empty.held_out_losses(np.zeros((2, empty.dim))).shape == (2, 0)
    assert empty.evaluate(np.zeros(empty.dim)).keys() == {"train_loss"}


@pytest.mark.parametrize(
    ("module", "settings", "named"),
    [
        ("running", {}, "'1.running_mean'"),
        ("Counting", {}, "'seen'"),
        ("narrow", {}, r"\(4, 2\) of 4 rows.* 3 classes"),
        ("still", {}, "no parameter"),
        ("complex_", {}, "'weight' of torch.complex64"),
        ("misfit", {}, r"shape \(4, 4\): RuntimeError"),
        ("raising", {}, "RuntimeError: no luck"),
        ("no_module", {}, "makes a int"),
        ("missing", {}, "'missing'"),
        ("perceptron", {"loss": "each"}, r"loss '.*:each' makes a tensor of shape \(4,\)"),
        ("perceptron", {"loss": "plain"}, r"loss '.*:plain' makes a float"),
        ("perceptron", {"loss": "failing"}, r"loss '.*:failing' fails: RuntimeError"),
        ("perceptron", {"loss": "mse"}, r"\(4, 3\) of 4 rows; mse"),
        ("perceptron", {"device": "cuda:99"}, "device=cuda:99"),
    ],
)
def test_a_module_or_a_loss_that_does_not_fit_is_refused_in_one_line(nets, module, settings, named):
    with pytest.raises(ConfigError, match=named) as refused:
        build(nets, module, **settings)
    lines_of_traceback = str(refused.value).splitlines()[1:]
    assert all("nets.py" in line for line in lines_of_traceback[::2])
    assert bool(lines_of_traceback) == ("no luck" in str(refused.value) or " fails: " in str(refused.value))


def test_labels_outside_the_head_and_losses_for_other_data_are_refused(nets):
    data = dataset(3, rows=ROWS)
    y = data.y.copy()
    y[3] = 7
    with pytest.raises(ConfigError, match=r"none of 0 \.\. 2"):
        build(nets, "perceptron", type(data)(data.x, y, data.x, y, data.x, y, classes=3))
    assert build(nets, "wide").dim == 45
    with pytest.raises(ConfigError, match="cross-entropy"):
        build(nets, "perceptron", dataset(0), loss="cross-entropy")


@pytest.mark.parametrize("wrong", [{"device": "gpu"}, {"threads": 0}, {"loss": "mae"}])
def test_a_wrong_setting_is_refused_with_its_value(wrong):
    ((key, value),) = wrong.items()
    with pytest.raises(ConfigError, match=f"'torch' has {key}={value!r}"):
        Torch("a.py:B", **wrong)


@pytest.mark.parametrize("private", ["", "2"])
def test_ranks_learn_together_on_the_shared_layers(nets, private):
    raw = {"data": "synthetic:classes=2,rows=60,features=4", "task": f"torch:{nets}:perceptron,batch=16", "ranks": 4}
    raw |= {"algorithm": "diffusion:step_size=0.5", "dtype": "float32", "private": private, "held_out": 0.2}
    raw |= {"screen": "ubar", "byzantine": [{"ranks": [2], "attack": "sign-flip"}], "topology": "complete"}
    planned = plan(parse_config(raw))
    nodes = [planned.node(rank) for rank in range(4)]
    losses = [
        [nodes[rank].task.loss(states[rank].x) for rank in (0, 1, 3)]
        for states in (run_nodes(nodes, 0), run_nodes(nodes, 15))
    ]
    assert np.mean(losses[1]) < 0.8 * np.mean(losses[0])
    task = nodes[0].task
    layer = task.layers[private].where if private else slice(0, 0)
    assert nodes[0].message_shape[1] == task.dim - (layer.stop - layer.start)


def test_the_ranks_of_a_machine_take_its_devices_in_turn(monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    assert Torch("a.py:B").uses_device
    assert [Torch("a.py:B").on(index).device for index in range(3)] == ["cuda:0", "cuda:1", "cuda:0"]
    assert Torch("a.py:B", device="cuda:1").on(0).device == "cuda:1"
    assert Torch("a.py:B", device="cpu").on(1).device == "cpu"


@pytest.mark.skipif(not torch.cuda.is_available(), reason="there is no GPU")
def test_on_a_gpu_it_is_the_same_but_for_rounding(nets):
    tasks = [build(nets, "perceptron", batch=7, device=device, l2=0.01) for device in ("cpu", "cuda")]
    w = tasks[0].start(np.random.default_rng(0))
    here, there = (task.grad(w, np.random.default_rng(1)) for task in tasks)
    assert np.allclose(here, there, atol=1e-5)
    assert tasks[1].parts.train.x.is_cuda
    assert tasks[0].evaluate(w) == pytest.approx(tasks[1].evaluate(w), rel=1e-4)
    assert np.array_equal(there, tasks[1].grad(w, np.random.default_rng(1)))


def test_batch_norm_is_a_function_of_the_parameters_and_the_own_rows(nets, tmp_path):
    rng = np.random.default_rng(0)
    x, y = 5 + 3 * rng.standard_normal((60, 4)), np.arange(60) % 3
    np.savez(tmp_path / "own.npz", x=x, y=y, task=np.arange(60) // 20)
    settings = {
        "data": {"name": "file", "path": str(tmp_path / "own.npz")},
        "task": {"name": "torch", "module": f"{nets}:normed", "batch": 8},
        "algorithm": "fedavg-gossip:optimizer=adam,step_size=0.05",
        "rounds": 6,
        "dtype": "float32",
        "out": str(tmp_path / "run"),
    }
    assert start_run(lambda: settings, quiet=True) == 0
    planned = plan(parse_config(settings))
    task, run = planned.node(1).task, dmtl.load(tmp_path / "run")
    w = run.model("1").models[0].astype(np.float32)
    before = task.evaluate(w)
    task.grad(w, np.random.default_rng(1))  # which sees other means
    assert task.evaluate(w) == before
    test = planned._data.get_unscaled_data(1)
    np.testing.assert_allclose(run.probabilities(test.test_x, "1"), task.predictions(w), atol=1e-6)
    assert run.probabilities(test.test_x[:1], "1") == pytest.approx(task.predictions(w)[:1], abs=1e-6)  # a single row


def test_mixed_precision_changes_a_gradient_a_little(nets):
    data = dataset(3)
    exact, mixed = (build(nets, "perceptron", data, precision=kind) for kind in ("float32", "bfloat16"))
    w = exact.start(np.random.default_rng(0)).astype(np.float32)
    one, other = exact.grad(w), mixed.grad(w)
    assert 0 < np.linalg.norm(one - other) < 0.02 * np.linalg.norm(one)
    assert exact.evaluate(w) == mixed.evaluate(w)
