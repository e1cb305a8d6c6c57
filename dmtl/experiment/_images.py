"""The defaults of a run with the loss ``cnn``: the shape of its images and its step size."""

from __future__ import annotations

from dataclasses import replace

from dmtl.core._decision import METHOD, Decision
from dmtl.core.types import Method
from dmtl.experiment._decisions import Settings
from dmtl.experiment.config import Config
from dmtl.experiment.specs import describe
from dmtl.experiment.stages.data import Rows
from dmtl.tasks._cnn import CNN, STEP_SIZE

__all__ = ["decide_step_size", "with_image_shape"]


def with_image_shape(data: Rows, config: Config) -> Rows:
    """Return the data stage with the shape of its images in the loss, from which stored models are built again."""
    if not isinstance(data.task, CNN) or data.task.shape or config.features:
        return data
    task = replace(data.task, shape="x".join(map(str, data.pool.image_shape)))
    return data._replace(task=task, settings={**data.settings, "task": describe("task", task)})


def decide_step_size(settings: Settings, method: Method, data: Rows) -> tuple[Settings, Method]:
    """Fill in the step size, which other losses take from their curvature."""
    has_setting = "step_size" in getattr(method, "__dataclass_fields__", ())
    if not (isinstance(data.task, CNN) and has_setting and method.step_size is None) or method.steps_anywhere:
        return settings, method
    reason = "the loss 'cnn' has a default step size, because its curvature is not known."
    return settings.change_method(method, [Decision(METHOD + "step_size", STEP_SIZE, reason)])
