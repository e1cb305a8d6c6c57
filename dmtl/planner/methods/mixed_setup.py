"""Set up ``mixed-model`` for a run: its design, its schedule, and the seals that ranks announce before round 0.

A summary holds the sufficient statistics of one task. Ranks relay summaries as signed records, and a seal is the
commitment by which the other ranks verify the records of a rank. A pass is the rounds in which one set of records
spreads over the graph, and the first summaries are those of the first pass. A session holds the state that the ranks of
a process share for this.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import sqrt
from statistics import median_high
from typing import cast

import numpy as np

from dmtl.algorithms._alone import MAX_MIXED_PARAMETERS
from dmtl.algorithms._relay.schedule import Schedule, count_passes, plan_deadlines, plan_schedule
from dmtl.algorithms._relay.selection import (
    FEWEST_SAMPLED,
    Selection,
    count_affordable,
    count_least_sample,
    count_sufficient,
    make_tie_breaker,
)
from dmtl.algorithms.auto.mixed_model.byzantine import ByzantineGossip, ChosenForgeries, FitRehearsal, falsify_summary
from dmtl.algorithms.auto.mixed_model.gossip import Gossip
from dmtl.algorithms.auto.mixed_model.method import MixedModel
from dmtl.algorithms.auto.mixed_model.records import Codec
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.attacks.silent import Silent
from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core._summary import Conduct, Forgery, Summary
from dmtl.core.arrays import Vec
from dmtl.core.errors import CompatibilityError, ConfigError, make_unknown_name_error
from dmtl.core.likelihood import Likelihood
from dmtl.data.sparse import get_stored_entries
from dmtl.disclosure.exposure import name_units
from dmtl.disclosure.gate import ROWS_PER_PARAMETER
from dmtl.disclosure.private_rows import SummedRows
from dmtl.inputs.advice import advise
from dmtl.planner.checked_run import Plan, apply_decisions, gather_facts, get_datasets, get_decision_log, get_tasks
from dmtl.planner.common.stored_inference import describe_coding
from dmtl.planner.defence.false_models import compute_false_shifts
from dmtl.planner.draft import Draft
from dmtl.planner.methods.column_effects import add_design_effects
from dmtl.planner.methods.effect_rows import describe_removed_rows
from dmtl.planner.methods.row_subsets import fit_pooled_models, make_subsets
from dmtl.planner.methods.shared_errors import estimate_error_correlation
from dmtl.planner.methods.summed_rows import choose_summed_rows
from dmtl.planner.refinements.rounds import decide_relay_rounds
from dmtl.planner.screening.powerless import can_seal_lie
from dmtl.planner.stages.data import GivenTasks
from dmtl.settings.config import Config
from dmtl.stats.mixed.coding import Coding
from dmtl.stats.mixed.summary import Design

SITE_SECRET = "DMTL_SITE_SECRET"
"""The environment variable that holds a secret of the site, from which its signing key is partly derived."""
MAX_PARAMETERS = 1500
MIN_PACED_ROUNDS = 60
"""The minimum number of rounds with ``--pace``, an option that users give so that lost ranks have time to rejoin."""
MAX_SEPARATE_RANKS = 32
"""Up to this number of ranks, each rank relays records itself. This is cheap, and a dead rank can rejoin in a pass."""
MAX_SEPARATE_ENTRIES = 2**17
"""Above this total size of the summaries' curvature matrices, processes relay records for their ranks."""
MAX_RELAYED_BYTES = 10**11
"""The limit of 'auto' on the planned messages of asynchronous or changing links, which take minutes to simulate."""


def plan_mixed_model(method: MixedModel, draft: Draft) -> Plan:
    """Return the plan of a run that asks for the mixed model; raise CompatibilityError if that cannot run."""
    plan = draft.assemble(method)
    _check_settings(plan.config)
    if obstacle := _find_obstacle(plan, method, is_chosen_by_auto=False):
        raise CompatibilityError(f"'mixed-model' cannot run, because {obstacle}. Use 'auto'.")
    return _add_gossip(_drop_disputed_scales(plan, draft), method, draft.config.rounds, draft.has_runner)[0]


def try_mixed_model(method: MixedModel, draft: Draft) -> tuple[Plan, str]:
    """Return the mixed model's plan for ``auto``, and a clause that says why another method suits better, or ""."""
    plan = draft.assemble(method)
    if obstacle := _find_obstacle(plan, method, is_chosen_by_auto=True):
        return plan, obstacle
    plan, needed_rounds = _add_gossip(_drop_disputed_scales(plan, draft), method, draft.config.rounds, draft.has_runner)
    session = cast(Gossip, plan.algorithm).session
    message_bytes = session.schedule.slots * session.codec.record_bytes
    relayed_bytes = needed_rounds * len(session.selection.links.source) * message_bytes
    if (plan.changing or plan.config.asynchronous) and relayed_bytes > MAX_RELAYED_BYTES:
        return plan, f"relaying the summaries could take {relayed_bytes / 1e9:,.0f} GB of messages on this network"
    return plan, ""


def renew_gossip(plan: Plan) -> Plan:
    """Return the plan of a twin with a new relay session of the same length. The call is collective."""
    method = cast(MixedModel, plan.method)
    if plan.steps_jointly:  # The folds matter only through the size of the messages, which sets the rounds of ranks.
        may_have_private_rows = method.complete_rows and plan.pool.min_count > 1  # Such rows change the models.
        method = replace(method, flooding="processes", validation_folds=0, complete_rows=may_have_private_rows)
    else:
        method = replace(method, flooding="ranks")
    sample_size = cast(Gossip, plan.algorithm).session.selection.count  # Without poison, the votes might differ.
    twin = _add_gossip(plan, method, plan.config.rounds, has_runner=True, sample_size=sample_size)[0]
    cast(Gossip, twin.algorithm).session.is_twin = True
    return twin


def _drop_disputed_scales(plan: Plan, draft: Draft) -> Plan:
    """Return the plan with scaling switched off where it is ``auto`` and no common scale suits enough ranks.

    The mixed model needs the same units on all ranks, but no particular units: each fit scales its tasks itself.
    """
    if plan.config.features or plan.config.start_from or isinstance(plan.task, GivenTasks):
        return plan
    disputed_scales = [
        name for name in get_datasets(plan).list_disputed_scales() if getattr(draft.config, name) == "auto"
    ]
    if not disputed_scales:
        return plan
    reason = "the sites dispute the common scale, so the mixed model keeps the units of the data."
    log = get_decision_log(plan).record([Decision(name, "none", reason) for name in disputed_scales], revises=True)
    return replace(apply_decisions(plan, log))  # The copy does not reuse the cache of scaled rows.


def _find_summed_rows(plan: Plan, rank: int, design: Design) -> SummedRows | None:
    """Return the rows that a rank of this process summarises under a minimum count, or None if it can send nothing."""
    needs_complete_rows = cast(MixedModel, plan.method).complete_rows and not plan.config.features
    return choose_summed_rows(plan, rank, design.features, needs_complete_rows)


def _note_private_rows(plan: Plan, design: Design) -> dict[int, SummedRows]:
    """Tell each site of this process what its summaries lack, and return the rows of those that send any."""
    datasets = get_datasets(plan)
    summed_rows = {}
    for rank in datasets.ranks if plan.pool.min_count > 1 else ():
        units = name_units(plan.pool.has_groups)
        reason = f"single out fewer than min_count={plan.pool.min_count} {units}; its own model learns from all rows"
        if rows := _find_summed_rows(plan, rank, design):
            summed_rows[rank] = rows
            if rows.has_rare_target:
                datasets.summary_notes[rank] = f"hides which rows have which target, since a summary would {reason}"
            elif count := np.count_nonzero(rows.is_averaged):
                datasets.summary_notes[rank] = f"summarises only the mean of {count} of its rows, lest they {reason}"
            elif count := np.count_nonzero(~rows.is_shared):
                datasets.summary_notes[rank] = f"keeps {count} of its rows out of its summaries, lest they {reason}"
            elif rows.covered_rows is not None:
                datasets.summary_notes[rank] = f"blurs a row with an extreme target, since a summary would {reason}"
        elif datasets.can_disclose(rank, design.features):
            datasets.summary_notes[rank] = f"sends no summary, since a rare value or combination would {reason}"
    return summed_rows


def _check_settings(config: Config) -> None:
    """Raise CompatibilityError for options that apply only to methods which exchange models in each round."""
    for option, is_given in {"--compress": config.compressor, "--stop": config.stop}.items():
        if is_given:
            raise CompatibilityError(
                f"'mixed-model' relays sealed summaries for a fixed number of rounds, which does not go with {option}. "
                f"Leave that out, or use 'auto'."
            )


def _find_obstacle(plan: Plan, method: MixedModel, is_chosen_by_auto: bool) -> str:
    """Return a clause that says why the tasks call for another method, or an empty string. The call is collective."""
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    max_parameters = MAX_MIXED_PARAMETERS if is_chosen_by_auto else MAX_PARAMETERS
    if task.dim > 2 * max_parameters:  # Without the first class, at least half of the parameters are still free.
        return f"a summary of {task.dim:,} parameters is too large (at most {max_parameters:,})"
    if not isinstance(task, Likelihood) or task._get_observations() is None:
        return "the loss is none of least-squares, logistic, softmax, poisson and negative-binomial"
    design = _build_design(plan, method)
    parameters = design.parameters
    if parameters > max_parameters:
        return f"a summary of {parameters:,} parameters is too large (at most {max_parameters:,})"
    rank_count = plan.topology.size
    flags = _gather_sharing_flags(plan, design)
    way_out = advise("data.min_count", 1, "; {} lifts this protection")
    units = name_units(plan.pool.has_groups)
    rare_sites = [plan.label(rank) for rank, (*_, is_rare) in enumerate(flags) if is_rare]
    if rare_sites and (design.has_noise or plan.pool.weights is not None):
        return (
            f"site {rare_sites[0]!r} must hide a target that under {plan.pool.min_count} {units} have, and leaving it "
            f"out would bias the effects (only classes and counts without weights can hide one{way_out})"
        )
    withholding_count = sum(not can_share for can_share, *_ in flags)
    if withholding_count > rank_count / 2 if is_chosen_by_auto else withholding_count == rank_count:
        return (
            f"{withholding_count} of {rank_count} sites have too few {units} to share a summary of {parameters} "
            f"parameters (each needs {ROWS_PER_PARAMETER * design.features} without a rare or extreme value{way_out})"
        )
    return ""


def _gather_sharing_flags(plan: Plan, design: Design) -> Sequence[tuple[bool, bool, bool]]:
    """Return for each rank whether it shares a summary, and whether that has missing values, and a rare target.

    The call is collective.
    """

    def get_flags(rank: int) -> tuple[bool, bool, bool]:
        rows = _find_summed_rows(plan, rank, design) if plan.pool.min_count > 1 else None
        can_share = plan.pool.min_count <= 1 or rows is not None
        datasets = get_datasets(plan)
        has_gaps = not datasets.is_complete and np.isnan(get_stored_entries(datasets.get_unscaled_data(rank).x)).any()
        return can_share, can_share and bool(has_gaps), bool(rows and rows.has_rare_target)

    return gather_facts(plan, "shares a summary", get_flags, tuple[bool, bool, bool])


def _add_gossip(
    plan: Plan, method: MixedModel, requested_rounds: int, has_runner: bool, sample_size: int = 0
) -> tuple[Plan, int]:
    """Return the plan with the honest ranks' relay algorithm, and the number of rounds that it needs on the graph.

    A ``sample_size`` of 0 is chosen here.
    """
    config = plan.config
    design = _build_design(plan, method)
    is_joint = _is_relayed_by_processes(plan, method, design, has_runner)
    links = plan.topology.mixing.links
    record_count = min(method.nearest, links.size) or min(
        sample_size or _choose_sample_size(plan, method, design),
        count_affordable(links.size, design, has_own_stores=not is_joint),
    )
    tie_breaker = make_tie_breaker(config.seed, links.size) if record_count < links.size else None
    selection = Selection(links, record_count, not method.nearest, tie_breaker)
    design = design._replace(
        certify=method.certify or links.size // 5,
        sampled_share=selection.count / links.size if selection.is_sample else 1.0,
        has_filled_gaps=any(has_gaps for _, has_gaps, _ in _gather_sharing_flags(plan, design)),
        has_rare_outcomes=any(is_rare for *_, is_rare in _gather_sharing_flags(plan, design)),
        deciding_tasks=_list_deciding_tasks(plan, design),
        error_correlation=estimate_error_correlation(plan, design) if config.shared_rows else 0.0,
    )
    has_effects = design.coding and design.coding.means and not sample_size  # Nobody reads those of a twin.
    if (has_effects or design.has_noise) and get_datasets(plan).can_discount_groups:
        design = add_design_effects(plan, design, bool(has_effects))
    if selection.count >= FEWEST_SAMPLED:
        # This is two standard deviations of the share that a fifth of all ranks has in the sample.
        design = design._replace(excused_share=2 * sqrt(0.2 * 0.8 * (1 - design.sampled_share) / selection.count))
    # With a feature map, the results are curves and not effects, so no fit on complete rows is needed.
    has_complete_subset = method.complete_rows and design.has_filled_gaps and not config.features
    codec = Codec(design, config.dtype, 1 + has_complete_subset + method.validation_folds)
    has_deadlines = config.asynchronous or plan.changing
    if is_joint:
        schedule = Schedule(slots=1, passes=count_passes(design), period=1, delay=0, is_joint=True)
    elif has_deadlines:
        schedule = plan_deadlines(selection, count_passes(design), codec.record_bytes, plan.conditions, plan.changing)
    else:
        is_time_varying = plan.changing is not None
        schedule = plan_schedule(selection, count_passes(design), codec.record_bytes, plan.conditions, is_time_varying)
    needed_rounds = schedule.rounds
    rounds = requested_rounds or max(needed_rounds, MIN_PACED_ROUNDS if config.pace else 0)
    if not config.seconds:  # The time limit could otherwise come before the first deadline.
        schedule = schedule.stretch(rounds)
    if has_deadlines or rounds < needed_rounds:
        schedule = schedule._replace(limit=rounds)
    spec = config.algorithm | {"flooding": "processes" if is_joint else "ranks", "complete_rows": has_complete_subset}
    plan = decide_relay_rounds(plan, requested_rounds, max(rounds, needed_rounds))
    log = get_decision_log(plan).set_without_record(algorithm=spec)
    if selection.is_sample and not sample_size:
        reason = f"the population is fitted to a random sample of {selection.count:,} of the {links.size:,} tasks"
        reason += advise("algorithm", f"auto:nearest={links.size}", " ({} takes all)") + "."
        log = log.decide(METHOD_PREFIX + "nearest", 0, reason, Notice.NOTE)
    find_rows = partial(_find_summed_rows, plan, design=design)
    if design.hides_rows and has_effects and (reason := describe_removed_rows(plan, find_rows)):
        log = log.decide("data.min_count", plan.pool.min_count, reason, Notice.NOTE)
    algorithm = Gossip(Session(codec, schedule, selection))
    setup = partial(_summarise_and_seal, has_complete_subset=has_complete_subset, folds=method.validation_folds)
    return apply_decisions(plan, log, algorithm=algorithm, setup=setup), needed_rounds


def _choose_sample_size(plan: Plan, method: MixedModel, design: Design) -> int:
    """Return the number of tasks that are worth fitting: all for effects, and the median vote for predictions.

    The call is collective.
    """
    rank_count = plan.topology.size
    least_count = count_least_sample(design)
    has_formula = plan.pool.schema and plan.pool.schema.formula
    needs_effects = plan.config.planning.needs_effects or has_formula or method.random or method.certify
    if rank_count <= least_count or needs_effects:
        return rank_count
    may_count = [can_share and not is_rare for can_share, _, is_rare in _gather_sharing_flags(plan, design)]

    def vote(rank: int) -> int:
        task = get_tasks(plan).get(rank)
        rows = task._get_observations() if isinstance(task, Likelihood) else None
        count = count_sufficient(rows, design) if rows and may_count[rank] else rank_count
        return min(max(count, least_count), rank_count)

    return max(median_high(gather_facts(plan, "vote for the size of the sample", vote, int)), least_count)


def _is_relayed_by_processes(plan: Plan, method: MixedModel, design: Design, has_runner: bool) -> bool:
    """Return whether each process relays the records for all its ranks together, in so-called joint rounds.

    Raises CompatibilityError if the user asks for this with ``flooding=processes`` and it is not possible.
    """
    obstacle = _find_obstacle_to_joint_rounds(plan, method)
    if method.flooding == "processes" and obstacle:
        raise CompatibilityError(f"'mixed-model' has flooding=processes, and {obstacle}. Give flooding=ranks.")
    if method.flooding != "auto":
        return method.flooding == "processes"
    rank_count = plan.topology.size
    is_preferred = rank_count > (plan.seat.size if plan.seat else 1)
    if plan.seat and plan.seat.delivers:
        # Only a rank that relays for itself can rejoin an MPI job, but that must not mean fewer summaries.
        is_preferred |= not (plan.seat.survives_deaths and plan.config.returns)
        is_preferred |= count_affordable(rank_count, design, True) < count_affordable(rank_count, design, False)
    is_large = rank_count > MAX_SEPARATE_RANKS or rank_count * design.parameters**2 > MAX_SEPARATE_ENTRIES
    return has_runner and is_preferred and is_large and not obstacle


def _find_obstacle_to_joint_rounds(plan: Plan, method: MixedModel) -> str:
    """Return a clause that says why a process cannot relay records for all its ranks at once, or an empty string."""
    conditions = plan.conditions
    attacks = [faults.attack for faults in plan.byzantine.values() if faults.attack]
    conducts = [attack._conduct_with_summaries() for attack in attacks if not can_seal_lie(attack, method)]
    if method.flooding == "processes" and _is_every_attacker_silent(plan):
        conducts = []
    obstacles = {
        "with nearest each rank keeps other tasks": 0 < method.nearest < plan.topology.size,
        "links lose or delay messages, or change": conditions.unreliable or conditions.timed or plan.changing,
        "ranks are asynchronous, or links are directed": plan.config.asynchronous or plan.topology.directed,
        "ranks join late": conditions.later,
        "an attack alters single messages": any(
            not conduct or conduct.relay in ("equivocate", "select") for conduct in conducts
        ),
    }
    return next((clause for clause, is_present in obstacles.items() if is_present), "")


def _is_every_attacker_silent(plan: Plan) -> bool:
    return all(isinstance(faults.attack, Silent) for faults in plan.byzantine.values())


def _summarise_and_seal(plan: Plan, has_complete_subset: bool, folds: int) -> Mapping[int, Gossip]:
    """Summarise the rows of the ranks of this process, and announce the seals of all ranks.

    Returns the algorithms of the Byzantine ranks that forge summaries.
    """
    session = cast(Gossip, plan.algorithm).session
    tasks = {rank: get_tasks(plan).get(rank) for rank in get_datasets(plan).ranks}
    site_secret = os.environb.get(SITE_SECRET.encode(), b"")
    session.prepare_tasks(tasks, site_secret)
    # A twin fits no complete rows. Unless some rows are private, that subset only has to keep the size of its messages.
    is_padded = has_complete_subset and session.is_twin and plan.pool.min_count <= 1
    needs_complete_rows = has_complete_subset and not is_padded
    summed_rows = _note_private_rows(plan, session.design)
    sharing_ranks = set(summed_rows if plan.pool.min_count > 1 else tasks)
    session.subsets = make_subsets(plan, session.subsets[0], needs_complete_rows, folds, summed_rows)
    session.subsets[1:1] = [replace(session.subsets[0], kind="complete")] * is_padded
    session.shares_folds = bool(plan.own and (plan.own.has_whole_table or not plan.apart))

    attacks = {rank: faults.attack for rank, faults in plan.byzantine.items() if faults.attack}
    conducts = {rank: conduct for rank, attack in attacks.items() if (conduct := attack._conduct_with_summaries())}
    session.byzantine = frozenset(rank for rank, faults in plan.byzantine.items() if faults.attack or faults.poison)
    session.droppers = frozenset(rank for rank, conduct in conducts.items() if conduct.relay == "drop")
    if plan.steps_jointly and _is_every_attacker_silent(plan):
        session.droppers = session.byzantine
        session.silent = session.byzantine
    senders = sharing_ranks & session.selection.senders
    forged_summaries = {rank: session.compute_first_summaries(rank) for rank in senders.intersection(conducts)}
    forgeries: dict[int, list[Forgery | None]] = {rank: [] for rank in forged_summaries}
    choices: dict[Conduct, ChosenForgeries] = {}
    for index in range(len(session.subsets)) if conducts else ():
        subset_forgeries = _forge_first_summaries(plan, session, index, conducts, senders, choices)
        for rank, summaries in forged_summaries.items():
            forgery, summaries[index] = subset_forgeries.get(rank, (None, summaries[index]))
            forgeries[rank].append(forgery)
    # Attackers outside the sample still relay.
    forgeries |= {rank: [None] for rank in (tasks.keys() & conducts) - session.selection.senders}

    def get_model(rank: int) -> Vec | None:
        task = session.subsets[0].get_disclosed_task(rank)
        return session.to_classes @ task.alone if task and rank in sharing_ranks else None

    for rank, shift in compute_false_shifts(plan, get_model).items():
        lie = Forgery(shift @ session.to_classes, keeps_noise=True)
        if rank in senders and shift.any() and (model := get_model(rank)) is not None:
            # The local model is shrunken, so the same shift would not take the summary's optimum to the false model.
            lie = lie._replace(shift=(model + shift) @ session.to_classes, is_absolute=True)
        forgeries[rank] = [lie] * len(session.subsets)
        if rank in senders:
            forged_summaries[rank] = [
                falsify_summary(summary, lie, np.zeros_like(lie.shift), 0.0, session.design)
                for summary in session.compute_first_summaries(rank)
            ]

    def announce(rank: int) -> bytes:
        return session.seal_first_summaries(rank, forged_summaries.get(rank)) if rank in senders else b""

    topic = "seal of the summary"
    if plan.own:  # This makes a rank seal its summaries before it sees the sums for the pooled model.
        plan.own.send_ahead(topic, announce)
    if folds:
        fit_pooled_models(plan, session.subsets[-folds:], sharing_ranks)
    session.accept_announcements(gather_facts(plan, topic, announce, bytes))
    return {
        rank: ByzantineGossip(session, conducts[rank].relay if rank in conducts else "honest", tuple(rank_forgeries))
        for rank, rank_forgeries in forgeries.items()
    }


def _forge_first_summaries(
    plan: Plan,
    session: Session,
    subset_index: int,
    conducts: Mapping[int, Conduct],
    senders: set[int],
    choices: dict[Conduct, ChosenForgeries],
) -> dict[int, tuple[Forgery, Summary]]:
    """Return the forgery and the false first summary of each attacker of this process that is among the ``senders``.

    ``subset_index`` selects the subset of rows that is summarised. ``choices`` holds the forgeries of the previous
    subset, and receives the new ones. The call is collective: one attacker of each conduct tries the forgeries, and
    the others follow its results.
    """
    subset = session.subsets[subset_index]

    def encode_summary(rank: int) -> bytes:
        if rank not in senders or not subset.get_disclosed_task(rank):
            return b""
        summary = subset.compute_first_summary(rank)
        return np.concatenate(
            (summary.curvature.ravel(), summary.linear, summary[2:4], summary.dispersion_sums)
        ).tobytes()

    parameter_count = session.design.parameters
    summaries = {}
    for rank, payload in enumerate(
        gather_facts(plan, f"summary for a simulated attacker, {subset_index}", encode_summary, bytes)
    ):
        if len(payload) == 8 * (
            parameter_count * parameter_count + parameter_count + 2 + session.design.dispersion_numbers
        ):
            curvature, linear_term, (sum_of_squares, row_count), dispersion_sums = np.split(
                np.frombuffer(payload), np.cumsum([parameter_count * parameter_count, parameter_count, 2])
            )
            summaries[rank] = Summary(
                curvature.reshape(parameter_count, parameter_count),
                linear_term,
                float(sum_of_squares),
                int(row_count),
                dispersion_sums,
            )
    colluders = tuple(sorted(conducts.keys() & summaries.keys()))
    local_colluders = [rank for rank in colluders if rank in senders]
    topic = f"trials of a simulated attacker, {subset_index}"
    if not local_colluders:
        gather_facts(plan, topic, lambda _: [], list[float])
        return {}
    rehearsal = FitRehearsal(summaries, colluders, session.design)
    may_reuse = subset.kind == "complete"
    earlier_choices = choices.copy() if may_reuse else {}
    searching_ranks = {conducts[rank]: rank for rank in colluders}
    pending_conducts = {conducts[rank] for rank in local_colluders}

    def choose(conduct: Conduct, shared_harms: Sequence[float] = ()) -> list[float]:
        earlier = earlier_choices.get(conduct)
        choices[conduct] = rehearsal.choose_forgeries(conduct, plan.config.seed, earlier, shared_harms)
        pending_conducts.discard(conduct)
        return rehearsal.harms

    harms = gather_facts(
        plan, topic, lambda rank: choose(conducts[rank]) if rank in searching_ranks.values() else [], list[float]
    )
    for conduct, rank in searching_ranks.items():
        if conduct in pending_conducts:
            choose(conduct, harms[rank])
    forgeries = {rank: choices[conducts[rank]].by_rank[rank] for rank in local_colluders}
    return {
        rank: (
            forgery,
            falsify_summary(
                subset.compute_first_summary(rank), forgery, rehearsal.mean, rehearsal.noise, session.design
            ),
        )
        for rank, forgery in forgeries.items()
    }


def _build_design(plan: Plan, method: MixedModel) -> Design:
    """Return the design of the mixed model: its family, its dimensions and its random effects."""
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    observations = task._get_observations() if isinstance(task, Likelihood) else None
    assert observations is not None
    feature_count = observations.x.shape[1]
    score_count = task.dim // feature_count - (observations.family == "categorical")
    has_intercept = bool(task.intercepts)
    random_features = _find_random_features(plan, method.random.strip(), feature_count - has_intercept)
    has_levels = method.random.strip() != "0"
    dictionary = get_datasets(plan).agree_on_dictionary()
    groups = dictionary.groups if dictionary else ()
    design = Design(
        observations.family,
        feature_count,
        score_count,
        has_intercept,
        random_features,
        method.robust,
        has_levels,
        groups,
        hides_rows=plan.pool.min_count > 1,
    )
    if observations.dispersion or observations.groups is not None:
        design = design._replace(dispersion="estimated")
    elif observations.family == "poisson":
        design = design._replace(dispersion="tested")
    return design._replace(
        coding=_find_coding(plan, feature_count - has_intercept), trust_majority=method.trust_majority
    )


def _find_coding(plan: Plan, slope_count: int) -> Coding | None:
    """Return the linear map from the user's columns to the features, or None unless all ranks have the same one.

    The result is also None with a feature map, or if the number of scaled columns is not ``slope_count``.
    """
    config = plan.config
    has_own_scales = config.shift or "own" in (config.standardise, config.targets)
    if config.features or has_own_scales or isinstance(plan.task, GivenTasks):
        return None
    rank = get_datasets(plan).ranks[0]
    scale, _ = get_datasets(plan).get_feature_scaling(rank)
    target_mean, target_scale = get_datasets(plan).get_target_units(rank)
    coding = describe_coding(plan.pool.schema, scale.mean, scale.deviation, target_mean / target_scale)
    return coding if len(scale.mean) == slope_count else None


def _list_deciding_tasks(plan: Plan, design: Design) -> tuple[int, ...]:
    """Return for each coefficient the fewest tasks that can change its meaning; see ``Pool.deciding_tasks``.

    Reference levels have no coefficient, and are left out. The result is empty if the design has no coding.
    """
    if not design.coding:
        return ()
    reference_indices = {1 + levels[0] for levels in design.coding.levels}
    return tuple(count for index, count in enumerate(plan.pool.deciding_tasks) if index not in reference_indices)


def _find_random_features(plan: Plan, text: str, feature_count: int) -> tuple[int, ...] | None:
    """Return the indices of the features with random slopes that ``text`` names, or None if ``text`` is empty.

    ``text`` is the value of the setting ``random``, in which "0" and "1" name no feature.

    A categorical column stands for all its levels.
    """
    if not text:
        return None
    if text in ("0", "1"):
        return ()
    if text == "formula" and (schema := plan.pool.schema) and schema.formula:
        return schema.formula.random_features
    if plan.config.features:
        raise ConfigError(f"random={text} names columns, and --features replaces them. Leave out one of the two.")
    numbered_names = [f"x{feature}" for feature in range(feature_count)]
    names = plan.pool.features or numbered_names
    columns = [name.partition("=")[0] for name in names]
    # The features of the bundled data sets can also be named by number, as x0, x1 and so on.
    aliases = list(zip(names, columns, names if plan.pool.schema else numbered_names, strict=True))
    features: set[int] = set()
    for name in [text] if text in names else map(str.strip, text.replace(",", "+").split("+")):
        matches = {feature for feature in range(feature_count) if name in aliases[feature]}
        if not matches and name != "1":
            raise make_unknown_name_error("column in random:", name, dict.fromkeys(columns))
        features |= matches
    return tuple(sorted(features))
