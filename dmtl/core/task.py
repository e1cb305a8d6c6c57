"""The base class of tasks, which hold a rank's data and loss, and its extensions for methods that need more.

A method declares its requirements as ``Needs``. A task that meets one inherits from the matching class, such as
``Smooth`` or ``Proximable``. A plain object with ``dim``, ``loss``, ``grad`` and ``evaluate`` is a task too (see
``as_task``), but it offers nothing else, whatever its other attributes are called.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from copy import deepcopy
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from dmtl.core._component import Component, default
from dmtl.core.arrays import Mat, Vec
from dmtl.core.errors import ConfigError

__all__ = [
    "Clipping",
    "Curved",
    "Dual",
    "Halving",
    "Layer",
    "PlainTask",
    "Proximable",
    "Reweighting",
    "Smooth",
    "Task",
    "TaskSettings",
    "Weighted",
    "Windowed",
    "as_task",
]


class Layer(NamedTuple):
    """One named part of a parameter vector."""

    where: slice
    """Its position in the vector."""
    shape: tuple[int, ...]
    """Its shape as an array. The last axis is that of the outputs."""


_NO_LAYERS: Mapping[str, Layer] = MappingProxyType({})


class Task(Component, ABC):
    """The base class of tasks: a rank's local data, behind a loss on one flat parameter vector.

    A subclass sets `dim` and implements `loss` and `grad`. Methods that need more, such as a Lipschitz constant or a
    proximal map, ask for one of the subclasses in ``dmtl.core.task``.

    Examples
    --------
    Three ranks that each know one point find the mean of all three:

    >>> import numpy as np
    >>> import dmtl
    >>> class Distance(dmtl.Task):
    ...     dim = 1
    ...     def __init__(self, point):
    ...         self.point = point
    ...     def loss(self, w, rng=None):
    ...         return float(w[0] - self.point) ** 2 / 2
    ...     def grad(self, w, rng=None):
    ...         return w - self.point
    >>> tasks = [Distance(1.0), Distance(2.0), Distance(6.0)]
    >>> method = "gradient-tracking:step_size=0.2"
    >>> dmtl.simulate("ring", tasks, method, rounds=200).models.round(3)
    array([[3.],
           [3.],
           [3.]])
    """

    __slots__ = ()

    @default
    def dim(self) -> int:
        """The length ``d`` of the parameter vector."""
        # An AttributeError makes ``hasattr`` in ``as_task`` report it as missing.
        raise AttributeError(f"{type(self).__name__} has no dim")

    @default
    def has_news(self) -> bool:
        """Whether an evaluation is due. The task of a user's own loop says no until that loop logs metrics."""
        return True

    @abstractmethod
    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Compute the training objective.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        float
            The loss, including any regularisation of this task alone.
        """

    @abstractmethod
    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Compute a gradient or subgradient of `loss`.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        ndarray of shape (d,)
            The gradient, in the precision of `w`.
        """

    def losses(self, models: Mat, rng: np.random.Generator | None = None) -> Vec:
        """Compute the `loss` of several models on the same rows.

        Parameters
        ----------
        models : ndarray of shape (n_models, d)
            The parameters of several models.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        ndarray of shape (n_models,)
            The loss of each model.
        """
        # Each model gets a copy of the generator, because drawing a batch changes it.
        return np.array([self.loss(model, deepcopy(rng)) for model in models], np.float64)

    def evaluate(self, w: Vec) -> Mapping[str, float]:
        """Evaluate a model on data that `loss` never saw.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.

        Returns
        -------
        mapping of str to float
            Metrics by name, such as ``test_error`` or ``held_out_loss``.
        """
        return {}

    def statistics(self, w: Vec) -> Vec:
        """Compute what predictions need from the training rows, such as the running means of batch normalisation.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.

        Returns
        -------
        ndarray of shape (n_statistics,)
            Numbers that are saved with the model. Most tasks have none.
        """
        return np.zeros(0)

    def with_statistics(self, found: Vec) -> Task:
        """Restore saved statistics, to predict without the training rows.

        Parameters
        ----------
        found : ndarray of shape (n_statistics,)
            What `statistics` returned.

        Returns
        -------
        Task
            The task with these statistics.
        """
        return self

    def predictions(self, w: Vec) -> Mat:
        """Predict the test rows.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.

        Returns
        -------
        ndarray of shape (n_test,) or (n_test, n_classes)
            The predicted values, or the probability of each class.

        Raises
        ------
        ConfigError
            If the subclass does not implement it.
        """
        raise ConfigError(f"{type(self).__name__} does not say how it predicts. Give it a method predictions(w).")

    def start(self, rng: np.random.Generator) -> Vec:
        """Create the initial model. By default it is zero.

        Parameters
        ----------
        rng : numpy.random.Generator
            A stream that is the same on all ranks, because averaging differently initialised networks destroys them.

        Returns
        -------
        ndarray of shape (d,)
            The initial parameters.
        """
        return np.zeros(self.dim)

    @default
    def layers(self) -> Mapping[str, Layer]:
        """The named parts of the parameters, in order and without gaps, the same on all ranks. It may be empty."""
        return _NO_LAYERS

    @default
    def shared(self) -> slice:
        """The parameters that are shared with other tasks. A screen that trains its own model changes only these."""
        return slice(None)

    @default
    def intercepts(self) -> int:
        """The number of intercepts, which are the last parameters of the vector."""
        return 0

    @default
    def batches(self) -> int:
        """The number of mini-batches in an epoch; 1 if gradients use all rows."""
        return 1

    @default
    def training_rows(self) -> int:
        """The number of rows over which the full-batch loss is a mean; 0 if unknown."""
        return 0

    @default
    def held_out_rows(self) -> int:
        """The number of validation rows, which `loss` never sees; 0 if the task cannot validate models."""
        return 0

    def held_out_losses(self, models: Mat) -> Mat:
        """Compute the loss of several models on each held-out row.

        Parameters
        ----------
        models : ndarray of shape (n_models, d)
            The parameters of several models.

        Returns
        -------
        ndarray of shape (n_models, n_held_out)
            The losses, without the ridge.
        """
        return np.zeros((len(models), 0))

    @default
    def strong_convexity(self) -> float:
        """The modulus of strong convexity of the full-batch loss; 0 if none is known."""
        return 0.0


class TaskSettings(Component, ABC):
    """The settings of a task, which are the same on all ranks. `build` binds them to a rank's data."""

    __slots__ = ()

    @default
    def batch(self) -> int:
        """The number of rows in a mini-batch; 0 if gradients use all rows."""
        return 0

    @default
    def uses_device(self) -> bool:
        """Whether the task may compute on a GPU. The ranks of a machine then take its GPUs in turn."""
        return False

    @default
    def takes_sparse(self) -> bool:
        """Whether the features may be a sparse matrix of scipy in CSR format. Otherwise they are a dense array."""
        return False

    def on(self, place: int) -> TaskSettings:
        """Adapt the settings to a rank, for example by choosing its GPU.

        Parameters
        ----------
        place : int
            The rank's index among the ranks of its machine.

        Returns
        -------
        TaskSettings
            The settings for that rank.
        """
        return self

    @abstractmethod
    def build(self, data: Any) -> Any:
        """Create the task of one rank.

        Parameters
        ----------
        data : Dataset
            The rank's training, held-out and test rows.

        Returns
        -------
        Task
            The task.
        """


class Smooth(Task):
    """A task that knows the Lipschitz constant of its gradient, which gives a step size without tuning."""

    __slots__ = ()

    @default
    def smoothness(self) -> float:
        """The Lipschitz constant L of the full-batch gradient."""
        raise NotImplementedError


class Proximable(Task):
    """A task with a proximal map."""

    __slots__ = ()

    @default
    def direct_prox(self) -> bool:
        """Whether `prox` has a closed form, so that it costs about as much as a gradient."""
        return False

    @abstractmethod
    def prox(self, v: Vec, rho: float) -> Vec:
        """Minimise ``loss(w) + rho / 2 * |w - v|^2`` over ``w``.

        Parameters
        ----------
        v : ndarray of shape (d,)
            The centre of the quadratic term.
        rho : float
            Its weight.

        Returns
        -------
        ndarray of shape (d,)
            The minimiser.
        """


class Curved(Task):
    """A task that knows the Hessian of its loss and its number of `training_rows`."""

    __slots__ = ()

    @abstractmethod
    def curvature(self, w: Vec) -> Mat:
        """Compute the Hessian of the full-batch loss.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.

        Returns
        -------
        ndarray of shape (d, d)
            The Hessian, in double precision.
        """

    def curvature_on(self, w: Vec, basis: Mat) -> Mat:
        """Compute the Hessian restricted to a subspace.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        basis : ndarray of shape (d, r)
            Columns that span the subspace.

        Returns
        -------
        ndarray of shape (r, r)
            The product ``basis.T @ hessian @ basis``, in double precision.
        """
        projected: Mat = basis.T @ self.curvature(w) @ basis
        return projected


class Dual(Task):
    """A task with a dual problem, because its loss is a mean of convex functions of linear predictions, plus a ridge.

    The loss is ``f(w) = 1/m sum_i phi_i(x_i'w) + ridge/2 |w|^2``. The dual has one variable ``alpha_i`` for each row,
    where ``-alpha_i`` is a subgradient of ``phi_i``. The point 0 is feasible.
    """

    __slots__ = ()

    @default
    def rows(self) -> Mat:
        """The training rows ``x_i`` as they multiply the parameters, of shape (m, d)."""
        raise NotImplementedError

    @default
    def ridge(self) -> float:
        """The weight of ``|w|^2 / 2`` in the loss."""
        raise NotImplementedError

    @abstractmethod
    def conjugate(self, alpha: Vec) -> float:
        """Compute ``1/m sum_i phi_i*(-alpha_i)``, where ``phi_i*`` is the convex conjugate.

        Parameters
        ----------
        alpha : ndarray of shape (m,)
            The dual variables.

        Returns
        -------
        float
            The value, or infinity if `alpha` is not feasible.
        """

    @abstractmethod
    def dual_step(self, row: int, alpha: float, z: float, q: float) -> float:
        """Maximise ``-phi_i*(-b) - z (b - alpha) - q/2 (b - alpha)^2`` over ``b``, for one row.

        Parameters
        ----------
        row : int
            The index ``i`` of the row.
        alpha : float
            Its current dual variable.
        z : float
            Its current linear prediction.
        q : float
            The curvature of the quadratic term, at least 0.

        Returns
        -------
        float
            The new dual variable.
        """

    @abstractmethod
    def dual_steps(self, alpha: Vec, z: Vec, q: float) -> Vec:
        """Apply `dual_step` to all rows at once.

        Parameters
        ----------
        alpha : ndarray of shape (m,)
            The current dual variables.
        z : ndarray of shape (m,)
            The current linear predictions.
        q : float
            The curvature of the quadratic term, above 0.

        Returns
        -------
        ndarray of shape (m,)
            The new dual variables.
        """


class Weighted(Task):
    """A task for mixture models: it accepts weights for its training rows, and predicts with several models."""

    __slots__ = ()

    @abstractmethod
    def row_losses(self, models: Mat) -> Mat:
        """Compute the loss of several models on each training row.

        Parameters
        ----------
        models : ndarray of shape (n_models, d)
            The parameters of several models.

        Returns
        -------
        ndarray of shape (n_models, m)
            The losses, without the ridge.
        """

    @abstractmethod
    def weighted_grad(self, w: Vec, weights: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Compute the gradient of the mean of the weighted rows' losses, plus the ridge.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        weights : ndarray of shape (m,)
            The weight of each training row.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        ndarray of shape (d,)
            The gradient.
        """

    @abstractmethod
    def blend(self, models: Mat, shares: Vec) -> Mapping[str, float]:
        """Evaluate the weighted mean of several models' predictions, or of their class probabilities.

        Parameters
        ----------
        models : ndarray of shape (n_models, d)
            The parameters of several models.
        shares : ndarray of shape (n_models,)
            Their weights, which sum to one.

        Returns
        -------
        mapping of str to float
            The same metrics as those of `evaluate`.
        """


class Reweighting(Task):
    """A task that can weight its rows by how well they fit, as robust losses require."""

    __slots__ = ()

    @abstractmethod
    def reweighted_grad(self, w: Vec, weigh: Callable[[Vec], Vec], rng: np.random.Generator | None = None) -> Vec:
        """Compute the gradient with each row weighted by a function of its loss. The ridge is not weighted.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        weigh : callable
            Maps the rows' losses, without the ridge, to their weights.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        ndarray of shape (d,)
            The gradient.
        """


class Clipping(Task):
    """A task that can bound the influence of each row on its gradient, as differential privacy requires."""

    __slots__ = ()

    @abstractmethod
    def clipped_grad(self, w: Vec, clip: float, order: int) -> Vec:
        """Compute the full-batch gradient from clipped gradients of the rows. The ridge is not clipped.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.
        clip : float
            The largest norm of one row's gradient.
        order : {1, 2}
            Which norm is meant.

        Returns
        -------
        ndarray of shape (d,)
            The gradient.
        """


class Halving(Task):
    """A task that can train on either half of its training rows and validate on the other.

    The distance between the two solutions measures the noise in the local data. Rows of the same group are in the same
    half. A task with too few rows has no halves: its gradients are zero, and it has no rows to validate on.
    """

    __slots__ = ()

    @abstractmethod
    def half_grads(self, pair: Mat, rng: np.random.Generator | None = None) -> Mat:
        """Compute a gradient on each half of the rows.

        Parameters
        ----------
        pair : ndarray of shape (2, d)
            The parameters for half 0 and for half 1.
        rng : numpy.random.Generator, optional
            The stream that selects a mini-batch. With None, all training rows are used.

        Returns
        -------
        ndarray of shape (2, d)
            The two gradients.
        """

    @abstractmethod
    def half_losses(self, models: Mat, which: int) -> Mat:
        """Compute the loss of several models on each row of one half.

        Parameters
        ----------
        models : ndarray of shape (n_models, d)
            The parameters of several models.
        which : {0, 1}
            The half.

        Returns
        -------
        ndarray of shape (n_models, n_rows)
            The losses, without the ridge.
        """


class Windowed(Task):
    """A task that can see its training rows a few at a time, for online learning."""

    __slots__ = ()

    @abstractmethod
    def window(self, first: int, last: int) -> Task:
        """Restrict the task to consecutive training rows, in the order of the data.

        Parameters
        ----------
        first : int
            The index of the first row.
        last : int
            The index after the last row.

        Returns
        -------
        Task
            The task on these rows.
        """

    @abstractmethod
    def surprise(self, w: Vec) -> tuple[float, float]:
        """Measure how well a model predicts the training rows, before it learns from them.

        Parameters
        ----------
        w : ndarray of shape (d,)
            The parameters.

        Returns
        -------
        loss : float
            The mean loss of a row, without the ridge.
        error : float
            The error rate, or for regression the mean squared error.
        """


class PlainTask(Task):
    """An adapter for an object that has ``dim``, ``loss``, ``grad`` and ``evaluate`` but does not inherit from Task."""

    __slots__ = ("dim", "task")

    def __init__(self, task: Any) -> None:
        self.task = task
        # mypy takes a ``default`` for a property, which could not be set.
        self.dim = int(task.dim)  # type: ignore[misc]

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Return the wrapped object's loss."""
        value: float = self.task.loss(w, rng)
        return value

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the wrapped object's gradient."""
        gradient: Vec = self.task.grad(w, rng)
        return gradient

    def evaluate(self, w: Vec) -> Mapping[str, float]:
        """Return the wrapped object's metrics."""
        metrics: Mapping[str, float] = self.task.evaluate(w)
        return metrics


def as_task(found: Any) -> Task:
    """Return an object as a Task. Raises ConfigError if it lacks ``dim``, ``loss``, ``grad`` or ``evaluate``."""
    missing = [name for name in ("dim", "loss", "grad", "evaluate") if not hasattr(found, name)]
    if missing:
        raise ConfigError(
            f"the task {type(found).__name__!r} lacks {', '.join(missing)}. It has dim, loss, grad, evaluate."
        )
    # Other attributes of a plain object are ignored: its ``start``, for example, may be a date.
    return found if isinstance(found, Task) else PlainTask(found)
