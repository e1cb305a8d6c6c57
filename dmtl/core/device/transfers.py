"""Copies between host and device. They copy even if the device is the CPU, so that tests see what a GPU would do."""

from __future__ import annotations

from collections import Counter
from functools import cache
from importlib import import_module
from typing import Any
from weakref import finalize

import numpy as np
from numpy.typing import DTypeLike

from dmtl.core.device.lockstep import Stage, serve_together

Tensor = Any
"""A stand-in for ``torch.Tensor``, which cannot be named without importing PyTorch."""

TRAFFIC: Counter[str] = Counter()
"""The 'waits', 'bytes_down' and 'bytes_up' of this process, and the calls of each function that had no translation."""

_uploaded_constants: dict[tuple[int, Any], Tensor] = {}


@cache
def load_torch() -> Any:
    """Return the module ``torch``, which whoever has a device has installed."""
    return import_module("torch")


def upload(array: Any, device: Any, dtype: DTypeLike | None = None) -> Tensor:
    """Return a numpy array as a new tensor, without waiting for the device. Broadcast axes are not transferred."""
    array = np.asarray(array)
    distinct_part = array[(*(slice(None) if stride else slice(1) for stride in array.strides), ...)]
    # PyTorch takes neither read-only arrays nor negative strides.
    distinct_part = np.require(distinct_part, dtype, ["C", "W"])
    TRAFFIC["bytes_up"] += distinct_part.nbytes
    tensor = load_torch().from_numpy(distinct_part).to(device, non_blocking=True, copy=True)
    return tensor if distinct_part.shape == array.shape else tensor.expand(array.shape)


def upload_indices(indices: Any, device: Any) -> Tensor:
    """Return indices as a tensor. A read-only array that owns its memory is uploaded only once."""
    if type(indices) is not np.ndarray or indices.flags.writeable or not indices.flags.owndata:
        return upload(indices, device, np.int64)
    key = id(indices), device
    if key not in _uploaded_constants:
        _uploaded_constants[key] = upload(indices, device, np.int64)
        finalize(indices, _uploaded_constants.pop, key)
    return _uploaded_constants[key]


def download(tensor: Tensor) -> Any:
    """Return a tensor as a new array or number of numpy. This waits for the device, in lockstep once for all ranks."""
    array = serve_together(Stage.DOWNLOAD, _download_all, (tensor.dtype, tensor.device), tensor)
    return array if array.ndim else array[()]


def _download_all(tensors: list[Tensor]) -> list[Any]:
    joined = tensors[0] if len(tensors) == 1 else load_torch().cat([tensor.reshape(-1) for tensor in tensors])
    numbers = joined.to("cpu", copy=True).contiguous().numpy()
    TRAFFIC.update(waits=1, bytes_down=numbers.nbytes)
    if len(tensors) == 1:
        return [numbers]
    arrays = []
    start = 0
    for tensor in tensors:
        stop = start + tensor.numel()
        arrays.append(numbers[start:stop].reshape(tensor.shape).copy())
        start = stop
    return arrays
