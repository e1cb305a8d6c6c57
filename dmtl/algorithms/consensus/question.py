"""The reduction of one number per rank to its maximum or its mean, with a result that is equal on all ranks."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import DTypeLike

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.extrema import Largest
from dmtl.core._batched.values import number
from dmtl.core.arrays import is_on_device
from dmtl.core.types import Inbox

VOTE = 0.25
"""The largest magnitude of a vote, so that a loss that changes by more than about a quarter has no more influence.

The number is exact in any precision.
"""

_MIN_SHARE = 1e-6
"""The lower bound on the share of ranks that have a number, which prevents a division by 0."""
_MAX_VALUE = 1e10
"""This replaces larger numbers, because a message with an infinite number is invalid."""
_HUGE = 1e300


def compute_vote(loss: float, reference_loss: float, max_magnitude: float = VOTE) -> float:
    """Return log(``loss`` / ``reference_loss``), clipped to the magnitude ``max_magnitude``.

    NaN counts as the largest loss.
    """
    log_loss, log_reference = np.log(np.clip(np.nan_to_num([loss, reference_loss], nan=_HUGE), 1 / _HUGE, _HUGE))
    return float(np.clip(log_loss - log_reference, -max_magnitude, max_magnitude))


class Reach(NamedTuple):
    """The graph's parameters for the reduction in a ``Question``. The defaults are for a rank without neighbours."""

    diameter: int = 0
    """The number of rounds in which a message reaches every rank."""
    roots: tuple[float, ...] = ()
    """The roots of an exact average if the answer is a mean, or empty if the answer is the maximum."""


class Question(NamedTuple):
    """The state of a reduction of one number per rank. Each message holds one number, for as many rounds as needed.

    For a mean, the ranks first average their numbers exactly, and then the share of ranks that have a number. These
    averages differ between ranks in their last bits, so the ranks finally take the maximum of their quotients. The
    answer is therefore bitwise equal on all ranks, which may branch on it.
    """

    sum: Averaging
    """(1,) The average of the ranks' numbers."""
    known: Averaging
    """(1,) The average of an indicator that is 1 on each rank that has a number."""
    most: Largest
    """(1,) The running maximum, which becomes the answer."""

    @classmethod
    def begin(cls, value: float, has_value: bool, dtype: DTypeLike) -> Question:
        """Return the initial state with this rank's ``value``. ``has_value`` says whether the rank has a value."""
        local_value = np.array([min(value, _MAX_VALUE)], dtype)
        return cls(Averaging(local_value), Averaging(np.array([float(has_value)], dtype)), Largest(local_value))

    def get_number_to_send(self, reach: Reach) -> float:
        """Return the number that this rank sends in the current round."""
        averages = (self.sum, self.known)
        return number(next((average.x for average in averages if not average.is_complete(reach.roots)), self.most.x)[0])

    def advance(self, inbox: Inbox, reach: Reach) -> Question:
        """Return the state after a round with the messages in ``inbox``."""
        numbers, valid, roots = inbox.messages[:, 0, :1], inbox.valid, reach.roots
        if is_on_device(numbers):
            from dmtl.core.device.array import to_host

            numbers = to_host(numbers)
        if not self.sum.is_complete(roots):
            return self._replace(sum=self.sum.advance(numbers, valid, roots))
        if self.known.is_complete(roots):
            return self._replace(most=self.most.advance(numbers, valid))
        share_averaging = self.known.advance(numbers, valid, roots)
        mean = (
            self.sum.x / np.maximum(share_averaging.x, _MIN_SHARE)
            if share_averaging.is_complete(roots)
            else self.most.x
        )
        return self._replace(known=share_averaging, most=Largest(np.minimum(mean, _MAX_VALUE).astype(mean.dtype)))

    def get_answer(self, reach: Reach) -> float | None:
        """Return the result of the reduction, or None if it needs more rounds."""
        is_averaged = self.sum.is_complete(reach.roots) and self.known.is_complete(reach.roots)
        return number(self.most.x[0]) if is_averaged and self.most.is_complete(reach.diameter) else None
