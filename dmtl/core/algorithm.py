"""The base class of learning methods. ``_method`` has the part that the planner reads.

Shapes use these letters: ``d`` parameters of a model, ``f`` vectors in a message, ``k_in`` and ``k_out`` incoming and
outgoing neighbours.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any, ClassVar, Generic, Protocol, TypeVar, cast

import numpy as np

from dmtl.core._component import default
from dmtl.core._inference import Caution, Inference
from dmtl.core._joint import GatherHashes, JointRounds
from dmtl.core._method import Method
from dmtl.core._mix import Mix
from dmtl.core._needs import Needs, Payload, Recovery
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.core.links import Compressor
from dmtl.core.messages import Inbox, View
from dmtl.core.task import Task

__all__ = ["Algorithm", "Method", "Mix", "ModelState", "Needs", "Recovery", "S"]


class ModelState(Protocol):
    """The state of a method: a NamedTuple of arrays, one of which is the current model."""

    @property
    def x(self) -> Vec:
        """The current model, of shape (d,)."""


S = TypeVar("S", bound=ModelState)


class Algorithm(Method, Generic[S]):
    """The base class of learning methods: pure functions of an explicit state.

    A subclass is a frozen dataclass whose fields are its hyperparameters. It implements `init` and `step`, and `send`
    if it sends more than its model. Its state is a NamedTuple of arrays whose field ``x`` is the current model. In each
    round every rank calls `send`, exchanges messages with its neighbours, and calls `step`.

    Notes
    -----
    A trial finds out whether the messages of your method are models. To skip it, define
    ``_read_models(state, messages, view)``, which returns the neighbours' models as rows. So that the simulator can
    step many ranks as one batch, create arrays that you write into with NumPy's argument ``like=``.

    Examples
    --------
    Decentralised gradient descent works with every screen, because it averages by calling ``mix``:

    >>> from dataclasses import dataclass
    >>> from typing import NamedTuple
    >>> import numpy as np
    >>> import dmtl
    >>> class State(NamedTuple):
    ...     x: np.ndarray
    >>> @dataclass(frozen=True)
    ... class Descent(dmtl.Algorithm):
    ...     step_size: float = 0.1
    ...     def init(self, x0, task, view):
    ...         return State(x0)
    ...     def step(self, state, inbox, mix, task, view):
    ...         gradient = task.grad(state.x)
    ...         return State(mix() - self.step_size * gradient)
    >>> plan = dmtl.plan(dmtl.Config(), ranks=4)
    >>> tasks = [plan.node(rank).task for rank in range(4)]
    >>> result = dmtl.simulate("ring", tasks, Descent(), rounds=50)
    >>> loss = result.history["loss"].mean(axis=1)
    >>> bool(loss[-1] < loss[0])
    True
    """

    __slots__ = ()

    common_step: ClassVar[bool] = False
    """Whether all ranks need the same default step size, because different ones would change the solution."""

    steepest: ClassVar[float] = inf
    """The largest multiple of the median Lipschitz constant to which one rank can raise the common constant."""

    lowers_gain: ClassVar[bool] = False
    """Whether a rank whose Lipschitz constant exceeds the common one lowers its gain instead of its step size."""

    _keeps_model: ClassVar[bool] = False
    """Whether most rounds leave the array ``x`` in place, and loss and metrics depend on nothing else."""

    def gain(self, task: Task) -> float:
        """Return the largest factor by which the method multiplies the task's gradient.

        Parameters
        ----------
        task : Task
            This rank's task.

        Returns
        -------
        float
            The factor. The default step size is divided by it.
        """
        return 1.0

    def with_smoothness(self, smoothness: float) -> Algorithm[S]:
        """Set the default step size from a Lipschitz constant that all ranks share.

        Parameters
        ----------
        smoothness : float
            The Lipschitz constant, which replaces that of each task.

        Returns
        -------
        Algorithm
            A copy of the method with that step size.
        """
        return replace(cast(Any, self), step_size=1 / smoothness)  # type: ignore[no-any-return]

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of one message, which must be the same on all ranks.

        Parameters
        ----------
        task : Task
            This rank's task.

        Returns
        -------
        f : int
            The number of vectors; 0 for a method that sends nothing.
        d : int
            The length of each vector.
        """
        return 1, task.dim

    def _choose_encoding(self, task: Task) -> Compressor | None:
        """Return the method's own encoding of its messages, if it has one. A compressor of the user replaces it.

        A message that repeats one number must arrive unchanged, because the checks of a stopping rule send such.
        """
        return None

    def _limits_work(self, neighbours: int) -> bool:
        """Return whether a rank with this number of neighbours weakens one that keeps pushing."""
        return False

    def _count_spared_vectors(self, rank: int, task: Task) -> int:
        """Return the number of vectors of a message that hold the rank's sealed lie, which its attack must spare."""
        return 0

    def _message_folds(self) -> int:
        """Return the number of cross-validation folds in a message laid out as in 'empirical-bayes', or else 0."""
        return 0

    def message_votes(self, task: Task) -> int:
        """Count the vectors at the end of a message that hold votes instead of values in the units of a model.

        Parameters
        ----------
        task : Task
            This rank's task.

        Returns
        -------
        int
            The number of such vectors.
        """
        return 0

    def acceptance(self, state: S, messages: Block) -> Vec:
        """Compute how much the method's built-in screen would trust some messages in this round.

        Each evaluation logs it for the last messages and the state after their step, times the trust of the screen.
        Adaptive attacks also ask it about messages of their own. If the trust needs the task, keep it in the state,
        and return it from `metrics` under the name ``"trust"``.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        messages : ndarray of shape (k, f, d)
            The messages to judge.

        Returns
        -------
        ndarray of shape (k,)
            A fraction between 0 and 1 for each message; all ones for a method without a built-in screen.
        """
        return np.ones(len(messages))

    @default
    def least_rounds(self) -> int:
        """The number of rounds for which the model may stand still although the method has not converged."""
        return 0

    @abstractmethod
    def init(self, x0: Vec, task: Task, view: View) -> S:
        """Create the state before round 0.

        Parameters
        ----------
        x0 : ndarray of shape (d,)
            The initial model.
        task : Task
            This rank's task.
        view : View
            This rank's neighbours and mixing weights.

        Returns
        -------
        NamedTuple
            Arrays, of which the field ``x`` is the model.
        """

    def send(self, state: S, view: View) -> tuple[Vec, ...] | Block:
        """Return this round's messages. By default the model is sent to every neighbour.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        view : View
            This rank's view of the round.

        Returns
        -------
        tuple of ndarray, or ndarray of shape (k_out, f, d)
            Either ``f`` vectors that go to every neighbour, or a separate message for each neighbour.
        """
        return (state.x,)

    def meanwhile(self, state: S, task: Task, view: View) -> S:
        """Do the work that does not depend on this round's messages, while they are in transit.

        A driver may skip this call, so `step` must then do the same work.

        Parameters
        ----------
        state : NamedTuple
            The state after `send`.
        task : Task
            This rank's task.
        view : View
            This rank's view of the round.

        Returns
        -------
        NamedTuple
            The state that `step` receives.
        """
        return state

    @abstractmethod
    def step(self, state: S, inbox: Inbox, mix: Mix, task: Task, view: View) -> S:
        """Update the state with this round's messages.

        Parameters
        ----------
        state : NamedTuple
            The current state. Its arrays must not be modified.
        inbox : Inbox
            The raw messages. Check ``inbox.valid`` before reading them.
        mix : Mix
            The screen: ``mix()`` returns the robust weighted average of the valid messages and this rank's own.
        task : Task
            This rank's task.
        view : View
            This rank's view of the round.

        Returns
        -------
        NamedTuple
            The next state.
        """

    def steps_taken(self, state: S) -> int | None:
        """Count the optimisation steps so far, for a method whose step takes several rounds.

        Parameters
        ----------
        state : NamedTuple
            The current state.

        Returns
        -------
        int or None
            The count, which is the same on all ranks, or None if each round is one step.
        """
        return None

    def done(self, state: S) -> bool:
        """Report whether the method has terminated.

        Parameters
        ----------
        state : NamedTuple
            The current state.

        Returns
        -------
        bool
            True to end the run. It must become true on all ranks in the same round.
        """
        return False

    def ending(self, state: S) -> str:
        """Describe how close the method is to termination.

        Parameters
        ----------
        state : NamedTuple
            The current state.

        Returns
        -------
        str
            A clause for a message to the user, or an empty string.
        """
        return ""

    def optimality_gap(self, state: S) -> float | None:
        """Return a proven upper bound on the objective minus its minimum.

        Parameters
        ----------
        state : NamedTuple
            The current state.

        Returns
        -------
        float or None
            The bound, infinity if none is known yet, or None if the method computes none. Until the method has
            terminated, the bound may refer to the models of an earlier round.
        """
        return None

    def predictors(self, state: S) -> tuple[Mat, Vec]:
        """Return the models with which this rank predicts.

        Parameters
        ----------
        state : NamedTuple
            The current state.

        Returns
        -------
        models : ndarray of shape (n_models, d)
            One model, or several for a mixture.
        shares : ndarray of shape (n_models,)
            The weight of each model in the mean prediction.
        """
        return state.x[None], np.ones(1)

    @default
    def _payload(self) -> Payload:
        """The content of the messages. A method that uses the spectrum of the graph sends parts of exact sums."""
        return Payload.OTHER if Needs.STATIC in self.needs else Payload.MODELS

    def _read_models(self, state: S, messages: Block, view: View) -> Mat | None:
        """Return the neighbours' models (k_in, d) that this round's messages represent, or None if they hold none.

        This is not called for a method whose payload is ``OTHER``. By default the first vector begins with the model.
        """
        length = len(state.x)
        return messages[:, 0, :length] if messages.shape[2] >= length else None

    def _encode_models(self, models: Mat, view: View) -> Mat:
        """Return the vectors (k_out, d) that the targets read as these ``models`` (k_out, d). Attacks use it."""
        return models

    def _finish(self, state: S, task: Task, view: View) -> S:
        """Return the final state of a run that ends now, even early. It is ``state`` itself if no work is left."""
        return state

    def _get_iterate(self, state: S) -> Vec:
        """Return the model whose loss shows whether the method converges. `_finish` does not change it."""
        return state.x

    def _joint_rounds(self) -> type[JointRounds] | None:
        """Return the class that steps all local nodes together, or None if each node steps by itself."""
        return None

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        """Return the number of rounds after which ``--tune`` can judge a setting, or 0 if a trial must converge.

        The number is the same on all ranks. ``is_warm`` says that the run starts from the full state for a neighbouring
        value of the setting, and not only from a model.
        """
        return 0

    def _count_messages(self, rounds: int) -> int:
        """Return the number of messages that an always active link carries in ``rounds`` rounds."""
        return rounds

    def _shorten_final(self, state: S) -> S | None:
        """Return the final state to store beside the model file, without the parts that only the model file needs.

        The result is None for a state that was stored in this way and has not changed, so that both files stay as they
        are.
        """
        return state

    def _prepare(self, tasks: Sequence[Task]) -> None:
        """Do the work of ``init`` for all these tasks at once. They have the same class and the same width."""

    def _resume(self, states: Mapping[int, S], gather: GatherHashes) -> list[int]:
        """Register the saved states of this process's ranks. All processes call this before they resume a run.

        The result lists the ranks whose saved records the others would no longer accept.
        """
        return []

    def _inference(self, state: S, task: Task) -> Inference | None:
        """Return population effects and uncertainties, or None if the method estimates none."""
        return None

    def _get_caution(self, state: S) -> Caution:
        """Return the reason why the rank has limited the move of its model, if no ``Inference`` records it."""
        return Caution.UNSTATED

    def evaluate(self, state: S, task: Task) -> Mapping[str, float]:
        """Evaluate this rank's predictions on data that training never saw.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        task : Task
            This rank's task.

        Returns
        -------
        mapping of str to float
            Metrics by name, as those of `Task.evaluate`.
        """
        return task.evaluate(state.x)

    def metrics(self, state: S, view: View) -> Mapping[str, Any]:
        """Return diagnostics of the method, which are logged with each evaluation.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        view : View
            This rank's view of the round.

        Returns
        -------
        mapping of str to float or ndarray
            The diagnostics by name.
        """
        return {}

    def message_task(self, state: S, task: Task) -> Task:
        """Return the task of which the vectors of a message are models. Screens and attacks work with that task.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        task : Task
            This rank's task.

        Returns
        -------
        Task
            By default `task` itself.
        """
        return task

    def judging_tasks(self, state: S, task: Task, view: View) -> Sequence[Task]:
        """Return the task on which a screen judges each vector of a message. Called only if `divides_rows` is true.

        Parameters
        ----------
        state : NamedTuple
            The current state.
        task : Task
            This rank's task.
        view : View
            This rank's view of the round.

        Returns
        -------
        sequence of Task
            One task for each of the ``f`` vectors.
        """
        raise NotImplementedError
