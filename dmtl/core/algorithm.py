"""The base classes of learning methods.

Shapes use these letters: ``d`` parameters of a model, ``f`` vectors in a message, ``k_in`` and ``k_out`` incoming and
outgoing neighbours.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar, cast

import numpy as np

from dmtl.core._claim import Claim, ForceLimit
from dmtl.core._component import Component, default
from dmtl.core._convergence import Convergence
from dmtl.core._inference import Caution, Inference
from dmtl.core._joint import GatherHashes, JointRounds
from dmtl.core._mix import Mix
from dmtl.core._needs import Needs, Recovery, Sharing
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.core.messages import Inbox, View
from dmtl.core.schedules import Schedule
from dmtl.core.task import Task

__all__ = ["Algorithm", "Method", "Mix", "ModelState", "Needs", "Recovery", "S"]


class ModelState(Protocol):
    """The state of a method: a NamedTuple of arrays, one of which is the current model."""

    @property
    def x(self) -> Vec:
        """The current model, of shape (d,)."""


S = TypeVar("S", bound=ModelState)


class Method(Component, ABC):
    """The properties of a method that follow from its settings alone, before there is a graph or a task."""

    __slots__ = ()

    strengths: ClassVar[tuple[str, ...]] = ("strength",)
    """The names of the hyperparameters that control how strongly tasks are coupled. A method need not have them."""
    restless: ClassVar[bool] = False
    """Whether its models never converge exactly, because it makes random choices or its steps do not vanish."""
    steps_anywhere: ClassVar[bool] = False
    """Whether it has a default step size even for tasks without a Lipschitz constant."""
    holds_out: ClassVar[bool] = False
    """Whether it validates models on held-out rows if a rank has some, so that rows are held out by default."""
    planned_rounds: ClassVar[int] = 0
    """The rounds after which it is finished, whatever ranks send. With 0, it runs until convergence."""
    self_contained: ClassVar[bool] = False
    """Whether it has its own screen and learns its own ridge, so that there is nothing to choose or to tune."""
    _default_rounds: ClassVar[int] = 0
    """The length of a run without ``rounds``, for a method that trains networks, whose loss falls for ever."""
    _learns_alone: ClassVar[bool] = False
    """Whether it is the baseline without cooperation."""
    _uses_halves: ClassVar[bool] = True
    """Whether it, or a screen with it, may ask for the two halves of the training rows. Drawing them takes time."""
    _preferred_screen: ClassVar[str] = ""
    """What ``--screen auto`` tries first where tasks differ; 'average' if its own defence needs no screen."""
    _screen_for_few_rows: ClassVar[str] = ""
    """The screen that it tries first where tasks cannot spare rows on which to judge messages."""
    _screens_only_models: ClassVar[bool] = False
    """Whether a screen gets only models of the task, although a message has several vectors."""
    _absorbs_task_level_effects: ClassVar[bool] = False
    """Whether its intercepts take most of the effect of a column that is constant within each task."""
    _sends_step_count: ClassVar[bool] = False
    """Whether its messages carry a number of local steps, which a screened run limits; see `_limit_steps`."""
    _outlasts_stream: ClassVar[bool] = False
    """Whether a rank goes on exchanging messages after the last row of its stream, so that sums stay complete."""
    _has_certificate: ClassVar[bool] = False
    """Whether its ranks can bound the optimality gap."""

    @default
    def _sharing(self) -> Sharing:
        """What one rank learns from the others."""
        return Sharing.VECTORS

    @default
    def _personalises(self) -> bool:
        """Whether it weighs each model against learning alone by itself, so that ``--personalise`` adds nothing."""
        return False

    @default
    def _convergence(self) -> Convergence:
        """What the test of convergence and the trials of tuning need to know of it."""
        return Convergence()

    @default
    def _is_accelerated(self) -> bool:
        """Whether its settings ask for a solver that is faster than gradient steps."""
        return False

    @default
    def _is_asynchronous(self) -> bool:
        """Whether its ranks relay versioned records and wait for none, so that they cannot vote on the end."""
        return False

    @default
    def _force_limit(self) -> ForceLimit | None:
        """How it can limit the force of each neighbour, or None if it cannot."""
        return None

    @default
    def _trains_private_layers(self) -> bool:
        """Whether it trains the layers of ``--private`` itself, so that they need no step size."""
        return False

    @default
    def _amplifies(self) -> bool:
        """Whether it adds up the results of its screen, as gradients, in a momentum or in a correction."""
        return False

    @default
    def needs(self) -> Needs:
        """Its requirements on the task, the graph and the transport."""
        return Needs.NOTHING

    @default
    def recovery(self) -> Recovery:
        """What the survivors do when a rank dies. The default follows from `needs`."""
        if Needs.STATIC in self.needs:
            return Recovery.REPEATS
        return Recovery.RESTARTS if Needs.DOUBLY_STOCHASTIC in self.needs else Recovery.GOES_ON

    @default
    def step_size(self) -> Schedule | None:
        """The step size. None means 1 / L, with L the Lipschitz constant of the gradient; 0 means that it has none."""
        return 0.0

    @default
    def consensus(self) -> bool:
        """Whether it averages towards one common model, so that damping the average does not change its limit."""
        return False

    @default
    def alternates(self) -> bool:
        """Whether it sends a different quantity in each round, so that differences between messages stay large."""
        return False

    @default
    def tolerates_loss(self) -> bool:
        """Whether lost messages leave its limit unchanged, although it cannot use stale ones."""
        return False

    @default
    def needs_held_out(self) -> bool:
        """Whether the method itself, and not its screen, requires held-out rows to validate models."""
        return False

    @default
    def divides_rows(self) -> bool:
        """Whether each vector of a message is a model for a subset of the rows; see ``judging_tasks``."""
        return False

    @default
    def _offers_halves(self) -> bool:
        """Whether the tasks on which a screen judges have two halves of their rows, if the rank's task has."""
        return not self.divides_rows

    @default
    def renormalises(self) -> bool:
        """Whether the weight of a silent neighbour is spread over all other weights, instead of added to the own one.

        The survivors of a failure then still reach consensus, but a rank counts less the more neighbours it has lost.
        """
        return False

    @default
    def stable_between(self) -> tuple[float, float]:
        """The range of the mixing matrix's eigenvalues, other than 1, in which the method does not diverge."""
        return -1.0, 1.0

    @default
    def needs_plain_links(self) -> bool:
        """Whether its momentum or corrections can diverge unless links are plain; see `for_links`."""
        return False

    def for_links(self, plain_links: bool) -> Self:
        """Choose defaults that suit the links of the run.

        Parameters
        ----------
        plain_links : bool
            Whether all links go both ways, are active in every round, and have no coarse compressor.

        Returns
        -------
        Method
            The method with these defaults.
        """
        return self

    def _bind_to_graph(self, info: Any) -> Method:
        """Return the method for the undirected graph that this ``GraphInfo`` describes."""
        return self

    def _for_incomplete_rounds(self) -> Self:
        """Return the form of the method that suits a run in which messages may be late or missing."""
        return self

    def _choose_solver(self, is_exact: bool) -> Self:
        """Return the method with its fastest safe solver. A run ``is_exact`` if messages and gradients are."""
        return self

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        """Return the rounds after which ``--tune`` can judge a setting, or 0 if it must converge first."""
        return 0

    def _for_attackers(self, has_screen: bool, attackers: int) -> Self:
        """Return the method with its defaults for a run in which no rank has more Byzantine neighbours than these."""
        return self

    def _limit_steps(self, count_batches: Callable[[], int]) -> Self:
        """Return the method with a limit on the steps in a message, given the most batches in an epoch of any rank."""
        return self

    def _for_fixed_rows(
        self, tasks: Sequence[Task], rounds: int, is_open: Callable[[str], bool]
    ) -> tuple[Self, list[str]]:
        """Return the method for a run without a stream, and the sentences that say what has become of it.

        ``tasks`` and ``rounds`` are those that the user has given, if any. It may change a setting that ``is_open``.
        """
        return self, []

    def _object_to_stream(self, name: str) -> str:
        """Return the error message if its settings rule out ``--stream``, or an empty string."""
        return ""

    def _unwrap(self) -> Method:
        """Return the method inside the wrappers for private layers and streams."""
        return self

    def _for_repetition(self, steps_jointly: bool) -> Self:
        """Return the settings with which a second run takes the same rounds as one that ``steps_jointly`` or not."""
        return self

    def _screened_form(self) -> Self | None:
        """Return the method with the defence that ``--screen auto`` turns on, or None if it has no such form."""
        return None

    def _declare_bound(self) -> Claim | None:
        """Return what bounds an attack over a whole run, for a method that reads the messages itself."""
        return None

    def exposure(self) -> str:
        """Describe the harm that a Byzantine rank can do despite the screen, and how to avoid it.

        Returns
        -------
        str
            The rest of a warning that begins with the method's name. It is empty if the method has a defence.
        """
        # A method that relies on the spectrum of the graph takes exact averages, so one wrong message reaches all.
        if Needs.STATIC in self.needs:
            return "has no defence: a malicious or missing message spoils every average."
        if Needs.UNSCREENED in self.needs:
            return "asks no screen and states no defence of its own."
        return ""

    def broken_sum(self) -> str:
        """Describe an invariant that a screen or a Byzantine rank breaks permanently, and how to avoid that.

        Returns
        -------
        str
            The rest of a warning that begins with the method's name. It is empty if there is no such invariant.
        """
        # Columns that sum to one preserve the sum over all ranks, and a screen changes these column sums.
        if Needs.DOUBLY_STOCHASTIC in self.needs:
            return "keeps a sum over all ranks that a malicious message or a screen breaks, and the error stays."
        return ""


class Algorithm(Method, Generic[S]):
    """The base class of learning methods: pure functions of an explicit state.

    A subclass is a frozen dataclass whose fields are its hyperparameters. It implements `init` and `step`, and `send`
    if it sends more than its model. Its state is a NamedTuple of arrays whose field ``x`` is the current model. In each
    round every rank calls `send`, exchanges messages with its neighbours, and calls `step`.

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

    def _message_folds(self) -> int:
        """Return the number of folds of a message laid out as that of 'empirical-bayes'; otherwise 0."""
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
        """Compute what does not depend on this round's messages, while they are in transit.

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

    def _read_models(self, state: S, messages: Block, view: View) -> Mat | None:
        """Return the neighbours' models (k_in, d) for which this round's messages stand, or None if they are none.

        By default the first vector is a model, perhaps with up to three more numbers, unless it is a part of a sum.
        """
        length = len(state.x)
        vectors = messages[:, 0]
        is_model = Needs.STATIC not in self.needs and 0 <= vectors.shape[1] - length <= 3
        return vectors[:, :length] if is_model else None

    def _encode_models(self, models: Mat, view: View) -> Mat:
        """Return the vectors (k_out, d) that the targets read as these ``models`` (k_out, d). Attacks use it."""
        return models

    def _finish(self, state: S, task: Task) -> S:
        """Return the final state of a run that ends here, even ahead of time; the same object if nothing is left."""
        return state

    def _get_iterate(self, state: S) -> Vec:
        """Return the model whose loss shows whether the method converges. `_finish` does not change it."""
        return state.x

    def _joint_rounds(self) -> type[JointRounds] | None:
        """Return what takes the rounds of all nodes of a process at once, or None if each node takes its own."""
        return None

    def _count_messages(self, rounds: int) -> int:
        """Return how many messages a link that is always active carries in so many rounds."""
        return rounds

    def _shorten_final(self, state: S) -> S | None:
        """Return the state to store beside the model's file, without what only that file needs.

        It is None for a state that was stored in this way and has not changed, so that both files stay as they are.
        """
        return state

    def _prepare(self, tasks: Sequence[Task]) -> None:
        """Do at once what ``init`` would do for each of these tasks, which have one class and one width."""

    def _resume(self, states: Mapping[int, S], gather: GatherHashes) -> None:
        """Take note of the saved states of the ranks of this process. All processes call it before they go on."""

    def _inference(self, state: S, task: Task) -> Inference | None:
        """Return population effects and uncertainties, or None if the method estimates none."""
        return None

    def _get_caution(self, state: S) -> Caution:
        """Return why the rank has limited the move of its model, if no inference says so."""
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
        """Return the task whose models the vectors of a message are. Screens and attacks work with that task.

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
