"""Building and serialising the trained model of one rank, with everything that a prediction needs.

A model's *facts* are its metadata, such as feature names and settings. An *inference* is a method's posterior of the
rank's own model and of the *population*, the distribution of all tasks' parameters. See also
``planner.common.saved_models``.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dmtl.algorithms._alone import fit_baseline_models
from dmtl.core._inference import MAX_POPULATION_BYTES, Caution, Inference
from dmtl.core._observations import LINEAR_LOSSES
from dmtl.core.lazy import is_instance_of
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import get_pixel_range
from dmtl.formats._population_file import name_population_file, read_population_file
from dmtl.formats.table import FORMAT
from dmtl.planner.checked_run import ends_on_true_rows, get_datasets, get_tasks
from dmtl.planner.common.saved_models import Facts, Model
from dmtl.planner.common.stored_inference import (
    OwnPosterior,
    Population,
    compress_posterior,
    get_verdict,
    pack_population,
    pack_posterior,
    read_population,
)
from dmtl.planner.plan import Plan
from dmtl.results.models.model_choice import is_single_model_method
from dmtl.results.storage.folder import PRIVATE_MODE, open_atomically
from dmtl.settings.families import is_capped
from dmtl.settings.specs import find_builtin_method


def extract_model(plan: Plan, node: Node, state: NodeState) -> Model | None:
    """Return the trained model of a rank, or None if the run shifts each rank's features.

    Such a model could not predict for new rows, which are not shifted.
    """
    if plan.config.shift:
        return None
    models, shares = node.algorithm.predictors(state.model)
    inference = node.algorithm._inference(state.model, node.task)
    model = _assemble_model(plan, node, models, shares, inference, node.algorithm._get_caution(state.model))
    return model._replace(sent_model=_find_model_to_send(plan, node, state))


def _find_model_to_send(plan: Plan, node: Node, state: NodeState) -> Vec | None:
    """Return the model that ``--start-from`` takes in place of one that has seen rare rows, or None if it has not."""
    data = get_datasets(plan, final=True)
    if plan.config.stream and data.guards_models:  # The final model has learnt rows that are in no whole block.
        message = node.algorithm.send(state.model, state.view)
        return np.array(message[0]) if np.shape(message) == (1, node.task.dim) else np.zeros(node.task.dim)
    if ends_on_true_rows(plan) and node.view.rank in data.summary_notes:
        return node.algorithm._get_iterate(state.model)
    if not (data.sends_models or data.can_disclose(node.view.rank)):
        return np.zeros(node.task.dim)
    if (blended := data.blend_unsent_rows(node.view.rank)) is None:
        return None
    task = get_tasks(plan).settings.build(blended)
    return fit_baseline_models([task])[0] if (plan.config.task or {})["name"] in LINEAR_LOSSES else np.zeros(task.dim)


def pack_model(
    plan: Plan, node: Node, state: NodeState, extracted_model: Model | None = None, folder: Path | None = None
) -> bytes:
    """Return the content of a rank's model file, or empty bytes if the rank has no model.

    ``extracted_model`` is the result of ``extract_model``, if the caller has it already. In an MPI job, a large
    population is written into a file of its own in the ``folder``, if that is given.
    """
    model = extracted_model or extract_model(plan, node, state)
    if not model:
        return b""
    return _pack_with_layers(model, node, _write_common_population(plan, model, folder) if folder else "")


def _write_common_population(plan: Plan, model: Model, folder: Path) -> str:
    """Make sure that the folder has the file of the model's population, and return its name.

    The result is empty if the population stays in the model's file, because it is small or no other process has it.
    """
    rank_count = plan.topology.size
    is_shared = plan.seat and plan.seat.delivers and not 0 < plan.config.algorithm.get("nearest", 0) < rank_count
    if not (model.population and is_shared):
        return ""
    content = pack_tensors(*_list_population_arrays(model))
    if rank_count * len(content) <= MAX_POPULATION_BYTES:
        return ""
    name = name_population_file(content)
    if not read_population_file(folder, name):
        with open_atomically(folder / name, PRIVATE_MODE if plan.pool.min_count > 1 else 0o666) as file:
            file.write(content)
    return name


def pack_predictors(plan: Plan, node: Node, models: Mat, shares: Vec, inference: Inference | None = None) -> bytes:
    """Return the content of the model file of a rank that mixes ``models`` (k, d) with the weights ``shares`` (k,)."""
    return _pack_with_layers(_assemble_model(plan, node, models, shares, inference, Caution.UNSTATED), node)


def _assemble_model(
    plan: Plan, node: Node, models: Mat, shares: Vec, inference: Inference | None, caution: Caution
) -> Model:
    """Return the ``Model`` of a rank, which adds the run's facts, scaling and posterior to the parameters."""
    rank = node.view.rank
    config = plan.config
    layers = node.task.layers
    if len(models[0]) != sum(layer.where.stop - layer.where.start for layer in layers.values()):
        layers = {}
    scale, filling = plan.scaling(rank)
    data = get_datasets(plan, final=True)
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
        one_model=is_single_model_method(config.algorithm["name"], config.private) and not is_capped(config.algorithm),
        has_sample=config.algorithm.get("nearest") == 0,
        has_gaps=not data.is_complete,
        has_complete_rows=bool(config.algorithm.get("complete_rows")),
        caution=int(caution),
        pixel_range=get_pixel_range(plan.pool),
        image_shape=plan.pool.image_shape,
        pixel_bounds=plan.pool.pixel_bounds,
    )
    own_posterior, population = _split_inference(plan, rank, inference, len(models[0]))
    complete_inference = _split_inference(plan, rank, inference and inference.complete, len(models[0]))
    statistics = np.array([node.task.statistics(model) for model in models])
    dictionary = data.agree_on_dictionary()
    marginals = dictionary.marginals if dictionary else None
    shares = np.asarray(shares, np.float64)
    model = Model(
        facts,
        np.asarray(models),
        shares,
        *scale,
        filling,
        statistics,
        own_posterior,
        population,
        marginals,
        *complete_inference,
    )
    if is_instance_of(node.task, "dmtl.tasks._poisson:PoissonTask"):
        from dmtl.results.models.count_limits import record_count_limits  # Other runs need not load it.

        model = record_count_limits(model, node.task)
    # A compressor may add noise for privacy, which exact moments would undo.
    has_moments = find_builtin_method(plan.method) in ("mixed-model", "empirical-bayes") and not config.compressor
    if not has_moments:
        return model
    from dmtl.results.models.extrapolation import record_training_moments

    return record_training_moments(model, node.task)


def _split_inference(
    plan: Plan, rank: int, inference: Inference | None, size: int
) -> tuple[OwnPosterior | None, Population | None]:
    """Split an inference into the posterior of the rank's own model, of ``size`` parameters, and the population.

    Both are None without an inference, and the population is None if the inference has no effects.
    """
    if inference is None:
        return None, None
    index = int(inference.ranks.searchsorted(rank))
    verdict = get_verdict(inference, index) if rank in inference.ranks[index : index + 1].tolist() else None
    own_posterior = compress_posterior(
        OwnPosterior(inference.own_covariance, inference.own_noise, inference.own_freedom, verdict)
    )
    own_posterior = own_posterior._replace(model=inference.own_model)
    if not len(inference.effects):
        return own_posterior, None
    return own_posterior, read_population(
        pack_population(inference), size, [*map(plan.label, inference.ranks.tolist())]
    )


def _pack_with_layers(model: Model, node: Node, population_file: str = "") -> bytes:
    """Return the content of a model's file, with its parameters divided into the layers of the node's task."""
    return pack_arrays(model, {name: node.task.layers[name].where for name in model.facts.layers}, population_file)


def pack_arrays(model: Model, layer_slices: Mapping[str, slice], population_file: str = "") -> bytes:
    """Return the content of a model's file. ``layer_slices`` locates each named layer among the parameters.

    The name of a ``population_file`` takes the place of the population.
    """
    arrays = {"shares": model.shares, "mean": model.mean, "deviation": model.deviation}
    metadata = {"dmtl": msgspec.json.encode(model.facts).decode(), "dmtl.format": str(FORMAT)}
    for name in ("filling", "marginals", "training_moments", "count_limits", "sent_model"):
        if getattr(model, name) is not None:
            arrays[name] = getattr(model, name)
    layers = {f".{name}": layer_slice for name, layer_slice in layer_slices.items()} or {"": slice(None)}
    for model_index, parameters in enumerate(model.models):
        arrays |= {f"model.{model_index}{name}": parameters[layer_slice] for name, layer_slice in layers.items()}
        if model.statistics.size:
            arrays[f"statistics.{model_index}"] = model.statistics[model_index]
    if model.own:
        arrays |= pack_posterior(model.own)
    if model.complete_own:
        arrays |= {f"complete.{name}": array for name, array in pack_posterior(model.complete_own).items()}
    if population_file:
        return pack_tensors(arrays, metadata | {"dmtl.population": population_file})
    population_arrays, population_metadata = _list_population_arrays(model)
    return pack_tensors(arrays | population_arrays, metadata | population_metadata)


def pack_tensors(arrays: Mapping[str, Any], metadata: dict[str, str]) -> bytes:
    """Return the content of a safetensors file. Equal input gives equal bytes only if ``metadata`` has one entry."""
    from safetensors.numpy import save

    return save({name: np.ascontiguousarray(array) for name, array in arrays.items()}, metadata)


def _list_population_arrays(model: Model) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the arrays and the metadata that store a model's populations."""
    if not model.population:
        return {}, {}
    arrays = pack_population(model.population)
    if model.complete_population:
        arrays |= {f"complete.{name}": array for name, array in pack_population(model.complete_population).items()}
    return arrays, {"dmtl.tasks": msgspec.json.encode(model.population.names).decode()}
