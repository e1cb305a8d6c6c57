"""Learning without cooperation: the baseline of every comparison."""

from __future__ import annotations

from dataclasses import astuple, dataclass, fields
from typing import ClassVar, Literal, NamedTuple, cast

import numpy as np

from dmtl.algorithms.local_steps.steps import Moments, Training, check_training, count_local_steps, run_adam
from dmtl.core._batched.values import each
from dmtl.core._claim import NO_INFLUENCE, Claim
from dmtl.core._decision import Decision, MethodFacts
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.task import Proximable, Smooth
from dmtl.core.task._extensions import Solved
from dmtl.core.types import Algorithm, Inbox, Method, Mix, Needs, Task, Vec, View

_CONTRACTION = 1e-3
"""The weight of a proximal step relative to the least curvature, which is about the share of the error that remains."""
_MAX_PROXIMAL_STEPS = 200


class State(NamedTuple):
    """The model."""

    x: Vec
    """(d,) The model."""


class AdamState(NamedTuple):
    """The model, and Adam's moment estimates of the earlier gradients."""

    x: Vec
    """(d,) The model."""
    moments: Moments


@dataclass(frozen=True, slots=True)
class Local(Algorithm[State | AdamState]):
    r"""Local baseline: gradient descent of each rank on its own loss, without messages.

    Update: x+ = x - mu grad f(x).
    With mu = 1/L it converges to the minimiser of its own f. A task with l2=auto knows that minimiser, and with the
    default step size the rank goes there at once.
    With exact=true a rank reaches the same minimiser in one round, by long proximal steps. That is the default for a
    loss with a proximal map and a minimiser, unless the run has other settings of the method, mini-batches, rounds, a
    stopping criterion or --tune.
    With best=true a linear task takes no steps. It averages ridges and sparse models by the evidence of its rows,
    much as 'auto' does without messages. That is the baseline "alone" of reported gains.
    If some features separate the classes, cross-validation adds a classifier that penalises these features less.
    From 50 columns on, it also tries a ridge classifier in the units of the data.
    On a stream, best=true averages Kalman filters that see each row once, as 'hedged-stream' does without messages.
    The other settings are the local training of 'fedavg-gossip', so that a baseline can be trained as its method is.
    Without any setting, a neural network takes ten steps of Adam in each of 100 rounds, as in 'median-pull'. It
    also gets the scale and the step size that 'auto' would choose.

    Message: none (f = 0).
    """

    step_size: Schedule | None = None
    """mu; default: 1 / L, L the Lipschitz constant of the task's gradient"""
    steps: int | None = None
    """local steps in a round; default: those of ``epochs``, or else one"""
    epochs: int | None = None
    """passes over the local rows in a round"""
    momentum: float | None = None
    """weight of the last local step of the same round, in [0, 1); default: none"""
    weight_decay: float | None = None
    """weight of |w|^2 / 2, at least 0; Adam shrinks w by step_size weight_decay in each step; default: none"""
    optimizer: Literal["sgd", "adam"] | None = None
    """rule of the steps; default: sgd; the default step_size of adam is 0.001"""
    best: bool | None = None
    """whether a linear task takes the model that 'auto' learns from its own rows, whatever its l2; default: false"""
    exact: bool | None = None
    """whether a rank goes to the minimiser of its loss in one round, in place of gradient steps; default: by the run"""

    needs: ClassVar[Needs] = Needs.UNSCREENED
    _sharing: ClassVar[Sharing] = Sharing.NOTHING
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'local' step_size")
        epochs = 1 if self.epochs is None else self.epochs
        check_training("local", epochs, self.steps, self.momentum or 0.0, self.weight_decay or 0.0)
        if (self.best or self.exact) and sum(map(bool, astuple(self))) > 1:
            setting = "best" if self.best else "exact"
            raise ConfigError(f"'local' has {setting}=true, which takes no steps. Leave its other settings out.")
        if self.optimizer == "adam":
            if self.momentum:
                raise ConfigError("'local' has a momentum, and optimizer=adam its own. Leave momentum out.")
            if self.step_size is None:
                from dmtl.algorithms.auto.median_pull.method import ADAM_STEP_SIZE  # Only neural networks need it.

                object.__setattr__(self, "step_size", ADAM_STEP_SIZE)

    @property
    def _default_rounds(self) -> int:  # type: ignore[override]
        """The default rounds: those of 'median-pull' with Adam, 1 with best or exact, and else 0 for none."""
        if self.optimizer != "adam":
            return int(bool(self.best or self.exact))
        from dmtl.algorithms.auto.median_pull.method import MedianPull

        return MedianPull._default_rounds

    def _decide_settings(self, run: MethodFacts) -> list[Decision]:
        """Decide nothing, but raise CompatibilityError for exact=true in a run that needs gradient steps."""
        if self.exact and run.needs_gradients:
            raise CompatibilityError(
                "'local' has exact=true, which is not for mini-batches, streams or private layers. Leave it out."
            )
        return []

    def _declare_bound(self) -> Claim:
        return NO_INFLUENCE

    def exposure(self) -> str:
        """Return an empty string, because the method receives no messages and so cannot be attacked."""
        return ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (0, d)."""
        return 0, task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State | AdamState:
        """Start at ``x0``. With best=true or exact=true start at the final model, so that the loss stays constant."""
        if self.exact:
            return State(_minimise(task, x0))
        if self.best:
            from dmtl.algorithms._alone import fit_baseline_models  # Other runs need not load it.

            return State(fit_baseline_models([task])[0].astype(x0.dtype))
        if self.optimizer == "adam":
            return AdamState(x0, Moments(np.zeros_like(x0), np.zeros_like(x0), 0))
        return State(x0)

    def send(self, state: State | AdamState, view: View) -> tuple[Vec, ...]:
        """Send nothing."""
        return ()

    def step(self, state: State | AdamState, inbox: Inbox, mix: Mix, task: Task, view: View) -> State | AdamState:
        """Take the steps of a round, or go to a minimiser that is known."""
        if self.best:
            return state
        if is_plain_local(self):
            if self.step_size is None and isinstance(task, Solved) and task.solution is not None:
                return State(task.solution.astype(state.x.dtype))
            if self.exact:  # The run may continue from the states of another run.
                return State(each(_minimise, task, state.x))
            return State(
                state.x - compute_step_size(self.step_size, view.round, task) * task.grad(state.x, view.batch())
            )
        steps = count_local_steps(task, view, self.epochs, self.steps) if self.epochs else self.steps or 1
        decay = self.weight_decay or 0.0
        if isinstance(state, AdamState):
            mu = compute_step_size(self.step_size, view.round, task)
            return AdamState(*run_adam(task.grad, state.x, view.batch(), mu, steps, decay, state.moments))
        return State(
            Training(self.step_size, 1, steps, self.momentum or 0.0, decay).train_model(state.x, task, view, 0)
        )


def has_no_settings(method: Method) -> bool:
    """Return whether a method is 'local', or a subclass of it, with the default of every setting of 'local'."""
    return isinstance(method, Local) and all(getattr(method, field.name) == field.default for field in fields(Local))


def is_plain_local(method: Method) -> bool:
    """Return whether a method is 'local' without best=true and without settings of local training, such as steps."""
    if not isinstance(method, Local):
        return False
    return not any((method.steps, method.epochs, method.momentum, method.weight_decay, method.optimizer, method.best))


def _minimise(task: Task, model: Vec) -> Vec:
    """Return the minimiser (d,) of a loss, by the proximal point method from ``model``.

    Like gradient descent, that method leaves the model unchanged in directions in which the loss is flat.
    """
    if isinstance(task, Solved) and task.solution is not None:
        return task.solution.astype(model.dtype)
    precision = float(np.finfo(model.dtype).eps)
    smoothness = cast(Smooth, task).smoothness
    weight = _CONTRACTION * task.strong_convexity
    if task.strong_convexity <= 100 * precision * smoothness:
        # The least curvature is lost in rounding errors, which a smaller weight would turn into long steps.
        weight = precision**0.6 * (smoothness or 1.0)
    loss = task.loss(model)
    for _ in range(_MAX_PROXIMAL_STEPS):
        model = cast(Proximable, task).prox(model, weight).astype(model.dtype, copy=False)
        previous_loss = loss
        loss = task.loss(model)
        if not loss < previous_loss - precision * abs(previous_loss):
            break
    return model
