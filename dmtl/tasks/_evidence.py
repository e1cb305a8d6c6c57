"""``l2=auto``: the ridge of a linear task from the evidence of its training rows.

Theory of operation
-------------------
A ridge l2 on m rows is the prior N(0, s^2 / L) on each weight, L = m l2, s^2 the variance of the noise, 1 for classes.
The evidence is the probability of the targets with all parameters integrated out, so it needs no held-out rows.

Its maximum is a poor choice for few rows: it often lies at L = 0 or at infinity. So L has a prior too, and the ridge is
the posterior mean of log L. Under that prior every share of the variance that the features explain is equally likely.
It has no scale of its own, and gives no weight to the plateaus at both ends.

Intercepts are free. For numbers their prior is flat, and the evidence is exact: that of the centred rows, with s^2
integrated out as well. For classes they have a wide prior, or a class without rows would have none. The evidence is
then Laplace's, with the Hessian taken as a Kronecker product of a matrix of features and one of classes. That is exact
for two classes, and for more it costs one spectrum in place of one of all parameters.

MacKay, "Bayesian interpolation" and "The evidence framework applied to classification networks", Neural Computation 4,
1992; Harville, "Bayesian inference for variance components using only error contrasts", Biometrika 61, 1974.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, replace
from math import isfinite, log, pi
from typing import Any, ClassVar, NamedTuple, Self

import numpy as np

from dmtl._mixed.ridge_prior import SIGNAL_RATIOS, choose_signal_ratios, compute_log_prior
from dmtl.core._newton import proximal_point
from dmtl.core.errors import ConfigError
from dmtl.core.likelihood import LEVEL_VAR, Expansion, Likelihood
from dmtl.core.task import Smooth
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import gram, is_sparse, moments
from dmtl.tasks.linear import LinearTask
from dmtl.tasks.rows import Part, check_settings, in_double_precision

__all__ = ["AUTO", "ClassTask", "check_ridge", "for_numbers"]

AUTO = "auto"
LARGEST = 4000
"""rows or columns, whichever are fewer, of a table whose spectrum is computed"""
_CLASS_RATIOS = np.geomspace(1e-4, 1e4, 8 * 3 + 1)
"""The ratios of signal to noise for classes and counts. They are few, because each needs a fit."""
_LOGISTIC = pi**2 / 3
"""variance of the noise that turns scores into classes"""
_HOPELESS = 6.0
"""fall of the logarithm of the posterior after which no weaker ridge is tried"""
_SURE = 1e-3
"""least curvature of a row's loss in an expansion: a row that is certain at one model is not so at all others"""
_ENOUGH = 0.01
"""error in that logarithm that a model may cause"""


def check_ridge(task: str, l2: float | str, batch: int) -> None:
    """Raise ConfigError for a ridge or a batch that a task with ``l2=auto`` cannot have."""
    if l2 != AUTO and (isinstance(l2, str) or not (isfinite(l2) and l2 >= 0)):
        raise ConfigError(
            f"'{task}' has l2={l2}. l2 is the weight of the ridge, a finite number of at least 0, or {AUTO}."
        )
    check_settings(task, 0.0, batch)


class _Features(NamedTuple):
    """The columns whose weights have a ridge."""

    x: Mat
    """(m, p) in double precision"""
    bias: bool
    mean: Vec
    """(p,) 0 without an intercept"""
    spread: float
    """mean square of a row's distance from the mean; 1 if all rows are equal"""

    @classmethod
    def of(cls, train: Part, bias: bool) -> _Features:
        """Return the features of a task's rows, whose last column is 1 with a ``bias``; moments are weighted."""
        x = (train.x[:, :-1] if bias else train.x).astype(np.float64)
        if min(x.shape) > LARGEST:
            raise ConfigError(
                f"l2={AUTO} needs the spectrum of {x.shape[0]:,} rows of {x.shape[1]:,} features, and one of the two "
                f"may be at most {LARGEST:,}. Give a number, or choose one with --tune l2."
            )
        mean, variance = moments(x) if train.weights is None else _weighted_moments(x, train.weights.astype(np.float64))
        spread = float(variance.sum() + (0.0 if bias else mean @ mean))
        return cls(x, bias, mean * bias, spread or 1.0)

    def product(self, weights: Vec) -> Any:
        """Return Z'Z or ZZ', whichever is smaller; Z are the centred rows times the roots of ``weights`` (m,)."""
        x, root = self.x, np.sqrt(weights)
        centre = self.bias * (x.T @ weights) / weights.sum()
        if not is_sparse(x):
            z = (x - centre) * root[:, None]
            return z.T @ z if x.shape[1] <= x.shape[0] else z @ z.T
        if x.shape[1] <= x.shape[0]:
            return gram(x, weights) - weights.sum() * np.outer(centre, centre)
        along = x @ centre
        centred: Mat = gram(x.T, np.ones(x.shape[1])) - along - along[:, None] + centre @ centre
        return centred * np.outer(root, root)

    def transposed(self, r: Vec) -> Vec:
        """Return Z'r (p,), Z the centred rows."""
        return self.x.T @ r - self.mean * r.sum() if is_sparse(self.x) else (self.x - self.mean).T @ r


def _weigh_kernel(kernel: Mat, weights: Vec, bias: bool) -> Mat:
    """Return the ``product`` ZZ' (m, m) for these ``weights``, given the ``kernel``, which is that for equal ones."""
    shares = bias * weights / weights.sum()
    along = kernel @ shares
    roots = np.sqrt(weights)
    weighted: Mat = (kernel - along - (along - along @ shares)[:, None]) * np.outer(roots, roots)
    return weighted


def _weighted_moments(x: Any, weights: Vec) -> tuple[Vec, Vec]:
    """Return the weighted mean and variance of each column; the variance of a constant one is 0."""
    shares = weights / weights.sum()
    mean = x.T @ shares
    variance = x.multiply(x).T @ shares - mean**2 if is_sparse(x) else shares @ (x - mean) ** 2
    return mean, np.where(moments(x)[1] > 0, np.maximum(variance, 0.0), 0.0)


def for_numbers(train: Part, bias: bool) -> tuple[float, Vec]:
    """Return l2 for least squares on these rows, and the minimiser (d,) with it, in double precision."""
    features = _Features.of(train, bias)
    rows, columns = features.x.shape
    weights = np.ones(rows) if train.weights is None else train.weights.astype(np.float64)
    roots = np.sqrt(weights)
    # The noise of a typical row has the variance s^2 / mean weight, so a common factor of all weights changes nothing.
    spread = features.spread * float(weights.mean())
    y = train.y.astype(np.float64)
    level = float((weights * y).sum() / weights.sum()) * bias
    y = roots * (y - level)
    values, vectors = np.linalg.eigh(features.product(weights))
    kept = values > values[-1:] * max(rows, columns) * np.finfo(np.float64).eps
    values, vectors = values[kept], vectors[:, kept]
    # The targets in the basis of the left singular vectors.
    along = vectors.T @ features.transposed(roots * y) / np.sqrt(values) if columns <= rows else vectors.T @ y
    log_evidence = np.zeros_like(SIGNAL_RATIOS)
    if total := float(y @ y):
        stretch = 1 + np.outer(SIGNAL_RATIOS / spread, values)
        rest = max(1 - float(along @ along) / total, 0.0) if len(values) < rows - bias else 0.0
        misfit = rest + (along**2 / total / stretch).sum(axis=1)
        log_evidence = -np.log(stretch).sum(axis=1) / 2 - (rows - bias) / 2 * np.log(misfit)
    ridge = spread / choose_signal_ratios(log_evidence[None])[0].item()
    shrunk = along / (values + ridge)
    w = vectors @ (np.sqrt(values) * shrunk) if columns <= rows else features.transposed(roots * (vectors @ shrunk))
    return ridge / rows, np.append(w, level - features.mean @ w) if bias else w


@dataclass(frozen=True, slots=True, eq=False)
class ClassTask(LinearTask, Smooth, Likelihood):
    """A linear task whose loss is minus the logarithm of the probability of each row's class or count."""

    smoothness: float
    """Lipschitz constant of the full-batch gradient"""
    _score_variance: ClassVar[float] = _LOGISTIC
    """the variance of the scores at which the features explain half"""

    @abstractmethod
    def _solver(self, rho: float) -> Callable[[Vec, Vec], Vec]:
        """Return the function from a model and a gradient to the Newton step of f + rho/2 |w|^2."""

    @abstractmethod
    def _bends(self, w: Vec) -> tuple[Vec, Mat]:
        """Return the trace (m,) of each row's Hessian by its scores, and the sum of these Hessians."""

    def misfit(self, w: Vec) -> float:
        """Return the sum of the rows' losses."""
        return self._mean_loss(self.parts.train, w) * self.training_rows

    def expansion(self, w: Vec) -> Expansion:
        """Return the gradient of the sum of the rows' losses, and the two factors of its Hessian."""
        slope, curvatures, scores = self._expand_by_rows(w)
        return Expansion(slope, gram(self.parts.train.x, curvatures), scores)

    def _expand_by_rows(self, w: Vec) -> tuple[Vec, Vec, Mat]:
        train = self.parts.train
        weights, summed = self._bends(w)
        slope = (train.x.T @ self._slopes(train, w)).ravel()
        curvatures = weights + (_SURE if train.weights is None else _SURE * train.weights)
        return slope, curvatures, summed / max(weights.sum(), np.finfo(np.float64).tiny)

    def alone(self) -> tuple[Vec, float]:
        """Return the model of l2=auto, and the variance of its prior."""
        task = self.by_evidence() if self.solution is None else self
        return np.asarray(task.solution, np.float64), 1 / (task.settings.l2 * self.training_rows)

    def by_evidence(self) -> Self:
        """Return this task with the ridge of ``l2=auto`` in place of its own, and with its minimiser."""
        rows = self.training_rows
        bias = self.settings.bias
        features = _Features.of(self.parts.train, bias)
        exact = replace(self, parts=self.parts._replace(train=in_double_precision(self.parts.train)))
        # The intercept is the score at the origin, which may be far from all rows.
        free = 1 / (LEVEL_VAR * (1 + float(features.mean @ features.mean) / features.spread))

        def ridged(task: Self, ratio: float) -> Self:
            l2 = features.spread / (self._score_variance * ratio * rows)
            return replace(task.with_ridge(l2, free / rows), smoothness=self.smoothness + max(l2, free / rows))

        kernel = features.product(np.ones(rows)) if rows < features.x.shape[1] else None
        log_evidence: list[float] = []
        models: list[Vec] = [np.zeros(self.dim)]
        for ratio in _CLASS_RATIOS:
            task = ridged(exact, ratio)
            models.append(w := proximal_point(task, task._solver(0.0), models[-1], 0.0, _ENOUGH / rows))
            weights, summed = task._bends(w)
            classes = np.maximum(np.linalg.eigvalsh(summed), 0.0)
            weights = np.maximum(weights, np.finfo(np.float64).tiny)
            product = features.product(weights) if kernel is None else _weigh_kernel(kernel, weights, bias)
            if kernel is not None and len(classes) == 1:
                factor = classes[0] / (weights.sum() * rows * task.settings.l2)
                volume = np.linalg.slogdet(np.eye(rows) + factor * product).logabsdet
            else:
                values = np.maximum(np.linalg.eigvalsh(product), 0.0)
                volume = np.log1p(np.outer(values, classes / weights.sum()) / (rows * task.settings.l2)).sum()
            volume += bias * np.log1p(classes / free).sum()
            log_evidence.append(float(-rows * task.loss(w) - volume / 2))
            ratios = _CLASS_RATIOS[: len(log_evidence)]
            posterior = compute_log_prior(ratios) + log_evidence
            if posterior[-1] < posterior.max() - _HOPELESS:
                break
        ratio = choose_signal_ratios(np.array([log_evidence]), ratios)[0].item()
        task, near = ridged(exact, ratio), models[1 + int(np.argmin(np.abs(np.log(ratios) - log(ratio))))]
        w = proximal_point(task, task._solver(0.0), near, 0.0)
        return replace(ridged(self, ratio), solution=w.astype(self.parts.train.x.dtype))
