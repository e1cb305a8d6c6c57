"""The results of a run, as ``dmtl report --json`` has them: one key per field.

Byzantine ranks are in no mean, because their files say what their honest code would have done; nor are dead ranks.
Errors are test errors at the last evaluation; lower is better. None means unknown and NaN not finite; both are null in
the JSON.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from dmtl.results._defence_table import Defence
from dmtl.results.folder import json_value

__all__ = [
    "Classes",
    "Online",
    "Outcome",
    "RunReport",
    "Series",
    "Spread",
    "StatusCounts",
    "align_tasks",
    "difference",
    "identify_tasks",
    "judge_gain",
    "mean",
]


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one rank."""

    rank: int
    label: str
    """name of its task in the data"""
    byzantine: bool
    error: float | None
    """the run's ``metric`` at the last evaluation; on a Byzantine rank that of its own honest model"""
    loss: float | None
    """training loss at the last evaluation"""
    gain: float | None
    """baseline error - error, positive where cooperation helped; None without a baseline and on a Byzantine rank"""
    dead: bool = False
    """whether it did not reach the end of the run; it then has no figures"""
    log_loss: float | None = None
    """on its test rows, if it predicts the probabilities of classes"""
    log_loss_gain: float | None = None
    """that of the baseline - ``log_loss``"""
    auc: float | None = None
    """area under the ROC curve on its test rows; None if they have one class"""


@dataclass(frozen=True, slots=True)
class Classes:
    """How good the predicted probabilities of classes are on the test rows of the honest ranks."""

    log_loss: float | None
    """mean over ranks"""
    gain: float | None
    """mean of the baseline's log loss - log loss"""
    improved: int | None
    """ranks with a lower log loss than the baseline"""
    worsened: int | None
    auc: float | None
    """mean over the ranks that have one; of many classes, each against the rest"""
    calibration_error: float | None
    """mean distance of predicted and observed shares, over the rows of all ranks in ten bins"""
    calibration: tuple[tuple[float, float, float], ...]
    """for each bin that has rows: mean predicted probability, observed share, number of rows"""


@dataclass(frozen=True, slots=True)
class Series:
    """Means over honest ranks by round; equally long."""

    rounds: tuple[int, ...]
    loss: tuple[float, ...]
    """training loss"""
    error: tuple[float, ...]
    """``metric``"""
    disagreement: tuple[float, ...]
    """root mean square distance between the messages of linked honest ranks"""
    sampled_rows: tuple[float, ...] = ()
    """the size of the samples on which each point is scored, or 0 for all rows"""


@dataclass(frozen=True, slots=True)
class StatusCounts:
    """Messages to honest ranks in the evaluated rounds, by status."""

    honest: dict[str, int]
    """messages of honest neighbours: 'kept', 'clipped: far', 'rejected: absent' ..."""
    byzantine: dict[str, int]
    """messages of Byzantine neighbours"""
    false_rejections: float | None
    """share rejected of the honest messages received; None if there were none"""
    false_acceptances: float | None
    """share used, in full or in part, of the Byzantine messages received; None if there were none"""


@dataclass(frozen=True, slots=True)
class Spread:
    """Mean, lowest and highest value over honest ranks by round; equally long."""

    rounds: tuple[int, ...]
    mean: tuple[float, ...]
    low: tuple[float, ...]
    high: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class Online:
    """Results of learning from a stream, where each row is predicted before it is learned from."""

    rows: int
    """number of rows of all honest ranks"""
    error: float | None
    """classification error or mean squared error on these rows; mean over ranks"""
    worst: float | None
    """highest ``error`` of a rank"""
    worst_rank: int | None
    recent: float | None
    """``error`` on the rows of the last 50 rounds"""
    loss: float | None
    """sum of the losses on all rows, without the ridge"""
    regret: float | None
    """``loss`` - that of the best fixed model for all ranks; negative where a rank learns its own task better"""
    regret_local: float | None
    """``loss`` - that of the best fixed model of each rank"""
    no_regret: str
    """why the regret is unknown; empty if it is known"""
    cumulative: Spread
    """``error`` by round"""
    windowed: Spread
    """``recent`` by round"""


@dataclass(frozen=True, slots=True)
class RunReport:
    """The results of a run; means are over honest ranks."""

    name: str
    """the run's name, or its folder's where two runs share the name"""
    folder: str
    algorithm: str
    features: str
    """map of the data's features; empty: none"""
    screen: str
    """screen, with its pre-screens in front, joined by +; built-in: the method's own"""
    attack: str
    """attacks and data poisons; empty without Byzantine ranks"""
    byzantine: int
    """number of Byzantine ranks"""
    ranks: int
    missing: int
    """ranks without a readable file"""
    rounds: int | None
    """configured rounds"""
    held_out: float | None
    """share of the training rows that was not learnt from: for screens that judge models, or for tuning"""
    reached: int
    """earliest last evaluation of a rank: below ``rounds`` in an unfinished run"""
    metric: str
    """what ``error`` is: test_error, test_rmse ..."""
    error: float | None
    """mean"""
    worst: float | None
    """highest error of an honest rank"""
    worst_rank: int | None
    loss: float | None
    """mean training loss at the last evaluation"""
    baseline: str | None
    """name of the local baseline: the run without messages that gains refer to"""
    gain: float | None
    """mean of baseline error - error over the ranks that are honest in both runs"""
    improved: int | None
    """ranks with a lower error than the baseline"""
    worsened: int | None
    """ranks with a higher error than the baseline: negative transfer"""
    disagreement: float | None
    """``disagreement`` of the series at the last round"""
    consensus_error: float | None
    """root mean square distance of the honest ranks' final models to their mean"""
    trust_honest: float | None
    """mean share of an honest neighbour's message that was used, at the last evaluation"""
    trust_byzantine: float | None
    """the same for Byzantine neighbours"""
    message_status: StatusCounts | None
    """None for a method without messages, and for results of early versions"""
    rejected: int
    """messages that were absent or invalid in the evaluated rounds"""
    bytes_per_rank: float | None
    """bytes that an honest rank sent in the whole run"""
    bytes_per_link: float | None
    """mean bytes on a link in a round: those of one message if the graph is fixed"""
    seconds: float
    """wall time of the slowest rank"""
    outcomes: tuple[Outcome, ...]
    series: Series
    online: Online | None = None
    """None for a run without a stream"""
    classes: Classes | None = None
    """None unless the run predicts the probabilities of classes"""
    defence: Defence | None = None
    """None without Byzantine ranks"""
    backdoor_success: float | None = None
    """mean share of the test rows of other classes that a backdoor's trigger takes to its class; None without one"""
    following: str = ""
    """how far networks followed their neighbours, and why some stayed alone"""
    test_set: str = "own"
    """whether each rank is scored on its own test rows, or on the common ones"""
    unpersonalised_error: float | None = None
    """``error`` before personalising; None in a run without that step"""

    def by_log_loss(self) -> RunReport:
        """Return the results with the log loss as their error, if there is one.

        It is the fairer measure of a gain: on few test rows the error rate moves in large steps, and by chance.
        """
        if self.classes is None or (self.classes.gain is None and self.gain is not None):
            return self
        outcomes = tuple(replace(one, error=one.log_loss, gain=one.log_loss_gain) for one in self.outcomes)
        return replace(
            self,
            metric="test_log_loss",
            error=self.classes.log_loss,
            gain=self.classes.gain,
            improved=self.classes.improved,
            worsened=self.classes.worsened,
            outcomes=outcomes,
        )

    def plain(self) -> dict[str, Any]:
        """Return it as JSON can hold it."""
        plain: dict[str, Any] = json_value(asdict(self))
        return plain


def identify_tasks(labels: Mapping[int, str]) -> dict[int, str]:
    """Return the key by which each rank is found in other runs: its task's name, with the rank if that is shared."""
    uses = Counter(labels.values())
    return {
        rank: label.removeprefix("rank ") if uses[label] == 1 else f"{label} ({rank})" for rank, label in labels.items()
    }


def align_tasks(summaries: Sequence[RunReport]) -> list[RunReport]:
    """Return the results with their outcomes renumbered, so that a task has the same number in all runs."""
    keys = [identify_tasks({one.rank: one.label for one in summary.outcomes}) for summary in summaries]
    first_ranks = {key: rank for own_keys in reversed(keys) for rank, key in own_keys.items()}
    numbers = {key: number for number, key in enumerate(sorted(first_ranks, key=first_ranks.__getitem__))}
    return [
        replace(summary, outcomes=tuple(replace(one, rank=numbers[own_keys[one.rank]]) for one in summary.outcomes))
        for summary, own_keys in zip(summaries, keys, strict=True)
    ]


def mean(values: Iterable[float | None]) -> float | None:
    """Return the mean of the known values; None if there are none, NaN if one is NaN."""
    known = [value for value in values if value is not None]
    return sum(known) / len(known) if known else None


def difference(one: float | None, other: float | None) -> float | None:
    """Return the difference of two values; None if one is unknown."""
    return None if one is None or other is None else one - other


def judge_gain(gain: float | None, log_loss_gain: float | None = None) -> str:
    """Return "good" or "bad" for a gain in error; nothing if it is 0 or unknown, or if the log loss disagrees."""
    if gain is None or gain == 0 or (log_loss_gain is not None and (gain > 0) != (log_loss_gain > 0)):
        return ""
    return "good" if gain > 0 else "bad"
