"""The harm of an attack in a study, as ``results.verdict.harm`` defines it for a run.

The run without attackers takes the place of the twin. A study keeps no losses of single rows, so the paired test that
confirms a small rise has the seeds as its units.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from math import inf
from statistics import fmean

from dmtl.results.scores.defence_table import Influence
from dmtl.results.scores.logged import choose_score, find_direction
from dmtl.results.scores.metric import BACKDOOR_SUCCESS, ONLINE_ERROR, TWIN_BACKDOOR_SUCCESS
from dmtl.results.verdict.harm import FEW_ROWS, assess_errors, assess_harm
from dmtl.study._loop.definition import is_loop
from dmtl.study._results import Ranks, Result
from dmtl.study._scored_ranks import THREAT_SETTINGS

_JUDGED_METRICS = (ONLINE_ERROR, "test_deviance", "test_rmse", "test_loss", "loss")
_MAX_ERROR = 1e30


def find_unattacked_ranks(results: Sequence[Result]) -> list[Ranks]:
    """Return for each run the ranks of the run that differs only in having no attackers, or else no ranks."""
    keys = [
        (run.seed, *(label for name, label in run.settings.items() if name not in THREAT_SETTINGS)) for run in results
    ]
    ranks_by_key = {key: run.ranks for key, run in zip(keys, results, strict=True) if run.ranks and not run.share}
    return [ranks_by_key.get(key, {}) for key in keys]


def judge_harm(run: Result, references: Ranks) -> str:
    """Return 'none', 'uncertain' or 'harmful' for a run, compared with the same ranks in ``references``."""
    if not run.ranks:
        return "harmful"
    influences = _compare_ranks(run, references)
    return assess_harm(influences).level if influences else "uncertain"


def _compare_ranks(run: Result, references: Ranks) -> dict[int, Influence]:
    return {
        rank: influence
        for rank, metrics in run.ranks.items()
        if (influence := _compare_rank(metrics, references.get(rank, {}), run.test_set == "common"))
    }


def _compare_rank(
    metrics: Mapping[str, float | None], reference: Mapping[str, float | None], shares_rows: bool
) -> Influence | None:
    """Return the influence of an attack on a rank, or None if the two sides have no error in common."""
    pairs = {name: (_read_error(metrics, name), _read_error(reference, name)) for name in metrics if name in reference}
    if not (metric := next((name for name in _JUDGED_METRICS if name in pairs), "")):
        return None
    rows = metrics.get("online_rows" if metric == ONLINE_ERROR else "test_rows", FEW_ROWS)  # Older studies lack it.
    rates = None if metric == "test_deviance" else pairs.get("test_error")
    if rates and metric == ONLINE_ERROR and "online_loss" in pairs:
        metric, rates = "online_loss", pairs[ONLINE_ERROR]
    influence = Influence(0.0, metric, *pairs[metric], inf, int(rows or 0), rates, shares_rows)
    if TWIN_BACKDOOR_SUCCESS not in metrics:
        return influence
    backdoor_rates = _read_error(metrics, BACKDOOR_SUCCESS), _read_error(metrics, TWIN_BACKDOOR_SUCCESS)
    return replace(influence, backdoor_rates=backdoor_rates, backdoor_rows=int(metrics["backdoor_rows"] or 0))


def _read_error(metrics: Mapping[str, float | None], name: str) -> float:
    value = metrics[name]
    return _MAX_ERROR if value is None else min(value, _MAX_ERROR)


def has_hidden_ruin(result: Result, scored_ranks: Collection[int], unattacked_ranks: Ranks) -> bool:
    """Return whether the honest ranks that are not scored show harm that the scored ones do not.

    A task may just be hard. So a rank is compared with the worst of three errors: the mean of the scored ranks, its
    own alone, and its own without attack. Where neither of the last two is known, the worst scored rank counts.
    """
    if not 0 < len(scored_ranks) < len(result.ranks):
        return False
    if is_loop(result.setup):
        result = result._replace(ranks=_convert_scores(result.ranks), alone=_convert_scores(result.alone))
        unattacked_ranks = _convert_scores(unattacked_ranks)
    references = {rank: dict(metrics) for rank, metrics in result.ranks.items()}
    for name in (*_JUDGED_METRICS, "test_error", "online_loss"):
        scored_errors = [_read_error(result.ranks[rank], name) for rank in scored_ranks if name in result.ranks[rank]]
        mean_error = fmean(scored_errors or [0.0])
        for rank, metrics in references.items():
            if rank not in scored_ranks and name in metrics and scored_errors:
                baselines = [ranks.get(rank, {}) for ranks in (result.alone, unattacked_ranks)]
                own_errors = [_read_error(baseline, name) for baseline in baselines if name in baseline]
                metrics[name] = max(mean_error, *(own_errors or scored_errors))
    influences = _compare_ranks(result, references)
    return bool(influences) and assess_errors(influences).level == "harmful"


def _convert_scores(ranks: Ranks) -> Ranks:
    """Return the score of each rank of a loop as its only metric, a loss. It is left out unless it is such a number.

    A share of which more is better, such as an accuracy, is subtracted from 1.
    """
    losses = {}
    for rank, metrics in ranks.items():
        score = choose_score(metrics)
        value = metrics.get(score)
        loss = -1.0 if value is None else value if find_direction(score) > 0 else 1 - value
        losses[rank] = {"test_loss": loss} if loss >= 0 else {}
    return losses
