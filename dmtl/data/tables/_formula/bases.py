"""The functions of a formula that learn from the data: ``scale``, ``poly`` and splines, each as R defines it.

The fields of a class are the arguments of the function. What ``learn`` returns is stored with the models.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, ClassVar, Protocol

import msgspec
import numpy as np

from dmtl.core.types import Mat, Vec

__all__ = ["BASES", "Basis", "Sample"]

_Degree = Annotated[int, msgspec.Meta(ge=1, le=8)]
"""Beyond this degree the moments of a column do not determine its polynomials in double precision."""
_Columns = Annotated[int, msgspec.Meta(ge=1, le=50)]
_ROUNDING = 1e-9
"""Knots are equal if they differ by this share of the range."""


class Sample(Protocol):
    """The values of an expression at all sites."""

    def find_scale(self) -> tuple[float, float, float]:
        """Return their number, their mean, and their root mean square distance from it."""

    def find_moments(self, order: int) -> Vec:
        """Return the means (order + 1,) of the powers 0 to ``order`` of the standardised values."""

    def find_quantiles(self, shares: Vec) -> Vec:
        """Return the quantiles at these shares, from 0 to 1."""

    def count_deciding_tasks(self) -> tuple[int, int]:
        """Return the fewest tasks that move the mean far, and the same of the deviation; 0 if no minority does."""


class Basis(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A function from one column to ``width`` features."""

    begins_with_line: ClassVar[bool] = True
    """Whether its first feature is a linear function of the column."""

    @property
    def width(self) -> int:
        return 1

    @property
    def bounds(self) -> tuple[float, float]:
        """The range of the values from which it learns."""
        return -np.inf, np.inf

    def count_deciding_tasks(self, sample: Sample) -> tuple[int, int]:
        """Return the fewest tasks that move far the point where its features are 0, and their shape; 0: none can."""
        return sample.count_deciding_tasks()

    def learn(self, sample: Sample) -> list[float]:
        """Return what ``apply`` needs to know of the data; raise ValueError if they have too few different values."""
        raise NotImplementedError

    def apply(self, x: Vec, learnt: Vec) -> Mat:
        """Return the features (m, width) of the values ``x`` (m,)."""
        raise NotImplementedError

    def describe(self, learnt: Sequence[float]) -> str:
        """Return what a user must know of the ``learnt`` numbers to read the effects."""
        return ""


class _Scale(Basis, frozen=True):
    center: bool = True
    scale: bool = True

    def count_deciding_tasks(self, sample: Sample) -> tuple[int, int]:
        of_centre, of_unit = sample.count_deciding_tasks()
        return of_centre * self.center, of_unit * self.scale

    def learn(self, sample: Sample) -> list[float]:
        count, mean, deviation = sample.find_scale()
        centre = mean if self.center else 0.0
        squares = count * (deviation**2 + (mean - centre) ** 2)
        return [centre, (squares / max(count - 1, 1)) ** 0.5 if self.scale else 1.0]

    def apply(self, x: Vec, learnt: Vec) -> Mat:
        scaled: Mat = (x[:, None] - learnt[0]) / learnt[1]
        return scaled

    def describe(self, learnt: Sequence[float]) -> str:
        return f"the centre {learnt[0]:g} and the unit {learnt[1]:g}"


class _Centre(_Scale, frozen=True):
    scale: bool = False


class _Polynomials(Basis, frozen=True):
    degree: _Degree = 1
    raw: bool = False

    @property
    def width(self) -> int:
        return self.degree

    def count_deciding_tasks(self, sample: Sample) -> tuple[int, int]:
        return (0, 0) if self.raw else sample.count_deciding_tasks()

    def learn(self, sample: Sample) -> list[float]:
        """Return a centre, a unit, and the coefficients of polynomials that are orthonormal over all rows."""
        size = self.degree + 1
        if self.raw:
            return [0.0, 1.0, *np.eye(size)[1:].ravel().tolist()]
        count, mean, deviation = sample.find_scale()
        products = sample.find_moments(2 * self.degree)[np.add.outer(range(size), range(size))]
        if np.linalg.matrix_rank(products) < size:
            raise ValueError
        coefficients = np.linalg.inv(np.linalg.cholesky(count * products))
        return [mean, deviation, *coefficients[1:].ravel().tolist()]

    def apply(self, x: Vec, learnt: Vec) -> Mat:
        powers = np.vander((x - learnt[0]) / learnt[1], self.degree + 1, increasing=True)
        # A product of matrices would round a row differently in tables of different lengths.
        polynomials: Mat = (powers[:, None, :] * learnt[2:].reshape(self.degree, -1)).sum(axis=2)
        return polynomials


class _Splines(Basis, frozen=True, rename={"boundary": "Boundary.knots"}):
    df: _Columns | None = None
    knots: tuple[float, ...] | float = ()
    degree: _Degree = 3
    boundary: tuple[float, float] | None = None
    begins_with_line: ClassVar[bool] = False
    _constraints: ClassVar[int] = 0

    @property
    def width(self) -> int:
        least = self.degree - self._constraints
        return np.size(self.knots) + least if np.size(self.knots) else max(self.df or 0, least)

    @property
    def bounds(self) -> tuple[float, float]:
        return self.boundary or (-np.inf, np.inf)

    @property
    def _inner_count(self) -> int:
        return self.width - self.degree + self._constraints

    @property
    def _has_given_knots(self) -> bool:
        return bool(self.boundary and (np.size(self.knots) or not self._inner_count))

    def count_deciding_tasks(self, sample: Sample) -> tuple[int, int]:
        return (0, 0) if self._has_given_knots else (1, 1)  # A single row moves an end, and a single task a knot.

    def learn(self, sample: Sample) -> list[float]:
        """Return the knots with both ends. Those that are not given are equally spaced quantiles."""
        shares = np.linspace(0, 1, self._inner_count + 2)
        knots = shares if self._has_given_knots else sample.find_quantiles(shares)
        if np.size(self.knots):
            knots[1:-1] = np.sort(np.ravel(self.knots))
        if self.boundary:
            knots[[0, -1]] = self.boundary
        inner = knots[1:-1]
        for end in () if np.size(self.knots) else knots[[0, -1]]:
            # Where many values are equal, a quantile may be an end. R moves it an eighth of the way to the next knot.
            distances = inner - end
            is_at_end = np.abs(distances) <= _ROUNDING * (knots[-1] - knots[0])
            if is_at_end.any():
                inner[is_at_end] = end + min(distances[~is_at_end], key=abs) / 8
        is_continuous = (inner[self.degree :] > inner[: -self.degree]).all()
        if not (is_continuous and (knots[0] < knots[1:]).all() and (knots[:-1] < knots[-1]).all()):
            raise ValueError
        return [*knots.tolist()]

    def apply(self, x: Vec, learnt: Vec) -> Mat:
        splines: Mat = self._make_splines(learnt)(x)
        return splines

    def describe(self, learnt: Sequence[float]) -> str:
        return f"its ends and knots at {', '.join(f'{knot:g}' for knot in learnt)}"

    def _make_splines(self, knots: Vec) -> Any:
        """Return the B-splines but for the first, which the intercept stands for."""
        from scipy.interpolate import BSpline

        count = len(knots) + self.degree - 1
        return BSpline(np.pad(knots, self.degree, mode="edge"), np.eye(count)[:, 1:], self.degree)


class _NaturalSplines(_Splines, frozen=True):
    _constraints: ClassVar[int] = 2

    def __post_init__(self) -> None:
        if self.degree != 3:
            raise ValueError("natural splines are cubic")

    def apply(self, x: Vec, learnt: Vec) -> Mat:
        """Return the cubic splines that are not bent at either end, and that go on as straight lines."""
        splines = self._make_splines(learnt)
        ends = learnt[[0, -1]]
        splines.c = splines.c @ np.linalg.qr(splines(ends, nu=2).T, mode="complete").Q[:, 2:]
        inside = np.clip(x, *ends)
        natural: Mat = splines(inside) + (x - inside)[:, None] * splines(inside, nu=1)
        return natural


BASES: dict[str, type[Basis]] = {
    "scale": _Scale,
    "center": _Centre,
    "poly": _Polynomials,
    "bs": _Splines,
    "ns": _NaturalSplines,
}
