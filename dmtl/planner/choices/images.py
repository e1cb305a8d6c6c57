"""The defaults of a run with the loss ``cnn``: the shape of its images and its step size."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeGuard

from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method
from dmtl.inputs.kinds import add_reason
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.stages.data import Rows
from dmtl.settings.config import Config
from dmtl.settings.specs import describe_as_spec, find_builtin, find_builtin_method

if TYPE_CHECKING:
    from dmtl.tasks._cnn import CNN


_DENSE_STEP_SIZE = 0.1
_HEAVY_BALL_METHODS = ("fedavg-gossip", "fedprox-gossip", "local")
"""The methods whose momentum is a sum of the gradients of a round. The momentum of 'diffusion' is an average."""
_ONLINE_METHODS = ("dmtc", "dmtc-joint", "drom")
"""The methods whose own default step falls as 1 / sqrt(t), and is soon too short to train a neural network."""


def is_cnn(task: object) -> TypeGuard[CNN]:
    """Return whether the loss is ``cnn``, without loading the tasks of PyTorch."""
    return is_instance_of(task, "dmtl.tasks._cnn:CNN")


def add_image_shape(data: Rows, config: Config) -> Rows:
    """Return the data with the image shape written into the loss ``cnn``, so that stored models can be rebuilt."""
    if not is_cnn(data.task) or data.task.shape or config.features:
        return data
    task = replace(data.task, shape="x".join(map(str, data.pool.image_shape)))
    return data._replace(task=task, settings={**data.settings, "task": describe_as_spec("task", task)})


def decide_step_size(log: DecisionLog, method: Method, data: Rows, batches: int) -> tuple[DecisionLog, Method]:
    """Fill in the step size for ``cnn``, and for other neural networks under plain diffusion.

    ``batches`` is the number of mini-batches in an epoch.
    """
    if not is_cnn(data.task):
        loss = find_builtin("task", data.task)
        if loss in ("mlp", "torch") and _is_plain_diffusion(method) and method.step_size is None:
            reason = f"the loss {loss!r} has a default step size, because its curvature is not known."
            return log.change_method(method, [Decision(METHOD_PREFIX + "step_size", _DENSE_STEP_SIZE, reason)])
        return log, method
    from dmtl.tasks._cnn import STEP_SIZE

    name = find_builtin_method(method)
    if name in _ONLINE_METHODS and log.find_stated_value(METHOD_PREFIX + "step_size") is None:
        reason = add_reason(
            f"{name!r} takes the constant step size {STEP_SIZE}", "its falling one trains 'cnn' too slowly"
        )
        return log.change_method(method, [Decision(METHOD_PREFIX + "step_size", STEP_SIZE, reason, Notice.LOG)])
    has_setting = "step_size" in getattr(method, "__dataclass_fields__", ())
    if not (has_setting and method.step_size is None) or method.steps_anywhere:
        return log, method
    factor = _sum_momentum(method, batches) if name in _HEAVY_BALL_METHODS else 1.0
    reason = "the loss 'cnn' has a default step size, because its curvature is not known."
    if factor > 1:
        reason += f" It is shortened, because the momentum applies a gradient up to {factor:.1f} times."
    step_size = float(f"{STEP_SIZE / factor:.2g}")
    return log.change_method(method, [Decision(METHOD_PREFIX + "step_size", step_size, reason)])


def _is_plain_diffusion(method: Method) -> bool:
    """Return whether a method declares one model and one step size for all ranks, and has no local steps."""
    return method.consensus and getattr(method, "common_step", False) and not hasattr(method, "steps")


def _sum_momentum(method: Any, batches: int) -> float:
    """Return the total weight 1 + momentum + momentum^2 + ... that a round's steps give to its first gradient.

    The momentum starts at zero in each round.
    """
    momentum = method.momentum or 0.0
    steps = method.steps or (method.epochs or 0) * batches or 1
    return float((1 - momentum**steps) / (1 - momentum))
