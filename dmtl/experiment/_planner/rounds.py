"""Decide the length of a run. ``termination`` has the stopping criteria, and explains when ranks can apply one.

``decide_rounds`` serves most runs. Two lengths are known only once the tasks have been built, and then take the place
of its estimate: that of a method which relays records, and that on which the ranks of an attacked run agree.
"""

from __future__ import annotations

from math import ceil

from dmtl.algorithms.common.solvers import is_accelerated, is_asynchronous
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core._needs import Sharing
from dmtl.core.types import Method, Needs, Screen
from dmtl.experiment._checked_run import Plan, choose_rounds, count_tuning_rounds, settings_of, vary, with_settings
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment._planner.images import is_cnn
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.config import Config
from dmtl.experiment.stages.method import describe_unfinished
from dmtl.experiment.termination import DEFAULT, FAST, FIXED, HINGE, MOST, unreliable
from dmtl.legacy._unrecorded_plans import may_come_from_auto
from dmtl.network.conditions import TICK, Conditions
from dmtl.network.topology import Topology

__all__ = ["agree_on_rounds", "decide_relay_rounds", "decide_rounds"]

STEPS = 200
"""The extra rounds per rank for a method with exact averages, each of which may take a round per rank."""
SWEEPS = 60
"""How often an asynchronous form hears from its slowest and farthest rank by default; enough for about four digits."""
TUNED = 5
"""The factor by which tuning raises the limit on the rounds, for each fold."""


def decide_rounds(settings: Settings, method: Method, screen: Screen, situation: Situation) -> Settings:
    """Fill in the number of rounds, and a stopping criterion if the ranks can evaluate one together."""
    config = settings.config
    network = situation.network
    has_lost_stop = bool(settings.request.stop) and not config.stop  # It has given way to a defence.
    expects_attack = bool(network.byzantine) or has_lost_stop or _distrusts_votes(settings.request, screen, situation)
    if config.rounds:
        can_vote = not expects_attack or method._sharing is Sharing.NOTHING
        tests_convergence = config.tune and can_vote and not config.planning.has_fixed_length
        return _decide_stop(settings, method) if tests_convergence else settings
    if config.stream:
        rounds = max(1, ceil(situation.data.longest / config.stream))
        return settings.decide("rounds", rounds, "the run ends with the longest stream.")
    if not config.stop and (fixed_length := _find_fixed_length(config, method, situation, expects_attack)):
        return settings.decide("rounds", *fixed_length)
    averages_per_step = method._convergence.averages_per_step if config.tune else 1
    limit = MOST + STEPS * averages_per_step * network.topology.size * (Needs.STATIC in method.needs)
    if config.tune:
        limit *= TUNED * (config.tune_folds or 1)
    return _decide_stop(settings, method).decide("rounds", limit, "the run ends then even if it has not converged.")


def decide_relay_rounds(plan: Plan, given_rounds: int, needed_rounds: int) -> Plan:
    """Give a method that relays records the rounds that it needs on the graph, or warn if the user gives fewer."""
    settings = settings_of(plan)
    if not given_rounds:
        settings = settings.decide("rounds", needed_rounds, "all records have then crossed the graph.", revises=True)
    warning = describe_unfinished(plan.method, settings.config, needed_rounds)
    return with_settings(plan, settings, warnings=(*plan.warnings, warning) if warning else plan.warnings)


def agree_on_rounds(plan: Plan, situation: Situation) -> Plan:
    """Let the ranks lengthen an attacked run that has no end of its own, and mark its last third. It is collective."""
    settings = settings_of(plan)
    config = plan.config
    if settings.request.rounds == config.planning.chosen_rounds > 0 and not config.stop:
        return vary(plan, last_third=config.planning.last_third)
    if settings.request.rounds or config.stream or config.stop or _get_own_rounds(plan.method):
        return plan
    is_fixed = _distrusts_votes(settings.request, plan.screen, situation)
    tuning_rounds, training_rounds = (count_tuning_rounds(plan), config.rounds) if is_fixed else choose_rounds(plan)
    if tuning_rounds + training_rounds != config.rounds:
        reason = "the ranks agree on the length beforehand, from the steps that they need to converge alone."
        if is_fixed:
            reason = f"the trials of --tune take {tuning_rounds} rounds, and the final run takes {training_rounds}."
        settings = settings.decide("rounds", tuning_rounds + training_rounds, reason, revises=True)
    return with_settings(plan, settings, last_third=tuning_rounds + 2 * training_rounds // 3)


def _find_fixed_length(
    config: Config, method: Method, situation: Situation, expects_attack: bool
) -> tuple[int, str] | None:
    """Return the rounds and the reason if the run cannot simply go on until it converges."""
    topology = situation.network.topology
    conditions = situation.network.conditions
    if own_rounds := _get_own_rounds(method):
        return own_rounds, "the method has a length of its own."
    if is_cnn(situation.data.task) and not config.tune:
        return FIXED, "the loss of a neural network keeps falling, so the run has a fixed length."
    if is_asynchronous(method) and not topology.directed:
        rounds = _rounds_without_waiting(topology, conditions)
        return rounds, f"each rank then has heard all others about {SWEEPS} times."
    is_unsafe = expects_attack or config.compressor or topology.directed or unreliable(conditions, config)
    if config.asynchronous or (is_unsafe and method._sharing.has_messages):
        return FIXED, "ranks cannot vote on the end if messages may be false, inexact or missing."
    return None


def _decide_stop(settings: Settings, method: Method) -> Settings:
    if settings.config.stop:
        return settings
    criterion = FAST if is_accelerated(method) else DEFAULT
    if method._convergence.ends_by_scores and (settings.config.task or {}).get("name") == "hinge":
        criterion = HINGE
    return settings.decide("stop", criterion, "by this criterion the ranks detect that this solver has converged.")


def _get_own_rounds(method: Method) -> int:
    return method.planned_rounds or method._default_rounds


def _distrusts_votes(config: Config, screen: Screen, situation: Situation) -> bool:
    """Return whether ``auto`` has chosen a ``screen``, and the run gets a number of rounds that no message can change.

    A screened run need not settle, and where ranks may lie they cannot vote on its end.
    """
    if not config.tune:
        return situation.hides_attackers and not screen.linear
    has_anchor = screen.anchored or screen._starts_alone
    is_auto = situation.hides_attackers or may_come_from_auto(config)
    return has_anchor and is_auto and situation.rules.fixes_tuned_length and config.agreement == "robust"


def _rounds_without_waiting(topology: Topology, conditions: Conditions) -> int:
    """Choose the length of a run whose ranks do not wait: one that has done its rounds no longer answers the others."""
    link = conditions.link
    rounds_per_hop = 1 / (1 - link.drop) + link.age / 2 + (link.delay + link.jitter / 2) / (conditions.pace or TICK)
    sweep = max(conditions.slow.values(), default=1.0) + GraphInfo(topology).diameter * rounds_per_hop
    all_connected = max([0, *conditions.joins.values(), *(split.end for split in conditions.splits)])
    return all_connected + min(MOST, max(FIXED, ceil(SWEEPS * sweep)))
