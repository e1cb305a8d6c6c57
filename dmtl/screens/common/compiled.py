"""Compiled loops for screens on long vectors, where the extra ``fast`` has installed numba.

Theory of operation
-------------------
numpy makes a pass over a tile for each operation. A loop that is written for a known number of rows keeps a column in
registers and reads memory once. The loop's source is generated here, and compiled when a screen first needs it, in
about a second. Short vectors would not repay that time, so they never load numba. The wheel stays pure Python, and
installing it needs no compiler.

Order statistics are exact, and their sum follows the same program as in numpy: median and trimmed mean have the same
values either way. Distances and inner products are added in another order, which changes their last bits. So whether
they are compiled depends only on the shape of the rows and on the result of ``choose_sum_backend``, which the ranks
compare before round 0. ``apply_sums_setting`` turns the compiled sums off for the setting ``sums="numpy"``.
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

LONG = 2**19
"""The minimum length of a vector for which loops are compiled."""
_MAX_ROWS = 17
"""The number of rows beyond which a column no longer fits into registers."""
_MAX_PAIRED_ROWS = 11
"""The number of rows beyond which the products of all pairs no longer fit into registers."""
_CHUNK_COLUMNS = 2**13
"""The number of columns in a partial sum. A longer chain of additions would lose digits, and a count could overflow."""

_OPERATIONS: dict[Any, str] = {np.minimum: "v{0} if v{0} < v{1} else v{1}", np.maximum: "v{0} if v{0} > v{1} else v{1}"}
_allows_compiled_sums = ContextVar("allowed", default=True)


@cache
def _import_numba() -> Any:
    """Return the module numba, or None if it is missing, disabled or incompatible with the installed numpy."""
    try:
        import numba
    except ImportError:
        return None
    return None if numba.config.DISABLE_JIT else numba  # type: ignore[attr-defined,unused-ignore]


def can_compile(rows: Mat) -> bool:
    """Return whether numba is usable and ``rows`` are 2 to 17 contiguous float vectors of length at least ``LONG``."""
    if type(rows) is not np.ndarray:
        return False
    if rows.shape[1] < LONG or not 2 <= len(rows) <= _MAX_ROWS or rows.dtype not in (np.float32, np.float64):
        return False
    return rows.strides[1] == rows.itemsize and _import_numba() is not None


def can_compile_sums(rows: Mat, pairs: bool = False) -> bool:
    """Return whether compiled loops may sum the distances of ``rows`` (m, d), or with ``pairs`` their products."""
    return (
        rows.shape[1] >= LONG
        and _allows_compiled_sums.get()
        and not (pairs and len(rows) > _MAX_PAIRED_ROWS)
        and can_compile(rows)
    )


def choose_sum_backend(node: Node, sums: str) -> str:
    """Return 'compiled' or 'numpy', the backend that sums distances for the node's screen.

    It is 'compiled' if ``sums`` is 'auto', the vectors are long, the screen is not linear and numba is usable.
    """
    is_worth_compiling = node.message_shape[1] >= LONG and not node.screen.linear
    return "compiled" if sums == "auto" and is_worth_compiling and _import_numba() else "numpy"


def apply_sums_setting(node: Node, sums: str) -> Node:
    """Make the node's screen sum its distances with numpy if ``sums`` is 'numpy', and return the node."""
    if sums == "numpy" and node.message_shape[1] >= LONG:
        node.rule.screen = partial(_call_with_numpy_sums, node.rule.screen)
    return node


def _call_with_numpy_sums(screen: Callable[..., Mixed], *arguments: Any) -> Mixed:
    """Call a screen with the compiled sums turned off, so that numpy sums its distances."""
    token = _allows_compiled_sums.set(False)
    try:
        return screen(*arguments)
    finally:
        _allows_compiled_sums.reset(token)


def average_order_statistics(rows: Mat, plan: Program, count: int) -> tuple[Vec, NDArray[np.float64]] | None:
    """Return the mean (d,) of the kept values, and the share (k,) of columns in which each neighbour is kept.

    The sorting network ``plan`` yields the lowest and the highest kept value, and optionally the sum of ``count``
    values. Without that sum, the mean is that of the lowest and the highest value. The result is None if the local
    vector contains a NaN, which the compiled loop would hide.
    """
    value, counts = np.empty(rows.shape[1], rows.dtype), np.zeros(len(rows))
    _compile_ordering(len(rows), plan)(counts, value, rows.dtype.type(count), *map(_make_read_only, rows))
    return None if counts[0] else (value, counts[1:] / rows.shape[1])


def sum_squared_differences(rows: Mat, centre: Vec) -> NDArray[np.float64]:
    """Return the squared distances (m,) of ``rows`` (m, d) from ``centre``, summed in float64."""
    total = np.zeros(len(rows))
    _compile_distances(1 + len(rows))(total, *map(_make_read_only, (centre, *rows)))
    return total


def compute_inner_products(rows: Mat) -> NDArray[np.float64]:
    """Return the inner products (m, m) of the rows' differences from the first row, in float64."""
    m = len(rows)
    total, matrix = np.zeros(m * (m - 1) // 2), np.zeros((m, m))
    _compile_products(m)(total, *map(_make_read_only, rows))
    lower_triangle = np.tril_indices(m - 1)
    matrix[1:, 1:][lower_triangle] = matrix[1:, 1:].T[lower_triangle] = total
    return matrix


def _make_read_only(row: Vec) -> Vec:
    """Return a contiguous read-only view of ``row``, because numba would compile again for a writable one."""
    view = np.ascontiguousarray(row).view()
    view.flags.writeable = False
    return view


@cache
def _compile_ordering(m: int, plan: Program) -> Callable[..., None]:
    """Compile a loop that runs the sorting network ``plan`` on m rows, and averages and counts the kept values."""
    low, high, *sum_slots = plan.results
    body = ["s0 = int32(s0 + (v0 != v0))"]
    body += [
        f"v{slot} = " + _OPERATIONS.get(operation, "v{0} + v{1}").format(a, b) for operation, a, b, slot in plan.steps
    ]
    body += [f"kept[c] = v{sum_slots[0]} / count" if sum_slots else f"kept[c] = (v{low} + v{high}) * float32(0.5)"]
    body += [f"s{row} = int32(s{row} + ((v{row} >= v{low}) & (v{row} <= v{high})))" for row in range(1, m)]
    return _compile_loop(m, m, body, "int32(0)", ("value, count, ", "kept = value[first:end]"), frozenset())


@cache
def _compile_distances(m: int) -> Callable[..., None]:
    """Compile a loop that sums the squared differences of m - 1 rows from the first row."""
    body = [f"z{row} = float64(v{row} - v0)" for row in range(1, m)]
    return _compile_loop(m, m - 1, body + [f"s{row - 1} += z{row} * z{row}" for row in range(1, m)])


@cache
def _compile_products(m: int) -> Callable[..., None]:
    """Compile a loop that sums the pairwise products of the differences of m - 1 rows from the first row."""
    pairs = [(i, j) for i in range(1, m) for j in range(1, i + 1)]
    body = [f"z{row} = float64(v{row}) - float64(v0)" for row in range(1, m)]
    return _compile_loop(m, len(pairs), body + [f"s{index} += z{i} * z{j}" for index, (i, j) in enumerate(pairs)])


def _compile_loop(
    row_count: int,
    sum_count: int,
    body: Sequence[str],
    zero: str = "0.0",
    extra_source: tuple[str, str] = ("", "pass"),
    fastmath_flags: frozenset[str] = frozenset({"reassoc", "contract"}),
) -> Callable[..., None]:
    """Generate and compile a function ``loop(total, *rows)`` that runs the source lines ``body`` on each column.

    The body reads the entries of column c as v0, v1, ... and adds to the accumulators s0, s1, ..., which start at
    ``zero`` and are added to ``total``. ``extra_source`` holds the source of further parameters after ``total``, and a
    line that runs before each chunk of columns. ``fastmath_flags`` relax the compiler's floating-point rules. The
    source contains nothing but these lines and integers.
    """
    lines = [
        f"def loop(total, {extra_source[0]}{', '.join(f'r{row}' for row in range(row_count))}):",
        f" for first in range(0, len(r0), {_CHUNK_COLUMNS}):",
        f"  end = min(first + {_CHUNK_COLUMNS}, len(r0))",
        f"  {extra_source[1]}",
        *(f"  p{row} = r{row}[first:end]" for row in range(row_count)),
        *(f"  s{index} = {zero}" for index in range(sum_count)),
        "  for c in range(len(p0)):",
        *(f"   v{row} = p{row}[c]" for row in range(row_count)),
        *(f"   {line}" for line in body),
        *(f"  total[{index}] += s{index}" for index in range(sum_count)),
    ]
    namespace: dict[str, Any] = {"int32": np.int32, "float32": np.float32, "float64": np.float64}
    exec("\n".join(lines), namespace)
    loop: Callable[..., None] = _import_numba().njit(fastmath=set(fastmath_flags), error_model="numpy", nogil=True)(
        namespace["loop"]
    )
    return loop
