"""The figure of a run's graph, with the trust of each rank in its neighbours."""

from __future__ import annotations

from typing import TYPE_CHECKING

import networkx as nx
import numpy as np
from numpy.typing import NDArray

from dmtl.results.report.figures import RED, literal, new_figure
from dmtl.results.report.formatting import MANY_RANKS
from dmtl.results.report.layouts import layout
from dmtl.results.report.reader import RankRun, Run

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import Colormap
    from matplotlib.figure import Figure

__all__ = ["TRUST", "draw_trust", "trust_colours", "trust_map"]

Positions = dict[int, NDArray[np.float64]]
"""(2,) where each rank is drawn"""

TRUST = "trust of the receiver in the sender"
"""label of the colour bar"""
MOST_NAMES = 60
"""ranks up to which nodes have names"""
_FEW = 12
"""Up to so many ranks a random or given graph is drawn on a circle, where no link crosses a rank or its name."""
UNJUDGED = "#bbbbbb"
_FAINT = 0.3
"""The opacity of the other links in a run that has links from Byzantine ranks."""


def trust_colours(unjudged: str = UNJUDGED) -> Colormap:
    """Return the colours of all figures of trust, from pale yellow for 0 to dark for 1."""
    from matplotlib import colormaps

    return colormaps["viridis_r"].with_extremes(bad=unjudged)


def trust_map(run: Run, title: str) -> Figure:
    """Return the graph; each arrow has the colour of the receiver's trust in the sender at the last evaluation."""
    growth = float(np.clip(run.size / MANY_RANKS, 1, 2.5)) ** 0.5  # Each rank keeps its area, up to a page's width.
    figure = new_figure(4.4, 4.0) if run.size <= _FEW else new_figure(6.4 * growth, 5.4 * growth)
    axes = figure.add_subplot()
    _add_legend(figure, axes, run, draw_trust(axes, run, title))
    return figure


def draw_trust(axes: Axes, run: Run, title: str, scale: float = 1.0) -> ScalarMappable:
    """Draw the graph of ``trust_map`` into some axes, with ranks of that ``scale``, and return its colour scale."""
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import Normalize

    axes.set_axis_off()
    axes.set_aspect("equal")
    axes.margins(0.22 if run.size <= _FEW else 0.1)
    axes.set_title(literal(title), fontsize=11)
    positions = _layout(run)
    size = scale**2 * float(np.clip(4400 / run.size, 25, 220))
    colours = ScalarMappable(Normalize(0, 1), trust_colours())
    for rank in run.ranks:
        _draw_arrows(axes, run, rank, positions, (size, colours))
    for number in range(run.size):
        _draw_node(axes, run, number, positions[number], size, scale)
    return colours


def _layout(run: Run) -> Positions:
    """Return the layout of ``dmtl topology``; a spring layout if config.toml is missing."""
    graph = nx.Graph()
    graph.add_nodes_from(range(run.size))
    graph.add_edges_from((source, rank.rank) for rank in run.ranks for source in rank.sources)
    spec = dict(run.config.get("topology", {"name": "unknown"}))
    is_small_random = run.size <= _FEW and spec["name"] in ("random-regular", "erdos-renyi", "graph")
    return dict(enumerate(layout(graph, {"name": "ring"} if is_small_random else spec)))


def _draw_arrows(axes: Axes, run: Run, rank: RankRun, positions: Positions, look: tuple[float, ScalarMappable]) -> None:
    """Draw the in-links of one rank, curved so that the two directions of a link do not overlap."""
    from matplotlib.patches import FancyArrowPatch

    size, colours = look
    many = run.size > MOST_NAMES
    byzantine = rank.rank in run.byzantine
    for source, trust in zip(rank.sources, rank.trust.tolist(), strict=True):
        unjudged = np.isnan(trust)
        is_attack = source in run.byzantine and not byzantine
        width = 2.6 if is_attack else 0.9
        arrow = FancyArrowPatch(
            (positions[source][0], positions[source][1]),
            (positions[rank.rank][0], positions[rank.rank][1]),
            connectionstyle="arc3,rad=0.08",
            arrowstyle="-|>",
            mutation_scale=5 if many else 12 if is_attack else 8,
            alpha=_FAINT if run.byzantine and not is_attack else 1.0,
            linewidth=0.4 if many or byzantine else width,
            color=UNJUDGED if unjudged else colours.to_rgba(np.array([trust]))[0],
            shrinkA=size**0.5 / 2,
            shrinkB=size**0.5 / 2 + 1,
            # Links from Byzantine ranks are on top, and then those with little trust.
            zorder=2.5 if is_attack else 1 if unjudged or byzantine else 2 - trust / 2,
        )
        axes.add_patch(arrow)


def _draw_node(axes: Axes, run: Run, number: int, at: NDArray[np.float64], size: float, scale: float) -> None:
    known = next((rank for rank in run.ranks if rank.rank == number), None)
    label, marker, colour = ("Byzantine", "s", RED) if number in run.byzantine else ("honest", "o", "#1d3557")
    if not known:
        label = "no file"
        colour = "#999999"
    x = float(at[0])
    y = float(at[1])
    axes.scatter([x], [y], s=size, marker=marker, color=colour, edgecolors="white", zorder=3, label=label)
    if run.size > MOST_NAMES:
        return
    name = literal(known.label.removeprefix("rank "), number) if known else str(number)
    font = 9 * scale
    if len(name) <= 3 and size > 120 * scale**2:
        axes.text(x, y, name, color="white", ha="center", va="center_baseline", size=font, weight="bold", zorder=4)
    else:
        side = 1 if y > 0 else -1  # Names point away from the middle, where the links are.
        offset = (2.4 * len(name) * x, side * (size**0.5 / 2 + 6))
        axes.annotate(name, (x, y), offset, textcoords="offset points", ha="center", va="center", size=font, zorder=4)


def _add_legend(figure: Figure, axes: Axes, run: Run, colours: ScalarMappable) -> None:
    handles = dict(zip(*reversed(axes.get_legend_handles_labels()), strict=True))
    figure.legend(handles.values(), handles.keys(), loc="outside lower center", ncols=3, frameon=False, markerscale=0.6)
    if any(rank.communicates for rank in run.ranks):
        figure.colorbar(colours, ax=axes, shrink=0.7, label=TRUST)
    else:
        axes.annotate("no messages", (0, 0), xycoords="axes fraction", color="#555555")
