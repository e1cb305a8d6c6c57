"""Figures of errors and of learning curves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dmtl.results._sampled_rows import describe_samples
from dmtl.results.report._canvas import ALONE_LINE, add_legend, choose_scale, new_figure, png, style_axes
from dmtl.results.report.formatting import name_metric
from dmtl.results.report.lettering import literal
from dmtl.results.report.summary import Outcome, RunReport, align_tasks, mean

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

__all__ = [
    "BASELINE",
    "CEILING",
    "COLOURS",
    "MOST_BARS",
    "RED",
    "STYLES",
    "choose_scale",
    "curves",
    "errors",
    "literal",
    "metric_text",
    "new_figure",
    "png",
    "run_colour",
    "streams",
    "style_axes",
]

COLOURS = ("#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00", "#8c6d1f", "#777777")
"""the palette of Okabe and Ito for colour-blind readers; black is for the local baseline"""
STYLES = ("-", "--", "-.", ":")
RED = "#c1121f"
MOST_BARS = 24
"""ranks above which errors are drawn as distributions and not as bars"""
CEILING = 1e12
"""larger values are not drawn: a diverged run would hide all others, and matplotlib fails on numbers near infinity"""
BASELINE = "local baseline"


def errors(summaries: Sequence[RunReport]) -> Figure:
    """Return test errors by rank, a bar per run and a black line for the baseline; distributions for many ranks."""
    ranks = max(len(summary.outcomes) for summary in summaries)
    many = ranks > MOST_BARS
    figure = new_figure(8 if many else min(16.0, max(6.5, 2 + 0.2 * ranks * len(summaries))), 4.2)
    axes = figure.add_subplot()
    style_axes(axes)
    (_draw_distribution if many else _draw_bars)(axes, align_tasks(summaries))
    add_legend(figure)
    return figure


def curves(summaries: Sequence[RunReport]) -> Figure:
    """Return training loss, test error and disagreement of the honest ranks by round."""
    titles = {"loss": "training loss", "error": _metric(summaries), "disagreement": "disagreement of neighbours"}
    keys = [key for key in titles if any(np.isfinite(getattr(one.series, key)).any() for one in summaries)] or ["loss"]
    figure = new_figure(1.5 + 3.5 * len(keys), 3.9)
    parts = figure.subplots(1, len(keys), squeeze=False)[0]
    for axes, key in zip(parts, keys, strict=True):
        style_axes(axes)
        for number, summary in enumerate(summaries):
            values = _drawable(getattr(summary.series, key))
            axes.plot(summary.series.rounds, values, label=literal(summary.name), **_style_line(summaries, number))
        levels = {round(level, 9) for one in summaries if (level := _average_recorded_baseline(summaries, one))}
        for level in sorted(levels) if key == "error" else ():
            axes.axhline(level, **ALONE_LINE)
        choose_scale(axes)
        axes.set_title(titles[key], fontsize=10)
        axes.set_xlabel("round")
    if samples := describe_samples(size for summary in summaries for size in summary.series.sampled_rows):
        figure.suptitle(samples, fontsize=9)
    add_legend(figure)
    return figure


def run_colour(summaries: Sequence[RunReport], number: int) -> str:
    """Return the colour of a run in all figures."""
    return "black" if _is_baseline(summaries, summaries[number]) else COLOURS[number % len(COLOURS)]


def _style_line(summaries: Sequence[RunReport], number: int) -> dict[str, Any]:
    return {"color": run_colour(summaries, number), "linestyle": STYLES[number % len(STYLES)], "linewidth": 1.8}


def _is_baseline(summaries: Sequence[RunReport], one: RunReport) -> bool:
    return any(summary.baseline == one.name for summary in summaries)


def _metric(summaries: Sequence[RunReport]) -> str:
    return metric_text(", ".join(dict.fromkeys(summary.metric for summary in summaries)))


def metric_text(metric: str) -> str:
    """Return the name of a metric for an axis."""
    return name_metric(metric) or "test error"


def _draw_bars(axes: Axes, summaries: Sequence[RunReport]) -> None:
    outcomes = [outcome for summary in reversed(summaries) for outcome in summary.outcomes]
    names = {outcome.rank: literal(outcome.label.removeprefix("rank "), outcome.rank) for outcome in outcomes}
    x_of = {rank: float(number) for number, rank in enumerate(sorted(names))}
    drawn = [number for number, summary in enumerate(summaries) if not _is_baseline(summaries, summary)]
    width = 0.8 / max(1, len(drawn))
    for summary in summaries:
        if _is_baseline(summaries, summary):
            _draw_baseline(axes, _drawable_errors(summary.outcomes), x_of, 0.88)
    for position, number in enumerate(drawn):
        shift = (position - (len(drawn) - 1) / 2) * width
        at = {rank: x + shift for rank, x in x_of.items()}
        _draw_run_bars(axes, summaries[number], run_colour(summaries, number), width * 0.92, at)
        if recorded := _list_recorded_baseline(summaries, summaries[number]):
            _draw_baseline(axes, recorded, at, width)
    axes.set_xticks(list(x_of.values()), [names[rank] for rank in x_of])
    axes.set_xlim(-0.6, len(x_of) - 0.4)
    if max(map(len, names.values())) > 4:
        axes.tick_params(axis="x", rotation=40)
    axes.set_xlabel("task (one per rank)")
    axes.set_ylabel(f"{_metric(summaries)}  (lower is better)")
    heights = [value for summary in summaries for value in _drawable_errors(summary.outcomes).values()]
    if heights and max(heights) > 30 * float(np.median(heights)) > 0:
        axes.set_yscale("log")


def _drawable_errors(outcomes: Sequence[Outcome]) -> dict[int, float]:
    """Return the errors that can be drawn, by rank."""
    return {
        outcome.rank: outcome.error for outcome in outcomes if outcome.error is not None and outcome.error <= CEILING
    }


def _list_recorded_baseline(summaries: Sequence[RunReport], run: RunReport) -> dict[int, float]:
    """Return each rank's error of learning alone as the run has recorded it, unless another run is its baseline."""
    if any(summary.name == run.baseline for summary in summaries):
        return {}
    gains = {outcome.rank: outcome.gain for outcome in run.outcomes if outcome.gain is not None}
    return {rank: error + gains[rank] for rank, error in _drawable_errors(run.outcomes).items() if rank in gains}


def _average_recorded_baseline(summaries: Sequence[RunReport], run: RunReport) -> float | None:
    """Return the mean error of learning alone, if the run has recorded it for every honest rank."""
    recorded = _list_recorded_baseline(summaries, run)
    is_whole = len(recorded) == sum(one.error is not None and not one.byzantine for one in run.outcomes)
    return mean(recorded.values()) if is_whole else None


def _draw_baseline(axes: Axes, heights: Mapping[int, float], x_of: Mapping[int, float], width: float) -> None:
    left = np.array([x_of[rank] - width / 2 for rank in heights])
    axes.hlines(list(heights.values()), left, left + width, color="black", linewidth=2, label=BASELINE, zorder=3)


def _draw_run_bars(axes: Axes, summary: RunReport, colour: str, width: float, at: Mapping[int, float]) -> None:
    """Draw the bars of one run; those of Byzantine ranks are hollow and have a red square on top."""
    honest = _drawable_errors([outcome for outcome in summary.outcomes if not outcome.byzantine])
    if honest:
        axes.bar([at[rank] for rank in honest], list(honest.values()), width, color=colour, label=literal(summary.name))
    byzantine = _drawable_errors([outcome for outcome in summary.outcomes if outcome.byzantine])
    if byzantine:
        x = [at[rank] for rank in byzantine]
        heights = list(byzantine.values())
        axes.bar(x, heights, width, color="white", edgecolor=colour, hatch="////")
        axes.scatter(x, heights, marker="s", s=26, color=RED, edgecolors="white", zorder=4, label="Byzantine")


def _draw_distribution(axes: Axes, summaries: Sequence[RunReport]) -> None:
    """Draw for each run the cumulative distribution of the honest ranks' errors."""
    for number, summary in enumerate(summaries):
        honest = list(_drawable_errors([outcome for outcome in summary.outcomes if not outcome.byzantine]).values())
        if honest:
            axes.ecdf(honest, label=literal(summary.name), **_style_line(summaries, number))
        if recorded := _list_recorded_baseline(summaries, summary):
            axes.ecdf(list(recorded.values()), label=BASELINE, color="black")
    values = [value for summary in summaries for value in _drawable_errors(summary.outcomes).values()]
    if values and min(values) > 0 and max(values) > 30 * float(np.median(values)):
        axes.set_xscale("log")
    axes.set_xlabel(f"{_metric(summaries)}  (lower is better)")
    axes.set_ylabel("share of honest ranks with at most this error")


def streams(summaries: Sequence[RunReport]) -> Figure | None:
    """Return errors on new rows by round, over all rows and over a window; None if no run has a stream."""
    shown = [(number, one.name, one.online) for number, one in enumerate(summaries) if one.online]
    if not shown:
        return None
    figure = new_figure(9, 3.9)
    parts = figure.subplots(1, 2)
    titles = ("error on new rows, all rounds so far", "error on new rows, last 50 rounds")
    for axes, key, title in zip(parts, ("cumulative", "windowed"), titles, strict=True):
        style_axes(axes)
        for number, name, online in shown:
            spread = getattr(online, key)
            middle, low, high = (_drawable(values) for values in (spread.mean, spread.low, spread.high))
            style = _style_line(summaries, number)
            axes.plot(spread.rounds, middle, label=literal(name), **style)
            axes.fill_between(spread.rounds, low, high, color=style["color"], alpha=0.15, linewidth=0)
        choose_scale(axes)
        axes.set_title(title, fontsize=10)
        axes.set_xlabel("round")
    add_legend(figure)
    return figure


def _drawable(values: Sequence[float]) -> NDArray[np.float64]:
    """Return values with NaN in place of those above the ceiling."""
    return np.where(np.greater(values, CEILING), np.nan, values)
