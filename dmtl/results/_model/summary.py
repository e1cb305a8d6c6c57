"""The summary of a fitted model, in the user's names and units. ``summarise`` computes it."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

import msgspec

from dmtl._inputs.text import list_some, visible
from dmtl.results._model.class_scores import ClassScores

__all__ = [
    "Between",
    "Certified",
    "Curve",
    "CurvePoint",
    "Effect",
    "FitSummary",
    "PopulationEffect",
    "Score",
    "SharedFeature",
    "TaskSummary",
    "TermTest",
    "Validation",
    "describe_cut_off",
    "describe_overdispersion",
]


class Effect(msgspec.Struct, frozen=True):
    """An estimate with its standard error and 95 % interval; a figure that the data do not determine is None."""

    name: str
    estimate: float | None = None
    se: float | None = None
    low: float | None = None
    high: float | None = None


class Certified(msgspec.Struct, frozen=True):
    """A 95 % interval for the mean effect of the honest tasks, which holds whatever the others have sent."""

    low: float
    high: float
    byzantine: int
    """The number of tasks that may be wrong."""
    sign_survives: int | None
    """The most wrong tasks with which such an interval excludes zero; None if it includes zero with none."""
    enumerated: bool = False
    """Whether all ways to leave out so many tasks were tried. Otherwise a search has found the ends."""


class PopulationEffect(Effect, frozen=True):
    """An effect in the population of tasks."""

    certified: Certified | None = None
    not_certified: str = ""
    """Why there is no certified interval, as a clause; empty in runs of releases that had none."""
    p: float | None = None
    """The two-sided p-value of Student's t against an effect of zero. It assumes what the plain interval does."""
    dof: float | None = None


class TermTest(msgspec.Struct, frozen=True):
    """Wald's F test that all effects of a term are zero; its figures are None if the data do not determine them."""

    name: str
    effects: int
    """Their number, which is the degrees of freedom of the numerator."""
    dof: float | None = None
    f: float | None = None
    p: float | None = None
    at: tuple[str, ...] = ()
    """Where the effects are tested if the term is part of an interaction, such as ``age=0`` or ``arm=placebo``."""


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
    group_sd: float | None = None
    """Standard deviation between the groups of rows within a task, if the formula has such a level."""


class CurvePoint(msgspec.Struct, frozen=True):
    """The mean score at one value of a column, less its mean over all values."""

    value: float | str
    """A number in the units of the column, or a level."""
    share: float
    """The share of the rows of a typical task that this value stands for."""
    estimate: float
    low: float | None = None
    high: float | None = None
    """With ``low``, the 95 % interval of the population's curve at this value; None if the method gives none."""
    between_sd: float | None = None
    """Standard deviation of the tasks' own curves at this value."""

    @property
    def text(self) -> str:
        """The value as a label."""
        return self.value if isinstance(self.value, str) else f"{self.value:.15g}"


class Curve(msgspec.Struct, frozen=True):
    """How the score of a model of ``--features auto`` depends on one column, if the columns are independent."""

    column: str
    label: str
    """The class that is compared with the first; empty unless there are more than two."""
    importance: float
    """Standard deviation of the score when this column alone varies, with its interactions."""
    curve_sd: float
    """Standard deviation of the curve, which is the importance without interactions."""
    between_sd: float | None
    """Root mean square of the points' deviations between tasks."""
    points: tuple[CurvePoint, ...]
    """The partial dependence, by ascending value or in the order of the levels."""

    @property
    def name(self) -> str:
        """The column, with the class if there is one."""
        return f"{self.column} ({self.label})" if self.label else self.column

    @property
    def is_categorical(self) -> bool:
        """Whether the values are levels."""
        return isinstance(self.points[0].value, str)

    def at_quantiles(self, levels: Sequence[float]) -> tuple[CurvePoint, ...]:
        """Return the points at these ascending quantiles of the column, each once."""
        cumulative = list(accumulate(point.share for point in self.points))[:-1]
        return tuple(dict.fromkeys(self.points[bisect_left(cumulative, level)] for level in levels))

    def commonest(self, count: int) -> tuple[CurvePoint, ...]:
        """Return at most so many points, those with the largest shares, in their order."""
        chosen = set(sorted(self.points, key=lambda point: -point.share)[:count])
        return tuple(point for point in self.points if point in chosen)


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
    """Whether it does not fit the others; None if the method cannot tell, or if the task was cut off."""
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
    cut_off: bool = False
    """Whether it is honest and sent a summary that never reached the tasks on which the population figures rest."""
    withheld: bool = False
    """Whether it has too few rows, or with gaps too few complete rows, to send a summary."""
    own_features: tuple[str, ...] = ()
    """With a hundred features or more: those on which it relies and hardly any other task does."""


class SharedFeature(msgspec.Struct, frozen=True):
    """A feature of wide tasks, with its weight in their models."""

    name: str
    importance: float
    """The mean size of its effect for one standard deviation, in which a quarter of the tasks cannot stand out."""
    tasks: int
    """The tasks in whose models it has at least 2 % of the squared standardised weights."""


class Validation(msgspec.Struct, frozen=True):
    """The cross-validated errors of the tasks in a folder."""

    folds: int
    tasks: int
    rows: int
    """Held-out rows that were predicted."""
    scores: tuple[Score, ...]
    classes: ClassScores | None = None
    """Log loss and calibration of all these rows, and the mean AUC within a task; None unless there are classes."""
    unflagged: Validation | None = None
    """The same without the tasks that do not fit; None unless some do and some do not."""

    def list_scores(self) -> list[tuple[str, Score]]:
        """Return the rows of the table: the scores of all tasks, and then those of the tasks that fit."""
        fitting = self.unflagged.scores if self.unflagged else ()
        return [(score.metric, score) for score in self.scores] + [
            (f"{score.metric}, tasks that fit", score) for score in fitting
        ]


class FitSummary(msgspec.Struct, frozen=True, kw_only=True):
    """What a run has learnt. ``DisplayedSummary`` adds its tables and its plot."""

    target: str
    task_column: str
    method: str
    loss: str
    scale: str
    """What the effects are measured in, such as "units of Reaction" or "log odds of yes against no"."""
    effects: tuple[PopulationEffect, ...] = ()
    """Population effects, the intercept first; empty if the method estimates none."""
    level: Effect | None = None
    """The population's score for a typical row, to which the levels of the tasks compare."""
    references: dict[str, str] = {}
    """The first level of each categorical column, against which its other levels are measured."""
    between: Between | None = None
    curves: tuple[Curve, ...] = ()
    """With ``--features auto``, in place of effects: each column's curve, the most important first."""
    tasks: tuple[TaskSummary, ...] = ()
    validation: Validation | None = None
    notes: tuple[str, ...] = ()
    """Sentences on what the figures lack."""
    complete_rows: int | None = None
    """The rows without gaps on which the effects rest; None if they rest on all rows."""
    sampled_tasks: int | None = None
    """The size of the random sample of tasks on which the population figures rest; None if they rest on all."""
    terms: tuple[TermTest, ...] = ()
    """A joint test for each term with several effects."""
    dispersion: float | None = None
    """Counts with the mean mu have the variance mu + dispersion mu^2; None for other targets."""
    converged: bool = True
    """False if the estimate of the variances between tasks has stopped short of the maximum."""
    shared_features: tuple[SharedFeature, ...] = ()
    """With a hundred features or more: the twenty that matter most to the tasks together, the first most."""
    camps: tuple[tuple[str, ...], ...] = ()
    """The names of the tasks in each group with slopes or units of its own, the largest first; empty without such."""
    caution: str = ""
    """Whether and why a task follows the others only as far as its own rows confirm; empty if that is not known."""

    @property
    def flagged(self) -> tuple[TaskSummary, ...]:
        """The tasks that do not fit the others."""
        return tuple(task for task in self.tasks if task.flagged)

    @property
    def assumptions(self) -> str:
        """What the two kinds of intervals assume; empty if no interval is certified."""
        certified = next((effect.certified for effect in self.effects if effect.certified), None)
        if not certified:
            return ""
        count = certified.byzantine
        searched = f"Signs beyond {count:,} were" if certified.enumerated else "Ends and signs were"
        return (
            f"The plain interval assumes that every task in the fit is honest. The certified one holds whichever "
            f"{count:,} of them {'is' if count == 1 else 'are'} wrong, and the sign is certain with up to as many "
            f"wrong tasks as it survives. {searched} found by a search, which may miss the worst set of tasks."
        )

    def to_dict(self) -> dict[str, Any]:
        """Return the summary as dictionaries, lists and numbers, as ``dmtl summary --json`` prints it."""
        plain: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return plain


def describe_overdispersion(summary: FitSummary | None) -> list[str]:
    """Return a sentence if the loss is Poisson's and the counts refute it."""
    if not (summary and summary.loss == "poisson" and summary.dispersion):
        return []
    return [
        f"the counts are overdispersed: their variance is mean + {summary.dispersion:.3g} mean^2. The prediction "
        "intervals and the robust fit allow for that; the standard errors of the classical model do not. Use the loss "
        "negative-binomial."
    ]


def describe_cut_off(tasks: Sequence[TaskSummary]) -> list[str]:
    """Return a sentence on the honest tasks whose summaries never reached the largest group, if there are any."""
    names = [repr(task.name) for task in tasks if task.cut_off]
    who = f"task {names[0]} was" if len(names) == 1 else f"tasks {list_some(names, 6)} were"
    return [visible(f"{who} cut off from the largest group, on which the population figures rest.")] if names else []
