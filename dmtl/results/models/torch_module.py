"""Conversion of a stored neural network to a PyTorch module, and to ONNX. Importing this file loads PyTorch."""

from __future__ import annotations

import inspect
import io
import warnings
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data.pool import Dataset
from dmtl.planner.common.saved_models import Model, get_image_format, make_model_component
from dmtl.tasks._torch_model import Tensor, import_torch, preserve_threads

torch = import_torch()
_Module: Any = torch.nn.Module


class TrainedModule(_Module):  # type: ignore[misc]
    """A module that scales its inputs, applies the trained neural networks, and turns their scores into predictions.

    ``Trained.module`` returns it.
    """

    def __init__(self, model: Model, networks: Sequence[Any]) -> None:
        super().__init__()
        self.networks = torch.nn.ModuleList(networks)
        self.classes = model.facts.classes
        self.image_format = get_image_format(model.facts)
        scales = {
            "mean": model.mean,
            "deviation": model.deviation,
            "level": model.facts.level,
            "unit": model.facts.unit,
        }
        for name, values in {**scales, "shares": model.shares, "filling": model.filling}.items():
            self.register_buffer(name, None if values is None else torch.tensor(values, dtype=torch.float64))

    def forward(self, x: Tensor) -> Tensor:
        """Return the probabilities (m, classes) or the predicted numbers (m,)."""
        rows = self.standardise(x)
        terms = []
        for index, network in enumerate(self.networks):
            scores = network(rows)
            outputs = scores.softmax(1) if self.classes else scores.reshape(-1)
            terms.append(self.shares[index] * outputs.to(self.shares.dtype))
        total = sum(terms[1:], terms[0])
        return total if self.classes else self.level + self.unit * total

    def standardise(self, x: Tensor) -> Tensor:
        """Convert rows or images in the units of the data to the standardised rows (m, p) of the neural networks."""
        rows = x.to(self.mean.dtype)
        if self.image_format:
            rows = rows.movedim(*self.image_format.choose_axis_move(tuple(x.shape))) / self._choose_divisor(x)
        rows = rows.flatten(1)
        if not torch.jit.is_tracing() and rows.shape[1] != len(self.mean):
            raise ConfigError(f"the rows have shape {tuple(x.shape)}. Give (m, {len(self.mean)}).")
        if self.filling is not None:
            rows = torch.where(rows != rows, self.filling, rows)
        return ((rows - self.mean) / self.deviation).to(next(self.parameters()).dtype)

    def _choose_divisor(self, x: Tensor) -> float:
        """Return the number by which pixels are divided to match their scale in training, or 1 for other features."""
        if not self.image_format:
            return 1
        # An exported program cannot depend on the values of the pixels, so the divisor follows from their dtype.
        if getattr(torch.compiler, "is_exporting", torch.compiler.is_compiling)():
            return 1 if x.is_floating_point() else self.image_format.divisor
        pixels = x.detach().cpu()
        notes = list[str]()
        divisor = self.image_format.choose_divisor((pixels.float() if x.is_floating_point() else pixels).numpy(), notes)
        for note in notes:
            warnings.warn(note, stacklevel=2)
        return divisor


def build_module(model: Model) -> TrainedModule:
    """Return the PyTorch module of a model with the loss ``cnn`` or ``torch``, on the CPU and in evaluation mode."""
    if mapping := model.facts.mapping:
        raise ConfigError(
            f"the run has the features {mapping['name']!r}, which a PyTorch module cannot compute. Use predict, or "
            f"train without --features."
        )
    with preserve_threads():
        networks = [_build_network(model, *arrays) for arrays in zip(model.models, model.statistics, strict=True)]
    module = TrainedModule(model, networks)
    module.eval()
    return module


def _build_network(model: Model, parameters: Vec, statistics: Vec) -> Any:
    """Return the bare neural network of a model, loaded with these ``parameters`` and BatchNorm ``statistics``."""
    x = np.zeros((2, model.facts.columns))  # BatchNorm needs two rows.
    y = np.zeros(2)
    settings = replace(make_model_component(model, "task"), device="cpu")
    task = settings.build(Dataset(x, y, x[:0], y[:0], x, y, model.facts.classes))
    network = task.network
    sizes = task.dim, sum(2 * len(norm.running_mean) for norm in network.norms)
    if sizes != (len(parameters), len(statistics)):
        raise ConfigError(
            f"{network.place} has {sizes[0]:,} parameters and {sizes[1]:,} statistics of BatchNorm, and the run has "
            f"stored {len(parameters):,} and {len(statistics):,}. Restore the code with which it was trained."
        )
    momenta = [norm.momentum for norm in network.norms]
    task.with_statistics(statistics).predictions(parameters)  # This call loads both into the PyTorch module.
    for norm, momentum in zip(network.norms, momenta, strict=True):
        norm.momentum = momentum
    for parameter in network.module.parameters():
        parameter.data = parameter.data.clone()  # The parameters were views of one tensor, which safetensors refuses.
    return network.module


def convert_to_onnx(model: Model, output_name: str, opset_version: int) -> bytes:
    """Return a serialised ONNX model with the input ``x`` (m, p), the given output name and the given opset version.

    The module is traced, which records only one path through its code. The trace is therefore checked against the
    module on a different, larger batch.
    """
    module = build_module(model)
    module.image_format = None
    noise = np.random.default_rng(0).standard_normal((7, model.facts.columns))
    example, check_batch = torch.tensor(model.mean + model.deviation * noise).split([2, 5])
    content = io.BytesIO()
    # The dynamo exporter would need the package onnxscript.
    options = {"dynamo": False} if "dynamo" in inspect.signature(torch.onnx.export).parameters else {}
    try:
        with warnings.catch_warnings():
            for category in (DeprecationWarning, FutureWarning):
                warnings.simplefilter("ignore", category)
            trace = torch.jit.trace(module, example, check_trace=False)
            torch.testing.assert_close(trace(check_batch), module(check_batch), rtol=1e-4, atol=1e-5)
            torch.onnx.export(
                module,
                (example,),
                content,
                input_names=["x"],
                output_names=[output_name],
                dynamic_axes={"x": {0: "rows"}, output_name: {0: "rows"}},
                opset_version=opset_version,
                **options,
            )
    except Exception as error:  # The user's code may raise anything.
        reason = str(error).strip().rpartition("\n")[2].rstrip(".") or type(error).__name__
        raise ConfigError(
            f"PyTorch cannot convert this module to ONNX for any number of rows: {reason}. Write x.shape[0] for "
            f"len(x) and avoid branches on values, or take the module from dmtl.load(RUN).module()."
        ) from error
    return content.getvalue()
