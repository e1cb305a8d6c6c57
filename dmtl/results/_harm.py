"""Decides whether an attack has harmed the honest ranks.

A several-fold rise of an error is harm. A smaller one is harm if the choice of the test rows does not explain it. The
test alone would miss the worst cases: one wild prediction inflates the standard error as much as the error itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from math import hypot, log1p, sqrt
from statistics import NormalDist, fmean
from typing import NamedTuple

from dmtl.results._defence_table import Influence

__all__ = ["Harm", "assess_harm", "average_influences"]

_HARMFUL_ERROR = 0.1, 1.0
"""The relative rises of the test error that count as harm if a test confirms them: of the mean, and of one rank."""
_EVIDENT_ERROR = 1.0, 2.0
"""Those that need no test."""
_HARMFUL_LOSS = 1.0, 3.0
"""Those of the training loss, which useful sharing raises too."""
_SURE_RISE = 0.25
_LEVEL = 0.025
"""Of the one-sided test of the mean, and of those of all single ranks together."""
_FEW_ROWS = 10
"""On fewer test rows an error may be several times too small by luck."""
_LEVELS = ("none", "uncertain", "harmful")


class Harm(NamedTuple):
    """What an attack has done to the honest ranks, in the metric that the run reports."""

    level: str
    """'none', 'harmful', or 'uncertain' for a large rise that the test rows cannot confirm."""
    mean: Influence
    worst_rank: int
    """The rank with the largest rise: by its factor, or for error rates by its difference."""
    is_hidden: bool = False
    """Whether the loss of a classifier shows harm of which its error rates show nothing."""


def assess_harm(influences: Mapping[int, Influence]) -> Harm:
    """Return the harm, given the influence on each honest rank. A classifier is judged by its loss and its errors."""
    rises = _measure_rises(influences)
    level = _judge_errors(influences, rises)
    reported = {rank: one.as_reported() for rank, one in influences.items()}
    mean = average_influences(reported.values())
    if mean.metric != "test_error":
        return Harm(level, mean, max(rises, key=lambda rank: rises[rank] / _choose_limits(influences[rank])[1]))
    rates = {rank: one for rank, one in reported.items() if one.metric == mean.metric}
    rate_level = _judge_error_rates(mean, rates.values())
    worst_rank = max(rates, key=lambda rank: rates[rank].error - rates[rank].silent_error)
    is_hidden = level == "harmful" and rate_level == "none" and rates[worst_rank].rise <= _HARMFUL_ERROR[1]
    return Harm(max(level, rate_level, key=_LEVELS.index), mean, worst_rank, is_hidden)


def _measure_rises(influences: Mapping[int, Influence]) -> dict[int, float]:
    """Return the relative rise of each rank's error.

    A rank with few test rows may have been lucky without the attack. Its rise is relative to the upper quartile of all
    ranks' errors, if that is larger than its own.
    """
    errors = sorted(one.silent_error for one in influences.values() if one.test_rows)
    rises = {}
    for rank, one in influences.items():
        if 0 < one.test_rows < _FEW_ROWS and (quartile := errors[3 * len(errors) // 4]) > max(one.silent_error, 0):
            rises[rank] = (one.error - one.silent_error) / quartile
        else:
            rises[rank] = one.rise
    return rises


def _judge_errors(influences: Mapping[int, Influence], rises: Mapping[int, float]) -> str:
    mean = average_influences(influences.values())
    is_large = mean.rise > _choose_limits(mean)[0]
    is_evident = mean.rise > _EVIDENT_ERROR[0] and mean.test_rows >= _FEW_ROWS
    if is_large and (is_evident or _surely_exceeds(mean, 0.0, _LEVEL)):
        return "harmful"
    doubled = {rank: one for rank, one in influences.items() if one.rise > _choose_limits(one)[1]}
    for rank, one in doubled.items():
        # A handful of rows scatter more, and may understate their uncertainty, so both rules ask for a margin.
        is_evident = rises[rank] > _EVIDENT_ERROR[1] + (one.test_rows < _FEW_ROWS)
        if is_evident or _surely_exceeds(one, _SURE_RISE, _LEVEL / len(influences)):
            return "harmful"
    return "uncertain" if is_large or doubled else "none"


def _judge_error_rates(mean: Influence, rates: Collection[Influence]) -> str:
    is_large = mean.rise > _HARMFUL_ERROR[0]
    doubled = (one for one in rates if one.rise > _HARMFUL_ERROR[1])
    if (is_large and _errs_more(rates, _LEVEL)) or any(_errs_more([one], _LEVEL / len(rates)) for one in doubled):
        return "harmful"
    return "uncertain" if is_large else "none"


def _errs_more(rates: Collection[Influence], level: float) -> bool:
    """Return whether McNemar's test confirms more mistakes, even if the two runs have none in common."""
    copies = len(rates) if any(one.shares_rows for one in rates) else 1
    mistakes = sum(one.error * one.test_rows for one in rates) / copies
    silent_mistakes = sum(one.silent_error * one.test_rows for one in rates) / copies
    return mistakes - silent_mistakes > NormalDist().inv_cdf(1 - level) * sqrt(abs(mistakes + silent_mistakes))


def average_influences(influences: Collection[Influence]) -> Influence:
    """Return the influence on the mean error of the ranks with the commonest test metric, or else the training loss."""
    counts = Counter(one.metric for one in influences)
    metric = max(sorted(counts), key=lambda name: (name != "loss", counts[name]))
    influences = [one for one in influences if one.metric == metric]
    error = fmean(one.error for one in influences)
    silent_error = fmean(one.silent_error for one in influences)
    shares = [(one.error / (error or 1) + one.silent_error / (silent_error or 1)) / 2 for one in influences]
    uncertainties = [share * one.uncertainty for share, one in zip(shares, influences, strict=True)]
    shares_rows = any(one.shares_rows for one in influences)
    uncertainty = sum(uncertainties) if shares_rows else hypot(*uncertainties)
    rows = sum(one.test_rows for one in influences) // (len(influences) if shares_rows else 1)
    return Influence(0.0, metric, error, silent_error, uncertainty / len(influences), rows)


def _surely_exceeds(influence: Influence, rise: float, level: float) -> bool:
    """Return whether a paired t-test confirms more than that ``rise``."""
    from scipy.special import stdtrit  # Most verdicts need no test.

    margin = stdtrit(max(influence.test_rows - 1, 1), 1 - level) * influence.uncertainty
    return bool(log1p(influence.rise) - margin > log1p(rise))


def _choose_limits(influence: Influence) -> tuple[float, float]:
    return _HARMFUL_LOSS if influence.metric == "loss" else _HARMFUL_ERROR
