"""What a study measures at the end of a run, beside the metrics of the tasks: the figures of the run's report."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from dmtl.algorithms.wrappers._personalised.method import Personalised
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Algorithm, Task
from dmtl.experiment.plan import Plan
from dmtl.network.weights import couplings_of
from dmtl.results._model.class_scores import PROBABILISTIC_LOSSES, ClassScores, pool_calibration, score_classes
from dmtl.results.recorder import score_test_rows
from dmtl.tasks.hinge import HingeTask
from dmtl.tasks.rows import RowTask, weighted_sum

__all__ = ["AUC", "METRIC_SYNONYMS", "hash_graph", "measure_minority_share", "measure_ranks"]

AUC = "test_auc"
METRIC_SYNONYMS = {"auc": AUC, "log_loss": "test_loss", "calibration_error": "test_calibration_error"}
"""The stored name for each other name that the report of a run has."""


def measure_ranks(
    plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState], observed: Mapping[int, Mapping[str, Any]]
) -> dict[int, dict[str, float]]:
    """Return further metrics by rank, from the final states and from what ``recorder.observe`` has seen in them.

    A rank has an AUC if it predicts probabilities or margins, and its test rows have several classes. The calibration
    error, the consensus error, the disagreement and the trust belong to the whole run; each honest rank repeats them.
    """
    final = {}
    unpersonalised = {}
    for node, state in zip(nodes, states, strict=True):
        method = node.algorithm
        final[node.view.rank] = _score_model(plan, node.task, method, state.model)
        if isinstance(method, Personalised) and state.model.is_finished:
            unpersonalised[node.view.rank] = _score_model(plan, node.task, method.inner, state.model.inner)
    metrics: dict[int, dict[str, float]] = {rank: {} for rank in final}
    _add_class_scores(metrics, final, plan, "")
    _add_class_scores(metrics, unpersonalised, plan, "method_")
    has_messages = any(node.message_shape[0] for node in nodes)
    honest = [state for state in states if state.view.rank not in plan.byzantine]
    with np.errstate(all="ignore"):  # A model under attack may overflow.
        common = _measure_consensus(honest) | _measure_links(plan, observed if has_messages else {})
    for state in honest:
        metrics[state.view.rank] |= common
    return metrics


def _score_model(plan: Plan, task: Task, method: Algorithm[Any], state: Any) -> ClassScores | None:
    """Return the scores on the test rows. Of those of a support vector machine, only the AUC has a meaning."""
    if not (isinstance(task, HingeTask) and len(task.parts.test.y)):
        return score_test_rows(plan, task, method, state)
    test = task.parts.test
    models, shares = method.predictors(state)
    with np.errstate(all="ignore"):  # A model under attack may overflow.
        margins = weighted_sum(shares, [test.x @ model for model in models])
    if not np.isfinite(margins).all():
        return None
    quantiles = np.unique(margins, return_inverse=True)[1] / len(margins)
    return score_classes(np.column_stack([1 - quantiles, quantiles]), test.y > 0, test.weights)


def _add_class_scores(
    metrics: Mapping[int, dict[str, float]], scores: Mapping[int, ClassScores | None], plan: Plan, prefix: str
) -> None:
    parts = [own.calibration for rank, own in scores.items() if own and rank not in plan.byzantine]
    has_probabilities = (plan.config.task or {}).get("name") in PROBABILISTIC_LOSSES
    error = pool_calibration(parts).error if parts and has_probabilities else None
    for rank, own in scores.items():
        if own and own.auc is not None:
            metrics[rank][prefix + AUC] = own.auc
        if error is not None and rank not in plan.byzantine:
            metrics[rank][f"{prefix}test_calibration_error"] = error


def _measure_consensus(states: Sequence[NodeState]) -> dict[str, float]:
    """Return the root mean square distance of the models from their mean, if they have one size."""
    if len({state.x.shape for state in states}) != 1:
        return {}
    centre = sum(np.asarray(state.x, float) for state in states) / len(states)
    return {"consensus_error": float(np.sqrt(np.mean([np.sum((state.x - centre) ** 2) for state in states])))}


def _measure_links(plan: Plan, observed: Mapping[int, Mapping[str, Any]]) -> dict[str, float]:
    """Return the mean trust in honest and in Byzantine neighbours, and the distance between honest messages."""
    values: dict[str, list[float]] = {"trust_honest": [], "trust_byzantine": [], "disagreement": []}
    for rank, seen in observed.items():
        if rank in plan.byzantine or not len(seen.get("status", ())):
            continue
        sources = plan.topology.sources(rank)
        for source, trust in zip(sources, seen["trust"], strict=False):
            values["trust_byzantine" if source in plan.byzantine else "trust_honest"].append(trust)
        for source, age, distance in zip(sources, seen["age"], seen["distance"], strict=False):
            if source not in plan.byzantine and age >= 0 and distance is not None:
                values["disagreement"].append(np.square(distance))
    finite = {name: [value for value in np.array(own, float) if np.isfinite(value)] for name, own in values.items()}
    means = {name: float(np.mean(own)) for name, own in finite.items() if own}
    return {name: mean**0.5 if name == "disagreement" else mean for name, mean in means.items()}


def measure_minority_share(plan: Plan, nodes: Sequence[Node]) -> float | None:
    """Return the share of all test rows that lie outside the most frequent class; None unless targets are classes."""
    counts = Counter[int]()
    for node in nodes if plan.pool.classes else ():
        if isinstance(node.task, RowTask):
            targets = node.task.parts.test.y
            counts.update((targets.argmax(axis=1) if targets.ndim == 2 else targets > 0).tolist())
    return 1 - max(counts.values()) / counts.total() if counts else None


def hash_graph(plan: Plan) -> str:
    """Return a digest of the links of a run, of their weights, and of the rule by which they change."""
    links = plan.topology.mixing.links
    pairs = links.pairs.tolist()
    couplings = [*map(float, couplings_of(plan.topology.given, pairs))]
    return hashlib.sha256(repr((links.size, pairs, couplings, plan.config.time_varying)).encode()).hexdigest()[:16]
