"""The passes over long rows on a device: distances, inner products and order statistics.

As on the host, sums of products are in double precision, because lost digits would decide between near neighbours.
A pass is written for the rows (m, n, d) of n ranks, so that ranks in lockstep share its launches and its wait.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._sorting_networks import build_program
from dmtl.core.device.array import RUN_COLUMNS, UFUNC_NAMES, OnDevice
from dmtl.core.device.lockstep import Stage, serve_together
from dmtl.core.device.transfers import Tensor, download, load_torch, upload

_MAX_NETWORK_ROWS = 32
"""The number of rows beyond which the launches of a sorting network cost a GPU more than one sort."""


def _run_pass(compute: Callable[..., Sequence[Any]], tensors: Sequence[Tensor], *settings: Hashable) -> Any:
    """Return this rank's entry of ``compute(stacks, *settings)``.

    There is a stack for each of the ``tensors``, with an axis for the ranks before the long one.
    """
    key = compute, settings, tuple([(tensor.shape, tensor.dtype) for tensor in tensors])
    return serve_together(Stage.PASS, _serve_passes, key, (compute, settings, tensors))


def _serve_passes(requests: list[Any]) -> Sequence[Any]:
    compute, settings, _ = requests[0]
    stacks = [
        tensors[0].unsqueeze(-2) if len(tensors) == 1 else load_torch().stack(tensors, dim=-2)
        for tensors in zip(*(tensors for _, _, tensors in requests), strict=True)
    ]
    results: Sequence[Any] = compute(stacks, *settings)
    return results


def sum_squared_differences(rows: OnDevice, centre: Any, scale: float = 1.0) -> NDArray[np.float64]:
    """Return the squared norms (m,) of ``scale * (rows - centre)``, for ``rows`` (m, d) and a ``centre`` (d,)."""
    squares: NDArray[np.float64] = _run_pass(_sum_squares, (rows.tensor, rows.place(centre, centre.dtype)), scale)
    return squares


def _sum_squares(stacks: list[Tensor], scale: float) -> Any:
    rows, centres = stacks
    total = rows.new_zeros(rows.shape[:2], dtype=load_torch().float64)
    for tile in OnDevice(rows).list_tiles():
        differences = rows[..., tile] - centres[:, tile].double()
        if scale != 1.0:
            differences *= scale
        total += differences.square_().sum(dim=2)
    return download(total.T)


def measure_distances(pairs: Sequence[tuple[OnDevice, Any]]) -> NDArray[np.float64]:
    """Return the distance between the vectors of each pair, with a single wait."""
    torch = load_torch()
    differences = (first.tensor - first.place(second) for first, second in pairs)
    distances: NDArray[np.float64] = download(
        torch.stack([torch.linalg.vector_norm(difference, dtype=torch.float64) for difference in differences])
    )
    return distances


def multiply_differences(parts: Sequence[Any], centre: OnDevice, ends: Sequence[int] = ()) -> NDArray[np.float64]:
    """Return the inner products (r, m, m) of the rows' differences from a ``centre`` (d,).

    The m rows are those of all ``parts``. There is one result for each of the r ranges of columns between the ``ends``,
    by default for all columns.
    """
    blocks = [centre.place(part, part.dtype) for part in parts]
    blocks = [block[None] if block.ndim == 1 else block for block in blocks]
    products: NDArray[np.float64] = _run_pass(_multiply, (centre.tensor, *blocks), tuple(ends) or (0, len(centre)))
    return products


def _multiply(stacks: list[Tensor], ends: tuple[int, ...]) -> Any:
    torch = load_torch()
    centres, *blocks = stacks
    counts = [len(block) for block in blocks]
    count = sum(counts)
    ranks = len(centres)
    products = centres.new_zeros((ranks, len(ends) - 1, count, count), dtype=torch.float64)
    for index, (start, stop) in enumerate(pairwise(ends)):
        for tile in OnDevice(centres).list_tiles(start, stop, count * ranks):
            width = tile.stop - tile.start
            differences = products.new_empty((count, ranks, -(-width // RUN_COLUMNS) * RUN_COLUMNS))
            differences[..., width:].zero_()
            double_centres = centres[:, tile].double()
            for block, rows in zip(blocks, differences[..., :width].split(counts), strict=True):
                torch.sub(block[..., tile], double_centres, out=rows)
            # One product of a few long rows would occupy only a small part of a GPU.
            runs = differences.view(count, -1, RUN_COLUMNS).transpose(0, 1)
            products[:, index].add_(torch.bmm(runs, runs.transpose(1, 2)).view(ranks, -1, count, count).sum(dim=1))
    return download(products)


def sum_into_buckets(rows: OnDevice, buckets: NDArray[np.int64], width: int) -> NDArray[np.float64]:
    """Return ``np.bincount(buckets, row, width)`` for each of the ``rows`` (m, t), with the same bits in every call."""
    sums = rows.tensor.new_zeros((width, len(rows)))
    sums.index_put_((upload(buckets, sums.device),), rows.tensor.T, accumulate=True)
    result: NDArray[np.float64] = download(sums.T)
    return result


def order_columns(rows: OnDevice, first: int, positions: tuple[int, ...], summed: range) -> list[Any]:
    """Return the results of ``build_program`` for a tile ``rows`` (m, t). They must not be modified."""
    return [OnDevice(result) for result in _run_pass(_order_each_rank, (rows.tensor,), first, positions, summed)]


def _order_each_rank(stacks: list[Tensor], first: int, positions: tuple[int, ...], summed: range) -> list[Any]:
    return list(zip(*(result.unbind() for result in _order(stacks[0], first, positions, summed)), strict=True))


def _order(rows: Tensor, first: int, positions: tuple[int, ...], summed: range) -> list[Tensor]:
    """Return the results of ``build_program`` along the first axis, by that sorting network or by sorting."""
    if not 2 <= len(rows) - first <= _MAX_NETWORK_ROWS:
        ordered = rows[first:].sort(dim=0).values
        results = [ordered[position] for position in positions]
        if summed:
            results.append(ordered[summed.start : summed.stop].sum(dim=0) + rows[:first].sum(dim=0))
        return results
    program = build_program(len(rows), first, positions, summed)
    buffers = [*rows.unbind(), *rows.new_empty((program.scratch, *rows.shape[1:])).unbind()]
    for operation, left, right, result in program.steps:
        _translate_ufunc(operation)(buffers[left], buffers[right], out=buffers[result])
    return [buffers[slot] for slot in program.results]


@cache
def _translate_ufunc(ufunc: np.ufunc) -> Any:
    return getattr(load_torch(), UFUNC_NAMES[ufunc])


def average_order_statistics(rows: OnDevice, low: int, high: int, trimmed: bool) -> tuple[Any, NDArray[np.float64]]:
    """Return the value (d,) and the trust (k,) of ``average_middle_values``, with a single wait."""
    value, trust = _run_pass(_average_middle, (rows.tensor,), low, high, trimmed)
    return OnDevice(value), trust


def _average_middle(stacks: list[Tensor], low: int, high: int, trimmed: bool) -> list[Any]:
    torch = load_torch()
    (rows,) = stacks
    first, summed = (1, range(low, high + 1)) if trimmed else (0, range(0))
    values = rows.new_empty(rows.shape[1:])
    counts = rows.new_zeros((len(rows) - 1, len(values)), dtype=torch.int64)
    for tile in OnDevice(rows).list_tiles():
        lowest, highest, *total = _order(rows[..., tile], first, (low, high), summed)
        torch.div(total[0] if trimmed else lowest + highest, 1 + len(summed) if trimmed else 2, out=values[:, tile])
        neighbours = rows[1:, :, tile]
        is_kept = neighbours == (lowest if low == high else neighbours.clamp(lowest, highest))
        counts += is_kept.sum(dim=2, dtype=torch.int32)  # The sum converts the mask, by default to 8 bytes each.
    return list(zip(values.unbind(), download(counts.T) / rows.shape[2], strict=True))


def subtract_run_means(vector: OnDevice, length: int) -> OnDevice:
    """Return a vector without the mean of each run of ``length`` numbers. Its own length is a multiple of that."""
    runs = vector.tensor.reshape(-1, length)
    return OnDevice((runs - runs.mean(dim=1, keepdim=True)).reshape(-1))


def find_equal_rows(blocks: Sequence[Any], vector: OnDevice) -> NDArray[np.bool_]:
    """Return for each block (m, d) a mask of the rows that equal a vector, with a single wait."""
    masks: NDArray[np.bool_] = download(
        load_torch().stack([(block.tensor == vector.tensor).all(dim=1) for block in blocks])
    )
    return masks
