"""The figure of a study over Byzantine ranks: each screen's error under the worst attack, and the count that broke it.

Unlike the table, it scores all honest ranks of each run, and compares them with the same ranks without attack.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl._inputs.text import escape_controls
from dmtl.core.errors import ConfigError, DmtlError
from dmtl.experiment._defence.byzantine_count import parse_count
from dmtl.experiment._stored_code import admit_stored_code
from dmtl.experiment.config import parse_config
from dmtl.experiment.plan import plan_for_runner
from dmtl.places import guard_imports
from dmtl.results.report import _canvas as canvas
from dmtl.results.report.figures import COLOURS, name_metric_for_axis
from dmtl.results.report.formatting import wrap_to_terminal
from dmtl.results.report.lettering import escape_label
from dmtl.study._comparison import describe_capacity, get_capacity
from dmtl.study._plots._charts import Chart, Sweep
from dmtl.study._plots.drawing import Records
from dmtl.study._results import COST_METRICS, GRID_FILE, Result
from dmtl.study._scored_ranks import RATES, THREAT_SETTINGS, extract_errors, find_unattacked_ranks, get_metric_sign
from dmtl.study._setup import describe_setup
from dmtl.study.statistics import (
    METHOD_SETTINGS,
    check_metric,
    choose_metric,
    compute_mean_interval,
    describe_comparison,
)
from dmtl.study.tables import condense_notes, format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_BREAKING_RISE = 0.1
"""The rise of a rate that breaks a screen. Any other error must double."""
_BUDGET = re.compile(r"[:,][bf]=\d+(?=\+|$)|(?<=[:,])[bf]=\d+,")
"""A screen's budget, which may follow the count of attackers along one line."""
_KEY = "Means over all honest ranks, with 95 % intervals over seeds. A line is solid as far as its screen tolerates."


def draw_chart(sweep: Sweep, width: int) -> Chart:
    """Return the chart, with a line for each method and screen, and a panel for each other varied condition."""
    grid, layout = sweep.grid, sweep.layout
    if "byzantine" not in grid.over or layout.metric in COST_METRICS:
        raise ConfigError("the figure breakdown shows an error, and needs a study with --over byzantine=0..7.")
    varied = [name for name, values in grid.over.items() if len(layout.where.get(name, values)) > 1]
    line_settings = [name for name in layout.rows or METHOD_SETTINGS if name in varied and name != "byzantine"]
    panel_settings = [name for name in varied if name not in (*line_settings, *THREAT_SETTINGS)]
    panels = defaultdict[str, dict[str, list[Result]]](lambda: defaultdict(list))
    screen = _BUDGET.sub("", max((run.setup.get("screen", "") for run in sweep.results), default="")) or "default"
    for run in (run for run in sweep.results if not run.failed):
        line = ", ".join(map(run.settings.__getitem__, line_settings)) or run.settings.get("screen", screen)
        panels[", ".join(f"{name} {run.settings[name]}" for name in panel_settings)][line].append(run)
    if not panels:
        raise ConfigError("the figure breakdown would be empty, because no run with these settings has results.")
    inches = canvas.WIDTHS[width or min(len(panels), 2)]
    figure, all_axes = canvas.make_panels([*panels], inches, 2.2, 2.9 if inches > 4 else 2.5)
    records: Records = []
    tables = []
    criteria: dict[str, None] = {}
    doubts: list[str] = []
    for axes, (panel, lines) in zip(all_axes, panels.items(), strict=True):
        runs = [run for line_runs in lines.values() for run in line_runs]
        metric = choose_metric(runs, "test_error" if layout.metric == "accuracy" else layout.metric)[0]
        check_metric(runs, metric, must_be_common=False)
        name = "1 - " * (get_metric_sign(metric) < 0) + name_metric_for_axis(metric)
        criteria[f"{name} {f'rose by {_BREAKING_RISE}' if metric in RATES else 'doubled'}"] = None
        rows = [[", ".join(line_settings) or "screen", "tolerates", "outcome", "loses to alone at"]]
        for line, line_runs in lines.items():
            counts = _count_attackers(line_runs, runs)
            points = [*_measure_points(line_runs, counts, metric)]
            capacity = _find_capacity(sweep, line_runs, counts, doubts)
            rows.append([escape_controls(line), capacity, *_judge_line(points, line_runs)])
            records += [{"panel": panel, "line": line, "metric": name, "tolerates": capacity} | row for row in points]
        rows = [row if _has_baseline(records) else row[:-1] for row in rows]
        tables.append(f"{escape_controls(panel)}\n{format_aligned_rows(rows)}".lstrip("\n"))
        axes.set(xlabel="Byzantine ranks", ylabel=escape_label(f"{name}, worst attack"))
        _draw_panel(axes, [record for record in records if record["panel"] == panel], records, grid.has_baseline)
    canvas.add_legend(figure)
    notes = _list_notes(sweep, records, " or ".join(criteria), doubts)
    text = "".join(f"{wrap_to_terminal(escape_controls(note), '  ')}\n" for note in notes)
    return Chart(figure, records, " ".join([_KEY, *notes]), "\n\n".join([*tables, text]))


def _judge_line(points: Records, runs: Sequence[Result]) -> tuple[str, str]:
    """Return where a line broke, if it did, and the first count at which it is worse than learning alone."""
    loss = next((str(point["byzantine"]) for point in points if point["mean"] > point["alone"]), "-")
    outcome = "no attack acted"
    if points and any(run.share and not run.powerless for run in runs):
        outcome = f"withstood these attacks up to {points[-1]['byzantine']}"
    if any(np.isnan(point["reference"]) for point in points):
        outcome = "not judged: no value without attack"
    return next((f"broke at {point['byzantine']}" for point in points if point["broken"]), outcome), loss


def _has_baseline(records: Records) -> bool:
    return not all(np.isnan(record["alone"]) for record in records)


def _list_notes(sweep: Sweep, records: Records, criterion: str, doubts: Sequence[str]) -> list[str]:
    """Return the meanings of the table's columns, the reasons for doubt, and the setup."""
    grid, results, layout, _ = sweep
    attacks = dict.fromkeys(run.settings["attack"] for run in results if "attack" in run.settings)
    missing_runs = [
        run for run in grid.list_missing(results) if all(run[name] in labels for name, labels in layout.where.items())
    ]
    gap_count = len(missing_runs) + sum(run.failed for run in results)
    has_references = all(find_unattacked_ranks([run for run in results if run.ranks]))
    return [
        "tolerates: the Byzantine ranks, anywhere in this graph, whose influence on one round the screen bounds. An "
        "open budget follows the count, and the largest is taken.",
        f"broke: under the worst attack a run diverged, or the mean {criterion} over all honest ranks, compared with "
        f"the same ranks without attack{', or else alone, or else with fewest attackers' * (not has_references)}.",
        *["loses to alone: its mean is higher, whether or not by chance."] * _has_baseline(records),
        *[f"Attacks: {'; '.join(attacks)}."] * bool(attacks),
        *[f"A screen may break earlier, since runs have failed or are missing: {gap_count}."] * bool(gap_count),
        *dict.fromkeys(doubts),
        *condense_notes([*describe_setup(results, grid.over), *describe_comparison(results, results)]),
    ]


def _count_attackers(runs: Sequence[Result], panel_runs: Sequence[Result]) -> list[int]:
    """Return the number of Byzantine ranks of each run. One that diverged has not stored it, but others may have."""
    size = max(len(run.tasks) for run in panel_runs)
    stored_counts = {run.settings["byzantine"]: round(run.share * len(run.tasks)) for run in panel_runs if run.share}

    def count(run: Result) -> int:
        if run.ranks or (run.setup and "byzantine" not in run.setup):
            return round(run.share * len(run.tasks))
        label = run.settings["byzantine"]
        try:
            return stored_counts.get(label) or parse_count(label).resolve(size)
        except ConfigError:  # The label lists ranks.
            return len(label.strip(",").split(","))

    return [*map(count, runs)]


def _measure_points(runs: Sequence[Result], counts: Sequence[int], metric: str) -> Iterator[dict[str, Any]]:
    """Yield the error under the worst attack for each count of attackers, in rising order."""
    samples = defaultdict[int, dict[str, dict[int, list[float]]]](lambda: defaultdict(dict))
    fewest = {run.seed: run.ranks for _, run in sorted(zip(counts, runs, strict=True), key=lambda pair: -pair[0])}
    for run, count, unattacked in zip(runs, counts, find_unattacked_ranks(runs), strict=True):
        sides = (
            extract_errors(ranks, metric)
            for ranks in (run.ranks, unattacked or run.alone or fewest[run.seed], run.alone)
        )
        errors = [[error for rank, error in side.items() if rank in run.ranks or not run.ranks] for side in sides]
        if errors[0] or not run.ranks:  # A metric such as a backdoor's success exists only in some runs.
            threat = ", ".join(run.settings[name] for name in reversed(THREAT_SETTINGS) if name in run.settings)
            means = [float(np.mean(values or np.nan)) for values in errors]
            samples[count][threat][run.seed] = [means[0] if run.ranks else np.inf, *means[1:]]
    for count, threats in sorted(samples.items()):
        seeds = {threat: np.array([*sample.values()]).T for threat, sample in threats.items()}
        worst = max(seeds, key=lambda threat: seeds[threat][0].mean())
        mean, reference, alone = map(float, seeds[worst].mean(axis=1))
        limit = reference + (_BREAKING_RISE if metric in RATES else abs(reference))
        yield {
            "byzantine": count,
            "mean": mean,
            "spread": compute_mean_interval(seeds[worst][0]).spread,
            "seeds": len(threats[worst]),
            "worst_attack": worst.rpartition(", ")[0] * bool(count),
            "reference": reference,
            "alone": alone,
            "diverged": int(mean == np.inf),
            "broken": int(mean == np.inf or mean > limit),
        }


def _find_capacity(sweep: Sweep, runs: Sequence[Result], counts: Sequence[int], doubts: list[str]) -> str:
    """Return what the screen of the runs with most attackers tolerates on all seeds. Failures go to ``doubts``."""
    stored = {(run.seed, run.setup.get("screen")): get_capacity(run.taken) for run in runs if run.taken}
    admit = partial(admit_stored_code, settings_file=(sweep.folder or Path()) / GRID_FILE)
    capacities = set()
    for run in {run.seed: run for run, count in zip(runs, counts, strict=True) if count == max(counts)}.values():
        try:  # A run may have stored none, as after a divergence.
            if not (capacity := get_capacity(run.taken) or stored.get((run.seed, run.setup.get("screen")))):
                if run.key not in sweep.grid.settings:
                    raise ConfigError("the study lacks its settings.")
                with guard_imports(admit) if sweep.folder else nullcontext():
                    capacity = describe_capacity(plan_for_runner(parse_config(sweep.grid.settings[run.key])))
        except DmtlError as error:
            doubts.append(f"unknown: {error}")
            return "unknown"
        capacities.add(capacity)
    return min(capacities, key=lambda capacity: int(capacity) if capacity.isdecimal() else np.inf)


def _draw_panel(axes: Axes, records: Records, all_records: Records, has_baseline: bool) -> None:
    """Draw the lines. An error far above learning alone and above every unbroken point is drawn at the upper edge."""
    lines = [*dict.fromkeys(record["line"] for record in all_records)]
    counts = sorted({record["byzantine"] for record in records})
    means = [record["mean"] for record in records if not record["diverged"]] or [1.0]
    sound_means = [
        value for record in records for value in (record["reference"], record["alone"]) if np.isfinite(value)
    ]
    ceiling = 10 * max(sound_means or means)
    low, high = min(means + sound_means), max(value for value in means + sound_means if value <= ceiling)
    is_clipped = any(record["mean"] > ceiling for record in records)
    is_log = low > 0 and high > 4 * low
    bottom, top = (low / 1.3, high * 1.6) if is_log else (low - 0.1 * high, high * (1.4 if is_clipped else 1.1))
    if is_log:
        canvas.set_log_scale(axes, top / bottom)
    for index, line in enumerate(lines):
        points = [record for record in records if record["line"] == line]
        x, y, spread = np.array([[point[key] for point in points] for key in ("byzantine", "mean", "spread")], float)
        capacity = points[0]["tolerates"] if points else ""
        is_tolerated = x <= (int(capacity) if capacity.isdecimal() else np.inf if capacity == "any" else 0)
        x += 0.03 * (counts[-1] - counts[0]) * (index - (len(lines) - 1) / 2) / len(lines)  # No line hides another.
        style: dict[str, Any] = {"color": COLOURS[index % len(COLOURS)], "lw": 1.3, "ms": 4, "clip_on": False}
        marker = "osD^vPX"[index % 7]
        is_off = y > ceiling
        y[is_off] = top
        axes.vlines(x[~is_off], (y - spread)[~is_off], (y + spread)[~is_off], style["color"], lw=0.7, alpha=0.5)
        axes.plot(x, y, f"{marker}:", markevery=~is_off, mfc="white", **style)
        axes.plot(
            x[is_tolerated],
            y[is_tolerated],
            f"{marker}-",
            markevery=~is_off[is_tolerated],
            label=escape_label(line),
            **style,
        )
        axes.plot(x[is_off], y[is_off], "x", **style)
    axes.plot([], [], "o:", color="0.3", mfc="white", ms=4, label="beyond what it tolerates")
    axes.plot([], [], "x", color="0.3", ms=4, label=canvas.OFF_SCALE * is_clipped)
    baselines = {
        record["byzantine"]: record["alone"]
        for record in sorted(records, key=lambda record: (-record["diverged"], -record["alone"]))
        if np.isfinite(record["alone"])
    }
    if baselines and has_baseline:
        axes.plot(*zip(*sorted(baselines.items()), strict=True), **canvas.ALONE_LINE)
    axes.set_ylim(max(bottom, min(low, 0)), top or 1)
    axes.set_xticks(counts[:: 1 + len(counts) // 13])
    canvas.style_axes(axes)
