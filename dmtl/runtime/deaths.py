"""The runner's part in a death: it lets ranks regroup, or stops them, and says what has become of the run.

Ranks that can neither go on nor regroup stop with their states before the round in which a message was missing. Their
neighbours then miss them and do the same, so no rank keeps a model that a missing message has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, cast

from dmtl.algorithms import wrappers
from dmtl.core.lazy import is_instance_of
from dmtl.core.node import Node
from dmtl.experiment.plan import Plan
from dmtl.experiment.recovery import handling, regroup, rounds_needed, steps_left
from dmtl.runtime._node_batches import round_of
from dmtl.runtime.backend import Backend, Run, States
from dmtl.runtime.connected import Connected
from dmtl.runtime.links.failures import name_ranks
from dmtl.runtime.run_files import RunFiles

if TYPE_CHECKING:
    from dmtl.algorithms.wrappers.regrouped import State

__all__ = ["Deaths"]


class Deaths:
    """What the nodes of one process do about ranks that die or return."""

    def __init__(self, plan: Plan, backend: Backend, files: RunFiles | None) -> None:
        self._plan = plan
        self._backend = backend
        self._files = files
        self._handling = handling(plan, backend.nodes[0])
        # No rank of a simulation dies, but it may resume a run in which one has.
        exposed = isinstance(backend, Connected) or bool(files and files.resume)
        self._regroups = exposed and self._handling.regroups
        self.stops = ""
        """the loss at which this process stops; empty: none"""

    def prepare(self, states: States) -> States:
        """Let the nodes regroup if they may have to, and return the states from which they begin."""
        if not self._regroups:
            return states
        regroup(self._plan, self._backend.nodes)
        if not (self._files and self._files.uneven):
            return states
        return [state._replace(model=wrappers.call_census(state.model, state.view)) for state in states]

    def lose(self, ranks: Collection[int], round: int) -> None:
        """Take note of ranks that are missing from a round on."""
        if self._files:
            self._files.lose()
        # The run has warned of what a Byzantine rank does to such a method, and none may end it.
        if self._handling.stops and not self.stops and not self._plan.byzantine.keys() >= set(ranks):
            self.stops = f"{name_ranks(ranks)} went missing in round {round}"
            self._backend.stop.round = 0

    def sound(self, states: States) -> States:
        """Return the states after some rounds; those before the last one if this process stops at a loss in it."""
        return (self.stops and cast("Connected", self._backend).before(self._backend.stop)) or states

    def has_halted(self, states: States) -> bool:
        """Return whether the run ends with models of an earlier round than was asked for."""
        counting = [state for _, state in self._find_regrouping(states) if not state.running]
        return bool(self.stops) or any(state.over or round_of(states) >= self._plan.config.rounds for state in counting)

    def report(self, run: Run, states: States) -> None:
        """Say at the end of a run who has started again, and why ranks have stopped."""
        plan = self._plan
        name = repr(self._plan.config.algorithm["name"])
        for node, state in self._find_regrouping(states):
            network = cast(wrappers.Regrouped, node.algorithm).network
            rank = node.view.rank
            attempt = state.running
            if attempt and network.node(rank, attempt.silent)[0].view.rank == 0:
                info = network.info(rank, attempt.silent)
                text = _describe_restart(name, rank, info.ranks, plan.topology.size, attempt.began)
                if not (network.warm or state.over) and (share := steps_left(plan, info, attempt.began)) < 1:
                    text += f" That left {share:.0%} of the steps of this run, which may be too few."
                run.tell(text, warning=True, urgent=True)
        if not self.has_halted(states):
            return
        round = round_of(states)
        run.note("halted", round=round)
        if self._files and not self._files.is_first("halted"):
            return
        resume = f"dmtl run --resume {self._files.folder}" if self._files else ""
        if self.stops:
            why = f"{self.stops}, and {self._handling.obstacle}"
            resume = resume if plan.config.checkpoint_every else ""
        else:
            changed = max(state.census.changed for _, state in self._find_regrouping(states))
            why = (
                f"a rank went missing in round {changed} of {plan.config.rounds}, and {name} cannot start again "
                f"with the rounds and ranks that are left"
            )
            resume = resume and f"{resume} --rounds {max(rounds_needed(plan, round), round + plan.config.rounds)}"
        advice = f" Go on with: {self._backend.launcher}{resume}" if resume else ""
        run.tell(f"the run has stopped with its last sound models: {why}.{advice}", warning=True, urgent=True)

    def _find_regrouping(self, states: States) -> Iterator[tuple[Node, State]]:
        """Yield the nodes that have missed a message, with their states."""
        for node, state in zip(self._backend.nodes, states, strict=True) if self._regroups else ():
            if is_instance_of(state.model, "dmtl.algorithms.wrappers.regrouped:State"):
                yield node, state.model


def _describe_restart(name: str, first: int, ranks: int, size: int, round: int) -> str:
    """Describe the last attempt of some ``ranks``, the ``first`` of which tells."""
    if ranks == 1:
        return f"rank {first} can reach no other, and has learnt alone from round {round} on."
    who = "all ranks" if ranks == size else f"rank {first} and the {ranks - 1} that it can reach"
    return f"{who} started {name} again in round {round}."
