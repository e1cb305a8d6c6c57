"""The summary of a fitted model, in the user's names and units. ``_summarise`` computes it."""

from __future__ import annotations

from typing import Any

import msgspec

from dmtl.results._class_scores import ClassScores

__all__ = ["Between", "Effect", "Score", "Summary", "TaskSummary", "Validation"]


class Effect(msgspec.Struct, frozen=True):
    """An estimate with its standard error and 95 % interval; a figure that the data do not determine is None."""

    name: str
    estimate: float | None = None
    se: float | None = None
    low: float | None = None
    high: float | None = None


class Between(msgspec.Struct, frozen=True):
    """How much the tasks differ."""

    sd: dict[str, float]
    """Standard deviation between tasks of each effect."""
    correlation: tuple[tuple[float | None, ...], ...]
    """Their correlations, in the same order; None where an effect does not vary."""
    level_sd: float | None
    """Standard deviation between tasks of the score of a typical row."""
    residual_sd: float | None
    """Standard deviation of the rows within a typical task; None for classes and counts."""
    icc: float | None
    """Intraclass correlation at a typical row; of classes on the latent logistic scale; None for counts."""


class Score(msgspec.Struct, frozen=True):
    """One measure of the error on held-out rows, for three ways to learn; None where a way was not tried."""

    metric: str
    """RMSE, log loss, error rate or deviance; the first of a list is the one to compare by."""
    model: float
    alone: float | None
    pooled: float | None


class TaskSummary(msgspec.Struct, frozen=True):
    """One task: its own effects, and whether it fits the others."""

    name: str
    rows: int | None = None
    """Training rows; None where they are not known."""
    flagged: bool | None = None
    """Whether it does not fit the others; None if the method cannot tell."""
    reason: str = ""
    """Why it is flagged, as a clause that begins in lower case."""
    weight: float | None = None
    """From 0 to 1: how much of it entered the population effects."""
    level: Effect | None = None
    """Its score for a typical row; None with more than two classes."""
    effects: tuple[Effect, ...] = ()
    """In the order of the population effects. Some have a standard error only in the folder of that task."""
    scores: tuple[Score, ...] = ()
    """Its cross-validated errors, in the folder of that task."""


class Validation(msgspec.Struct, frozen=True):
    """The cross-validated errors of the tasks in a folder."""

    folds: int
    tasks: int
    rows: int
    """Held-out rows that were predicted."""
    scores: tuple[Score, ...]
    classes: ClassScores | None = None
    """Log loss and calibration of all these rows, and the mean AUC within a task; None unless there are classes."""


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """What a run has learnt. ``DisplayedSummary`` adds its tables and its plot."""

    target: str
    task_column: str
    method: str
    loss: str
    scale: str
    """What the effects are measured in, such as "units of Reaction" or "log odds of yes against no"."""
    effects: tuple[Effect, ...] = ()
    """Population effects, the intercept first; empty if the method estimates none."""
    level: Effect | None = None
    """The population's score for a typical row, to which the levels of the tasks compare."""
    references: dict[str, str] = {}
    """The first level of each categorical column, against which its other levels are measured."""
    between: Between | None = None
    tasks: tuple[TaskSummary, ...] = ()
    validation: Validation | None = None
    notes: tuple[str, ...] = ()
    """Sentences on what the figures lack."""

    @property
    def flagged(self) -> tuple[TaskSummary, ...]:
        """The tasks that do not fit the others."""
        return tuple(task for task in self.tasks if task.flagged)

    def to_dict(self) -> dict[str, Any]:
        """Return the summary as dictionaries, lists and numbers, as ``dmtl summary --json`` prints it."""
        plain: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return plain
