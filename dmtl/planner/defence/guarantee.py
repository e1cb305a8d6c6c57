"""Find the bound on the influence of Byzantine ranks over a whole run, or the reason why there is none.

Theory of operation
-------------------
A screen's ``capacity`` applies to one round only. Most screens bound an attack by the distances between honest vectors,
which the attack widens, so the error can grow exponentially although the bound holds in every round. A fixed radius is
no better unless it is tiny, because a steady pull outweighs short steps. A run therefore has a guarantee only in one of
these cases, and each is a ``Claim`` with its width (the bound, in words), its assumptions and its evidence.

* The run personalises: its final step limits the estimated distance from the locally trained model.
* The method limits the force of each neighbour, which keeps the model in a ball around the locally trained one, and
  this ball is not vacuous. A vacuous ball is so large that it contains the zero model; see ``_measure_balls``.
* The method declares a bound in ``_declare_bound``, which holds with any screen.
* The screen is 'gate-cap-anchor': its result stays in a ball around a model that no message can move.
* The screen is 'step-clipping', no rank is outnumbered, and the tasks' rows resist a drift as in the next case.
* The screen keeps each parameter in the *range* of the honest values, and the local steps do not let that range grow.

In the last case an attack can steer every rank to a corner of the range. The ranks' gradient steps move that corner in
different directions, which widens the range again. The gradients of linear classifiers are bounded, so a round adds a
bounded amount. For regression the growth can be exponential, in directions that the rows hardly determine. The limit
``MAX_CONDITION_NUMBER`` excludes such tasks. This limit is measured by ``benchmarks/robustness/guarantees.py``, and is
not proved.

A subclass of a method or a screen keeps these claims only if it keeps the update, or declares them again; see
``core.inheritance``. A user's method may step beyond the result of its screen, so it has the screen's claim only if it
declares ``_amplifies = False``. The last step of personalising needs no declaration.

Missing messages change none of this; see ``core._vacancies``. On a time-varying graph the screen must withstand the
attackers in every possible draw of the links; see ``find_capacity_in_draws``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from math import ceil, inf
from typing import NamedTuple

import numpy as np

from dmtl.algorithms.common.solvers import can_take_proximal_steps
from dmtl.core._claim import NO_INFLUENCE, Claim, Evidence, ForceLimit
from dmtl.core.inheritance import is_builtin, is_declared
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Proximable, Smooth, Task
from dmtl.core.types import Needs, Vec
from dmtl.inputs.kinds import Change, Kind, add_brief, add_remedy, find_kind, tag_sentence
from dmtl.network._cuts import find_connected_parts
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.checked_run import Plan, get_tasks
from dmtl.planner.checks.bounds import (
    count_byzantine_neighbours,
    find_capacity_in_draws,
    has_local_start,
    is_sure_to_personalise,
)
from dmtl.planner.checks.payload import bypasses_aggregate, has_unknown_payload
from dmtl.planner.checks.screen_checks import BEYOND_GUARANTEE, describe_outnumbered, is_function
from dmtl.planner.common.decisions import has_auto_screen
from dmtl.planner.defence.safeguard import bind_method, has_built_in_screen
from dmtl.planner.preprocessing.scales import POOLED_TRUST
from dmtl.screens.piped import Piped
from dmtl.settings.config import NEURAL_LOSSES
from dmtl.settings.specs import find_builtin

MAX_CONDITION_NUMBER = 200.0
"""The largest condition number of a loss whose rows count as determining the model."""

PERSONALISED_CLAIM = Claim(
    "personalising limits the estimated change of predictions to 1.42 times the estimated error of learning alone",
    "any number of ranks may attack; on new rows the change can be larger",
    Evidence.ENFORCED,
)
"""The claim of ``last_step`` and ``limiting_step``, which limit the squared move to twice the squared error.

The factor 1.42 is the square root of 2. The error of the scores includes noise.
"""
PERSONALISED_BY_GROUPS_CLAIM = PERSONALISED_CLAIM._replace(
    width="personalising limits the estimated change of predictions to the estimated error of learning alone"
)
"""The claim of ``nearest_step``, which personalises by groups of similar neighbours."""
_STRETCHED_CLAIM = PERSONALISED_CLAIM._replace(
    width=f"{PERSONALISED_CLAIM.width}, and may then double a classifier's scores, which changes no class"
)
"""The claim of ``limiting_step`` for tasks that may be classifiers."""
_ANY_ATTACKERS = "any number of ranks may attack"

_PROXIMAL_FRACTION = 0.01
"""A negligible weight for the proximal term, as a fraction of the smallest curvature."""


class Guarantee(NamedTuple):
    """A clause that states either the ``bound`` on an attack over the run, or the ``weakness`` that rules one out."""

    bound: str = ""
    weakness: str = ""
    holds_per_round: bool = False
    """Whether the screen withstands the attackers in each round despite the weakness, so that no other check warns."""
    warning: str = ""
    """The warning for an attacked run, if the weakness is one that no other screen would remove."""


def assess_guarantee(plan: Plan) -> Guarantee:
    """Return the guarantee of a run. Without Byzantine ranks, every rank is assumed to have one Byzantine neighbour.

    The call is collective.
    """
    method = bind_method(plan)
    name = plan.config.algorithm["name"]
    if exposure := method.exposure() or method.broken_sum():
        return Guarantee(weakness=f"{name!r} {exposure.partition('. ')[0].rstrip('.')}")
    if is_sure_to_personalise(plan.config) and (has_built_in_screen(plan) or not plan.screen.linear):
        if plan.method._learns_strength and (plan.config.task or {}).get("name") != "least-squares":
            return Guarantee(_STRETCHED_CLAIM.describe())
        is_by_groups = has_local_start(plan.config, plan.method, plan.screen) and not plan.method._learns_strength
        return Guarantee((PERSONALISED_BY_GROUPS_CLAIM if is_by_groups else PERSONALISED_CLAIM).describe())

    topology = plan.topology
    attacker_counts = count_byzantine_neighbours(topology, plan.byzantine)
    if not plan.byzantine:
        attacker_counts = {rank: 1 for rank in range(topology.size) if topology.sources(rank)}
    if has_built_in_screen(plan) or method._declare_bound():
        return _assess_method(plan, attacker_counts)
    if plan.screen.linear:
        if Needs.EDGEWISE in plan.algorithm.needs:
            return Guarantee(weakness=f"{name!r} has no screen and states no bound")
        return Guarantee(weakness="the plain average is no defence")
    for rank, count in attacker_counts.items():
        if count > (capacity := plan.screen.capacity(len(topology.sources(rank)))):
            if is_function(plan.screen):
                return Guarantee(weakness="the screen is a function, which states no guarantee")
            return Guarantee(
                weakness=f"the screen withstands {capacity} Byzantine neighbours of rank {rank}, which has {count}"
            )
    if not attacker_counts:
        return Guarantee(NO_INFLUENCE.describe())
    parts = (*plan.screen.pre, plan.screen.screen) if isinstance(plan.screen, Piped) else (plan.screen,)
    for kind, part in zip([*["pre-screen"] * (len(parts) - 1), "screen"], parts, strict=True):
        if weakness := _describe_lost_claim(kind, part, "_keeps_range"):
            return _deny_guarantee(weakness)
    if has_unknown_payload(method, topology):
        weakness = f"the messages of {name!r} are not all models, so what passes the screen can add up"
        return Guarantee(weakness=weakness, holds_per_round=True)
    if plan.screen._follows_steps and (
        count_text := describe_outnumbered(method, plan.screen, topology, plan.byzantine)
    ):
        weakness = "a Byzantine majority of neighbours can spoil a model"
        text = f"{BEYOND_GUARANTEE}{weakness}. {count_text} These need more neighbours."
        return Guarantee(weakness=weakness, warning=tag_sentence(Kind.UNBOUNDED, text))
    screen_guarantee = (
        _assess_anchor(plan, attacker_counts) if plan.screen.anchored else _assess_range(plan, attacker_counts)
    )
    return screen_guarantee._replace(holds_per_round=True)


def confirm_guarantee(plan: Plan, guarantee: Guarantee) -> Guarantee:
    """Return the guarantee that a run states, after the objections that have no bearing on the choice of its screen."""
    if guarantee.bound and Kind.FORCED in map(find_kind, plan.warnings):
        return Guarantee(weakness="--force has overridden a check of this run")
    if guarantee.bound and plan.config.standardise == "pooled":
        return _deny_guarantee(POOLED_TRUST)
    if guarantee.holds_per_round and bypasses_aggregate(bind_method(plan), plan.topology):
        name = plan.config.algorithm["name"].rpartition(":")[2]
        return _deny_guarantee(f"{name!r} reads single messages, and a screen bounds only its own aggregate")
    rests_on_screen = guarantee.bound and guarantee.holds_per_round
    if rests_on_screen and not is_declared(type(plan.method), "_amplifies"):
        name = type(plan.method).__name__
        undeclared = f"{name!r} may amplify what passes the screen, unless it declares _amplifies = False"
        return _deny_guarantee(_describe_lost_claim("algorithm", plan.method, "_amplifies") or undeclared)
    return guarantee


def _assess_method(plan: Plan, attacker_counts: Mapping[int, int]) -> Guarantee:
    """Return the guarantee of a method with a built-in defence, from its declared bound or its limit on forces.

    A screen can only lower the weights that such a method gives to neighbours, so it does not enter the guarantee.
    """
    name = plan.config.algorithm.get("coupling") or plan.config.algorithm["name"]  # A user's loop names a coupling.
    member = "_declare_bound" if bind_method(plan)._declare_bound() else "_force_limit"
    if attacker_counts and (weakness := _describe_lost_claim("algorithm", plan.method, member)):
        return _deny_guarantee(weakness)
    if claim := bind_method(plan)._declare_bound():
        residual_defence = f"{name!r} rejects only what a rank's own rows refute"
        if claim.needs_majority and 4 * len(plan.byzantine) > plan.topology.size:
            excess = "over a quarter of the ranks are Byzantine"
            return Guarantee(weakness=add_brief(f"{excess}, so {residual_defence}", excess))
        if (
            claim.needs_majority
            and plan.byzantine
            and len(find_connected_parts(plan.topology.mixing.links, plan.byzantine)) > 1
        ):
            return Guarantee(weakness="the graph is cut")
        return Guarantee(claim.describe())
    if not attacker_counts:
        return Guarantee(NO_INFLUENCE.describe())
    if not (limit := plan.method._force_limit):
        return _deny_guarantee(f"{name!r} has a defence, but no bound")
    if plan.config.tune:
        return _deny_guarantee(f"--tune may change the settings on which the bound of {name!r} rests")
    if not limit.force(np.ones(1)):
        return Guarantee(NO_INFLUENCE.describe())
    return _assess_force(plan, limit, attacker_counts)


def _describe_lost_claim(kind: str, component: object, member: str) -> str:
    """Return a weakness if a subclass changes its parent's update and does not declare this ``member`` again.

    The parent is a built-in component, or a class of the user that declares the member.
    """
    cls = type(component)
    declaring_names = (base.__name__ for base in cls.__mro__ if not is_builtin(base) and member in vars(base))
    parent = find_builtin(kind, component) or next(declaring_names, "")
    if not parent or is_declared(cls, member):
        return ""
    return f"{cls.__name__!r} changes the update of {parent!r}, and so does not inherit its bound"


def _deny_guarantee(weakness: str) -> Guarantee:
    """Return a guarantee that has no bound, and warns of the ``weakness``."""
    return Guarantee(weakness=weakness, warning=tag_sentence(Kind.UNBOUNDED, f"{BEYOND_GUARANTEE}{weakness}."))


def _assess_force(plan: Plan, limit: ForceLimit, attacker_counts: Mapping[int, int]) -> Guarantee:
    """Return the guarantee of a method that limits each neighbour's force: a ball around the locally trained model.

    If the ball is vacuous for some neighbour of a Byzantine rank, the result has a weakness and a warning instead.
    """

    def find_radius(rank: int, task: Task) -> float:
        force = limit.force(plan.topology.view(rank, 0).couplings)
        curvature = limit.curvature(task)
        return force / curvature if curvature > 0 else inf

    balls = _measure_balls(get_tasks(plan), attacker_counts, find_radius, limit.curvature)
    widest_ball = balls[0]
    if widest_ball.relative_radius < 1:
        width = (
            f"an attacked model ends within {ceil(100 * widest_ball.relative_radius)} % of its length of the locally "
            f"trained one"
        )
        return Guarantee(Claim(width, f"{_ANY_ATTACKERS}; assumes that the run converges", Evidence.PROVED).describe())
    weakness = _describe_vacuous_ball(widest_ball)
    is_auto = has_auto_screen(plan.request or plan.config)
    remedy = (Change.METHOD, "try --algorithm auto.") if is_auto else (Change.DEFENCE, "try --screen auto.")
    warning = add_remedy(f"this run has no guarantee, because {weakness};", *remedy, Kind.VOID_BOUND)
    return Guarantee(weakness=weakness, warning=warning)


def _describe_vacuous_ball(ball: Ball) -> str:
    """Return a clause that says why a ball is too large to bound the model of its rank."""
    if ball.relative_radius == inf:
        return f"nothing is known to resist a force on the model of rank {ball.rank}"
    return (
        f"attackers could replace the model of rank {ball.rank}: its weights have the norm {ball.norm:.3g}, and the "
        f"defence lets them move by {ball.radius:.3g}"
    )


def _assess_anchor(plan: Plan, attacker_counts: Mapping[int, int]) -> Guarantee:
    """Return the guarantee of a screen that stays near a locally trained model, its anchor.

    The result is a weakness unless the screen is 'gate-cap-anchor', and also if its radius is vacuous.
    """
    from dmtl.screens.gate_cap_anchor import GateCapAnchor  # Runs with other screens need not load it.

    screen = plan.screen.screen if isinstance(plan.screen, Piped) else plan.screen
    if not isinstance(screen, GateCapAnchor):
        return Guarantee(weakness="the screen has an anchor, but states no distance from it")
    radius = screen.radius
    if radius is None:
        width = (
            "the screen stays near the locally trained model: within 3 times the distance between two models trained "
            "on halves of the rank's rows"
        )
        return Guarantee(Claim(width, _ANY_ATTACKERS, Evidence.PROVED).describe())
    balls = _measure_balls(
        get_tasks(plan), attacker_counts, lambda rank, task: radius, lambda task: task.strong_convexity
    )
    # Without a strongly convex loss the norm of the local model is not known before the run.
    if vacuous_ball := next((ball for ball in balls if 1 <= ball.relative_radius < inf), None):
        return Guarantee(weakness=_describe_vacuous_ball(vacuous_ball))
    width = f"the screen stays within the distance {radius:g} of the locally trained model"
    return Guarantee(Claim(width, _ANY_ATTACKERS, Evidence.PROVED).describe())


def _assess_range(plan: Plan, attacker_counts: Mapping[int, int]) -> Guarantee:
    """Return the guarantee that each parameter stays in the range of the honest values, or the reason why it may not.

    The caller has checked that the screen withstands the attackers of each rank in one round with all links active.
    A screen that follows the rank's steps keeps no range, and states that limit under the same conditions on the rows.
    """
    screen = plan.screen
    degrees = {rank: len(plan.topology.sources(rank)) for rank in attacker_counts}
    for rank, count in attacker_counts.items():
        if count > find_capacity_in_draws(screen, plan.changing, degrees[rank]):
            return Guarantee(weakness=f"in a draw of the links, Byzantine ranks can outvote the screen of rank {rank}")
    capacities = {
        rank: find_capacity_in_draws(screen, plan.changing, degree, screen._range_capacity)
        for rank, degree in degrees.items()
    }
    if not screen._follows_steps and any(count > capacities[rank] for rank, count in attacker_counts.items()):
        return Guarantee(weakness="the screen bounds single rounds, but their effects can add up")
    if bind_method(plan)._amplifies:
        return Guarantee(weakness=f"{plan.config.algorithm['name']!r} can amplify what passes the screen")
    if plan.method._learns_strength:
        return Guarantee(weakness="attackers may slowly shift coefficients that a rank's rows cannot check")
    resistance = _gather_resistance(plan)
    for rank in attacker_counts:
        if not any(resistance[rank]):
            return Guarantee(weakness=f"small false changes to the model of rank {rank} can add up over the rounds")

    if screen._follows_steps:
        width = "neighbours move a rank about as far as its own steps do, plus an allowance that shrinks"
        return Guarantee(
            Claim(width, "assumes one honest neighbour; the moves can add up", Evidence.ENFORCED).describe()
        )
    min_capacity = min(capacities.values())
    max_capacity = max(capacities.values())
    capacity_text = f"{min_capacity} to {max_capacity}" if min_capacity < max_capacity else max_capacity
    width = "the screen keeps each parameter in the range of the honest values"
    assumption = (
        f"assumes that at most {capacity_text} of a rank's neighbours can attack"
        f"{', by its degree' * (min_capacity < max_capacity)}"
    )
    if all(has_bounded_gradient for has_bounded_gradient, _ in resistance):
        claim = Claim(f"{width}, which only the honest ranks' own bounded steps widen", assumption, Evidence.PROVED)
    else:
        assumptions = f"{assumption}, and that its loss has a condition number of at most {MAX_CONDITION_NUMBER:g}"
        claim = Claim(f"{width}, which does not keep growing", assumptions, Evidence.MEASURED)
    return Guarantee(claim.describe())


def _gather_resistance(plan: Plan) -> list[tuple[bool, bool]]:
    """Return for each rank whether its loss has a bounded gradient, and whether its rows determine its model."""
    if (plan.config.task or {}).get("name") in NEURAL_LOSSES:  # Neither holds, and building the tasks is slow.
        return [(False, False)] * plan.topology.size
    tasks = get_tasks(plan)

    def assess_rank(rank: int) -> list[Vec]:
        task = tasks.get(rank)
        has_bounded_gradient = any(
            is_instance_of(task, path)
            for path in ("dmtl.tasks.logistic:LogisticTask", "dmtl.tasks.softmax:SoftmaxTask")
        )
        is_determined = isinstance(task, Smooth) and task.smoothness <= MAX_CONDITION_NUMBER * task.strong_convexity
        is_determined &= not can_take_proximal_steps(plan.method, task)  # The limit was measured for gradient steps.
        is_determined &= Needs.CLIPPING not in plan.method.needs  # The answer would not be private.
        return [np.array([has_bounded_gradient, is_determined], np.float64)]

    return [(bool(flags[0] == 1), bool(flags[1] == 1)) for (flags,) in tasks.allgather("resistance", assess_rank)]


class Ball(NamedTuple):
    """The ball around one rank's locally trained model in which a bound keeps the model of that rank."""

    rank: int
    radius: float
    norm: float
    """The norm of the local model without its intercepts, which depend on the targets' mean; 0 if it is not known."""

    @property
    def relative_radius(self) -> float:
        """The radius divided by the norm. The bound is vacuous if this ratio is at least 1."""
        return self.radius / self.norm if self.radius < inf and self.norm > 0 else inf


def _measure_balls(
    tasks: RankTasks,
    ranks: Collection[int],
    find_radius: Callable[[int, Task], float],
    find_curvature: Callable[[Task], float],
) -> list[Ball]:
    """Return the balls of these ranks, in descending order of their relative radius. The call is collective.

    A method that limits the force of its neighbours ends within the radius r = force / curvature of that model, and a
    screen that stays near that model (its anchor) may be given its radius. If r exceeds the norm of the model, the ball
    contains the zero model too, so the bound is true but useless.
    """

    def measure_ball(rank: int) -> list[Vec]:
        task = tasks.get(rank)  # Every rank builds its task, because that may gather the common scale.
        if rank not in ranks:
            return [np.zeros(2)]
        curvature = find_curvature(task)
        return [np.array([find_radius(rank, task), _measure_norm(task, curvature) if curvature > 0 else 0.0])]

    measurements = tasks.allgather("bound", measure_ball)
    balls = [Ball(rank, *map(float, np.abs(measurements[rank][0]))) for rank in ranks]
    return sorted(balls, key=lambda ball: -ball.relative_radius)


def _measure_norm(task: Task, curvature: float) -> float:
    """Return the norm of the model that minimises the task's loss, without its intercepts."""
    from dmtl.attacks.minimisers import find_minimiser

    local_model = (
        task.prox(np.zeros(task.dim), _PROXIMAL_FRACTION * curvature)
        if isinstance(task, Proximable)
        else find_minimiser(task, float)
    )
    return float(np.linalg.norm(local_model[: task.dim - task.intercepts]))
