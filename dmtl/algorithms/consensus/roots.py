"""The step sizes of an exact average: the roots of a polynomial that is 0 on the spectrum of the Laplacian L.

Rounds x <- x - L x / r, one for each root r, multiply the part of x with the eigenvalue lambda by
p(lambda) = prod_r (1 - lambda / r). p(0) = 1 keeps the average, so p must vanish at all other eigenvalues.

The eigenvalues are the obvious roots. But p is very steep at one that lies far above the others, as that of a
hub does, and its last bit then decides the result: on a wheel of 64 ranks the error is 1e22. On such a graph the roots
are those of a Chebyshev polynomial. It is as small as a rounding error eps on the whole interval from lambda_2 to
lambda_n, after about sqrt(lambda_n / lambda_2) log(2 / eps) / 2 rounds (Saad, Iterative methods for sparse linear
systems, SIAM 2003). Large random graphs take it too, because they have far more eigenvalues than that. So do
graphs of thousands of ranks, of which only the ends of the spectrum are known, unless it has few values.

All ranks must make the same choices, while eigenvalues differ in their last bits between machines. So no choice depends
on a measured rounding error.
"""

from __future__ import annotations

from math import acosh, ceil, log

import numpy as np

from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Vec
from dmtl.network.spectrum import Laplacian

__all__ = ["averaging_roots", "stabilise_roots"]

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
_CHECKED = 2000
"""most roots whose stability is checked, which takes a time quadratic in their number"""
_ORDERED = 2**14
"""most roots of Chebyshev that are put into Leja's order, which is the more exact one and takes seconds for so many"""


def averaging_roots(laplacian: Laplacian, dtype: str) -> tuple[float, ...]:
    """Return a root for each round of an average in ``dtype``.

    Raises CompatibilityError if the graph is not connected, or hardly.
    """
    if laplacian.size < 2:
        return ()
    values = None if laplacian.values is None else _distinct(laplacian.values)
    (low, high), eps = laplacian.bounds if values is None else values[[0, -1]], float(np.finfo(dtype).eps)
    if low <= _ZERO * high:
        raise CompatibilityError(
            "the graph is not connected, and the method or its stop needs an average of all ranks. "
            "Connect the parts, or run each of them alone."
        )
    if low == high:
        return (float(low),)
    middle, half = (high + low) / 2, (high - low) / 2
    count = ceil(acosh(1 / eps) / acosh(middle / half))
    # Where both take about as many rounds, the eigenvalues are preferred: theirs is the published protocol.
    if values is not None and len(values) <= 2 * count and _log_slope(values) <= -_LOST * log(eps):
        return _leja(values)
    if count > _MOST:
        raise CompatibilityError(
            f"an average of all ranks would take {count:,} rounds on this graph; {_MOST:,} are allowed. "
            f"Add links between its distant parts, or raise its smallest edge weights."
        )
    return _chebyshev(middle, half, count)


def stabilise_roots(roots: tuple[float, ...]) -> tuple[float, ...]:
    """Return as many roots, with which an average stays bounded whichever ranks are silent.

    The other ranks' graph has its eigenvalues anywhere below the largest, and between its roots p may be huge. Then
    Chebyshev's roots take their place. They give an approximate average, but never amplify a difference.
    """
    ordered = np.sort(roots)
    between = np.linspace(ordered[:-1], ordered[1:], 16)[1:-1].ravel()
    if len(roots) > _CHECKED or all(np.log(np.abs(1 - value / ordered)).sum() < _SAME for value in between):
        return roots
    return _chebyshev((ordered[-1] + ordered[0]) / 2, (ordered[-1] - ordered[0]) / 2, len(roots))


def _chebyshev(middle: float, half: float, count: int) -> tuple[float, ...]:
    """Return at least ``count`` roots of a Chebyshev polynomial on ``middle`` +- ``half``, in a stable order.

    Leja's order takes a time quadratic in their number. So many roots follow from half as many, by T_2m = T_m(T_2):
    Lebedev and Finogenov, USSR Computational Mathematics and Mathematical Physics 11, 1971.
    """
    if count <= _ORDERED:
        return _leja(middle + half * np.cos(np.pi * (np.arange(count) + 0.5) / count))
    distances = half * np.sqrt(1 - np.array(_chebyshev(0.5, 0.5, ceil(count / 2))))
    return tuple(np.column_stack((middle + distances, middle - distances)).ravel().tolist())


def _distinct(values: Vec) -> Vec:
    """Return the mean of each group of ``values`` (m,), ascending, that differ by rounding only."""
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
        index = int(np.argmax(np.round(far if order else rest, _DIGITS)))
        order.append(float(rest[index]))
        rest, far = np.delete(rest, index), np.delete(far, index)
        far += np.log(np.abs(rest - order[-1]))
    return tuple(order)
