"""The scores that a loop logs: which one judges a rank, whether more is better, and the gain over learning alone.

The mean of the ranks' relative gains compares tasks with different scores. It is the multi-task performance of Maninis,
Radosavovic and Kokkinos, "Attentive single-tasking of multiple tasks", CVPR 2019, with the sign of a gain.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from math import isfinite

from dmtl.results.scores.metric import METRICS

GAIN = "gain"
"""The name of a rank's gain over learning alone, in per cent."""
_MORE_IS_BETTER = (
    *("acc", "accuracy", "auc", "auroc", "auprc", "r2", "f1", "precision", "recall", "map", "iou", "miou", "dice"),
    *("bleu", "rouge", "psnr", "ssim", "ndcg", "reward", GAIN),
)
_LESS_IS_BETTER = (
    *("error", "err", "loss", "deviance", "mse", "rmse", "mae", "mape", "nll", "perplexity", "ppl", "wer", "cer"),
)
_SPLITS = (("test",), ("val", "valid", "validation", "eval", "dev"))
"""The words for the rows on which a score is measured, with the more telling ones first."""
_QUALIFIER = re.compile(r"(top)?\d*|rate|score|mean|macro|micro|train|test|val|valid|validation|eval|dev")
"""The words that may follow the kind of a score, as in ``acc_top5``."""


def _split_name(metric: str) -> list[str]:
    return re.split(r"[^a-z0-9]+", metric.lower())


def _find_kind(metric: str) -> str:
    """Return the last word of a name that is no qualifier, such as "acc" for ``val/acc_top1``."""
    return next((word for word in reversed(_split_name(metric)) if not _QUALIFIER.fullmatch(word)), "")


def find_direction(metric: str) -> int:
    """Return 1 if the name of a metric says that less is better, -1 if it says that more is, and otherwise 0."""
    if not {"neg", "negative"}.isdisjoint(_split_name(metric)):
        return 0
    kind = _find_kind(metric)
    return -1 if kind in _MORE_IS_BETTER else int(kind in _LESS_IS_BETTER)


def choose_score(names: Iterable[str]) -> str:
    """Return the metric that judges a rank which has logged these, or an empty string if none has a known direction.

    Test rows come before validation rows, and these before all others. On the same rows a loss comes last.
    """

    def rank_metric(name: str) -> tuple[int, bool, int, str]:
        words = {*_split_name(name)}
        split = next((index for index, split in enumerate(_SPLITS) if words & {*split}), len(_SPLITS))
        position = METRICS.index(name) if name in METRICS else len(METRICS)
        return split + ("train" in words), _find_kind(name) == "loss", position, name

    return min(
        (name for name in names if find_direction(name) and _find_kind(name) != GAIN), key=rank_metric, default=""
    )


def compute_gain(score: str, value: float | None, alone: float | None) -> float | None:
    """Return by how many per cent a score is better than ``alone``, or None if that is 0 or a value is unknown."""
    if value is None or not alone or not isfinite(alone):
        return None
    return 100 * find_direction(score) * (alone - value) / abs(alone) + 0.0  # The sum turns -0 into 0.
