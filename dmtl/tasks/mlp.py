"""A multilayer perceptron for classes or numbers, in numpy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, Literal, NamedTuple, get_args

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.task import Layer
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.tasks._classes import class_metrics, cross_entropies, one_hot, probabilities
from dmtl.tasks.rows import (
    NetworkTask,
    Part,
    Rescalable,
    RidgeSettings,
    check_settings,
    prepare,
    report,
    weighted_sum,
)

__all__ = ["MLP", "MLPTask"]

Activation = Literal["relu", "tanh"]


@dataclass(frozen=True, slots=True)
class MLP(RidgeSettings, Rescalable):
    """Multilayer perceptron: classes by softmax and cross-entropy, numbers by half the squared error.

    f(w) = 1/m sum_i loss(h_L(x_i), y_i) + l2/2 |w|^2,  h_0 = x,  h_j = a(h_(j-1) W_j + b_j), and no activation a after
    the last layer. w (d,) holds, layer after layer, W_j row by row and then b_j.

    The layers are 'hidden1', 'hidden2' .. and 'head', so that any of them can be private. The loss is not convex: there
    is no smoothness, and the method needs a step size. A zero model is a saddle point, so models start at random:
    weights N(0, 2 / inputs) for relu and N(0, 1 / inputs) for tanh, biases 0, the same on all ranks of one seed.
    Metrics: error (of equal scores the lowest label is predicted) and loss (without l2), or for numbers rmse and r2.

    The start for relu is that of He, Zhang, Ren and Sun, ICCV 2015.
    """

    hidden: str = "64"
    """widths of the hidden layers, such as 64 or 128x64"""
    activation: Activation = "relu"
    """a"""
    l2: float = 1e-4
    """weight of the ridge, at least 0"""
    batch: int = 0
    """rows per mini-batch, drawn without replacement, where gradients are stochastic; 0: all rows even then"""
    centred: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_settings("mlp", self.l2, self.batch)
        if self.activation not in get_args(Activation):
            raise ConfigError(f"'mlp' has activation={self.activation!r}. It is relu or tanh.")
        if not all(width.isdecimal() and int(width) > 0 for width in self.hidden.split("x")):
            raise ConfigError(f"'mlp' has hidden={self.hidden!r}. Write the widths of its layers, as in 64 or 128x64.")

    def build(self, data: Dataset) -> MLPTask:
        """Return the task of a rank with these ``data``."""
        if data.classes == 1:
            raise ConfigError("task 'mlp' is for numbers or two or more classes; the data have 1. Add another class.")

        def encode(y: Vec) -> Mat:
            return one_hot(y, data.classes) if data.classes else y[:, None]

        parts = prepare("mlp", data, False, encode)
        inner = tuple(int(width) for width in self.hidden.split("x"))
        return MLPTask(
            self, parts, (data.x.shape[1], *inner, data.classes or 1), data.classes, _groups=data.split_groups
        )


class Pass(NamedTuple):
    """What back-propagation needs of a forward pass."""

    inputs: tuple[Mat, ...]
    """the input of each layer, (m, width)"""
    scores: Mat
    """(m, outputs)"""


@dataclass(frozen=True, eq=False)
class MLPTask(NetworkTask):
    """A perceptron bound to data; see ``MLP``."""

    settings: MLP
    widths: tuple[int, ...]
    """of the input, of each hidden layer, and of the output"""
    classes: int

    @cached_property
    def layers(self) -> Mapping[str, Layer]:
        """Each layer's weights with its biases as the last row."""
        by_name, at = {}, 0
        for number, shape in enumerate(zip(self.widths, self.widths[1:], strict=False), 1):
            end = at + (shape[0] + 1) * shape[1]
            name = "head" if number == len(self.widths) - 1 else f"hidden{number}"
            by_name[name] = Layer(slice(at, end), (shape[0] + 1, shape[1]))
            at = end
        return by_name

    @property
    def dim(self) -> int:
        """Length d of the parameter vector."""
        return self.layers["head"].where.stop  # type: ignore[no-any-return]

    def start(self, rng: np.random.Generator) -> Vec:
        """Return weights N(0, g / inputs), g = 2 for relu and 1 for tanh, and biases of 0."""
        gain = 2.0 if self.settings.activation == "relu" else 1.0
        parts = []
        for rows, columns in (layer.shape for layer in self.layers.values()):
            parts += [rng.standard_normal((rows - 1) * columns) * np.sqrt(gain / (rows - 1)), np.zeros(columns)]
        return np.concatenate(parts).astype(self.parts.train.x.dtype)

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return loss, and error or squared error; means over the training rows."""
        loss = self._mean_loss(self.parts.train, w)
        if not self.classes:
            return loss, 2 * loss * self.parts.unit**2
        scores = self._forward(self.parts.train.x, w).scores
        return loss, float(np.mean(scores.argmax(axis=1) != self.parts.train.y.argmax(axis=1)))

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the mean of the predictions by ``models`` (m, d), with ``shares`` (m,)."""
        mean, y = self._mean_prediction(self.parts.train, models, shares), self.parts.train.y
        loss = class_metrics(mean, y)["loss"] if self.classes else float(np.mean((mean - y) ** 2)) / 2
        return report(self.parts, loss, lambda part: self._evaluate_blend(part, models, shares))

    def _matrices(self, w: Vec) -> list[Mat]:
        return [w[layer.where].reshape(layer.shape) for layer in self.layers.values()]

    def _forward(self, x: Mat, w: Vec) -> Pass:
        inputs, matrices = [x], self._matrices(w)
        for matrix in matrices[:-1]:
            z = inputs[-1] @ matrix[:-1] + matrix[-1]
            inputs.append(np.maximum(z, 0) if self.settings.activation == "relu" else np.tanh(z))
        return Pass(tuple(inputs), inputs[-1] @ matrices[-1][:-1] + matrices[-1][-1])

    def _gradient(self, part: Part, w: Vec, rng: np.random.Generator | None = None, weights: Vec | None = None) -> Vec:
        """Return the gradient (d,) by back-propagation, each row's part times its ``weights`` (m,)."""
        inputs, scores = self._forward(part.x, w)
        back = (probabilities(scores) if self.classes else scores) - part.y
        # A factor of the data's own type, or single precision would become double.
        back *= (1 / len(back) if weights is None else weights[:, None] / len(back)) * np.ones((), back.dtype)
        gradient, matrices = w * self.settings.l2, self._matrices(w)
        slices = [layer.where for layer in self.layers.values()]
        for number in reversed(range(len(matrices))):
            h, where = inputs[number], slices[number]
            end = where.stop - back.shape[1]
            gradient[where.start : end] += (h.T @ back).ravel()
            gradient[end : where.stop] += back.sum(axis=0)
            if number:
                slope = h > 0 if self.settings.activation == "relu" else 1 - h * h
                back = (back @ matrices[number][:-1].T) * slope
        return gradient

    def _row_losses(self, part: Part, w: Vec) -> Vec:
        scores = self._forward(part.x, w).scores
        if not self.classes:
            residual: Vec = scores[:, 0] - part.y[:, 0]
            return residual * residual / 2
        return cross_entropies(scores, part.y)

    def _predicted(self, part: Part, w: Vec) -> Mat:
        predicted = self._mean_prediction(part, w[None], np.ones(1))
        return predicted if self.classes else predicted[:, 0]

    def _metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        return self._evaluate_blend(part, w[None], np.ones(1))

    def _mean_prediction(self, part: Part, models: Mat, shares: Vec) -> Mat:
        """Return (rows, outputs) the mean of the models' probabilities or numbers."""
        scores = [self._forward(part.x, w).scores for w in models]
        return weighted_sum(shares, [probabilities(z) for z in scores] if self.classes else scores)

    def _evaluate_blend(self, part: Part, models: Mat, shares: Vec) -> Mapping[str, float]:
        """Return the metrics of the mean prediction on some rows."""
        mean, y = self._mean_prediction(part, models, shares), part.y
        if self.classes:
            return class_metrics(mean, y)
        square, variance = float(np.mean((mean - y) ** 2)), float(np.var(y))
        return {"rmse": square**0.5, **({"r2": 1 - square / variance} if variance > 0 else {})}
