"""All ranks in one process."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from functools import cached_property
from math import inf
from typing import NamedTuple

from dmtl.core.errors import CompatibilityError
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat
from dmtl.experiment.config import OPEN_END
from dmtl.experiment.plan import Plan
from dmtl.network.conditions import Conditions
from dmtl.runtime._node_batches import round_of
from dmtl.runtime.abilities import ONE_PROCESS, VIRTUAL_CLOCK, Way
from dmtl.runtime.backend import Backend, Run, States, shape_mismatch
from dmtl.runtime.local.simulated_async import simulate_async, synchronous_times
from dmtl.runtime.simulated import run_nodes

__all__ = ["Local"]


class Local(Backend):
    """All ranks in this process; conditions in seconds and asynchronous ranks follow a virtual clock."""

    def __init__(self, nodes: Sequence[Node] = ()) -> None:
        """``nodes`` are those of all ranks; none: the plan makes them."""
        self.nodes = nodes
        self._now = 0.0

    def ways(self, plan: Plan) -> Sequence[Way]:
        """Return what one process lacks."""
        return (ONE_PROCESS, VIRTUAL_CLOCK) if plan.config.asynchronous else (ONE_PROCESS,)

    def open(self, plan: Plan) -> None:
        """Make the nodes of all ranks; raise CompatibilityError if their messages differ."""
        super().open(plan)
        self.nodes = self.nodes or [plan.node(rank) for rank in range(plan.topology.size)]
        if message := shape_mismatch([node.message_shape for node in self.nodes]):
            raise CompatibilityError(message)

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Say where the ranks are."""
        super().connect(run, states, stack)
        if len(states) > 1:
            run.tell(f"{len(states)} ranks in this one process; mpirun gives each its own")

    def play(self, states: States) -> States:
        """Play the rounds of all ranks."""
        config = self.plan.config
        if config.asynchronous:
            timing = self.plan.conditions
            until = config.seconds or inf
            return simulate_async(
                self.nodes, config.rounds, timing, config.max_age, self._at, config.every, until, self.stop
            )
        evaluate = self.run.evaluate
        return run_nodes(self.nodes, config.rounds, None, config.every, states, self.stop, evaluate, self.watch)

    def _at(self, rank: int, state: NodeState, now: float) -> None:
        """Have one asynchronous rank evaluated."""
        self._now = now
        if state.view.round:  # The runner has evaluated the start.
            self.run.evaluate([state])

    def clocks(self, states: States) -> Sequence[float]:
        """Return the virtual times, where ranks are asynchronous or a condition is in seconds."""
        if self.plan.config.asynchronous:
            return [self._now] * len(states)
        if not self.plan.conditions.timed or self.plan.config.rounds == OPEN_END:
            return ()
        times: list[float] = self._times[round_of(states)].tolist()
        return times

    @cached_property
    def _times(self) -> Mat:
        """(rounds + 1, n) when each synchronous rank has done so many rounds; without messages none waits."""
        views = [node.view if node.message_shape[0] else node.view._replace(sources=()) for node in self.nodes]
        return synchronous_times(views, self.plan.config.rounds, SynchronousTiming(self.plan.conditions))


class SynchronousTiming(NamedTuple):
    """What synchronous ranks wait for: a lost message takes as long as any other, because its sender marks it."""

    conditions: Conditions

    def cost(self, rank: int, round: int) -> float:
        """Return the seconds of a round."""
        return self.conditions.cost(rank, round)

    def delay(self, round: int, source: int, target: int) -> float:
        """Return the seconds that a message is in flight."""
        return self.conditions.wait(round, source, target)
