"""Learning alone in a run: the defaults of ``local`` for networks, and the baseline that linear tasks record."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

import numpy as np

from dmtl.algorithms.coupled.local import Local
from dmtl.core._decision import list_changes
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.node import Node
from dmtl.core.random import Purpose, stream
from dmtl.experiment._checked_run import Plan, datasets_of, tasks_of
from dmtl.experiment._defence._neural_screen import NETWORK_LOSSES
from dmtl.experiment._planner.draft import Draft
from dmtl.experiment.builder import Builder
from dmtl.experiment.config import true_format
from dmtl.formats.table import FIRST_FORMAT_WITH_ONE_BASELINE
from dmtl.tasks.least_squares import LeastSquaresTask
from dmtl.tasks.linear import LinearTask

__all__ = ["NETWORK_LOSSES", "plan_local", "score_alone"]

_SAMPLED_RANKS = 100
_BATCHED_NUMBERS = 500_000
"""Least squares is fitted in batches, for as many more ranks as have this many numbers in their Gram matrices."""


def plan_local(local: Local, draft: Draft) -> Plan:
    """Return the plan of ``local``. Without settings it takes the steps of 'median-pull' on a network."""
    loss = (draft.config.task or {}).get("name")
    is_network = loss in NETWORK_LOSSES
    if local.best and (draft.config.stream or is_network or loss == "hinge"):
        raise CompatibilityError("'local' has best=true, which is not for streams, networks or hinge. Leave it out.")
    if is_network and local == Local() and not draft.config.stream:
        from dmtl.algorithms._median_pull.method import MedianPull  # Only networks need that package.

        method = Local(steps=MedianPull().steps, optimizer="adam")
        changes = list_changes(local, method, "'local' trains a neural network as 'median-pull' does.")
        return draft._replace(settings=draft.settings.record(changes)).assemble(method)
    config = draft.config
    if local.best and config.byzantine and true_format(config) >= FIRST_FORMAT_WITH_ONE_BASELINE:
        is_open = draft.settings.find_stated("truthful_scales") is None
        if is_open and any(group.attack for group in config.byzantine):
            settings = draft.settings.decide("truthful_scales", True, "no attacker may distort learning alone.")
            return draft._replace(settings=settings).assemble(local)
    return draft.assemble(local)


def score_alone(plan: Plan, nodes: Sequence[Node]) -> dict[int, Mapping[str, float]]:
    """Return the test metrics of the baseline for these nodes, if they are linear. It makes no collective call.

    These are the metrics of ``local:best=true``, whatever the method of the run; see ``Datasets.prepare_baseline``.
    Many ranks are represented by a random sample, which does not depend on how they are divided among processes.
    """
    config = plan.config
    tasks = {node.view.rank: node.task for node in nodes if isinstance(node.task, LinearTask)}
    if not tasks or plan.method._sharing is Sharing.NOTHING:
        return {}
    run_data = datasets_of(plan, final=True)
    data = run_data.prepare_baseline()
    if not (data and data.has_scale):
        return {}
    from dmtl.algorithms._alone import fit_once  # Other runs need not load it.

    first = nodes[0].task
    count = _SAMPLED_RANKS + isinstance(first, LeastSquaresTask) * _BATCHED_NUMBERS // first.dim**2
    honest = np.setdiff1d(np.arange(plan.topology.size), [*plan.byzantine], assume_unique=True)  # Loads no numpy.ma.
    sample = stream(config.seed, Purpose.INIT, plan.topology.size).permutation(honest)[:count].tolist()
    tested = {rank: tasks[rank] for rank in sample if rank in tasks and len(tasks[rank].parts.test.y)}
    scores: dict[int, Mapping[str, float]] = {}
    with suppress(ConfigError, np.linalg.LinAlgError), np.errstate(all="ignore"):  # The run can do without a baseline.
        known_fits = tasks_of(plan).cache.local_fits
        if data is not run_data:
            builder = Builder(tuned=False)
            builder.ranks = sorted(tested)
            tested = {rank: builder.task(data, plan.task, rank) for rank in builder.ranks}
            known_fits = {}
        for rank, fit in zip(tested, fit_once([*tested.values()], known_fits), strict=True):
            metrics = tested[rank].evaluate(fit.model)
            scores[rank] = {name: value for name, value in metrics.items() if name.startswith("test_")}
    return scores
