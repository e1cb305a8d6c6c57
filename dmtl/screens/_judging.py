"""Losses of received models on local data: shared by the screens that judge neighbours by them."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import count_nodes, number
from dmtl.core.types import Mat, Task, Vec, View
from dmtl.screens._distances import clip_shares, distances

__all__ = ["Judge", "gains", "losses", "lower_mean", "places"]

_BLOCK = 1 << 20
"""parameters of all models that are judged in one call"""

Judge = Callable[[Mat], Mat]
"""models (m, d) -> their losses (m, h) on some rows"""


def losses(rows: Mat, task: Task, view: View, held_out: bool) -> NDArray[np.float64]:
    """Return the mean losses (m,) of ``rows`` (m, d) on held-out rows, or on this round's training rows; never NaN."""
    mean_losses: NDArray[np.float64]
    with np.errstate(all="ignore"):  # a malicious model may overflow
        if held_out:
            each = task.held_out_losses(rows)
            mean_losses = each.mean(axis=1, dtype=np.float64) if each.size else np.full(len(rows), np.inf)
        else:
            mean_losses = np.array([task.loss(row, view.batch()) for row in rows], np.float64, like=rows)
    mean_losses[np.isnan(mean_losses)] = np.inf
    return mean_losses


def gains(
    centre: Vec, rows: Mat, which: NDArray[np.int64], radius: float, block: slice, judge: Judge
) -> tuple[Mat, float]:
    """Return by how much half a step from ``centre`` towards each of ``rows[which]`` lowers each loss, (m, h).

    The step is clipped at ``radius`` and changes only the parameters in ``block``. Also returns the mean loss at the
    centre.
    """
    together, blocks = max(1, _BLOCK // len(centre)), []
    for start in range(0, max(1, len(which)), together):
        some = which[start : start + together]
        models = np.repeat(centre[None], 1 + len(some), axis=0)
        models[1:, block] = rows[some, block]
        half = clip_shares(distances(models), radius) / 2
        models[1:] = centre + half[:, None].astype(centre.dtype) * (models[1:] - centre)
        loss = judge(models)
        blocks.append(loss[0] - loss[1:])
    return np.concatenate(blocks), number(loss[0].mean()) if loss.size else 0.0


def lower_mean(gain: Mat, errors: float) -> NDArray[np.float64]:
    """Return the means (m,) of the rows of ``gain`` (m, h), minus ``errors`` standard errors each; NaN for h = 1."""
    count = gain.shape[1]
    mean = gain.mean(axis=1)
    with np.errstate(all="ignore"):
        square = np.square(gain - mean[:, None]).sum(axis=1) / np.float64(count - 1)
    lower: NDArray[np.float64] = mean - errors * np.sqrt(square / count)
    return lower


def places(known: NDArray[np.int64], view: View) -> NDArray[np.int64]:
    """Return the places (k,) of this round's senders in a memory for the neighbours ``known``, ascending ranks."""
    if count_nodes(view.weights):
        sources = np.array(view.sources, np.int64, like=view.weights)
        indices: NDArray[np.int64] = (known < sources[:, None]).sum(axis=1)
        return indices
    return np.searchsorted(known, np.asarray(view.sources, np.int64))
