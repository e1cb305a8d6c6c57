"""Set up ``empirical-bayes`` with sealed=true: the first records, and the seals that ranks announce before round 0.

A record is a signed message that other ranks relay. A seal is the commitment by which they verify the records of a
rank. It covers the rank's first record, which is computed from its own rows alone.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from dmtl.algorithms._alone import MAX_FEATURES
from dmtl.algorithms._relay.seal import SECRET_DECIMALS, Author, Seals
from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes, count_features
from dmtl.algorithms.auto.empirical_bayes.records import encode_payload
from dmtl.attacks._records import forge_first_records
from dmtl.attacks.forge import Forge
from dmtl.core._decision import METHOD_PREFIX, Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Algorithm, Vec
from dmtl.data.sparse import get_stored_entries
from dmtl.inputs.advice import advise
from dmtl.inputs.kinds import add_reason
from dmtl.planner.checked_run import Plan, copy_plan, gather_facts, get_datasets, get_tasks
from dmtl.planner.common.termination import GAP, parse_stop
from dmtl.planner.defence.false_models import compute_false_shifts
from dmtl.planner.draft import Draft
from dmtl.planner.methods.mixed_setup import SITE_SECRET
from dmtl.settings.config import Config

if TYPE_CHECKING:  # They load much of scipy, which a run of the mixed model does not need.
    from dmtl.algorithms.auto.empirical_bayes.judging import Judge
    from dmtl.algorithms.auto.empirical_bayes.sealed import Sealed


MAX_PARAMETERS = 500_000
"""The largest model size. A rank stores up to 82 records, each with two numbers per parameter."""
_MIN_SPARSE_FEATURES = 50
_MAX_VOTERS = 40
SHARED_NOISE = "the tasks have the same rows, and a common model could mistake their common noise for signal"


def plan_empirical_bayes(method: EmpiricalBayes, draft: Draft) -> Plan:
    """Return the plan of 'empirical-bayes'; raise CompatibilityError if it has sealed=true and cannot seal records."""
    rank_count = max(draft.facts.network.topology.size, 2)
    if rank_count < method.folds and draft.settings.find_stated_value(METHOD_PREFIX + "folds") is None:
        reason = "each rank uses one copy of the common part, so more copies than ranks would only lengthen messages."
        method = replace(method, folds=rank_count)
        draft = draft._replace(settings=draft.settings.decide(METHOD_PREFIX + "folds", rank_count, reason))
    plan = draft.assemble(method)
    if plan.config.shared_rows == "together" and not method.sealed:
        is_unset = draft.settings.find_stated_value(METHOD_PREFIX + "sealed") is None
        if is_unset and not find_obstacle_to_seals(plan):
            reason = add_reason("'empirical-bayes' has sealed=true", SHARED_NOISE)
            log = draft.settings.decide(METHOD_PREFIX + "sealed", True, reason, Notice.LOG)
            return plan_empirical_bayes(replace(method, sealed=True), draft._replace(settings=log))
        plan = copy_plan(plan, warnings=(*plan.warnings, f"{SHARED_NOISE}. Compare the result with learning alone."))
    if not method.sealed:
        if method.trust_majority:
            return plan
        return copy_plan(plan, warnings=(*plan.warnings, "trust_majority=false has no effect without sealed=true."))
    if obstacle := find_obstacle_to_seals(plan):
        raise CompatibilityError(f"'empirical-bayes' has sealed=true, but {obstacle}. Leave out one of the two.")
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    feature_count = count_features(task)
    max_rows = 0
    if feature_count > MAX_FEATURES:
        max_rows = max(gather_facts(plan, "training rows", lambda rank: get_tasks(plan).get(rank).training_rows, int))
    if task.dim > MAX_PARAMETERS or max_rows > MAX_FEATURES:
        raise CompatibilityError(
            f"'empirical-bayes' takes up to {MAX_PARAMETERS:,} parameters, and up to {MAX_FEATURES:,} rows of a task "
            f"with more features than that. Here a task has {task.dim:,} parameters and {max_rows:,} rows. Give fewer, "
            f"or " + advise("algorithm", "network-lasso", "use {}.")
        )
    return add_sealed_rounds(plan, method)


def add_sealed_rounds(plan: Plan, method: EmpiricalBayes) -> Plan:
    """Return the plan with a new algorithm that relays sealed records. The call is collective."""
    from dmtl.algorithms.auto.empirical_bayes.sealed import Sealed

    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    seals = Seals("empirical-bayes")
    return copy_plan(
        plan,
        algorithm=Sealed.from_method(method, seals, task, bool(plan.config.shared_rows)),
        setup=_seal_first_records,
    )


def find_obstacle_to_seals(plan: Plan) -> str:
    """Return a clause that says why the run cannot have sealed records, or an empty string."""
    task = get_tasks(plan).get(get_datasets(plan).ranks[0])
    if not isinstance(task, Likelihood) or task._get_observations(keeps_sparse=True) is None:
        return "the loss is none of least-squares, logistic, softmax, poisson and negative-binomial"
    return next((clause for clause, is_present in list_seal_obstacles(plan.config).items() if is_present), "")


def has_sparse_models(plan: Plan) -> bool:
    """Return whether at least half of the ranks have fewer rows than features and clearly prefer a sparse model.

    The alternative is a ridge model. The result is False with fewer than 50 features, or if records cannot be sealed.
    The call is collective. In a large network only a sample of the ranks votes.
    """
    if count_features(
        get_tasks(plan).get(get_datasets(plan).ranks[0])
    ) < _MIN_SPARSE_FEATURES or find_obstacle_to_seals(plan):
        return False
    voters = range(0, plan.topology.size, -(-plan.topology.size // _MAX_VOTERS))

    def vote(rank: int) -> bool:
        task = cast(Likelihood, get_tasks(plan).get(rank))
        if rank not in voters or task.training_rows >= count_features(task):
            return False
        return _make_judge(task).prefers_few_features(make_rng(plan.config.seed, Purpose.INIT, rank))

    return 2 * sum(gather_facts(plan, "prefers a sparse model", vote, bool)) >= len(voters)


def _make_judge(task: Likelihood) -> Judge:
    """Return the object that scores models on a task's rows. The costly local model is fitted only for count data."""
    from dmtl.algorithms.auto.empirical_bayes.judging import Judge

    rows = task._get_observations(keeps_sparse=True)
    return Judge(task, task.alone()[0] if rows and rows.family == "poisson" else np.zeros(task.dim))


def list_seal_obstacles(config: Config) -> dict[str, Any]:
    """Map each reason why settings can rule out sealed records to a value that is true if the reason applies."""
    return {
        "sealed records cannot be compressed": config.compressor,
        "ranks that join at any time can announce no seal": "@any" in config.join,
        "the rows of a stream cannot be sealed before round 0": config.stream,
        "--tune and --private change the method": config.tune or config.private,
        "--stop asks for a gap": config.stop and parse_stop(config.stop).figure == GAP,
    }


def make_author(rank: int, task: Likelihood) -> Author:
    """Return the signing identity of a rank, which is derived from its rows and from the secret of its site."""
    rows = task._get_observations(keeps_sparse=True)
    assert rows is not None
    secret = (np.append(get_stored_entries(rows.x), rows.y).round(SECRET_DECIMALS) + 0.0).tobytes()
    return Author(rank, secret, os.environb.get(SITE_SECRET.encode(), b""))


def _seal_first_records(plan: Plan) -> Mapping[int, Algorithm[Any]]:
    """Write the first records of the ranks of this process, and gather the seals of all ranks.

    A rank whose rows are uninformative, or too few to disclose, writes no record. A forging attacker writes a false
    one, and then runs the honest algorithm, so the returned mapping of dishonest algorithms is empty.
    """
    algorithm = cast("Sealed", plan.algorithm)
    tasks = {rank: cast(Likelihood, get_tasks(plan).get(rank)) for rank in get_datasets(plan).ranks}
    contents: dict[int, tuple[Vec, Vec]] = {}
    for rank, task in tasks.items():
        judge = _make_judge(task)
        if judge.rows.is_informative and get_datasets(plan).can_disclose(rank):
            algorithm.authors[rank] = make_author(rank, task)
            contents[rank] = judge.compute_first_record()
    attacks = {rank: faults.attack for rank, faults in plan.byzantine.items() if isinstance(faults.attack, Forge)}
    if attacks:
        local_payloads = {
            rank: [part.tobytes() for part in content] for rank, content in contents.items() if rank in attacks
        }
        attacker_payloads = gather_facts(
            plan, "record of a simulated attacker", lambda rank: local_payloads.get(rank, []), list[bytes]
        )
        records = {
            rank: [np.frombuffer(part) for part in parts] for rank, parts in enumerate(attacker_payloads) if parts
        }
        forged_records = forge_first_records(
            records, {rank: attack.aim for rank, attack in attacks.items()}, plan.config.seed
        )
        contents |= {rank: forged_records[rank] for rank in contents.keys() & forged_records.keys()}

    def get_model(rank: int) -> Vec | None:
        rows = _make_judge(tasks[rank]).rows
        return rows.to_model(contents[rank][0].reshape(len(rows.power), -1)) if rank in contents else None

    shifts = compute_false_shifts(plan, get_model)
    algorithm.liars.update(shifts)
    for rank in contents.keys() & shifts.keys():
        judge = _make_judge(tasks[rank])
        slopes = contents[rank][0].reshape(len(judge.rows.power), -1) + judge.to_slopes(shifts[rank])
        contents[rank] = slopes.ravel(), np.linalg.norm(slopes, axis=1) * np.sqrt(judge.rows.power)
    for rank, content in contents.items():
        algorithm.first_records[rank] = algorithm.issue_record(rank, 0, tasks[rank], *content)

    def announce(rank: int) -> bytes:
        if rank not in contents:
            return b""
        return algorithm.seals.announce(algorithm.authors[rank], encode_payload(tasks[rank], *contents[rank]))

    algorithm.seals.accept(gather_facts(plan, "seal of the record", announce, bytes))
    return {}
