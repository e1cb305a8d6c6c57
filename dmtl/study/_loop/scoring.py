"""The metric of a loop's table, the gain of its ranks over learning alone, and the limits of what the table shows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from statistics import fmean
from typing import Any

from dmtl.results.scores.formatting import join_names
from dmtl.results.scores.logged import GAIN, choose_score, compute_gain, find_direction
from dmtl.results.scores.metric import WORSE_THAN_ALONE_RATIO
from dmtl.study._comparison import Note
from dmtl.study._loop.definition import UNSEEDED, is_loop
from dmtl.study._results import COST_METRICS, Result


def list_scores(results: Sequence[Result]) -> list[str]:
    """Return the distinct scores of the honest ranks. An empty name stands for a rank that has none."""
    return sorted({choose_score(metrics) for run in results for metrics in run.ranks.values()})


def has_loops(results: Sequence[Result]) -> bool:
    """Return whether the results are those of a user's loop."""
    return any(is_loop(run.setup) for run in results)


def choose_loop_metric(results: Sequence[Result]) -> str:
    """Return the score that all ranks have, or else their gain, or the first metric if no rank has a score."""
    scores = [score for score in list_scores(results) if score]
    if scores:
        return scores[0] if len(scores) == 1 else GAIN
    names = (name for run in results for metrics in run.ranks.values() for name in metrics)
    return next((name for name in names if name not in COST_METRICS), "loss")


def describe_coverage(results: Sequence[Result], metric: str) -> list[Note]:
    """Return notes on the meaning of the gain, and on ranks that a loop's metric leaves out."""
    if not has_loops(results):
        return []
    ranks = {rank for run in results for rank in run.ranks}
    lacking_ranks = _find_lacking_ranks(results, metric)
    if metric != GAIN:
        text = (
            f"{len(lacking_ranks)} of {len(ranks)} honest ranks log no {metric}, and are left out; see --metric gain."
        )
        return [Note(text)] if lacking_ranks else []
    scores = " or ".join(filter(None, list_scores(results)))
    notes = [Note(f"The gain is the per cent by which a rank's {scores} is better than alone. More is better.")]
    if lacking_ranks:
        names = join_names([f"rank {rank}" for rank in sorted(lacking_ranks)], len(ranks))
        notes.append(Note(f"In some runs {names} had no gain, since the score alone is 0 or missing."))
    return notes


def _find_lacking_ranks(results: Sequence[Result], metric: str) -> set[int]:
    return {rank for run in results for rank, metrics in run.ranks.items() if metric not in metrics}


def explain_missing_stars(results: Sequence[Result], metric: str) -> list[Note]:
    """Return a note for each reason why no cell of a loop's table may get a star."""
    if not has_loops(results):
        return []
    reasons = []
    if not (find_direction(metric) or metric in COST_METRICS):
        reasons.append(f"The name {metric} does not say whether more is better, as test_error or val_acc would")
    if metric == GAIN and _find_lacking_ranks(results, metric):
        reasons.append("The gain leaves out honest ranks")
    if len({run.seed for run in results}) > 1 and any(UNSEEDED in run.setup for run in results):
        reasons.append("The loop takes no seed")
    elif _has_equal_seeds(results, metric):
        reasons.append("The loop seems to ignore its seed, since learning alone has the same scores on all seeds")
    return [Note(f"{reason}, so no cell gets a star.") for reason in reasons]


def _has_equal_seeds(results: Sequence[Result], metric: str) -> bool:
    """Return whether each rank that has learnt alone on several seeds has reached the same score on all of them."""
    scores = defaultdict[tuple[Any, ...], dict[int, float | None]](dict)
    for run in results:
        for rank, metrics in run.alone.items():
            scores[rank, *run.settings.values()][run.seed] = metrics.get(choose_score(metrics) or metric)
    repeated_scores = [{*by_seed.values()} for by_seed in scores.values() if len(by_seed) > 1]
    return bool(repeated_scores) and all(len(values) == 1 for values in repeated_scores)


def is_loop_worse_than_alone(result: Result) -> bool:
    """Return whether a run loses to learning alone by the metric of its default table."""
    metric = choose_loop_metric([result])
    pairs = [(result.ranks[rank].get(metric), alone.get(metric)) for rank, alone in result.alone.items()]
    known_pairs = [(value, alone) for value, alone in pairs if value is not None and alone is not None]
    if not known_pairs:
        return False
    mean, alone_mean = map(fmean, zip(*known_pairs, strict=True))
    gain = mean if metric == GAIN else compute_gain(metric, mean, alone_mean)
    return gain is not None and gain < 100 * (1 - WORSE_THAN_ALONE_RATIO)
