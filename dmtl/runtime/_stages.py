"""The progress of work that has stages and no common rounds: a bar in a terminal, and now and then a line elsewhere."""

from __future__ import annotations

import sys
from collections.abc import Callable
from threading import Event, Thread
from time import monotonic
from typing import Any, Self

__all__ = ["Stages"]

SILENCE = 8.0
"""Seconds between the lines in a log. A thread writes them, since a stage may be one long call."""


class Stages:
    """Shows the stage that is running, from ``show`` to the end of the ``with`` block."""

    def __init__(self, is_wanted: bool, say: Callable[[str], None] | None = None) -> None:
        """``say`` writes a line where standard error is no terminal; without it nothing is shown there."""
        self._is_wanted = is_wanted
        self._say = say
        self._text = ""
        self._began = monotonic()
        self._ended = Event()
        self._bar: Any = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        if self._bar:
            self._bar.stop()

    def show(self) -> None:
        """Begin to show the stages. Of several processes only one calls it."""
        if self._is_wanted and sys.stderr.isatty():
            # Not at the top: a batch job never needs it, and every rank would load it.
            from rich.console import Console
            from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

            columns = (BarColumn(), TimeElapsedColumn(), TextColumn("{task.description}", markup=False))
            self._bar = Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False)
            self._task = self._bar.add_task(self._text, total=None)
            self._bar.start()
        elif self._is_wanted and self._say:
            self._say(self._text)
            Thread(target=self._repeat, args=(self._say,), daemon=True).start()

    def begin(self, text: str, done: int = 0, total: int | None = None) -> None:
        """Name the stage that begins now, after so many of ``total`` alike ones."""
        self._text = text
        if self._bar:
            self._bar.update(self._task, description=text, completed=done, total=total)

    def _repeat(self, say: Callable[[str], None]) -> None:
        while not self._ended.wait(SILENCE):
            say(f"{self._text} ({monotonic() - self._began:.0f} s)")
