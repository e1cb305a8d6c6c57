"""What a task tells the others in the mixed model, and what an attacker may forge."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Literal, NamedTuple

import numpy as np

from dmtl.core.arrays import Mask, Mat, Vec

__all__ = ["Conduct", "Forgery", "Rehearsal", "Relay", "Summary"]

Relay = Literal["honest", "drop", "equivocate", "select"]


class Summary(NamedTuple):
    """The negative log-likelihood of a task's rows as the quadratic form (w'Hw - 2 h'w + squares) / 2.

    For least squares that is exact: H = X'X, h = X'y and squares = y'y. For classes and counts it is an expansion at
    the task's current model.
    """

    curvature: Mat
    """(d, d) H, symmetric."""
    linear: Vec
    """(d,) h."""
    squares: float
    """The sum of the squared targets; 0 for classes and counts."""
    rows: int
    dispersion_sums: Vec = np.zeros(0)
    """What the task says about the dispersion of counts or of groups of rows; see ``dmtl._mixed.dispersion``."""


class Forgery(NamedTuple):
    """How a Byzantine rank falsifies its summaries."""

    shift: Vec
    """(d,) What it adds to the model that it claims."""
    weight: float = 1.0
    """The factor of its curvature and of its number of rows."""
    keeps_noise: bool = False
    """Whether the shift starts from its own rows' model. Otherwise it starts from the mean of the population."""
    stiffness: float = 0.0
    """Further curvature along the shift alone, in units of its mean curvature."""
    rewrite: Callable[[Summary, Vec], Summary] | None = None
    """A user's function of the true summary and the mean of the population, which replaces all of the above."""
    withheld: frozenset[int] = frozenset()
    """The honest ranks whose records it does not pass on if it relays only some."""


class Rehearsal(ABC):
    """The fit of all honest summaries, on which a simulated attacker can try forgeries before it seals one.

    No real attacker has this, because it must seal its summary before it sees any other.
    """

    colluders: tuple[int, ...]
    honest: tuple[int, ...]
    """The n honest ranks on which forgeries are tried."""
    mean: Vec
    """(d,) Of the population."""
    curvature: Mat
    """(d, d) Of an average task."""
    is_slope: Mask
    """(d,)"""
    deviations: Mat
    """(n, d) How the rows of each honest task would move the mean under a wide prior."""

    @abstractmethod
    def measure_harm(self, forgeries: Mapping[int, Forgery]) -> float:
        """Return the mean squared change of the honest ranks' scores if the colluders send these forgeries."""


class Conduct(NamedTuple):
    """What a Byzantine rank does in the gossip of summaries."""

    forge: Callable[[Rehearsal, int], Mapping[int, Forgery]]
    """From a rehearsal and the seed to the forgeries of all colluders."""
    relay: Relay
    """With 'drop' it relays only its colluders' records, and with 'select' all but those that its forgery names. With
    'equivocate' its neighbours get different ones."""
