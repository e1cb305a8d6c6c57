"""Compiled loops for screens on long vectors, where the extra ``fast`` has installed numba.

Theory of operation
-------------------
numpy makes a pass over a tile for each operation. A loop that is written for a known number of rows keeps a column in
registers and reads memory once. Its source is generated here, and compiled when a screen first needs it, in about a
second. Short vectors would not repay that, so they never load numba. The wheel stays pure Python, and installing
it needs no compiler.

Order statistics are exact, and their sum follows the same program as in numpy: median and trimmed mean have the same
values either way. Distances and inner products are added in another order, which changes their last bits. So whether
they are compiled depends on the shape of the rows and on ``order_of_sums`` alone; ranks compare that before round 0,
and ``use_sums`` turns it off for the setting ``sums="numpy"``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import cache, partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._sorting_networks import Program
from dmtl.core.node import Node
from dmtl.core.types import Mat, Mixed, Vec

__all__ = ["LONG", "adds", "fits", "order_of_sums", "ordered", "products", "squared_lengths", "use_sums"]

LONG = 2**19
"""numbers in a vector from which loops are compiled"""
_MOST = 17
"""rows beyond which a column no longer fits into registers"""
_MOST_PAIRED = 11
"""the same for the products of all pairs"""
_RUN = 2**13
"""columns whose sum is formed by itself: a long chain of additions would lose digits, and a count could overflow"""

_OPERATIONS: dict[Any, str] = {np.minimum: "v{0} if v{0} < v{1} else v{1}", np.maximum: "v{0} if v{0} > v{1} else v{1}"}
_allowed = ContextVar("allowed", default=True)


@cache
def _numba() -> Any:
    """Return the module; None if it is missing or does not go with this numpy."""
    try:
        import numba
    except ImportError:
        return None
    return None if numba.config.DISABLE_JIT else numba  # type: ignore[attr-defined,unused-ignore]


def fits(rows: Mat) -> bool:
    """Return whether there are compiled loops for ``rows`` (m, d)."""
    if rows.shape[1] < LONG or not 2 <= len(rows) <= _MOST or rows.dtype not in (np.float32, np.float64):
        return False
    return rows.strides[1] == rows.itemsize and _numba() is not None


def adds(rows: Mat, pairs: bool = False) -> bool:
    """Return whether compiled loops add up the distances of ``rows`` (m, d), or the products of all ``pairs``."""
    return rows.shape[1] >= LONG and _allowed.get() and not (pairs and len(rows) > _MOST_PAIRED) and fits(rows)


def order_of_sums(node: Node, sums: str) -> str:
    """Return 'compiled' or 'numpy': what adds up the distances of a node's screen here, with that setting."""
    long = node.message_shape[1] >= LONG and not node.screen.linear
    return "compiled" if sums == "auto" and long and _numba() else "numpy"


def use_sums(node: Node, sums: str) -> Node:
    """Return the node, whose screen follows that setting from now on."""
    if sums == "numpy" and node.message_shape[1] >= LONG:
        node.rule.screen = partial(_with_numpy, node.screen)  # type: ignore[assignment]
    return node


def _with_numpy(screen: Callable[..., Mixed], *arguments: Any) -> Mixed:
    """Call a screen whose distances are added up by numpy."""
    token = _allowed.set(False)
    try:
        return screen(*arguments)
    finally:
        _allowed.reset(token)


def ordered(rows: Mat, plan: Program, count: int) -> tuple[Vec, NDArray[np.float64]] | None:
    """Return the mean (d,) of kept values, and for each neighbour the share (k,) of columns in which it is kept.

    The results of the ``plan`` are the lowest and the highest kept value, and the sum of ``count`` values; without a
    sum the mean is that of the first two. None: the local vector has a NaN, which these loops would hide.
    """
    value, counts = np.empty(rows.shape[1], rows.dtype), np.zeros(len(rows))
    _compile_ordering(len(rows), plan)(counts, value, rows.dtype.type(count), *map(_read_only, rows))
    return None if counts[0] else (value, counts[1:] / rows.shape[1])


def squared_lengths(rows: Mat, centre: Vec) -> NDArray[np.float64]:
    """Return (m,) the squared distances of ``rows`` (m, d) from ``centre``, summed in float64."""
    total = np.zeros(len(rows))
    _lengths(1 + len(rows))(total, *map(_read_only, (centre, *rows)))
    return total


def products(rows: Mat) -> NDArray[np.float64]:
    """Return (m, m) the inner products of the differences from the first row, in float64."""
    m = len(rows)
    total, matrix = np.zeros(m * (m - 1) // 2), np.zeros((m, m))
    _products(m)(total, *map(_read_only, rows))
    lower = np.tril_indices(m - 1)
    matrix[1:, 1:][lower] = matrix[1:, 1:].T[lower] = total
    return matrix


def _read_only(row: Vec) -> Vec:
    """Return a view that cannot be written: numba would compile again for a row that can."""
    view = np.ascontiguousarray(row).view()
    view.flags.writeable = False
    return view


@cache
def _compile_ordering(m: int, plan: Program) -> Callable[..., None]:
    low, high, *summed = plan.results
    body = ["s0 = int32(s0 + (v0 != v0))"]
    body += [f"v{to} = " + _OPERATIONS.get(made, "v{0} + v{1}").format(a, b) for made, a, b, to in plan.steps]
    body += [f"kept[c] = v{summed[0]} / count" if summed else f"kept[c] = (v{low} + v{high}) * float32(0.5)"]
    body += [f"s{row} = int32(s{row} + ((v{row} >= v{low}) & (v{row} <= v{high})))" for row in range(1, m)]
    return _loop(m, m, body, "int32(0)", ("value, count, ", "kept = value[first:end]"), frozenset())


@cache
def _lengths(m: int) -> Callable[..., None]:
    body = [f"z{row} = float64(v{row} - v0)" for row in range(1, m)]
    return _loop(m, m - 1, body + [f"s{row - 1} += z{row} * z{row}" for row in range(1, m)])


@cache
def _products(m: int) -> Callable[..., None]:
    pairs = [(i, j) for i in range(1, m) for j in range(1, i + 1)]
    body = [f"z{row} = float64(v{row}) - float64(v0)" for row in range(1, m)]
    return _loop(m, len(pairs), body + [f"s{at} += z{i} * z{j}" for at, (i, j) in enumerate(pairs)])


def _loop(
    rows: int,
    sums: int,
    body: Sequence[str],
    zero: str = "0.0",
    more: tuple[str, str] = ("", "pass"),
    liberties: frozenset[str] = frozenset({"reassoc", "contract"}),
) -> Callable[..., None]:
    """Compile ``loop(total, *rows)``: the ``body`` has column c as v0, v1 .., and adds to s0, s1 .., which go to total.

    ``more`` are further parameters after ``total``, and a line before each run of columns. ``liberties`` are those of
    the compiler with floating-point numbers. The source holds nothing but these lines and whole numbers.
    """
    lines = [
        f"def loop(total, {more[0]}{', '.join(f'r{row}' for row in range(rows))}):",
        f" for first in range(0, len(r0), {_RUN}):",
        f"  end = min(first + {_RUN}, len(r0))",
        f"  {more[1]}",
        *(f"  p{row} = r{row}[first:end]" for row in range(rows)),
        *(f"  s{at} = {zero}" for at in range(sums)),
        "  for c in range(len(p0)):",
        *(f"   v{row} = p{row}[c]" for row in range(rows)),
        *(f"   {line}" for line in body),
        *(f"  total[{at}] += s{at}" for at in range(sums)),
    ]
    names: dict[str, Any] = {"int32": np.int32, "float32": np.float32, "float64": np.float64}
    exec("\n".join(lines), names)
    loop: Callable[..., None] = _numba().njit(fastmath=set(liberties), error_model="numpy", nogil=True)(names["loop"])
    return loop
