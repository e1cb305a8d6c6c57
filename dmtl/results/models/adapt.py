"""Fitting models for new tasks from their rows and the population of a finished run, without communication.

The *population* is the distribution of the tasks' parameters that a mixed model has estimated. It serves as the prior.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dmtl.core._inference import Caution
from dmtl.core.arrays import Mat
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.data._frame import Frame
from dmtl.data.file import File, adapt_file_to_schema
from dmtl.data.pool import Dataset, Pool
from dmtl.data.split import divide_rows
from dmtl.data.tables.streams import strip_suffixes
from dmtl.formats.durable import make_folder
from dmtl.planner.common.saved_models import Facts, Model, make_model_component
from dmtl.planner.common.stored_inference import OwnPosterior, Population
from dmtl.results.models.count_limits import record_count_limits
from dmtl.results.models.evaluate import prepare_model_inputs
from dmtl.results.models.extrapolation import record_training_moments
from dmtl.results.models.model_choice import refuse_other_zeros
from dmtl.results.models.model_file import pack_arrays
from dmtl.results.models.new_rows import parse_file_spec
from dmtl.results.models.new_tasks import build_population_model, find_largest_population
from dmtl.results.storage.folder import open_atomically, translate_write_errors
from dmtl.settings.specs import make_from_spec
from dmtl.stats.mixed.fit import WIDTH_COUNTS, Prior
from dmtl.stats.mixed.own_task import fit_own_tasks, make_class_map, make_own_tasks
from dmtl.stats.mixed.summary import Design

_MAX_DOF = 1e3
"""The upper limit on the degrees of freedom of a new task's prior on the residual variance."""


def adapt_to_rows(
    models: Mapping[str, Model], data: Any, task: str = "", column: str | None = None
) -> tuple[dict[str, Model], list[str]]:
    """Return a model for each new task in ``data``, and notes on the data; see ``Trained.adapt``.

    ``task`` is the name of the single task of all rows. Otherwise ``column`` names the task of each row, and defaults
    to the run's column of tasks.
    """
    model_and_population = find_largest_population(models)
    if model_and_population is None:
        raise ConfigError(
            "this run has no population from which a new task could learn. Only the mixed model has one, which "
            "'dmtl fit' takes for up to 400 parameters. Fit all tasks again, with the new one among them."
        )
    model, population = model_and_population
    facts = model.facts
    pool = _read_rows(facts, data, "none" if task else column or facts.by)
    names = (task,) if task else pool.labels
    if not names:
        if not isinstance(data, str | os.PathLike):
            raise ConfigError(f"the rows have no column {facts.by!r} that names their task. Add it, or give the task.")
        names = (strip_suffixes(Path(parse_file_spec(os.fspath(data))["path"])),)
    if existing_task := next((name for name in names if name in population.names or name in models), ""):
        raise ConfigError(
            f"task {existing_task!r} was in the run, so its rows would count twice. "
            "Give new tasks only, or fit all again."
        )
    for name in names:
        refuse_other_zeros(name, {*population.names, *models})
    prior = build_population_model(model, population)
    inputs = prepare_model_inputs(prior, pool.x, lambda row: f"row {row + 1}")
    pool = replace(pool, x=inputs, y=(pool.y - facts.level) / facts.unit, classes=facts.classes)
    peer_models = np.array([peer.models[0] for peer in models.values() if not peer.facts.byzantine])
    new_models = dict[str, Model]()
    for task_index, name in enumerate(names):
        rows = np.flatnonzero((pool.task == task_index) | (len(names) == 1))
        new_models[name] = _fit_new_task(
            prior, population, peer_models, name, divide_rows(pool, rows, np.zeros(len(rows), np.int64))
        )
    # The notes on how the columns are read are left out, because the run has decided that already.
    return new_models, [note for note in pool.notes if note not in pool.column_notes]


def _fit_new_task(prior: Model, population: Population, peer_models: Mat, name: str, data: Dataset) -> Model:
    """Return the model of a new task, fitted to its ``data`` as a rank of the run would fit it.

    ``prior`` is the population model. The sufficient statistics of the run's tasks are not stored, so the plausible
    size of each slope comes from ``peer_models`` (n, d), their models, whose slopes the run has bounded.
    """
    task = make_model_component(prior, "task").build(data)
    rows = task._get_observations()
    feature_count = rows.x.shape[1]
    design = Design(
        rows.family, feature_count, task.dim // feature_count - (rows.family == "categorical"), bool(task.intercepts)
    )
    design = design._replace(dispersion="estimated" if population.dispersion or rows.dispersion else "none")
    design = design._replace(trust_majority=population.caution == Caution.NONE)
    expansion = make_class_map(design)
    noise_dof = min(population.noise_freedom, _MAX_DOF)
    population_prior = Prior(
        mean=population.mean @ expansion,
        between=expansion.T @ population.between @ expansion,
        uncertainty=expansion.T @ population.mean_covariance @ expansion,
        width_shares=WIDTH_COUNTS / WIDTH_COUNTS.sum(),
        noise=population.noise,
        noise_freedom=noise_dof,
        dispersion=population.dispersion,
        attested_sizes=np.median(np.abs(peer_models @ expansion), axis=0),  # The run has bounded these slopes.
    )
    (posterior,) = fit_own_tasks(make_own_tasks([task], design), [population_prior], arrived_share=1.0)
    noise = posterior.noise * (1 + population.dispersion)
    own_posterior = OwnPosterior(expansion @ posterior.covariance @ expansion.T, noise, noise_dof + len(rows.y) - 1)
    facts = msgspec.structs.replace(prior.facts, label=name)
    model = prior._replace(facts=facts, models=(expansion @ posterior.model)[None], own=own_posterior)
    model = model._replace(sent_model=population.mean)  # Nothing has hidden this task's rare rows.
    return record_training_moments(record_count_limits(model, task), task)


def _read_rows(facts: Facts, data: Any, task_column: str) -> Pool:
    """Read the rows of new tasks from a file or a frame, with the schema of the run's table."""
    schema = facts.schema
    if schema is None or len(schema.targets) != 1:
        raise ConfigError("a new task needs a run on a table with one target, by whose columns its rows are read.")
    settings = {
        "task": task_column,
        "target": facts.target,
        "target_kind": "classes" if facts.classes else "numbers",
        "row_weights": schema.row_weights,
        "exposure": schema.exposure,
        "categories": "onehot",
        "missing": "mean",
        "group": "none",
        "test": "none",
        "counted_rows": True,
    }
    source: File
    if isinstance(data, str | os.PathLike):
        source = make_from_spec("data", settings | parse_file_spec(os.fspath(data)))
    else:
        source = Frame("the frame", **settings).attach_frame(data)  # type: ignore[arg-type]
    return adapt_file_to_schema(source, schema, facts.kinds).load(0, 0)


def write_adapted_models(folder: Path, models: Mapping[str, Model], overwrite: bool) -> None:
    """Write a file for each model; raise ResultsError if the folder holds anything else, or cannot be written."""
    with translate_write_errors(folder):
        existing_paths = [*folder.iterdir()] if folder.is_dir() else []
        if any(not path.match("rank-*.safetensors") for path in existing_paths):
            raise ResultsError(
                f"{folder} holds a run or other files, which new tasks never replace. Give another --out."
            )
        if existing_paths and not overwrite:
            raise ResultsError(f"{folder} has results already. Give --overwrite, or another --out.")
        make_folder(folder)
        for rank, model in enumerate(models.values()):
            model = model._replace(facts=msgspec.structs.replace(model.facts, layers=()))
            with open_atomically(folder / f"rank-{rank:04d}.safetensors") as file:
                file.write(
                    pack_arrays(model._replace(population=None, complete_population=None) if rank else model, {})
                )
        for path in {*existing_paths} - {folder / f"rank-{rank:04d}.safetensors" for rank in range(len(models))}:
            path.unlink()
