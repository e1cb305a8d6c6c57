"""Writes the report as one HTML page with its figures inside, and the same figures as PNG files beside it."""

from __future__ import annotations

import base64
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from dmtl._inputs.files import read_text
from dmtl.core.errors import ConfigError
from dmtl.results.files import LARGEST_CONFIG
from dmtl.results.folder import replacing, writing
from dmtl.results.report._fitted import Fitted
from dmtl.results.report.answer import answers, baseline_advice
from dmtl.results.report.formatting import (
    MANY_RANKS,
    MANY_RUNS,
    describe_test_sets,
    held_out_note,
    number,
    quartiles,
    short,
    significant,
)
from dmtl.results.report.grid import Grid
from dmtl.results.report.message_status import status_shares
from dmtl.results.report.reader import Run, describe_tuning
from dmtl.results.report.summary import Outcome, RunReport, align_tasks, difference, judge_gain
from dmtl.results.report.trust_history import trust_history, trust_varies

__all__ = ["Picture", "errors_by_task", "write_page"]

_MOST_DETAILED = 4
"""The largest number of runs that get figures of their own effects and gains."""
_MOST_ON_GRAPH = 200
"""With more ranks than this, the links of a drawn graph cannot be distinguished."""


@dataclass(frozen=True, slots=True)
class Picture:
    """A rendered figure with its title, alternative text and caption."""

    section: str
    """The page's section: forest, validation, errors, gain, calibration, overview, graph, history, matrix or paper."""
    file: str
    """The name of the PNG file."""
    content: bytes
    title: str
    alt: str
    """A description of the figure for readers who cannot see it."""
    caption: str
    run: str = ""
    """The name of the run, for sections that have a figure for each run."""

    @property
    def embedded(self) -> str:
        """The PNG content as a data URL."""
        return "data:image/png;base64," + base64.b64encode(self.content).decode("ascii")

    def as_html(self) -> str:
        """Return the HTML of the title, the image and the caption. The image is left out if there is no content."""
        image = f'<img src="{self.embedded}" alt="{escape(self.alt)}">' if self.content else ""
        return f"<h3>{escape(self.title)}</h3>\n<figure>{image}<figcaption>{escape(self.caption)}</figcaption></figure>"


def write_page(
    runs: Sequence[Run],
    summaries: Sequence[RunReport],
    table: Grid | None,
    warnings: Sequence[str],
    folder: Path,
    fitted: Sequence[Fitted] = (),
    extra_pictures: Sequence[Picture] = (),
) -> Path:
    """Write report.html and its figures into ``folder`` and return the path of the page.

    ``table`` is the ``grid`` of the summaries, and ``fitted`` are the runs with a summary of their models.
    ``extra_pictures`` are further pictures, whose files have been written already.
    Raises ConfigError if matplotlib or jinja2 is not installed.
    """
    if not (find_spec("matplotlib") and find_spec("jinja2")):
        raise ConfigError("report figures need matplotlib and jinja2: pip install 'dmtl[report]'.")
    pictures = [*_pictures_of_models(fitted[:_MOST_DETAILED]), *_pictures(runs, summaries, table)]
    html = _render(runs, summaries, table, warnings, [*pictures, *extra_pictures], fitted)
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in (
            *((picture.file, picture.content) for picture in pictures),
            ("report.html", html.encode()),
        ):
            with replacing(folder / name) as file:  # A symlink in somebody else's folder may lead to any file.
                file.write(content)
    return folder / "report.html"


def errors_by_task(summaries: Sequence[RunReport]) -> list[tuple[str, list[Outcome | None]]]:
    """Return a row per task with its label and its outcome in each run, which is None if the run lacks the task."""
    outcomes_by_rank = [{outcome.rank: outcome for outcome in summary.outcomes} for summary in align_tasks(summaries)]
    rows = []
    for rank in sorted(set().union(*outcomes_by_rank)):
        row = [outcomes.get(rank) for outcomes in outcomes_by_rank]
        rows.append((next(outcome.label for outcome in row if outcome), row))
    return rows


def _render(
    runs: Sequence[Run],
    summaries: Sequence[RunReport],
    table: Grid | None,
    warnings: Sequence[str],
    pictures: Sequence[Picture],
    fits: Sequence[Fitted],
) -> str:
    from jinja2 import Environment, PackageLoader, StrictUndefined

    from dmtl.results.report.figures import metric_text

    loader = PackageLoader("dmtl.results.report", ".")
    environment = Environment(
        loader=loader, autoescape=True, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True
    )
    environment.filters.update(number=number, significant=significant, short=short)
    environment.globals.update(difference=difference, judge_gain=judge_gain)
    template = environment.get_template("page.html.j2")
    is_grid_only = _grid_only(summaries, table)
    detailed_runs = [] if is_grid_only else list(zip(runs, summaries, strict=True))
    return template.render(
        summaries=summaries,
        answers=[
            *(sentence for fit in fits for sentence in fit.describe()),
            *answers(summaries),
            *baseline_advice(runs, summaries),
        ],
        fitted=fits[:_MOST_DETAILED],
        tested=any(summary.metric for summary in summaries),
        with_trust=any(map(trust_varies, runs)),
        open_ended=[bool(run.config.get("stop")) and any(rank.ended for rank in run.ranks) for run in runs],
        with_classes=any(summary.classes for summary in summaries),
        pictures=pictures,
        grid=table,
        status_shares=status_shares(summaries),
        warnings=warnings,
        grid_only=is_grid_only,
        tasks=errors_by_task([summary for _, summary in detailed_runs]),
        held_out=held_out_note(summaries),
        test_sets=describe_test_sets(report.test_set for report in summaries)
        * any(report.metric for report in summaries),
        many_ranks=max(summary.ranks for summary in summaries) > MANY_RANKS,
        quartiles=[quartiles(summary) for _, summary in detailed_runs],
        metrics=", ".join(dict.fromkeys(metric_text(summary.metric) for summary in summaries)),
        first_command=_format_command(runs[0]),
        setups=[_describe_setup(run, summary) for run, summary in detailed_runs],
    )


def _grid_only(summaries: Sequence[RunReport], table: Grid | None) -> bool:
    """Return whether there are so many runs that the table of screens and attacks represents them."""
    return len(summaries) > MANY_RUNS and table is not None


def _describe_setup(run: Run, summary: RunReport) -> dict[str, Any]:
    """Return the settings, the command and the environment that are needed to reproduce a run."""
    try:
        toml = read_text(run.folder / "config.toml", LARGEST_CONFIG)
    except (OSError, UnicodeDecodeError):
        toml = ""
    facts = {"features": summary.features or "as in the data", **_describe_environment(run)}
    return {"name": summary.name, "toml": toml, "command": _format_command(run), "facts": facts}


def _format_command(run: Run) -> str:
    """Return the command that repeats a run."""
    launcher = f"mpirun -n {run.size} " if any(rank.start.get("mpi") for rank in run.ranks) else ""
    return f"{launcher}dmtl run --config {shlex.quote(str(run.folder / 'config.toml'))} --out again"


def _describe_environment(run: Run) -> Mapping[str, str]:
    """Return the hosts, versions and other facts of the ranks' environments, listing each distinct value once."""
    starts = [rank.start for rank in run.ranks]

    def join_distinct(values: Sequence[str]) -> str:
        return ", ".join(dict.fromkeys(filter(None, values)))

    def join_items(key: str) -> str:
        return join_distinct(
            [f"{name} {value}" for start in starts for name, value in start.get(key, {}).items() if value]
        )

    return {
        "hosts": join_distinct([str(start.get("host", "")) for start in starts]),
        "MPI library": join_distinct([str(start.get("mpi", "")) for start in starts])
        or "none: simulated in one process",
        "job": join_items("job") or "none",
        "versions": join_items("versions"),
        "Python": join_distinct([str(start.get("python", "")) for start in starts]),
        "platform": join_distinct([str(start.get("platform", "")) for start in starts]),
        "threads": join_items("threads") or "not set",
    }


def _file_name(kind: str, index: int, run: str) -> str:
    slug = re.sub(r"[^\w-]+", "-", run).strip("-")
    return f"{kind}-{index + 1}-{slug}.png"


def _pictures_of_models(fits: Sequence[Fitted]) -> Iterator[Picture]:
    """Yield the forest plot or the curves of each run, and its cross-validated gains and calibration."""
    from dmtl.results.report._curve_figure import curve_plot
    from dmtl.results.report._forest import can_draw_forest, forest_plot
    from dmtl.results.report._score_figures import calibration_plot, gain_plot
    from dmtl.results.report.figures import png

    for index, fit in enumerate(fits):
        figures = []
        if can_draw_forest(fit.model):
            figures.append(("forest", "forest", forest_plot(fit.model), _FOREST_ALT, _FOREST))
        if fit.model.curves:
            figures.append(("forest", "columns", curve_plot(fit.model), _COLUMNS_ALT, _COLUMNS))
        if fit.gains:
            figures.append(("validation", "validated-gain", gain_plot(fit.gains, fit.metric), _GAIN_ALT, _GAIN))
        if fit.class_scores:
            figure = calibration_plot({fit.name: fit.class_scores.calibration.curve}, {})
            figures.append(("validation", "validated-calibration", figure, _CALIBRATION_ALT, _CALIBRATION))
        for section, kind, figure, alt, caption in figures:
            yield Picture(section, _file_name(kind, index, fit.name), png(figure), fit.name, alt, caption, fit.name)


def _pictures(runs: Sequence[Run], summaries: Sequence[RunReport], table: Grid | None) -> list[Picture]:
    """Return the pictures of the runs' errors, learning curves, tuning and trust, or only the heat map of many runs."""
    from dmtl.results.report.figures import curves, png, streams
    from dmtl.results.report.heat_map import heat_map

    is_grid_only = _grid_only(summaries, table)
    heat_maps = []
    if table:
        alt = f"Errors of {len(table.rows)} screens under {len(table.columns)} attacks. The numbers are in the table."
        section = "errors" if is_grid_only else "overview"
        heat_maps.append(Picture(section, "heat.png", png(heat_map(table)), "Screens and attacks", alt, _HEAT))
    if is_grid_only:
        return heat_maps
    stream_figure = streams(summaries)
    alt = "Errors on new rows by round, mean and range over honest ranks. The last values are in the table."
    caption = _CURVES + _PERSONALISED * any(run.config.get("personalise") for run in runs)
    return [
        *_pictures_of_test_rows(summaries),
        Picture("overview", "curves.png", png(curves(summaries)), "Learning curves", _curves_alt(summaries), caption),
        *(
            [Picture("overview", "stream.png", png(stream_figure), "Errors on new rows", alt, _STREAM)]
            if stream_figure
            else []
        ),
        *heat_maps,
        *_pictures_of_tuning(runs, summaries),
        *_pictures_of_trust(runs, summaries),
    ]


def _pictures_of_tuning(runs: Sequence[Run], summaries: Sequence[RunReport]) -> Iterator[Picture]:
    """Yield a picture of the held-out loss at each tried value, for each tuned run."""
    from dmtl.results.report._tuning_figure import draw_searches
    from dmtl.results.report.figures import png

    for index, (run, summary) in enumerate(zip(runs, summaries, strict=True)):
        if rank := next((rank for rank in run.honest if rank.searches), None):
            (alt,) = describe_tuning(run, summary.name)
            caption = f"The values that were tried, by the votes that rank {rank.rank} has counted. {alt}"
            content = png(draw_searches(rank.searches))
            yield Picture("overview", _file_name("tuning", index, summary.name), content, "Tuning", alt, caption)


def _pictures_of_test_rows(summaries: Sequence[RunReport]) -> Iterator[Picture]:
    """Yield pictures of the errors by task, each run's gains and the calibration. Classifiers use their log loss."""
    from dmtl.results.report._score_figures import calibration_plot, gain_plot
    from dmtl.results.report.figures import MOST_BARS, errors, metric_text, png, run_colour

    reports = [summary.by_log_loss() for summary in summaries]
    if len({summary.metric for summary in reports}) > 1:
        reports = list(summaries)
    if any(summary.metric for summary in reports):
        caption = _DISTRIBUTIONS if max(len(summary.outcomes) for summary in reports) > MOST_BARS else _ERRORS
        if any(summary.baseline for summary in reports):
            caption += " The black line is the local baseline, which learns without cooperation."
        yield Picture("errors", "errors.png", png(errors(reports)), "Errors by task", _errors_alt(reports), caption)
    reports_with_gain = [(index, summary) for index, summary in enumerate(reports) if summary.gain is not None]
    for index, summary in reports_with_gain[:_MOST_DETAILED]:
        gains = [(outcome.label, outcome.gain) for outcome in summary.outcomes if outcome.gain is not None]
        content = png(gain_plot(gains, metric_text(summary.metric)))
        caption = f"{summary.name} against {summary.baseline}. {_GAIN}"
        yield Picture("gain", _file_name("gain", index, summary.name), content, summary.name, _GAIN_ALT, caption)
    if curves := {
        report.name: report.classes.calibration for report in summaries if report.classes and report.classes.calibration
    }:
        colours = {report.name: run_colour(summaries, index) for index, report in enumerate(summaries)}
        content = png(calibration_plot(curves, colours))
        yield Picture("calibration", "calibration.png", content, "Calibration", _CALIBRATION_ALT, _CALIBRATION)


def _pictures_of_trust(runs: Sequence[Run], summaries: Sequence[RunReport]) -> Iterator[Picture]:
    """Yield the graphs of runs with Byzantine ranks or varying trust, and that trust over time and as matrices."""
    from dmtl.results.report.figures import png
    from dmtl.results.report.trust_map import trust_map
    from dmtl.results.report.trust_matrices import trust_matrices

    for index, (run, summary) in enumerate(zip(runs, summaries, strict=True)):
        name = summary.name
        has_varying_weights = trust_varies(run)
        if run.size <= _MOST_ON_GRAPH and (run.byzantine or has_varying_weights):
            alt = f"Graph of {name}, its links coloured by trust."
            content = png(trust_map(run, name))
            yield Picture("graph", _file_name("trust", index, name), content, name, alt, _trust_caption(summary))
        if has_varying_weights and (figure := trust_history(run, name)):
            alt = f"Trust over time in {name}: a row per link, honest and Byzantine neighbours in two panels."
            caption = _status_caption(summary)
            yield Picture("history", _file_name("history", index, name), png(figure), name, alt, caption)
        if has_varying_weights and (figure := trust_matrices(run, name)):
            alt = f"Matrices of trust in {name} at some rounds: receivers by senders."
            yield Picture("matrix", _file_name("matrix", index, name), png(figure), name, alt, _trust_caption(summary))


_FOREST = (
    "Above: the effect of each column in the population of tasks. An interval that crosses the vertical line is "
    "compatible with no effect. Below: each task's level, and the effects that differ most between tasks. An arrow at "
    "the edge is a task that lies far outside."
)
_FOREST_ALT = "Forest plot of the population effects and of the tasks. The numbers are in the tables below."
_COLUMNS = (
    "Above: how much the score varies with each column. The light part of a bar comes from interactions with other "
    "columns. Below: the mean change of the score when one column is set to a value and the others are drawn "
    "independently. Ticks mark the deciles. Columns that are strongly correlated share their effect."
)
_COLUMNS_ALT = "The importance and the curve of each column. The importances are in the table below."
_GAIN = "Each task's error when it learns alone, less its error when it cooperates. Green is a gain, red a loss."
_GAIN_ALT = "The gain of each task over learning alone, sorted. The numbers are in the table of tasks."
_CALIBRATION = (
    "Rows that were not trained on, grouped by their predicted probability: that of the second class if there are "
    "two, and otherwise that of the predicted class. Points below the diagonal were predicted too high. Larger points "
    "have more rows."
)
_CALIBRATION_ALT = "Observed share against predicted probability. The calibration error is given above."
_ERRORS = "Test error of each task, one bar per run; lower is better. Byzantine ranks, if any, have hollow bars."
_DISTRIBUTIONS = "The cumulative distribution of the tasks' test errors in each run; further left is better."
_CURVES = (
    "Means over honest ranks by round: training loss, test error, and the root mean square distance between the "
    "messages of neighbours. A training loss that falls while the test error rises is overfitting. Disagreement that "
    "remains means that the tasks differ or that Byzantine ranks keep honest ones apart. An axis is logarithmic if its "
    "values span more than a factor of ten; values above 1e12, of diverged runs, are not drawn."
)
_PERSONALISED = (
    " In a run that personalises, the last point shows the models after that step, so its curves can jump there."
)
_STREAM = (
    "Each row is predicted before it is learned from. Left: error on all rows up to a round. Right: error on the rows "
    "of the last 50 rounds, which shows a drift of the tasks sooner. Lines are means over the honest ranks, shaded "
    "areas range from the best rank to the worst."
)
_HEAT = (
    "Mean test error of the honest ranks, one row per screen and one column per attack; lower is better. With a local "
    "baseline, which is the last row and white, blue is better than the baseline and red is worse: there, learning "
    "without cooperation would have been better. Colours saturate at three times the baseline. Grey cells have no run, "
    "and cells of several runs show their mean."
)


def _errors_alt(summaries: Sequence[RunReport]) -> str:
    parts = [f"{run.name} {number(run.error)} (worst {number(run.worst)})" for run in summaries]
    return f"Errors of each rank by run. Means: {', '.join(parts)}. The numbers are in the table by task."


def _curves_alt(summaries: Sequence[RunReport]) -> str:
    parts = [f"{run.name}: loss {number(run.loss)}, disagreement {number(run.disagreement)}" for run in summaries]
    return f"Loss, test error and disagreement by round. At the end, {'; '.join(parts)}."


def _trust_caption(summary: RunReport) -> str:
    intro = f"{summary.name}: {summary.ranks} ranks, {summary.byzantine or 'none'} of them Byzantine"
    if summary.defence and summary.error is not None:
        intro += f"; error {number(summary.error)}; attack: {summary.defence.verdict}"
    if summary.trust_honest is None:
        return f"{intro}; no message was judged."
    byzantine_text = "" if summary.trust_byzantine is None else f", in Byzantine ones {summary.trust_byzantine:.2f}"
    return f"{intro}. Mean trust in honest neighbours {summary.trust_honest:.2f}{byzantine_text}."


def _status_caption(summary: RunReport) -> str:
    counts = summary.message_status
    if counts is None:
        return f"{summary.name}: share of each message that was used, by round."
    shares = {
        "honest messages rejected": counts.false_rejections,
        "Byzantine messages used at least in part": counts.false_acceptances,
    }
    parts = [f"{100 * share:.3g} % of {messages}" for messages, share in shares.items() if share is not None]
    return f"{summary.name}: {', '.join(parts) or 'no message was received'}."
