"""The trained model of one rank, with all that a prediction needs; see ``experiment.saved_models``."""

from __future__ import annotations

import msgspec
import numpy as np

from dmtl.core._inference import Inference
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat, Vec
from dmtl.experiment._stored_inference import OwnPosterior, own_arrays, population_arrays, verdict_at
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import Facts, Model, unpacked_model
from dmtl.formats.table import FORMAT
from dmtl.results._model_choice import trains_one_model

__all__ = ["model_of", "packed_model", "packed_predictors"]


def model_of(plan: Plan, node: Node, state: NodeState) -> Model | None:
    """Return a rank's model as it would be read from its file; None where it has no file."""
    content = packed_model(plan, node, state)
    return unpacked_model(content, f"rank {node.view.rank}") if content else None


def packed_model(plan: Plan, node: Node, state: NodeState) -> bytes:
    """Return a rank's model as a file; empty if each rank's features are shifted in a way that new rows are not."""
    if plan.config.shift:
        return b""
    models, shares = node.algorithm.predictors(state.model)
    return packed_predictors(plan, node, models, shares, node.algorithm._inference(state.model, node.task))


def packed_predictors(plan: Plan, node: Node, models: Mat, shares: Vec, inference: Inference | None = None) -> bytes:
    """Return the file of a rank that predicts by ``models`` (k, d), with these ``shares`` (k,)."""
    from safetensors.numpy import save

    rank, config = node.view.rank, plan.config
    layers = node.task.layers
    if len(models[0]) != sum(layer.where.stop - layer.where.start for layer in layers.values()):
        layers = {}
    scale, filling = plan.scaling(rank)
    arrays = {"shares": np.asarray(shares, np.float64), "mean": scale.mean, "deviation": scale.deviation}
    if filling is not None:
        arrays["filling"] = filling
    data = plan._final._data
    if data.dictionary:
        arrays["marginals"] = data.dictionary.marginals
    for number, model in enumerate(models):
        parts = {f".{name}": model[layer.where] for name, layer in layers.items()} or {"": model}
        arrays |= {f"model.{number}{name}": part for name, part in parts.items()}
        if len(statistics := node.task.statistics(model)):
            arrays[f"statistics.{number}"] = statistics
    level, unit = plan.units(rank)
    facts = Facts(
        label=plan.label(rank),
        columns=len(scale.mean),
        features=plan.pool.features,
        kinds=plan.pool.kinds,
        classes=plan.pool.classes,
        task=config.task or {},
        mapping=config.features,
        seed=data.feature_seed,
        layers=tuple(layers),
        target=str(config.data.get("target", "")),
        by=str(config.data.get("task", "task")),
        byzantine=rank in plan.byzantine,
        level=level,
        unit=unit,
        schema=plan.pool.schema,
        chosen=bool(config.tasks) or config.data.get("least", 1) > 1,
        method=config.algorithm["name"],
        ranks=plan.topology.size,
        one_model=trains_one_model(config.algorithm["name"], config.private),
    )
    metadata = {"dmtl": msgspec.json.encode(facts).decode(), "dmtl.format": str(FORMAT)}
    if inference is not None:
        index = int(inference.ranks.searchsorted(rank))
        verdict = verdict_at(inference, index) if rank in inference.ranks[index : index + 1] else None
        arrays |= own_arrays(
            OwnPosterior(inference.own_covariance, inference.own_noise, inference.own_freedom, verdict)
        )
        if len(inference.effects):
            arrays |= population_arrays(inference)
            metadata["dmtl.tasks"] = msgspec.json.encode([*map(plan.label, inference.ranks.tolist())]).decode()
    contents = {name: np.ascontiguousarray(array) for name, array in arrays.items()}
    return save(contents, metadata)
