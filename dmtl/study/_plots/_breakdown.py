"""The figure of a study over Byzantine ranks: each screen's error under the worst attack, and the count that broke it.

Unlike the table, it scores all honest ranks of each run, and compares them with the same ranks without attack. Each
count gets a verdict by the definition of harm in ``results.verdict.harm``, whichever metric is drawn.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.arrays import group_by
from dmtl.core.errors import ConfigError, DmtlError
from dmtl.formats.studies import GRID_FILE
from dmtl.inputs.places import guard_imports
from dmtl.inputs.text import escape_controls
from dmtl.planner.plan import plan_for_runner
from dmtl.results.report import _canvas as canvas
from dmtl.results.report.figures import COLOURS, name_metric_for_axis
from dmtl.results.report.intervals import draw_bars, fit_bars
from dmtl.results.report.lettering import escape_label
from dmtl.results.scores.defence_table import NEGLIGIBLE_WEIGHT
from dmtl.results.scores.formatting import wrap_to_terminal
from dmtl.results.scores.logged import GAIN, find_direction
from dmtl.results.scores.metric import BACKDOOR_SUCCESS, TWIN_BACKDOOR_SUCCESS, WORSE_THAN_ALONE_RATIO
from dmtl.results.verdict.harm import is_rise_evident, judge_seeds
from dmtl.settings.byzantine_count import parse_count
from dmtl.settings.config import parse_config
from dmtl.settings.stored_code import admit_stored_code
from dmtl.study._comparison import describe_capacity
from dmtl.study._harm import find_unattacked_ranks, judge_harm
from dmtl.study._loop.scoring import has_loops
from dmtl.study._plots._charts import Chart, Sweep
from dmtl.study._plots.drawing import Records
from dmtl.study._results import COST_METRICS, Ranks, Result
from dmtl.study._scored_ranks import RATES, THREAT_SETTINGS, extract_errors, get_metric_sign
from dmtl.study._setup import describe_setup
from dmtl.study.statistics import (
    METHOD_SETTINGS,
    Layout,
    average_backdoor_rates,
    check_metric,
    choose_metric,
    compute_mean_interval,
    describe_comparison,
)
from dmtl.study.tables import BACKDOOR_TEXT, condense_notes, describe_backdoor, format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_BUDGET = re.compile(r"[:,][bf]=\d+(?=\+|$)|(?<=[:,])[bf]=\d+,")
"""A screen's budget, which may follow the count of attackers along one line."""
_KEY = (
    "Means over all honest ranks. Bars are 95 % intervals over seeds. A line is solid as far as its screen tolerates."
)
_VERDICTS = "broke", "harmed", "not judged", "uncertain", "no credit", "withstood", "no attack acted"
"""Of the verdicts on several attacks, the first in this order counts."""
_BROKE, _HARMED, _NOT_JUDGED, _UNCERTAIN, _NO_CREDIT, _WITHSTOOD, _NO_ATTACK = _VERDICTS
_MEANINGS = {
    _HARMED: "an attack did harm, as a run judges it against the same ranks without attack: one rank's error tripled, "
    "or a paired test confirms that the mean error or log loss rose by a tenth, or that a backdoor works.",
    _BROKE: "an attack did such harm that a run diverged, or the mean error or log loss doubled.",
    _UNCERTAIN: "the error rose, but rows and seeds are too few to confirm it.",
    _NO_CREDIT: "the method used no honest message or has the error of learning alone: it may have stopped borrowing.",
    _NOT_JUDGED: "a verdict needs all runs of its count, and the same runs with byzantine=0, or for a backdoor its "
    "twin. The score of a loop must be an error or a share.",
}


def draw_chart(sweep: Sweep, width: int) -> Chart:
    """Return the chart, with a line for each method and screen, and a panel for each other varied condition."""
    grid, layout = sweep.grid, sweep.layout
    if "byzantine" not in grid.over or layout.metric in COST_METRICS:
        raise ConfigError("the figure breakdown shows an error, and needs a study with --over byzantine=0..7.")
    varied = [name for name, values in grid.over.items() if len(layout.where.get(name, values)) > 1]
    line_settings = [name for name in layout.rows or METHOD_SETTINGS if name in varied and name != "byzantine"]
    panel_settings = [name for name in varied if name not in (*line_settings, *THREAT_SETTINGS)]
    panels = defaultdict[str, dict[str, list[Result]]](lambda: defaultdict(list))
    screen = _BUDGET.sub("", max((run.setup.get("screen", "") for run in sweep.included), default="")) or "default"

    def locate(settings: Mapping[str, str]) -> tuple[str, str]:
        line = ", ".join(map(settings.__getitem__, line_settings)) or settings.get("screen", screen)
        return ", ".join(f"{name} {settings[name]}" for name in panel_settings), line

    for run in (run for run in sweep.included if not run.failed):
        panel, line = locate(run.settings)
        panels[panel][line].append(run)
    references = dict(zip(map(id, sweep.results), find_unattacked_ranks(sweep.results), strict=True))
    gaps = _list_gaps(sweep)
    if not panels:
        raise ConfigError("the figure breakdown would be empty, because no run with these settings has results.")
    inches = canvas.WIDTHS[width or min(len(panels), 2)]
    figure, all_axes = canvas.make_panels([*panels], inches, 2.2, 2.9 if inches > 4 else 2.5)
    records: Records = []
    tables = []
    doubts: list[str] = []
    outcomes = {_BROKE}
    for axes, (panel, lines) in zip(all_axes, panels.items(), strict=True):
        runs = [run for line_runs in lines.values() for run in line_runs]
        metric = choose_metric(runs, "test_error" if layout.metric == "accuracy" else layout.metric)[0]
        check_metric(runs, metric, must_be_common=False)
        name = "1 - " * (get_metric_sign(metric) < 0) + name_metric_for_axis(metric)
        name = "100 - gain in %" if metric == GAIN else name
        rows = [[", ".join(line_settings) or "screen", "tolerates", "outcome", "loses to alone"]]
        for line, line_runs in lines.items():
            counts = _count_attackers(line_runs, runs)
            gap_labels = {settings["byzantine"] for settings in gaps if locate(settings) == (panel, line)}
            gap_counts = {_read_count(label, runs) for label in gap_labels}
            verdicts = dict.fromkeys(gap_counts - {0}, _NOT_JUDGED)
            for count in {*counts} - gap_counts - {0}:
                attacked = [run for run, run_count in zip(line_runs, counts, strict=True) if run_count == count]
                verdicts[count] = _judge_count(attacked, references)
            points = [*_measure_points(line_runs, counts, metric, references)]
            for point in points:
                verdict = verdicts.get(point["byzantine"], "")
                point |= {"broken": int(verdict == _BROKE), "verdict": verdict}
            capacity = _find_capacity(sweep, line_runs, counts, doubts)
            loss = next((str(point["byzantine"]) for point in points if point["mean"] > point["alone"]), "-")
            rows.append([escape_controls(line), capacity, _describe_outcome(verdicts), loss])
            outcomes |= {*verdicts.values()}
            records += [{"panel": panel, "line": line, "metric": name, "tolerates": capacity} | row for row in points]
        rows = [row if _has_baseline(records) else row[:-1] for row in rows]
        tables.append(f"{escape_controls(panel)}\n{format_aligned_rows(rows)}".lstrip("\n"))
        axes.set(xlabel="Byzantine ranks", ylabel=escape_label(f"{name}, worst attack"))
        _draw_panel(axes, [record for record in records if record["panel"] == panel], records, grid.has_baseline)
        if metric in RATES:
            canvas.limit_to_rates(axes)
        fit_bars(axes, (min(0.0, axes.get_ylim()[0]), 1.0 if metric in RATES else np.inf))
    canvas.add_legend(figure)
    notes = _list_notes(sweep, records, outcomes, doubts)
    text = "".join(f"{wrap_to_terminal(escape_controls(note), '  ')}\n" for note in notes)
    return Chart(figure, records, " ".join([_KEY, *notes]), "\n\n".join([*tables, text]))


def _list_gaps(sweep: Sweep) -> list[Mapping[str, str]]:
    """Return the settings of each included run that has failed or is missing."""
    runs = (*sweep.grid.list_missing(sweep.results), *(run.settings for run in sweep.results if run.failed))
    return [run for run in runs if all(run[name] in labels for name, labels in sweep.layout.where.items())]


def _judge_count(runs: Sequence[Result], references: Mapping[int, Ranks]) -> str:
    """Return the worst verdict on the attacks of one count. ``references`` has the unattacked ranks by a run's id."""
    if not all(references[id(run)] for run in runs):
        return _NOT_JUDGED
    if not all(run.ranks for run in runs):
        return _BROKE
    seeds_by_threat = group_by(runs, _name_threat)
    return min((_judge_attack(seeds, references) for seeds in seeds_by_threat.values()), key=_VERDICTS.index)


def _judge_attack(seeds: Sequence[Result], references: Mapping[int, Ranks]) -> str:
    """Return the verdict on the seeds of one attack. As in a run, a classifier is also judged by its loss."""
    metric = choose_metric(seeds, "")[0]
    metrics = [metric, "test_loss"] if metric in RATES else [metric]
    samples = np.array([[_average_errors(run, references[id(run)], name) for run in seeds] for name in metrics])
    seed_levels = [judge_harm(run, references[id(run)]) for run in seeds]
    if has_loops(seeds):  # Their numbers of test rows are unknown, so only the seeds can confirm a rise.
        seed_levels = ["none"] * len(seeds)
        if not (find_direction(metric) and (samples[0, :, :2] >= 0).all()):
            return _NOT_JUDGED
        samples = samples[:1]
    levels = {judge_seeds(seed_levels, *sample.T[:2].tolist()) for sample in samples}
    means = samples.mean(axis=1)
    if "harmful" in levels:
        return _BROKE if any(is_rise_evident(error, unattacked) for error, unattacked, _ in means) else _HARMED
    if "uncertain" in levels:
        return _UNCERTAIN
    if any(
        extract_errors(run.ranks, BACKDOOR_SUCCESS) and not extract_errors(run.ranks, TWIN_BACKDOOR_SUCCESS)
        for run in seeds
    ):
        return _NOT_JUDGED
    if all(run.powerless or not run.share for run in seeds):
        return _NO_ATTACK
    error, unattacked, alone = means[0]
    has_no_gain = alone <= WORSE_THAN_ALONE_RATIO * error and min(error, unattacked) <= WORSE_THAN_ALONE_RATIO * alone
    return _NO_CREDIT if has_no_gain or any(map(_has_stopped_borrowing, seeds)) else _WITHSTOOD


def _has_stopped_borrowing(run: Result) -> bool:
    """Return whether half of a run's honest ranks used no honest message, or their last ones had no weight."""
    trust = extract_errors(run.ranks, "trust_honest").values()  # These are 1 minus the trust.
    return 2 * run.isolated >= len(run.ranks) or min(trust, default=0) > 1 - NEGLIGIBLE_WEIGHT


def _describe_outcome(verdicts: Mapping[int, str]) -> str:
    """Return how far a line withstood the attacks, the first count at which that is in doubt, and its worst verdict."""
    counts = sorted(count for count, verdict in verdicts.items() if verdict != _NO_ATTACK)
    other_counts = [count for count in counts if verdicts[count] != _WITHSTOOD]
    if not other_counts:
        return f"withstood these attacks up to {counts[-1]}" if counts else _NO_ATTACK
    worst_count = min(other_counts, key=lambda count: _VERDICTS.index(verdicts[count]))
    clauses = [f"{verdicts[count]} at {count}" for count in sorted({other_counts[0], worst_count})]
    if counts[0] < other_counts[0] and len(clauses) == 1 and verdicts[worst_count] != _BROKE:
        clauses.insert(0, f"withstood up to {counts[counts.index(worst_count) - 1]}")
    return "; ".join(clauses)


def _has_baseline(records: Records) -> bool:
    return not all(np.isnan(record["alone"]) for record in records)


def _list_notes(sweep: Sweep, records: Records, outcomes: set[str], doubts: Sequence[str]) -> list[str]:
    """Return the meanings of the table's columns, the reasons for doubt, and the setup."""
    grid, results = sweep.grid, sweep.included
    attacks = dict.fromkeys(run.settings["attack"] for run in results if "attack" in run.settings)
    gap_count = len(_list_gaps(sweep))
    return [
        "tolerates: the Byzantine ranks, anywhere in this graph, whose influence on one round the screen bounds. An "
        "open budget follows the count, and the largest is taken.",
        *(f"{verdict}: {meaning}" for verdict, meaning in _MEANINGS.items() if verdict in outcomes),
        *["loses to alone: the first count at which its mean is higher, whether or not by chance."]
        * _has_baseline(records),
        *[f"Attacks: {'; '.join(attacks)}."] * bool(attacks),
        *_describe_backdoors(sweep),
        *[f"Runs that have failed or are missing: {gap_count}."] * bool(gap_count),
        *dict.fromkeys(doubts),
        *condense_notes([*describe_setup(results, grid.over), *describe_comparison(results, results)]),
    ]


def _describe_backdoors(sweep: Sweep) -> Iterator[str]:
    """Yield a sentence with both success rates for each combination of settings that has a backdoor."""
    rates = average_backdoor_rates(sweep.included, Layout(tuple(sweep.grid.over)))
    if rates:
        cells = (f"{' '.join(row)}: {describe_backdoor(pair)}" for (row, _), pair in rates.items())
        yield f"{BACKDOOR_TEXT.capitalize()}: {'; '.join(cells)}."


def _count_attackers(runs: Sequence[Result], panel_runs: Sequence[Result]) -> list[int]:
    """Return the number of Byzantine ranks of each run. One that diverged has not stored it, but others may have."""
    return [
        round(run.share * len(run.tasks))
        if run.ranks or (run.setup and "byzantine" not in run.setup)
        else _read_count(run.settings["byzantine"], panel_runs)
        for run in runs
    ]


def _read_count(label: str, panel_runs: Sequence[Result]) -> int:
    """Return the number of Byzantine ranks that a value of ``byzantine`` means in a panel."""
    if run := next((run for run in panel_runs if run.share and run.settings["byzantine"] == label), None):
        return round(run.share * len(run.tasks))
    try:
        return parse_count(label).resolve(max(len(run.tasks) for run in panel_runs))
    except ConfigError:  # The label lists ranks.
        return 0 if label == "none" else len(label.strip(",").split(","))


def _name_threat(run: Result) -> str:
    return ", ".join(run.settings[name] for name in reversed(THREAT_SETTINGS) if name in run.settings)


def _average_errors(run: Result, unattacked: Ranks, metric: str) -> list[float]:
    """Return the mean error of a run's honest ranks: in the run, without attack and alone. It is NaN if unknown."""
    sides = (extract_errors(ranks, metric) for ranks in (run.ranks, unattacked, run.alone))
    errors = [[error for rank, error in side.items() if rank in run.ranks or not run.ranks] for side in sides]
    means = [float(np.mean(values or np.nan)) for values in errors]
    return [means[0] if run.ranks else np.inf, *means[1:]]


def _measure_points(
    runs: Sequence[Result], counts: Sequence[int], metric: str, references: Mapping[int, Ranks]
) -> Iterator[dict[str, Any]]:
    """Yield the error under the worst attack for each count of attackers, in rising order."""
    samples = defaultdict[int, dict[str, dict[int, list[float]]]](lambda: defaultdict(dict))
    for run, count in zip(runs, counts, strict=True):
        errors = _average_errors(run, references[id(run)], metric)
        if metric == BACKDOOR_SUCCESS:  # A run without attackers has no trigger.
            errors[1] = _average_errors(run, {}, TWIN_BACKDOOR_SUCCESS)[0]
        if not np.isnan(errors[0]):  # A metric such as a backdoor's success exists only in some runs.
            samples[count][_name_threat(run)][run.seed] = errors
    for count, threats in sorted(samples.items()):
        seeds = {threat: np.array([*sample.values()]).T for threat, sample in threats.items()}
        worst = max(seeds, key=lambda threat: seeds[threat][0].mean())
        mean, reference, alone = map(float, seeds[worst].mean(axis=1))
        yield {
            "byzantine": count,
            "mean": mean,
            "spread": compute_mean_interval(seeds[worst][0]).spread,
            "seeds": len(threats[worst]),
            "worst_attack": worst.rpartition(", ")[0] * bool(count),
            "reference": reference,
            "alone": alone,
            "diverged": int(mean == np.inf),
        }


def _find_capacity(sweep: Sweep, runs: Sequence[Result], counts: Sequence[int], doubts: list[str]) -> str:
    """Return what the screen of the runs with most attackers tolerates on all seeds. Failures go to ``doubts``."""
    stored = {(run.seed, run.setup.get("screen")): run.capacity for run in runs if run.taken}
    admit = partial(admit_stored_code, settings_file=(sweep.folder or Path()) / GRID_FILE)
    capacities = set()
    for run in {run.seed: run for run, count in zip(runs, counts, strict=True) if count == max(counts)}.values():
        try:  # A run may have stored none, as after a divergence.
            if not (capacity := run.capacity or stored.get((run.seed, run.setup.get("screen")))):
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
        x += (
            0.03 * (counts[-1] - counts[0] or 10) * (index - (len(lines) - 1) / 2) / len(lines)
        )  # No line hides another.
        style: dict[str, Any] = {"color": COLOURS[index % len(COLOURS)], "lw": 1.3, "ms": 4, "clip_on": False}
        marker = "osD^vPX"[index % 7]
        is_off = y > ceiling
        y[is_off] = top
        draw_bars(axes, x[~is_off], y[~is_off], spread[~is_off], style["color"])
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
    if len(counts) == 1:
        axes.set_xlim(counts[0] - 0.5, counts[0] + 0.5)
    canvas.style_axes(axes)
