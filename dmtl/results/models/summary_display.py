"""Displaying a ``FitSummary`` as plain text and as a plot."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import floor, isfinite, log10
from textwrap import fill
from typing import Any

from msgspec.structs import replace

from dmtl.core.errors import ConfigError
from dmtl.data.optional import import_optional_module
from dmtl.inputs.text import align_table, escape_controls, join_first_items
from dmtl.results.models.feature_ranking import select_effects
from dmtl.results.models.summary import Between, Curve, FitSummary, Validation, describe_cut_off

_WIDTH = 100
_MAX_TABLE_ROWS = 20
_MAX_TABLE_COLUMNS = 5
"""The largest numbers of rows and of effects in the table of tasks, unless the user asks for all."""
_QUANTILES = (0.05, 0.25, 0.5, 0.75, 0.95)
"""The quantiles of a numeric column at which the table shows its curve."""
_MAX_LEVELS = 8


class DisplayedSummary(FitSummary, frozen=True, kw_only=True):
    """A summary that ``print`` and a notebook show as tables."""

    def plot(self) -> Any:
        """Return a forest plot of the effects, or the curves, as a figure of matplotlib; it needs ``dmtl[report]``."""
        if not (self.effects or self.curves):
            raise ConfigError(f"this run has no population effects to plot. {' '.join(self.notes[:1])}")
        import_optional_module("plot", "matplotlib", "matplotlib", "report")
        from dmtl.results.report._curve_figure import plot_curves
        from dmtl.results.report._forest import forest_plot

        return plot_curves(self) if self.curves else forest_plot(self)

    def __repr__(self) -> str:
        return format_summary(self)


def format_summary(summary: FitSummary, all_tasks: bool = False, task_table: bool = True) -> str:
    """Return the summary as paragraphs and tables.

    With ``all_tasks`` no table is shortened. Without ``task_table`` the table of each task's effects is left out.
    """
    reduced_summary = summary if all_tasks else _keep_shared_effects(summary)
    sections = [
        _format_heading(summary),
        _describe_features(summary, all_tasks),
        _format_effects(reduced_summary),
        _describe_terms(summary),
        _describe_certified(reduced_summary),
        _format_importances(summary, all_tasks),
        _format_curves(summary, all_tasks),
        _format_between_variation(summary.between, summary.dispersion) if summary.between else [],
        _describe_flagged(summary),
        _describe_camps(summary, all_tasks),
        _format_task_effects(summary, all_tasks) if task_table else [],
        _format_validation(summary.validation) if summary.validation else [],
        [fill(escape_controls(f"Note: {note}"), _WIDTH, subsequent_indent="  ") for note in summary.notes],
    ]
    return "\n\n".join(filter(None, ("\n".join(lines) for lines in sections)))


def _format_heading(summary: FitSummary) -> Iterator[str]:
    rows = sum(task.rows or 0 for task in summary.tasks)
    size = _format_count(len(summary.tasks), "task")
    if summary.sampled_tasks:
        size += f", effects from a random sample of {summary.sampled_tasks:,} of them"
    if rows:
        size += f", {_format_count(rows, 'complete row' if rows == summary.complete_rows else 'row')}"
    method = f"method {summary.method}, " if summary.method else ""
    yield escape_controls(f"{summary.target} by {summary.task_column}: {size}; {method}loss {summary.loss}")


def _keep_shared_effects(summary: FitSummary) -> FitSummary:
    """Return the summary with only the population effects of the intercept and of its shared features, if any."""
    if not (summary.shared_features and summary.effects):
        return summary
    return replace(
        summary, effects=select_effects(summary.effects, [feature.name for feature in summary.shared_features])
    )


def _describe_features(summary: FitSummary, all_tasks: bool) -> Iterator[str]:
    """Yield the lines on the shared features, and on those that are specific to single tasks."""
    if not summary.shared_features:
        return
    unit = summary.shared_features[0].importance
    rows = [
        [feature.name, _format_number(feature.importance, unit), str(feature.tasks)]
        for feature in summary.shared_features
    ]
    yield escape_controls(f"Shared features, by their typical effect for one standard deviation, in {summary.scale}")
    yield from _format_table([["", "importance", "tasks that rely on it"], *rows])
    if tasks := [task for task in summary.tasks if task.own_features]:
        yield f"\nFeatures of single tasks: {_format_count(len(tasks), 'task')}"
        for task in tasks if all_tasks else tasks[:_MAX_TABLE_ROWS]:
            yield escape_controls(f"  {task.name}: {', '.join(task.own_features)}")
    if not all_tasks:
        yield "  'dmtl summary RUN --all' has all tasks and effects."


def _format_effects(summary: FitSummary) -> Iterator[str]:
    """Yield the table of the population effects and the reference levels, or nothing if there are no effects."""
    if not summary.effects:
        return
    deviations = summary.between.sd if summary.between else {}
    rows = [["", "estimate", "std. error", "95 % low", "95 % high", "SD between tasks", "p"]]
    for effect in summary.effects:
        if effect.estimate is None:
            rows.append([effect.name, "not determined", "", "", "", "", ""])
        else:
            figures = effect.estimate, effect.se, effect.low, effect.high, deviations.get(effect.name)
            rows.append(
                [effect.name, *(_format_number(figure, effect.se) for figure in figures), _format_p_value(effect.p)]
            )
    yield escape_controls(f"Population effects, in {summary.scale}")
    yield from _format_table(rows if deviations else [[*row[:-2], row[-1]] for row in rows])
    if summary.references:
        levels = ", ".join(f"{column}={level}" for column, level in summary.references.items())
        yield fill(
            escape_controls(f"Reference levels: {levels}"), _WIDTH, initial_indent="  ", subsequent_indent="    "
        )


def _describe_terms(summary: FitSummary) -> Iterator[str]:
    """Yield the table of the joint tests of terms with several effects."""
    if not summary.terms:
        return
    rows = [["", "effects", "F", "degrees of freedom", "p"]]
    for term in summary.terms:
        name = term.name + (f" at {', '.join(term.at)}" if term.at else "")
        rows.append(
            [name, str(term.effects), _format_number(term.f), _format_number(term.dof, 10), _format_p_value(term.p)]
        )
    yield "Tests that all effects of a term are zero"
    yield from _format_table(rows)


def _format_p_value(p: float | None) -> str:
    if p is None:
        return "-"
    return "<0.0001" if p < 0.0001 else f"{p:.4f}"


def _describe_certified(summary: FitSummary) -> Iterator[str]:
    """Yield the table of the intervals that hold despite Byzantine tasks, and their assumptions, if there are any."""
    if not summary.assumptions:
        return
    rows = [["", "95 % low", "95 % high", "sign survives"]]
    for effect in summary.effects:
        if certified := effect.certified:
            tolerated_tasks = (
                "-" if certified.sign_survives is None else _format_count(certified.sign_survives, "wrong task")
            )
            rows.append(
                [
                    effect.name,
                    _format_number(certified.low, effect.se),
                    _format_number(certified.high, effect.se),
                    tolerated_tasks,
                ]
            )
    yield "Certified intervals"
    yield from _format_table(rows)
    yield fill(summary.assumptions, _WIDTH, initial_indent="  ", subsequent_indent="  ")


def _format_importances(summary: FitSummary, all_columns: bool) -> Iterator[str]:
    """Yield the table of the standard deviation that each column causes, or nothing if there are no curves."""
    if not summary.curves:
        return
    curves = summary.curves if all_columns else summary.curves[:_MAX_TABLE_ROWS]
    unit = _find_rounding_scale(summary.curves)
    rows = [["", "importance", "curve alone", "SD between tasks"]]
    for curve in curves:
        figures = curve.importance, curve.curve_sd, curve.between_sd
        rows.append([curve.name, *(_format_number(figure, unit) for figure in figures)])
    yield escape_controls(
        f"Standard deviation that each column causes, with and without interactions, in {summary.scale}"
    )
    yield from _format_table(rows)


def _format_curves(summary: FitSummary, all_columns: bool) -> Iterator[str]:
    """Yield the table of each curve at a few quantiles or levels; ``all_columns`` shows all curves and levels."""
    if not summary.curves:
        return
    curves = summary.curves if all_columns else summary.curves[:_MAX_TABLE_COLUMNS]
    unit = _find_rounding_scale(summary.curves)
    rows = [["", "at", "estimate", "95 % low", "95 % high", "SD between tasks"]]
    is_truncated = len(curves) < len(summary.curves)
    for curve in curves:
        points = curve.points
        if curve.is_categorical and not all_columns:
            points = curve.commonest(_MAX_LEVELS)
            is_truncated |= len(points) < len(curve.points)
        elif not curve.is_categorical and len(points) > len(_QUANTILES):
            points = curve.at_quantiles(_QUANTILES)
        for index, point in enumerate(points):
            figures = point.estimate, point.low, point.high, point.between_sd
            rows.append(
                ["" if index else curve.name, point.text, *(_format_number(figure, unit) for figure in figures)]
            )
    yield "Curves: the mean change from the average when one column has a value"
    yield from _format_table(rows)
    if is_truncated:
        yield "  'dmtl summary RUN --all' has all columns and levels."


def _find_rounding_scale(curves: Sequence[Curve]) -> float:
    """Return the largest importance. The tables of curves round all numbers to its third significant digit."""
    return max(curve.importance for curve in curves)


def _format_between_variation(between: Between, dispersion: float | None) -> Iterator[str]:
    icc = "not defined for this loss" if between.icc is None else f"{between.icc:.2f}"
    rows = [] if between.level_sd is None else [["SD between tasks", _format_number(between.level_sd)]]
    if between.group_sd is not None:
        rows.append(["SD between groups within a task", _format_number(between.group_sd)])
    if dispersion is not None:
        rows.append(["dispersion of the counts, 1 / theta", _format_number(dispersion)])
    if between.residual_sd is not None:
        rows.append(["residual SD within a task", _format_number(between.residual_sd)])
    if between.level_sd is not None:
        rows.append(["intraclass correlation", icc])
    if rows:
        yield "Variation at a typical row"
        yield from _format_table(rows)


def _describe_flagged(summary: FitSummary) -> Iterator[str]:
    """Yield the lines on the tasks that are flagged or cut off, and on the caution with which tasks trust others."""
    if summary.flagged:
        yield f"Tasks that do not fit: {len(summary.flagged)} of {len(summary.tasks)}"
        yield from (escape_controls(f"  {task.name}: {task.reason}") for task in summary.flagged)
    elif any(task.flagged is not None for task in summary.tasks):
        yield "Tasks that do not fit: none"
    yield from (fill(f"Apart from that, {sentence}", _WIDTH) for sentence in describe_cut_off(summary.tasks))
    if summary.caution:
        yield fill(f"Caution: {summary.caution}", _WIDTH, subsequent_indent="  ")


def _describe_camps(summary: FitSummary, all_tasks: bool) -> Iterator[str]:
    """Yield the lines on the camps, which are clusters of tasks with slopes or units of their own."""
    if summary.camps:
        yield f"Camps: {len(summary.camps)} groups of tasks have slopes or units of their own"
    for camp in summary.camps:
        names = join_first_items(camp, len(camp) if all_tasks else _MAX_TABLE_ROWS)
        yield fill(
            escape_controls(f"{len(camp):,} tasks: {names}"), _WIDTH, initial_indent="  ", subsequent_indent="    "
        )


def _format_task_effects(summary: FitSummary, all_tasks: bool) -> Iterator[str]:
    """Yield the table of each task's effects; without ``all_tasks``, only some tasks and effects that vary."""
    names = next(([effect.name for effect in task.effects] for task in summary.tasks if task.effects), [])
    if not names:
        return
    errors = {effect.name: effect.se for effect in summary.effects}
    varying_names = [name for name in names if not summary.between or summary.between.sd.get(name, 0) > 0]
    varying_names = [
        feature.name for feature in summary.shared_features if feature.name in varying_names
    ] or varying_names
    columns = names if all_tasks else varying_names[:_MAX_TABLE_COLUMNS]
    tasks = summary.tasks if all_tasks else summary.tasks[:_MAX_TABLE_ROWS]
    rows = [["", "rows", *columns]]
    for task in tasks:
        estimates = {effect.name: effect.estimate for effect in task.effects}
        cells = [_format_number(estimates.get(name), errors.get(name)) for name in columns]
        rows.append([task.name, f"{task.rows:,}" if task.rows else "", *cells])
    yield "Effects of each task"
    yield from _format_table(rows)
    if len(tasks) < len(summary.tasks) or len(columns) < len(varying_names):
        yield "  'dmtl summary RUN --all' and the property 'task_effects' have all tasks and effects."


def _format_validation(validation: Validation) -> Iterator[str]:
    rows = [["", "this model", "each task alone", "one pooled model"]]
    rows += [
        [name, *map(_format_number, (score.model, score.alone, score.pooled))]
        for name, score in validation.list_scores()
    ]
    scope = f"{_format_count(validation.rows, 'row')} of {_format_count(validation.tasks, 'task')}"
    yield f"Cross-validated error ({validation.folds} folds, {scope}; lower is better)"
    yield from _format_table(rows)


def _format_table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the indented lines of a table with aligned columns."""
    return [
        f"  {line}".rstrip() for line in align_table([[*map(escape_controls, row)] for row in rows], left_columns=1)
    ]


def _format_number(value: float | None, error: float | None = None) -> str:
    """Format a number up to the third significant digit of its standard ``error``, or else with four digits."""
    if value is None:
        return "-"
    unit = error / 100 if error else abs(value) / 1000
    if not (isfinite(value) and unit >= 1e-7 and abs(value) < 1e12):
        return f"{value:.4g}"
    return f"{value:z.{max(0, -floor(log10(unit)))}f}"


def _format_count(count: int, noun: str) -> str:
    """Return a number followed by its noun, in the singular or the plural."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
