"""How far the networks of a run have followed their neighbours, in words."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from statistics import fmean
from typing import Any

from dmtl.algorithms._median_pull.record import NEGLIGIBLE, Obstacle
from dmtl.core.node import Node, NodeState

__all__ = ["FOLLOWING_METRICS", "collect_following", "describe_following"]

FOLLOWING_METRICS = ("followed", "obstacle", "doubted")


def describe_following(ranks: Iterable[Callable[[str], Any]], own_rank: int | None = None) -> tuple[str, str]:
    """Return a clause and a warning, which may be empty. Each of the honest ``ranks`` looks up its last metrics.

    A training loop knows only its ``own_rank``, and gets that named instead of counts.
    """
    reasons = {
        Obstacle.UNHEARD: "no message arrived",
        Obstacle.UNRELATED: "the neighbours learn something else, or more slowly",
        Obstacle.IRREGULAR: "the neighbours' models jump or copy",
        Obstacle.REFUTED: "the neighbours' models became worse on the rank's rows",
        Obstacle.UNCONFIRMED: "held-out rows showed no gain",
        Obstacle.NO_ROWS: "no rows were held out to show a gain",
    }
    reports = [[look_up(name) for name in FOLLOWING_METRICS] for look_up in ranks]
    reports = [each for each in reports if all(isinstance(value, int | float) for value in each) and each[1] in reasons]
    if not reports:
        return "", ""
    shares = [share for share, _, _ in reports if share >= NEGLIGIBLE]
    obstacles = Counter(obstacle for share, obstacle, _ in reports if share < NEGLIGIBLE).most_common()
    doubting = sum(doubted > 0 for _, _, doubted in reports)
    weight = f", with a mean weight of {fmean(shares):.2f}" if shares else ""
    if own_rank is None:
        where = f"{doubting} of {len(reports)} ranks"
        clauses = [f"{len(shares)} of {len(reports)} ranks followed their neighbours{weight}"]
        clauses += [f"{count} stayed alone because {reasons[obstacle]}" for obstacle, count in obstacles]
    else:
        where = f"rank {own_rank}"
        clauses = [f"{where} followed its neighbours{weight}"] if shares else []
        clauses += [f"{where} stayed alone because {reasons[obstacle]}" for obstacle, _ in obstacles]
    warning = (
        f"at {where}, most neighbours' models copied the rank's own or became worse on its rows. They may overfit, "
        f"or be Byzantine. Compare with learning alone; auto:trust_majority=false limits the harm."
    )
    return "; ".join(clauses), warning if doubting else ""


def collect_following(
    nodes: Sequence[Node], states: Sequence[NodeState], byzantine: Container[int]
) -> list[dict[str, float]]:
    """Return what ``describe_following`` needs of each honest rank; nothing for methods that do not report it."""
    reports = []
    for node, state in zip(nodes, states, strict=True):
        if state.view.rank not in byzantine:
            metrics = node.algorithm.metrics(state.model, state.view)
            if not metrics.keys() >= set(FOLLOWING_METRICS):
                break
            reports.append({name: float(metrics[name]) for name in FOLLOWING_METRICS})
    return reports
