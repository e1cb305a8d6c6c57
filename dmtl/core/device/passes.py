"""The passes over long rows on a device: distances, inner products and order statistics.

As on the host, sums of products are in double precision, because lost digits would decide between near neighbours.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._sorting_networks import Program, build_program
from dmtl.core.device.array import RUN_COLUMNS, UFUNC_NAMES, OnDevice
from dmtl.core.device.lockstep import Stage, serve_together
from dmtl.core.device.transfers import Tensor, download, load_torch, upload

_MAX_NETWORK_ROWS = 32
"""The number of rows beyond which the launches of a sorting network cost a GPU more than one sort."""


def sum_squared_differences(rows: OnDevice, centre: Any, scale: float = 1.0) -> NDArray[np.float64]:
    """Return the squared norms (m,) of ``scale * (rows - centre)``, for ``rows`` (m, d) and a ``centre`` (d,)."""
    centre = rows.place(centre, centre.dtype)
    total = rows.tensor.new_zeros(len(rows), dtype=load_torch().float64)
    for tile in rows.list_tiles():
        differences = rows.tensor[:, tile] - centre[tile].double()
        if scale != 1.0:
            differences *= scale
        total += differences.square_().sum(dim=1)
    squares: NDArray[np.float64] = download(total)
    return squares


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
    torch = load_torch()
    ends = ends or (0, len(centre))
    blocks = [centre.place(part, part.dtype).reshape(-1, len(centre)) for part in parts]
    counts = [len(block) for block in blocks]
    count = sum(counts)
    products = centre.tensor.new_zeros((len(ends) - 1, count, count), dtype=torch.float64)
    for index, (start, stop) in enumerate(pairwise(ends)):
        for tile in centre.list_tiles(start, stop, count):
            width = tile.stop - tile.start
            differences = products.new_empty((count, -(-width // RUN_COLUMNS) * RUN_COLUMNS))
            differences[:, width:].zero_()
            double_centre = centre.tensor[tile].double()
            for block, rows in zip(blocks, differences[:, :width].split(counts), strict=True):
                torch.sub(block[:, tile], double_centre, out=rows)
            # One product of a few long rows would occupy only a small part of a GPU.
            runs = differences.view(count, -1, RUN_COLUMNS).transpose(0, 1)
            products[index].add_(torch.bmm(runs, runs.transpose(1, 2)).sum(dim=0))
    result: NDArray[np.float64] = download(products)
    return result


def sum_into_buckets(rows: OnDevice, buckets: NDArray[np.int64], width: int) -> NDArray[np.float64]:
    """Return ``np.bincount(buckets, row, width)`` for each of the ``rows`` (m, t), with the same bits in every call."""
    sums = rows.tensor.new_zeros((width, len(rows)))
    sums.index_put_((upload(buckets, sums.device),), rows.tensor.T, accumulate=True)
    result: NDArray[np.float64] = download(sums.T)
    return result


def order_columns(rows: OnDevice, first: int, positions: tuple[int, ...], summed: range) -> list[Any]:
    """Return the results of ``build_program`` for a tile ``rows`` (m, t). They must not be modified."""
    block = rows.tensor
    if 2 <= len(rows) - first <= _MAX_NETWORK_ROWS:
        key = len(rows), first, positions, summed
        results = serve_together(Stage.PASS, _run_network, (key, rows.dtype), (build_program(*key), block))
    else:
        ordered = block[first:].sort(dim=0).values
        results = [ordered[position] for position in positions]
        if summed:
            results.append(ordered[summed.start : summed.stop].sum(dim=0) + block[:first].sum(dim=0))
    return [OnDevice(result) for result in results]


def _run_network(requests: list[tuple[Program, Tensor]]) -> list[Sequence[Tensor]]:
    """Return the results of one sorting network for several blocks (m, t), whose columns are taken side by side."""
    torch = load_torch()
    program = requests[0][0]
    blocks = [block for _, block in requests]
    block = blocks[0] if len(blocks) == 1 else torch.cat(blocks, dim=1)
    functions = {ufunc: getattr(torch, UFUNC_NAMES[ufunc]) for ufunc in (np.minimum, np.maximum, np.add)}
    buffers = [*block.unbind(), *(block.new_empty(block.shape[1]) for _ in range(program.scratch))]
    for operation, left, right, result in program.steps:
        functions[operation](buffers[left], buffers[right], out=buffers[result])
    widths = [block.shape[1] for block in blocks]
    return list(zip(*(buffers[slot].split(widths) for slot in program.results), strict=True))


def average_order_statistics(rows: OnDevice, low: int, high: int, trimmed: bool) -> tuple[Any, NDArray[np.float64]]:
    """Return the value (d,) and the trust (k,) of ``average_middle_values``, with a single wait."""
    torch = load_torch()
    first, summed = (1, range(low, high + 1)) if trimmed else (0, range(0))
    value = rows.tensor.new_empty(rows.shape[1])
    counts = []
    for tile in rows.list_tiles():
        lowest, highest, *total = (part.tensor for part in order_columns(rows[:, tile], first, (low, high), summed))
        torch.div(total[0] if trimmed else lowest + highest, 1 + len(summed) if trimmed else 2, out=value[tile])
        neighbours = rows.tensor[1:, tile]
        is_kept = neighbours == (lowest if low == high else neighbours.clamp(lowest, highest))
        counts.append(is_kept.sum(dim=1, dtype=torch.int32))  # The sum converts the mask, by default to 8 bytes each.
    return OnDevice(value), download(sum(counts[1:], counts[0].long())) / rows.shape[1]


def subtract_run_means(vector: OnDevice, length: int) -> Any:
    """Return a vector without the mean of each run of ``length`` numbers. Its own length is a multiple of that."""
    runs = vector.tensor.reshape(-1, length)
    return OnDevice((runs - runs.mean(dim=1, keepdim=True)).reshape(-1))


def find_equal_rows(blocks: Sequence[OnDevice], vector: OnDevice) -> NDArray[np.bool_]:
    """Return for each block (m, d) a mask of the rows that equal a vector, with a single wait."""
    masks: NDArray[np.bool_] = download(
        load_torch().stack([(block.tensor == vector.tensor).all(dim=1) for block in blocks])
    )
    return masks
