"""The progress of rounds or stages: the time that is left, whether the error still moves, and a bar on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from contextlib import ExitStack
from itertools import takewhile
from math import isfinite, nan
from time import monotonic
from typing import Any, Self

from dmtl.core._activity import name_activity
from dmtl.planner.common.termination import MAX_CONVERGED_CHANGE
from dmtl.runtime._silence import break_silence, record_output
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import LastSteps, Observer

PROGRESS_DELAY = 1.0
"""The number of seconds after which the progress bar of a run appears."""
_PLATEAU_TOLERANCE = 0.01
"""An error has reached a plateau if it stays within this share of its last value."""
_MIN_PLATEAU_EVALUATIONS = 5
_MIN_LOSS_CHANGE = 0.1
"""A run has hardly begun until its training loss has changed by this share of its first value."""
_METRIC_LABELS = {
    "test_deviance": "test deviance",
    "test_error": "test error",
    "test_rmse": "test RMSE",
    "test_loss": "test loss",
    "loss": "training loss",
}


class TimeLeft:
    """Estimates the remaining time of a run from its speed since the first evaluation, also after it has resumed."""

    def __init__(self, rounds: int, may_stop: bool, personalises: bool = False) -> None:
        """Start the estimate. With ``may_stop`` the run has a stopping criterion, and ``rounds`` is only its limit."""
        self._rounds = rounds
        self._may_stop = may_stop
        self._first_round_and_time: tuple[int, float] | None = None
        self._seconds_left = 0.0
        self.last_step_seconds: float | None = None if personalises else 0.0
        """The time of personalising after the rounds, or None while it is unknown."""

    def update(self, finished_rounds: int, now: float) -> None:
        """Record that ``finished_rounds`` rounds are complete at the time ``now``."""
        self._first_round_and_time = self._first_round_and_time or (finished_rounds, now)
        first_round, start_time = self._first_round_and_time
        if finished_rounds > first_round:
            self._seconds_left = (now - start_time) * (self._rounds - finished_rounds) / (finished_rounds - first_round)

    def describe(self) -> str:
        """Return a clause such as ", about 3 min left", or an empty string if there is no estimate.

        A run with a stopping criterion has none, because it usually ends long before its limit.
        """
        if self._may_stop or self._seconds_left <= 0:
            return ""
        duration = describe_duration(self._seconds_left + (self.last_step_seconds or 0.0))
        proviso = " before personalising" if self.last_step_seconds is None else ""
        return f", about {duration} left{proviso}"


def describe_duration(seconds: float) -> str:
    """Return a rounded duration such as "3 min", in the largest unit of which it has at least two, or in seconds."""
    units = (("days", 86400), ("h", 3600), ("min", 60))
    unit, unit_seconds = next((pair for pair in units if seconds >= 2 * pair[1]), ("s", 1))
    return f"{max(1, round(seconds / unit_seconds))} {unit}"


def describe_last_steps(progress: LastSteps) -> str:
    """Return the progress of personalising after the last round: "personalising, 40 % done, about 9 s left"."""
    percent = 100 * progress.done // progress.total
    return f"personalising, {percent} % done, about {describe_duration(progress.seconds_left)} left"


def show_line(text: str) -> None:
    """Show a line of progress on the terminal, above any bar."""
    sys.stderr.write(f"dmtl: {text}\n")


class Plateau:
    """Notices when the mean error of the honest ranks has been flat for half of the run so far.

    A process that lacks some of them notices nothing, since those may still learn. It never ends the run, because an
    attack may begin later.
    """

    def __init__(self, rank_count: int, byzantine: Collection[int]) -> None:
        self._honest_count = rank_count - len(byzantine)
        self._byzantine = byzantine
        self._errors: list[tuple[int, float]] = []
        self._subject = ""
        self._losses: dict[int, float] = {}

    def update(self, evaluation: Evaluation) -> None:
        """Record the mean error of the honest ranks, by the first of ``_METRIC_LABELS`` with a finite value."""
        ranks = (node.view.rank for node in evaluation.nodes)
        honest_metrics = {
            rank: metrics
            for rank, metrics in zip(ranks, evaluation.numbers, strict=True)
            if rank not in self._byzantine
        }
        if len(honest_metrics) < self._honest_count:
            return
        self._losses[evaluation.round] = sum(metrics.get("loss", nan) for metrics in honest_metrics.values())
        for metric, label in _METRIC_LABELS.items():
            errors = {
                rank: metrics[metric] for rank, metrics in honest_metrics.items() if isfinite(metrics.get(metric, nan))
            }
            if errors:
                self._errors.append((evaluation.round, sum(errors.values()) / len(errors)))
                rank_phrase = f" of rank {min(errors)}" if len(errors) == 1 else f" of {len(errors)} ranks"
                self._subject = f"the {label}{'' if len(errors) == self._honest_count else rank_phrase}"
                return

    def describe(self) -> str:
        """Return a sentence if the error has reached a plateau, and otherwise an empty string.

        It must have stayed within 1 % of its last value for at least five evaluations and half of the rounds so far.
        An error that is flat because the run has hardly begun does not count. Nor does it while the training loss
        still changes, since a run that ended then would say that it has not converged.
        """
        if not self._errors:
            return ""
        last_round, last_error = self._errors[-1]
        first_loss, last_loss = self._losses[min(self._losses)], self._losses[last_round]
        if abs(last_loss - first_loss) < _MIN_LOSS_CHANGE * abs(first_loss):
            return ""
        late_losses = (loss for round, loss in self._losses.items() if 3 * round >= 2 * last_round)
        if any(abs(last_loss - loss) > MAX_CONVERGED_CHANGE * abs(loss) for loss in late_losses):
            return ""
        plateau = [
            *takewhile(
                lambda pair: abs(pair[1] - last_error) <= _PLATEAU_TOLERANCE * abs(last_error), reversed(self._errors)
            )
        ]
        plateau_start = plateau[-1][0]
        if len(plateau) < _MIN_PLATEAU_EVALUATIONS or 2 * plateau_start > last_round:
            return ""
        return (
            f"{self._subject} has stayed within {100 * _PLATEAU_TOLERANCE:g} % of {last_error:.3g} "
            f"since round {plateau_start}."
        )


class ProgressBar(Observer):
    """A progress bar that disappears at the end. It appears only in a terminal, and only if ``is_wanted()``."""

    def __init__(
        self, rounds: int, is_wanted: Callable[[], bool], may_stop: bool = False, personalises: bool = False
    ) -> None:
        """Prepare the bar. With ``may_stop`` the run has a stopping criterion, and ``rounds`` is only its limit."""
        self._rounds = 0 if may_stop else rounds
        self._time_left = TimeLeft(rounds, may_stop, personalises)
        self._is_wanted = is_wanted
        self._start_time = monotonic()
        self._finished_rounds = 0
        self._bar: Any = None

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Show the round, the loss of the first node, and the time that is left."""
        self._time_left.update(evaluation.round, monotonic())
        self._show_if_due()
        if self._bar and evaluation.round > self._finished_rounds:
            self._finished_rounds = evaluation.round
            description = f"loss {evaluation.losses[0]:.4g}{self._time_left.describe()}"
            self._bar.update(self._task, completed=self._finished_rounds, description=description)
            record_output()

    def on_last_steps(self, progress: LastSteps) -> None:
        """Show the progress of personalising."""
        self._time_left.last_step_seconds = progress.seconds_left
        self._show_if_due()
        if self._bar and 0 < progress.done < progress.total:
            self._bar.update(self._task, description=describe_last_steps(progress))
            record_output()

    def _show_if_due(self) -> None:
        """Start the bar after ``PROGRESS_DELAY`` seconds, if it is wanted and standard error is a terminal."""
        if (
            self._bar is None
            and monotonic() - self._start_time >= PROGRESS_DELAY
            and self._is_wanted()
            and sys.stderr.isatty()
        ):
            # The import is deferred because a batch job never needs rich, and every rank would load it.
            from rich.console import Console
            from rich.progress import BarColumn, MofNCompleteColumn, TextColumn
            from rich.progress import Progress as Bar

            columns = (BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"))
            self._bar = Bar(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False)
            self._bar.start()
            self._task = self._bar.add_task("", total=self._rounds or None)

    def close(self) -> None:
        """Remove the bar."""
        if self._bar:
            self._bar.stop()


class Stages:
    """Shows the running stage of work without rounds, from ``show`` to the end of the ``with`` block."""

    def __init__(self, is_wanted: bool, write_line: Callable[[str], None] | None = None) -> None:
        """Prepare the display, which shows nothing unless ``is_wanted``.

        If standard error is not a terminal, the stages are written as lines by ``write_line``, or not at all if that is
        None.
        """
        self._is_wanted = is_wanted
        self._write_line = write_line
        self._text = ""
        self._display = ExitStack()
        self._activity = ExitStack()
        self._bar: Any = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._display.close()
        self._activity.close()

    def show(self) -> None:
        """Begin to show the stages. Only one of several processes calls this."""
        if self._is_wanted and sys.stderr.isatty():
            # The import is deferred because a batch job never needs rich, and every rank would load it.
            from rich.console import Console
            from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

            columns = (BarColumn(), TimeElapsedColumn(), TextColumn("{task.description}", markup=False))
            self._bar = Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False)
            self._task = self._bar.add_task(self._text, total=None)
            self._display.enter_context(self._bar)
        elif self._is_wanted and self._write_line:
            self._write_line(self._text)
            self._display.enter_context(break_silence(self._write_line, True))

    def begin(self, text: str, done: int = 0, total: int | None = None) -> None:
        """Begin the stage that ``text`` describes. ``done`` of ``total`` similar stages are complete."""
        self._text = text
        self._activity.close()
        self._activity.enter_context(name_activity(text))
        if self._bar:
            self._bar.update(self._task, description=text, completed=done, total=total)
