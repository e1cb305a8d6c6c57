"""The statistics from which ``scale``, ``poly`` and splines learn, as all sites agree on them before round 0.

Theory of operation
-------------------
Each task tells the number, the mean and the variance of its values, and for ``poly`` higher moments, as far as the gate
allows. Sums over tasks are exact, so they do not depend on how tasks are divided among processes. The result is that of
all rows together, as in R, except that a task far from all others has no say, and a huge one a limited say. So no site
can make the features degenerate.

Quantiles come from the numbers of rows below given points. Where sites keep rows from each other, these are the 64
fixed points of ``--features auto`` and the numbers are rounded in the same way. Otherwise the points close in on the
exact quantiles.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import fsum

import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.text import visible
from dmtl.core.types import Mat, Vec
from dmtl.data._dictionary import GRID
from dmtl.data._disclosure import SharedError
from dmtl.data.scale import Statistics, common_scale
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.table import Table

__all__ = ["AgreedSample"]

_FAR = 20.0
"""A task has no say if its values are more typical deviations than this from the typical mean."""
_LARGEST = 20.0
"""A task counts as at most so many times the rows of the median task."""
_ROUNDING = 1e-10
"""A deviation below this share of the mean is that of a constant."""
_MOVED = 0.15
"""A mean or a deviation has moved far if it has changed by more than this share of the deviation."""
_SEARCH_RANGE = 1e6
_SEARCH_POINTS = 65
_SEARCH_STEPS = 12
"""With these, the search for a quantile goes from a million deviations to the precision of the numbers."""


class AgreedSample:
    """The values of an expression in the tables of all ranks. All ranks make the same calls."""

    def __init__(
        self, sources: Sources, tables: Sequence[Table], text: str, values: Callable[[Table], list[Vec]]
    ) -> None:
        """``values`` returns the known values of each task in a table, and ``text`` names the function."""
        self._sources = sources
        self._tables = tables
        self._text = text
        self._values = {id(table): values(table) for table in tables}

    def find_scale(self) -> tuple[float, float, float]:
        """Return the number of values, their mean and their deviation; raise ValueError if they are all equal."""
        counts, means, variances = self._ask_scales()
        count = fsum(counts)
        mean = fsum(counts * means) / count
        variance = fsum(counts * (variances + (means - mean) ** 2)) / count
        if not variance > (_ROUNDING * mean) ** 2:
            raise ValueError
        return count, mean, variance**0.5

    def count_deciding_tasks(self) -> tuple[int, int]:
        """Return the fewest tasks that move the mean far, and the same of the deviation; 0 if no minority does.

        The tasks that pull hardest are left out one by one, for either statistic and in either direction.
        """
        _, mean, deviation = self.find_scale()
        counts, means, variances = self._ask_scales()
        shifts = (means - mean) / deviation
        sums = counts * np.array([np.ones(len(counts)), shifts, variances / deviation**2 + shifts**2])
        pulls = np.array([sums[1], sums[2] - counts])
        orders = np.argsort(np.concatenate((pulls, -pulls)))
        # The last axis is the number of tasks that are left out.
        rows, totals, squares = sums[:, orders].cumsum(axis=2)[..., ::-1][..., : (len(counts) + 1) // 2]
        centres = totals / rows
        units = np.sqrt(np.maximum(squares / rows - centres**2, 0.0))
        of_centre, of_unit = (np.abs([centres, units - 1]) > _MOVED * units).any(axis=1).argmax(axis=1).tolist()
        return of_centre, of_unit

    def _ask_scales(self) -> tuple[Vec, Vec, Vec]:
        """Return the say, the mean and the variance of each task that has a say."""
        reports = self._ask("mean and variance", 0, 3, lambda x: [len(x), x.mean(), x.var()])
        reports = reports[reports[:, 2] >= 0]
        scale = common_scale([Statistics(report[1:2], report[2:]) for report in reports]) if len(reports) else None
        if scale is None:
            raise self._refuse_small_sites()
        distances = np.hypot(reports[:, 1] - scale.mean[0], np.sqrt(reports[:, 2])) / scale.deviation[0]
        counts, means, variances = reports[distances <= _FAR].T
        return _limit_counts(counts), means, variances

    def find_moments(self, order: int) -> Vec:
        """Return the means (order + 1,) of the powers 0 to ``order`` of the standardised values."""
        _, mean, deviation = self.find_scale()

        def report(x: Vec) -> list[float]:
            return [len(x), *np.vander((x - mean) / deviation, order + 1, increasing=True).mean(axis=0)[1:]]

        reports = self._ask(f"{order} moments", order, order + 1, report)
        reports = reports[(np.abs(reports[:, 1:]) <= _FAR ** np.arange(1, order + 1)).all(axis=1)]
        if not len(reports):
            raise self._refuse_small_sites()
        counts = _limit_counts(reports[:, 0])
        return np.array([1.0, *(fsum(counts * moments) / fsum(counts) for moments in reports[:, 1:].T)])

    def find_quantiles(self, shares: Vec) -> Vec:
        """Return the quantiles at these shares, from 0 to 1."""
        _, mean, deviation = self.find_scale()
        if not self._sources.gate.active:
            return self._search_quantiles(shares, mean + _SEARCH_RANGE * deviation * np.array([-1, 1]))
        points = mean + deviation * GRID

        def report(x: Vec) -> list[float]:
            steps = len(x) // self._sources.gate.min_count
            return [len(x), *np.round(np.searchsorted(np.sort(x), points) / len(x) * steps) / steps]

        reports = self._ask("shares below fixed points", 0, 1 + len(GRID), report)
        if not len(reports):
            raise self._refuse_small_sites()
        counts = _limit_counts(reports[:, 0])
        means = [fsum(counts * column) / fsum(counts) for column in np.clip(reports[:, 1:], 0.0, 1.0).T]
        below = np.maximum.accumulate([0.0, *means[1:-1], 1.0])
        first = np.flatnonzero(below == 0)[-1]
        last = np.flatnonzero(below == 1)[0]
        return np.interp(shares, below[first : last + 1], points[first : last + 1])

    def _search_quantiles(self, shares: Vec, ends: Vec) -> Vec:
        """Return the quantiles that interpolate between the two nearest of all values, which lie within ``ends``."""
        ordered = {key: np.sort(np.concatenate([np.zeros(0), *tasks])) for key, tasks in self._values.items()}

        def count_up_to(points: Mat, step: int) -> Mat:
            def answer(table: Table) -> list[int]:
                return [*np.searchsorted(ordered[id(table)], points.ravel(), side="right").tolist()]

            answers = self._sources.ask(f"step {step} to the knots of {self._text}", self._tables, answer, list[int])
            counts = np.array([one for one in answers if len(one) == points.size], np.float64)
            return np.reshape(counts.sum(axis=0), points.shape)

        positions = shares * (count_up_to(np.array([np.inf]), 0)[0] - 1)
        indices = np.concatenate((np.floor(positions), np.ceil(positions)))
        low, high = np.outer(ends, np.ones(len(indices)))
        for step in range(_SEARCH_STEPS):
            points = np.linspace(low, high, _SEARCH_POINTS)
            above = (count_up_to(points, 1 + step)[:-1] <= indices).sum(axis=0).clip(1)
            low, high = points[[above - 1, above], np.arange(len(indices))]
        before, after = np.split(high, 2)
        quantiles: Vec = before + positions % 1 * (after - before)
        return quantiles

    def _ask(self, topic: str, parameters: int, length: int, report: Callable[[Vec], list[float]]) -> Mat:
        """Return the valid reports (tasks, length) of tasks with enough values; each begins with their number."""

        def answer(table: Table) -> list[list[float]]:
            allowed = [x for x in self._values[id(table)] if len(x) and self._sources.gate.allows(len(x), parameters)]
            return [[*map(float, report(x))] for x in allowed]

        answers = self._sources.ask(f"{topic} of {self._text}", self._tables, answer, list[list[float]])
        reports = np.reshape([task for tasks in answers for task in tasks if len(task) == length], (-1, length))
        valid: Mat = reports[np.isfinite(reports).all(axis=1) & (reports[:, 0] >= 1)]
        return valid

    def _refuse_small_sites(self) -> SharedError:
        return SharedError(
            f"no site has enough values to tell the statistics that {visible(self._text)} learns from. Write it out "
            f"with fixed numbers, as in I((age - 50)^2)" + advise("data.min_count", None, ", or lower {}") + "."
        )


def _limit_counts(counts: Vec) -> Vec:
    limited: Vec = np.minimum(counts, _LARGEST * np.median(counts))
    return limited
