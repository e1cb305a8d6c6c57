"""The tasks of a finished run that do not fit the others, for the closing lines of a run and for its report."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from dmtl._inputs.text import list_some, visible
from dmtl.core.errors import ResultsError
from dmtl.results._model.summary import FitSummary, describe_cut_off, describe_overdispersion

__all__ = ["describe_flagged", "read_model_summary"]

_MOST_SENTENCES = 8
_MOST_NAMES = 6


def read_model_summary(folder: Path, method: str, methods: Collection[str] = ("mixed-model",)) -> FitSummary | None:
    """Return the summary of the run in a folder; None if its models cannot be read.

    It is also None unless its ``method`` is among ``methods``: other models may be large, and flag no task.
    """
    if method not in methods:
        return None
    from dmtl.results._model.trained import Trained

    try:
        return Trained(folder).summary()
    except ResultsError:  # The run is unfinished, and its reader says so.
        return None


def describe_flagged(summary: FitSummary | None) -> list[str]:
    """Return a sentence for each reason with its tasks, the rarest first, and others on cuts and overdispersion."""
    names_by_reason: dict[str, list[str]] = {}
    for task in summary.flagged if summary else ():
        names_by_reason.setdefault(task.reason, []).append(repr(task.name))
    groups = sorted(names_by_reason.items(), key=lambda group: len(group[1]))
    sentences = [_describe_group(reason, names) for reason, names in groups[:_MOST_SENTENCES]]
    if others := [name for _, names in groups[_MOST_SENTENCES:] for name in names]:
        sentences.append(_describe_group("'dmtl summary' gives the reason", others))
    return sentences + describe_cut_off(summary.tasks if summary else ()) + describe_overdispersion(summary)


def _describe_group(reason: str, names: Sequence[str]) -> str:
    if len(names) == 1:
        return visible(f"task {names[0]} does not fit the others: {reason}.")
    return visible(f"tasks {list_some(names, _MOST_NAMES)} do not fit the others. For each, {reason}.")
