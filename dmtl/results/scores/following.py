"""Describes how far the neural network of each rank has followed the models of its neighbours.

A rank *follows* its neighbours if it moves its model towards theirs. It reports the weight that it gave them
('followed'), the reason for giving none ('obstacle'), whether most of them looked unreliable ('doubted'), and the
number of rounds in which unrelated neighbours abstained ('cluster_rounds'), which earlier releases did not store.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from statistics import fmean
from typing import Any

from dmtl.core.node import Node, NodeState

FOLLOWING_METRICS = ("followed", "obstacle", "doubted", "cluster_rounds")


def describe_following(
    metric_getters: Iterable[Callable[[str], Any]], own_rank: int | None = None, is_attacked: bool = False
) -> tuple[str, str]:
    """Return a clause on how many ranks followed their neighbours, and a warning; either may be empty.

    Each item of ``metric_getters`` is a function that returns one of the last metrics of an honest rank by name. A
    user's training loop knows only its ``own_rank``, so the text then names that rank instead of counting ranks.
    """
    getters = list(metric_getters)
    if all(get_metric("obstacle") is None for get_metric in getters):
        return "", ""
    from dmtl.algorithms.auto.median_pull.record import NEGLIGIBLE_SHARE, Obstacle  # Other methods need not load it.

    reasons = {
        Obstacle.UNHEARD: "no message arrived",
        Obstacle.UNRELATED: "the neighbours learn something else, or more slowly",
        Obstacle.IRREGULAR: "the neighbours' models jump or copy",
        Obstacle.REFUTED: "the neighbours' models became worse on the rank's rows",
        Obstacle.UNCONFIRMED: "held-out rows showed no gain",
        Obstacle.NO_ROWS: "no rows were held out to show a gain",
        Obstacle.OUTVOTED: "unrelated neighbours outvoted the related ones",
        Obstacle.DELAYED: "a rank follows a cluster only after ten rounds",
        Obstacle.DISSIMILAR: "the related neighbours' models predict the rank's rows worse than its own",
        Obstacle.RECEDED: "the related neighbours' models kept their distance, as altered copies do",
    }
    if is_attacked:  # A rank cannot tell attackers from neighbours with other tasks.
        reasons |= dict.fromkeys((Obstacle.UNRELATED, Obstacle.OUTVOTED), "")
    reports = [[get_metric(name) for name in FOLLOWING_METRICS[:3]] for get_metric in getters]
    reports = [
        report for report in reports if all(isinstance(value, int | float) for value in report) and report[1] in reasons
    ]
    if not reports:
        return "", ""
    shares = [share for share, _, _ in reports if share >= NEGLIGIBLE_SHARE]
    reason_counts = Counter(reasons[obstacle] for share, obstacle, _ in reports if share < NEGLIGIBLE_SHARE)
    suspicious_count = sum(suspects_majority > 0 for _, _, suspects_majority in reports)
    weight_text = f", with a mean weight of {fmean(shares):.2f}" if shares else ""
    if own_rank is None:
        subject = f"{suspicious_count} of {len(reports)} ranks"
        clauses = [f"{len(shares)} of {len(reports)} ranks followed their neighbours{weight_text}"]
        clauses += [
            f"{count} stayed alone{reason and ' because '}{reason}" for reason, count in reason_counts.most_common()
        ]
    else:
        subject = f"rank {own_rank}"
        clauses = [f"{subject} followed its neighbours{weight_text}"] if shares else []
        clauses += [f"{subject} stayed alone because {reason}" for reason in reason_counts]
    cluster_rounds = [get_metric("cluster_rounds") for get_metric in getters]
    if cluster_count := sum(isinstance(rounds, int | float) and rounds > 0 for rounds in cluster_rounds):
        voter = f"{cluster_count}" if own_rank is None else "it"
        clauses.append(
            f"{voter} left out unrelated neighbours; such a cluster needs only two members, and withstands a Byzantine "
            "quarter: one attacker among six neighbours"
        )
    warning = (
        f"at {subject}, most neighbours' models copied the rank's own or became worse on its rows. They may overfit, "
        f"or be Byzantine. Compare with learning alone; auto:trust_majority=false limits the harm."
    )
    return "; ".join(clauses), warning if suspicious_count else ""


def collect_following_metrics(
    nodes: Sequence[Node], states: Sequence[NodeState], byzantine: Container[int]
) -> list[dict[str, float]]:
    """Return the ``FOLLOWING_METRICS`` of each honest rank, or an empty list if the method does not report them."""
    reports = []
    for node, state in zip(nodes, states, strict=True):
        if state.view.rank not in byzantine:
            metrics = node.algorithm.metrics(state.model, state.view)
            if not metrics.keys() >= set(FOLLOWING_METRICS):
                break
            reports.append({name: float(metrics[name]) for name in FOLLOWING_METRICS})
    return reports
