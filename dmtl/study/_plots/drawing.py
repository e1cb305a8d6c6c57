"""Functions that draw each kind of figure, and list the numbers that it shows.

A source is one run in a figure, and a course is its training history. A line is the runs that differ only in their
seed, and its key is the pair of its panel and its label. A record is one row of the CSV file with the plotted numbers.
A certificate ("bound") is a method's own upper bound on its optimality gap.
"""

from __future__ import annotations

import csv
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from dmtl.algorithms.wrappers.tuned import TUNING_ROUNDS
from dmtl.core.arrays import Vec, group_by
from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.inputs.text import escape_csv_cell, join_first_items
from dmtl.results.report._canvas import (
    ALONE_LINE,
    PAPER_STYLE,
    WIDTHS,
    add_legend,
    choose_scale,
    draw_hollow,
    fix_layout,
    limit_to_rates,
    make_panels,
    mark_sparse_points,
    render_figure,
    style_axes,
)
from dmtl.results.report.figures import COLOURS, MAX_DRAWN_VALUE, RED, STYLES, name_metric_for_axis
from dmtl.results.report.lettering import escape_label
from dmtl.results.report.trust_map import FEW_RANKS, TRUST_LABEL, draw_trust, make_trust_colour_map
from dmtl.results.scores.caveats import SAMPLED_ROWS, describe_samples
from dmtl.results.scores.formatting import shorten_name
from dmtl.results.scores.logged import choose_score
from dmtl.results.scores.metric import AUC, METRIC_SYNONYMS, METRICS, choose_default_metric
from dmtl.results.scores.reader import RankRun, Run
from dmtl.results.storage.folder import to_json_value
from dmtl.study._figures import add_direction, has_common_unit
from dmtl.study._plots._task_order import order_members
from dmtl.study._plots.course import MAX_DRAWN_FEATURES, MAX_DRAWN_RANKS, Course, Member, RedrawnCourse, align_curves
from dmtl.study._plots.sources import Source, describe_redrawn_lines
from dmtl.study._scored_ranks import RATES
from dmtl.study.runs import show_progress
from dmtl.study.tables import BEYOND_GUARANTEE_TEXT, UNCONVERGED_TEXT

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

Records = list[dict[str, Any]]
MAX_PANELS = 24
MAX_TICK_LABELS = 30
CURVE_AXES = ("rounds", "bytes", "seconds")
_AXIS_LABELS = {
    "accuracy": "test accuracy",
    "disagreement": "disagreement of neighbours",
    "gap": "optimality gap",
    "rounds": "round",
    "bytes": "bytes sent by a rank",
    "seconds": "seconds",
}


class Plot(NamedTuple):
    """A finished figure."""

    files: Mapping[str, bytes]
    """The content of each file by its suffix. The plotted numbers are under ".csv"."""
    caption: str
    omissions: Sequence[str]
    """Sentences that say which lines were left out, or do not show the stored runs, and why."""
    text: str = ""
    """The numbers that are printed."""


def draw_plot(
    kind: str, sources: Sequence[Source], suffixes: Sequence[str], metric: str, x_quantity: str, width: int
) -> Plot:
    """Return a figure that is ``width`` columns of a paper wide, or as wide as its panels need if ``width`` is 0.

    Curves are drawn over ``x_quantity``, which is one of ``CURVE_AXES``. Raises ConfigError if the figure would be
    empty or have too many panels.
    """
    import_optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    metric = "gap" if kind == "gap" else METRIC_SYNONYMS.get(metric, metric)
    lines = group_by(sorted(sources, key=lambda source: source.seed), lambda source: (source.panel, source.line))
    if (count := len(lines if kind in _LEARNED_PLOTS else {panel for panel, _ in lines})) > MAX_PANELS:
        raise ConfigError(
            f"the figure {kind!r} would have {count} panels. Choose at most {MAX_PANELS}, in a study by --where."
        )
    courses = defaultdict[tuple[str, str], list[Course]](list)
    reasons: dict[tuple[str, str], str] = {}
    runs = [
        (key, source) for key, seeds in lines.items() for source in (seeds[:1] if kind in _LEARNED_PLOTS else seeds)
    ]
    pending_runs: Iterator[Any] = iter(runs)
    pending_runs = show_progress(pending_runs, len(runs), quiet=metric not in ("gap", "objective", "disagreement"))
    for key, source in pending_runs:
        try:
            if key not in reasons:
                courses[key].append(_get_course(source, kind, metric, x_quantity))
        except ConfigError as error:  # A line of the remaining seeds would flatter its method.
            reasons[key] = str(error)
            del courses[key]
    omitted_lines = defaultdict[str, list[str]](list)
    for key, reason in reasons.items():
        omitted_lines[reason].append(_name_line(key))
    omissions = [
        f"Left out {join_first_items([*map(repr, names)], 3)}: {reason}." for reason, names in omitted_lines.items()
    ]
    if not courses:
        raise ConfigError(f"the figure {kind!r} would be empty. {' '.join(omissions) or 'No run has results.'}")
    omissions += describe_redrawn_lines(
        [_name_line(key) for key, seeds in courses.items() if any(isinstance(seed, RedrawnCourse) for seed in seeds)]
    )
    lines_beyond_guarantee = {key for key in courses if any(source.beyond for source in lines[key])}
    inches = WIDTHS[width or min(count, 2)]
    with rc_context(PAPER_STYLE):
        if kind in _LEARNED_PLOTS:
            figure, records, notes = _draw_learned_structure(kind, courses, lines_beyond_guarantee, inches)
            notes += ["Of several seeds the first is shown."] * any(len(seeds) > 1 for seeds in lines.values())
        else:
            figure, records, notes = _draw_convergence(
                courses, lines, lines_beyond_guarantee, metric, x_quantity, inches
            )
        notes += [f"{'(!)' if kind in _LEARNED_PLOTS else 'Hollow'}: {BEYOND_GUARANTEE_TEXT}."] * bool(
            lines_beyond_guarantee
        )
        for remark in sorted({source.remark for source in sources} - {""}):
            if names := [_name_line(key) for key in courses if any(source.remark == remark for source in lines[key])]:
                notes.append(f"{join_first_items([*map(repr, names)], 3)}: {remark}.")
        notes += dict.fromkeys(note for source in sources for note in source.notes)
        notes += omissions
    return Plot(render_files(kind, figure, records, suffixes), " ".join(notes), omissions)


def render_files(kind: str, figure: Figure, records: Records, suffixes: Sequence[str]) -> dict[str, bytes]:
    """Return the content of a figure's file for each suffix, and its numbers under ".csv"."""
    from matplotlib import rc_context

    with rc_context(PAPER_STYLE):
        fix_layout(figure)
        files = {suffix: render_figure(figure, suffix) for suffix in suffixes}
    table = StringIO()
    writer = csv.writer(table, lineterminator="\n")
    writer.writerow(["plot", *records[0]])
    writer.writerows([kind, *map(escape_csv_cell, record.values())] for record in to_json_value(records))
    return {**files, ".csv": table.getvalue().encode()}


def _name_line(key: tuple[str, str]) -> str:
    return ", ".join(filter(None, key))


def _get_course(source: Source, kind: str, metric: str, x_quantity: str) -> Course:
    """Return the course of a run. Raise ConfigError if it lacks the numbers that the figure shows."""
    course = source.get_course("" if kind in _LEARNED_PLOTS else metric or "loss")
    if kind not in _LEARNED_PLOTS:
        course = course.select_final_run()
        names = _list_drawable_metrics(course)
        if source.losses and any(course.curves.get("bytes", ())) and "disagreement" not in course.curves:
            names.append("disagreement")  # Repeating the run gives it.
        if x_quantity == "seconds" and "seconds" not in names:
            raise ConfigError("it has not stored its seconds by round")
        if metric != "gap" and (metric or _choose_metric([course])) not in names:
            raise ConfigError(f"it has no {metric or 'loss'!r}, only {', '.join(names) or 'its start'}")
    elif not any(getattr(member, _LEARNED_PLOTS[kind].field) for member in course.members):
        raise ConfigError(f"the figure needs {_LEARNED_PLOTS[kind].need} of 2 to {MAX_DRAWN_RANKS} ranks")
    return course


def _draw_convergence(
    courses: Mapping[tuple[str, str], Sequence[Course]],
    sources: Mapping[tuple[str, str], Sequence[Source]],
    lines_beyond_guarantee: set[tuple[str, str]],
    metric: str,
    x_quantity: str,
    width: float,
) -> tuple[Figure, Records, list[str]]:
    """Draw a metric over rounds or bytes, and return the figure, its numbers and the sentences of its caption."""
    panels = [*dict.fromkeys(panel for panel, _ in courses)]
    labels = [*dict.fromkeys(line for _, line in courses)]
    runs = {panel: [course.curves for key in courses if key[0] == panel for course in courses[key]] for panel in panels}
    metrics = {
        panel: metric or _choose_metric([course for key in courses if key[0] == panel for course in courses[key]])
        for panel in panels
    }
    varied_settings = _find_varied_settings([sources[key][0].settings for key in courses])
    has_shared_scale = metric == "gap" or (
        len({*metrics.values()}) == 1 and has_common_unit(metrics[panels[0]], varied_settings)
    )
    figure, grid = make_panels(panels, width, 2.2, 2.2, has_shared_scale)
    all_runs = [curves for panel in panels for curves in runs[panel]]
    sampling_note = describe_samples(size for curves in all_runs for size in curves.get(SAMPLED_ROWS, ()))
    is_sampled = bool(sampling_note) and metric not in ("gap", "objective", "disagreement")
    records: Records = []
    points_by_panel: dict[str, dict[str, Any]] = {panel: {} for panel in panels}
    for axes, panel in zip(grid, panels, strict=True):
        lines = {line: [course.curves for course in seeds] for (name, line), seeds in courses.items() if name == panel}
        panel_metric = metrics[panel]
        records += _draw_baselines(axes, panel, {line: sources[panel, line] for line in lines}, panel_metric, labels)
        for line, seeds in lines.items():
            name = "bound" if panel_metric == "gap" and any("gap" not in curves for curves in seeds) else panel_metric
            points = points_by_panel[panel][line] = _average_seeds(seeds, name)
            if x_quantity == "seconds":
                points["seconds"] = align_curves(seeds, "seconds")[1].mean(axis=0)[: len(points["mean"])]
            if is_sampled and any(SAMPLED_ROWS in curves for curves in seeds):
                points[SAMPLED_ROWS] = align_curves(seeds, SAMPLED_ROWS)[1].max(axis=0)[: len(points["mean"])]
            label = line + " (certificate)" * (name != panel_metric)
            label += " (diverged or failed)" * (not all(source.losses for source in sources[panel, line]))
            _draw_line(axes, points, x_quantity, label, labels.index(line))
            facts = {
                "panel": panel,
                "line": line,
                "metric": name,
                "seeds": len(seeds),
                "beyond_guarantee": int((panel, line) in lines_beyond_guarantee),
            }
            records += [facts | dict(zip(points, row, strict=True)) for row in zip(*points.values(), strict=True)]
        style_axes(axes)
        axes.set(
            xlabel=_AXIS_LABELS[x_quantity],
            ylabel=add_direction(
                _AXIS_LABELS.get(panel_metric, escape_label(name_metric_for_axis(panel_metric))), panel_metric
            ),
        )
        _scale_x_axis(axes, [points[x_quantity] for points in points_by_panel[panel].values()], x_quantity)
        if has_shared_scale and (position := axes.get_subplotspec()) and not position.is_first_col():
            axes.set_ylabel("")
    for axes, panel in zip(grid, panels, strict=True):  # A shared axis can be scaled only once all lines are drawn.
        panel_metric = metrics[panel]
        if panel_metric == "gap":
            axes.set_yscale("log")
        elif panel_metric not in ("accuracy", AUC):
            choose_scale(axes)
    has_clipped_curves = has_cut_starts = False
    limits = {axes: axes.get_ylim() for axes in grid}
    for axes, panel in zip(grid, panels, strict=True):
        if (panel_metric := metrics[panel]) in (*METRICS, "loss", "objective"):
            has_clipped_curves |= _clip_exploding_errors(
                axes, [curves[panel_metric] for curves in (all_runs if has_shared_scale else runs[panel])]
            )
        if (
            panel_metric in (*METRICS, "accuracy", AUC) and axes.get_ylim() == limits[axes]
        ):  # A shared axis is cut once.
            has_cut_starts |= _spread_ends(axes, panel_metric in ("accuracy", AUC))
        if panel_metric in RATES:
            limit_to_rates(axes)
        for line, points in points_by_panel[panel].items():
            if (panel, line) in lines_beyond_guarantee:
                last_visible_index = np.flatnonzero(points["mean"] <= axes.get_ylim()[1])[-1:]
                draw_hollow(
                    axes,
                    points[x_quantity][last_visible_index],
                    points["mean"][last_visible_index],
                    COLOURS[labels.index(line) % len(COLOURS)],
                )
    add_legend(figure)
    records = [record | {x_quantity: record.get(x_quantity, 0.0)} for record in records]  # A level line has no seconds.
    notes = _describe_curves(records, x_quantity) + ["Errors that explode leave the axes."] * has_clipped_curves
    if has_cut_starts:
        notes.append("The axis leaves out the start of the curves, so that their ends can be told apart.")
    if any(source.course and TUNING_ROUNDS in source.course.curves for key in courses for source in sources[key]):
        notes.append("Tuned methods are shown in their final run, without the trials.")
    if x_quantity == "seconds":
        notes.append("Seconds are wall time with the evaluations; a simulation computes all ranks in one process.")
    if is_sampled:
        notes.append(sampling_note)
        records = [record | {SAMPLED_ROWS: record.get(SAMPLED_ROWS, 0.0)} for record in records]
    if names := [repr(_name_line(key)) for key in courses if any(source.unconverged for source in sources[key])]:
        notes.append(f"{UNCONVERGED_TEXT.capitalize()}: {'all' if len(names) == len(courses) else ', '.join(names)}.")
    return figure, records, notes


def _choose_metric(courses: Sequence[Course]) -> str:
    """Return the AUC if classes are rare, or the first test metric that all runs have, or else the training loss.

    A user's loop may have logged neither, and then its score counts.
    """
    names = set.intersection(*(set(course.curves) for course in courses))
    if AUC in names and all(course.has_rare_classes for course in courses):
        return AUC
    has_loss = any("loss" in _list_drawable_metrics(course) for course in courses)
    return choose_default_metric(names) or ("loss" if has_loss else choose_score(names - {"loss"}) or "loss")


def _list_drawable_metrics(course: Course) -> list[str]:
    return [name for name, values in course.curves.items() if np.isfinite(np.array(values, float)).any()]


def _find_varied_settings(runs: Sequence[Mapping[str, Any]]) -> set[str]:
    """Return the names of the settings in which some runs differ, or {"data"} if no run has stored its settings."""
    names = {name for settings in runs for name in settings}
    return (
        {name for name in names if any(run_settings.get(name) != runs[0].get(name) for run_settings in runs)}
        if names
        else {"data"}
    )


def _draw_baselines(
    axes: Axes, panel: str, lines: Mapping[str, Sequence[Source]], metric: str, labels: Sequence[str]
) -> Records:
    """Draw the result of learning alone as a horizontal line, and return its numbers.

    There is a line for each value that is distinct in three digits. Values differ if the curves differ in their honest
    ranks, their data or their training.
    """
    baselines: dict[str, tuple[str, list[float]]] = {}
    for line, seeds in lines.items():
        if all(metric in source.alone for source in seeds):
            values = [source.alone[metric] for source in seeds]
            baselines.setdefault(f"{np.mean(values):.3g}", (line, values))
    records = []
    for line, values in baselines.values():
        style = dict(ALONE_LINE)
        name = style["label"]
        if len(baselines) > 1:
            name = f"{name} ({line})"
            style |= {
                "label": escape_label(name),
                "color": COLOURS[labels.index(line) % len(COLOURS)],
                "linewidth": 0.7,
            }
        level = float(np.mean(values))
        axes.axhline(level, **style)
        facts = {"panel": panel, "line": name, "metric": metric, "seeds": len(values), "beyond_guarantee": 0}
        records.append(facts | {"rounds": 0, "bytes": 0.0, "mean": level, "low": min(values), "high": max(values)})
    return records


def _scale_x_axis(axes: Axes, lines: Sequence[Vec], x_quantity: str) -> None:
    """Set the scale, limits and ticks of the horizontal axis for lines with these rounds or bytes."""
    from matplotlib.ticker import EngFormatter

    axes.locator_params(axis="x", nbins=5, integer=x_quantity != "seconds")
    ends = [positions[positions > 0].max() for positions in lines if (positions > 0).any()]
    if not ends:
        axes.set_xlim(0, 1)
    elif max(ends) > 30 * min(ends):  # The shortest line would vanish at the left edge.
        min_position = min(positions[positions > 0].min(initial=max(ends)) for positions in lines)
        decades = np.log10(max(ends) / min_position)
        axes.set_xscale("symlog", linthresh=10 ** np.ceil(np.log10(min_position)), linscale=max(1, decades / 4))
        axes.set_xlim(0, 1.3 * max(ends))
    if x_quantity == "bytes":
        axes.xaxis.set_major_formatter(EngFormatter(sep=""))


def _clip_exploding_errors(axes: Axes, curves: Sequence[Sequence[float | None]]) -> bool:
    """Cut the vertical axis if it exceeds a hundred times the initial error, and return whether it was cut.

    Exploding errors would flatten the other curves. The axis is left alone if no curve falls below the initial error.
    """
    initial_error = max(curve[0] or 0 for curve in curves)
    min_error = np.nanmin(np.concatenate([np.array(curve, float) for curve in curves]), initial=initial_error)
    has_exploded = bool(0 < min_error < initial_error / 1.01 and axes.get_ylim()[1] > 100 * initial_error)
    if has_exploded:
        axes.set_ylim(min_error / 1.3, 10 * initial_error)
    return has_exploded


def _spread_ends(axes: Axes, is_rising: bool) -> bool:
    """Cut off the poor end of the vertical axis if the curves' last values crowd, and return whether it was cut."""
    scale = axes.yaxis.get_transform()
    sign = -1 if is_rising else 1
    lines = [line for panel in axes.get_shared_y_axes().get_siblings(axes) for line in panel.get_lines()]
    curves = [sign * scale.transform(np.array(line.get_ydata(), float)) for line in lines]
    curves = [curve[np.isfinite(curve)] for curve in curves if np.isfinite(curve).any()]
    ends = [curve[-1] for curve in curves]
    worst_limit = max(sign * scale.transform(np.array(axes.get_ylim())))
    spread = max(ends, default=0) - min(ends, default=0)
    if sum(not str(line.get_label()).startswith(("_", ALONE_LINE["label"])) for line in lines) < 2:
        return False
    if not 0.002 * (worst_limit - min(ends, default=0)) < spread < 0.25 * (worst_limit - min(ends, default=0)):
        return False
    best = min(curve.min() for curve in curves)
    worst = max(ends) + max(1.5 * spread, 0.1 * (worst_limit - max(ends)))
    axes.set_ylim(*sorted(scale.inverted().transform(sign * np.array([best - 0.08 * (worst - best), worst]))))
    return True


def _average_seeds(seeds: Sequence[Mapping[str, Any]], metric: str) -> dict[str, Any]:
    """Return the rounds, the bytes, and a metric's mean and range over seeds. The mean of a gap is geometric.

    A constant curve of runs that send nothing is reduced to its first point.
    """
    is_gap = metric in ("gap", "bound")
    if is_gap:  # A certificate is infinite until the first is known, and may be rounded to zero.
        seeds = [{**curves, metric: np.log(np.maximum(np.array(curves[metric], float), 1e-16))} for curves in seeds]
    rounds, values = align_curves(seeds, metric)
    with np.errstate(all="ignore"):
        band = np.array([values.mean(axis=0), values.min(axis=0), values.max(axis=0)])
        mean, low, high = np.exp(band) if is_gap else band
    bytes_sent = align_curves(seeds, "bytes")[1].mean(axis=0)
    points = {"rounds": rounds.astype(int), "bytes": bytes_sent, "mean": mean, "low": low, "high": high}
    is_constant = not bytes_sent.any() and (mean == mean[0]).all()  # For example, 'local:best=true' takes no steps.
    return {name: column[:1] for name, column in points.items()} if is_constant else points


def _draw_line(axes: Axes, points: Mapping[str, Any], x_quantity: str, label: str, index: int) -> None:
    """Draw the mean over seeds as a line in the style number ``index``, and their range as a band.

    A curve whose rounds or bytes are all 0 becomes a horizontal line at its last value.
    """
    colour = COLOURS[index % len(COLOURS)]
    line_style = STYLES[(index + index // len(COLOURS)) % len(STYLES)]
    plot_options: dict[str, Any] = {
        "color": colour,
        "linestyle": line_style,
        "linewidth": 1.3,
        "label": escape_label(label),
    }
    x = points[x_quantity]
    mean, low, high = (
        np.where(abs(points[name]) < MAX_DRAWN_VALUE, points[name], np.nan) for name in ("mean", "low", "high")
    )
    if not np.nan_to_num(x).any():
        axes.axhline(mean[-1], **plot_options)
        return
    axes.plot(x, mean, **plot_options, **mark_sparse_points(mean))
    last_finite_index = np.flatnonzero(np.isfinite(mean))[-1:]
    axes.plot(x[last_finite_index], mean[last_finite_index], ".", color=colour, markersize=4)
    axes.fill_between(x, low, high, color=colour, alpha=0.15, linewidth=0)


def _describe_curves(records: Records, x_quantity: str) -> list[str]:
    """Return the sentences of the caption of a convergence figure."""
    metrics = {record["metric"] for record in records}
    seeds = sorted({record["seeds"] for record in records} - {1})
    means = "Geometric means" if metrics & {"gap", "bound"} else "Means"
    ends = {(record["panel"], record["line"]): record[x_quantity] for record in records}
    quantities = " and ".join(_AXIS_LABELS.get(name, name_metric_for_axis(name)) for name in sorted(metrics))
    notes = {
        f"The {quantities} by {_AXIS_LABELS[x_quantity]}.": True,
        "Each value is a mean over honest ranks.": not metrics & {"gap", "bound", "objective", "disagreement"},
        "It is the root mean square distance between the messages of honest neighbours.": "disagreement" in metrics,
        "The objective is each line's own, over the honest ranks.": metrics & {"gap", "objective"},
        "Gaps are to a central solution, down to its precision.": "gap" in metrics,
        "A certificate is an upper bound, known some rounds late.": "bound" in metrics,
        f"{means} of {' or '.join(map(str, seeds))} seeds, with their range as a band.": seeds,
        "Learning alone is drawn as a level line at its final value.": not all(ends.values()),
        f"Values above {MAX_DRAWN_VALUE:g} are not drawn.": any(
            MAX_DRAWN_VALUE <= record["mean"] < np.inf for record in records
        ),
    }
    return [note for note, is_relevant in notes.items() if is_relevant]


def _draw_learned_structure(
    kind: str,
    courses: Mapping[tuple[str, str], Sequence[Course]],
    lines_beyond_guarantee: set[tuple[str, str]],
    width: float,
) -> tuple[Figure, Records, list[str]]:
    """Draw task relations, features or trust, and return the figure, its numbers and the sentences of its caption."""
    titles = [_name_line(key) + " (!)" * (key in lines_beyond_guarantee) for key in courses]
    feature_count = max(len(seeds[0].features) for seeds in courses.values())
    figure, grid = make_panels(titles, width, 3.2, 1.5 + 0.09 * feature_count if kind == "features" else 2.8)
    records = []
    all_courses = [course for (course,) in courses.values()]
    for axes, key, course, members in zip(grid, courses, all_courses, order_members(all_courses), strict=True):
        facts = {"panel": key[0], "line": key[1], "beyond_guarantee": int(key in lines_beyond_guarantee)}
        records += [facts | record for record in _LEARNED_PLOTS[kind].draw(axes, course, members)]
    images = [image for axes in grid for image in axes.images]
    if images and kind != "features":  # All matrices get one scale.
        low, high = min(image.get_clim()[0] for image in images), max(image.get_clim()[1] for image in images)
        for image in images:
            image.set(clim=(low, high), **({"cmap": "RdBu"} if low < 0 else {}))
    notes = [_LEARNED_PLOTS[kind].note]
    if kind == "trust":
        notes += [
            note for note, is_drawn in zip(_TRUST_NOTES, (len(images) < len(grid), images), strict=True) if is_drawn
        ]
    return figure, records, notes


def _draw_relations(axes: Axes, course: Course, members: Sequence[Member]) -> Records:
    """Draw the matrix of similarities between the models of the ordered ``members``, and return its numbers."""
    related_ranks = [member.rank for member in course.members if member.relations]
    members = [member for member in members if member.relations]
    matrix = np.array([member.relations for member in members], float)
    matrix = matrix[:, [related_ranks.index(member.rank) for member in members]]
    min_relation = np.nanmin(matrix, initial=0.9)
    colours = {"cmap": "RdBu", "vmin": -1} if min_relation < 0 else {"cmap": "Blues", "vmin": min_relation}
    _draw_matrix(axes, matrix, members, [*map(_name_task, members)], course.relation, vmax=1, **colours)
    _divide_clusters(axes, members)
    return [
        {
            "rank": row_member.rank,
            "task": row_member.label,
            "cluster": row_member.cluster,
            "other_rank": column_member.rank,
            "relation": value,
        }
        for row_member, row in zip(members, matrix, strict=True)
        for column_member, value in zip(members, row, strict=True)
    ]


def _divide_clusters(axes: Axes, members: Sequence[Member]) -> None:
    """Draw lines between the clusters that a method has assigned, if the ``members`` of each stand together."""
    clusters = [member.cluster or 0 for member in members if member.relations]
    borders = np.flatnonzero(np.diff(clusters))
    is_aligned = all(member.relations for member in members[: len(clusters)])
    for border in borders if is_aligned and len(borders) < len({*clusters}) else ():
        axes.axhline(border + 0.5, color="black", linewidth=1)
        axes.axvline(border + 0.5, color="black", linewidth=1)


def _draw_features(axes: Axes, course: Course, _: Sequence[Member]) -> Records:
    """Draw the magnitude of each task's coefficient for each feature, and return these numbers."""
    members = [member for member in course.members if member.weights]
    magnitudes = np.ma.masked_equal([member.weights for member in members], 0).T
    names = [escape_label(shorten_name(name, 16)) for name in course.features]
    _draw_matrix(axes, magnitudes, members, names, "size of the coefficient", cmap="viridis_r", vmin=0, aspect="auto")
    axes.set_title(f"{axes.get_title()}\n{escape_label(course.selection)}", fontsize=8)
    return [
        {"rank": member.rank, "task": member.label, "feature": name, "size": size}
        for member in members
        for name, size in zip(course.features, member.weights, strict=True)
    ]


def _draw_matrix(
    axes: Axes, matrix: Any, tasks: Sequence[Member], rows: Sequence[str], label: str, **style: Any
) -> None:
    """Draw a matrix with a column for each task, the row names ``rows``, and a colour bar with the ``label``."""
    image = axes.imshow(matrix, interpolation="nearest", **style)
    axes.figure.colorbar(image, cax=axes.inset_axes((1.04, 0, 0.05, 1)), label=escape_label(label))
    column_labels = [_name_task(task) for task in tasks]
    for axis, names in ((axes.xaxis, column_labels), (axes.yaxis, rows)):
        tick_labels = names if len(names) <= MAX_TICK_LABELS else []
        axis.set_ticks(range(len(tick_labels)), tick_labels, fontsize=6 if len(tick_labels) <= 20 else 5)
    axes.tick_params(length=0)
    axes.tick_params(axis="x", rotation=90 * (len("".join(column_labels)) > 24))
    axes.set_xlabel("task")


def _name_task(member: Member) -> str:
    return escape_label(shorten_name(member.label.removeprefix("rank "), 14), member.rank)


def _draw_trust(axes: Axes, course: Course, members: Sequence[Member]) -> Records:
    """Draw the trust on each link, as a graph or for many ranks as a matrix, and return these numbers."""
    byzantine_ranks = tuple(member.rank for member in members if member.byzantine)
    if len(members) > FEW_RANKS:
        _draw_trust_matrix(axes, members)
    else:
        _draw_trust_graph(axes, course, byzantine_ranks)
    return [
        {
            "rank": receiver.rank,
            "task": receiver.label,
            "sender": source,
            "sender_is_byzantine": int(source in byzantine_ranks),
            "trust": trust,
        }
        for receiver in course.members
        for source, trust in zip(receiver.sources, receiver.trust, strict=True)
    ]


def _draw_trust_matrix(axes: Axes, members: Sequence[Member]) -> None:
    """Draw a row for each receiver and a column for each sender. The rows of Byzantine ranks stay empty."""
    trust = [{} if member.byzantine else dict(zip(member.sources, member.trust, strict=True)) for member in members]
    matrix = np.array([[row.get(sender.rank) for sender in members] for row in trust], float)
    style = {"cmap": make_trust_colour_map("#eeeeee"), "vmin": 0, "vmax": np.nanmax(matrix, initial=0.01)}
    _draw_matrix(axes, matrix, members, [*map(_name_task, members)], TRUST_LABEL, **style)
    _divide_clusters(axes, members)
    columns = [index for index, member in enumerate(members) if member.byzantine]
    axes.plot(columns, columns, "s", color=RED, markersize=min(3.5, 110 / len(members)))
    axes.set(xlabel="sender", ylabel="receiver")


def _draw_trust_graph(axes: Axes, course: Course, byzantine_ranks: tuple[int, ...]) -> None:
    """Draw the graph with the trust on each link."""
    ranks = []
    for receiver in course.members:
        table = {"round": np.ones(1), "trust": np.array([receiver.trust], float)}
        ranks.append(
            RankRun(
                receiver.rank,
                shorten_name(receiver.label.removeprefix("rank "), 14),
                receiver.byzantine,
                (*receiver.sources,),
                (),
                True,
                {},
                table,
                (),
                True,
                "",
                0,
                None,
            )
        )
    size = 1 + max(rank for member in course.members for rank in (member.rank, *member.sources))
    run = Run(Path(), {"topology": {"name": "unknown", **course.topology}}, size, tuple(ranks), byzantine_ranks, ())
    title = axes.get_title()
    axes.figure.colorbar(draw_trust(axes, run, "", scale=0.7), ax=axes, shrink=0.8, label=TRUST_LABEL)
    axes.set_title(title, fontsize=8)
    axes.margins(0.08 if all(len(rank.label) <= 3 for rank in ranks) else 0.25)


class _Learned(NamedTuple):
    """A kind of figure of the learned structure, with its requirement (``need``) and its caption (``note``)."""

    draw: Callable[[Axes, Course, Sequence[Member]], Records]
    field: str
    """The field of ``Member`` that the figure needs."""
    need: str
    note: str


_TRUST_NOTES = (
    "Their links to honest ranks are bold, and grey links were not judged.",
    "Similar tasks stand side by side, as in the figure relations. Grey cells have no link, or were not judged.",
)
"""The sentences on a graph and on a matrix."""
_LEARNED_PLOTS = {
    "relations": _Learned(
        _draw_relations,
        "relations",
        "the final models",
        "Honest tasks, with similar ones side by side. Lines divide the clusters of a method that assigns them.",
    ),
    "features": _Learned(
        _draw_features,
        "weights",
        "the final linear models",
        f"Up to {MAX_DRAWN_FEATURES} features with the largest coefficients, on the scale of training. White is zero.",
    ),
    "trust": _Learned(
        _draw_trust, "sources", "a graph", "Trust in the last messages. Red squares are Byzantine ranks."
    ),
}
