"""The results of a run. Each field is a key in the output of ``dmtl report --json``.

Byzantine ranks are left out of all means, because their files record what their honest code would have done. Dead ranks
are left out too. Errors are test errors at the last evaluation, and lower is better. None stands for an unknown value
and NaN for one that is not finite; both are null in the JSON.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from dmtl.inputs.text import add_nodes
from dmtl.results.scores.defence_table import Defence
from dmtl.results.scores.metric import AUC, choose_default_metric
from dmtl.results.storage.folder import to_json_value


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one rank."""

    rank: int
    label: str
    """The name of the rank's task in the data."""
    byzantine: bool
    error: float | None
    """The run's ``metric`` at the last evaluation. For a Byzantine rank it is that of its own honest model."""
    loss: float | None
    """The training loss at the last evaluation."""
    gain: float | None
    """The baseline's error minus ``error``, positive if cooperation helped; None if Byzantine or without baseline."""
    dead: bool = False
    """Whether the rank did not reach the end of the run. It then has no errors or losses."""
    log_loss: float | None = None
    """The log loss on the rank's test rows, if it predicts the probabilities of classes."""
    log_loss_gain: float | None = None
    """The baseline's log loss minus ``log_loss``."""
    auc: float | None = None
    """The area under the ROC curve on the rank's test rows, or None if they have only one class."""
    auc_gain: float | None = None
    """``auc`` minus the baseline's AUC."""
    left_out: bool = False
    """Whether the means leave this honest rank out, because its task is not honest in another run of the report."""


@dataclass(frozen=True, slots=True)
class Classes:
    """The quality of the predicted class probabilities on the test rows of the honest ranks."""

    log_loss: float | None
    """The mean log loss over the ranks."""
    gain: float | None
    """The mean of the baseline's log loss minus the run's."""
    improved: int | None
    """The number of ranks with a lower log loss than the baseline."""
    worsened: int | None
    auc: float | None
    """The mean AUC over the ranks that have one. With many classes, each is scored against the rest."""
    calibration_error: float | None
    """The mean distance between predicted and observed shares, over the rows of all ranks in ten bins."""
    calibration: tuple[tuple[float, float, float], ...]
    """For each bin that has rows, the mean predicted probability, the observed share and the number of rows."""


@dataclass(frozen=True, slots=True)
class LoggedScore:
    """The mean of the ranks that a user's loop judges by one metric."""

    metric: str
    mean: float | None
    ranks: int
    """The number of these ranks."""
    gain: float | None
    """Their mean gain over the baseline in per cent, if it is known for all of them."""


@dataclass(frozen=True, slots=True)
class Series:
    """Means over the honest ranks by round. All tuples have the same length."""

    rounds: tuple[int, ...]
    loss: tuple[float, ...]
    """The training loss."""
    error: tuple[float, ...]
    """The test error in the run's ``metric``."""
    disagreement: tuple[float, ...]
    """The root mean square distance between the messages of linked honest ranks."""
    sampled_rows: tuple[float, ...] = ()
    """The size of the samples on which each point is scored, or 0 for all rows."""


@dataclass(frozen=True, slots=True)
class StatusCounts:
    """The numbers of messages to honest ranks in the evaluated rounds, by status."""

    honest: dict[str, int]
    """The counts for honest neighbours, by statuses such as 'kept', 'clipped: far' and 'rejected: absent'."""
    byzantine: dict[str, int]
    """The counts for Byzantine neighbours."""
    false_rejections: float | None
    """The share of the received honest messages that were rejected, or None if none was received."""
    false_acceptances: float | None
    """The share of the received Byzantine messages that were used in full or in part, or None if none was received."""


@dataclass(frozen=True, slots=True)
class Spread:
    """The mean, the lowest and the highest value over the honest ranks by round. All tuples have the same length."""

    rounds: tuple[int, ...]
    mean: tuple[float, ...]
    low: tuple[float, ...]
    high: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class Online:
    """Results of learning from a stream, where each row is predicted before it is learned from."""

    rows: int
    """The number of rows of all honest ranks."""
    error: float | None
    """The classification error or mean squared error on these rows, averaged over the ranks."""
    worst: float | None
    """The highest ``error`` of a rank."""
    worst_rank: int | None
    recent: float | None
    """The ``error`` on the rows of the last 50 rounds."""
    loss: float | None
    """The sum of the losses on all rows, without the ridge penalty."""
    regret: float | None
    """``loss`` minus that of the best fixed model for all ranks.

    It is negative where each rank learns its own task better than one common model can.
    """
    regret_local: float | None
    """``loss`` minus that of the best fixed model of each rank."""
    no_regret: str
    """The reason why the regret is unknown, or an empty string if it is known."""
    cumulative: Spread
    """The ``error`` by round."""
    windowed: Spread
    """The ``recent`` error by round."""
    alone: float | None = None
    """The ``error`` of learning alone on the same rows, if all ranks have recorded it."""
    gain: float | None = None
    """The mean of the error of learning alone minus ``error``, over the ranks that have recorded both."""
    unit: str = "MSE or error rate"
    final: float | None = None
    """The test error of the final models, in the ``unit`` of ``error``."""


@dataclass(frozen=True, slots=True)
class RunReport:
    """The results of a run. Errors are means over the ranks that are honest in all runs with the same test rows."""

    name: str
    """The run's name, or its folder's name if two runs share a name."""
    folder: str
    algorithm: str
    features: str
    """The feature map that is applied to the data, or an empty string if there is none."""
    screen: str
    """The pre-screens and the screen, joined by +. "built-in" stands for the method's own defence."""
    attack: str
    """The attacks and data poisons, or an empty string without Byzantine ranks."""
    byzantine: int
    """The number of Byzantine ranks."""
    ranks: int
    missing: int
    """The number of ranks without a readable file."""
    rounds: int | None
    """The configured number of rounds."""
    held_out: float | None
    """The share of the training rows that was held out, for screens that judge models or for tuning."""
    reached: int
    """The round up to which all ranks were evaluated. It is below ``rounds`` in an unfinished run."""
    metric: str
    """The name of the metric of ``error``, such as test_error or test_rmse."""
    error: float | None
    """The mean test error."""
    worst: float | None
    """The highest error of an honest rank."""
    worst_rank: int | None
    loss: float | None
    """The mean training loss at the last evaluation."""
    baseline: str | None
    """The name of the local baseline, which is the run without messages that gains refer to."""
    gain: float | None
    """The mean of the baseline's error minus the run's."""
    improved: int | None
    """The number of ranks with a lower error than the baseline."""
    worsened: int | None
    """The number of ranks with a higher error than the baseline, which shows negative transfer."""
    disagreement: float | None
    """The value of ``series.disagreement`` at the last round."""
    consensus_error: float | None
    """The root mean square distance of the honest ranks' final models to their mean."""
    trust_honest: float | None
    """The mean share of an honest neighbour's message that was used, at the last evaluation."""
    trust_byzantine: float | None
    """The mean share of a Byzantine neighbour's message that was used, at the last evaluation."""
    message_status: StatusCounts | None
    """The messages by status, or None for a method without messages and for results of early versions."""
    rejected: int
    """The number of messages that were absent or invalid in the evaluated rounds."""
    bytes_per_rank: float | None
    """The mean number of bytes that an honest rank sent in the whole run."""
    bytes_per_link: float | None
    """The mean number of bytes per link and round, which is the size of one message if the graph is fixed."""
    seconds: float
    """The wall time of the slowest rank."""
    outcomes: tuple[Outcome, ...]
    series: Series
    online: Online | None = None
    """The results on the stream, or None for a run without a stream."""
    classes: Classes | None = None
    """The quality of the predicted class probabilities, or None if the run predicts none."""
    defence: Defence | None = None
    """The outcome of the attack, or None without Byzantine ranks."""
    backdoor_success: float | None = None
    """The mean share of other classes' test rows that a backdoor's trigger turns to its class; None without one."""
    following: str = ""
    """A clause on how far the neural networks followed their neighbours, and why some ranks stayed alone."""
    test_set: str = "own"
    """This is "own" if each rank is scored on its own test rows, or "common" if all are scored on the same rows."""
    unpersonalised_error: float | None = None
    """The ``error`` before personalising, or None in a run without that step."""
    auc: float | None = None
    """The mean AUC over the ranks that have one, also for support vector machines."""
    auc_gain: float | None = None
    """The mean of the run's AUC minus the baseline's."""
    minority_share: float | None = None
    """The share of the test rows outside the most frequent class, or None if the run has not counted classes."""
    privacy: str = ""
    """A clause on the total epsilon of a run with differential privacy."""
    graph: str = ""
    nodes: tuple[str, ...] = ()
    """The name of each rank's node, unless these names are the ranks."""
    logged_scores: tuple[LoggedScore, ...] = ()
    """The scores of the scored ranks of a user's loop, each of which has one."""

    @property
    def has_other_scores(self) -> bool:
        """Whether a loop judges any rank by another metric than ``metric``, so that ``error`` does not cover it."""
        return any(score.metric != self.metric for score in self.logged_scores)

    @property
    def logged_gain(self) -> float | None:
        """The mean gain of a loop's ranks over the baseline in per cent, if it is known for all of them."""
        gains = [score.gain for score in self.logged_scores for _ in range(score.ranks)]
        return None if None in gains else average_known(gains)

    @property
    def scored_outcomes(self) -> list[Outcome]:
        """The outcomes that the means include."""
        return [outcome for outcome in self.outcomes if not (outcome.byzantine or outcome.dead or outcome.left_out)]

    @property
    def is_judged_by_auc(self) -> bool:
        """Whether classes are so rare that the AUC, and not ``error``, says which model is better."""
        return self.auc is not None and choose_default_metric((self.metric, AUC), self.minority_share) == AUC

    def to_log_loss_report(self) -> RunReport:
        """Return the results with the log loss as their error.

        They are unchanged if there is no log loss, or if the gain is known only for the error.

        The log loss is the fairer measure of a gain: on few test rows the error rate moves in large steps, and by
        chance.
        """
        if self.classes is None or (self.classes.gain is None and self.gain is not None):
            return self
        outcomes = tuple(
            replace(outcome, error=outcome.log_loss, gain=outcome.log_loss_gain) for outcome in self.outcomes
        )
        return replace(
            self,
            metric="test_log_loss",
            error=self.classes.log_loss,
            gain=self.classes.gain,
            improved=self.classes.improved,
            worsened=self.classes.worsened,
            outcomes=outcomes,
        )

    def to_dict(self) -> dict[str, Any]:
        """Return the results as a dictionary that JSON can hold."""
        fields: dict[str, Any] = to_json_value(asdict(self))
        return fields


def identify_tasks(labels: Mapping[int, str]) -> dict[int, str]:
    """Return the key by which each rank is found in other runs: its task's name, with the rank if that is shared."""
    label_counts = Counter(labels.values())
    return {
        rank: label.removeprefix("rank ") if label_counts[label] == 1 else f"{label} ({rank})"
        for rank, label in labels.items()
    }


def align_tasks(summaries: Sequence[RunReport]) -> list[RunReport]:
    """Return the results with their outcomes renumbered, so that a task has the same number in all runs."""
    keys = [identify_tasks({outcome.rank: outcome.label for outcome in summary.outcomes}) for summary in summaries]
    first_ranks = {key: rank for run_keys in reversed(keys) for rank, key in run_keys.items()}
    nodes = summaries[0].nodes if len({summary.nodes for summary in summaries}) == 1 else ()
    numbers = {key: number for number, key in enumerate(sorted(first_ranks, key=first_ranks.__getitem__))}
    return [
        replace(
            summary,
            outcomes=tuple(
                replace(outcome, rank=numbers[run_keys[outcome.rank]], label=add_nodes(outcome.label, nodes))
                for outcome in summary.outcomes
            ),
        )
        for summary, run_keys in zip(summaries, keys, strict=True)
    ]


def average_known(values: Iterable[float | None]) -> float | None:
    """Return the mean of the values that are not None, or None if there are none. A NaN makes the mean NaN."""
    numbers = [value for value in values if value is not None]
    return sum(numbers) / len(numbers) if numbers else None


def subtract_if_known(minuend: float | None, subtrahend: float | None) -> float | None:
    """Return the first value minus the second, or None if either is None."""
    return None if minuend is None or subtrahend is None else minuend - subtrahend


def judge_gain(gain: float | None, log_loss_gain: float | None = None) -> str:
    """Return "good" or "bad" for a gain in error, or "" if the gain is 0 or unknown or the log loss disagrees."""
    if gain is None or gain == 0 or (log_loss_gain is not None and (gain > 0) != (log_loss_gain > 0)):
        return ""
    return "good" if gain > 0 else "bad"
