"""The figure of a study over graphs: the rounds or bytes to a common distance from the minimiser, by spectral gap."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from dmtl.core.errors import ConfigError, DmtlError
from dmtl.formats.releases import is_other_release
from dmtl.formats.studies import GRID_FILE
from dmtl.inputs.places import guard_imports
from dmtl.inputs.text import join_first_items
from dmtl.results.report._canvas import WIDTHS, add_legend, make_panels, set_log_scale, style_axes
from dmtl.results.report.figures import COLOURS
from dmtl.results.report.lettering import escape_label
from dmtl.results.scores.formatting import wrap_to_terminal
from dmtl.settings.stored_code import ConsentError, admit_stored_code
from dmtl.study._plots._arrival import MAX_DISTANCE, Arrival, load_arrival, measure_arrival, store_arrival
from dmtl.study._plots._charts import Chart, Sweep
from dmtl.study._plots.drawing import Records
from dmtl.study._plots.sources import describe_redrawn_lines, get_repeated_settings, locate_files
from dmtl.study.runs import show_progress
from dmtl.study.statistics import compute_mean_interval
from dmtl.study.tables import format_aligned_rows

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

_GRAPH_SETTINGS = ("topology", "ranks", "tasks", "weights")
_SUITABLE_RUNS = (
    "The figure suits linear models with a smooth loss, and methods such as pdmm, exact-diffusion, laplacian or "
    "trace-norm with a fixed strength. For others, compare the errors by --plot convergence."
)


def draw_chart(sweep: Sweep, width: int) -> Chart:
    """Return the chart, with a point for each graph and a line for each combination of the other settings."""
    if sweep.grid.has_loop:
        raise ConfigError("the figure spectral-gap needs the minimiser of a built-in loss. Give --plot convergence.")
    metric = sweep.layout.metric or "rounds"
    if metric not in ("rounds", "bytes"):
        raise ConfigError(f"the figure spectral-gap has no metric {metric!r}. Give rounds or bytes.")
    if sweep.grid.over.keys().isdisjoint(_GRAPH_SETTINGS):
        raise ConfigError("the figure spectral-gap needs a study over graphs, as with --over topology=ring,torus.")
    points, omissions = _measure_points(sweep)
    if not points:
        raise ConfigError(f"the figure spectral-gap would be empty. {' '.join(omissions) or 'No run has results.'}")
    records: Records = []
    rows = [["line", "graph", "spectral gap", metric, "distance"]]
    for (line, graph), seeds in points.items():
        distance = float(np.max([seed.distance for seed in seeds]))
        arrived = sum(seed.distance < MAX_DISTANCE for seed in seeds)
        cost = compute_mean_interval([getattr(seed, metric) if arrived == len(seeds) else np.nan for seed in seeds])
        gap = float(np.mean([seed.gap for seed in seeds]))
        records.append({"panel": "", "line": line, "graph": graph, "spectral_gap": gap, "metric": metric})
        records[-1] |= {"mean": cost.mean, "spread": cost.spread, "distance": distance}
        records[-1] |= {"seeds": len(seeds), "arrived": arrived}
        text = f"{cost.mean:.0f}" + f" +- {cost.spread:.0f}" * (len(seeds) > 1)
        if arrived < len(seeds):
            rounds = max(seed.rounds for seed in seeds)
            text = f"not in {rounds:.0f} rounds" if np.isfinite(distance) else "diverged"
            text += f" ({arrived} of {len(seeds)} seeds arrived)" * bool(arrived)
        rows.append([line, graph, f"{gap:.3g}", text, f"{distance:.3g}"])
    drawn_records = [record for record in records if record["spectral_gap"] > 0 and record["mean"] != 0]
    notes = [
        f"The {metric}{' that a rank sends' * (metric == 'bytes')} until the honest models are within {MAX_DISTANCE:g} "
        "of the minimiser of their run's objective, relative to its norm. Runs are repeated without their stopping "
        "criterion, until they arrive, come no closer, or have used all their rounds."
    ]
    if any(len(seeds) > 1 for seeds in points.values()):
        notes.append("Costs are means over seeds, bars their 95 % intervals, and the distance is the largest.")
    if any(seed.is_goal_assumed for seeds in points.values() for seed in seeds):
        notes.append("Your own method is taken to seek one common model, unless it extends a built-in one.")
    notes += ["A gap or cost of 0 is not drawn."] * (len(drawn_records) < len(records))
    notes += describe_redrawn_lines(
        [" on ".join(filter(None, key)) for key, seeds in points.items() if any(seed.is_redrawn for seed in seeds)]
    )
    caption = " ".join([*notes, *omissions])
    figure = _draw_costs(drawn_records, metric, WIDTHS[width or 1])
    return Chart(figure, records, caption, f"{format_aligned_rows(rows, 2)}\n\n{wrap_to_terminal(caption)}\n")


def _measure_points(sweep: Sweep) -> tuple[dict[tuple[str, str], list[Arrival]], list[str]]:
    """Return the arrival of each seed by line and graph, and sentences on the points that are left out."""
    varied_settings = [name for name, values in sweep.grid.over.items() if len(values) > 1]
    points = defaultdict[tuple[str, str], list[Arrival]](list)
    reasons: dict[tuple[str, str], str] = {}
    folder = sweep.folder
    is_other = is_other_release(sweep.grid.release)
    guard = guard_imports(partial(admit_stored_code, settings_file=folder / GRID_FILE)) if folder else nullcontext()
    home = None if is_other else folder
    arrivals = {result.key: arrival for result in sweep.included if home and (arrival := load_arrival(home, result))}
    results: Iterator[Any] = iter(sweep.included)
    results = show_progress(results, len(sweep.included), quiet=all(run.key in arrivals for run in sweep.included))
    with guard, np.errstate(all="ignore"):
        for result in results:
            values = {name: result.settings[name] for name in varied_settings}
            labels = {name: value if value[:1].isalpha() else f"{name} {value}" for name, value in values.items()}
            graph = ", ".join(labels.pop(name) for name in _GRAPH_SETTINGS if name in labels)
            key = (", ".join(labels.values()) or result.setup.get("algorithm", "all runs"), graph)
            try:
                if result.failed or result.key not in sweep.grid.settings:
                    raise ConfigError("its run failed" if result.failed else "its settings are missing")
                if result.key not in arrivals:
                    settings = locate_files(get_repeated_settings(sweep.grid, result), folder)
                    arrivals[result.key] = measure_arrival(settings, result, is_other)
                    if home:
                        store_arrival(arrivals[result.key], home, result)
                points[key].append(arrivals[result.key])
            except ConsentError:
                raise
            except (DmtlError, np.linalg.LinAlgError) as error:  # The remaining seeds would flatter the method.
                reasons[key] = str(error).rstrip(".")
    omissions = []
    for reason in dict.fromkeys(reasons.values()):
        names = [" on ".join(filter(None, key)) for key in reasons if reasons[key] == reason]
        omissions.append(f"Left out {join_first_items([*map(repr, names)], 3)}: {reason}.")
    return {key: points[key] for key in points if key not in reasons}, omissions + [_SUITABLE_RUNS] * bool(reasons)


def _draw_costs(records: Records, metric: str, width: float) -> Figure:
    """Draw the costs and the reference slopes. A point that has not arrived is a cross above, with its distance."""
    from matplotlib.ticker import StrMethodFormatter

    figure, (axes,) = make_panels([""], width, 3, 3.2)
    records = sorted(records, key=lambda record: record["spectral_gap"])
    gaps = np.array([record["spectral_gap"] for record in records] or [1.0])
    costs = [record["mean"] for record in records if record["mean"] > 0] or [1.0]
    lines = sorted({record["line"] for record in records})
    crossed_lines = sorted({record["line"] for record in records if np.isnan(record["mean"])})
    for index, line in enumerate(lines):
        points = [record for record in records if record["line"] == line]
        colour = COLOURS[index % len(COLOURS)]
        x, y, spread = np.array([[point[name] for point in points] for name in ("spectral_gap", "mean", "spread")])
        marker = "osD^vP*"[index % 7] if np.isfinite(y).any() else "x"
        axes.errorbar(x, y, spread, fmt=f"{marker}-", color=colour, ms=3.5, lw=0.9, label=escape_label(line))
        for point in (point for point in points if np.isnan(point["mean"])):
            spot = (point["spectral_gap"], 0.97 - 0.1 * crossed_lines.index(line))
            style: dict[str, Any] = {"color": colour, "transform": axes.get_xaxis_transform()}
            axes.plot(*spot, "x", ms=4, **style)
            text = f"{point['distance']:.2g}".replace("inf", "diverged")
            axes.text(spot[0], spot[1] - 0.055, text, ha="center", size=6, **style)
    axes.plot(
        [],
        [],
        "kx",
        ms=4,
        label=f"never within {MAX_DISTANCE:g}; the number is the distance left" if crossed_lines else "",
    )
    axes.fill_between([0, 1], 1 - 0.1 * len(crossed_lines), 1, color="0.95", transform=axes.transAxes, zorder=1.8)
    has_costs = any(record["mean"] > 0 for record in records)
    for power, label, dashes in ((1, "1/gap", "--"), (0.5, "1/√gap", ":")) * has_costs:
        axes.plot(
            gaps,
            min(costs) * (gaps[-1] / gaps) ** power,
            dashes,
            color="0.5",
            lw=0.8,
            label=f"slope {label}",
            zorder=1.7,
        )
    span = (2.5 * max(costs) / min(costs)) ** (1 / max(1 - 0.1 * len(crossed_lines), 0.3))
    set_log_scale(axes, span)
    set_log_scale(axes, 100 if gaps[-1] > 20 * gaps[0] else 1, "x")
    axes.set(xlim=(gaps[0] / 1.5, gaps[-1] * 1.5), ylim=(min(costs) / 1.5, span * min(costs) / 1.5))
    axes.set(xlabel="spectral gap", ylabel=f"{metric} to a distance of {MAX_DISTANCE:g}")
    axes.yaxis.set_major_formatter(StrMethodFormatter("{x:,.0f}"))
    if span < 100:
        axes.yaxis.set_minor_formatter(StrMethodFormatter("{x:,.0f}"))
    style_axes(axes)
    axes.tick_params(which="both", length=3, pad=3, left=has_costs, labelleft=has_costs)
    _name_graphs(axes, records)
    add_legend(figure)
    return figure


def _name_graphs(axes: Axes, records: Records) -> None:
    """Name the graphs above the panel, except where a name would cover that of a smaller gap."""
    names: dict[float, str] = {}
    for record in records:
        if record["spectral_gap"] > max(names, default=0) * np.divide(*axes.get_xlim()) ** -0.04:
            names[record["spectral_gap"]] = escape_label(record["graph"])
    top = axes.secondary_xaxis("top")
    top.set_xticks([*names], [*names.values()], size=6, rotation=40, ha="left", rotation_mode="anchor")
    top.minorticks_off()
