"""The figure of runs that differ in their processes: the time of a round, the speed-up and the efficiency."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.results.report._canvas import PAPER_STYLE, WIDTHS, add_legend, make_panels, style_axes
from dmtl.results.report.figures import COLOURS
from dmtl.results.scores.formatting import wrap_to_terminal
from dmtl.results.scores.reader import Run, read_run
from dmtl.runtime.observers import issue_warnings
from dmtl.study._cells import SCALING_ADVICE
from dmtl.study._plots._charts import Chart
from dmtl.study._plots._round_times import PHASES, RoundTime, check_settings, measure_round
from dmtl.study._plots.drawing import Records
from dmtl.study.statistics import compute_mean_interval
from dmtl.study.tables import format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def plot_scaling(folders: Iterable[str | Path]) -> tuple[Figure, Any]:
    """Compare runs on different numbers of processes, as ``dmtl report --plot scaling`` does.

    Parameters
    ----------
    folders : iterable of str or pathlib.Path
        The folders of the runs. Those with ``timeline=True`` are split into phases.

    Returns
    -------
    figure : matplotlib.figure.Figure
        The time of a round, and the speed-up beside the ideal line.
    table : pandas.DataFrame
        The numbers, with a row for each number of processes, and the printed table in ``attrs["notes"]``.

    Raises
    ------
    ConfigError
        If the runs differ in a setting that changes their work.

    Examples
    --------
    >>> import dmtl
    >>> figure, table = dmtl.plot_scaling(["p1", "p2", "p4"])  # doctest: +SKIP
    """
    chart, warnings = make_scaling_chart([*map(read_run, [folders] if isinstance(folders, str | Path) else folders)])
    issue_warnings(warnings)
    return chart.figure, chart.to_frame()


def make_scaling_chart(runs: Sequence[Run], width: int = 0) -> tuple[Chart, list[str]]:
    """Return the figure with its numbers, and the warnings. Raise ConfigError if the runs cannot be compared."""
    import_optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    times = [*map(measure_round, runs)]
    repeats = defaultdict[tuple[int, int], list[RoundTime]](list)
    for run, time in zip(runs, times, strict=True):
        repeats[time.processes, run.size].append(time)
    sizes = sorted(repeats)
    has_equal_ranks = len({ranks for _, ranks in sizes}) == 1
    if len(sizes) < 2 or not (has_equal_ranks or len({ranks / processes for processes, ranks in sizes}) == 1):
        raise ConfigError(
            "--plot scaling needs runs on different numbers of processes, with equal ranks in all or in each process. "
            f"These have (processes, ranks) = {', '.join(map(str, sizes))}. {SCALING_ADVICE}"
        )
    warnings = [*check_settings(runs), *(warning for time in times for warning in time.warnings)]
    if len({time.includes_twin for time in times}) > 1:
        raise ConfigError(
            "the runs differ in timeline or twin, so only some times include the twin. Give all the same."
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
    rows = _compute_rows({size: repeats[size] for size in sizes}, is_weak)
    twin = ". They include the twin, unless all runs have --timeline" if times[0].includes_twin else " and the twin"
    notes = [finding, f"Times are milliseconds a round, without the start{twin}."]
    saving = ", and computing includes checkpoints" * bool(runs[0].config.get("checkpoint_every"))
    notes += [f"Waiting includes sending{saving}."] * any(time.phases for time in times)
    notes += ["Only runs with --timeline are split into phases."] * (not all(time.phases for time in times))
    notes += ["Repeated runs give a mean with its 95 % interval."] * (len(runs) > len(sizes))
    names = [name for name in rows[0] if "spread" not in name and any(np.isfinite(row[name]) for row in rows)]
    table = format_aligned_rows([[name, *(_format_cell(row, name) for row in rows)] for name in names])
    with rc_context(PAPER_STYLE):
        figure = _draw_scaling(rows, is_weak, WIDTHS[width or 2])
    records = [{"panel": "", "line": "weak" if is_weak else "strong", **row} for row in rows]
    warnings = [*dict.fromkeys(warnings)]
    caption = " ".join([*notes, *(f"Warning: {warning}" for warning in warnings)])
    return Chart(figure, records, caption, f"{table}\n\n{wrap_to_terminal(' '.join(notes))}\n"), warnings


def _compute_rows(repeats: Mapping[tuple[int, int], Sequence[RoundTime]], is_weak: bool) -> Records:
    """Return the numbers of each pair of processes and ranks. The speed-up is relative to the first pair."""
    rows: Records = []
    for (processes, ranks), times in repeats.items():
        cell = compute_mean_interval([1e3 * time.seconds for time in times])
        row = {"processes": processes, "ranks": ranks, "round": cell.mean, "round spread": cell.spread}
        row |= {phase: 1e3 * np.mean([time.phases.get(phase, np.nan) for time in times]) for phase in PHASES}
        first = rows[0] if rows else row
        ideal = processes / first["processes"]
        speed_up = first["round"] / cell.mean * (ideal if is_weak else 1)
        spread = speed_up * np.hypot(cell.spread / cell.mean, first["round spread"] / first["round"])
        row |= {"speed-up": speed_up, "speed-up spread": spread if rows else np.nan}
        rows.append(row | {"ideal": ideal, "efficiency": speed_up / ideal})
    return rows


def _format_cell(row: Mapping[str, float], name: str) -> str:
    if name == "efficiency":
        return f"{row[name]:.0%}"
    values = [value for value in (row[name], row.get(f"{name} spread", np.nan)) if np.isfinite(value)]
    return " +- ".join(f"{value:.3g}" if value < 100 else f"{value:.0f}" for value in values) or "-"


def _draw_scaling(rows: Records, is_weak: bool, width: float) -> Figure:
    """Draw the time of a round in its phases, and the speed-up with its efficiency beside the ideal line."""
    columns = {name: np.array([row[name] for row in rows]) for name in rows[0]}
    counts = columns["processes"]
    labels = [*map(str, counts)]
    figure, (bars, curve) = make_panels(["", f"{'weak' if is_weak else 'strong'} scaling"], width, 3, 2.4)
    parts = {phase: np.nan_to_num(columns[phase]) for phase in PHASES}
    parts["not split"] = np.isnan(columns["waiting"]) * columns["round"]
    tops = np.cumsum([*parts.values()], axis=0)
    for (name, heights), top, colour in zip(parts.items(), tops, (*COLOURS[:4], COLOURS[-1]), strict=True):
        if heights.any():
            bars.bar(labels, heights, 0.6, top - heights, color=colour, label=name)
    bars.errorbar(labels, columns["round"], columns["round spread"], fmt="none", color="black", capsize=2)
    bars.set(xlabel="processes", ylabel="milliseconds a round", ylim=(0, None))
    curve.loglog(counts, columns["ideal"], "--", color="0.5", label="ideal")
    curve.errorbar(
        counts, columns["speed-up"], columns["speed-up spread"], fmt="ko-", ms=4, label="measured, with efficiency"
    )
    for count, speed_up, efficiency in zip(counts, columns["speed-up"], columns["efficiency"], strict=True):
        curve.annotate(f"{efficiency:.0%}", (count, speed_up), (4, -9), textcoords="offset points", fontsize=7)
    curve.set(xlabel="processes", ylabel="scaled speed-up" if is_weak else "speed-up")
    curve.margins(0.12)
    curve.set_xticks(counts, labels)
    ticks = [*columns["ideal"], *(float(f"{value:.2g}") for value in [columns["speed-up"].min()] if value < 0.9)]
    curve.set_yticks(ticks, [f"{tick:.4g}" for tick in ticks])
    curve.minorticks_off()
    for axes in figure.axes:
        style_axes(axes)
    add_legend(figure)
    return figure
