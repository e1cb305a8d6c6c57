"""The vote of 'median-pull' on each coordinate, in which a Byzantine minority stays a minority.

Attackers can pass any test that honest neighbours fail. So a neighbour without trust is not left out: it votes for
staying, with a difference of 0, as the rank itself does.

Neighbours with other tasks would then outvote a rank's cluster, so they may abstain. If only attackers abstain, a
Byzantine minority is still a minority of the votes. If honest neighbours do, the vote withstands only a quarter.
"""

from __future__ import annotations

from typing import NamedTuple, cast

import numpy as np

from dmtl.core._sorting_networks import build_program
from dmtl.core.arrays import make_zeros
from dmtl.core.device.array import OnDevice
from dmtl.core.device.passes import order_columns
from dmtl.core.types import Mask, Mat, Vec

_TILE_COLUMNS = 2**15
"""The number of columns that are sorted at once, so that they stay in the cache."""
_MAX_NETWORK_ROWS = 56
"""The number of rows beyond which a sorting network is slower than numpy's sort."""


class Voters(NamedTuple):
    """The neighbours that vote in a round."""

    mask: Mask
    minority: int
    """The number of Byzantine voters that the vote withstands."""


def count_minority(weights: Vec) -> int:
    """Return the largest number below half of the neighbours that have a positive mixing weight (1 + k,)."""
    return max(int(np.count_nonzero(weights[1:] > 0)) - 1, 0) // 2


def find_cluster(weights: Vec, is_present: Mask, relatedness: Vec, is_useful: Mask) -> Voters | None:
    """Return the fully related, useful neighbours if they are over a quarter, and over a third are unrelated."""
    degree = int(np.count_nonzero(weights[1:] > 0))
    quarter = max(degree // 4, 1)
    is_member = is_present & (relatedness >= 1) & is_useful
    if (is_present & (relatedness == 0)).sum() <= degree // 3 or is_member.sum() <= quarter:
        return None
    abstentions = int((is_present & ~is_member).sum())
    return Voters(is_member, max((degree - abstentions) // 2, quarter))


def compute_vote(own: Vec, others: Mat, is_present: Mask, trust: Vec, minority: int, is_median: bool) -> Vec:
    """Return the middle (n,) of 0 and of the present neighbours' differences from ``own``, each times its ``trust``.

    That is the median, or else the mean without the ``minority`` largest and smallest votes, and at least a third on
    each side. Missing neighbours vote 0 as far as that is needed to outvote ``minority`` neighbours.
    """
    rows = np.flatnonzero(is_present)
    count = max(1 + len(rows), 2 * minority + 1)
    trimmed = (count - 1) // 2 if is_median else max(minority, count // 3)
    result = np.empty_like(own)
    width = own.list_tiles(rows=count)[0].stop if isinstance(own, OnDevice) else _TILE_COLUMNS
    votes = make_zeros((count, min(len(own), width)), own)
    for offset in range(0, len(own), width):
        tile = slice(offset, offset + width)
        tile_votes = votes[:, : len(own[tile])]
        for vote, row in zip(tile_votes[1:], rows, strict=False):
            if trust[row]:
                np.subtract(others[row, tile], own[tile], out=vote)
            if 0 < trust[row] < 1:
                vote *= float(trust[row])
        result[tile] = _average_middle_rows(tile_votes, trimmed)
    return result


def _average_middle_rows(rows: Mat, trimmed: int) -> Vec:
    """Return each column's trimmed mean. Minima and maxima of whole rows are many times faster than a sort."""
    ranks = tuple(range(trimmed, len(rows) - trimmed))
    if isinstance(rows, OnDevice):
        middle_rows = order_columns(rows, 0, ranks, range(0))
    elif len(rows) > _MAX_NETWORK_ROWS:
        middle_rows = list(np.sort(rows, axis=0)[list(ranks)])
    else:
        sorting_network = build_program(len(rows), 0, ranks, range(0))
        buffers = [*rows, *np.empty((sorting_network.scratch, rows.shape[1]), rows.dtype)]
        for operation, left, right, result in sorting_network.steps:
            operation(buffers[left], buffers[right], out=buffers[result])
        middle_rows = [buffers[result] for result in sorting_network.results]
    return cast(Vec, sum(row / len(ranks) for row in middle_rows))
