"""CAF: repeated down-weighting of the vectors that lie far out in the direction of the largest variance."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.message_status import Status, make_status_codes
from dmtl.core.types import Mat, Mixed, Task, Vec, View
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.gram import TIE_TOLERANCE, compute_squared_distances, compute_weighted_mean


@dataclass(frozen=True, slots=True)
class CAF(Budgeted):
    """Covariance bound-agnostic filter: shrink outliers' shares along the widest direction.

    All m = 1 + k vectors start with c_i = 1. While sum_i c_i > m - 2f, take their mean mu and covariance under c, with
    top eigenvalue lam and eigenvector v;  tau_i = <v, x_i - mu>^2;  c_i+ = c_i (1 - tau_i / max_{j: c_j > 0} tau_j).
    The value is the mu with the smallest lam, after at most 2f passes. The local vector may be left out.
    Assumes at most f Byzantine neighbours among k >= 2f. With r the largest distance of an honest neighbour,
    |value - x| <= r (1 + sqrt(2f / (m - 2f)) + 2 sqrt(f (m - f)) / (m - 2f)): malicious vectors lose more of c than
    honest ones until lam <= 2 r^2 (m - f) / (m - 2f). Then mu is within sqrt(lam f / (m - f)) of a mean of honest
    vectors, and later passes move it by at most sqrt(2 lam f / (m - 2f)). Weights are not used.
    Differences from the paper: its text was not available, and this is a reconstruction from the authors' library
    ByzFL. That takes one power step from a random start and includes c_j = 0 in the maximum, so its results differ.
    Here the eigenvectors are exact, from the distances in m dimensions, and tau is summed over those that tie. The
    bound is ours. Where the graph gives k < 2f, f shrinks to k // 2. Trust: a neighbour's c over the mean c, at most 1.

    Allouah, Guerraoui and Stephan, "Towards trustworthy federated learning with untrusted participants", ICML 2025.
    """

    f: int = 1
    """number of Byzantine neighbours to withstand"""

    runs_on_device = True

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        m, f = len(weights), self.feasible(len(weights) - 1)
        return 1 + sqrt(2 * f / (m - 2 * f)) + 2 * sqrt(f * (m - f)) / (m - 2 * f)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        shares = _filter_shares(compute_squared_distances(rows), self.feasible(len(rows) - 1))
        trust = np.minimum(shares[1:] / shares.mean() * (1 + TIE_TOLERANCE), 1.0)
        value = compute_weighted_mean(rows, shares / shares.sum())
        return Mixed(value, trust, (), make_status_codes(trust, Status.FAR))


def _filter_shares(squared_distances: NDArray[np.float64], f: int) -> NDArray[np.float64]:
    """Return the shares c (m,) of the pass whose covariance has the smallest top eigenvalue."""
    shares = np.ones(len(squared_distances))
    best_shares, min_eigenvalue = shares.copy(), inf
    while shares.sum() > (len(shares) - 2 * f) * (1 + TIE_TOLERANCE):
        weighted_rows = np.flatnonzero(shares)  # A huge, dropped row must not reduce the precision of the others.
        p = shares[weighted_rows] / shares.sum()
        block = squared_distances[np.ix_(weighted_rows, weighted_rows)]
        block = block - p @ block
        scaled_gram = ((block @ p)[:, None] - block) / 2 * np.sqrt(p)  # <x_i - mu, x_j - mu> sqrt(p_j)
        eigenvalues, eigenvectors = np.linalg.eigh(np.sqrt(p)[:, None] * scaled_gram)
        if eigenvalues[-1] < min_eigenvalue * (1 - TIE_TOLERANCE):
            best_shares, min_eigenvalue = shares.copy(), eigenvalues[-1]
        if min_eigenvalue <= 0:
            break
        projections = scaled_gram @ eigenvectors[:, eigenvalues >= eigenvalues[-1] * (1 - TIE_TOLERANCE)]
        tau = np.sum((projections / eigenvalues[-1]) ** 2, axis=1)
        shares[weighted_rows] *= np.where(tau < tau.max() * (1 - TIE_TOLERANCE), 1 - tau / tau.max(), 0.0)
    return best_shares
