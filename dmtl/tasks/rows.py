"""Base classes of tasks whose loss is a mean over rows of data.

A task implements the loss of single rows, its gradient, and its metrics on any rows. From these the base classes derive
mini-batches, the two halves of the training rows, windows of consecutive rows, and the reported metrics. Most tasks are
a ``RidgeTask``, and the linear ones are a ``linear.LinearTask``.
"""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, is_dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple, Self, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import Batched, BatchError, number
from dmtl.core._component import default
from dmtl.core.arrays import get_version
from dmtl.core.checks import check_non_negative
from dmtl.core.errors import ConfigError
from dmtl.core.task import Halving, TaskSettings, Weighted, Windowed
from dmtl.core.task._extensions import Classifier
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import append_ones_column, get_stored_entries, is_sparse
from dmtl.data.split import count_repeats, draw_held_out
from dmtl.tasks._row_values import refuse_unused_row_values, validate_row_values

Targets = NDArray[np.floating[Any]]
"""Encoded targets: numbers or signs (m,), or one-hot rows (m, classes)."""
_SAMPLED_ROWS = 32
"""The size of the fixed sample of training rows on which a neural network compares models."""
_MAX_HELD_OUT_ROWS = 500
"""The maximum number of training rows that a neural network holds out, as they are evaluated in every round."""
_MIN_KEPT_ROWS = 500
"""The number of rows from which a forward pass costs far more than a digest of the model."""
_MAX_KEPT_NUMBERS = 2**18
"""The largest size of outputs that are kept. Those of a language model could fill the memory."""
_KEPT_OUTPUTS = 4
"""A task keeps the outputs for its training rows and its test rows, in a run and in its twin."""


class Part(NamedTuple):
    """A set of rows, with features and targets in the form that a loss needs."""

    x: Mat
    """(m, q) The features. With a bias, q = p + 1 and the last column is the constant 1; otherwise q = p."""
    y: Targets

    @property
    def weights(self) -> Vec | None:
        """The factor (m,) of each row's loss, or None if all factors are 1."""
        return None

    @property
    def offsets(self) -> Vec | None:
        """The logarithm (m,) of each row's exposure, or None if there is no exposure."""
        return None


class WeightedPart(NamedTuple):
    """A ``Part`` whose rows have weights or offsets.

    It is a class of its own, so that code which unpacks a part into ``x, y`` fails on it and cannot ignore them.
    """

    x: Mat
    y: Targets
    weights: Vec | None
    offsets: Vec | None


def select_rows(part: Part, rows: Any) -> Part:
    """Return the ``rows`` of a part, given as indices, a mask or a slice, with their weights and offsets."""
    targets: Any = part.y
    # The rows of a batch of ranks answer for any attribute, so the class is asked. PyTorch's own copy would wait.
    if hasattr(type(targets), "is_cuda") and targets.is_cuda and type(rows) is np.ndarray:
        from dmtl.core.device.transfers import upload

        rows = upload(np.flatnonzero(rows) if rows.dtype == np.bool_ else rows, part.y.device)
    return type(part)._make(None if column is None else column[rows] for column in part)


def to_double_precision(part: Part) -> Part:
    """Return the same rows in double precision."""
    return type(part)._make(None if column is None else column.astype(np.float64, copy=False) for column in part)


def apply_weights(part: Part, values: Mat) -> Mat:
    """Return ``values``, (m,) or (m, classes), times the weight of each row."""
    if (weights := part.weights) is None:
        return values
    return values * (weights if values.ndim == 1 else weights[:, None])


def average_rows(part: Part, values: NDArray[Any]) -> float:
    """Return the weighted mean of ``values`` (m,)."""
    if (weights := part.weights) is None:
        return number(np.mean(values))
    return number(np.sum(weights * values)) / number(np.sum(weights))


class Parts(NamedTuple):
    """The training, held-out and test rows of one rank."""

    train: Part
    held_out: Part
    test: Part
    half: Mask | None
    """(m,) A mask of the training rows in the second half, or None if that half is every second row."""
    level: float = 0.0
    """The constant that was subtracted from the targets; see ``Dataset``."""
    unit: float = 1.0
    """The divisor of the targets. Errors and predictions are converted back to the user's units, but losses are not."""
    repeats: float = 1.0
    """The number of training rows per distinct observation of the target; see ``count_repeats``."""
    deviations: Vec | None = None
    """(p,) The divisors of the features; see ``Dataset``."""
    observed_x: Mat | None = None
    """The training features as they were measured, if the discount of groups has changed them."""


class Rescalable(TaskSettings):
    """Settings of a task that learns numeric targets on any scale, and reports errors in the units of the user."""

    __slots__ = ()

    @default
    def rescaled(self) -> bool:
        """Whether targets are standardised by default."""
        return True

    @default
    def centred(self) -> bool:
        """Whether a constant may be subtracted from the targets, which requires an intercept."""
        return getattr(self, "bias", True)


class RidgeSettings(TaskSettings):
    """Settings of a task whose loss has a ridge."""

    __slots__ = ()

    @default
    def l2(self) -> float:
        """The weight of the ridge penalty."""
        return 0.0

    @default
    def bias(self) -> bool:
        """Whether the last feature is a constant 1."""
        return False


@dataclass(frozen=True, slots=True, eq=False)
class RowTask(Windowed):
    """A task whose loss is a mean over rows."""

    settings: TaskSettings
    parts: Parts

    @property
    def batches(self) -> int:
        """The number of mini-batches in an epoch."""
        return -(-self.training_rows // self.settings.batch) if self.settings.batch else 1

    @property
    def training_rows(self) -> int:
        """The number of training rows, over which the loss is a mean."""
        return len(self.parts.train.y)

    @property
    def held_out_rows(self) -> int:
        """The number of local rows that are held out for comparing models."""
        return len(self.parts.held_out.y)

    @property
    def _sampled_rows(self) -> Part:
        """The rows from which mini-batches are drawn.

        Tasks that are computed as one batch can combine these rows even if their row counts differ.
        """
        return self.parts.train

    def held_out_losses(self, models: Mat) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, d) on each held-out row, without the ridge."""
        return self._compute_model_losses(self.parts.held_out, models)

    def test_losses(self, w: Vec) -> Vec:
        """Return the loss of ``w`` (d,) on each test row, without the ridge."""
        return self._compute_row_losses(self.parts.test, w) if len(self.parts.test.y) else np.zeros(0)

    def window(self, first: int, last: int) -> Self:
        """Return the task with only the training rows ``first`` to ``last - 1``.

        Values that were computed from all training rows, such as the smoothness, are not updated.
        """
        if not is_dataclass(type(self)):  # A batch stands in for its tasks.
            raise BatchError("each task makes its own window")
        return replace(
            self, parts=self.parts._replace(train=select_rows(self.parts.train, slice(first, last)), half=None)
        )

    def evaluate(self, w: Vec) -> dict[str, float]:
        """Return the training loss at ``w`` (d,), and the metrics on the held-out and test rows."""
        return report_metrics(self.parts, self.loss(w), lambda part: self._compute_metrics(part, w))

    def predictions(self, w: Vec) -> Mat:
        """Return the predictions of ``w`` (d,) for the test rows: numbers (t,), or class probabilities (t, classes)."""
        predictions, level, unit = self._predict(self.parts.test, w), self.parts.level, self.parts.unit
        return predictions if (level, unit) == (0, 1) else level + unit * predictions.astype(np.float64)

    def _predict(self, part: Part, w: Vec) -> Mat:
        """Return the predictions for some rows. This default raises ConfigError."""
        raise ConfigError(f"{type(self).__name__} does not say how it predicts. Give it a method predictions(w).")

    @abstractmethod
    def _compute_row_losses(self, part: Part, w: Vec) -> Vec:
        """Return the loss (m,) of each row times its weight, without the ridge."""

    @abstractmethod
    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        """Return the metrics on some rows, by name."""

    def _compute_mean_loss(self, part: Part, w: Vec) -> float:
        """Return the mean loss of some rows, without the ridge."""
        return number(np.mean(self._compute_row_losses(part, w)))

    def _compute_reported_loss(self, part: Part, w: Vec) -> float:
        """Return the weighted mean of the rows' losses.

        This divides by the sum of the weights, whereas ``_compute_mean_loss`` divides by the number of rows.
        """
        loss = self._compute_mean_loss(part, w)
        return loss if part.weights is None else loss / number(np.mean(part.weights))

    def _compute_model_losses(self, part: Part, models: Mat) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, d) on some rows, with infinity in place of NaN."""
        array_prototype: Any = models if type(cast(Any, models)) is Batched else None
        # A copy of a model is aligned as in a batch, on which the last bits of a product may depend.
        with np.errstate(all="ignore"):  # A malicious model may overflow.
            losses = np.array(
                [self._compute_row_losses(part, w.copy()) for w in models], np.float64, like=array_prototype
            )
        losses = losses.reshape(len(models), len(part.y))
        losses[np.isnan(losses)] = np.inf
        return losses


@dataclass(frozen=True, slots=True, eq=False)
class RidgeTask(RowTask, Halving):
    """A task with the loss f(w) = 1/m sum_i loss_i(w) + l2/2 |w|^2."""

    settings: RidgeSettings
    ridges: Vec | None = field(default=None, kw_only=True)
    """(d,) The ridge of each parameter, or None if the intercepts have the same ridge ``l2`` as the rest."""

    @property
    def _l2(self) -> float | Vec:
        """The ridge, as one number for all parameters or as a vector (d,)."""
        return self.settings.l2 if self.ridges is None else self.ridges

    def _get_loss_rows(self) -> Part:
        """Return the training rows, or fewer rows on which every model has the same mean loss."""
        return self.parts.train

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Return the loss f at ``w`` (d,), on a mini-batch if ``rng`` is given."""
        is_full = rng is None or not self.settings.batch
        part = self._get_loss_rows() if is_full else draw_batch(self.parts.train, self.settings.batch, rng)
        ridge = self.settings.l2 * number(w @ w) if self.ridges is None else number(w @ (self.ridges * w))
        return self._compute_mean_loss(part, w) + ridge / 2

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient (d,) of f at ``w``, on a mini-batch if ``rng`` is given."""
        return self._compute_gradient(draw_batch(self.parts.train, self.settings.batch, rng), w, rng)

    @abstractmethod
    def _compute_gradient(self, part: Part, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient (d,) of f on some rows. ``rng`` is for random layers such as dropout."""

    def row_losses(self, models: Mat) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, d) on each training row, without the ridge."""
        return self._compute_model_losses(self.parts.train, models)

    def half_grads(self, pair: Mat, rng: np.random.Generator | None = None) -> Mat:
        """Return the gradients (2, d) of ``pair[0]`` on half 0 of the training rows and of ``pair[1]`` on half 1.

        Both are 0 if there are too few rows for two halves.
        """
        gradients = np.zeros_like(pair)
        for half_index, w in enumerate(pair):
            rows = self._select_half(half_index)
            if len(rows.y):
                gradients[half_index] = self._compute_gradient(draw_batch(rows, self.settings.batch, rng), w, rng)
        return gradients

    def half_losses(self, models: Mat, which: int) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, d) on each row of half 0 or 1."""
        return self._compute_model_losses(self._select_half(which), models)

    def _select_half(self, half_index: int) -> Part:
        """Return half 0 or 1 of the training rows. Both halves are empty if either would have fewer than two rows."""
        y = self.parts.train.y
        is_in_second_half = self.parts.half
        if is_in_second_half is None:
            rows: Any = slice(half_index, None, 2) if len(y) >= 4 else slice(0)
        else:
            rows = is_in_second_half == bool(half_index) if 2 <= is_in_second_half.sum() <= len(y) - 2 else slice(0)
        return select_rows(self.parts.train, rows)


@dataclass(frozen=True, slots=True, eq=False)
class NetworkTask(RidgeTask, Weighted, Classifier):
    """The base class of neural networks, a ridge task whose gradient accepts a weight for each row.

    Class labels are one-hot rows or integers.
    """

    _trigger: float | None = field(default=None, kw_only=True)
    """The feature value of the backdoor trigger whose success rate is reported, or None."""
    _groups: NDArray[np.int64] | None = field(default=None, kw_only=True)
    """The ``split_groups`` of the data. Rows of one group are held out together."""
    _divisions: dict[object, tuple[NetworkTask, NetworkTask]] = field(default_factory=dict, init=False, repr=False)
    """A cache of the results of ``_divide_rows``, which has to copy the rows."""
    _kept_outputs: dict[object, Any] = field(default_factory=dict, init=False, repr=False)
    """The latest results of ``_score_once``."""

    def _score_once(self, part: Part, w: Vec, forward: Callable[[], Any], version: int = 0) -> Any:
        """Return ``forward()``, the outputs at ``w`` for some rows, which the caller must not modify.

        Metrics, the losses of rows and probabilities follow from the same outputs, so those for all training rows and
        all test rows are kept. ``version`` must change whenever anything but ``w`` changes the outputs.
        """
        is_test = part is self.parts.test
        if not (is_test or part is self.parts.train) or len(part.y) < _MIN_KEPT_ROWS:
            return forward()
        key = is_test, version, get_version(w)
        outputs = self._kept_outputs.pop(key) if key in self._kept_outputs else forward()
        if math.prod(outputs.shape) <= _MAX_KEPT_NUMBERS:
            self._kept_outputs[key] = outputs
        if len(self._kept_outputs) > _KEPT_OUTPUTS:
            del self._kept_outputs[next(iter(self._kept_outputs))]
        return outputs

    def evaluate(self, w: Vec) -> dict[str, float]:
        """Return the metrics at ``w`` (d,). In a run with a backdoor attack, they include its success rate."""
        metrics = RowTask.evaluate(self, w)
        if self._trigger is not None:
            test = self.parts.test
            non_target_rows = select_rows(test, test.y[:, 0] == 0 if test.y.ndim == 2 else test.y != 0)
            if len(non_target_rows.y):
                metrics["backdoor_success"] = (
                    1 - self._compute_metrics(_add_trigger(non_target_rows, self._trigger), w)["error"]
                )
        return metrics

    @contextmanager
    def sample_rows(self, count: int, seed: Sequence[int], keeps_training: bool) -> Iterator[NetworkTask]:
        """Yield a task for one evaluation, whose parts are samples of at most ``count`` rows drawn from ``seed``.

        With ``keeps_training``, the task has all training rows.
        """

        def sample_part(part: Part) -> Part:
            if len(part.y) <= count:
                return part
            return select_rows(part, np.random.default_rng(seed).choice(len(part.y), count, replace=False))

        parts = self.parts._replace(held_out=sample_part(self.parts.held_out), test=sample_part(self.parts.test))
        yield replace(
            self, parts=parts if keeps_training else parts._replace(train=sample_part(parts.train), half=None)
        )

    def _rotate_labels(self) -> Self:
        """Return the task in which each training row has the next class, cyclically, as its label."""
        x, y = self.parts.train
        rotated_labels = np.roll(y, 1, axis=1) if y.ndim == 2 else (y + 1) % self.classes
        return replace(self, parts=self.parts._replace(train=Part(x, rotated_labels)))

    def _plant_trigger(self, value: float) -> Self:
        return replace(self, parts=self.parts._replace(train=_add_trigger(self.parts.train, value)))

    def _add_trigger_metric(self, value: float) -> Self:
        return replace(self, _trigger=value)

    def _predict_each(self, part: Part, models: Iterable[Vec]) -> Sequence[Mat]:
        """Return the predictions of several models for some rows."""
        return [self._predict(part, model) for model in models]

    def _sample_losses(self, models: Mat) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, d) on a few training rows, which are always the same."""
        return self._compute_model_losses(self._balanced_sample, models)

    @cached_property
    def _balanced_sample(self) -> Part:
        """Evenly spread training rows, with equally many of each class, so that a rare class counts too."""
        labels = self._list_labels()
        order = np.argsort(labels, kind="stable")
        cumulative_weights = np.cumsum(1 / np.bincount(labels)[labels[order]])
        quantiles = (np.arange(_SAMPLED_ROWS) + 0.5) / _SAMPLED_ROWS
        return select_rows(
            self.parts.train, order[np.searchsorted(cumulative_weights, quantiles * cumulative_weights[-1])]
        )

    @cached_property
    def _sample_targets(self) -> Mat | None:
        """The ideal predictions (rows, outputs) for ``_balanced_sample``, or None if they are unknown or constant."""
        if not self._predicts_targets():
            return None
        y = np.array(self._balanced_sample.y.tolist(), np.float64)
        targets = (
            1.0 * (y[:, None] == np.arange(self.classes)) if self.classes and y.ndim == 1 else y.reshape(len(y), -1)
        )
        return targets if (targets != targets[0]).any() else None

    def _predicts_targets(self) -> bool:
        """Return whether ``_predict`` is known to estimate the targets, or the probabilities of the classes."""
        return True

    def _list_labels(self) -> NDArray[np.int64]:
        """Return the class of each training row, or 0 for all rows in regression."""
        y = self.parts.train.y
        return np.array((y.argmax(1) if y.ndim == 2 else y).tolist() if self.classes else [0] * len(y), np.int64)

    def _divide_rows(self, share: float, by_groups: bool = False) -> tuple[NetworkTask, NetworkTask]:
        """Split off a ``share`` of the training rows, and return two tasks: one with the rest, and one with that share.

        At most ``_MAX_HELD_OUT_ROWS`` rows are split off, and with ``by_groups`` the rows of a group stay together. If
        the task already has held-out rows, the first result keeps all training rows, and the second trains on the
        held-out rows.
        """
        if (share, by_groups) not in self._divisions:
            train = self.parts.train
            held_out = self.parts.held_out
            if not self.held_out_rows:
                is_held_out = self._choose_rows(min(round(share * self.training_rows), _MAX_HELD_OUT_ROWS), by_groups)
                held_out = select_rows(train, np.flatnonzero(is_held_out))
                train = select_rows(train, np.flatnonzero(~is_held_out))
            tasks = [replace(self, parts=self.parts._replace(train=part, half=None)) for part in (train, held_out)]
            self._divisions[share, by_groups] = tasks[0], tasks[1]
        return self._divisions[share, by_groups]

    def _choose_rows(self, count: int, by_groups: bool) -> Mask:
        """Return a mask that is True for about ``count`` training rows, and is the same in every call.

        With ``by_groups``, the rows of a group are chosen together.
        """
        rows = np.arange(self.training_rows)
        if not by_groups:  # Multiples of the golden ratio spread evenly over both sorted and periodic rows.
            return np.isin(rows, np.argsort((rows + 1) * (1 + math.sqrt(5)) / 2 % 1)[:count])
        groups = rows if self._groups is None else np.resize(self._groups, len(rows))  # Poisoning may add rows.
        return draw_held_out(self._list_labels(), groups, count, np.random.default_rng(0))

    def weighted_grad(self, w: Vec, weights: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient (d,) at ``w``, with each row's term multiplied by its entry of ``weights`` (m,)."""
        rows, row_weights = _drop_zero_weights(
            weights, draw_batch_indices(self.training_rows, self.settings.batch, rng)
        )
        return (
            self._compute_gradient(select_rows(self.parts.train, rows), w, rng, row_weights)
            if len(row_weights)
            else w * self.settings.l2
        )

    @abstractmethod
    def _compute_gradient(
        self, part: Part, w: Vec, rng: np.random.Generator | None = None, weights: Vec | None = None
    ) -> Vec:
        """Return the gradient (d,) of f on some rows, with each row's term multiplied by its ``weights`` (m,)."""


def _add_trigger(part: Part, value: float) -> Part:
    """Return the rows with a backdoor trigger, ``value`` in the first twentieth of the features, and the label 0."""
    x = part.x * 1  # This copies arrays and tensors alike.
    x[:, : max(x.shape[1] // 20, 1)] = value
    y = part.y * 0
    if y.ndim == 2:
        y[:, 0] = 1
    return Part(x, y)


def check_task_settings(task: str, l2: float, batch: int) -> None:
    """Raise ConfigError unless ``l2`` is finite and at least 0, and ``batch`` is at least 0."""
    check_non_negative(task, "l2", l2, "the weight of the ridge")
    if batch < 0:
        raise ConfigError(f"'{task}' has batch={batch}. batch is a number of rows, at least 1, or 0 for all rows.")


def make_wrong_data_error(task: str, expected_targets: str, classes: int) -> ConfigError:
    """Return the error for data whose targets do not suit the ``task``, with advice on what to use instead."""
    if classes == 0:
        return ConfigError(
            f"task '{task}' is for {expected_targets}; the data are for regression. Use 'least-squares'."
        )
    advice = "Add rows of another class." if classes == 1 else "Use 'softmax'."
    return ConfigError(f"task '{task}' is for {expected_targets}; the data have {classes}. {advice}")


def prepare_parts(
    task: str,
    data: Dataset,
    bias: bool,
    encode: Callable[[Vec], Targets],
    *,
    takes_weights: bool = False,
    takes_exposure: bool = False,
) -> Parts:
    """Return the rows of ``data`` with the bias column and encoded targets, in float32 if the data are, else float64.

    Raises ConfigError if there is no training row or no column, if a number is not finite, or if the data have weights
    or an exposure that the task does not support.
    """
    refuse_unused_row_values(
        task, data.weights is not None and not takes_weights, data.exposure is not None and not takes_exposure
    )
    dtype = np.dtype(np.float32 if data.x.dtype == np.float32 else np.float64)

    def make_part(x: Mat, y: Vec) -> Part:
        rows = append_ones_column(x, dtype) if bias else x.astype(dtype, copy=False)
        return Part(
            rows if is_sparse(rows) or rows.flags.c_contiguous else np.ascontiguousarray(rows), encode(y).astype(dtype)
        )

    train, held_out, test = (
        make_part(data.x, data.y),
        make_part(data.held_x, data.held_y),
        make_part(data.test_x, data.test_y),
    )
    repeats = count_repeats(data.y, data.split_groups)
    parts = Parts(train, held_out, test, data.half, data.level, data.unit, repeats, data.deviations)
    if 0 in parts.train.x.shape:
        raise ConfigError(f"task '{task}' needs a training row and a parameter; x has the shape {data.x.shape}.")
    if not all(np.isfinite(get_stored_entries(array)).all() for rows in parts[:3] for array in rows):
        raise ConfigError(f"task '{task}' needs finite numbers; the data have NaN or infinity. Drop or fill them.")
    if data.weights is not None or data.exposure is not None:
        parts = _attach_row_values(task, parts, data)
    if not (data.discounts_groups and takes_weights):
        return parts
    from dmtl.tasks.grouped_rows import discount_training_rows  # Runs without groups need not load it.

    if (discounted := discount_training_rows(data, has_counts=takes_exposure)) is data:
        return parts
    if discounted.x is not data.x:
        train = make_part(discounted.x, discounted.y)
        parts = parts._replace(observed_x=parts.train.x)
    return _attach_row_values(task, Parts(train, held_out, test, data.half, *parts[4:]), discounted)


def _attach_row_values(task: str, parts: Parts, data: Dataset) -> Parts:
    """Return the parts with the weights and offsets of ``data``, without training and held-out rows of weight 0."""
    dtype = parts.train.y.dtype

    def validate_columns(name: str, values: RowValues | None, allow_zero: bool) -> Sequence[Vec | None]:
        if values is None:
            return None, None, None
        pairs = zip(values, parts[:3], strict=True)
        return [validate_row_values(task, name, column, len(part.y), dtype, allow_zero) for column, part in pairs]

    weights = validate_columns("weight", data.weights, allow_zero=True)
    exposures = validate_columns("exposure", data.exposure, allow_zero=False)
    train, held_out, test = (
        cast(Part, WeightedPart(part.x, part.y, weight, None if exposure is None else np.log(exposure)))
        for part, weight, exposure in zip(parts[:3], weights, exposures, strict=True)
    )
    half = parts.half
    # Rows of weight 0 would count in the degrees of freedom. Test rows stay, because each of them gets a prediction.
    if train.weights is not None and not (has_weight := train.weights > 0).all():
        if not has_weight.any():
            raise ConfigError(f"task '{task}' needs a training row with a weight above 0; a task of the data has none.")
        train = select_rows(train, has_weight)
        half = None if half is None else half[has_weight]
    if held_out.weights is not None:
        held_out = select_rows(held_out, held_out.weights > 0)
    return parts._replace(train=train, held_out=held_out, test=test, half=half)


def draw_batch(part: Part, size: int, rng: np.random.Generator | None) -> Part:
    """Return a mini-batch of ``size`` distinct rows, in their original order.

    Without ``rng``, or if ``size`` is 0 or covers all rows, the part itself is returned without a copy.
    """
    if rng is None:
        return part
    rows = draw_batch_indices(part.y.shape[0], size, rng)  # Unlike ``len``, a shape may differ between batched tasks.
    return part if isinstance(rows, slice) else select_rows(part, rows)


def draw_batch_indices(count: int, size: int, rng: np.random.Generator | None) -> NDArray[np.int64] | slice:
    """Return the sorted indices of a mini-batch of ``size`` out of ``count`` rows, or a slice of all rows."""
    if rng is None or not 0 < size < count:
        return slice(None)
    return np.sort(rng.choice(count, size, replace=False, shuffle=False))


def _drop_zero_weights(weights: Vec, rows: NDArray[np.int64] | slice) -> tuple[NDArray[np.int64] | slice, Vec]:
    """Return the subset of ``rows`` whose weight is not 0, and the rescaled weights of that subset.

    The weights are multiplied by the share of the rows that remain, so that a mean over the subset equals the mean over
    all ``rows``. If no weight is 0, ``rows`` itself is returned, so a slice stays a slice and no row is copied.
    """
    row_weights = weights[rows]
    if row_weights.all():
        return rows, row_weights
    nonzero_rows = np.arange(len(weights))[rows][row_weights != 0]
    return nonzero_rows, weights[nonzero_rows] * weights.dtype.type(len(nonzero_rows) / len(row_weights))


def compute_weighted_sum(shares: Vec, predictions: Sequence[Mat]) -> Mat:
    """Return the sum of ``predictions`` times ``shares`` (m,), added in the order of the models."""
    total: Mat = np.zeros_like(predictions[0])
    for share, prediction in zip(shares, predictions, strict=True):
        total += share.astype(total.dtype) * prediction
    return total


def report_metrics(parts: Parts, train_loss: float, measure: Callable[[Part], Mapping[str, float]]) -> dict[str, float]:
    """Return ``train_loss`` together with the metrics that ``measure`` computes on the held-out and test rows.

    A part without rows or without weight is left out. An RMSE is converted to the user's units.
    """
    metrics = {"train_loss": train_loss}
    for name, part in (("held_out", parts.held_out), ("test", parts.test)):
        if len(part.y) and (part.weights is None or part.weights.any()):
            for metric, value in measure(part).items():
                metrics[f"{name}_{metric}"] = value * parts.unit if metric == "rmse" else value
    return metrics
