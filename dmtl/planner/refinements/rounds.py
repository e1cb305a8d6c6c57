"""Decide the length of a run. ``termination`` has the stopping criteria, and explains when ranks can apply one.

``decide_rounds`` serves most runs. Some lengths are known only once the tasks have been built, and then replace its
estimate: the length of a method that relays signed records (each task's model or summary, passed on from rank to rank),
that of a stream, and the length on which the ranks of an attacked run agree.
"""

from __future__ import annotations

from math import ceil
from typing import Any, cast

import msgspec

from dmtl.algorithms.common.solvers import is_accelerated, is_asynchronous
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.wrappers.until import SETTLED
from dmtl.core._decision import Notice
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method, Needs, Screen
from dmtl.data.split import HELD_OUT, TEST
from dmtl.inputs.kinds import Change, Kind, add_remedy
from dmtl.network.conditions import DEFAULT_ROUND_SECONDS, Conditions
from dmtl.network.topology import Topology
from dmtl.planner.checked_run import (
    Plan,
    apply_decisions,
    choose_rounds,
    copy_plan,
    count_tuning_rounds,
    get_datasets,
    get_decision_log,
)
from dmtl.planner.choices.images import is_cnn
from dmtl.planner.choices.method import describe_unfinished
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.common.termination import (
    DEFAULT_STOP,
    FAST_SOLVER_STOP,
    HINGE_STOP,
    MAX_RUN_ROUNDS,
    MIN_FIXED_ROUNDS,
    describe_unreliability,
    parse_stop,
)
from dmtl.planner.screening.powerless import find_first_attack_round
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config

EXTRA_ROUNDS_PER_RANK = 200
"""The extra rounds per rank for a method with exact averages, each of which may take a round per rank."""
ASYNC_SWEEPS = 60
"""How often the slowest and farthest rank's information reaches all ranks in an asynchronous run, by default.

This suffices for about four correct digits.
"""
TUNING_ROUNDS_FACTOR = 5
"""The factor by which tuning raises the limit on the rounds, for each fold."""
MIN_ROUNDS_AFTER_FAULT = 100
"""The fewest rounds that follow the last attack, split or join, unless the whole run would otherwise be shorter."""
_STREAM_REASON = "the run ends with the longest stream."
_RESILIENT_MTL = "dmtl.algorithms.online.resilient_mtl:ResilientMTL"


def decide_rounds(log: DecisionLog, method: Method, screen: Screen, facts: RunFacts) -> DecisionLog:
    """Fill in the number of rounds, and a stopping criterion if the ranks can evaluate one together.

    A number of rounds that is already set stays. With ``--tune`` it is the length of each trial and of the final run.
    """
    config = log.config
    network = facts.network
    has_lost_stop = bool(log.request.stop) and not config.stop  # A defence has made the planner drop it.
    expects_attack = bool(network.byzantine) or has_lost_stop or _is_stop_vote_distrusted(log.request, screen, facts)
    if config.tune and not _has_total_rounds(config):
        length = config.rounds
        if not (length or config.stop) and (_get_method_rounds(method) or not expects_attack):
            length, _ = _find_fixed_length(config, method, facts, expects_attack) or (0, "")
        planning = msgspec.structs.replace(config.planning, trial_rounds=length)
        log = log.set_without_record(planning=planning, rounds=length)
        if length:  # ``agree_on_rounds`` adds the trials. Folds go on from converged models, and so need a criterion.
            return _decide_stop(log, method) if (config.tune_folds or 1) > 1 else log
    if config.rounds:
        can_vote = not expects_attack or method._sharing is Sharing.NOTHING
        tests_convergence = config.tune and can_vote and not config.planning.has_fixed_length
        return _decide_stop(log, method) if tests_convergence else log
    if config.stream:
        rounds = max(1, ceil(facts.data.longest / config.stream))
        return log.decide("rounds", rounds, _explain_stream_rounds(facts))
    if not config.stop and (fixed_length := _find_fixed_length(config, method, facts, expects_attack)):
        rounds, reason = fixed_length
        if note := _describe_long_warm_up(method, rounds):
            return log.decide("rounds", rounds, note, Notice.LOG)
        return log.decide("rounds", rounds, reason)
    if log.request.stop and config.stop and method.planned_rounds and parse_stop(config.stop).figure == SETTLED:
        raise CompatibilityError(
            f"{config.algorithm['name']!r} is finished after {method.planned_rounds} rounds, and --stop {config.stop} "
            "would wait for thousands more. Leave out --stop, or give a method that converges, as --algorithm gossip."
        )
    averages_per_step = method._convergence.averages_per_step if config.tune else 1
    max_rounds = MAX_RUN_ROUNDS + EXTRA_ROUNDS_PER_RANK * averages_per_step * network.topology.size * (
        Needs.STATIC in method.needs
    )
    if config.tune:
        max_rounds *= TUNING_ROUNDS_FACTOR * (config.tune_folds or 1)
    return _decide_stop(log, method).decide("rounds", max_rounds, "the run ends then even if it has not converged.")


def _has_total_rounds(config: Config) -> bool:
    """Return whether the rounds of a tuned run count its trials already, as in a stored run that may be extended."""
    return config.rounds >= config.planning.chosen_rounds > 0


def decide_relay_rounds(plan: Plan, requested_rounds: int, needed_rounds: int) -> Plan:
    """Give a method that relays records the rounds that it needs on the graph, or warn if the user gives fewer."""
    log = get_decision_log(plan)
    if not requested_rounds:
        log = log.decide("rounds", needed_rounds, "all records have then crossed the graph.", revises=True)
    warning = describe_unfinished(plan.method, log.config, needed_rounds)
    return apply_decisions(plan, log, warnings=(*plan.warnings, warning) if warning else plan.warnings)


def agree_on_rounds(plan: Plan, facts: RunFacts) -> Plan:
    """Let the ranks agree on the length of a run that has no requested length and no stopping criterion.

    A stream ends with its last training row. A method with a length of its own keeps it, unless an attack, a split or a
    join comes too late for that.

    The plan also records the round at which the last third of the training begins. The call is collective.
    """
    return _extend_past_faults(_agree_on_length(plan, facts))


def _agree_on_length(plan: Plan, facts: RunFacts) -> Plan:
    """Return the plan with the length that its method needs, whatever events are scheduled."""
    log = get_decision_log(plan)
    config = plan.config
    if config.tune and (length := config.planning.trial_rounds) and not _has_total_rounds(log.request):
        tuning_rounds = count_tuning_rounds(plan)
        reason = f"each trial of --tune has {length} rounds, and so has the final run."
        log = log.decide("trial_rounds", length, reason, Notice.LOG).set_without_record(rounds=tuning_rounds + length)
        return apply_decisions(plan, log, last_third=0 if config.stop else tuning_rounds + 2 * length // 3)
    if log.request.rounds == config.planning.chosen_rounds > 0 and not config.stop:
        return copy_plan(plan, last_third=config.planning.last_third)
    if config.stream and not log.request.rounds:
        rounds = max(1, ceil(_count_longest_stream(plan, facts) / config.stream))
        return apply_decisions(plan, log.decide("rounds", rounds, _explain_stream_rounds(facts), revises=True))
    if log.request.rounds or config.stream or config.stop or _get_method_rounds(plan.method):
        return plan
    is_fixed = _is_stop_vote_distrusted(log.request, plan.screen, facts)
    tuning_rounds, training_rounds = (count_tuning_rounds(plan), config.rounds) if is_fixed else choose_rounds(plan)
    if tuning_rounds + training_rounds != config.rounds:
        reason = "the ranks agree on the length beforehand, from the steps that they need to converge alone."
        if is_fixed:
            reason = f"the trials of --tune take {tuning_rounds} rounds, and the final run takes {training_rounds}."
        log = log.decide("rounds", tuning_rounds + training_rounds, reason, revises=True)
    return apply_decisions(plan, log, last_third=tuning_rounds + 2 * training_rounds // 3)


def _extend_past_faults(plan: Plan) -> Plan:
    """Lengthen a run without a requested length, so that it goes on well beyond its last scheduled event.

    After that event the run has its whole planned length again, or at least as many rounds as before the event and no
    fewer than ``MIN_ROUNDS_AFTER_FAULT``. An event beyond ``MAX_RUN_ROUNDS`` is one that shall never happen. A run
    with an epsilon keeps its length, because further rounds would spend more than the total that it has stated.
    """
    log = get_decision_log(plan)
    config = plan.config
    if log.request.rounds or config.stream or config.stop or not plan.method._sharing.has_messages:
        return plan
    if has_epsilon(config.algorithm):
        return plan
    event_rounds = [round for _, _, round in _list_faults(plan)] + [split.end for split in plan.conditions.splits]
    last_event = max((round for round in event_rounds if round <= MAX_RUN_ROUNDS), default=0)
    later_rounds = min(config.rounds, max(last_event, MIN_ROUNDS_AFTER_FAULT))
    if last_event + later_rounds <= config.rounds:
        return plan
    reason = f"the run goes on for {later_rounds} rounds after the last scheduled event, in round {last_event}."
    log = log.decide("rounds", last_event + later_rounds, reason, revises=True)
    last_third = max(plan.last_third, last_event + 2 * later_rounds // 3) if plan.last_third else 0
    return apply_decisions(plan, log, last_third=last_third)


def warn_of_late_faults(plan: Plan) -> list[str]:
    """Return a warning for each attack, split and join that lies after the last round of a method with messages."""
    rounds = plan.config.rounds
    advice = "Give an earlier round."
    return [
        add_remedy(f"{event} in round {round}, but the last round is {rounds - 1}.", Change.ATTACK, advice, kind)
        for kind, event, round in dict.fromkeys(_list_faults(plan))
        if round >= rounds > 0 and plan.method._sharing.has_messages
    ]


def _list_faults(plan: Plan) -> list[tuple[Kind, str, int]]:
    """Return each attack, split and join as the kind of its warning, a clause, and the round in which it begins."""
    faults = [
        (Kind.OTHER if group.poison else Kind.POWERLESS, "the attack begins", find_first_attack_round(group.attack))
        for group in plan.config.byzantine
    ]
    faults += [(Kind.OTHER, "the split begins", split.first) for split in plan.conditions.splits]
    faults += [(Kind.OTHER, f"rank {rank} joins", round) for rank, round in plan.conditions.joins.items()]
    return faults


def _explain_stream_rounds(facts: RunFacts) -> str:
    """Return the reason for the rounds of a stream, which do not depend on the rows that sites leave out of groups."""
    if facts.data.pool.has_groups:
        return "the longest stream would take so long with all rows of its groups."
    return _STREAM_REASON


def _count_longest_stream(plan: Plan, facts: RunFacts) -> int:
    """Return the largest number of training rows of any rank. The call is collective."""
    if facts.tasks:
        return max(task.training_rows for task in facts.tasks)

    def count_rows(rank: int) -> int:
        parts = get_datasets(plan).parts(rank)
        return int(((parts != TEST) & (parts != HELD_OUT)).sum())

    counts = plan.own.ask("streamed rows", count_rows, int) if plan.own else map(count_rows, range(len(plan.rows)))
    return min(max(counts), facts.data.longest)


def _find_fixed_length(config: Config, method: Method, facts: RunFacts, expects_attack: bool) -> tuple[int, str] | None:
    """Return the rounds and the reason if the run cannot simply go on until it converges, and otherwise None."""
    topology = facts.network.topology
    conditions = facts.network.conditions
    if method_rounds := _get_method_rounds(method):
        return method_rounds, "the method has a length of its own."
    if is_cnn(facts.data.task) and not config.tune:
        return MIN_FIXED_ROUNDS, "the loss of a neural network keeps falling, so the run has a fixed length."
    if is_asynchronous(method) and not topology.directed:
        rounds = _choose_asynchronous_rounds(topology, conditions)
        return rounds, f"each rank then has heard all others about {ASYNC_SWEEPS} times."
    is_unsafe = expects_attack or config.compressor or topology.directed or describe_unreliability(conditions, config)
    if config.asynchronous or (is_unsafe and method._sharing.has_messages):
        return MIN_FIXED_ROUNDS, "ranks cannot vote on the end if messages may be false, inexact or missing."
    return None


def _describe_long_warm_up(method: Method, rounds: int) -> str:
    """Return a note if the warm-up of 'resilient-mtl' takes over half of the rounds, or else an empty string."""
    warm_up = cast(Any, method).least_rounds // 3 if is_instance_of(method, _RESILIENT_MTL) else 0
    if 2 * warm_up <= rounds:
        return ""
    return (
        f"'resilient-mtl' learns alone for {min(warm_up, rounds)} of its {rounds} rounds. Give more --rounds, or "
        f"resilient-mtl:gamma={8 / rounds:.2g} for a warm-up of a quarter, which resists 'drag' less."
    )


def _decide_stop(log: DecisionLog, method: Method) -> DecisionLog:
    """Fill in the default stopping criterion of the method, unless the run has a criterion already."""
    if log.config.stop:
        return log
    criterion = FAST_SOLVER_STOP if is_accelerated(method) else DEFAULT_STOP
    if method._convergence.ends_by_scores and (log.config.task or {}).get("name") == "hinge":
        criterion = HINGE_STOP
    return log.decide("stop", criterion, "by this criterion the ranks detect that this solver has converged.")


def _get_method_rounds(method: Method) -> int:
    """Return the number of rounds that the method prescribes or has by default, or 0."""
    return method.planned_rounds or method._default_rounds


def _is_stop_vote_distrusted(config: Config, screen: Screen, facts: RunFacts) -> bool:
    """Return whether ``auto`` has chosen a robust screen, so that the run gets a length that no message can change.

    With ``--tune`` this holds only under ``agreement="robust"``, and for a screen that starts at or stays near the
    locally trained model.

    A screened run need not converge, and where ranks may lie they cannot vote on its end.
    """
    if not config.tune:
        return facts.hides_attackers and not screen.linear

    has_anchor = screen.anchored or screen._starts_alone
    return has_anchor and facts.hides_attackers and config.agreement == "robust"


def _choose_asynchronous_rounds(topology: Topology, conditions: Conditions) -> int:
    """Return the rounds of an asynchronous run, which must allow for the slowest rank and the longest path.

    Ranks do not wait for each other, and a rank that has finished its rounds no longer sends messages.
    """
    link = conditions.link
    rounds_per_hop = (
        1 / (1 - link.drop) + link.age / 2 + (link.delay + link.jitter / 2) / (conditions.pace or DEFAULT_ROUND_SECONDS)
    )
    rounds_per_sweep = max(conditions.slow.values(), default=1.0) + GraphInfo(topology).diameter * rounds_per_hop
    first_connected_round = max([0, *conditions.joins.values(), *(split.end for split in conditions.splits)])
    return first_connected_round + min(MAX_RUN_ROUNDS, max(MIN_FIXED_ROUNDS, ceil(ASYNC_SWEEPS * rounds_per_sweep)))
