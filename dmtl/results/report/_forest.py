"""The forest plot of a mixed model: its population effects, and those of each task."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from dmtl.core.errors import ResultsError
from dmtl.results._model.summary import Effect, FitSummary, TaskSummary
from dmtl.results.report.figures import COLOURS, RED, new_figure
from dmtl.results.report.formatting import shorten, significant
from dmtl.results.report.lettering import add_fallback_fonts, literal

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure, SubFigure

__all__ = ["can_draw_forest", "forest_plot"]

_BLUE = COLOURS[0]
_GREY = "#9aa0a6"
_WIDTH = 9.0
_MOST_EFFECTS = 25
_MOST_NAMED_TASKS = 60
_MOST_PANELS = 3
_COMMON_SCALE = 20
"""Effects share an axis while the largest is at most so many times the smallest."""
_VARYING = 0.25
"""An effect has a panel if its deviation between tasks is at least this share of its standard error."""


def can_draw_forest(summary: FitSummary) -> bool:
    """Return whether the data determine at least one population effect."""
    return any(effect.estimate is not None for effect in summary.effects)


def forest_plot(summary: FitSummary) -> Figure:
    """Draw the population effects and the tasks' own effects with their 95 % intervals.

    Parameters
    ----------
    summary : FitSummary
        What ``Trained.summary`` returns.

    Returns
    -------
    matplotlib.figure.Figure
        The plot; ``figure.savefig("forest.png")`` saves it. Tasks that do not fit the others are red.

    Raises
    ------
    ResultsError
        If the method has estimated no population effects.
    """
    if not can_draw_forest(summary):
        raise ResultsError(" ".join(["there are no population effects to draw.", *summary.notes]))
    indices = _choose_effects(summary)
    tasks = [task for task in summary.tasks if task.effects]
    heights = [1.0 + 0.3 * len(indices)]
    if len(tasks) > 1:
        heights.append(1.5 + 0.17 * len(tasks) if len(tasks) <= _MOST_NAMED_TASKS else 4.5)
    figure = new_figure(_WIDTH, sum(heights))
    parts = figure.subfigures(len(heights), 1, height_ratios=heights, squeeze=False)[:, 0]
    _draw_population(parts[0].add_subplot(), summary, indices)
    if len(tasks) > 1:
        _draw_tasks(parts[1], summary, tasks)
    return add_fallback_fonts(figure)


def _choose_effects(summary: FitSummary) -> list[int]:
    """Return the effects to draw: of many the clearest, and intercepts only if there is nothing else."""
    known = [index for index, effect in enumerate(summary.effects) if effect.estimate is not None]
    slopes = [index for index in known if not _is_intercept(summary.effects[index], summary)] or known

    def clarity(index: int) -> float:
        effect = summary.effects[index]
        return abs(effect.estimate or 0.0) / (effect.se or np.inf)

    return sorted(sorted(slopes, key=clarity, reverse=True)[:_MOST_EFFECTS])


def _is_intercept(effect: Effect, summary: FitSummary) -> bool:
    """Return whether an effect is named as the first, but for its class; a column may be named "intercept" too."""
    return effect.name.partition(" (")[0] == summary.effects[0].name.partition(" (")[0]


def _figures(effects: Sequence[Effect | None]) -> np.ndarray:
    """Return the rows of estimates, lower ends and upper ends, (3, k); NaN where one is unknown."""
    rows = [(effect.estimate, effect.low, effect.high) if effect else (None, None, None) for effect in effects]
    return np.array(rows, np.float64).reshape(-1, 3).T


def _draw_population(axes: Axes, summary: FitSummary, indices: Sequence[int]) -> None:
    effects = [summary.effects[index] for index in indices]
    figures = _figures(effects)
    fitting = [task for task in summary.tasks if task.effects and not task.flagged]
    own = [_figures([task.effects[index] for task in fitting])[0] for index in indices]
    certified = [effect.certified for effect in effects]
    wide = np.array([(one.low, one.high) if one else (np.nan, np.nan) for one in certified]).T
    extents = np.array([np.nanmax(np.abs([*figures[:, row], *values])) or 1.0 for row, values in enumerate(own)])
    common = extents.max() <= _COMMON_SCALE * extents.min()
    scales = np.ones(len(effects)) if common else extents
    estimates, lows, highs = figures / scales

    rows = np.arange(len(effects))
    for row, values in enumerate(own):
        opacity = float(np.clip(30 / max(len(values), 1), 0.08, 0.8))
        axes.plot(values / scales[row], np.full(len(values), row), "|", color=_GREY, alpha=opacity, markersize=11)
    axes.axvline(0, color="black", linewidth=0.8)
    axes.hlines(rows, lows, highs, color=_BLUE, linewidth=3.0, zorder=3)
    axes.hlines(rows, *wide / scales, color=_BLUE, linewidth=0.9, zorder=3)
    axes.plot(estimates, rows, "D", color=_BLUE, markersize=6, zorder=4)
    axes.set_yticks(rows, [literal(shorten(effect.name)) for effect in effects])
    axes.set_ylim(len(effects) - 0.4, -0.6)
    _strip_frame(axes)
    numbers = axes.secondary_yaxis("right")
    numbers.set_yticks(rows, [_describe(effect) for effect in effects])
    numbers.tick_params(length=0, labelsize=9)
    numbers.spines["right"].set_visible(False)
    if not common:
        axes.set_xticks([0], ["0"])
    own_scales = "" if common else "; each row has its own scale"
    byzantine = next((one.byzantine for one in certified if one), 0)
    thin = f"\nthin lines are certified: they hold with up to {byzantine:,} of the tasks wrong" if byzantine else ""
    axes.set_xlabel(literal(f"{summary.scale}{own_scales}; grey marks are single tasks") + thin, fontsize=9)
    slopes = sum(not _is_intercept(effect, summary) for effect in summary.effects if effect.estimate is not None)
    chosen = f", the {len(effects)} clearest of {slopes}" if slopes > len(effects) else ""
    axes.set_title(f"Population effects with 95 % intervals{chosen}", fontsize=11, loc="left")


def _describe(effect: Effect) -> str:
    interval = "" if effect.low is None else f"  [{significant(effect.low)}, {significant(effect.high)}]"
    return f"{significant(effect.estimate)}{interval}"


def _choose_panels(summary: FitSummary, tasks: Sequence[TaskSummary]) -> list[tuple[str, Effect, np.ndarray]]:
    """Return title, population effect and the tasks' figures of the level and of the effects that vary most."""
    deviations = summary.between.sd if summary.between else {}
    variation = {
        index: deviations.get(effect.name, 0.0) / effect.se
        for index, effect in enumerate(summary.effects)
        if effect.se and not (summary.level and _is_intercept(effect, summary))
    }
    ranking = sorted(variation, key=variation.__getitem__, reverse=True)
    chosen = [index for index in ranking if variation[index] >= _VARYING]
    panels = []
    if summary.level:
        panels.append(("level at a typical row", summary.level, _figures([task.level for task in tasks])))
    for index in chosen[: _MOST_PANELS - len(panels)] if chosen or panels else ranking[:1]:
        effect = summary.effects[index]
        title = effect.name if _is_intercept(effect, summary) else f"effect of {effect.name}"
        panels.append((title, effect, _figures([task.effects[index] for task in tasks])))
    return panels


def _draw_tasks(figure: SubFigure, summary: FitSummary, tasks: Sequence[TaskSummary]) -> None:
    from matplotlib.lines import Line2D
    from matplotlib.patches import Patch

    panels = _choose_panels(summary, tasks)
    if not panels:
        return
    named = len(tasks) <= _MOST_NAMED_TASKS
    flagged = np.array([bool(task.flagged) for task in tasks])
    all_axes = figure.subplots(1, len(panels), sharey=True, squeeze=False, gridspec_kw={"wspace": 0.08})[0]
    first_order = np.argsort(panels[0][2][0], kind="stable")
    for axes, (title, population, figures) in zip(all_axes, panels, strict=True):
        order = first_order if named else np.argsort(figures[0], kind="stable")
        _draw_panel(axes, population, figures[:, order], flagged[order], named)
        axes.set_title(literal(shorten(title, 36)), fontsize=10)

    axes = all_axes[0]
    if named:
        names = [literal(shorten(tasks[index].name), index) for index in first_order]
        axes.set_yticks(range(len(tasks)), names, fontsize=8.5)
        for label, is_flagged in zip(axes.get_yticklabels(), flagged[first_order], strict=True):
            label.set_color(RED if is_flagged else "black")
    else:
        axes.set_yticks([])
    axes.set_ylabel(literal(summary.task_column) if named else f"{len(tasks):,} tasks, sorted in each panel")
    handles = [
        Line2D([], [], color=_BLUE, marker="o", markersize=4, label="task with 95 % interval"),
        Patch(color=_GREY, alpha=0.35, label="population with 95 % interval"),
    ]
    if flagged.any():
        handles.append(Line2D([], [], color=RED, marker="o", markersize=4, label="does not fit the others"))
    figure.legend(handles=handles, loc="outside lower center", ncols=3, frameon=False, fontsize=9)


def _draw_panel(axes: Axes, population: Effect, figures: np.ndarray, flagged: np.ndarray, named: bool) -> None:
    """Draw a row for each task. A flagged task that lies far out is an arrow at the edge, to keep the others apart."""
    estimates, lows, highs = figures
    rows = np.arange(len(estimates))
    reference = _figures([population])[:, 0]
    usual = np.concatenate([figures[:, ~flagged | flagged.all()].ravel(), reference])
    least = np.nanmin(usual)
    most = np.nanmax(usual)
    span = (most - least) or abs(most) or 1.0
    near = estimates[(estimates >= least - span) & (estimates <= most + span)]
    left = near.min(initial=least) - 0.06 * span
    right = near.max(initial=most) + 0.06 * span

    if np.isfinite(reference).all():
        axes.axvspan(reference[1], reference[2], color=_GREY, alpha=0.35, linewidth=0)
        axes.axvline(reference[0], color="black", linewidth=0.8)
    for chosen, colour, clear in ((~flagged, _BLUE, named), (flagged, RED, True)):
        width = 1.3 if clear else 0.5
        axes.hlines(rows[chosen], lows[chosen], highs[chosen], color=colour, linewidth=width, alpha=1 if clear else 0.3)
        axes.plot(estimates[chosen], rows[chosen], "o", color=colour, markersize=4 if clear else 1.2)
    for outside, edge, marker in ((estimates < left, left, "<"), (estimates > right, right, ">")):
        axes.plot(np.full(outside.sum(), edge), rows[outside], marker, color=RED, clip_on=False, in_layout=False)
    axes.set_xlim(left, right)
    margin = max(0.7, 0.02 * len(rows))
    axes.set_ylim(-margin, len(rows) - 1 + margin)
    _strip_frame(axes)


def _strip_frame(axes: Axes) -> None:
    axes.spines[["top", "right", "left"]].set_visible(False)
    axes.tick_params(axis="y", length=0)
    axes.tick_params(axis="x", labelsize=9)
    axes.locator_params(axis="x", nbins=5)
