"""A wrapper that restarts a method on the remaining graph when a rank dies, and on the larger graph when one returns.

A link is silent if its messages no longer arrive. In a census the ranks exchange the silent links that they know of,
until all agree.

Theory of operation
-------------------
Exact averages, tracked sums, duals and the checks for termination all rest on a graph that stays the same, and on
ranks that are in the same phase. They are not mended one by one. The ranks that can still reach each other agree on
their graph (``Census``), and in the same round all of them begin a new *attempt*: the whole method, with its tuning and
its termination, as it would be planned for that graph. Ranks, rounds and messages are translated here, so the method
knows nothing of a death, and all that is proven of it holds for the survivors.

*No wrong message is used.* A rank that misses a message takes no step with it, and sends its census from the next round
on. A rank that receives a census does the same. So the notice of a loss spreads as fast as its effects would.

*No model is given up for a worse one.* A rank reports the models of its last attempt until the new one has terminated,
or has had enough rounds. If the run has too few rounds left, the ranks stop with their current models.

Until a message is missing the state is the method's own, and so are all messages and checkpoints.

Silence must mean that a rank has gone, and ranks must follow the protocol: one that lies can make the others start
again for ever. ``planner.derived.recovery`` decides for which runs these conditions hold.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.consensus.census import Census, compute_link_capacity, decode_reports
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.values import Batched, BatchError
from dmtl.core._inference import Caution, Inference
from dmtl.core.device.array import to_host
from dmtl.core.device.node import download_inbox
from dmtl.core.errors import DmtlError
from dmtl.core.mailbox import load_inbox, make_inbox, make_silence_marker
from dmtl.core.mixing import Mixer
from dmtl.core.node import Node
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Task, Vec, View

Silent = NDArray[np.int64]

_NO_SILENT_LINKS: Silent = np.zeros(0, np.int64)


class Network(Protocol):
    """The run as it would be on the part of the graph that a rank can reach without the ``silent`` links."""

    rounds: int
    """The number of rounds of the whole run."""
    warm: bool
    """Whether an attempt starts from the models of the previous attempt."""
    start: NDArray[np.int64]
    """The offsets ``Links.start`` of each rank's links in the whole graph."""

    def describe_component(self, rank: int, silent: Silent) -> GraphInfo:
        """Return the properties of the connected component that contains ``rank`` without the ``silent`` links."""

    def count_catch_up_rounds(self, changed: int, info: GraphInfo) -> int:
        """Return the rounds that an attempt on a component needs to match a run interrupted in round ``changed``."""

    def node(self, rank: int, silent: Silent) -> tuple[Node, NDArray[np.intp]]:
        """Return the rank's node in its component, and the indices of its remaining neighbours among all of them.

        Raise DmtlError if the method cannot run on that component.
        """


class Attempt(NamedTuple):
    """One run of the method on one graph."""

    rank: int
    """The rank's number in the whole graph."""
    silent: Silent
    """The silent links, which this attempt does not use."""
    began: int
    """The first round of this attempt."""
    model: Any
    """The method's state, or None if only the model is known."""
    trust: Vec
    """The screen's trust in each neighbour of this attempt."""


class State(NamedTuple):
    """The state of a rank since a message was first missing."""

    x: Vec
    """(d,) The model that the rank reports."""
    census: Census
    """This rank's knowledge of the silent links, on which the ranks agree before each new attempt."""
    heard: Mask
    """(k,) Whether the last message of each neighbour has arrived."""
    kept: Attempt | None
    """The earlier attempt to which ``x`` belongs, or None if ``x`` belongs to the running attempt."""
    running: Attempt | None = None
    """The running attempt, or None during a census."""
    over: bool = False
    """Whether the running attempt has terminated or, without one, whether the ranks have found that none can begin."""


def start_census(state: Any, view: View, x: Vec | None = None) -> State:
    """Return the state of a rank that is out of step with the others, and so starts a census in this round.

    ``state`` is the rank's last state, or None if only its model ``x`` is known.
    """
    first_attempt = Attempt(view.rank, _NO_SILENT_LINKS, 0, state, view.trust)
    kept_attempt = (state.kept or state.running) if isinstance(state, State) else first_attempt
    has_arrived = np.ones(len(view.sources), np.bool_)
    return State(state.x if x is None else x, Census.begin(view.round, view.round), has_arrived, kept_attempt)


@dataclass(frozen=True, slots=True, repr=False)
class Regrouped(Wrapped[Any]):
    """A wrapper that restarts a method in a new attempt whenever a rank dies or returns."""

    inner: Algorithm[Any]
    shape: tuple[int, int]
    """The shape (f, d) of a message."""
    network: Network

    def __repr__(self) -> str:
        return repr(self.inner)  # Errors name the method that the user has chosen.

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start the method."""
        return self.inner.init(x0, task, view)

    def done(self, state: Any) -> bool:
        """Return whether the method has terminated, or the ranks cannot start again."""
        if not isinstance(state, State):
            return self.inner.done(state)
        return state.over

    def send(self, state: Any, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, padded to the run's message shape, or send the census.

        A rank that has ended sends the marker of silence.
        """
        if self.done(state):  # Other ranks of its process may go on, and to them it has left.
            return tuple(np.full(self.shape, make_silence_marker(state.x.dtype)))
        if not isinstance(state, State):
            return self.inner.send(state, view)
        _refuse_batch(view)
        state = to_host(state)
        if state.running is None:
            return tuple(state.census.encode_message(self.shape, state.x.dtype))
        node, neighbour_indices, attempt_view = self._resolve_attempt(state.running, view)
        messages = node.algorithm.send(state.running.model, attempt_view)
        size = int(np.prod(node.message_shape))
        is_broadcast = isinstance(messages, tuple)
        block = np.zeros((1 if is_broadcast else len(view.targets), *self.shape), state.x.dtype)
        block.reshape(len(block), -1)[[0] if is_broadcast else neighbour_indices, :size] = np.reshape(
            messages, (1 if is_broadcast else len(neighbour_indices), size)
        )
        return tuple(block[0]) if is_broadcast else block

    def meanwhile(self, state: Any, task: Task, view: View) -> Any:
        """Let the method compute while its messages are in transit. After a census, its step does that work."""
        return state if isinstance(state, State) else self.inner.meanwhile(state, task, view)

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Take a step of the running attempt if the links are unchanged, or else take one round of the census.

        A new census begins if a link has fallen silent or come back, or if a neighbour reports a later change or is out
        of step.
        """
        is_first_attempt = not isinstance(state, State)
        # Silence and a census both end in a NaN.
        if is_first_attempt and not np.isnan(inbox.flat[1:, -1]).any():
            return self.inner.step(state, inbox, mix, task, view)
        _refuse_batch(view)
        if self.done(state):
            return state
        has_arrived = inbox.age >= 0
        host_inbox = load_inbox(download_inbox(inbox))  # A census, and the attempts after it, run on the host.
        is_census, census_reports = decode_reports(host_inbox, view.round, int(self.network.start[-1]))
        if is_first_attempt and has_arrived.all() and not is_census.any():
            return self.inner.step(state, inbox, mix, task, view)
        state = to_host(state)
        if is_first_attempt:
            state = start_census(state, view)._replace(census=Census.begin(-1, -1))
        census = state.census.mark_as_sent(compute_link_capacity(self.shape, state.x.dtype))
        change_round = max((report.changed for report in census_reports), default=-1)
        # A neighbour in this attempt that sends a census without a later change has not started with the others.
        is_out_of_step = (
            is_census[self._resolve_attempt(state.running, view)[1]].any() if state.running else census.changed < 0
        )
        if (has_arrived != state.heard).any() or (is_out_of_step and change_round <= census.changed):
            change_round = view.round
        if change_round > census.changed:
            census = Census.begin(
                change_round, view.round, self.network.start[view.rank] + np.flatnonzero(~has_arrived)
            )
        elif state.running:
            return self._step_attempt(state, state.running, host_inbox, view)
        return self._begin_attempt(
            State(state.x, census.merge_reports(census_reports), has_arrived, state.kept or state.running), view
        )

    def ending(self, state: Any) -> str:
        """Describe how near the attempt whose model is reported is to termination."""
        method, model = self.get_reported_attempt(state)
        return "" if model is None else method.ending(model)

    def optimality_gap(self, state: Any) -> float | None:
        """Return the bound of the reported attempt, which refers to the objective of that attempt's ranks."""
        method, model = self.get_reported_attempt(state)
        return None if model is None else method.optimality_gap(model)

    def predictors(self, state: Any) -> tuple[Mat, Vec]:
        """Return the predictors of the attempt whose model is reported."""
        method, model = self.get_reported_attempt(state)
        return (state.x[None], np.ones(1)) if model is None else method.predictors(model)

    def _finish(self, state: Any, task: Task, view: View) -> Any:
        """Let the reported attempt do its final work, and return the state with the resulting model."""
        method, model = self.get_reported_attempt(state)
        if not isinstance(state, State):
            return method._finish(model, task, view)
        attempt = state.kept or state.running
        if attempt is None or model is None or (final_state := method._finish(model, task, view)) is model:
            return state
        attempt = attempt._replace(model=final_state)
        return (
            state._replace(x=final_state.x, kept=attempt)
            if state.kept
            else state._replace(x=final_state.x, running=attempt)
        )

    def _get_iterate(self, state: Any) -> Vec:
        """Return the model by which the reported attempt's convergence is judged."""
        method, model = self.get_reported_attempt(state)
        iterate: Vec = state.x if model is None or isinstance(model, State) else method._get_iterate(model)
        return iterate

    def _inference(self, state: Any, task: Task) -> Inference | None:
        method, model = self.get_reported_attempt(state)
        return None if model is None else method._inference(model, task)

    def _get_caution(self, state: Any) -> Caution:
        method, model = self.get_reported_attempt(state)
        return Caution.UNSTATED if model is None else method._get_caution(model)

    def evaluate(self, state: Any, task: Task) -> Mapping[str, float]:
        """Return the evaluation of the attempt whose model is reported."""
        method, model = self.get_reported_attempt(state)
        return task.evaluate(state.x) if model is None else method.evaluate(model, task)

    def steps_taken(self, state: Any) -> int | None:
        """Return the number of steps of the attempt whose model is reported."""
        method, model = self.get_reported_attempt(state)
        return None if model is None else method.steps_taken(model)

    def metrics(self, state: Any, view: View) -> Mapping[str, Any]:
        """Return the method's metrics. A later attempt gives only scalars, since its arrays are for fewer links."""
        if not isinstance(state, State):
            return self.inner.metrics(state, view)
        _refuse_batch(view)
        default_metrics = {
            "trust": np.full(len(view.sources), np.nan),
            "distance": [],
            "rejected": int((~state.heard).sum()),
        }
        if state.running is None:
            return default_metrics
        node, _, attempt_view = self._resolve_attempt(state.running, view)
        metrics = node.algorithm.metrics(state.running.model, attempt_view)
        return default_metrics | {name: value for name, value in metrics.items() if np.isscalar(value)}

    def get_reported_attempt(self, state: Any) -> tuple[Algorithm[Any], Any]:
        """Return the method and the state of the attempt whose model the rank reports as its own.

        That is the earlier attempt until the running one has caught up. The state is None if only the model is known.
        """
        attempt = (state.kept or state.running) if isinstance(state, State) else None
        if attempt is None:
            return self.inner, state
        method = self.network.node(attempt.rank, attempt.silent)[0].algorithm if attempt.began else self.inner
        return method, attempt.model

    def _begin_attempt(self, state: State, view: View) -> State:
        """Begin the next attempt if the census is complete, or else return the state unchanged.

        The run ends instead if the method cannot run on the remaining graph, if its messages would not fit, or if too
        few rounds are left to catch up.
        """
        census = state.census
        network = self.network
        info = network.describe_component(view.rank, census.silent)
        if view.round < census.compute_end_round(info.diameter, compute_link_capacity(self.shape, state.x.dtype)):
            return state
        try:
            node, _ = network.node(view.rank, census.silent)
            has_room = np.prod(node.message_shape) <= np.prod(self.shape)
            if not has_room or view.round + 1 + network.count_catch_up_rounds(census.changed, info) > network.rounds:
                return state._replace(over=True)
        except DmtlError:  # The settings do not suit so few ranks, and all of them reach this conclusion.
            return state._replace(over=True)
        start = node.start(state.x if network.warm else None)
        attempt = Attempt(view.rank, census.silent, view.round + 1, start.model, start.view.trust)
        return state._replace(running=attempt)

    def _step_attempt(self, state: State, attempt: Attempt, inbox: Inbox, view: View) -> State:
        """Take a step of an attempt, with the messages of its links.

        Its model replaces the reported one once the attempt has terminated, or has had enough rounds to catch up.
        """
        node, neighbour_indices, attempt_view = self._resolve_attempt(attempt, view)
        f, d = node.message_shape
        block = inbox.flat[np.append(0, neighbour_indices + 1), : f * d].reshape(1 + len(neighbour_indices), f, d)
        messages = make_inbox(block, inbox.age[neighbour_indices])
        mixer = Mixer(node.rule, attempt_view, attempt.model, ((),) * f, messages)
        model = node.algorithm.step(attempt.model, messages, mixer, node.task, attempt_view)
        state = state._replace(running=attempt._replace(model=model, trust=mixer.trusted))
        is_over = node.algorithm.done(model)
        info = self.network.describe_component(view.rank, attempt.silent)
        if (
            state.kept
            and not is_over
            and attempt_view.round + 1 < self.network.count_catch_up_rounds(state.census.changed, info)
        ):
            return state
        return state._replace(x=model.x, kept=None, over=is_over)

    def _resolve_attempt(self, attempt: Attempt, view: View) -> tuple[Node, NDArray[np.intp], View]:
        """Return the node of an attempt, the indices of its neighbours among all neighbours, and its current view."""
        node, neighbour_indices = self.network.node(view.rank, attempt.silent)
        return node, neighbour_indices, node.view._replace(round=view.round - attempt.began, trust=attempt.trust)


def _refuse_batch(view: View) -> None:
    """Raise BatchError if ``view`` stands for several ranks that are computed together, so that they step one by one.

    Each of them has its own graph.
    """
    if isinstance(cast(object, view.rank), Batched):
        raise BatchError("ranks regroup")
