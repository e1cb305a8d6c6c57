"""Sentences on the tasks of a finished run that do not fit the others, for the run's closing lines and its report."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from dmtl.formats._reading import skip_if_incomplete
from dmtl.inputs.text import escape_controls
from dmtl.results.models.summary import (
    MISSING_REASON,
    FitSummary,
    describe_cut_off,
    describe_overdispersion,
    describe_unfinished_fit,
    name_tasks,
)
from dmtl.results.storage.sites import read_ranks_by_task

_MAX_SENTENCES = 8


def read_model_summary(folder: Path, method: str, methods: Collection[str] = ("mixed-model",)) -> FitSummary | None:
    """Return the summary of the run in a folder, or None if its models cannot be read.

    The result is also None unless the run's ``method`` is among ``methods``, because the models of other methods may be
    large and flag no task.
    """
    if method not in methods:
        return None
    from dmtl.results.models.trained import Trained

    with skip_if_incomplete():  # That a run is unfinished is reported where its logs are read.
        return Trained(folder).summary()
    return None  # type: ignore[unreachable]


def describe_flagged(
    summary: FitSummary | None, named_tasks: Collection[str] = (), folder: Path | None = None
) -> list[str]:
    """Return a sentence for each reason why tasks were flagged, with the rarest reason first.

    Sentences on tasks that were cut off, and on faults of the fit, follow. Other lines cover the ``named_tasks``.
    Given the run's ``folder``, tasks whose names are numbers are called by their ranks, as in its closing lines.
    """
    names_by_reason: dict[str, list[str]] = {}
    tasks = [task for task in summary.tasks if task.name not in named_tasks] if summary else []
    names_any_task = any(task.flagged or task.cut_off or task.lacks_summaries for task in tasks)
    ranks = read_ranks_by_task(folder) if folder and names_any_task else {}
    for task in (task for task in tasks if task.flagged):
        names_by_reason.setdefault(task.reason, []).append(task.name)
    groups = sorted(names_by_reason.items(), key=lambda group: len(group[1]))
    sentences = [_describe_group(reason, names, ranks) for reason, names in groups[:_MAX_SENTENCES]]
    if remaining_names := [name for _, names in groups[_MAX_SENTENCES:] for name in names]:
        sentences.append(_describe_group("'dmtl summary' gives the reason", remaining_names, ranks))
    sentences += describe_cut_off(tasks, ranks)
    return sentences + describe_unfinished_fit(summary) + describe_overdispersion(summary)


def _describe_group(reason: str, names: Sequence[str], ranks_by_task: Mapping[str, int]) -> str:
    """Return a sentence that says that the named tasks are missing or do not fit the others, for the given reason."""
    verbs, finding = (("is", "are"), "missing") if reason == MISSING_REASON else (("does", "do"), "not fit the others")
    subject = name_tasks(names, ranks_by_task)
    if len(names) == 1:
        return escape_controls(f"{subject} {verbs[0]} {finding}: {reason}.")
    return escape_controls(f"{subject} {verbs[1]} {finding}. For each, {reason}.")
