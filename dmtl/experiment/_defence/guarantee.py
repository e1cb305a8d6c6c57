"""What bounds the influence of Byzantine ranks over a whole run, or why nothing does.

Theory of operation
-------------------
A screen's ``capacity`` is about one round. Most screens bound an attack by the distances between honest vectors, which
the attack widens, so the error can grow exponentially although the bound holds in every round. A fixed radius is no
better unless it is tiny, because a steady pull outweighs short steps. A run therefore has a guarantee
only in one of these cases.

* The run personalises: its last step keeps each final model near that of learning alone.
* The method bounds each neighbour by itself.
* The screen is *anchored*: its result stays in a ball around a model that no message can move.
* The screen keeps each parameter in the *range* of the honest values, and the local steps do not let that range grow.

In the last case an attack can steer every rank to a corner of the range. The ranks' gradient steps turn that corner in
different ways, which widens the range again. The gradients of linear classifiers are bounded, so this cannot build up.
For numbers it does, in directions that the rows hardly determine. The limit ``CONDITION`` keeps such tasks out. It is
measured by ``benchmarks/robustness/guarantees.py``, and is no theorem.

Missing messages change none of this; see ``core._vacancies``. On a time-varying graph the screen must withstand the
attackers in every possible draw of the links; see ``draws``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from dmtl.algorithms._auto.mixed.method import MixedModel
from dmtl.algorithms.regularised._screened.method import is_screened
from dmtl.core.task import Smooth
from dmtl.core.types import Needs, Vec
from dmtl.experiment._checked_run import Plan, tasks_of
from dmtl.experiment._defence.bounds import ends_personalised, exposed
from dmtl.experiment._defence.draws import find_capacity_in_draws
from dmtl.experiment._defence.safeguard import bind_method, screens_itself
from dmtl.network._cuts import find_parts
from dmtl.tasks.logistic import LogisticTask
from dmtl.tasks.softmax import SoftmaxTask

__all__ = ["Guarantee", "assess_guarantee"]

CONDITION = 200.0
"""The largest condition number of a loss whose rows count as determining the model."""


class Guarantee(NamedTuple):
    """One clause: either what bounds an attack over the run, or why nothing does."""

    bound: str = ""
    weakness: str = ""
    holds_per_round: bool = False
    """Whether the screen withstands the attackers in each round despite the weakness, so that no other check warns."""


def assess_guarantee(plan: Plan) -> Guarantee:
    """Return the guarantee of a run. Without Byzantine ranks, it is that for one of them beside every rank.

    The call is collective.
    """
    method = bind_method(plan)
    name = plan.config.algorithm["name"]
    if exposure := method.exposure() or method.broken_sum():
        return Guarantee(weakness=f"{name!r} {exposure.partition('. ')[0].rstrip('.')}")
    if plan.byzantine and (isinstance(method, MixedModel) or is_screened(plan.method)):
        remainder = f"{name!r} rejects only what a rank's own rows refute"
        if 4 * len(plan.byzantine) > plan.topology.size:
            return Guarantee(weakness=f"with over a quarter of the ranks Byzantine, {remainder}")
        if len(find_parts(plan.topology.mixing.links, plan.byzantine)) > 1:
            return Guarantee(weakness=f"in a part of the cut graph, {remainder}")
    if ends_personalised(plan.config) and not plan.screen.linear:
        return Guarantee("personalising keeps each final model near that of learning alone")
    if screens_itself(plan):
        return Guarantee(f"{name!r} limits the influence of each neighbour")
    if plan.screen.linear:
        if Needs.EDGEWISE in plan.algorithm.needs:
            return Guarantee(weakness=f"{name!r} has no screen and states no bound")
        return Guarantee(weakness="the plain average is no defence")

    topology = plan.topology
    attackers = exposed(topology, plan.byzantine)
    if not plan.byzantine:
        attackers = {rank: 1 for rank in range(topology.size) if topology.sources(rank)}
    for rank, count in attackers.items():
        if count > (capacity := plan.screen.capacity(len(topology.sources(rank)))):
            return Guarantee(
                weakness=f"the screen withstands {capacity} Byzantine neighbours of rank {rank}, which has {count}"
            )
    return _assess_screen(plan, attackers)._replace(holds_per_round=True)


def _assess_screen(plan: Plan, attackers: Mapping[int, int]) -> Guarantee:
    """Return what follows for a run from a screen that withstands the ``attackers`` of each rank in one round."""
    screen = plan.screen
    method = bind_method(plan)
    if not attackers:
        return Guarantee("no honest rank has a Byzantine neighbour")
    if screen.anchored:
        return Guarantee("the screen keeps each model near that of learning alone")
    degrees = {rank: len(plan.topology.sources(rank)) for rank in attackers}
    for rank, count in attackers.items():
        if count > find_capacity_in_draws(screen, plan.changing, degrees[rank]):
            return Guarantee(weakness=f"in a draw of the links, Byzantine ranks can outvote the screen of rank {rank}")
    if any(
        count > find_capacity_in_draws(screen, plan.changing, degrees[rank], screen._range_capacity)
        for rank, count in attackers.items()
    ):
        return Guarantee(weakness="the screen bounds single rounds, but their effects can add up")
    if method._amplifies:
        return Guarantee(weakness=f"{plan.config.algorithm['name']!r} can amplify what passes the screen")
    resists = _gather_resistance(plan)
    for rank in attackers:
        if not resists[rank]:
            return Guarantee(weakness=f"the rows of rank {rank} may not resist a slow drift of its model")
    return Guarantee("the screen keeps each parameter between honest values")


def _gather_resistance(plan: Plan) -> list[bool]:
    """Return for each rank whether its rows determine its model or have a bounded gradient."""
    tasks = tasks_of(plan)

    def assess(rank: int) -> list[Vec]:
        task = tasks.get(rank)
        has_bounded_gradient = isinstance(task, LogisticTask | SoftmaxTask)
        is_determined = isinstance(task, Smooth) and task.smoothness <= CONDITION * task.strong_convexity
        return [np.array([has_bounded_gradient or is_determined], np.float64)]

    return [bool(answer[0] == 1) for (answer,) in tasks.allgather("resistance", assess)]
