"""Whether the models of a run stay on the GPU that computes their gradients."""

from __future__ import annotations

import os
from typing import Any


def is_device_wanted(device: Any) -> bool:
    """Return whether models should stay on a device of PyTorch.

    They do on CUDA, unless ``DMTL_ON_DEVICE`` is 0. With 1, they also take that path on the CPU, which tests use.
    """
    kind = str(device).partition(":")[0]
    switch = os.environ.get("DMTL_ON_DEVICE")
    return (kind == "cuda" and switch != "0") or (kind == "cpu" and switch == "1")
