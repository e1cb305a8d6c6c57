"""Frameworks that take the ranks of mpirun for their own, and would share gradients without graph or screen."""

from __future__ import annotations

import gc
import os
import sys

from dmtl.core.errors import CompatibilityError

__all__ = ["hide_ranks_from_accelerate", "refuse_ddp"]

_FRAMEWORKS = ("accelerate", "lightning", "pytorch_lightning", "deepspeed")


def hide_ranks_from_accelerate() -> None:
    """Let Accelerate, and so ``transformers.Trainer``, see a job of one process; call it once MPI has started.

    On a CPU it starts DDP if the first of some variables says that there are more. That first one is MPICH's, which
    Open MPI does not set, so nothing that a script may read is changed.
    """
    if "accelerate" in sys.modules or "transformers" in sys.modules:
        os.environ.setdefault("PMI_SIZE", "1")


def refuse_ddp(size: int) -> None:
    """Raise CompatibilityError if this process, one of ``size`` ranks, trains one model with other processes."""
    distributed = sys.modules.get("torch.distributed")
    if size < 2 or not (distributed and distributed.is_available() and distributed.is_initialized()):
        return
    if (processes := distributed.get_world_size()) < 2:
        return
    wrapper = sys.modules["torch.nn.parallel"].DistributedDataParallel
    # A script may use a process group for something else than gradients.
    if any(name in sys.modules for name in _FRAMEWORKS) or any(
        wrapper in type(instance).__mro__ for instance in gc.get_objects()
    ):
        raise CompatibilityError(
            f"torch.distributed joins {processes} processes, which share their gradients without graph or screen. Let "
            f"each rank train by itself: no DistributedDataParallel; for Lightning devices=1 and strategy='auto'; for "
            f"transformers and Accelerate call dmtl.join first, and then set os.environ['PMI_SIZE'] = '1'."
        )
