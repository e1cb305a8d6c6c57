"""The step sizes of an exact average: the roots of a polynomial that is 0 on the spectrum of the Laplacian L.

Rounds x <- x - L x / r, one for each root r, multiply the part of x with the eigenvalue lambda by
p(lambda) = prod_r (1 - lambda / r). p(0) = 1 keeps the average, so p must vanish at all other eigenvalues.

The eigenvalues are the obvious roots. But p is very steep at one that lies far above the others, as that of a
hub does, and its last bit then decides the result: on a wheel of 64 ranks the error is 1e22. On such a graph the roots
are those of a Chebyshev polynomial. It is as small as a rounding error eps on the whole interval from lambda_2 to
lambda_n, after about sqrt(lambda_n / lambda_2) log(2 / eps) / 2 rounds (Saad, Iterative methods for sparse linear
systems, SIAM 2003). Large random graphs take it too, because they have far more eigenvalues than that.

All ranks must make the same choices, while eigenvalues differ in their last bits between machines. So no choice depends
on a measured rounding error.
"""

from __future__ import annotations

from math import acosh, ceil, log

import numpy as np

from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Mat, Vec

__all__ = ["averaging_roots"]

_SAME = 1e-9
"""eigenvalues that differ by less, relative to the largest, are one"""
_DIGITS = 9
"""decimals that decide the order of roots"""
_LOST = 0.4
"""share of its digits that an average may lose where the roots are the eigenvalues"""
_ZERO = 1e-12
"""an eigenvalue below this share of the largest is 0"""
_MOST = 100_000
"""rounds that an average by Chebyshev's roots may take"""


def averaging_roots(laplacian: Mat, dtype: str) -> tuple[float, ...]:
    """Return a root for each round of an average in ``dtype``, from the Laplacian (n, n) of a graph.

    Raises CompatibilityError if the graph is not connected, or hardly.
    """
    values, eps = _distinct(np.linalg.eigvalsh(laplacian)[1:]), float(np.finfo(dtype).eps)
    if len(values) and values[0] <= _ZERO * values[-1]:
        raise CompatibilityError(
            "the graph is not connected, and the method or its stop needs an average of all ranks. "
            "Connect the parts, or run each of them alone."
        )
    if len(values) < 2:
        return _leja(values)
    middle, half = (values[-1] + values[0]) / 2, (values[-1] - values[0]) / 2
    count = ceil(acosh(1 / eps) / acosh(middle / half))
    # Where both take about as many rounds, the eigenvalues are preferred: theirs is the published protocol.
    if len(values) <= 2 * count and _log_slope(values) <= -_LOST * log(eps):
        return _leja(values)
    if count > _MOST:
        raise CompatibilityError(
            f"an average of all ranks would take {count:,} rounds on this graph; {_MOST:,} are allowed. "
            f"Add links between its distant parts, or raise its smallest edge weights."
        )
    return _leja(middle + half * np.cos(np.pi * (np.arange(count) + 0.5) / count))


def _distinct(values: Vec) -> Vec:
    """Return the mean of each group of ``values`` (m,), ascending, that differ by rounding only."""
    if not len(values):
        return values
    cuts = np.flatnonzero(np.diff(values) > _SAME * values[-1]) + 1
    return np.array([group.mean() for group in np.split(values, cuts)])


def _log_slope(roots: Vec) -> float:
    """Return the logarithm of the largest |r p'(r)|: the factor from a relative error of a root to that of the mean."""
    return max(float(np.log(np.abs(1 - root / roots[roots != root])).sum()) for root in roots)


def _leja(values: Vec) -> tuple[float, ...]:
    """Return the values in Leja order: each has the largest product of distances to all before it.

    The order keeps rounding errors small. Reichel, "Newton interpolation at Leja points", BIT 30, 1990.
    """
    rest, order = np.sort(values), list[float]()
    far = np.zeros(len(rest))
    """logarithm of the product of the distances to all in ``order``"""
    while len(rest):
        place = int(np.argmax(np.round(far if order else rest, _DIGITS)))
        order.append(float(rest[place]))
        rest, far = np.delete(rest, place), np.delete(far, place)
        far += np.log(np.abs(rest - order[-1]))
    return tuple(order)
