"""Base classes of linear models, which derive every form of gradient from the derivative of a loss by its scores.

A part is a set of rows with their targets. In shapes, m counts the rows, q the columns and d the parameters.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, ClassVar, Self, cast

import numpy as np

from dmtl.core._batched.ragged import Layout
from dmtl.core._batched.values import Batched, number
from dmtl.core._observations import Family, Observations
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Clipping, Dual, Reweighting
from dmtl.core.task._extensions import Solved
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import compute_row_norms, compute_weighted_gram, is_sparse, stack_matrices, to_dense
from dmtl.tasks._classes import check_labels
from dmtl.tasks.rows import Part, RidgeTask, Targets, average_rows, draw_batch, draw_batch_indices, select_rows

MAX_DIRECT_SIZE = 500
"""The spectrum of a sparse table with more rows and more columns than this is found iteratively."""


@dataclass(frozen=True, slots=True, eq=False)
class LinearTask(RidgeTask, Reweighting, Clipping, Solved):
    """A ridge task with a convex loss of the scores z_i = x_i'w, one for each row or one for each row and class.

    The gradient of a row's loss is x_i s_i', where s_i is the derivative of the loss with respect to the scores.
    """

    solution: Vec | None = field(default=None, kw_only=True)
    """(d,) The minimiser, if it was found while the task was built or its ridge was chosen. Otherwise it is None."""
    stackable: ClassVar[bool] = True
    _has_bounded_gradient: ClassVar[bool] = False

    def with_ridge(self, l2: float, intercept_l2: float) -> Self:
        """Return a copy of the task with the ridge ``l2`` on its weights and ``intercept_l2`` on its intercepts."""
        ridges = np.full(self.dim, l2, self.parts.train.x.dtype)
        ridges[self.dim - self.intercepts :] = intercept_l2
        settings = replace(cast(Any, self.settings), l2=l2)
        return replace(self, settings=settings, ridges=ridges if self.intercepts else None)

    def ridged(self, settings: Any) -> Self:
        """Return a task that is bitwise equal to the one that ``settings`` would build on the same rows.

        This task must have been built from the same settings with l2=0.
        """
        return replace(self, settings=settings, **self._shift_spectrum(settings.l2))

    def _shift_spectrum(self, shift: float) -> dict[str, Any]:
        """Return the new values of the fields that change if ``shift`` is added to every eigenvalue of the Hessian."""
        return {"smoothness": cast(Any, self).smoothness + shift}

    def with_longer_steps(self, factor: float) -> Self:
        """Return a smooth task with its Lipschitz constant divided by ``factor``, so that default steps are longer."""
        return cast(Self, replace(cast(Any, self), smoothness=cast(Any, self).smoothness / factor))

    def window(self, first: int, last: int) -> Self:
        """Return the task with only the training rows ``first`` to ``last - 1``, and without a stored minimiser."""
        task = RidgeTask.window(self, first, last)
        return task if self.solution is None else replace(task, solution=None)

    def _project_ridge(self, basis: Mat) -> Mat:
        """Return the Hessian of the ridge, projected onto the columns of ``basis`` (d, r), as (r, r)."""
        return self.settings.l2 * (basis.T @ basis) if self.ridges is None else (basis.T * self.ridges) @ basis

    @abstractmethod
    def _differentiate_loss(self, part: Part, w: Vec) -> Mat:
        """Return the derivative s of each row's weighted loss with respect to its scores, (m,) or (m, classes)."""

    @property
    def strong_convexity(self) -> float:
        """The strong convexity constant of the loss, which is the smallest ridge of any parameter."""
        return self.settings.l2 if self.ridges is None else float(self.ridges.min())

    @property
    def intercepts(self) -> int:
        """The number of intercepts. They are the last parameters, and there is one for each score of a row."""
        return self.dim // self.parts.train.x.shape[1] if self.settings.bias else 0

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient X's/m + l2 w, (d,), on a mini-batch if ``rng`` is given."""
        is_full = rng is None or not self.settings.batch
        part = self._get_loss_rows() if is_full else draw_batch(self._sampled_rows, self.settings.batch, rng)
        # ``dot`` is bitwise equal to ``@``, and has less than half of its overhead.
        l2 = self.settings.l2 if self.ridges is None else self.ridges
        gradient: Vec = part.x.T.dot(self._differentiate_loss(part, w)).ravel() / len(part.y) + l2 * w
        return gradient

    @classmethod
    def _join_uneven(cls, tasks: Sequence[Self]) -> Any:
        """Return an object whose ``grad`` computes the full gradients of tasks with unequal numbers of rows, or None.

        The result is None if the class overrides ``grad``, or if any rows are not in double precision. The gradients
        are bitwise equal to those of ``grad``. Only the products with the rows are computed task by task, because
        padding would change their last bits.
        """
        parts = [task._get_loss_rows() for task in tasks]
        if cls.grad is not LinearTask.grad or any(part.x.dtype != np.float64 for part in parts):
            return None
        dim = tasks[0].dim
        row_counts = np.array([[len(part.y)] for part in parts], np.float64)
        ridges = np.array([np.broadcast_to(task._l2, dim) for task in tasks])
        # Some kernels of BLAS add in another order unless a vector is aligned like a newly allocated one.
        aligned_models = np.empty((len(tasks), dim + dim % 2))[:, :dim]
        calls = [
            (part.x.T.dot, task._differentiate_loss, part, w)
            for task, part, w in zip(tasks, parts, aligned_models, strict=True)
        ]

        def compute_gradients(models: Batched, rng: None = None) -> Batched:
            aligned_models[:] = models.rows
            products = np.array([multiply(differentiate(part, w)) for multiply, differentiate, part, w in calls])
            return Batched(products.reshape(models.rows.shape) / row_counts + ridges * models.rows)

        return SimpleNamespace(grad=compute_gradients)

    def _compute_gradient(self, part: Part, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        gradient: Vec = (part.x.T @ self._differentiate_loss(part, w)).ravel() / len(part.y) + self._l2 * w
        return gradient

    def measure_row_gradients(self, w: Vec) -> Vec:
        """Return the Euclidean norm (m,) of the gradient of each training row's loss, without the ridge."""
        slopes = self._differentiate_loss(self.parts.train, w).reshape(self.training_rows, -1)
        norms: Vec = compute_row_norms(self.parts.train.x, 2) * np.linalg.norm(slopes, axis=1)
        return norms

    def clipped_grad(self, w: Vec, clip: float, order: int) -> Vec:
        """Return the full-batch gradient (d,), with each row's gradient clipped to the 1- or 2-norm ``clip``."""
        x, slopes = self.parts.train.x, self._differentiate_loss(self.parts.train, w).reshape(self.training_rows, -1)
        # Both norms of the outer product x_i s_i' are products of norms.
        gradient_norms = compute_row_norms(x, order) * np.linalg.norm(slopes, order, axis=1)
        row_factors = (clip / np.maximum(gradient_norms, clip) / len(slopes)).astype(x.dtype)
        gradient: Vec = (x.T @ (slopes * row_factors[:, None])).ravel() + self._l2 * w
        return gradient

    def reweighted_grad(self, w: Vec, weigh: Callable[[Vec], Vec], rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient (d,) at ``w``, with each row's term multiplied by its entry of ``weigh(losses)`` (m,)."""
        part = draw_batch(self.parts.train, self.settings.batch, rng)
        return self._compute_weighted_gradient(part, w, weigh(self._compute_row_losses(part, w)))

    def weighted_grad(self, w: Vec, weights: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient (d,) at ``w``, with each row's term multiplied by its entry of ``weights`` (m,)."""
        rows = draw_batch_indices(self.training_rows, self.settings.batch, rng)
        return self._compute_weighted_gradient(select_rows(self.parts.train, rows), w, weights[rows])

    def _compute_weighted_gradient(self, part: Part, w: Vec, weights: Vec) -> Vec:
        """Return the gradient (d,) on some rows, with each row's term multiplied by its entry of ``weights`` (m,)."""
        slopes = self._differentiate_loss(part, w).reshape(len(weights), -1)
        return (part.x.T @ (slopes * weights[:, None])).ravel() / len(weights) + self._l2 * w

    def _make_observations(self, family: Family, keeps_sparse: bool, y: Vec) -> Observations:
        """Return the training rows with the targets ``y`` (m,), in double precision, as input for the mixed model.

        Missing weights become 1 and missing offsets 0. Sparse rows are made dense unless ``keeps_sparse`` is set.
        """
        train = self.parts.train
        weights = np.ones(len(y)) if train.weights is None else train.weights
        offsets = np.zeros(len(y)) if train.offsets is None else train.offsets
        x = (train.x if keeps_sparse else to_dense(train.x, "a mixed model")).astype(np.float64, copy=False)
        y, weights, offsets = (np.asarray(column, np.float64) for column in (y, weights, offsets))
        rows = Observations(family, x, y, weights, offsets, repeats=self.parts.repeats)
        return rows._replace(deviations=self.parts.deviations, observed_x=self.parts.observed_x)

    def _include_held_out_rows(self) -> Self:
        """Return the task with its held-out rows among the training rows."""
        train, held_out, *_ = self.parts
        if not len(held_out.y):
            return self
        columns = (None if pair[0] is None else stack_matrices(pair) for pair in zip(train, held_out, strict=True))
        return replace(self, parts=self.parts._replace(train=type(train)._make(columns), half=None), solution=None)

    def _compute_mean_weight(self) -> float:
        """Return the mean weight of a training row."""
        weights = self.parts.train.weights
        return 1.0 if weights is None else number(np.mean(weights))

    def surprise(self, w: Vec) -> tuple[float, float]:
        """Return the mean loss and the error rate on the training rows."""
        metrics = self._compute_metrics(self.parts.train, w)
        return metrics["loss"], metrics["error"]


@dataclass(frozen=True, slots=True, eq=False)
class SingleScore(LinearTask, Dual):
    """A linear task with one score for each row, so that ``w`` is as long as a row."""

    @property
    def dim(self) -> int:
        """The length d of the parameter vector."""
        return int(self.parts.train.x.shape[1])

    @property
    def rows(self) -> Mat:
        """The training rows (m, d), including the bias column."""
        return self.parts.train.x

    @property
    def ridge(self) -> float:
        """The ridge ``l2`` of all parameters. Raises CompatibilityError if the intercepts have a different ridge."""
        if self.ridges is not None:
            raise CompatibilityError(
                "the method works on the dual, with one ridge for all parameters, and l2=auto leaves intercepts free. "
                "Give l2 a number, or choose one with --tune."
            )
        return self.settings.l2

    @classmethod
    def _join_uneven(cls, tasks: Sequence[Self]) -> Any:
        """Return ``UnevenTasks`` for built-in tasks with dense rows of doubles, and otherwise only the gradients."""
        from dmtl.tasks._uneven import Formulas, UnevenTasks  # A rank with one task never needs it.

        forms = {(task.ridges is None, task.parts.train.weights is None) for task in tasks}
        is_dense = all(type(task.rows) is np.ndarray and task.rows.dtype == np.float64 for task in tasks)
        if is_dense and len(forms) == 1 and cls.__module__.startswith("dmtl.tasks."):
            task = tasks[0]
            formulas = Formulas(
                task._differentiate_loss, task._compute_row_losses, task._sum_losses_by_task, task._step_duals
            )
            return UnevenTasks(tasks, [task._get_loss_rows() for task in tasks], formulas)
        return super(SingleScore, cls)._join_uneven(tasks)

    def _sum_losses_by_task(self, part: Part, models: Mat, layout: Layout) -> Vec:
        """Return the summed losses (n,) of the tasks whose rows ``part`` joins, added as by ``_compute_mean_loss``."""
        losses = self._compute_row_losses(part, models)
        return np.array([np.add.reduce(losses[span]) for span in layout.spans])

    def dual_steps(self, alpha: Vec, z: Vec, q: float) -> Vec:
        """Return the new duals (m,) after a ``dual_step`` on every row."""
        return self._step_duals(self.parts.train, alpha, z, q)

    def _step_duals(self, part: Part, alpha: Vec, z: Vec, q: float | Vec) -> Vec:
        """Return the new duals (m,) of some rows, which may each have their own ``q``."""
        raise NotImplementedError

    def _predict(self, part: Part, w: Vec) -> Mat:
        """Return the predicted classes as one-hot rows (m, 2), because the scores are not calibrated probabilities."""
        return stack_binary_probabilities((part.x @ w > 0).astype(w.dtype))

    def _compute_metrics(self, part: Part, w: Vec) -> Mapping[str, float]:
        return {
            "error": average_rows(part, (part.x @ w > 0) != (part.y > 0)),
            "loss": self._compute_reported_loss(part, w),
        }


def stack_binary_probabilities(probability: Vec) -> Mat:
    """Return the probabilities (m, 2) of both classes, given the probability (m,) of class 1."""
    return np.column_stack((1 - probability, probability))


def encode_signs(y: Vec) -> Targets:
    """Return labels 0 and 1 (m,) as -1 and +1."""
    return 2.0 * check_labels(y, 2) - 1  # Unsigned integers would wrap around.


def scale_rows(part: Part) -> Mat:
    """Return the features (m, q) times the square roots of the row weights.

    The second moment of the result is the weighted second moment of the features.
    """
    if part.weights is None:
        return part.x
    roots = np.sqrt(part.weights)[:, None]
    x: Any = part.x
    scaled_x: Mat = x.multiply(roots).tocsr() if is_sparse(x) else x * roots
    return scaled_x


def compute_second_moment(x: Mat) -> Mat:
    """Return X'X/m as a dense array (q, q) in double precision, whatever the type of ``x``."""
    if is_sparse(x):
        return compute_weighted_gram(x, np.full(x.shape[0], 1 / x.shape[0]))
    x64 = x.astype(np.float64, copy=False)
    return x64.T @ x64 / len(x)


def compute_top_eigenvalue(x: Mat) -> float:
    """Return the largest eigenvalue of X'X/m: sigma_max^2 / m."""
    rows, columns = x.shape
    if is_sparse(x) and min(x.shape) > MAX_DIRECT_SIZE:
        from scipy.sparse.linalg import svds

        # The start vector is fixed, so that all ranks find the same number.
        x64 = x.astype(np.float64, copy=False)
        sigma_max = float(svds(x64, k=1, v0=np.ones(min(x.shape)), return_singular_vectors=False)[0])
        return float(sigma_max**2 / rows)
    moment = compute_second_moment(x) if columns <= rows else compute_second_moment(x.T) * (columns / rows)
    return number(np.linalg.eigvalsh(moment)[-1])


def compute_shrunken_smoothness(task: LinearTask, factors: Vec) -> float:
    """Return a task's smoothness if the squares of its features are multiplied by ``factors`` (p,), all at most 1.

    Unless the gradient is bounded, the steepest row counts with its larger weight in a mini-batch, on which the longer
    step could otherwise diverge.
    """
    x: Any = scale_rows(task.parts.train)
    roots = np.sqrt(np.append(factors, np.ones(x.shape[1] - len(factors))))
    shrunken_x = x.multiply(roots).tocsr() if is_sparse(x) else x * roots
    ridge = float(np.max(task._l2))
    shrunken_eigenvalue = compute_top_eigenvalue(shrunken_x)
    if task.batches > 1 and not task._has_bounded_gradient:
        excess_weight = 1 / task.settings.batch - 1 / task.training_rows
        shrunken_eigenvalue += excess_weight * compute_row_norms(shrunken_x, 2).max() ** 2
    eigenvalue = compute_top_eigenvalue(x)
    share = shrunken_eigenvalue / eigenvalue if eigenvalue else 1.0
    return float(share * (cast(Any, task).smoothness - ridge) + ridge)
