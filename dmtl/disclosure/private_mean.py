"""Let the private rows of a least-squares site enter its summaries through their mean.

Theory of operation
-------------------
The rows that dominate a sum are those at the edge of the features. Without them, a curve such as a polynomial is fitted
to the middle alone, and the population is confidently wrong at the edge of every site. Their mean satisfies the same
linear model as each of them, and the means of a few sites hold the curve in place.

That mean is no new disclosure, since it follows from a site's means and its summary of the other rows. Each private row
is replaced by it, which gives it the weight that its variance calls for. Equal rows would have no residuals, so their
targets are spread by the residual standard deviation of the shared rows.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mask, Mat, Vec


def can_average_private_rows(x: Mat, is_shared: Mask) -> bool:
    """Return whether each column of ``x`` (m, p) that varies does so in the shared rows. The others have no mean."""
    return bool(np.array_equal(np.ptp(x, axis=0) > 0, np.ptp(x[is_shared], axis=0) > 0))


def average_private_rows(x: Mat, y: Vec, is_shared: Mask) -> tuple[Mat, Vec]:
    """Return ``x`` (m, p) and ``y`` (m,), in which the private rows, at least two, show only their mean."""
    columns = x[is_shared] - x[is_shared].mean(axis=0)
    sizes = np.abs(columns).max(axis=0)
    columns = columns[:, sizes > 0] / sizes[sizes > 0]
    targets = y[is_shared] - y[is_shared].mean()
    slopes, _, rank, _ = np.linalg.lstsq(columns, targets, rcond=1e-8)
    variance = np.square(targets - columns @ slopes).sum() / max(len(targets) - rank - 1, 1)

    private_x = x[~is_shared]
    spread = np.linspace(-1.0, 1.0, len(private_x))
    averaged_x, averaged_y = x.copy(), y.copy()
    averaged_x[~is_shared] = private_x[0] + (private_x - private_x[0]).mean(axis=0)  # Equal values stay exact.
    averaged_y[~is_shared] = y[~is_shared].mean() + spread * np.sqrt(variance / spread.var(ddof=1))
    return averaged_x, averaged_y
