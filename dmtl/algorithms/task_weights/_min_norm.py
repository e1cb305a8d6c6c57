"""The shortest convex combination of a few vectors: the weights of a common descent direction."""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mat, Vec

__all__ = ["closest", "cosines", "min_norm", "pair"]

_ROUNDING = 16 * float(np.finfo(np.float64).eps)
"""slopes that differ by less, relative to the lengths of their factors, count as equal"""


def min_norm(gram: Mat) -> Vec:
    """Return argmin |sum_t alpha_t g_t| over alpha >= 0 with sum 1, (T,), from the inner products g_s'g_t (T, T).

    Wolfe's method: minimise over the affine hull of some of the vectors; if a weight is negative there, move towards
    that point until a weight is 0 and drop its vector; otherwise add the vector with the smallest slope. It ends after
    finitely many steps at the exact minimum, <g_t, u> >= |u|^2 for all t, up to rounding. Computed in double precision;
    equal inputs give equal bits.

    Wolfe, "Finding the nearest point in a polytope", Mathematical Programming 11, 1976.
    """
    gram = np.asarray(gram, np.float64)
    if len(gram) == 2:
        return pair(gram)
    lengths = np.sqrt(np.maximum(np.diag(gram), 0))
    alpha: Vec = np.zeros(len(gram))
    alpha[int(lengths.argmin())] = 1.0
    for _ in range(50 * len(gram)):
        slopes = gram @ alpha
        low = int((slopes - alpha @ slopes).argmin())
        if alpha[low] > 0 or slopes[low] >= alpha @ slopes - _ROUNDING * lengths[low] * (alpha @ lengths):
            break
        after = _with_vector(gram, alpha, low)
        if not after @ gram @ after < alpha @ slopes:  # no progress but rounding
            break
        alpha = after
    return alpha


def pair(gram: Mat) -> Vec:
    """Return ``min_norm`` of two vectors: g_1 weighs c = <g_2 - g_1, g_2> / |g_1 - g_2|^2, clipped to [0, 1]."""
    square = float(gram[0, 0] - 2 * gram[0, 1] + gram[1, 1])
    c = min(max(float(gram[1, 1] - gram[0, 1]) / square, 0.0), 1.0) if square > 0 else 0.5
    return np.array([c, 1 - c])


def closest(vectors: Mat) -> tuple[Vec, Vec]:
    """Return the weights (T,), in double precision, and the shortest convex combination (d,) of ``vectors`` (T, d)."""
    exact = vectors.astype(np.float64)
    alpha = min_norm(exact @ exact.T)
    shortest: Vec = (alpha @ exact).astype(vectors.dtype)
    return alpha, shortest


def cosines(gram: Mat) -> tuple[Mat, Vec]:
    """Return the inner products (T, T) of the vectors at length 1, and their lengths (T,).

    A vector 0 counts as one of length 1 that is orthogonal to all others.
    """
    lengths = np.sqrt(np.maximum(np.diag(gram), 0))
    lengths = np.where(lengths > 0, lengths, 1.0)
    near = gram / np.outer(lengths, lengths)
    np.fill_diagonal(near, 1.0)
    return near, lengths


def _with_vector(gram: Mat, alpha: Vec, low: int) -> Vec:
    """Return the weights after adding the vector ``low`` and dropping those whose weights reach 0."""
    inside = alpha > 0
    inside[low] = True
    while True:
        goal = np.zeros_like(alpha)
        goal[inside] = _affine(gram[np.ix_(inside, inside)])
        wrong = inside & (goal <= 0)
        if not wrong.any():
            return goal
        share = float((alpha[wrong] / (alpha[wrong] - goal[wrong])).min()) if (alpha[wrong] > 0).all() else 0.0
        alpha = np.maximum((1 - share) * alpha + share * goal, 0)
        out = wrong & (alpha <= _ROUNDING)
        alpha[out] = 0
        alpha /= alpha.sum()
        inside &= ~out
        if not out.any():
            return alpha


def _affine(gram: Mat) -> Vec:
    """Return argmin |sum_t a_t g_t| over a with sum 1, of any sign: a solution of (gram + s 11') a = 1, scaled."""
    scale = float(np.diag(gram).max()) or 1.0
    bordered = gram / scale + 1.0
    ones = np.ones(len(gram))
    try:
        solution: Vec = np.linalg.solve(bordered, ones)
    except np.linalg.LinAlgError:  # the vectors are affinely dependent
        solution = np.linalg.lstsq(bordered, ones)[0]
    weights: Vec = solution / solution.sum()
    return weights
