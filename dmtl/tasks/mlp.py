"""A multilayer perceptron for classes or numbers, in numpy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, Literal, NamedTuple, get_args

import numpy as np

from dmtl.core.checks import check_choice
from dmtl.core.errors import ConfigError
from dmtl.core.task import Layer
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.tasks._classes import compute_class_metrics, compute_cross_entropies, compute_probabilities, one_hot
from dmtl.tasks.rows import (
    NetworkTask,
    Part,
    Rescalable,
    RidgeSettings,
    check_task_settings,
    compute_weighted_sum,
    prepare_parts,
    report_metrics,
)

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

    The initialisation for relu is that of He, Zhang, Ren and Sun, ICCV 2015.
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
        check_task_settings("mlp", self.l2, self.batch)
        check_choice("mlp", "activation", self.activation, get_args(Activation))
        if not all(width.isdecimal() and int(width) > 0 for width in self.hidden.split("x")):
            raise ConfigError(f"'mlp' has hidden={self.hidden!r}. Write the widths of its layers, as in 64 or 128x64.")

    def build(self, data: Dataset) -> MLPTask:
        """Return the task of a rank with these ``data``."""
        if data.classes == 1:
            raise ConfigError("task 'mlp' is for numbers or two or more classes; the data have 1. Add another class.")

        def encode(y: Vec) -> Mat:
            return one_hot(y, data.classes) if data.classes else y[:, None]

        parts = prepare_parts("mlp", data, False, encode)
        hidden_widths = tuple(int(width) for width in self.hidden.split("x"))
        return MLPTask(
            self, parts, (data.x.shape[1], *hidden_widths, data.classes or 1), data.classes, _groups=data.split_groups
        )


class Pass(NamedTuple):
    """The values of a forward pass that back-propagation needs."""

    inputs: tuple[Mat, ...]
    """The input (m, width) of each layer."""
    scores: Mat
    """(m, outputs) The output of the last layer."""


@dataclass(frozen=True, eq=False)
class MLPTask(NetworkTask):
    """A perceptron bound to data; see ``MLP``."""

    settings: MLP
    widths: tuple[int, ...]
    """The widths of the input, of each hidden layer, and of the output."""
    classes: int

    @cached_property
    def layers(self) -> Mapping[str, Layer]:
        """The layers by name. Each is a matrix of weights, with the biases as its last row."""
        layers, offset = {}, 0
        for depth, shape in enumerate(zip(self.widths, self.widths[1:], strict=False), 1):
            end = offset + (shape[0] + 1) * shape[1]
            name = "head" if depth == len(self.widths) - 1 else f"hidden{depth}"
            layers[name] = Layer(slice(offset, end), (shape[0] + 1, shape[1]))
            offset = end
        return layers

    @property
    def dim(self) -> int:
        """The length d of the parameter vector."""
        return self.layers["head"].where.stop  # type: ignore[no-any-return]

    def start(self, rng: np.random.Generator) -> Vec:
        """Return initial weights drawn from N(0, g / inputs), with g = 2 for relu and 1 for tanh, and biases of 0."""
        gain = 2.0 if self.settings.activation == "relu" else 1.0
        blocks = []
        for rows, columns in (layer.shape for layer in self.layers.values()):
            blocks += [rng.standard_normal((rows - 1) * columns) * np.sqrt(gain / (rows - 1)), np.zeros(columns)]
        return np.concatenate(blocks).astype(self.parts.train.x.dtype)

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return the mean training loss, and the training error rate or, for regression, mean squared error."""
        loss = self._compute_mean_loss(self.parts.train, w)
        if not self.classes:
            return loss, 2 * loss * self.parts.unit**2
        scores = self._compute_scores(self.parts.train, w)
        return loss, float(np.mean(scores.argmax(axis=1) != self.parts.train.y.argmax(axis=1)))

    def expect_mistakes(self, w: Vec) -> Vec:
        """Return for each class the sum, over its training rows, of the predicted probability of a wrong class."""
        rows = self.parts.train
        mistakes: Vec = (rows.y * (1 - self._predict(rows, w))).sum(axis=0)
        return mistakes

    def blend(self, models: Mat, shares: Vec) -> dict[str, float]:
        """Return the metrics of the predictions of ``models`` (m, d), averaged with the weights ``shares`` (m,)."""
        prediction, y = self._average_predictions(self.parts.train, models, shares), self.parts.train.y
        loss = (
            compute_class_metrics(prediction, y)["loss"] if self.classes else float(np.mean((prediction - y) ** 2)) / 2
        )
        return report_metrics(self.parts, loss, lambda part: self._evaluate_blend(part, models, shares))

    def _split_into_matrices(self, w: Vec) -> list[Mat]:
        """Return each layer's part of ``w`` as a matrix of weights, with the biases as its last row."""
        return [w[layer.where].reshape(layer.shape) for layer in self.layers.values()]

    def _forward(self, x: Mat, w: Vec) -> Pass:
        """Return the input of each layer and the final scores, for the rows ``x`` at the parameters ``w``."""
        inputs, matrices = [x], self._split_into_matrices(w)
        for matrix in matrices[:-1]:
            z = inputs[-1] @ matrix[:-1]
            z += matrix[-1]  # On all rows, further arrays of this size would cost as much as the product.
            inputs.append(np.maximum(z, 0, out=z) if self.settings.activation == "relu" else np.tanh(z, out=z))
        return Pass(tuple(inputs), inputs[-1] @ matrices[-1][:-1] + matrices[-1][-1])

    def _compute_scores(self, part: Part, w: Vec) -> Mat:
        """Return the outputs (m, outputs) of the last layer, which must not be modified."""
        scores: Mat = self._score_once(part, w, lambda: self._forward(part.x, w).scores)
        return scores

    def _compute_gradient(
        self, part: Part, w: Vec, rng: np.random.Generator | None = None, weights: Vec | None = None
    ) -> Vec:
        """Return the gradient (d,) by back-propagation, with each row's term multiplied by its ``weights`` (m,)."""
        inputs, scores = self._forward(part.x, w)
        delta = (compute_probabilities(scores) if self.classes else scores) - part.y
        # The factor has the data's own type, because single precision would otherwise become double.
        delta *= (1 / len(delta) if weights is None else weights[:, None] / len(delta)) * np.ones((), delta.dtype)
        gradient, matrices = w * self.settings.l2, self._split_into_matrices(w)
        slices = [layer.where for layer in self.layers.values()]
        for index in reversed(range(len(matrices))):
            h, layer_slice = inputs[index], slices[index]
            end = layer_slice.stop - delta.shape[1]
            gradient[layer_slice.start : end] += (h.T @ delta).ravel()
            gradient[end : layer_slice.stop] += delta.sum(axis=0)
            if index:
                activation_slope = h > 0 if self.settings.activation == "relu" else 1 - h * h
                delta = (delta @ matrices[index][:-1].T) * activation_slope
        return gradient

    def _compute_row_losses(self, part: Part, w: Vec) -> Vec:
        scores = self._compute_scores(part, w)
        if not self.classes:
            residual: Vec = scores[:, 0] - part.y[:, 0]
            return residual * residual / 2
        return compute_cross_entropies(scores, part.y)

    def _predict(self, part: Part, w: Vec) -> Mat:
        predictions = self._average_predictions(part, w[None], np.ones(1))
        return predictions if self.classes else predictions[:, 0]

    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        return self._evaluate_blend(part, w[None], np.ones(1))

    def _average_predictions(self, part: Part, models: Mat, shares: Vec) -> Mat:
        """Return the weighted mean (rows, outputs) of the probabilities or numbers that the ``models`` predict."""
        scores = [self._compute_scores(part, w) for w in models]
        return compute_weighted_sum(shares, [compute_probabilities(z) for z in scores] if self.classes else scores)

    def _evaluate_blend(self, part: Part, models: Mat, shares: Vec) -> Mapping[str, float]:
        """Return the metrics on some rows of the ``models``' predictions, averaged with the weights ``shares``."""
        prediction, y = self._average_predictions(part, models, shares), part.y
        if self.classes:
            return compute_class_metrics(prediction, y)
        mse, variance = float(np.mean((prediction - y) ** 2)), float(np.var(y))
        return {"rmse": mse**0.5, **({"r2": 1 - mse / variance} if variance > 0 else {})}
