"""The base class of the backends with several processes, which plans the run collectively and opens the exchange.

The twin of an attacked run is its copy without the attack, which the ``watch`` callback advances after each
round.

An attacker does not hear its own messages, so it may judge ``--stop`` otherwise than the honest ranks. A process that
has only attackers is therefore a *follower*: it runs until its honest neighbours have left.
"""

from __future__ import annotations

import hashlib
from abc import abstractmethod
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar, cast

import numpy as np

from dmtl import __version__
from dmtl.attacks.omniscient import walk_attacks
from dmtl.core.errors import CompatibilityError, DmtlError, TransportError
from dmtl.core.loop import Stop, is_record_due, run, run_round, run_rushing_round
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Exchange, LostEdge, Needs, ProtocolAttack
from dmtl.data.collective import Collective
from dmtl.inputs.kinds import Kind, find_kind
from dmtl.network.conditions import ANY_TIME
from dmtl.planner.derived.twin_plan import is_twin_silent
from dmtl.planner.plan import Plan, plan_for_runner
from dmtl.results.storage.checkpoints import make_guaranteed_round
from dmtl.results.storage.folder import EventLog, locate_run_folder
from dmtl.runtime._node_batches import get_round
from dmtl.runtime.abilities import Feature, UnsupportedFeatures, check_features, is_feature_supported
from dmtl.runtime.backend import Backend, Run, States, choose_devices
from dmtl.runtime.groups import Group, GroupState, SingleRank, place_ranks
from dmtl.runtime.links.addresses import choose_listen_address, compute_machine_id
from dmtl.runtime.memory import keep_freed_memory
from dmtl.screens.common.compiled import choose_sum_backend
from dmtl.settings.config import Config

if TYPE_CHECKING:
    from dmtl.runtime.links.arrivals import Arrivals
    from dmtl.runtime.links.pacing import PacedExchange
    from dmtl.runtime.links.timing import Timing
    from dmtl.runtime.links.trace import Write

T = TypeVar("T")
Planner = Callable[[Config, int, Collective], Plan]


class Connected(Backend):
    """The backend of a process that a launcher has started beside others.

    Its ``unit`` is a single node, or a group of nodes that the transport treats as one node.
    """

    unit: Node | Group
    exchange: Exchange
    _timing: Timing | None = None
    _pacing: PacedExchange | None = None
    _local_rank = 0
    private_output = False
    command = ""
    """The command with which a user starts such a job, with the format field ``{size}`` for the number of processes."""
    address: str | None = None
    """The address on which this process may listen. An empty string means all addresses, and None means no port."""

    def __init__(self, collective: Collective, local_rank: int) -> None:
        """Create the backend. ``local_rank`` is the number of this process on its machine."""
        self.collective = collective
        self.first = collective.rank == 0
        self._local_rank = local_rank

    def plan_together(
        self,
        settings: Callable[[], Config],
        planner: Planner = plan_for_runner,
        restrictions: Sequence[UnsupportedFeatures] = (),
    ) -> Plan:
        """Plan the run together with the other processes, and make the nodes of this one.

        ``settings`` is a function that returns the configuration, so that its errors reach all processes too. Raises
        AgreedError if any process fails, or plans a different run.
        """
        try:
            plan = self._plan_and_make_nodes(settings(), planner, restrictions)
            shape = self.unit.message_shape
            summation_order = choose_sum_backend(self.nodes[0], plan.config.sums)
            identity_parts = (plan.job_identity, repr((shape, plan.config.twin)), __version__, summation_order)
            identity = hashlib.sha256("".join(identity_parts).encode()).hexdigest()
            is_agreed = self.finish_planning(identity)
        except DmtlError as error:
            self.compare(error)
            raise
        if not is_agreed:
            self.compare(None, identity, shape)
        if self.can_listen(plan, [*restrictions, *self.list_unsupported_features(plan)]):
            is_one_machine = len({host for (host,) in self.gather([int(compute_machine_id(), 16)])}) == 1
            self.address = self.together(lambda: choose_listen_address(plan.config.interface, is_one_machine))
        return plan

    def can_listen(self, plan: Plan, restrictions: Sequence[UnsupportedFeatures]) -> bool:
        """Return whether the processes may open a port for ranks that return or join. All get the same result."""
        return (
            is_feature_supported(restrictions, Feature.ANY_TIME)
            and plan.config.returns
            and not plan.config.asynchronous
        )

    def publish_address(self, arrivals: Arrivals, stack: ExitStack) -> None:
        """Keep the port open, and keep this rank's address book in the run folder, until ``stack`` is closed."""
        view = self.unit.view
        stack.callback(arrivals.close)
        arrivals.book.store_in(self.folder, {*view.sources, *view.targets})
        stack.callback(arrivals.book.record_departure)

    def _plan_and_make_nodes(
        self, config: Config, planner: Planner, restrictions: Sequence[UnsupportedFeatures]
    ) -> Plan:
        """Return the plan, and make this process's ``nodes`` and its ``unit``.

        Raises CompatibilityError if the number of processes or the backend does not suit the settings.
        """
        collective = self.collective
        late_rank_count = config.join.count(ANY_TIME)
        if late_rank_count and not config.returns:
            raise CompatibilityError(f"--join {config.join} needs open ports. Leave out --no-returns.")
        if 0 < config.ranks < collective.size + late_rank_count:
            raise CompatibilityError(
                f"--ranks is {config.ranks} and {collective.size} processes were started. "
                f"Start: {self.command.format(size=config.ranks - late_rank_count)} ..."
            )
        plan = self.take(planner(config, 0, collective), restrictions)
        plan.agree()
        placement = place_ranks(plan, collective.size, collective) if self.has_groups(plan) else None
        self.nodes = choose_devices(plan, [plan.node(rank) for rank in plan.held])
        self.unit = Group(self.nodes, placement, collective.rank) if placement else self.nodes[0]
        return plan

    def take(self, plan: Plan, restrictions: Sequence[UnsupportedFeatures] = ()) -> Plan:
        """Return the plan with its task on the device of this process.

        Raises CompatibilityError if the plan needs a feature that is not supported here.
        """
        check_features(plan, [*restrictions, *self.list_unsupported_features(plan)])
        if not plan.task.uses_device:
            return plan
        keep_freed_memory(saves_memory=True)  # For a neural network, memory is scarcer than time.
        return replace(plan, task=plan.task.on(self._local_rank))

    def has_groups(self, plan: Plan) -> bool:
        """Return whether a process may hold ranks other than the rank with its own number."""
        has_more_ranks = plan.topology.size > self.collective.size + len(plan.conditions.later)
        return has_more_ranks or plan.config.place or plan.steps_jointly

    def finish_planning(self, identity: str) -> bool:
        """End the collective calls of planning; return whether all processes are known to have this ``identity``."""
        return False

    @abstractmethod
    def compare(self, error: DmtlError | None, identity: str = "", shape: tuple[int, int] = (0, 0)) -> None:
        """Raise AgreedError if any process has an ``error``, or a different ``identity`` of its run.

        The call is collective. ``shape`` is the shape of the messages, which is the most frequent difference.
        """

    def together(self, work: Callable[[], T]) -> T:
        """Call ``work`` in every process, and return its local result once it has succeeded in all of them."""
        try:
            result = work()
        except DmtlError as error:
            self.compare(error)
            raise
        self.compare(None)
        return result

    def gather_results(self, work: Callable[[], int]) -> tuple[int, list[int]]:
        """Call ``work`` in every process, and return its local result and the list of all processes' results.

        The processes compare their errors only if there are any.
        """
        try:
            result = work()
        except DmtlError as error:
            self.gather([])
            self.compare(error)
            raise
        answers = self.gather([result])
        if not all(answers):
            self.compare(None)
        return result, [answer[0] for answer in answers if answer]

    @property
    def checkpoint_ranks(self) -> Sequence[Sequence[int]]:
        """A list whose only entry is the list of this process's ranks."""
        return [[node.view.rank for node in self.nodes]]

    def open(self, plan: Plan) -> None:
        """Adopt the plan that ``plan_together`` has returned."""
        super().open(plan)
        self.folder = locate_run_folder(plan.config)
        self._find_guaranteed_round = make_guaranteed_round(plan, self.nodes[0])
        waits_for_neighbours = self.unit.message_shape[0] and not (plan.changing or plan.topology.directed)
        self.max_lead = plan.topology.size + 2 if waits_for_neighbours else inf
        """The largest number of rounds by which another process may be ahead."""
        attacks = [part for faults in plan.byzantine.values() for part in walk_attacks(faults.attack)]
        self._breaks_edges = plan.conditions.later or any(isinstance(attack, ProtocolAttack) for attack in attacks)
        # The messages of a twin would spend the privacy budget of a private method a second time.
        self.plays_twin &= not (self._breaks_edges or Needs.CLIPPING in plan.algorithm.needs)
        self._followers = set[int]()
        if plan.config.stop and self.nodes[0].message_shape[0] and not self._breaks_edges:
            attackers = [rank for rank, faults in plan.byzantine.items() if faults.attack]
            if honest_processes := set(np.delete(plan.process, attackers).tolist()):
                self._followers = set(plan.process[attackers].tolist()) - honest_processes
        self._is_follower = self.unit.view.rank in self._followers

    def has_terminated(self, states: States) -> bool:
        """Return whether the method has ended. A follower without honest neighbours ends with the first to leave."""
        if not self._is_follower:
            return super().has_terminated(states)
        losses = self.exchange.lost
        honest_neighbours = set(self.unit.view.sources) - self._followers
        has_ended = honest_neighbours <= losses.keys() and any(map(self._is_end_of_honest_rank, losses.values()))
        return has_ended and not self.signal

    def _is_end_of_honest_rank(self, loss: LostEdge) -> bool:
        """Return whether this is a follower, and the loss only shows it the end of the run."""
        return self._is_follower and find_kind(loss.why) == Kind.LEFT

    def _list_processes_without_twin_link(self) -> Collection[int]:
        """Return the processes that the twin leaves out: silent followers, which learn too late of its end."""
        if not is_twin_silent(self.plan):
            return ()
        return range(self.collective.size) if self._is_follower else self._followers

    def make_twin_group(self, twin: Plan, nodes: Sequence[Node]) -> Group:
        """Return the group of the twin's nodes in this process. The call is collective."""
        if isinstance(self.unit, Node):
            return SingleRank(nodes[0])
        return Group(nodes, place_ranks(twin, self.collective.size, twin.seat), self.collective.rank)

    def _correct_loss_round(self, loss: LostEdge) -> LostEdge:
        """Return a loss with the round of the run. A group's exchange counts messages, and a round may have several."""
        round = self.stop.state.view.round if self.stop.state else self.start_round
        return loss._replace(round=round) if isinstance(self.unit, Group) else loss

    def find_common_round(self, round: int) -> int:
        """Return the round that, given the graph, all ranks have reached when this process has reached ``round``."""
        return self._find_guaranteed_round(round)

    def find_earliest_stop(self) -> int:
        """Return the earliest round at whose start the loop can stop, or 0 in an asynchronous run.

        The loop may already have begun the round after that of ``stop.state``.
        """
        if self.plan.config.asynchronous:
            return 0
        return self.stop.state.view.round + 2 if self.stop.state else self.start_round + 1

    @abstractmethod
    def open_transport(self, states: States, stack: ExitStack, trace: Write | None) -> Exchange:
        """Open and return the unwrapped exchange of a process that begins at ``states``."""

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Open the exchange, and wrap it for tracing, pacing and timing as the settings require."""
        super().connect(run, states, stack)
        config = self.plan.config
        unit = self.unit
        trace = None
        if config.trace:
            trace = stack.enter_context(
                EventLog(self.folder, unit.view.rank, "trace.jsonl", "a" if self.start_round else "w")
            )
        self.exchange = self.open_transport(states, stack, trace.write if trace else None)
        if trace:
            from dmtl.runtime.links.trace import TracedExchange

            size = None if isinstance(unit, Group) and unit.message_bytes else unit.message_bytes
            optional_words = unit.channel.optional_words if unit.channel else 0
            self.exchange = TracedExchange(self.exchange, unit.view, size, trace.write, optional_words)
        if self.plan.conditions.timed or config.seconds:
            from dmtl.runtime.links.pacing import PacedExchange

            # A method without messages waits for no other rank.
            view = unit.view if unit.message_shape[0] else unit.view._replace(sources=())
            self._pacing = PacedExchange(self.exchange, view, self.plan.conditions, self.stop, config.seconds)
            self.exchange = self._pacing
        if config.timeline:
            from dmtl.runtime.links.timing import TimedExchange, Timing

            # A batch that has been formed already holds its members' screen, and would escape the timing.
            batches = [vars(part.batch).get("node") for part in getattr(states, "batched", ())]
            self._timing = Timing([*self.nodes, *filter(None, batches)])
            self.exchange = TimedExchange(self.exchange, self._timing)

    def run_rounds(self, states: States) -> States:
        """Run rounds, and return the states after them. A single node uses the loop for one state."""
        unit = self.unit
        config = self.plan.config
        before_round = partial(self._call_twin, self.before_round)
        watch = partial(self._call_twin, self.watch)
        if self._is_follower:
            return self._follow_honest_ranks(states)
        if isinstance(unit, Group):
            return unit.run(
                self.exchange, config.rounds, self._evaluate, config.every, states, self.stop, watch, before_round
            )

        def evaluate_state(state: Any) -> None:
            self._evaluate([state])

        def run_and_watch_round(node: Node, exchange: Exchange, state: NodeState) -> NodeState:
            before_round()
            state = (run_rushing_round if node.rushing else run_round)(node, exchange, state)
            watch([state])
            return state

        round_function = run_and_watch_round if self.watch else None
        return [
            run(unit, self.exchange, config.rounds, evaluate_state, config.every, states[0], self.stop, round_function)
        ]

    @np.errstate(over="ignore", invalid="ignore")  # See ``loop.run``.
    def _follow_honest_ranks(self, states: States) -> States:
        """Run the rounds of a follower, and return its states after the last round that the honest ranks took."""
        unit = self.unit
        is_due = partial(is_record_due, every=self.plan.config.every, rounds=self.plan.config.rounds)
        while (round := get_round(states)) < self.stop.round:
            try:
                if isinstance(unit, Group):
                    self.stop.state = cast(NodeState, unit.make_state(states))
                    next_states = unit.run_round(states, self.exchange)
                else:
                    self.stop.state = states[0]
                    next_states = [(run_rushing_round if unit.rushing else run_round)(unit, self.exchange, states[0])]
            except TransportError:
                if not self.has_terminated(states):
                    raise
            if self.has_terminated(states):
                if round and not is_due(round):
                    self._evaluate(states)
                break
            states = next_states
            self._call_twin(self.watch, states)
            if is_due(round + 1):
                self._evaluate(states)
        return states

    def _call_twin(self, callback: Callable[..., None] | None, *arguments: States) -> None:
        """Call a callback of the twin, if there is one, and exclude its time from the pacing."""
        if callback:
            start_time = monotonic()
            with self._timing.measure_span("twin") if self._timing else nullcontext():
                callback(*arguments)
            if self._pacing:  # A slowed rank would otherwise multiply the waiting time of its twin.
                self._pacing.exclude_time(monotonic() - start_time)

    def _evaluate(self, states: States) -> None:
        """Let the runner evaluate the states, and time that as the phase 'write'."""
        with self._timing.measure_span("write") if self._timing else nullcontext():
            self.run.evaluate(states)

    def get_round_start_states(self, stop: Stop) -> States:
        """Return the states from which the current round began, or an empty tuple before the first round."""
        if stop.state is None:
            return ()
        return cast(GroupState, stop.state).nodes if isinstance(self.unit, Group) else [stop.state]

    def build_timeline(self) -> dict[str, Any]:
        """Return an event with the timed spans of this process, or an empty dict if they were not measured."""
        return self._timing.to_event() if self._timing else {}

    def on_return(self, neighbour: int, round: int) -> None:
        """Log that a neighbour takes part in the run from ``round`` on."""
        self.run.note("returned", neighbour=neighbour, round=round)
