"""The lasso of one task and its debiasing matrix, from a Hessian."""

from __future__ import annotations

from typing import cast

import numpy as np

from dmtl.core.task import Curved
from dmtl.core.types import Mat, Task, Vec

__all__ = ["inverse", "lasso"]

STEPS = 50
"""most Newton steps; a quadratic loss needs one"""
HALVINGS = 30
TOLERANCE = 1e-10
"""largest change in the last Newton step, relative to the largest entry; largest slope left, relative to that at 0"""
FLAT = 1e-12
"""curvature, relative to the largest, that counts as 0"""


def lasso(task: Task, strength: float, start: Vec) -> Vec:
    """Return argmin_w f(w) + strength |w|_1 (d,), in double precision.

    Each step minimises the quadratic model of f plus the norm; it is halved until the objective falls by a tenth of
    what the model predicts.

    Lee, Sun and Saunders, "Proximal Newton-type methods for minimizing composite functions", SIAM J. Optimization 24,
    2014.
    """
    w = start.astype(np.float64)

    def objective(p: Vec) -> float:
        return task.loss(p) + strength * float(np.abs(p).sum())

    value = objective(w)
    for _ in range(STEPS):
        h = cast(Curved, task).curvature(w)
        g = task.grad(w)
        near = _minimiser(h, h @ w - g, strength, w)
        step = near - w
        if np.abs(step).max() <= TOLERANCE * np.abs(near).max():
            return near
        predicted = float(g @ step) + strength * float(np.abs(near).sum() - np.abs(w).sum())
        length = 1.0
        reached = objective(near)
        while reached > value + length * predicted / 10 and length > 0.5**HALVINGS:
            length /= 2
            reached = objective(w + length * step)
        w = w + length * step
        value = reached
    return w


def inverse(h: Mat, slack: float, rows: int) -> Mat:
    """Return M (d, d) near the inverse of the Hessian ``h`` of ``rows`` rows, the exact inverse for more than d rows.

    Otherwise the nodewise lasso: gamma_j is the lasso of column j of ``h`` on the other columns with the strength
    ``slack``, and row j of M is (e_j - gamma_j) / tau_j, tau_j = h_jj - h_j' gamma_j; then no entry of h m_j - e_j is
    larger than slack / tau_j.

    Van de Geer, Bühlmann, Ritov and Dezeure, "On asymptotically optimal confidence regions and tests for
    high-dimensional models", Annals of Statistics 42, 2014.
    """
    if rows > len(h):
        inverse: Mat = np.linalg.pinv(h, hermitian=True)
        return inverse
    gamma = np.stack([_minimiser(h, h[j], slack, np.zeros(len(h)), j) for j in range(len(h))], axis=1)
    tau = np.diag(h) - np.sum(h * gamma, axis=0)
    sound = tau > TOLERANCE * np.diag(h).max()  # This is false for a feature that is always 0.
    return np.where(sound, (np.eye(len(h)) - gamma) / np.where(sound, tau, 1.0), 0.0).T


def _minimiser(h: Mat, c: Vec, strength: float, start: Vec, barred: int | None = None) -> Vec:
    """Return argmin_b b'h b / 2 - c'b + strength |b|_1 (d,), where the entry ``barred`` is 0.

    Feature-sign search: step to the minimiser with the signs of b; once there, add the entry whose slope exceeds
    ``strength`` most. The objective falls in each step, so no signs return, and the search ends at the minimum. Nearly
    equal features take no more steps than others; coordinate descent needs thousands of sweeps for them.
    Differences from the paper: a step ends where an entry becomes 0, and may follow a direction without curvature.

    Lee, Battle, Raina and Ng, "Efficient sparse coding algorithms", NeurIPS 2006.
    """
    b = start.copy()
    least = TOLERANCE * float(np.abs(c).max())
    for _ in range(10 * len(b)):  # Two steps for each entry are rare, but rounding errors might add steps for ever.
        signs = np.sign(b)
        slope = h @ b - c + strength * signs
        if np.abs(slope[signs != 0]).max(initial=0.0) <= least:
            excess = np.where(signs == 0, np.abs(slope) - strength, 0.0)
            if barred is not None:
                excess[barred] = 0.0
            new = int(excess.argmax())
            if excess[new] <= least:
                break
            signs[new] = -np.sign(slope[new])
            slope[new] += strength * signs[new]
        active = np.flatnonzero(signs)
        length, step = _step(h[np.ix_(active, active)], slope[active], least)
        with np.errstate(divide="ignore"):
            ends = np.where(b[active] * step < 0, np.abs(b[active] / step), np.inf)
        first = int(ends.argmin())
        length = min(length, ends[first])
        if length == np.inf:  # The objective has no minimum.
            break
        b[active] += length * step
        if length == ends[first]:
            b[active[first]] = 0.0
    return b


def _step(h: Mat, slope: Vec, least: float) -> tuple[float, Vec]:
    """Return the length and the direction of a step to the minimum of a quadratic function, infinite along a line."""
    curvature, axes = np.linalg.eigh(h)
    along = slope @ axes
    flat = curvature <= FLAT * curvature[-1]
    if np.abs(along[flat]).max(initial=0.0) > least:
        return np.inf, -axes[:, flat] @ along[flat]
    return 1.0, -axes[:, ~flat] @ (along[~flat] / curvature[~flat])
