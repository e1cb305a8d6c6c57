"""Set up ``mixed-model`` for a run: its design and schedule, and the seals that ranks announce before round 0."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TypeVar

import msgspec
import numpy as np

from dmtl._mixed.summary import Design
from dmtl.algorithms._mixed.byzantine import ByzantineGossip, FitRehearsal, falsify
from dmtl.algorithms._mixed.gossip import Gossip
from dmtl.algorithms._mixed.method import MixedModel
from dmtl.algorithms._mixed.records import Codec
from dmtl.algorithms._mixed.schedule import count_nearest, plan_schedule
from dmtl.algorithms._mixed.session import Session
from dmtl.core._summary import Conduct, Summary
from dmtl.core.errors import CompatibilityError, ConfigError, unknown
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Attack
from dmtl.data._disclosure import ROWS_PER_PARAMETER
from dmtl.experiment._rank_tasks import RankTasks
from dmtl.experiment.config import Config
from dmtl.experiment.plan import Draft, Plan
from dmtl.experiment.stages.method import describe_unfinished
from dmtl.network.conditions import Conditions
from dmtl.network.topology import Topology

__all__ = ["SITE_SECRET", "plan_mixed_model", "try_mixed_model"]

T = TypeVar("T")

SITE_SECRET = "DMTL_SITE_SECRET"
"""The environment variable with a secret of the site, which enters its signing key."""
AUTO_PARAMETERS = 400
MOST_PARAMETERS = 1500
AUTO_WORK = 3e10
"""The most that ``auto`` spends on ranks that share no fit: ranks times kept tasks times parameters cubed."""
PACED_ROUNDS = 60
"""The least rounds with ``--pace``, which is given so that ranks have time to return."""


def plan_mixed_model(method: MixedModel, draft: Draft) -> Plan:
    """Return the plan of a run that asks for the mixed model; raise CompatibilityError if that cannot run."""
    plan = draft.assemble(method)
    _check_settings(plan.config)
    setup = MixedSetup(method, plan._tasks, plan.topology)
    if obstacle := setup.find_obstacle(is_chosen_by_auto=False):
        raise CompatibilityError(f"'mixed-model' cannot run, because {obstacle}. Use 'auto'.")
    return _schedule(plan, setup, draft)[0]


def try_mixed_model(method: MixedModel, draft: Draft) -> tuple[Plan, str]:
    """Return the plan for ``auto``, and a clause that says why another method suits better; empty if none does."""
    plan = draft.assemble(method)
    setup = MixedSetup(method, plan._tasks, plan.topology)
    if obstacle := setup.find_obstacle(is_chosen_by_auto=True):
        return plan, obstacle
    plan, needed = _schedule(plan, setup, draft)
    if needed > plan.config.rounds:
        return plan, f"summaries need {needed} rounds on this graph and --rounds gives fewer"
    return plan, ""


def _schedule(plan: Plan, setup: MixedSetup, draft: Draft) -> tuple[Plan, int]:
    """Return the plan with its algorithm, and the rounds that this needs on the graph."""
    least_rounds = draft.given_rounds or (PACED_ROUNDS if plan.config.pace else 0)
    algorithm = setup.make_algorithm(plan.conditions, plan.changing is not None, least_rounds)
    needed = algorithm.session.schedule.rounds
    config = msgspec.structs.replace(plan.config, rounds=draft.given_rounds or needed)
    warnings = (*plan.warnings, *filter(None, [describe_unfinished(plan.method, config, needed)]))
    return plan._replace(config=config, algorithm=algorithm, warnings=warnings, setup=_seal), needed


def _seal(plan: Plan) -> Mapping[int, Gossip]:
    """Announce the seals of all ranks; return the algorithms of the Byzantine ranks that forge summaries."""
    if not (isinstance(plan.method, MixedModel) and isinstance(plan.algorithm, Gossip)):
        return {}
    attacks = {rank: byzantine.attack for rank, byzantine in plan.byzantine.items()}
    return MixedSetup(plan.method, plan._tasks, plan.topology).seal(plan.algorithm, attacks)


def _check_settings(config: Config) -> None:
    """Raise CompatibilityError for options that concern rounds of models."""
    options = {
        "--compress": config.compressor,
        "--stop": config.stop,
        f"--transport {config.transport}": config.asynchronous,
    }
    for option, is_given in options.items():
        if is_given:
            raise CompatibilityError(
                f"'mixed-model' relays sealed summaries for a fixed number of rounds, which does not go with {option}. "
                f"Leave that out, or use 'auto'."
            )


class MixedSetup:
    """The preparation of one run. In a job of several processes all of them make the same calls."""

    def __init__(self, method: MixedModel, tasks: RankTasks, topology: Topology) -> None:
        self._method = method
        self._tasks = tasks
        self._topology = topology
        self._task = tasks.get(tasks.data.ranks[0])

    def find_obstacle(self, is_chosen_by_auto: bool) -> str:
        """Return a clause that says why the tasks call for another method; empty if they do not."""
        task = self._task
        most = AUTO_PARAMETERS if is_chosen_by_auto else MOST_PARAMETERS
        if task.dim > 2 * most:  # Even without the scores of the first class, at least half of them are free.
            return f"a summary of {task.dim:,} parameters is too large (at most {most:,})"
        if not isinstance(task, Likelihood) or task._observations() is None:
            return "the loss is none of least-squares, logistic, softmax and poisson"
        design = self._describe_design()
        parameters = design.parameters
        if parameters > most:
            return f"a summary of {parameters:,} parameters is too large (at most {most:,})"
        ranks = self._topology.size
        withholding = ranks - sum(self._gather("shares a summary", self._may_share, bool))
        if withholding > ranks / 2 if is_chosen_by_auto else withholding == ranks:
            return (
                f"{withholding} of {ranks} sites have too few rows to share a summary of {parameters} parameters (each "
                f"needs {ROWS_PER_PARAMETER * design.features}; min_count=1 in --data lifts this protection)"
            )
        nearest = count_nearest(self._method.nearest, ranks, design)
        if is_chosen_by_auto and nearest < ranks and ranks * nearest * parameters**3 > AUTO_WORK:
            return f"{ranks:,} ranks would each need a fit of their own with {parameters} parameters"
        return ""

    def make_algorithm(self, conditions: Conditions, changing: bool, rounds: int) -> Gossip:
        """Return the algorithm of honest ranks, which cannot run before ``seal`` has been called.

        It takes as many ``rounds`` as it needs, and more if more are given.
        """
        design = self._describe_design()
        codec = Codec(design, self._tasks.config.dtype)
        links = self._topology.mixing.links
        nearest = count_nearest(self._method.nearest, links.size, design)
        schedule = plan_schedule(
            links, nearest, design, codec.record_words * codec.dtype.itemsize, conditions, changing
        )
        return Gossip(Session(codec, schedule.stretch(rounds), links, os.environb.get(SITE_SECRET.encode(), b"")))

    def seal(self, honest: Gossip, attacks: Mapping[int, Attack | None]) -> dict[int, Gossip]:
        """Announce the seals of all ranks; return the algorithms of the Byzantine ranks that forge summaries."""
        session = honest.session
        conducts = {rank: attack._conduct_with_summaries() for rank, attack in attacks.items() if attack}
        forgers = self._prepare_forgers(session, {rank: conduct for rank, conduct in conducts.items() if conduct})

        def announce(rank: int) -> bytes:
            if not self._may_share(rank):
                return b""
            return session.announce(rank, self._tasks.get(rank), forgers[rank][1] if rank in forgers else None)

        session.accept(self._gather("seal of the summary", announce, bytes))
        return {rank: algorithm for rank, (algorithm, _) in forgers.items()}

    def _prepare_forgers(
        self, session: Session, conducts: Mapping[int, Conduct]
    ) -> dict[int, tuple[Gossip, Callable[[Summary], Summary]]]:
        """Return the algorithm and the first forgery of each forging rank of this process."""
        if not conducts:
            return {}

        def flatten(rank: int) -> bytes:
            if not self._may_share(rank):
                return b""
            summary = session.prepare(rank, self._tasks.get(rank)).first_summary
            return np.concatenate((summary.curvature.ravel(), summary.linear, summary[2:])).tobytes()

        size = session.design.parameters
        summaries = {}
        for rank, data in enumerate(self._gather("summary for a simulated attacker", flatten, bytes)):
            if len(data) == 8 * (size * size + size + 2):
                curvature, linear, (squares, rows) = np.split(np.frombuffer(data), [size * size, -2])
                summaries[rank] = Summary(curvature.reshape(size, size), linear, float(squares), int(rows))
        colluders = tuple(sorted(conducts.keys() & summaries.keys()))
        own_colluders = [rank for rank in colluders if rank in self._tasks.data.ranks]
        if not own_colluders:
            return {}
        rehearsal = FitRehearsal(summaries, colluders, session.design)
        distinct = dict.fromkeys(conducts[rank] for rank in own_colluders)
        forgeries = {conduct: conduct.forge(rehearsal, self._tasks.config.seed) for conduct in distinct}
        forgers: dict[int, tuple[Gossip, Callable[[Summary], Summary]]] = {}
        for rank in own_colluders:
            forgery = forgeries[conducts[rank]][rank]
            forge = partial(falsify, forgery=forgery, mean=rehearsal.mean, noise=rehearsal.noise, design=session.design)
            forgers[rank] = (ByzantineGossip(session, conducts[rank], forgery), forge)
        return forgers

    def _may_share(self, rank: int) -> bool:
        return self._tasks.data.may_disclose(rank, self._task.dim // max(self._task.intercepts, 1))

    def _gather(self, topic: str, fact: Callable[[int], T], kind: type[T]) -> Sequence[T]:
        own = self._tasks.data.own
        return own.ask(topic, fact, kind) if own else [fact(rank) for rank in range(self._topology.size)]

    def _describe_design(self) -> Design:
        task = self._task
        rows = task._observations() if isinstance(task, Likelihood) else None
        assert rows is not None
        features = rows.x.shape[1]
        scores = task.dim // features - (rows.family == "categorical")
        random = self._find_random_features(features - bool(task.intercepts))
        has_levels = self._method.random.strip() != "0"
        dictionary = self._tasks.data.dictionary
        groups = dictionary.groups if dictionary else ()
        has_intercept = bool(task.intercepts)
        return Design(rows.family, features, scores, has_intercept, random, self._method.robust, has_levels, groups)

    def _find_random_features(self, count: int) -> tuple[int, ...] | None:
        """Return the features that the setting ``random`` names; a categorical column stands for all its levels."""
        text = self._method.random.strip()
        if not text:
            return None
        if text in ("0", "1"):
            return ()
        if self._tasks.config.features:
            raise ConfigError(f"random={text} names columns, and --features replaces them. Leave out one of the two.")
        names = self._tasks.data.pool.features or [f"x{feature}" for feature in range(count)]
        columns = [name.partition("=")[0] for name in names]
        features: set[int] = set()
        for name in [text] if text in names else map(str.strip, text.replace(",", "+").split("+")):
            matches = {feature for feature in range(count) if name in (names[feature], columns[feature])}
            if not matches and name != "1":
                raise unknown("column in random:", name, dict.fromkeys(columns))
            features |= matches
        return tuple(sorted(features))
