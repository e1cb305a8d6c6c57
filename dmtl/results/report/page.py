"""Writes the report as one HTML page with its figures inside, and the same figures as PNG files beside it."""

from __future__ import annotations

import base64
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from dmtl._inputs.files import read_text
from dmtl.core.errors import ConfigError
from dmtl.results.files import LARGEST_CONFIG
from dmtl.results.folder import replacing, writing
from dmtl.results.report.answer import answers, baseline_advice
from dmtl.results.report.formatting import MANY_RANKS, MANY_RUNS, held_out_note, number, quartiles
from dmtl.results.report.grid import Grid
from dmtl.results.report.message_status import status_shares
from dmtl.results.report.reader import Run
from dmtl.results.report.summary import Outcome, Summary

__all__ = ["errors_by_task", "write_page"]


@dataclass(frozen=True, slots=True)
class Picture:
    """A figure with its texts."""

    section: str
    """where it goes: overview, graph, history or matrix"""
    file: str
    """name of its PNG file"""
    content: bytes
    title: str
    alt: str
    """what it shows, for readers who cannot see it"""
    caption: str

    @property
    def embedded(self) -> str:
        """Its content as a data URL."""
        return "data:image/png;base64," + base64.b64encode(self.content).decode("ascii")


def write_page(
    runs: Sequence[Run], summaries: Sequence[Summary], table: Grid | None, warnings: Sequence[str], folder: Path
) -> Path:
    """Write report.html and its figures into ``folder`` and return the path of the page.

    ``table`` is the ``grid`` of the summaries. Raises ConfigError if matplotlib or jinja2 is not installed.
    """
    if not (find_spec("matplotlib") and find_spec("jinja2")):
        raise ConfigError("report figures need matplotlib and jinja2: pip install 'dmtl[report]'.")
    pictures = _pictures(runs, summaries, table)
    html = _render(runs, summaries, table, warnings, pictures)
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in (*((one.file, one.content) for one in pictures), ("report.html", html.encode())):
            with replacing(folder / name) as file:  # a link in somebody else's folder may lead to any file
                file.write(content)
    return folder / "report.html"


def errors_by_task(summaries: Sequence[Summary]) -> list[tuple[str, list[Outcome | None]]]:
    """Return a row per rank: its label, and its result in each run, None if the run has no such rank."""
    by_rank = [{outcome.rank: outcome for outcome in summary.outcomes} for summary in summaries]
    rows = []
    for rank in sorted(set().union(*by_rank)):
        row = [outcomes.get(rank) for outcomes in by_rank]
        rows.append((next(outcome.label for outcome in row if outcome), row))
    return rows


def _render(
    runs: Sequence[Run],
    summaries: Sequence[Summary],
    table: Grid | None,
    warnings: Sequence[str],
    pictures: Sequence[Picture],
) -> str:
    from jinja2 import Environment, StrictUndefined

    environment = Environment(autoescape=True, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True)
    environment.filters["number"] = number
    template = environment.from_string(files("dmtl.results.report").joinpath("page.html.j2").read_text("utf-8"))
    grid_only = _grid_only(summaries, table)
    shown = [] if grid_only else list(zip(runs, summaries, strict=True))
    return template.render(
        summaries=summaries,
        answers=[*answers(summaries), *baseline_advice(runs, summaries)],
        pictures=pictures,
        grid=table,
        status_shares=status_shares(summaries),
        warnings=warnings,
        grid_only=grid_only,
        tasks=errors_by_task([summary for _, summary in shown]),
        held_out=held_out_note(summaries),
        many_ranks=max(summary.ranks for summary in summaries) > MANY_RANKS,
        quartiles=[quartiles(summary) for _, summary in shown],
        metrics=", ".join(dict.fromkeys(summary.metric or "unknown" for summary in summaries)),
        first_command=_command(runs[0]),
        setups=[_setup(run, summary) for run, summary in shown],
    )


def _grid_only(summaries: Sequence[Summary], table: Grid | None) -> bool:
    """Return whether there are so many runs that the table of screens and attacks represents them."""
    return len(summaries) > MANY_RUNS and table is not None


def _setup(run: Run, summary: Summary) -> dict[str, Any]:
    """Return what is needed to reproduce a run."""
    try:
        toml = read_text(run.folder / "config.toml", LARGEST_CONFIG)
    except (OSError, UnicodeDecodeError):
        toml = ""
    facts = {"features": summary.features or "as in the data", **_environment(run)}
    return {"name": summary.name, "toml": toml, "command": _command(run), "facts": facts}


def _command(run: Run) -> str:
    """Return the command that repeats a run."""
    launcher = f"mpirun -n {run.size} " if any(rank.start.get("mpi") for rank in run.ranks) else ""
    return f"{launcher}dmtl run --config {shlex.quote(str(run.folder / 'config.toml'))} --out again"


def _environment(run: Run) -> Mapping[str, str]:
    """Return the environments of all ranks, each value once."""
    starts = [rank.start for rank in run.ranks]

    def once(values: Sequence[str]) -> str:
        return ", ".join(dict.fromkeys(filter(None, values)))

    def pairs(key: str) -> str:
        return once([f"{name} {value}" for start in starts for name, value in start.get(key, {}).items() if value])

    return {
        "hosts": once([str(start.get("host", "")) for start in starts]),
        "MPI library": once([str(start.get("mpi", "")) for start in starts]) or "none: simulated in one process",
        "job": pairs("job") or "none",
        "versions": pairs("versions"),
        "Python": once([str(start.get("python", "")) for start in starts]),
        "platform": once([str(start.get("platform", "")) for start in starts]),
        "threads": pairs("threads") or "not set",
    }


def _pictures(runs: Sequence[Run], summaries: Sequence[Summary], table: Grid | None) -> list[Picture]:
    from dmtl.results.report.figures import curves, errors, png, streams
    from dmtl.results.report.heat_map import heat_map

    heat = []
    if table:
        alt = f"Errors of {len(table.rows)} screens under {len(table.columns)} attacks. The numbers are in the table."
        heat.append(Picture("overview", "heat.png", png(heat_map(table)), "Screens and attacks", alt, _HEAT))
    if _grid_only(summaries, table):
        return heat
    alts = _errors_alt(summaries), _curves_alt(summaries)
    stream = streams(summaries)
    alt = "Errors on new rows by round, mean and range over honest ranks. The last values are in the table."
    return [
        Picture("overview", "errors.png", png(errors(summaries)), "Errors by task", alts[0], _ERRORS),
        Picture("overview", "curves.png", png(curves(summaries)), "Learning curves", alts[1], _CURVES),
        *([Picture("overview", "stream.png", png(stream), "Errors on new rows", alt, _STREAM)] if stream else []),
        *heat,
        *_pictures_of_runs(runs, summaries),
    ]


def _pictures_of_runs(runs: Sequence[Run], summaries: Sequence[Summary]) -> Iterator[Picture]:
    """Yield the graphs of all runs, then their trust by link over time, then their trust as matrices."""
    from dmtl.results.report.figures import png
    from dmtl.results.report.trust_history import trust_history
    from dmtl.results.report.trust_map import trust_map
    from dmtl.results.report.trust_matrices import trust_matrices

    slugs = (re.sub(r"[^\w-]+", "-", summary.name).strip("-") for summary in summaries)
    names = [f"{number}-{slug}.png" for number, slug in enumerate(slugs, 1)]
    each = list(zip(runs, summaries, names, strict=True))
    for run, summary, name in each:
        alt = f"Graph of {summary.name}, its links coloured by trust."
        content = png(trust_map(run, summary.name))
        yield Picture("graph", f"trust-{name}", content, summary.name, alt, _trust_caption(summary))
    for run, summary, name in each:
        if figure := trust_history(run, summary.name):
            alt = f"Trust over time in {summary.name}: a row per link, honest and Byzantine neighbours in two panels."
            yield Picture("history", f"history-{name}", png(figure), summary.name, alt, _status_caption(summary))
    for run, summary, name in each:
        if figure := trust_matrices(run, summary.name):
            alt = f"Matrices of trust in {summary.name} at some rounds: receivers by senders."
            yield Picture("matrix", f"matrix-{name}", png(figure), summary.name, alt, _trust_caption(summary))


_ERRORS = (
    "Test error of each task, one bar per run; lower is better. The black line is the local baseline, which learns "
    "without cooperation: a bar below it is a gain, a bar above it is negative transfer. Hollow bars with a red square "
    "are Byzantine ranks; no mean includes them. With more than 24 ranks, each line is the cumulative distribution of "
    "a run's errors: further left is better."
)
_CURVES = (
    "Means over honest ranks by round: training loss, test error, and the root mean square distance between the "
    "messages of neighbours. A training loss that falls while the test error rises is overfitting. Disagreement that "
    "remains means that the tasks differ or that Byzantine ranks keep honest ones apart. An axis is logarithmic if its "
    "values span more than a factor of ten; values above 1e12, of diverged runs, are not drawn."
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


def _errors_alt(summaries: Sequence[Summary]) -> str:
    parts = [f"{one.name} {number(one.error)} (worst {number(one.worst)})" for one in summaries]
    return f"Errors of each rank by run. Means: {', '.join(parts)}. The numbers are in the table by task."


def _curves_alt(summaries: Sequence[Summary]) -> str:
    parts = [f"{one.name}: loss {number(one.loss)}, disagreement {number(one.disagreement)}" for one in summaries]
    return f"Loss, test error and disagreement by round. At the end, {'; '.join(parts)}."


def _trust_caption(summary: Summary) -> str:
    ranks = f"{summary.name}: {summary.ranks} ranks, {summary.byzantine or 'none'} of them Byzantine"
    if summary.trust_honest is None:
        return f"{ranks}; no message was judged."
    byzantine = "" if summary.trust_byzantine is None else f", in Byzantine ones {number(summary.trust_byzantine)}"
    return f"{ranks}. Mean trust in honest neighbours {number(summary.trust_honest)}{byzantine}."


def _status_caption(summary: Summary) -> str:
    found = summary.message_status
    if found is None:
        return f"{summary.name}: share of each message that was used, by round."
    parts = [
        f"{100 * share:.3g} % of {messages}"
        for share, messages in (
            (found.false_rejections, "honest messages rejected"),
            (found.false_acceptances, "Byzantine messages used at least in part"),
        )
        if share is not None
    ]
    return f"{summary.name}: {', '.join(parts) or 'no message was received'}."
