"""Each task's own term of an upper bound on the optimality gap."""

from __future__ import annotations

from typing import cast

import numpy as np

from dmtl.algorithms.penalties.intercepts import penalised
from dmtl.algorithms.penalties.penalty import Penalty, Split, parts_of
from dmtl.core.types import Vec

__all__ = ["has_gap", "term"]


def has_gap(penalty: Penalty) -> bool:
    """Return whether ``term`` knows a bound for that penalty."""
    return penalty.copies == 1 or isinstance(penalty, Split)


def term(penalty: Penalty, w: Vec, slope: Vec, grad: Vec, mu: float, intercepts: int = 0) -> float:
    """Return a task's term from its column ``w`` (D,), the gradient at its model (d,), and its modulus ``mu`` > 0.

    ``slope`` (D,) is its column of S, an element of the penalty's subdifferential at W: (V - W) / step where W is the
    proximal map of V. The sum of all terms is at least P(W) - min P, P(W) = sum_t f_t(w_t) + g(W).
    With one part a term is |s_t + grad f_t|^2 / (2 mu_t): S plus the gradients is in the subdifferential of P, and P is
    above the parabola with that slope and curvature mu_t.
    With two parts, C whose penalty couples the tasks and L whose h is a sum of norms of columns, it is a duality gap. A
    dual point is Theta with g*(Theta) finite and no h° above 1. S of C is one once each column is scaled to
    h°(theta_t) <= 1, because no norm of rows or singular values rises when columns shrink. Fenchel-Young at C, and
    f_t's conjugate being 1 / mu_t smooth, give
    <c_t, s_t> + h(l_t) - <c_t + l_t, theta_t> + |theta_t + grad f_t|^2 / (2 mu_t). A term may be negative.
    The last ``intercepts`` parameters of a model are free: S and Theta are 0 there, and only the gradient is left.

    Ours: the form as sums over tasks, in which each rank knows its own term and sends a single number.
    Rockafellar, "Convex Analysis", Princeton, 1970, sections 31 and 23.
    """
    rows, d = penalised(len(w), penalty.copies, intercepts), len(grad) - intercepts
    bare = _square(grad[d:]) / (2 * mu)
    w, slope, grad = w[rows], slope[rows], grad[:d]
    if penalty.copies == 1:
        return _square(slope + grad) / (2 * mu) + bare
    private_part, norm = cast(Split, penalty).private
    private, shared = parts_of(w, 2)[private_part], parts_of(w, 2)[1 - private_part]
    s = parts_of(slope, 2)[1 - private_part]
    theta = s / s.dtype.type(max(1.0, norm.dual(s[:, None])))
    crossed = float(shared @ s) + norm.value(private[:, None]) - float((shared + private) @ theta)
    return crossed + _square(theta + grad) / (2 * mu) + bare


def _square(v: Vec) -> float:
    return float(np.vdot(v, v))
