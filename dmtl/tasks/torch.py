"""A task for any PyTorch module and any loss, defined on the flat vector of the module's parameters."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal

import numpy as np

from dmtl.core.arrays import get_version
from dmtl.core.checks import check_at_least
from dmtl.core.device.array import OnDevice
from dmtl.core.device.transfers import download
from dmtl.core.errors import ConfigError
from dmtl.core.task import Layer
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.inputs.places import load_object
from dmtl.tasks._classes import check_labels
from dmtl.tasks._joint_gradients import GradientRequest, compute_gradient
from dmtl.tasks._torch_model import Criterion, TorchModel, import_torch, make_criterion, read_number, set_threads
from dmtl.tasks.gpus import choose_device
from dmtl.tasks.rows import (
    NetworkTask,
    Part,
    Parts,
    Rescalable,
    RidgeSettings,
    check_task_settings,
    draw_batch,
    prepare_parts,
    report_metrics,
)

CHECK_ROWS = 4
"""The number of rows on which a module is checked before round 0."""


@dataclass(frozen=True, slots=True)
class Torch(RidgeSettings, Rescalable):
    """A PyTorch module of the user's own, for classes or numbers; gradients by its back-propagation.

    f(w) = loss(module(rows; w), y) + l2/2 |w|^2, w (d,) all parameters that require a gradient, in the order of
    ``named_parameters()``; others keep the values of a module made with the seed 0.

    ``module`` is a class or a function that returns a torch.nn.Module. It is called with ``features=`` and
    ``classes=`` where it has such parameters. The module gets rows (m, features), which it may reshape, and returns
    scores (m, classes), or a number for each row, (m,) or (m, 1), which becomes (m,). A loss of the user's own is
    called with these and with the targets, labels as whole numbers, and returns their mean over the rows as a tensor
    without axes; of one row it is that row's loss. Models start as the module does, drawn from the run's seed, the
    same on all ranks. The layers are the module's children by their names, so that any of them can be private.

    It computes in single precision, whatever the ``--dtype`` of models and messages.
    Dropout is active in gradients on mini-batches, with the round's random stream; without ``batch`` and for all
    metrics modules are in evaluation mode. BatchNorm takes mean and variance of the batch in gradients, and else of the
    rank's own training rows at the present parameters; messages do not contain them. Other running statistics are
    refused. Several ranks of a machine take its GPUs in turn. The rows stay on the device. With DMTL_ON_DEVICE=1 so
    do the models, if the method, the screen and the attack allow it.

    The loss is not convex: there is no smoothness, and the method needs a step size. Metrics: error and loss, or for
    numbers rmse and r2, and loss where it is the user's own.
    """

    module: str
    """FILE.py:NAME or package.module:NAME"""
    loss: str = ""
    """cross-entropy, mse, or FILE.py:NAME of a function (outputs, targets); empty: by the data, one of the first two"""
    batch: int = 64
    """rows per mini-batch, drawn without replacement; 0: all rows"""
    device: str = "auto"
    """cpu, cuda, cuda:1; auto: cuda where there is one"""
    l2: float = 0.0
    """weight of the ridge, at least 0"""
    precision: Literal["float32", "bfloat16"] = "float32"
    """of the forward pass for gradients; parameters and messages stay as they are"""
    threads: int = 1
    """threads of PyTorch in each process; another number may change the last bits"""

    def __post_init__(self) -> None:
        check_task_settings("torch", self.l2, self.batch)
        if not re.fullmatch(r"auto|cpu|cuda(:\d+)?", self.device):
            raise ConfigError(f"'torch' has device={self.device!r}. Allowed: auto, cpu, cuda, cuda:0, cuda:1 ..")
        check_at_least("torch", "threads", self.threads, 1)
        if self.loss not in ("", "cross-entropy", "mse") and ":" not in self.loss:
            raise ConfigError(f"'torch' has loss={self.loss!r}. Allowed: cross-entropy, mse, FILE.py:FUNCTION.")

    uses_device: ClassVar[bool] = True
    centred: ClassVar[bool] = True
    rescaled: ClassVar[bool] = False  # The module or the loss may expect unscaled targets.

    def on(self, place: int) -> Torch:
        """Return the settings for the rank with the index ``place`` on its machine. Ranks take the GPUs in turn."""
        return replace(self, device=choose_device(self.device, place))

    def build(self, data: Dataset) -> TorchTask:
        """Return the task of a rank with these ``data``."""
        import_torch()
        return build_module_task(self, "torch", load_object(self.module, "the module of 'torch'"), data)

    def _make_criterion(self, classes: int) -> Criterion:
        """Return the loss function that the setting ``loss`` names, by default cross-entropy for classes and else mse.

        Raises ConfigError if cross-entropy has fewer than two classes, or if the user's loss is not callable.
        """
        name = self.loss or ("cross-entropy" if classes else "mse")
        if name == "cross-entropy" and classes < 2:
            raise ConfigError(
                "loss cross-entropy of 'torch' is for two or more classes, and the data have "
                f"{classes or 'numbers'}. Use loss=mse."
            )
        if ":" not in name:
            return make_criterion(name, None)
        custom_loss = load_object(name, "the loss of 'torch'")
        if not callable(custom_loss):
            raise ConfigError(f"the loss of 'torch' {name!r} is no function.")
        return make_criterion(repr(name), custom_loss)


@dataclass(frozen=True, eq=False)
class TorchTask(NetworkTask):
    """A module bound to data; see ``Torch``. Rows and targets are tensors on the device."""

    network: TorchModel
    criterion: Criterion
    classes: int
    _last_loss: list[Any] = field(default_factory=list, init=False, repr=False)
    """A cache of the rows, the version of the parameters and the result of the last call of ``_compute_mean_loss``."""

    runs_on_device = True

    @property
    def dim(self) -> int:
        """The length d of the parameter vector."""
        return self.network.dim

    @property
    def layers(self) -> Mapping[str, Layer]:
        """The layers by name, which are the module's children."""
        return self.network.layers

    def _list_tensor_shapes(self, layer: str) -> list[tuple[int, ...]]:
        tensors = self.network.trainable.items()
        return [tuple(tensor.shape) for name, tensor in tensors if f"{name}.".startswith(f"{layer}.")]

    @contextmanager
    def sample_rows(self, count: int, seed: Sequence[int], keeps_training: bool) -> Iterator[NetworkTask]:
        """Yield a task with samples of the rows. BatchNorm takes its statistics from that task's training rows."""
        reference = self.network.reference
        with super().sample_rows(count, seed, keeps_training) as sampled_task:
            # BatchNorm would otherwise pass over all training rows.
            self.network.reference = sampled_task.parts.train.x
            self.network.invalidate_statistics()
            try:
                yield sampled_task
            finally:
                self.network.reference = reference
                self.network.invalidate_statistics()

    def start(self, rng: np.random.Generator) -> Vec:
        """Return the module's own initial parameters."""
        return self.network.start(_draw_seed(rng))

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Return the loss f(w). With ``rng``, it is computed on a mini-batch and with dropout."""
        if rng is None:
            return super().loss(w)
        part = draw_batch(self.parts.train, self.settings.batch, rng)
        return self.network.compute_loss(self.criterion, w, *part, _draw_seed(rng)) + self.settings.l2 / 2 * float(
            w @ w
        )

    def statistics(self, w: Vec) -> Vec:
        """Return the means and variances of the BatchNorm layers at ``w``."""
        return self.network.compute_norm_statistics(w)

    def with_statistics(self, found: Vec) -> TorchTask:
        """Fix the means and variances of BatchNorm to a result of ``statistics``, and return this same task."""
        self.network.statistics = found
        self.network.invalidate_statistics()
        self._last_loss.clear()
        return self

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return the mean training loss, and the training error rate or, for regression, mean squared error."""
        part = self.parts.train
        outputs = self.network.compute_outputs(w, part.x)
        metrics = self._evaluate_outputs(part, outputs)
        return self._apply_criterion(outputs, part), metrics.get(
            "error", (metrics.get("rmse", 0.0) * self.parts.unit) ** 2
        )

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the predictions of ``models`` (m, d), averaged with the weights ``shares`` (m,).

        For classification the probabilities are averaged, and their logarithms serve as scores.
        """

        def average_outputs(part: Part) -> Any:
            return self.network.blend_outputs(models, shares, part.x, bool(self.classes))

        train = self.parts.train
        return report_metrics(
            self.parts,
            self._apply_criterion(average_outputs(train), train),
            lambda part: self._evaluate_outputs(part, average_outputs(part)),
        )

    def _compute_gradient(
        self, part: Part, w: Vec, rng: np.random.Generator | None = None, weights: Vec | None = None
    ) -> Vec:
        """Return the gradient (d,), with each row's term times its ``weights`` (m,). ``rng`` enables dropout."""
        seed = None if rng is None else _draw_seed(rng)
        arguments = self.criterion, w, part.x, part.y, self.settings.l2, weights, seed
        if not isinstance(w, OnDevice):
            return self.network.gradient(*arguments)
        kind = self.settings, self.classes, self.dim
        gradient: Vec = compute_gradient(GradientRequest(self.network, *arguments), kind)
        return gradient

    def _compute_outputs(self, part: Part, w: Vec) -> Any:
        """Return the module's outputs for some rows, as a copy that the user's loss may modify."""
        network = self.network
        return self._score_once(part, w, lambda: network.compute_outputs(w, part.x), network.statistics_version).clone()

    def _apply_criterion(self, outputs: Mat, part: Part) -> float:
        return read_number(self.criterion.mean(outputs, part.y))

    def _compute_mean_loss(self, part: Part, w: Vec) -> float:
        # An evaluation asks for the training loss twice: by itself, and among the metrics.
        cache = self._last_loss
        version = get_version(w)
        if not (cache and cache[0] is part and cache[1] == version):
            cache[:] = part, version, self._apply_criterion(self.network.compute_outputs(w, part.x), part)
        return float(cache[2])

    def _compute_row_losses(self, part: Part, w: Vec) -> Vec:
        if not len(part.y):
            return np.zeros(0)
        losses: Vec = download(self.criterion.rows(self._compute_outputs(part, w), part.y))
        return losses

    def _predicts_targets(self) -> bool:
        return self.criterion.name == ("cross-entropy" if self.classes else "mse")

    def _predict(self, part: Part, w: Vec) -> Mat:
        return self._predict_each(part, [w])[0]

    def _predict_each(self, part: Part, models: Iterable[Vec]) -> Sequence[Mat]:
        outputs = [self._compute_outputs(part, model) for model in models]
        return list(
            download(import_torch().stack([scores.softmax(1) if self.classes else scores for scores in outputs]))
        )

    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        return self._evaluate_outputs(part, self._compute_outputs(part, w))

    def _evaluate_outputs(self, part: Part, outputs: Any) -> dict[str, float]:
        """Return the metrics of the module's outputs on some rows.

        These are the error rate, or the RMSE and R^2, if the outputs have a suitable shape, and the loss unless it is
        mse.
        """
        y: Any = part.y
        metrics = {}
        if self.classes and outputs.ndim == 2:
            metrics["error"] = int((outputs.argmax(1) != y).sum()) / len(y)
        if not self.classes and outputs.shape == y.shape:
            mse, variance = float(((outputs - y) ** 2).mean()), float(y.var(correction=0))
            metrics |= {"rmse": mse**0.5, **({"r2": 1 - mse / variance} if variance > 0 else {})}
        return metrics if self.criterion.name == "mse" else {**metrics, "loss": self._apply_criterion(outputs, part)}


def build_module_task(settings: Torch, name: str, make_module: Callable[..., Any], data: Dataset) -> TorchTask:
    """Return the task for the module that ``make_module`` builds. Error messages call the task ``name``."""
    device = choose_device(settings.device)
    set_threads(settings.threads)
    loss = settings._make_criterion(data.classes)
    parts = prepare_parts(name, data, False, lambda y: check_labels(y, data.classes) if data.classes else y)
    sizes = {"features": data.x.shape[1], "classes": data.classes}
    uses_bfloat16 = settings.precision == "bfloat16"
    network = TorchModel(f"module {settings.module or name!r}", make_module, sizes, device, uses_bfloat16)
    has_labels = bool(data.classes)
    train, held_out, test = (Part(*network.rows(part.x, part.y, has_labels)) for part in parts[:3])
    network.reference = train.x
    network.check(loss, train.x[:CHECK_ROWS], train.y[:CHECK_ROWS], data.classes)
    parts = Parts(train, held_out, test, *parts[3:])
    return TorchTask(settings, parts, network, loss, data.classes, _groups=data.split_groups)


def _draw_seed(rng: np.random.Generator) -> int:
    return int(rng.integers(2**63))
