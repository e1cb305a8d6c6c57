"""The figure of trust over time: a row per link, honest and Byzantine neighbours in separate panels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.results.report.figures import literal, new_figure
from dmtl.results.report.reader import Run
from dmtl.results.report.trust_map import TRUST, trust_colours

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

__all__ = ["LinkHistory", "histories", "name_tick", "trust_history", "trust_varies"]

MOST_NAMES = 40
"""links up to which each one has a name"""
MOST_ROWS = 240
"""rows that can still be told apart; of more links, those with similar trust share one"""
_EQUAL_TRUST = 0.05
"""difference in trust that is not worth a figure"""

Trust = NDArray[np.float64]
"""(links, rounds); NaN where no message was judged"""


class LinkHistory(NamedTuple):
    """The trust of honest ranks in some of their neighbours, by round."""

    links: list[tuple[int, int]]
    """(source, target) of each"""
    trust: Trust


def trust_varies(run: Run) -> bool:
    """Return whether some links were trusted clearly less than others, on average or at the end.

    The trust of a mixed model is the weight of each task, which its table of tasks has. It counts only under attack.
    """
    if run.algorithm == "mixed-model" and not run.byzantine:
        return False
    judges = [rank for rank in run.honest if rank.communicates and "trust" in rank.table]
    means = []
    for rank in judges:
        trust = rank.table["trust"][rank.table["round"] > 0]
        means.append(np.nanmean(trust[:, np.isfinite(trust).any(axis=0)], axis=0) if len(trust) else np.zeros(0))
    for parts in (means, [rank.trust for rank in judges]):
        values = np.concatenate([np.zeros(0), *parts])
        values = values[np.isfinite(values)]
        if len(values) and np.ptp(values) > _EQUAL_TRUST:
            return True
    return False


def histories(run: Run) -> tuple[list[int], LinkHistory, LinkHistory]:
    """Return the evaluated rounds, and the trust in honest and in Byzantine neighbours."""
    judges = [rank for rank in run.honest if rank.communicates and "trust" in rank.table]
    rounds = sorted({int(number) for rank in judges for number in rank.table["round"] if number > 0})
    column_of = {number: column for column, number in enumerate(rounds)}
    links: dict[bool, list[tuple[int, int]]] = {False: [], True: []}
    trust: dict[bool, list[NDArray[np.float64]]] = {False: [], True: []}
    for rank in judges:
        columns = [column_of.get(int(number), -1) for number in rank.table["round"]]
        known = [(column, row) for row, column in enumerate(columns) if column >= 0]
        for position, source in enumerate(rank.sources):
            history = np.full(len(rounds), np.nan)
            for column, row in known:
                history[column] = rank.table["trust"][row, position]
            byzantine = source in run.byzantine
            links[byzantine].append((source, rank.rank))
            trust[byzantine].append(history)
    honest, byzantine_ones = (
        LinkHistory(links[kind], np.array(trust[kind]).reshape(len(trust[kind]), len(rounds))) for kind in (False, True)
    )
    return rounds, honest, byzantine_ones


def trust_history(run: Run, title: str) -> Figure | None:
    """Return the figure, rounds from left to right; None if no message was judged."""
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import Normalize

    rounds, *kinds = histories(run)
    parts = [(name, kind) for name, kind in zip(("honest", "Byzantine"), kinds, strict=True) if kind.trust.size]
    if not parts:
        return None
    heights = [float(np.clip(len(kind.links), 4, MOST_NAMES)) for _, kind in parts]
    figure = new_figure(6.4, min(12.0, 1.4 + 0.19 * sum(heights)))
    figure.suptitle(literal(title), fontsize=11)
    panels = np.atleast_1d(figure.subplots(len(parts), 1, sharex=True, height_ratios=heights))
    for axes, (name, kind) in zip(panels, parts, strict=True):
        _draw_panel(axes, rounds, kind, name, partial(name_tick, run))
    panels[-1].set_xlabel("round")
    figure.colorbar(ScalarMappable(Normalize(0, 1), trust_colours()), ax=list(panels), label=TRUST)
    return figure


def name_tick(run: Run, number: int) -> str:
    """Return the name of a rank's task for an axis, or its number if that name is long, shared or unknown."""
    labels = {rank.rank: rank.label.removeprefix("rank ") for rank in run.ranks}
    label = labels.get(number, "")
    return literal(label, number) if 0 < len(label) <= 20 and [*labels.values()].count(label) == 1 else str(number)


def _draw_panel(
    axes: Axes, rounds: Sequence[int], kind: LinkHistory, name: str, name_rank: Callable[[int], str] = str
) -> None:
    """Draw the links of one kind of neighbours, the first on top."""
    count = len(kind.links)
    shown = kind.trust
    if count > MOST_ROWS:
        shown = _group_links(shown)
    drawn = np.ma.masked_invalid(shown)
    axes.pcolormesh(_edges(rounds), np.arange(len(drawn) + 1), drawn, cmap=trust_colours(), vmin=0, vmax=1)
    axes.invert_yaxis()
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)
    if count <= MOST_NAMES:
        names = [f"{name_rank(source)} \u2192 {name_rank(target)}" for source, target in kind.links]
        axes.set_yticks(np.arange(count) + 0.5, names, fontsize=7)
        axes.set_title(f"{name} senders", fontsize=9, loc="left")
        return
    axes.set_yticks([])
    more = f", grouped into {len(shown)} rows by mean trust" if count > MOST_ROWS else ""
    axes.set_title(f"{name} senders: {count} links{more}", fontsize=9, loc="left")


def _group_links(trust: Trust) -> Trust:
    """Return means over links with similar mean trust, the least trusted first; (MOST_ROWS, rounds)."""
    known = np.isfinite(trust)
    total = np.where(known, trust, 0.0)
    order = np.argsort(total.sum(axis=1) / np.maximum(known.sum(axis=1), 1), kind="stable")
    groups = np.array_split(order, MOST_ROWS)
    count = np.array([known[group].sum(axis=0) for group in groups])
    summed = np.array([total[group].sum(axis=0) for group in groups])
    mean: Trust = np.divide(summed, count, out=np.full(summed.shape, np.nan), where=count > 0)
    return mean


def _edges(rounds: Sequence[int]) -> NDArray[np.float64]:
    """Return the borders between the columns of evaluations: halfway between two rounds."""
    at = np.array(rounds, dtype=np.float64)
    half = np.diff(at) / 2 if len(at) > 1 else np.array([0.5])
    return np.concatenate(([at[0] - half[0]], at[:-1] + half[: len(at) - 1], [at[-1] + half[-1]]))
