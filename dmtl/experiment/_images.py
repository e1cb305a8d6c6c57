"""The defaults of a run with the loss ``cnn``: the shape of its images, its step size and its length."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec

from dmtl.core.types import Method
from dmtl.experiment.config import Config
from dmtl.experiment.specs import describe
from dmtl.experiment.stages.data import Rows
from dmtl.experiment.termination import FIXED
from dmtl.tasks._cnn import CNN, STEP_SIZE

__all__ = ["with_cnn_defaults", "with_image_shape"]


def with_image_shape(data: Rows, config: Config) -> Rows:
    """Return the data stage with the shape of its images in the loss, from which stored models are built again."""
    if not isinstance(data.task, CNN) or data.task.shape or config.features:
        return data
    task = replace(data.task, shape="x".join(map(str, data.pool.image_shape)))
    return data._replace(task=task, settings={**data.settings, "task": describe("task", task)})


def with_cnn_defaults(config: Config, method: Method, data: Rows) -> tuple[Config, Method]:
    """Fill in what other losses take from their curvature and their convergence: the step size and the rounds."""
    if not isinstance(data.task, CNN):
        return config, method
    settings: Any = method
    has_setting = "step_size" in getattr(method, "__dataclass_fields__", ())
    if has_setting and method.step_size is None and not method.steps_anywhere:
        method = replace(settings, step_size=STEP_SIZE)
        config = msgspec.structs.replace(config, algorithm=describe("algorithm", method))
    has_length = config.rounds or config.stop or config.stream or method.planned_rounds or method._default_rounds
    return config if has_length or config.tune else msgspec.structs.replace(config, rounds=FIXED), method
