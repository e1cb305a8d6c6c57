"""Set up the screened form of a penalty: its schedule, and the seals that ranks announce before round 0.

In this form, ranks relay signed records of their models. A seal is the commitment by which the other ranks verify the
records of a rank. A pass is the rounds in which one record of every task spreads over the graph, and the first records
are those of the first pass. A session holds the state that the ranks of a process share for this.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, cast

import numpy as np

from dmtl.algorithms._alone import fit_baseline_models
from dmtl.algorithms._relay.schedule import plan_schedule
from dmtl.algorithms._relay.seal import Seals
from dmtl.algorithms._relay.selection import Selection, make_tie_breaker
from dmtl.algorithms.regularised._screened.learning import make_first_record
from dmtl.algorithms.regularised._screened.method import Form, Screenable
from dmtl.algorithms.regularised._screened.rounds import Codec, Forging, Insisting, Screened, Session, write_payload
from dmtl.attacks._records import forge_penalty_record
from dmtl.attacks.forge import Forge
from dmtl.core._decision import METHOD_PREFIX, Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Vec
from dmtl.planner.checked_run import (
    Plan,
    apply_decisions,
    copy_plan,
    gather_facts,
    get_datasets,
    get_decision_log,
    get_tasks,
)
from dmtl.planner.defence.false_models import compute_false_shifts
from dmtl.planner.draft import Draft
from dmtl.planner.methods.sealed_setup import find_obstacle_to_seals, list_seal_obstacles, make_author
from dmtl.planner.refinements.rounds import decide_relay_rounds
from dmtl.planner.screening.auto_screen import is_screen_auto
from dmtl.planner.screening.precedence import drop_conflicting_options

MAX_STORED_TASKS = 128
"""The largest number of tasks whose records a rank stores."""
MAX_PARAMETERS = 2000
"""The largest model size, because weighting the priors decomposes a features-by-features matrix."""
_SCREENED_SETTING = METHOD_PREFIX + "screened"
_VARIANT_NOTE = (
    "the screened variant gives a posterior mean, not the paper's minimiser; its strength has little effect."
)


def plan_screened(method: Screenable, draft: Draft) -> Plan:
    """Return the plan of a penalty's screened form, after dropping the options that conflict with it.

    If that form is not possible, ``--screen auto`` falls back to the unscreened method with a warning, whereas a stated
    screened=true raises CompatibilityError.
    """
    log = drop_conflicting_options(draft.settings)
    config = log.config
    obstacles = list_seal_obstacles(config) | {
        "its passes need synchronous rounds": config.asynchronous,
        "--stop would end it between two passes": config.stop,
    }
    if obstacle := next((clause for clause, is_present in obstacles.items() if is_present), ""):
        return _plan_unscreened(method, draft, obstacle)
    plan = draft._replace(settings=log).assemble(method)
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    if obstacle := find_obstacle_to_seals(plan):
        return _plan_unscreened(method, draft, obstacle)
    if not task.intercepts < task.dim <= MAX_PARAMETERS:
        return _plan_unscreened(method, draft, f"it takes 2 to {MAX_PARAMETERS:,} parameters, and not {task.dim:,}")
    plan = add_screened_rounds(plan, method, config.rounds)
    return apply_decisions(
        plan, get_decision_log(plan).decide("algorithm", plan.config.algorithm, _VARIANT_NOTE, Notice.NOTE)
    )


def add_screened_rounds(plan: Plan, method: Screenable, requested_rounds: int) -> Plan:
    """Return the plan with a new session that relays signed records. The call is collective.

    If ``requested_rounds`` is 0, the run gets the rounds that the records need on its graph.
    """
    config = plan.config
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    links = plan.topology.mixing.links
    selection = Selection(
        links, min(MAX_STORED_TASKS, links.size), tie_breaker=make_tie_breaker(config.seed, links.size)
    )
    form = Form(method)
    codec = Codec(Seals("screened penalty"), 4 * (form.copies + 1) * (task.dim - task.intercepts) + 4, config.dtype)
    schedule = plan_schedule(selection, 1, codec.record_bytes, plan.conditions, plan.changing is not None)
    schedule = schedule._replace(passes=form.passes)  # A rank stores one pass at a time, so no pass gets longer.
    plan = decide_relay_rounds(plan, requested_rounds, schedule.rounds)
    warnings = plan.warnings
    if config.shared_rows:
        warnings += ("the tasks have the same rows, so the screened form may take their common noise for a signal.",)
    algorithm = Screened(Session(form, plan.info, codec, schedule, selection))
    return copy_plan(plan, algorithm=algorithm, warnings=warnings, setup=_seal_first_records)


def _plan_unscreened(method: Screenable, draft: Draft, obstacle: str) -> Plan:
    """Return the plan of the unscreened method with a warning, because ``obstacle`` rules out the screened form.

    Raises CompatibilityError if the user, and not ``--screen auto``, has asked for the screened form.
    """
    problem = f"{draft.config.algorithm['name']!r} cannot take its screened form, because {obstacle}"
    if not is_screen_auto(draft.config):
        raise CompatibilityError(f"{problem}. Leave out screened=true, or use 'auto'.")
    plan = draft.assemble(replace(cast(Any, method), screened=False))
    outcome = "only the last step limits an attack" if plan.config.personalise else "--screen auto has no effect"
    reason = f"{problem}. So {outcome}; 'auto' has a defence."
    return apply_decisions(
        plan, get_decision_log(plan).decide(_SCREENED_SETTING, False, reason, Notice.WARNING, revises=True)
    )


def _seal_first_records(plan: Plan) -> Mapping[int, Screened]:
    """Write the first records of this process, gather the seals of all ranks, and return the forgers' algorithms."""
    session = cast(Screened, plan.algorithm).session
    records = session.first_records
    for rank in get_datasets(plan).ranks:
        task = cast(Likelihood, get_tasks(plan).get(rank))
        session.alone[rank] = fit_baseline_models([task])[0]
        records[rank] = make_first_record(session.form, task, session.alone[rank])
        # Zero models, which come from uninformative rows, would lower the median norm to which all are clipped.
        if records[rank][0].any() and get_datasets(plan).can_disclose(rank):
            session.authors[rank] = make_author(rank, task)
    attacks = {rank: attacker.attack for rank, attacker in plan.byzantine.items() if isinstance(attacker.attack, Forge)}
    if attacks:
        local_payloads = {rank: records[rank].tobytes() for rank in attacks.keys() & records.keys()}
        attacker_payloads = gather_facts(
            plan, "record of a simulated attacker", lambda rank: local_payloads.get(rank, b""), bytes
        )
        for rank in local_payloads:
            true_records = np.array(
                [
                    np.frombuffer(attacker_payloads[attacker]).reshape(records[rank].shape)
                    for attacker in sorted(attacks)
                ]
            )
            aim = attacks[rank].aim.replace("echo", "flatten")  # Before the seals there is nothing to echo.
            records[rank] = forge_penalty_record(
                aim, true_records, true_records, plan.topology.view(rank, plan.config.seed)
            )

    def get_model(rank: int) -> Vec | None:
        slopes = records[rank][0]
        return np.append(slopes, session.alone[rank][len(slopes) :]) if get_datasets(plan).can_disclose(rank) else None

    shifts = compute_false_shifts(plan, get_model)
    for rank in shifts.keys() & records.keys():
        records[rank][0] += shifts[rank][: records[rank].shape[1]]
        session.authors[rank] = make_author(rank, cast(Likelihood, get_tasks(plan).get(rank)))

    def announce(rank: int) -> bytes:
        author = session.authors.get(rank)
        return session.codec.seals.announce(author, write_payload(records[rank])) if author else b""

    session.codec.seals.accept(gather_facts(plan, "seal of the record", announce, bytes))
    return dict.fromkeys(shifts, Insisting(session)) | {
        rank: Forging(
            session,
            forge=partial(forge_penalty_record, attack.aim),
            relay=attack.relay,
            votes_for_alone=attack.aim == "erase",
        )
        for rank, attack in attacks.items()
    }
