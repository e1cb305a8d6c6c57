"""The bars of confidence intervals, which always end within their panel."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal

import numpy as np
from numpy.typing import ArrayLike

if TYPE_CHECKING:
    from matplotlib.axes import Axes

Direction = Literal["x", "y"]
_BAR_STYLE: dict[str, Any] = {"linewidth": 0.8, "alpha": 0.45, "zorder": 1.5, "gid": "interval"}
"""An interval lies pale behind its mean."""
_MAX_GROWTH = 4.5
"""The most that one end of an axis moves for a bar, in lengths of the axis. Then the means keep a tenth of it."""
_MARGIN = 0.03


def draw_bars(
    axes: Axes, positions: ArrayLike, means: ArrayLike, spreads: ArrayLike, colour: Any, direction: Direction = "y"
) -> None:
    """Draw a bar from ``means - spreads`` to ``means + spreads`` at each position. ``fit_bars`` must follow."""
    draw = axes.vlines if direction == "y" else axes.hlines
    draw(positions, np.subtract(means, spreads), np.add(means, spreads), colour, **_BAR_STYLE)


def fit_bars(axes: Axes, bounds: tuple[float, float], direction: Direction = "y") -> None:
    """Lengthen an axis that is scaled to the means until it holds the bars, also those of panels that share it.

    Bars are cut at the ``bounds`` of the metric. One that would still squeeze the means, as those of two seeds do, or
    that passes zero on a logarithmic axis, ends in an arrowhead instead.
    """
    index = "xy".index(direction)
    axis = axes.xaxis if direction == "x" else axes.yaxis
    panels = (axes.get_shared_x_axes() if direction == "x" else axes.get_shared_y_axes()).get_siblings(axes)
    collections: list[Any] = [bars for panel in panels for bars in panel.collections if bars.get_gid() == "interval"]
    if not collections:
        return
    scale = axis.get_transform()
    limits = np.array(axis.get_view_interval())
    low, high = scale.transform(limits)
    reach = _MAX_GROWTH * (high - low)
    ends = np.clip([end[index] for bars in collections for segment in bars.get_segments() for end in segment], *bounds)
    places = scale.transform(ends)
    places = places[(places >= low - reach) & (places <= high + reach)]
    margin = _MARGIN * (places.max(initial=high) - places.min(initial=low))
    widened = scale.inverted().transform([(places - margin).min(initial=low), (places + margin).max(initial=high)])
    limits = np.array([min(limits[0], max(widened[0], bounds[0])), max(limits[1], min(widened[1], bounds[1]))])
    axes.set(**{f"{direction}lim": limits})
    low, high = scale.transform(limits)
    tips = scale.inverted().transform(np.array([low, high]) + _MARGIN / 2 * (high - low) * np.array([1, -1]))
    for bars in collections:
        bars.set_gid(None)
        bars.set_segments([_cut_bar(bars, segment, index, bounds, limits, tips) for segment in bars.get_segments()])


def _cut_bar(bars: Any, segment: Any, index: int, bounds: tuple[float, float], limits: Any, tips: Any) -> Any:
    """Return the two ends of a bar within the ``limits``, and draw an arrowhead at the tip of each that lies beyond."""
    if len(segment) < 2:  # Its mean or its interval is unknown.
        return np.empty((0, 2))
    segment = np.array(segment)
    segment[:, index] = np.clip(segment[:, index], *bounds)
    is_cut = segment[0, index] < limits[0], segment[1, index] > limits[1]
    for side in np.flatnonzero(is_cut):
        segment[side, index] = tips[side]
        marker = ("<>", "v^")[index][side]
        bars.axes.scatter(*segment[side], s=7, marker=marker, color=bars.get_color(), linewidths=0, zorder=1.5)
    return segment
