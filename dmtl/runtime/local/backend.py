"""The backend that runs all ranks in one process."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cached_property
from math import inf
from typing import NamedTuple

from dmtl.core.errors import CompatibilityError
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat
from dmtl.network.conditions import Conditions
from dmtl.planner.plan import Plan
from dmtl.runtime._node_batches import get_round
from dmtl.runtime.abilities import ONE_PROCESS, VIRTUAL_CLOCK, UnsupportedFeatures
from dmtl.runtime.backend import Backend, Run, States, choose_devices, describe_shape_mismatch
from dmtl.runtime.links._news import is_relay, needs_news
from dmtl.runtime.local.simulated_async import compute_synchronous_times, simulate_async
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import OPEN_END


class Local(Backend):
    """Runs all ranks in this process. Emulated delays and asynchronous ranks follow a virtual clock."""

    def __init__(self, nodes: Sequence[Node] = ()) -> None:
        """``nodes`` are the nodes of all ranks. If it is empty, they are built from the plan."""
        self.nodes = nodes
        self._now = 0.0

    def list_unsupported_features(self, plan: Plan) -> Sequence[UnsupportedFeatures]:
        """Return the features that a run in a single process does not support."""
        return (ONE_PROCESS, VIRTUAL_CLOCK) if plan.config.asynchronous else (ONE_PROCESS,)

    def open(self, plan: Plan) -> None:
        """Build the nodes of all ranks. Raise CompatibilityError if their messages differ in shape."""
        super().open(plan)
        self.nodes = self.nodes or [plan.node(rank) for rank in range(plan.topology.size)]
        if message := describe_shape_mismatch([node.message_shape for node in self.nodes]):
            raise CompatibilityError(message)
        self.nodes = choose_devices(plan, self.nodes)

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Begin the run, and notify the user if several ranks share this process."""
        super().connect(weakref.proxy(run), states, stack)  # The runner owns this backend.
        if len(states) > 1 and not self.plan.byzantine:  # An attacked run has more important things to say.
            run.notify(f"{len(states)} ranks in this one process; mpirun gives each its own")

    def run_rounds(self, states: States) -> States:
        """Run the rounds of all ranks, and return their last states."""
        config = self.plan.config
        if config.asynchronous:
            timing = self.plan.conditions
            time_limit = config.seconds or inf
            return simulate_async(
                self.nodes,
                config.rounds,
                timing,
                config.max_age,
                self._evaluate_rank,
                config.every,
                time_limit,
                self.stop,
                timing.wait if needs_news(self.plan.method) else None,
                is_relay(self.plan.method),
            )
        evaluate = self.run.evaluate
        return run_nodes(self.nodes, config.rounds, None, config.every, states, self.stop, evaluate, self.watch)

    def _evaluate_rank(self, rank: int, state: NodeState, now: float) -> None:
        """Set the virtual time to ``now``, and evaluate the state of one asynchronous rank."""
        self._now = now
        if state.view.round:  # The runner has already evaluated the initial state.
            self.run.evaluate([state])

    def get_virtual_times(self, states: States) -> Sequence[float]:
        """Return the virtual time of each state, or nothing if the run has no virtual clock.

        Asynchronous ranks have one. Synchronous ranks have one if delays are emulated and the rounds have a limit.
        """
        if self.plan.config.asynchronous:
            return [self._now] * len(states)
        if not self.plan.conditions.timed or self.plan.config.rounds == OPEN_END:
            return ()
        times: list[float] = self._round_end_times[get_round(states)].tolist()
        return times

    @cached_property
    def _round_end_times(self) -> Mat:
        """The virtual times (rounds + 1, n) at which each synchronous rank has completed each number of rounds.

        A rank whose method sends no messages waits for no neighbour.
        """
        views = [node.view if node.message_shape[0] else node.view._replace(sources=()) for node in self.nodes]
        return compute_synchronous_times(views, self.plan.config.rounds, SynchronousTiming(self.plan.conditions))


class SynchronousTiming(NamedTuple):
    """The durations of rounds and messages for synchronous ranks.

    A lost message takes as long as any other, because its sender marks it as lost.
    """

    conditions: Conditions

    def cost(self, rank: int, round: int) -> float:
        """Return the seconds that a rank computes in a round."""
        return self.conditions.cost(rank, round)

    def delay(self, round: int, source: int, target: int) -> float:
        """Return the seconds that a message is in flight."""
        return self.conditions.wait(round, source, target)
