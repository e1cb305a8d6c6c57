"""The base classes of methods, their states, and what they need of a network."""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf
from types import MappingProxyType
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar, cast

import numpy as np

from dmtl.core._inference import Inference
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.core.messages import Inbox, View
from dmtl.core.piece import Piece, default
from dmtl.core.schedules import Schedule
from dmtl.core.task import Task

__all__ = ["Algorithm", "Method", "Mix", "ModelState", "Needs", "Recovery", "S"]


class ModelState(Protocol):
    """The state of a method: a NamedTuple of arrays, one of which is the current model."""

    @property
    def x(self) -> Vec:
        """(d,)"""


S = TypeVar("S", bound=ModelState)


class Needs(enum.Flag):
    """What a method needs from task, graph and transport; checked before round 0."""

    NOTHING = 0
    PROX = enum.auto()
    """the task is ``Proximable``"""
    FRESH = enum.auto()
    """every message arrives in its own round: stale ones break an invariant"""
    UNDIRECTED = enum.auto()
    """every link goes both ways"""
    DOUBLY_STOCHASTIC = enum.auto()
    """rows and columns of the weight matrix sum to one"""
    EDGEWISE = enum.auto()
    """reads the neighbours one by one; if it asks a screen, then for its trust and not for an average"""
    UNSCREENED = enum.auto()
    """never asks the screen, so the choice of a screen has no effect"""
    SMOOTH = enum.auto()
    """the task is ``Smooth``"""
    STATIC = enum.auto()
    """every link works in every round: the method uses the spectrum of the graph"""
    CURVED = enum.auto()
    """the task is ``Curved``"""
    DUAL = enum.auto()
    """the task is ``Dual``"""
    WEIGHTED = enum.auto()
    """the task is ``Weighted``"""
    CLIPPING = enum.auto()
    """the task is ``Clipping``"""
    REWEIGHTING = enum.auto()
    """the task is ``Reweighting``"""
    LIKELIHOOD = enum.auto()
    """the task is a ``Likelihood``"""


class Recovery(enum.Enum):
    """What the survivors do when a rank dies or returns; the value says it in the manual."""

    GOES_ON = "the survivors go on, and a rank may return"
    """a neighbour that falls silent, or comes back with an old state, leaves no lasting error"""
    RESTARTS = "the survivors start again from their models, and so do all when a rank returns"
    """sums, duals or last messages include the dead rank; it can start from a different model on each rank"""
    REPEATS = "the survivors start again from the beginning, and so do all when a rank returns"
    """the same, but all ranks must start from one model, or it makes no use of the model at which it starts"""
    STOPS = "the survivors stop with their last models, and no rank may return"
    """it can neither go on nor start again: its settings name ranks, or it has a budget to spend"""


class Mix(ABC):
    """The screen, bound to this round's messages: the only way in which averaging methods touch their neighbours."""

    __slots__ = ()

    @abstractmethod
    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Robust weighted average (d,) of vector ``row`` of all messages; ``own`` replaces what this rank sent."""

    def into(self, out: Vec) -> bool:
        """Allow the next average to be written into ``out`` (d,); return whether it may be."""
        return False

    @abstractmethod
    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        """(k_in,) the share of each neighbour's message that the screen would use; 0 for a rejected one."""

    @abstractmethod
    def reject(self, rows: Mask) -> None:
        """Treat the messages in ``rows`` (k_in,) as missing for the rest of this step."""

    @abstractmethod
    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Average ``messages`` (k_in, f, d) that are ``there`` (k_in,) with ``weights`` (1 + k_in,) from now on."""


class Method(Piece, ABC):
    """What is known of a method from its settings alone, before there is a graph or a task."""

    __slots__ = ()

    unpenalised: ClassVar[Mapping[str, Any]] = MappingProxyType({})
    """settings that take away its penalties, so that a rank without neighbours minimises its own loss"""
    sublinear: ClassVar[bool] = False
    """whether its error falls as a power of the rounds and no faster"""

    strengths: ClassVar[tuple[str, ...]] = ("strength",)
    """the settings that say how strongly tasks are coupled; a method need not have them"""
    restless: ClassVar[bool] = False
    """whether its models never come to rest: with random choices, or steps that go on for ever"""
    steps_anywhere: ClassVar[bool] = False
    """whether it has a default step size for tasks without a Lipschitz constant as well"""
    holds_out: ClassVar[bool] = False
    """whether it judges models on held-out rows where a rank has some, so that rows are held out by default"""
    planned_rounds: ClassVar[int] = 0
    """rounds after which it is finished, whatever ranks send; 0: it goes on until its models have settled"""
    self_contained: ClassVar[bool] = False
    """whether it has a screen of its own and learns its own ridge, so that there is nothing to choose or to tune"""

    @default
    def uses_rank_numbers(self) -> bool:
        """Whether it draws or orders by rank, so that other numbers for the same ranks give other models."""
        return False

    @default
    def needs(self) -> Needs:
        """What it needs from task, graph and transport."""
        return Needs.NOTHING

    @default
    def recovery(self) -> Recovery:
        """What the survivors of a death do; by default what follows from ``needs``."""
        if Needs.STATIC in self.needs:
            return Recovery.REPEATS
        return Recovery.RESTARTS if Needs.DOUBLY_STOCHASTIC in self.needs else Recovery.GOES_ON

    @default
    def step_size(self) -> Schedule | None:
        """Step size mu; None: 1 / L, L the Lipschitz constant of the task's gradient. 0 for a method without one."""
        return 0.0

    @default
    def consensus(self) -> bool:
        """Whether it averages towards one common model: damping that average slows it and keeps its limit."""
        return False

    @default
    def alternates(self) -> bool:
        """Whether it sends another quantity in each round, so that differences from earlier messages stay large."""
        return False

    @default
    def tolerates_loss(self) -> bool:
        """Whether lost messages leave its limit as it is, although it needs fresh ones."""
        return False

    @default
    def needs_held_out(self) -> bool:
        """Whether it judges models on held-out rows by itself."""
        return False

    @default
    def divides_rows(self) -> bool:
        """Whether each vector of a message is a model for a part of the rows, as ``judging_tasks`` says."""
        return False

    @default
    def renormalises(self) -> bool:
        """Whether all other weights of an average grow in proportion where a neighbour is silent, not the own one.

        Then the survivors of a death agree as before, but a rank counts less the more neighbours it has lost.
        """
        return False

    @default
    def stable_between(self) -> tuple[float, float]:
        """Eigenvalues of the weights, besides their 1, between which its momentum and corrections do not diverge."""
        return -1.0, 1.0

    @default
    def needs_plain_links(self) -> bool:
        """Whether its momentum or corrections can diverge unless links are plain; see ``for_links``."""
        return False

    def for_links(self, plain_links: bool) -> Self:
        """The method with its defaults for plain links, or for others.

        Plain links go both ways, are active in every round, and have no coarse compressor.
        """
        return self

    def exposure(self) -> str:
        """What a Byzantine rank can do that neither the screen nor the method bounds, and the way out.

        The end of a sentence that begins with the method's name; empty where there is no such thing.
        """
        # A method that relies on the spectrum of the graph takes exact averages, so one wrong message is in all.
        if Needs.STATIC in self.needs:
            return "has no defence: a malicious message is in every average. Use 'diffusion' and a screen."
        if Needs.UNSCREENED in self.needs:
            return "asks no screen and states no defence of its own. Use 'diffusion' and a screen."
        return ""

    def broken_sum(self) -> str:
        """What a screen or a Byzantine rank breaks for good, and the way out; as ``exposure``."""
        # Column sums of one preserve the sum, and a screen does not keep them.
        if Needs.DOUBLY_STOCHASTIC in self.needs:
            return (
                "keeps a sum over all ranks that a malicious message or a screen breaks, and the error stays. "
                "Use 'diffusion', 'laplacian' or 'network-lasso'."
            )
        return ""


class Algorithm(Method, Generic[S]):
    """A method: pure functions of an explicit state.

    ``S`` is a NamedTuple of arrays whose field ``x`` is the current model.
    """

    __slots__ = ()

    common_step: ClassVar[bool] = False
    """whether ranks with default step sizes of their own would solve another problem: where they learn one model"""

    steepest: ClassVar[float] = inf
    """times the median of all ranks to which the Lipschitz constant of one rank can raise the common one"""

    lowers_gain: ClassVar[bool] = False
    """whether a rank with a larger constant than the common one lowers its gain, in place of taking smaller steps"""

    def gain(self, task: Task) -> float:
        """The largest factor by which it multiplies the task's gradient: default steps are that much smaller."""
        return 1.0

    def with_smoothness(self, smoothness: float) -> Algorithm[S]:
        """The method with the default step size for that Lipschitz constant, in place of each task's own."""
        return replace(cast(Any, self), step_size=1 / smoothness)  # type: ignore[no-any-return]

    def message_shape(self, task: Task) -> tuple[int, int]:
        """(f, d) of one message; f = 0 for a method without messages."""
        return 1, task.dim

    def message_votes(self, task: Task) -> int:
        """Number of vectors at the end of a message that hold votes, and nothing in the units of a model."""
        return 0

    def acceptance(self, state: S, messages: Block) -> Vec:
        """(k,) the trust that a screen of its own would have in ``messages`` (k, f, d) in this round."""
        return np.ones(len(messages))

    @default
    def least_rounds(self) -> int:
        """Rounds in which its model may stay where it is although the method is not done."""
        return 0

    @abstractmethod
    def init(self, x0: Vec, task: Task, view: View) -> S:
        """The state before round 0, at the model ``x0`` (d,)."""

    def send(self, state: S, view: View) -> tuple[Vec, ...] | Block:
        """f vectors for every neighbour, or (k_out, f, d), one message per edge."""
        return (state.x,)

    def meanwhile(self, state: S, task: Task, view: View) -> S:
        """The state after what can be computed while messages travel; ``step`` does it where this was not called."""
        return state

    @abstractmethod
    def step(self, state: S, inbox: Inbox, mix: Mix, task: Task, view: View) -> S:
        """The state after this round's messages."""

    def steps_taken(self, state: S) -> int | None:
        """Steps so far, the same on all ranks, where a step takes several rounds; None: each round is one."""
        return None

    def done(self, state: S) -> bool:
        """Whether the method has terminated; true on all ranks in the same round."""
        return False

    def ending(self, state: S) -> str:
        """What is known of how near the end is, a clause; empty: nothing."""
        return ""

    def optimality_gap(self, state: S) -> float | None:
        """Proven upper bound on the objective minus its minimum, infinite where none is known; None: no bound.

        Until the method has terminated it may belong to earlier models.
        """
        return None

    def predictors(self, state: S) -> tuple[Mat, Vec]:
        """The models (k, d) with which this rank predicts, and the share (k,) of each in the mean prediction."""
        return state.x[None], np.ones(1)

    def _inference(self, state: S, task: Task) -> Inference | None:
        """Return population effects and uncertainties, or None if the method estimates none."""
        return None

    def evaluate(self, state: S, task: Task) -> Mapping[str, float]:
        """Metrics of what this rank predicts with, as ``Task.evaluate``."""
        return task.evaluate(state.x)

    def metrics(self, state: S, view: View) -> Mapping[str, Any]:
        """Numbers or arrays by name that the method adds to each evaluation."""
        return {}

    def message_task(self, state: S, task: Task) -> Task:
        """The task of which the vectors of a message are models: what attacks and screens work with."""
        return task

    def judging_tasks(self, state: S, task: Task, view: View) -> Sequence[Task]:
        """For each of the f vectors of a message, the task by which a screen judges it; asked if ``divides_rows``."""
        raise NotImplementedError
