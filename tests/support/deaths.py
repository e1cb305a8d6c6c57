"""Runs in one process in which ranks die and return, as the transports and the runner would have it."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

import numpy as np

from dmtl.algorithms.wrappers.regrouped import State, start_census
from dmtl.core.node import Node, NodeState
from dmtl.planner.derived.recovery import (
    choose_failure_handling,
    compute_remaining_step_share,
    count_rounds_for_rejoin,
    enable_regrouping,
)
from dmtl.planner.plan import Plan


class Death(NamedTuple):
    """A rank sends nothing from a round on, and may be ``back`` in another with the state before round ``saved``."""

    rank: int
    round: int
    back: float = inf
    saved: int = 0


class Ended(NamedTuple):
    """The nodes, their last states, and the ranks that are alive at the end."""

    nodes: list[Node]
    states: list[NodeState]
    alive: list[int]
    stopped: bool
    """whether ranks have stopped at a missing message"""

    def errors(self, metric: str = "test_rmse") -> np.ndarray:
        pairs = zip(self.nodes, self.states, strict=True)
        return np.array([node.algorithm.evaluate(state.model, node.task)[metric] for node, state in pairs])

    @property
    def halted(self) -> bool:
        """Whether some ranks could not start again."""
        models = [self.states[rank].model for rank in self.alive]
        return self.stopped or any(isinstance(model, State) and not model.running for model in models)

    def steps_left(self, plan: Plan) -> float:
        """The least share of the run's steps that the last attempt of any rank has had."""
        pairs = [(self.nodes[rank].algorithm, self.states[rank].model) for rank in self.alive]
        last = [(method.network, model.running) for method, model in pairs if isinstance(model, State)]
        return min(
            (
                compute_remaining_step_share(plan, net.describe_component(one.rank, one.silent), one.began)
                for net, one in last
            ),
            default=1.0,
        )

    @property
    def terminated(self) -> bool:
        return all(self.nodes[rank].algorithm.done(self.states[rank].model) for rank in self.alive)


@np.errstate(over="ignore", invalid="ignore")
def with_deaths(plan: Plan, deaths: Sequence[Death] = (), until: int = 0) -> Ended:
    """Run until all living ranks have terminated or done their rounds, or ``until`` an earlier round."""
    nodes = [plan.node(rank) for rank in range(plan.topology.size)]
    handled = choose_failure_handling(plan, nodes[0])
    regroups = handled.regroups
    if regroups:
        enable_regrouping(plan, nodes)
    states, boxes = [node.start() for node in nodes], [node.mailbox() for node in nodes]
    saved, dead, stopped = {}, set(), set()

    def running() -> list[int]:
        gone = dead | stopped
        return [at for at, node in enumerate(nodes) if at not in gone and not node.algorithm.done(states[at].model)]

    for round in range(until or plan.config.rounds):
        for death in deaths:
            rank = death.rank
            if round == death.saved:
                saved[death] = states[rank]
            if round == death.round:
                dead.add(rank)
            if round != death.back:
                continue
            refused = handled.obstacle or (regroups and count_rounds_for_rejoin(plan, round) > plan.config.rounds)
            if not refused and set(nodes[rank].view.sources) & set(running()):
                view = saved[death].view._replace(round=round)
                model = start_census(saved[death].model, view) if regroups else saved[death].model
                states[rank] = saved[death]._replace(view=view, model=model)
                dead.remove(rank)
        if not (ranks := running()):
            break
        by_edge = {}
        for rank in ranks:
            outbox, states[rank] = nodes[rank].send(states[rank])
            by_edge[rank] = boxes[rank].post(outbox)
        for rank in ranks:
            boxes[rank].clear()
            for row, source in enumerate(nodes[rank].view.sources):
                if source in by_edge:
                    box, index = boxes[source], nodes[source].view.targets.index(rank)
                    boxes[rank].received[row] = box.edges[index] if by_edge[source] else box.sent
            if handled.stops and boxes[rank].missing():
                stopped.add(rank)
            else:
                states[rank] = nodes[rank].step(states[rank], boxes[rank].open())
    return Ended(nodes, states, sorted(set(range(len(nodes))) - dead), bool(stopped))
