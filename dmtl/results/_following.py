"""How far the networks of a run have followed their neighbours, in words."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from statistics import fmean
from typing import Any

from dmtl.algorithms._auto.networks._pull_checks import NEGLIGIBLE, Obstacle

__all__ = ["describe_following"]


def describe_following(ranks: Iterable[Callable[[str], Any]]) -> tuple[str, str]:
    """Return a clause and a warning, which may be empty. Each of the honest ``ranks`` looks up its last metrics."""
    reasons = {
        Obstacle.UNHEARD: "no message arrived",
        Obstacle.UNRELATED: "the neighbours learn something else, or more slowly",
        Obstacle.IRREGULAR: "the neighbours' models jump or copy",
        Obstacle.REFUTED: "the neighbours' models became worse on the rank's rows",
        Obstacle.UNCONFIRMED: "held-out rows showed no gain",
        Obstacle.NO_ROWS: "no rows were held out to show a gain",
    }
    reports = [[look_up(name) for name in ("followed", "obstacle", "refuted")] for look_up in ranks]
    reports = [each for each in reports if all(isinstance(value, int | float) for value in each) and each[1] in reasons]
    if not reports:
        return "", ""
    shares = [share for share, _, _ in reports if share >= NEGLIGIBLE]
    text = f"{len(shares)} of {len(reports)} ranks followed their neighbours"
    text += f", with a mean weight of {fmean(shares):.2f}" if shares else ""
    for obstacle, count in Counter(obstacle for share, obstacle, _ in reports if share < NEGLIGIBLE).most_common():
        text += f"; {count} stayed alone because {reasons[obstacle]}"
    misled = sum(share >= NEGLIGIBLE and refuted > 0.5 for share, _, refuted in reports)
    warning = (
        f"at {misled} of {len(reports)} ranks, most neighbours' models became worse on the rank's rows after it had "
        f"followed them. If a majority may be Byzantine, use auto:trust_majority=false."
    )
    return text, warning if misled else ""
