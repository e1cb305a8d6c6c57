"""The choice of a process's GPU. The ranks of a machine, and the workers of a study, take its GPUs in turn."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import SimpleNamespace

from dmtl.core.errors import ConfigError
from dmtl.tasks._torch_model import import_torch

_process = SimpleNamespace(turn=0)
"""The turn of this process, which a study gives to each of its workers."""
_IS_CHECK = ContextVar("is_check", default=False)


def choose_device(name: str, local_rank: int = 0) -> str:
    """Return the device, such as 'cpu' or 'cuda:0', of the rank with the index ``local_rank`` on its machine.

    Raise ConfigError if the requested GPU does not exist.
    """
    if name == "cpu" or _IS_CHECK.get():
        return "cpu"
    cuda = import_torch().cuda
    gpu_count = cuda.device_count() if cuda.is_available() else 0
    if name == "auto" and not gpu_count:
        return "cpu"
    turn = _process.turn + local_rank
    gpu_index = turn % max(gpu_count, 1) if name in ("auto", "cuda") else int(name.removeprefix("cuda:"))
    if gpu_index >= gpu_count:
        raise ConfigError(
            f"'torch' has device={name}, and the number of GPUs that PyTorch sees is {gpu_count}. Use cpu."
        )
    return f"cuda:{gpu_index}"


def set_gpu_turn(turn: int) -> None:
    """Make this process begin with the GPU whose turn it is."""
    _process.turn = turn


@contextmanager
def check_on_cpu() -> Iterator[None]:
    """Build all tasks on the processor within a block, which checks the settings of a job for another machine."""
    token = _IS_CHECK.set(True)
    try:
        yield
    finally:
        _IS_CHECK.reset(token)
