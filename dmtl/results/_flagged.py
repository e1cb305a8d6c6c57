"""The tasks of a finished run that do not fit the others, for the closing lines of a run and for its report."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING

from dmtl._inputs.text import visible
from dmtl.core.errors import ResultsError

if TYPE_CHECKING:
    from dmtl.results._summary import Summary

__all__ = ["describe_flagged", "read_model_summary"]

_MOST_NAMED = 10


def read_model_summary(folder: Path, method: str, methods: Collection[str] = ("mixed-model",)) -> Summary | None:
    """Return the summary of the run in a folder; None if its models cannot be read.

    It is also None unless its ``method`` is among ``methods``: other models may be large, and flag no task.
    """
    if method not in methods:
        return None
    from dmtl.results.trained import Trained

    try:
        return Trained(folder).summary()
    except ResultsError:  # The run is unfinished, and its reader says so.
        return None


def describe_flagged(summary: Summary | None) -> list[str]:
    """Return a sentence on each flagged task, and one on all beyond the first ten."""
    flagged = summary.flagged if summary else ()
    sentences = [visible(f"task {task.name!r} does not fit the others: {task.reason}.") for task in flagged]
    if len(sentences) <= _MOST_NAMED:
        return sentences
    more = len(sentences) - _MOST_NAMED + 1
    return [*sentences[: _MOST_NAMED - 1], f"{more} more tasks do not fit the others; 'dmtl summary' names them."]
