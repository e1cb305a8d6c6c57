"""Whether the models of a run stay on the GPU that computes their gradients."""

from __future__ import annotations

import os
from typing import Any

from dmtl.core.device.transfers import load_torch
from dmtl.core.lazy import is_instance_of


def is_device_wanted(device: Any) -> bool:
    """Return whether models should stay on a device of PyTorch.

    They do if ``DMTL_ON_DEVICE`` is 1. That also takes the path of a GPU on CPU tensors, which is how it is tested.
    """
    return str(device).partition(":")[0] in ("cuda", "cpu") and os.environ.get("DMTL_ON_DEVICE") == "1"


def get_task_device(task: Any) -> str:
    """Return the device on which a task computes its gradients, or an empty string if it does not use PyTorch."""
    return task.network.device if is_instance_of(task, "dmtl.tasks.torch:TorchTask") else ""


def name_device(device: str) -> str:
    """Return a device with the model of its GPU, as in 'cuda:0 (NVIDIA H200)'."""
    return device if device == "cpu" else f"{device} ({load_torch().cuda.get_device_name(device)})"


def count_gpus(device: str) -> int:
    """Return the number of GPUs that this process sees, or 0 if its ``device`` is the CPU."""
    return 0 if device == "cpu" else int(load_torch().cuda.device_count())
