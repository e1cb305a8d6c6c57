"""What the backends with several processes have in common: how they plan together, and the exchange of a process."""

from __future__ import annotations

import hashlib
from abc import abstractmethod
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar, cast

from dmtl import __version__
from dmtl.core.errors import CompatibilityError, DmtlError
from dmtl.core.loop import Stop, play_round, play_rushing, run
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Exchange
from dmtl.data.collective import Collective
from dmtl.experiment.config import Config
from dmtl.experiment.plan import Plan, plan_for_runner
from dmtl.network.conditions import ANY_TIME
from dmtl.results.checkpoints import guaranteed_round
from dmtl.results.folder import EventLog, run_folder
from dmtl.runtime.abilities import Feature, Way, check, has
from dmtl.runtime.backend import Backend, Run, States
from dmtl.runtime.groups import Group, GroupState, places_of
from dmtl.runtime.links.addresses import address_of, machine
from dmtl.runtime.memory import keep_pages
from dmtl.screens.compiled import order_of_sums

if TYPE_CHECKING:
    from dmtl.runtime.links.arrivals import Arrivals
    from dmtl.runtime.links.pacing import PacedExchange
    from dmtl.runtime.links.timing import Timing
    from dmtl.runtime.links.trace import Write

__all__ = ["Connected", "Planner"]

T = TypeVar("T")
Planner = Callable[[Config, int, Collective], Plan]


class Connected(Backend):
    """A process that a launcher has started beside others. It has one node, or a group that is one to its transport."""

    unit: Node | Group
    exchange: Exchange
    _timing: Timing | None = None
    _pacing: PacedExchange | None = None
    _local_rank = 0
    plays_twin = False
    private_output = False
    command = ""
    """how a user starts a ``{size}`` of such processes"""
    address: str | None = None
    """where this process may listen; empty: on all addresses of its host, None: nowhere"""

    def __init__(self, collective: Collective, local_rank: int) -> None:
        """``local_rank`` is the number of this process on its machine."""
        self.collective = collective
        self.first = collective.rank == 0
        self._local_rank = local_rank

    def plan_together(
        self, settings: Callable[[], Config], planner: Planner = plan_for_runner, ways: Sequence[Way] = ()
    ) -> Plan:
        """Plan the run together with the other processes, and make the nodes of this one.

        ``settings`` is called where its errors reach all processes. Raises AgreedError.
        """
        try:
            plan = self._plan_and_make_nodes(settings(), planner, ways)
            shape = self.unit.message_shape
            sums = order_of_sums(self.nodes[0], plan.config.sums)
            parts = (plan.job_identity, repr((shape, plan.config.twin)), __version__, sums)
            identity = hashlib.sha256("".join(parts).encode()).hexdigest()
            is_agreed = self.end_questions(identity)
        except DmtlError as error:
            self.compare(error)
            raise
        if not is_agreed:
            self.compare(None, identity, shape)
        if self.listens(plan, [*ways, *self.ways(plan)]):
            one_machine = len({host for (host,) in self.gather([int(machine(), 16)])}) == 1
            self.address = self.together(lambda: address_of(plan.config.interface, one_machine))
        return plan

    def listens(self, plan: Plan, ways: Sequence[Way]) -> bool:
        """Return whether processes of this job may open a port; the same in all of them."""
        return has(ways, Feature.ANY_TIME) and plan.config.returns and not plan.config.asynchronous

    def publish(self, arrivals: Arrivals, stack: ExitStack) -> None:
        """Keep the port open, and the address book of this rank in the run folder, until ``stack`` is closed."""
        view = self.unit.view
        stack.callback(arrivals.close)
        arrivals.book.keep_in(self.folder, {*view.sources, *view.targets})
        stack.callback(arrivals.book.note_leave)

    def _plan_and_make_nodes(self, config: Config, planner: Planner, ways: Sequence[Way]) -> Plan:
        collective = self.collective
        later = config.join.count(ANY_TIME)
        if later and not config.returns:
            raise CompatibilityError(f"--join {config.join} needs open ports. Leave out --no-returns.")
        if 0 < config.ranks < collective.size + later:
            raise CompatibilityError(
                f"--ranks is {config.ranks} and {collective.size} processes were started. "
                f"Start: {self.command.format(size=config.ranks - later)} ..."
            )
        plan = self.take(planner(config, 0, collective), ways)
        plan.agree()
        places = places_of(plan, collective.size, collective) if self.has_groups(plan) else None
        self.nodes = [plan.node(rank) for rank in plan.held]
        self.unit = Group(self.nodes, places, collective.rank) if places else self.nodes[0]
        return plan

    def take(self, plan: Plan, ways: Sequence[Way] = ()) -> Plan:
        """Return a plan with its task on the device of this process; raise CompatibilityError if it cannot run here."""
        check(plan, [*ways, *self.ways(plan)])
        if not plan.task.uses_device:
            return plan
        keep_pages(sparing=True)  # A network's gradients need the memory more than the time.
        return replace(plan, task=plan.task.on(self._local_rank))

    def has_groups(self, plan: Plan) -> bool:
        """Return whether a process may have other ranks than the one with its number."""
        has_more_ranks = plan.topology.size > self.collective.size + len(plan.conditions.later)
        return has_more_ranks or plan.config.place or plan.steps_jointly

    def end_questions(self, identity: str) -> bool:
        """Tell the others that this process has no more questions; return whether all are seen to have its run."""
        return False

    @abstractmethod
    def compare(self, error: DmtlError | None, identity: str = "", shape: tuple[int, int] = (0, 0)) -> None:
        """Raise AgreedError if any process has an ``error``, or another ``identity`` of its run; collective.

        ``shape`` is that of the messages, the most frequent difference.
        """

    def together(self, work: Callable[[], T]) -> T:
        """Return the result of ``work`` once it has succeeded in all processes."""
        try:
            result = work()
        except DmtlError as error:
            self.compare(error)
            raise
        self.compare(None)
        return result

    def gather_results(self, work: Callable[[], int]) -> tuple[int, list[int]]:
        """Return the result of ``work`` here and in each process. Errors are compared only if there are any."""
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
    def ranks(self) -> Sequence[Sequence[int]]:
        """The ranks of this process."""
        return [[node.view.rank for node in self.nodes]]

    def open(self, plan: Plan) -> None:
        """Take the plan that ``plan_together`` has returned."""
        super().open(plan)
        self.folder = run_folder(plan.config)
        self._reached = guaranteed_round(plan, self.nodes[0])
        waits = self.unit.message_shape[0] and not (plan.changing or plan.topology.directed)
        self.reach = plan.topology.size + 2 if waits else inf
        """rounds by which another process may be ahead"""

    def reached_by_all(self, round: int) -> int:
        """Return the round that follows from the graph."""
        return self._reached(round)

    def earliest_stop(self) -> int:
        """Return the first round before which the loop can stop: it may have begun the one after ``stop.state``."""
        if self.plan.config.asynchronous:
            return 0
        return self.stop.state.view.round + 2 if self.stop.state else self.begin + 1

    @abstractmethod
    def transport(self, states: States, stack: ExitStack, trace: Write | None) -> Exchange:
        """Return the bare exchange of a process that begins at ``states``."""

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Open the exchange, inside those that trace, pace and time it."""
        super().connect(run, states, stack)
        config = self.plan.config
        unit = self.unit
        trace = None
        if config.trace:
            trace = stack.enter_context(
                EventLog(self.folder, unit.view.rank, "trace.jsonl", "a" if self.begin else "w")
            )
        self.exchange = self.transport(states, stack, trace.write if trace else None)
        if trace:
            from dmtl.runtime.links.trace import TracedExchange

            size = None if isinstance(unit, Group) and unit.message_bytes else unit.message_bytes
            self.exchange = TracedExchange(self.exchange, unit.view, size, trace.write)
        if self.plan.conditions.timed or config.seconds:
            from dmtl.runtime.links.pacing import PacedExchange

            # A method without messages waits for no other rank.
            view = unit.view if unit.message_shape[0] else unit.view._replace(sources=())
            self._pacing = PacedExchange(self.exchange, view, self.plan.conditions, self.stop, config.seconds)
            self.exchange = self._pacing
        if config.timeline:
            from dmtl.runtime.links.timing import TimedExchange, Timing

            self._timing = Timing([*self.nodes])
            self.exchange = TimedExchange(self.exchange, self._timing)

    def play(self, states: States) -> States:
        """Play rounds; a single node takes the loop that has no list in it."""
        unit = self.unit
        config = self.plan.config
        if isinstance(unit, Group):
            return unit.run(self.exchange, config.rounds, self._evaluate, config.every, states, self.stop, self._watch)

        def record(state: Any) -> None:
            self._evaluate([state])

        def play_and_watch(node: Node, exchange: Exchange, state: NodeState) -> NodeState:
            state = (play_rushing if node.rushing else play_round)(node, exchange, state)
            self._watch([state])
            return state

        play = play_and_watch if self.watch else None
        return [run(unit, self.exchange, config.rounds, record, config.every, states[0], self.stop, play)]

    def _watch(self, states: States) -> None:
        if self.watch:
            began = monotonic()
            with self._timing.span("twin") if self._timing else nullcontext():
                self.watch(states)
            if self._pacing:  # Slow ranks would multiply the time that their twins wait for each other.
                self._pacing.exclude(monotonic() - began)

    def _evaluate(self, states: States) -> None:
        with self._timing.span("write") if self._timing else nullcontext():
            self.run.evaluate(states)

    def before(self, stop: Stop) -> States:
        """Return the states before the round that is being played; empty before the first one."""
        if stop.state is None:
            return ()
        return cast(GroupState, stop.state).nodes if isinstance(self.unit, Group) else [stop.state]

    def timeline(self) -> dict[str, Any]:
        """Return the spans of this process."""
        return self._timing.note() if self._timing else {}

    def on_return(self, neighbour: int, round: int) -> None:
        """Note that a neighbour takes part from a round on."""
        self.run.note("returned", neighbour=neighbour, round=round)
