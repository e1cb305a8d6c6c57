"""The summary of a fitted model, in the user's names and units. ``summarise`` computes it.

The *population* is the distribution of the tasks' parameters. A *score* is a model's linear predictor, except in the
class ``Score`` and the fields that hold it, which are errors on held-out rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import Any

import msgspec

from dmtl.inputs.text import escape_controls, join_first_items
from dmtl.results.scores.class_scores import ClassScores

MISSING_REASON = "its summary never arrived, or it has too few rows to send one"


class Effect(msgspec.Struct, frozen=True):
    """An estimate with its standard error and 95 % interval; a figure that the data do not determine is None."""

    name: str
    estimate: float | None = None
    se: float | None = None
    low: float | None = None
    high: float | None = None


class Certified(msgspec.Struct, frozen=True):
    """A 95 % interval for the mean effect of the honest tasks, which holds whatever the Byzantine tasks have sent."""

    low: float
    high: float
    byzantine: int
    """The number of tasks that may be arbitrarily wrong while the interval still holds."""
    sign_survives: int | None
    """The largest number of wrong tasks for which such an interval excludes zero, or None if it never does."""
    enumerated: bool = False
    """Whether all ways to leave out ``byzantine`` tasks were tried. Otherwise a search has found the ends."""


class PopulationEffect(Effect, frozen=True):
    """An effect in the population of tasks."""

    certified: Certified | None = None
    not_certified: str = ""
    """A clause with the reason why no interval is certified. It is empty in runs of releases without such intervals."""
    p: float | None = None
    """The two-sided p-value of Student's t against an effect of zero. Its assumptions are those of the plain interval.
    """
    dof: float | None = None


class TermTest(msgspec.Struct, frozen=True):
    """Wald's F test that all effects of a term are zero; its figures are None if the data do not determine them."""

    name: str
    effects: int
    """The number of effects in the term, which is the degrees of freedom of the numerator."""
    dof: float | None = None
    f: float | None = None
    p: float | None = None
    at: tuple[str, ...] = ()
    """For a term in an interaction, the conditions at which it is tested, such as ``age=0`` or ``arm=placebo``."""


class Between(msgspec.Struct, frozen=True):
    """The variation between tasks, and the residual variation within them. A single task has only the latter."""

    sd: dict[str, float]
    """The standard deviation between tasks of each effect."""
    correlation: tuple[tuple[float | None, ...], ...]
    """The correlations of the effects between tasks, in the order of ``sd``, with None where one does not vary."""
    level_sd: float | None
    """The standard deviation between tasks of the score of a typical row."""
    residual_sd: float | None
    """The residual standard deviation of the rows within a typical task, or None for classes and counts."""
    icc: float | None
    """The intraclass correlation at a typical row, or None for counts. Classes use the latent logistic scale."""
    group_sd: float | None = None
    """The standard deviation between the groups of rows within a task, if the formula has such a level."""


class CurvePoint(msgspec.Struct, frozen=True):
    """The mean score at one value of a column, less its mean over all values."""

    value: float | str
    """A number in the units of the column, or a level."""
    share: float
    """The share of the rows of a typical task that this value stands for."""
    estimate: float
    low: float | None = None
    high: float | None = None
    """The upper end of the population curve's 95 % interval at this value, or None if the method gives no interval."""
    between_sd: float | None = None
    """The standard deviation of the tasks' own curves at this value."""

    @property
    def text(self) -> str:
        """The value, formatted as a label."""
        return self.value if isinstance(self.value, str) else f"{self.value:.15g}"


class Curve(msgspec.Struct, frozen=True):
    """The partial dependence of the score on one column in a model of ``--features auto``, for independent columns."""

    column: str
    label: str
    """The class that is compared with the first class. It is empty unless there are more than two classes."""
    importance: float
    """The standard deviation of the score when this column alone varies, including its interactions."""
    curve_sd: float
    """The standard deviation of the curve, which is the importance without interactions."""
    between_sd: float | None
    """The root mean square of the points' standard deviations between tasks."""
    points: tuple[CurvePoint, ...]
    """The partial dependence, by ascending value or in the order of the levels."""

    @property
    def name(self) -> str:
        """The column, with the class if there is one."""
        return f"{self.column} ({self.label})" if self.label else self.column

    @property
    def is_categorical(self) -> bool:
        """Whether the column's values are the levels of a category."""
        return isinstance(self.points[0].value, str)

    def at_quantiles(self, levels: Sequence[float]) -> tuple[CurvePoint, ...]:
        """Return the points at these ascending quantiles of the column, each once."""
        cumulative = list(accumulate(point.share for point in self.points))[:-1]
        return tuple(dict.fromkeys(self.points[bisect_left(cumulative, level)] for level in levels))

    def commonest(self, count: int) -> tuple[CurvePoint, ...]:
        """Return the ``count`` points with the largest shares, in their original order."""
        top_points = set(sorted(self.points, key=lambda point: -point.share)[:count])
        return tuple(point for point in self.points if point in top_points)


class Score(msgspec.Struct, frozen=True):
    """One metric on held-out rows, for the fitted model and two baselines. A baseline that was not fitted is None.

    The baseline ``alone`` fits each task to its own rows, and ``pooled`` fits one model to the rows of all tasks.
    """

    metric: str
    """The name of the metric: RMSE, log loss, error rate or deviance. The first of several is the one to compare by."""
    model: float
    alone: float | None
    pooled: float | None


class TaskSummary(msgspec.Struct, frozen=True):
    """The results of one task: its own effects, and whether it fits the others."""

    name: str
    rows: int | None = None
    """The number of training rows, or None if it is not known."""
    flagged: bool | None = None
    """Whether the task does not fit the others. It is None if the method cannot tell, or if the task was cut off."""
    reason: str = ""
    """The reason why the task is flagged, as a clause that begins in lower case."""
    weight: float | None = None
    """The weight, from 0 to 1, with which the task entered the population effects."""
    level: Effect | None = None
    """The task's score for a typical row, or None if there are more than two classes."""
    effects: tuple[Effect, ...] = ()
    """The task's effects, ordered like the population's. Some have a standard error only in the task's own folder."""
    scores: tuple[Score, ...] = ()
    """The task's cross-validated errors, which are available only in its own folder."""
    cut_off: bool = False
    """Whether the task is honest, but its sufficient statistics never reached the tasks that form the population."""
    withheld: bool = False
    """Whether the task has too few rows, or too few without missing values, to send its sufficient statistics."""
    own_features: tuple[str, ...] = ()
    """The features on which this task relies and hardly any other does. They are listed from 100 features on."""
    lacks_summaries: bool = False
    """Whether its model is known to lack honest tasks on which the population rests."""


class SharedFeature(msgspec.Struct, frozen=True):
    """A feature of tasks with many columns, with its importance in their models."""

    name: str
    importance: float
    """The mean absolute effect of one standard deviation, with the tasks' effects clipped at their upper quartile."""
    tasks: int
    """The number of tasks in whose models the feature has at least 2 % of the squared standardised weights."""


class Validation(msgspec.Struct, frozen=True):
    """The cross-validated errors of the tasks in a folder."""

    folds: int
    tasks: int
    rows: int
    """The number of held-out rows that were predicted."""
    scores: tuple[Score, ...]
    classes: ClassScores | None = None
    """The log loss and calibration of all these rows and the mean AUC within a task, or None without classes."""
    unflagged: Validation | None = None
    """The same errors without the flagged tasks, or None unless there are both flagged and unflagged tasks."""

    def list_scores(self) -> list[tuple[str, Score]]:
        """Return the rows of the table: the scores of all tasks, and then those of the tasks that fit."""
        unflagged_scores = self.unflagged.scores if self.unflagged else ()
        return [(score.metric, score) for score in self.scores] + [
            (f"{score.metric}, tasks that fit", score) for score in unflagged_scores
        ]


class FitSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The estimates and diagnostics of a run. ``DisplayedSummary`` adds their tables and their plot."""

    target: str
    task_column: str
    method: str
    loss: str
    scale: str
    """The unit of the effects, such as "units of Reaction" or "log odds of yes against no"."""
    effects: tuple[PopulationEffect, ...] = ()
    """The population effects, with the intercept first. There are none if the method does not estimate them."""
    level: Effect | None = None
    """The population's score for a typical row, to which the levels of the tasks compare."""
    references: dict[str, str] = {}
    """The first level of each categorical column, against which its other levels are measured."""
    between: Between | None = None
    curves: tuple[Curve, ...] = ()
    """The curve of each column, the most important first. They replace the effects under ``--features auto``."""
    tasks: tuple[TaskSummary, ...] = ()
    validation: Validation | None = None
    notes: tuple[str, ...] = ()
    """Sentences on the limitations of the results."""
    complete_rows: int | None = None
    """The number of rows without missing values on which the effects rest, or None if they rest on all rows."""
    sampled_tasks: int | None = None
    """The size of the random sample of tasks on which the population estimates rest, or None if all are used."""
    terms: tuple[TermTest, ...] = ()
    """A joint test for each term with several effects."""
    dispersion: float | None = None
    """Counts with the mean mu have the variance mu + dispersion mu^2. For other targets it is None."""
    converged: bool = True
    """Whether the estimation of the variances between tasks has reached the maximum of its objective."""
    shared_features: tuple[SharedFeature, ...] = ()
    """The twenty features that matter most across tasks, in descending order. They are listed from 100 features on."""
    camps: tuple[tuple[str, ...], ...] = ()
    """The names of the tasks in each cluster with slopes or units of its own, if any, with the largest cluster first.
    """
    caution: str = ""
    """Whether and why a task follows the others only as far as its own rows confirm. It is empty if unknown."""
    unfinished: bool = False
    """Whether the run ended before the tasks had sent their last summaries. The fit has then not converged."""

    @property
    def flagged(self) -> tuple[TaskSummary, ...]:
        """The tasks that do not fit the others."""
        return tuple(task for task in self.tasks if task.flagged)

    @property
    def assumptions(self) -> str:
        """A text on the assumptions of the plain and certified intervals, or an empty string if none is certified."""
        certified = next((effect.certified for effect in self.effects if effect.certified), None)
        if not certified:
            return ""
        count = certified.byzantine
        search_subject = f"Signs beyond {count:,} were" if certified.enumerated else "Ends and signs were"
        return (
            f"The plain interval assumes that every task in the fit is honest. The certified one holds whichever "
            f"{count:,} of them {'is' if count == 1 else 'are'} wrong, and the sign is certain with up to as many "
            f"wrong tasks as it survives. {search_subject} found by a search, which may miss the worst set of tasks."
        )

    def to_dict(self) -> dict[str, Any]:
        """Return the summary as dictionaries, lists and numbers, as ``dmtl summary --json`` prints it."""
        fields: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return fields


def describe_overdispersion(summary: FitSummary | None) -> list[str]:
    """Return a sentence if the loss is Poisson and the counts are overdispersed."""
    if not (summary and summary.loss == "poisson" and summary.dispersion):
        return []
    return [
        f"the counts are overdispersed: their variance is mean + {summary.dispersion:.3g} mean^2. The prediction "
        "intervals and the robust fit allow for that; the standard errors of the classical model do not. Use the loss "
        "negative-binomial."
    ]


def name_tasks(names: Sequence[str], ranks_by_task: Mapping[str, int]) -> str:
    """Return "task 'west'" or "tasks 'west', 'east'", with at most six names.

    Tasks whose names are numbers are called by their ranks if these are known, as in "rank 5 (task '6')".
    """
    noun = "task"
    items = [*map(repr, names)]
    if any(name.isdecimal() for name in names) and all(name in ranks_by_task for name in names):
        noun = "rank"
        ranks = [str(ranks_by_task[name]) for name in names]
        items = [rank if rank == name else f"{rank} (task {name!r})" for rank, name in zip(ranks, names, strict=True)]
    return f"{noun} {items[0]}" if len(items) == 1 else f"{noun}s {join_first_items(items, 6)}"


def describe_cut_off(tasks: Sequence[TaskSummary], ranks_by_task: Mapping[str, int] | None = None) -> list[str]:
    """Return sentences on the honest tasks whose statistics never reached the largest group, or that lack others'."""
    sentences = []
    if names := [task.name for task in tasks if task.cut_off]:
        subject = f"{name_tasks(names, ranks_by_task or {})} {'was' if len(names) == 1 else 'were'}"
        sentences.append(f"{subject} cut off from the largest group, on which the population figures rest.")
    if names := [task.name for task in tasks if task.lacks_summaries]:
        sentences.append(
            f"some summaries are missing from the models of at least {name_tasks(names, ranks_by_task or {})}. "
            "Run again with more rounds, time or patience."
        )
    return [*map(escape_controls, sentences)]


def describe_unfinished_fit(summary: FitSummary | None) -> list[str]:
    """Return a sentence if the fit rests on the summaries of early passes."""
    sentence = (
        "the fit is unfinished: it ended before the last summaries had arrived, so its estimates and intervals may be "
        "wrong. Run again with more rounds or time."
    )
    return [sentence] if summary and summary.unfinished else []
