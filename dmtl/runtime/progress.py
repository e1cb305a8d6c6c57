"""The progress of a run on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable
from time import monotonic
from typing import Any

from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import Observer

__all__ = ["ProgressBar"]

LONG = 1.0
"""seconds of a run after which its bar appears"""


class ProgressBar(Observer):
    """A bar that disappears at the end; nothing unless standard error is a terminal and ``wanted()``."""

    def __init__(self, rounds: int, wanted: Callable[[], bool]) -> None:
        """``rounds`` 0: their number is not known."""
        self._rounds = rounds
        self._wanted = wanted
        self._began = monotonic()
        self._done = 0
        self._bar: Any = None

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Show the round, and the loss of the first node."""
        if self._bar is None and monotonic() - self._began >= LONG and self._wanted() and sys.stderr.isatty():
            # Not at the top: a batch job never needs it, and every rank would load it.
            from rich.console import Console
            from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeRemainingColumn
            from rich.progress import Progress as Bar

            columns = (BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"), TimeRemainingColumn())
            self._bar = Bar(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False)
            self._bar.start()
            self._task = self._bar.add_task("", total=self._rounds or None)
        if self._bar and evaluation.round > self._done:
            self._done = evaluation.round
            self._bar.update(self._task, completed=self._done, description=f"loss {evaluation.losses[0]:.4g}")

    def close(self) -> None:
        """Remove the bar."""
        if self._bar:
            self._bar.stop()
