"""The figure of a study's metric along a varied numeric setting, such as a strength or the number of ranks."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.planner.refinements.byte_budget import parse_bytes
from dmtl.results.report._canvas import WIDTHS
from dmtl.study._figures import compose_caption, draw_curves, name_line
from dmtl.study._joint_table import spell_out_rows
from dmtl.study._outputs import make_table
from dmtl.study._plots._charts import Chart, Sweep
from dmtl.study.statistics import METHOD_SETTINGS
from dmtl.study.tables import format_table

_BYTE_UNITS = {"GB": 10**9, "MB": 10**6, "kB": 10**3, "B": 1}
_NUMBER = r"(?<![\w.])(-?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?)(%|[kMG]?B|/t)?(?![\w.])"
"""A number and its unit, which are no part of a longer word."""


def draw_chart(sweep: Sweep, width: int) -> Chart:
    """Return the chart, with a line for each method, and a panel for each other varied condition."""
    setting = "stop" if sweep.along == "bytes" and has_varied_budget(sweep) else sweep.along
    if setting not in sweep.grid.over:
        sweep = _split_off_setting(sweep, setting)
    grid, layout = sweep.grid._replace(has_baseline=False), sweep.layout
    positions, unit = _read_positions(setting, layout.where.get(setting, grid.over[setting]))
    if layout.columns not in ("", setting):
        raise ConfigError(f"the columns of this figure are the values of {setting}. Leave out --columns.")
    layout = spell_out_rows([grid], layout._replace(columns=setting))
    results = sweep.results
    if varied_rows := tuple(name for name in layout.rows if len(layout.where.get(name, grid.over[name])) > 1):
        if set(METHOD_SETTINGS).isdisjoint(varied_rows) and not sweep.layout.rows:  # These then share a panel.
            layout = layout._replace(rows=varied_rows)
    elif not layout.rows:
        method = {"method": next((run.setup["algorithm"] for run in results if "algorithm" in run.setup), "default")}
        results = [run._replace(settings={**run.settings, **method}) for run in results]
        runs = {key: {**labels, **method} for key, labels in grid.runs.items()}
        grid = grid._replace(over={**grid.over, "method": [*method.values()]}, runs=runs)
        layout = layout._replace(rows=("method",))
    table = make_table(grid, results, layout)
    panels = {*map(layout.get_group, table.rows)}
    name = "budget of a rank" if setting == "stop" and has_varied_budget(sweep) else setting
    figure = draw_curves(table, WIDTHS[width or min(len(panels), 2)], (), positions, f"{name}, {unit}".strip(", "))
    records = [
        {"panel": ", ".join(layout.get_group(row)), "line": name_line(layout.rows, row), "setting": setting}
        | {"value": positions[column], "metric": table.get_metric(row, column), "mean": cell.mean}
        | {"spread": cell.spread, "seeds": cell.seeds, "beyond_guarantee": int(cell.beyond)}
        for row in table.rows
        for column in sorted(positions, key=positions.__getitem__)
        if (cell := table.cells.get((row, column)))
    ]
    return Chart(figure, records, compose_caption(table._replace(notes_file="the study")), format_table(table, "text"))


def has_varied_budget(sweep: Sweep) -> bool:
    """Return whether the included runs of a study differ in their budget of bytes, and all have one."""
    labels = sweep.layout.where.get("stop", sweep.grid.over.get("stop", ()))
    return len(labels) > 1 and all(label.startswith("bytes=") for label in labels)


def _read_positions(setting: str, labels: Sequence[str]) -> tuple[dict[str, float], str]:
    """Return the number in each label and their unit. Raise ConfigError unless the labels differ in just that."""
    if setting == "stop" and all(label.startswith("bytes=") for label in labels) and len(labels) > 1:
        budgets = {label: parse_bytes(label) for label in labels}
        unit, size = next((unit, size) for unit, size in _BYTE_UNITS.items() if size <= median(budgets.values()))
        return {label: budget / size for label, budget in budgets.items()}, unit
    numbers = {
        label: re.findall(_NUMBER, "0" if (setting, label) == ("byzantine", "none") else label) for label in labels
    }
    positions = {label: float(matches[0][0]) for label, matches in numbers.items() if len(matches) == 1}
    nonzero_labels = [label for label in positions if positions[label]]
    forms = {(re.sub(_NUMBER, "", label), numbers[label][0][1]) for label in nonzero_labels}
    if len({*positions.values()}) < max(len(labels), 2) or len(forms) > 1:
        raise ConfigError(
            f"--along {setting} needs at least two values that differ only in one number, with one unit, and the study "
            f"has: {'; '.join(labels)}. Choose some by --where, or name a component's setting, as in --along strength."
        )
    return positions, forms.pop()[1]


def _split_off_setting(sweep: Sweep, setting: str) -> Sweep:
    """Return the study in which a component's setting, such as the strength of a method, varies by itself.

    A value without that setting, such as another method, stands at every number, and so becomes a level line.
    """
    grid, layout = sweep.grid, sweep.layout
    pattern = re.compile(rf"(?<![\w.-]){re.escape(setting)}=({_NUMBER}),?")
    for owner, values in grid.over.items():
        labels = layout.where.get(owner, values)
        numbers = {label: match[1] for label in labels if (match := pattern.search(label))}
        if len({*numbers.values()}) > 1:
            break
    else:
        raise ConfigError(
            f"--along is {setting!r}, which the study does not vary. Give rounds, bytes, seconds, or a numeric setting "
            f"among: {', '.join(grid.over)}, or of their values."
        )
    stems = {label: re.sub(r"[:,](?=$|[)+/])", "", pattern.sub("", label, 1)) for label in numbers}
    stems = {
        label: stems.get(label, f"{label} (no {setting} stated)" if label in stems.values() else label)
        for label in labels
    }
    columns = [*dict.fromkeys(numbers.values())]

    def split(run_labels: Mapping[str, Any]) -> list[dict[str, Any]]:
        label = run_labels[owner]
        own_columns = [numbers[label]] if label in numbers else columns
        return [{**run_labels, owner: stems[label], setting: column} for column in own_columns if label in stems]

    runs = {f"{key}#{index}": part for key, run in grid.runs.items() for index, part in enumerate(split(run))}
    return sweep._replace(
        grid=grid._replace(over={**grid.over, owner: [*dict.fromkeys(stems.values())], setting: columns}, runs=runs),
        results=[run._replace(settings=settings) for run in sweep.results for settings in split(run.settings)],
        layout=layout._replace(where={name: values for name, values in layout.where.items() if name != owner}),
    )
