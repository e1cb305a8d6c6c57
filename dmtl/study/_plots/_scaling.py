"""The figure of runs that differ in their processes: the time of a round, the speed-up and the efficiency."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.results.report._canvas import PAPER_STYLE, WIDTHS, add_legend, make_panels, style_axes
from dmtl.results.report.figures import COLOURS
from dmtl.results.report.formatting import wrap_to_terminal
from dmtl.results.report.reader import Run
from dmtl.study._plots._charts import Chart
from dmtl.study._plots._round_times import PHASES, RoundTime, check_settings, measure_round
from dmtl.study._plots.drawing import Records
from dmtl.study.statistics import compute_mean_interval
from dmtl.study.tables import format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def make_scaling_chart(runs: Sequence[Run], width: int = 0) -> tuple[Chart, list[str]]:
    """Return the figure with its numbers, and the warnings. Raise ConfigError if the runs cannot be compared."""
    import_optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    warnings = check_settings(runs)
    repeats = defaultdict[tuple[int, int], list[RoundTime]](list)
    for run in runs:
        time = measure_round(run)
        repeats[time.processes, run.size].append(time)
        warnings += time.warnings
    sizes = sorted(repeats)
    has_equal_ranks = len({ranks for _, ranks in sizes}) == 1
    if len(sizes) < 2 or not (has_equal_ranks or len({ranks / processes for processes, ranks in sizes}) == 1):
        raise ConfigError(
            "--plot scaling needs runs on different numbers of processes, with equal ranks in all or in each process. "
            f"These have (processes, ranks) = {', '.join(map(str, sizes))}. Repeat one with another mpirun -n."
        )
    if has_equal_ranks:
        finding = f"Strong scaling: {runs[0].size} ranks in all runs."
    elif runs[0].config["partition"]["name"] != "natural" and runs[0].config["data"]["name"] != "synthetic":
        finding = "Strong scaling: the same rows are divided among more ranks."
    else:
        finding = f"Weak scaling: each process has {sizes[0][1] / sizes[0][0]:g} of the ranks; the speed-up is scaled."
    is_weak = finding.startswith("Weak")
    degrees = [np.mean([len(rank.sources) for rank in run.ranks]) for run in runs]
    if max(degrees) > 1.25 * min(degrees):
        warnings.append(f"a rank has {min(degrees):.3g} to {max(degrees):.3g} neighbours, so its work is not constant.")
    rows: Records = []
    for processes, ranks in sizes:
        times = repeats[processes, ranks]
        cell = compute_mean_interval([1e3 * time.seconds for time in times])
        row = {"processes": processes, "ranks": ranks, "ms/round": cell.mean, "spread": cell.spread}
        row |= {phase: 1e3 * np.mean([time.phases.get(phase, np.nan) for time in times]) for phase in PHASES}
        rows.append(row)
        ideal = processes / sizes[0][0]
        speed_up = rows[0]["ms/round"] / cell.mean * (ideal if is_weak else 1)
        row |= {"speed-up": speed_up, "ideal": ideal, "efficiency": speed_up / ideal}
    notes = [finding, "Times are milliseconds a round, without the start and the twin. Waiting includes sending."]
    notes += ["Only runs with --timeline are split into phases."] * any(np.isnan(row["waiting"]) for row in rows)
    notes += ["Repeated runs give a mean, and half its 95 % interval as the spread."] * (len(runs) > len(sizes))
    names = [name for name in rows[0] if name != "ideal" and any(np.isfinite(row[name]) for row in rows)]
    table = format_aligned_rows([names, *([_format_value(name, row[name]) for name in names] for row in rows)], 0)
    with rc_context(PAPER_STYLE):
        figure = _draw_scaling(rows, is_weak, WIDTHS[width or 2])
    records = [{"panel": "", "line": "weak" if is_weak else "strong", **row} for row in rows]
    warnings = [*dict.fromkeys(warnings)]
    caption = " ".join([*notes, *(f"Warning: {warning}" for warning in warnings)])
    return Chart(figure, records, caption, f"{table}\n\n{wrap_to_terminal(' '.join(notes))}\n"), warnings


def _format_value(name: str, value: float) -> str:
    if np.isnan(value):
        return "-"
    return f"{value:.0%}" if name == "efficiency" else f"{value:.3g}" if value < 100 else f"{value:.0f}"


def _draw_scaling(rows: Records, is_weak: bool, width: float) -> Figure:
    """Draw the time of a round in its phases, and the speed-up with its efficiency beside the ideal line."""
    columns = {name: np.array([row[name] for row in rows]) for name in rows[0]}
    counts = columns["processes"]
    labels = [*map(str, counts)]
    figure, (bars, curve) = make_panels(["", f"{'weak' if is_weak else 'strong'} scaling"], width, 3, 2.4)
    parts = {phase: np.nan_to_num(columns[phase]) for phase in PHASES}
    parts["not split"] = np.isnan(columns["waiting"]) * columns["ms/round"]
    tops = np.cumsum([*parts.values()], axis=0)
    for (name, heights), top, colour in zip(parts.items(), tops, (*COLOURS[:4], COLOURS[-1]), strict=True):
        if heights.any():
            bars.bar(labels, heights, 0.6, top - heights, color=colour, label=name)
    bars.errorbar(labels, columns["ms/round"], columns["spread"], fmt="none", color="black", capsize=2)
    bars.set(xlabel="processes", ylabel="milliseconds a round", ylim=(0, None))
    curve.loglog(counts, columns["ideal"], "--", color="0.5", label="ideal")
    curve.loglog(counts, columns["speed-up"], "ko-", markersize=4, label="measured, with efficiency")
    for count, speed_up, efficiency in zip(counts, columns["speed-up"], columns["efficiency"], strict=True):
        curve.annotate(f"{efficiency:.0%}", (count, speed_up), (4, -9), textcoords="offset points", fontsize=7)
    curve.set(xlabel="processes", ylabel="scaled speed-up" if is_weak else "speed-up")
    curve.margins(0.12)
    curve.set_xticks(counts, labels)
    ticks = [*columns["ideal"], *(value for value in [columns["speed-up"].min()] if value < 0.9)]
    curve.set_yticks(ticks, [_format_value("", tick) for tick in ticks])
    curve.minorticks_off()
    for axes in figure.axes:
        style_axes(axes)
    add_legend(figure)
    return figure
