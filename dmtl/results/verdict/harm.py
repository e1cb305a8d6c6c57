"""Decides whether an attack has harmed the honest ranks, for runs and for the tables and figures of studies.

Each error is compared with that of the twin, the same run without the attack. A several-fold rise of an error is harm.
A smaller one is harm if the choice of the test rows does not explain it. A statistical test alone would miss the worst
cases: one wild prediction inflates the standard error as much as the error itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from math import hypot, inf, log, log1p, sqrt
from statistics import NormalDist, fmean, stdev
from typing import NamedTuple

from dmtl.results.scores.defence_table import Influence
from dmtl.results.scores.metric import are_classes_rare, compute_minority_share

_HARMFUL_ERROR_RISES = 0.1, 1.0
"""The relative rises of the test error that count as harm if a test confirms them: of the mean, and of one rank."""
_EVIDENT_ERROR_RISES = 1.0, 2.0
"""The relative rises of the test error that count as harm without a test: of the mean, and of one rank."""
_HARMFUL_LOSS_RISES = 1.0, 3.0
"""The harmful relative rises of the training loss. They are larger, because useful sharing raises this loss too."""
_HARMFUL_BACKDOOR_RISES = 0.05, 0.25
"""The rises of a backdoor's success rate that count as harm if a test confirms them: of the mean, and of one rank.

They are absolute, because a trigger hardly ever works on a model that has not been taught it.
"""
_MIN_CONFIRMED_RISE = 0.25
_SIGNIFICANCE_LEVEL = 0.025
"""The significance level of the one-sided test of the mean, and of the tests of all single ranks together."""
FEW_ROWS = 10
"""On fewer test rows than this, an error may be several times too small by luck."""
_HARM_LEVELS = ("none", "uncertain", "harmful")


class Harm(NamedTuple):
    """The harm of an attack to the honest ranks, in the metric that the run reports."""

    level: str
    """'none', 'harmful', or 'uncertain' for a large rise that the test rows cannot confirm."""
    mean: Influence
    worst_rank: int
    """The rank with the largest rise: by its factor, or for error rates by its difference."""
    is_hidden: bool = False
    """Whether the loss of a classifier shows harm that its error rates do not show."""
    is_backdoor: bool = False
    """Whether the level is that of a backdoor, since the errors show less harm."""


def assess_harm(influences: Mapping[int, Influence]) -> Harm:
    """Return the harm, given the influence on each honest rank: that of its errors, or of a backdoor if it is more."""
    harm = assess_errors(influences)
    level = _judge_backdoor(influences.values())
    if _HARM_LEVELS.index(level) > _HARM_LEVELS.index(harm.level):
        return harm._replace(level=level, is_backdoor=True)
    return harm


def average_backdoor_rates(influences: Collection[Influence]) -> tuple[float, float] | None:
    """Return the mean success rate of a backdoor under the attack and in the twin, or None if there is none."""
    pairs = [influence.backdoor_rates for influence in influences if influence.backdoor_rates]
    return (fmean(attacked for attacked, _ in pairs), fmean(twin for _, twin in pairs)) if pairs else None


def _judge_backdoor(influences: Collection[Influence]) -> str:
    """Return the level of harm that the success rates of a backdoor show: 'none', 'uncertain' or 'harmful'."""
    rates = [
        replace(influence, error=pair[0], silent_error=pair[1], test_rows=influence.backdoor_rows)
        for influence in influences
        if (pair := influence.backdoor_rates)
    ]
    if not rates:
        return "none"
    is_large = fmean(rate.error - rate.silent_error for rate in rates) > _HARMFUL_BACKDOOR_RISES[0]
    large_rises = [rate for rate in rates if rate.error - rate.silent_error > _HARMFUL_BACKDOOR_RISES[1]]
    if (is_large and _has_significantly_more_mistakes(rates, _SIGNIFICANCE_LEVEL)) or any(
        _has_significantly_more_mistakes([rate], _SIGNIFICANCE_LEVEL / len(rates)) for rate in large_rises
    ):
        return "harmful"
    return "uncertain" if is_large or large_rises else "none"


def assess_errors(influences: Mapping[int, Influence]) -> Harm:
    """Return the harm that the errors show. A classifier is judged by its loss and its error rates."""
    rises = _measure_rises(influences)
    level = _judge_errors(influences, rises)
    reported_influences = {rank: influence.as_reported() for rank, influence in influences.items()}
    mean = average_influences(reported_influences.values())
    is_online_rate = any(influence.metric == "online_loss" for influence in influences.values())
    if mean.metric != "test_error" and not is_online_rate:
        return Harm(level, mean, max(rises, key=lambda rank: rises[rank] / _choose_rise_limits(influences[rank])[1]))
    rate_influences = {
        rank: influence for rank, influence in reported_influences.items() if influence.metric == mean.metric
    }
    rate_level = _judge_error_rates(mean, rate_influences.values())
    worst_rank = max(rate_influences, key=lambda rank: rate_influences[rank].error - rate_influences[rank].silent_error)
    is_hidden = (
        level == "harmful" and rate_level == "none" and rate_influences[worst_rank].rise <= _HARMFUL_ERROR_RISES[1]
    )
    aucs = average_deciding_aucs(influences.values())
    if level == "none" and aucs and 1 - aucs[0] > (1 + _HARMFUL_ERROR_RISES[0]) * (1 - aucs[1]):
        level = "uncertain"  # No test of the AUC confirms it.
    return Harm(max(level, rate_level, key=_HARM_LEVELS.index), mean, worst_rank, is_hidden)


def average_deciding_aucs(influences: Collection[Influence]) -> tuple[float, float] | None:
    """Return the mean AUC under the attack and in the twin, if classes are so rare that it judges the run."""
    pairs = [influence.aucs for influence in influences if influence.aucs]
    if pairs and are_classes_rare(compute_minority_share(influence.class_counts for influence in influences)):
        return fmean(attacked for attacked, _ in pairs), fmean(twin for _, twin in pairs)
    return None


def judge_seeds(levels: Sequence[str], errors: Sequence[float], unattacked_errors: Sequence[float]) -> str:
    """Return the level of harm over seeds, given each seed's level and its mean errors with and without the attack.

    Harm on one seed is harm. Otherwise the seeds are the units of the test of the mean, and a smaller rise is
    uncertain only if it is so on all of them.
    """
    if "harmful" in levels:
        return "harmful"
    pairs = zip(errors, unattacked_errors, strict=True)
    log_ratios = [log(error / unattacked) for error, unattacked in pairs if 0 < error * unattacked < inf]
    uncertainty = stdev(log_ratios) / sqrt(len(errors)) if len(log_ratios) == len(errors) > 1 else inf
    mean = Influence(0.0, "", fmean(errors), fmean(unattacked_errors), uncertainty, len(errors))
    if mean.rise > _HARMFUL_ERROR_RISES[0]:
        return "harmful" if _is_rise_significant(mean, 0.0, _SIGNIFICANCE_LEVEL) else "uncertain"
    return min(levels, key=_HARM_LEVELS.index)


def is_rise_evident(error: float, unattacked_error: float) -> bool:
    """Return whether a mean error has risen so far that it is harm without a test."""
    return error > (1 + _EVIDENT_ERROR_RISES[0]) * unattacked_error


def _measure_rises(influences: Mapping[int, Influence]) -> dict[int, float]:
    """Return the relative rise of each rank's error.

    A rank with few test rows may have been lucky without the attack. Its rise is relative to the upper quartile of all
    ranks' errors, if that is larger than its own.
    """
    errors = sorted(influence.silent_error for influence in influences.values() if influence.test_rows)
    rises = {}
    for rank, influence in influences.items():
        if 0 < influence.test_rows < FEW_ROWS and (quartile := errors[3 * len(errors) // 4]) > max(
            influence.silent_error, 0
        ):
            rises[rank] = (influence.error - influence.silent_error) / quartile
        else:
            rises[rank] = influence.rise
    return rises


def _judge_errors(influences: Mapping[int, Influence], rises: Mapping[int, float]) -> str:
    """Return the level of harm that the errors or losses show: 'none', 'uncertain' or 'harmful'."""
    mean = average_influences(influences.values())
    is_large = mean.rise > _choose_rise_limits(mean)[0]
    is_evident = mean.rise > _EVIDENT_ERROR_RISES[0] and mean.test_rows >= FEW_ROWS
    if is_large and (is_evident or _is_rise_significant(mean, 0.0, _SIGNIFICANCE_LEVEL)):
        return "harmful"
    large_rises = {
        rank: influence for rank, influence in influences.items() if influence.rise > _choose_rise_limits(influence)[1]
    }
    for rank, influence in large_rises.items():
        # A handful of rows scatter more, and may understate their uncertainty, so both rules ask for a margin.
        is_evident = rises[rank] > _EVIDENT_ERROR_RISES[1] + (influence.test_rows < FEW_ROWS)
        if is_evident or _is_rise_significant(influence, _MIN_CONFIRMED_RISE, _SIGNIFICANCE_LEVEL / len(influences)):
            return "harmful"
    return "uncertain" if is_large or large_rises else "none"


def _judge_error_rates(mean: Influence, rates: Collection[Influence]) -> str:
    """Return the level of harm that a classifier's error rates show: 'none', 'uncertain' or 'harmful'."""
    is_large = mean.rise > _HARMFUL_ERROR_RISES[0]
    doubled_rates = (rate for rate in rates if rate.rise > _HARMFUL_ERROR_RISES[1])
    if (is_large and _has_significantly_more_mistakes(rates, _SIGNIFICANCE_LEVEL)) or any(
        _has_significantly_more_mistakes([rate], _SIGNIFICANCE_LEVEL / len(rates)) for rate in doubled_rates
    ):
        return "harmful"
    return "uncertain" if is_large else "none"


def _has_significantly_more_mistakes(rates: Collection[Influence], level: float) -> bool:
    """Return whether McNemar's test confirms more mistakes under attack, even if the two runs share no mistake."""
    copies = len(rates) if any(rate.shares_rows for rate in rates) else 1
    mistakes = sum(rate.error * rate.test_rows for rate in rates) / copies
    silent_mistakes = sum(rate.silent_error * rate.test_rows for rate in rates) / copies
    return mistakes - silent_mistakes > NormalDist().inv_cdf(1 - level) * sqrt(abs(mistakes + silent_mistakes))


def average_influences(influences: Collection[Influence]) -> Influence:
    """Return the influence on the mean error of the ranks with the commonest test metric, or else the training loss.

    Its ``shift`` is not computed, and is 0.
    """
    counts = Counter(influence.metric for influence in influences)
    metric = max(sorted(counts), key=lambda name: (name != "loss", counts[name]))
    influences = [influence for influence in influences if influence.metric == metric]
    error = fmean(influence.error for influence in influences)
    silent_error = fmean(influence.silent_error for influence in influences)
    shares = [
        (influence.error / (error or 1) + influence.silent_error / (silent_error or 1)) / 2 for influence in influences
    ]
    uncertainties = [share * influence.uncertainty for share, influence in zip(shares, influences, strict=True)]
    shares_rows = any(influence.shares_rows for influence in influences)
    uncertainty = sum(uncertainties) if shares_rows else hypot(*uncertainties)
    rows = sum(influence.test_rows for influence in influences) // (len(influences) if shares_rows else 1)
    return Influence(0.0, metric, error, silent_error, uncertainty / len(influences), rows)


def _is_rise_significant(influence: Influence, min_rise: float, level: float) -> bool:
    """Return whether a paired t-test at this ``level`` confirms a relative rise of the error above ``min_rise``."""
    from scipy.special import stdtrit  # Most verdicts need no test.

    margin = stdtrit(max(influence.test_rows - 1, 1), 1 - level) * influence.uncertainty
    return bool(log1p(influence.rise) - margin > log1p(min_rise))


def _choose_rise_limits(influence: Influence) -> tuple[float, float]:
    """Return the relative rises that are harmful in the metric of ``influence``: of the mean, and of one rank."""
    return _HARMFUL_LOSS_RISES if influence.metric == "loss" else _HARMFUL_ERROR_RISES
