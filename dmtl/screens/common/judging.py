"""Losses of received models on local data, for screens that judge neighbours by these losses.

The array ``rows`` holds one model in each row. A gain is the decrease of the loss on one data row.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import count_nodes, number
from dmtl.core.types import Mat, Task, Vec, View
from dmtl.screens.common.distances import compute_clip_shares, compute_distances

_PARAMETERS_PER_CALL = 1 << 20
"""The total number of parameters of the models that are evaluated in one call."""

Judge = Callable[[Mat], Mat]
"""A function from models (m, d) to their losses (m, h) on each of h data rows."""


def compute_mean_losses(rows: Mat, task: Task, view: View, held_out: bool) -> NDArray[np.float64]:
    """Return the mean loss (m,) of each model in ``rows`` (m, d), with infinity in place of NaN.

    The loss is taken on the held-out data if ``held_out`` is true, and otherwise on this round's training batch. It is
    infinite if held-out data are asked for and there are none.
    """
    mean_losses: NDArray[np.float64]
    with np.errstate(all="ignore"):  # A malicious model may overflow.
        if held_out:
            sample_losses = task.held_out_losses(rows)
            mean_losses = (
                sample_losses.mean(axis=1, dtype=np.float64) if sample_losses.size else np.full(len(rows), np.inf)
            )
        else:
            mean_losses = np.array([task.loss(row, view.batch()) for row in rows], np.float64, like=rows)
    mean_losses[np.isnan(mean_losses)] = np.inf
    return mean_losses


def compute_gains(
    centre: Vec, rows: Mat, indices: NDArray[np.int64], radius: float, block: slice, evaluate_losses: Judge
) -> tuple[Mat, float]:
    """Return the decrease (m, h) of each of h losses after half a step from ``centre`` towards each selected row.

    The m selected rows are ``rows[indices]``. The full step is clipped at ``radius`` and changes only the parameters in
    ``block``. The second result is the mean loss at the centre.
    """
    batch_size, gain_batches = max(1, _PARAMETERS_PER_CALL // len(centre)), []
    for start in range(0, max(1, len(indices)), batch_size):
        batch_indices = indices[start : start + batch_size]
        models = np.repeat(centre[None], 1 + len(batch_indices), axis=0)
        models[1:, block] = rows[batch_indices, block]
        step_shares = compute_clip_shares(compute_distances(models), radius) / 2
        models[1:] = centre + step_shares[:, None].astype(centre.dtype) * (models[1:] - centre)
        loss = evaluate_losses(models)
        gain_batches.append(loss[0] - loss[1:])
    return np.concatenate(gain_batches), number(loss[0].mean()) if loss.size else 0.0


def compute_lower_confidence_bound(gain: Mat, standard_errors: float) -> NDArray[np.float64]:
    """Return the row means (m,) of ``gain`` (m, h) minus the given number of standard errors, or NaN for h = 1."""
    count = gain.shape[1]
    mean = gain.mean(axis=1)
    with np.errstate(all="ignore"):
        variance = np.square(gain - mean[:, None]).sum(axis=1) / np.float64(count - 1)
    lower_bounds: NDArray[np.float64] = mean - standard_errors * np.sqrt(variance / count)
    return lower_bounds


def find_sender_indices(neighbour_ranks: NDArray[np.int64], view: View) -> NDArray[np.int64]:
    """Return the index (k,) of each of this round's senders in ``neighbour_ranks``, which is in ascending order."""
    if count_nodes(view.weights):
        sources = np.array(view.sources, np.int64, like=view.weights)
        indices: NDArray[np.int64] = (neighbour_ranks < sources[:, None]).sum(axis=1)
        return indices
    return np.searchsorted(neighbour_ranks, np.asarray(view.sources, np.int64))
