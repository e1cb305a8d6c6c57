"""Decides whether an attack has harmed the honest ranks, by more than the choice of their test rows explains."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from math import hypot, log1p
from statistics import fmean

from dmtl.results._defence_table import Influence

__all__ = ["assess_harm"]

_HARMFUL_ERROR = 0.1, 1.0
"""The relative rises of the test error that count as harm: of the mean, and of a single rank."""
_HARMFUL_LOSS = 1.0, 3.0
"""The same for the training loss, which useful sharing raises too."""
_SURE_RISE = 0.25
_LEVEL = 0.025
"""Of the one-sided test of the mean, and of those of all single ranks together."""


def assess_harm(influences: Mapping[int, Influence], name_rank: Callable[[int], str]) -> tuple[bool, str]:
    """Return whether the attack did harm, and a clause on the honest ranks as a whole and on the worst one."""
    counts = Counter(one.metric for one in influences.values())
    metric = max(sorted(counts), key=lambda name: (name != "loss", counts[name]))
    whole = _average([one for one in influences.values() if one.metric == metric])
    is_large = whole.rise > _choose_limits(whole)[0]
    is_harmful = is_large and _surely_exceeds(whole, 0.0, _LEVEL)
    excess = {rank: one.rise / _choose_limits(one)[1] for rank, one in influences.items()}
    doubled = {rank: one for rank, one in influences.items() if excess[rank] > 1}
    # One rank's few rows may understate its uncertainty, so its test asks for more than just any rise.
    victims = [rank for rank, one in doubled.items() if _surely_exceeds(one, _SURE_RISE, _LEVEL / len(influences))]
    rank = max(victims or excess, key=excess.__getitem__)
    worst = influences[rank]
    text = (
        f"the honest ranks' mean {_name_metric(whole)} is {whole.error:.3g}, and {whole.silent_error:.3g} with the "
        "Byzantine ranks silent"
    )
    if is_large and not is_harmful:
        text += ", which so few test rows cannot tell apart"
    if victims and not is_harmful:
        text += f", but that of {len(victims):,} of {len(influences):,} more than doubled"
    text += (
        f"; worst off is {name_rank(rank)}: {_name_metric(worst)} {worst.error:.3g} against {worst.silent_error:.3g}"
    )
    return is_harmful or bool(victims), text


def _average(influences: Sequence[Influence]) -> Influence:
    """Return the influence on the mean error of ranks with the same metric and independent test rows."""
    error = fmean(one.error for one in influences)
    silent_error = fmean(one.silent_error for one in influences)
    shares = [(one.error / (error or 1) + one.silent_error / (silent_error or 1)) / 2 for one in influences]
    uncertainty = hypot(*(share * one.uncertainty for share, one in zip(shares, influences, strict=True)))
    rows = sum(one.test_rows for one in influences)
    return Influence(0.0, influences[0].metric, error, silent_error, uncertainty / len(influences), rows)


def _surely_exceeds(influence: Influence, rise: float, level: float) -> bool:
    """Return whether a paired t-test confirms more than that ``rise``."""
    from scipy.special import stdtrit  # Most verdicts need no test.

    margin = stdtrit(max(influence.test_rows - 1, 1), 1 - level) * influence.uncertainty
    return bool(log1p(influence.rise) - margin > log1p(rise))


def _choose_limits(influence: Influence) -> tuple[float, float]:
    return _HARMFUL_LOSS if influence.metric == "loss" else _HARMFUL_ERROR


def _name_metric(influence: Influence) -> str:
    return "training loss" if influence.metric == "loss" else influence.metric.replace("_", " ").replace("rmse", "RMSE")
