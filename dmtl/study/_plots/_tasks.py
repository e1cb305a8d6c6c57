"""The figure of each task's gain over learning alone, with a marker for each method of a study."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.inputs.text import escape_controls, join_first_items
from dmtl.results.report import _canvas as canvas
from dmtl.results.report.figures import COLOURS, name_metric_for_axis
from dmtl.results.report.intervals import draw_bars, fit_bars
from dmtl.results.report.lettering import escape_label
from dmtl.results.scores.formatting import format_number, shorten_name, wrap_to_terminal
from dmtl.results.scores.logged import GAIN
from dmtl.study._plots._charts import Chart, Sweep
from dmtl.study._plots.drawing import MAX_PANELS, MAX_TICK_LABELS, Records
from dmtl.study._results import COST_METRICS, Ranks, Result
from dmtl.study._scored_ranks import extract_errors
from dmtl.study._setup import describe_setup
from dmtl.study.statistics import METHOD_SETTINGS, check_metric, choose_metric, compute_mean_interval, is_local
from dmtl.study.tables import condense_notes, format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def draw_chart(sweep: Sweep, width: int) -> Chart:
    """Return the chart, with a panel for each varied condition."""
    grid, layout = sweep.grid, sweep.layout
    varied = [name for name, values in grid.over.items() if len(layout.where.get(name, values)) > 1]
    line_settings = (
        layout.rows or [name for name in varied if name in METHOD_SETTINGS] or varied[:1] or [*grid.over][:1]
    )
    local_ranks = {_list_conditions(run): run.ranks for run in sweep.results if is_local(run) and run.ranks}
    panels = defaultdict[str, dict[str, list[Result]]](lambda: defaultdict(list))
    for run in sweep.included:
        if not is_local(run):
            conditions = [name for name in varied if name not in (*line_settings, *run.idle_settings)]
            panel = ", ".join(f"{name} {run.settings[name]}" for name in conditions)
            baseline = local_ranks.get(_list_conditions(run)) or run.alone
            line_runs = panels[panel][", ".join(run.settings[name] for name in line_settings)]
            if all(other.seed != run.seed for other in line_runs):
                line_runs.append(run._replace(alone=baseline))
    if len(panels) > MAX_PANELS:
        raise ConfigError(f"the figure tasks would have {len(panels)} panels. Choose at most {MAX_PANELS} by --where.")
    records: Records = []
    omitted_lines = []
    for panel, lines in panels.items():
        runs = [run for line_runs in lines.values() for run in line_runs]
        metric = choose_metric(runs, "test_error" if layout.metric == "accuracy" else layout.metric)[0]
        check_metric(runs, metric, must_be_common=False)
        for line, line_runs in lines.items():
            gains = _measure_gains(line_runs, metric) if all(run.ranks for run in line_runs) else []
            records += [{"panel": panel, "line": line, "metric": metric} | gain for gain in gains]
            if not gains:  # The remaining seeds would flatter the method.
                omitted_lines.append(repr(", ".join(filter(None, (panel, line)))))
    if not records or layout.metric in COST_METRICS:
        raise ConfigError(
            "the figure tasks needs an error of finished runs and of learning alone. Compare the method local too."
        )
    titles = [*dict.fromkeys(record["panel"] for record in records)]
    figure, all_axes = canvas.make_panels(titles, canvas.WIDTHS[width or min(len(titles), 2)], 3.2, 2.6)
    rows = [["panel", "line", "tasks", "gain", "lose", "mean gain", "least gain"]]
    all_lines = [*dict.fromkeys(record["line"] for record in records)]
    orders = _order_tasks(
        records, {panel: next(iter(lines.values()))[0].settings.get("data") for panel, lines in panels.items()}
    )
    for axes, panel in zip(all_axes, titles, strict=True):
        _draw_panel(axes, [record for record in records if record["panel"] == panel], all_lines, orders[panel])
        for line in all_lines:
            if means := [record["gain"] for record in records if (record["panel"], record["line"]) == (panel, line)]:
                counts = len(means), sum(mean > 0 for mean in means), sum(not mean >= 0 for mean in means)
                numbers = (format_number(float(value), sign=True) for value in (np.mean(means), np.min(means)))
                rows.append([escape_controls(panel), escape_controls(line), *map(str, counts), *numbers])
    if "data" not in varied and len({record["metric"] for record in records}) == 1:
        lows, highs = zip(*(axes.get_ylim() for axes in all_axes), strict=True)
        for axes in all_axes:
            axes.set_ylim(min(lows), max(highs))
        for axes in all_axes[1:]:
            axes.sharey(all_axes[0])
    for axes in all_axes:
        fit_bars(axes, (-np.inf, np.inf))
    canvas.add_legend(figure)
    notes = [
        "Each task's gain over learning alone on the same seeds, of which more is better. Tasks are sorted by their "
        "median gain over all panels, and count on the seeds on which they are honest."
    ]
    if any(record["seeds"] > 2 for record in records):
        notes.append(f"Bars are 95 % intervals, for up to {MAX_TICK_LABELS} tasks with three seeds or more.")
    if omitted_lines:
        notes.append(f"Left out {join_first_items(omitted_lines, 6)}: a run diverged, failed or has no baseline.")
    if grid.list_missing(sweep.results):
        notes.append("The study is unfinished, so lines may differ in their seeds.")
    caption = " ".join([*notes, *condense_notes(describe_setup(sweep.included, grid.over))])
    body = format_aligned_rows(rows, 2) if any(titles) else format_aligned_rows([row[1:] for row in rows])
    return Chart(figure, records, caption, f"{body}\n\n{wrap_to_terminal(escape_controls(caption))}\n")


def _list_conditions(run: Result) -> tuple[object, ...]:
    return run.seed, *(value for name, value in run.settings.items() if name not in METHOD_SETTINGS)


def _measure_gains(runs: Sequence[Result], metric: str) -> Records:
    """Return each task's mean gain over the seeds. Tasks are known by their names, since their ranks may vary."""
    gains = defaultdict[str, list[float]](list)
    for run in runs:
        names: Mapping[int, str] = dict(run.tasks)
        counts = Counter(names.values())
        sides: tuple[Ranks, Ranks] = run.ranks, run.alone
        errors, alone_errors = (extract_errors(ranks, metric) for ranks in sides)
        for rank in sorted(errors.keys() & alone_errors.keys()):
            name = names[rank] if counts[names[rank]] == 1 else f"{names[rank]} (rank {rank})".strip()
            gains[name].append(alone_errors[rank] - errors[rank])
    return [
        {"task": name, "gain": cell.mean, "spread": cell.spread, "seeds": len(values)}
        for name, values in gains.items()
        for cell in [compute_mean_interval(values)]
    ]


def _order_tasks(records: Records, data_by_panel: Mapping[str, str | None]) -> dict[str, list[str]]:
    """Return the tasks of each panel by falling median gain. Panels with the same data have the same order."""
    gains = defaultdict[str | None, dict[str, list[float]]](lambda: defaultdict(list))
    for record in records:
        gains[data_by_panel[record["panel"]]][record["task"]].append(record["gain"])
    medians = {data: {task: np.median(values) for task, values in tasks.items()} for data, tasks in gains.items()}
    orders = {data: sorted(tasks, key=tasks.__getitem__, reverse=True) for data, tasks in medians.items()}
    return {panel: orders.get(data, []) for panel, data in data_by_panel.items()}


def _draw_panel(axes: Axes, records: Records, all_lines: Sequence[str], order: Sequence[str]) -> None:
    """Draw the gains of each line above the tasks, in that ``order``."""
    tasks = {task: index for index, task in enumerate(order)}
    is_named = len(tasks) <= MAX_TICK_LABELS
    axes.axhline(0, **canvas.ALONE_LINE)
    bars = []
    for index, line in enumerate(all_lines):
        points = [record for record in records if record["line"] == line]
        x = np.array([tasks[point["task"]] for point in points]) + 0.7 * (index + 0.5) / len(all_lines) - 0.35
        y, spread, seeds = np.array([[point[key] for point in points] for key in ("gain", "spread", "seeds")], float)
        colour = COLOURS[index % len(COLOURS)]
        style: dict[str, Any] = {"marker": "osD^vPX"[index % 7], "markersize": 3 if is_named else 1.5, "color": colour}
        axes.plot(x, y, linestyle="", label=escape_label(line) if points else "", **style)
        bars.append((x[seeds > 2], y[seeds > 2], spread[seeds > 2], colour))
    for index in range(0, len(tasks), 2) if is_named else ():
        axes.axvspan(index - 0.5, index + 0.5, color="0.95", zorder=0, linewidth=0)
    axes.margins(x=0.01, y=0.1)
    axes.set_ylim(axes.get_ylim())  # The means decide the first scale.
    for bar in bars if is_named else ():
        draw_bars(axes, *bar)
    labels = [escape_label(shorten_name(task.removeprefix("rank "), 14), task) for task in tasks if is_named]
    axes.set_xticks(range(len(labels)), labels, fontsize=6, rotation=90 if len("".join(labels)) > 30 else 0)
    axes.set_xlabel("task" if is_named else f"{len(tasks)} tasks")
    name = name_metric_for_axis(records[0]["metric"])
    axes.set_ylabel(escape_label(name if records[0]["metric"] == GAIN else f"gain in {name}") + "\n(higher is better)")
    canvas.style_axes(axes)
