"""The trained models of a finished run: rank-0003.safetensors among the ``host_files``.

Safetensors is an open format for named arrays: it holds no code, and other libraries read it. The arrays are

model.0, model.1 ..   (d,) the local model; a mixture has several. Named layers are arrays of their own: model.0.head
shares                (k,) the weight of each model in a prediction
mean, deviation       (p,) the scale of the features: a feature is (x - mean) / deviation
filling               (p,) replaces missing features, where the data had gaps
marginals             (g + 1, p) of --features auto: the agreed distribution of each feature; see ``_dictionary``
training_moments      (2, p) mean and deviation of the features in the task's rows, for the linear models of auto
count_limits          (k, 3 + q) the limit on the counts that each model predicts; see ``tasks._count_limit``
statistics.0 ..       (s,) means and variances of the batch norms of a network, where it has any
own.*, population.*   of a mixed model; see ``_stored_inference``
complete.*            the same from the rows without gaps

The metadata ``dmtl`` is ``Facts`` as JSON, ``dmtl.format`` the number of the format, and ``dmtl.tasks`` the names of
the tasks in the population.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import ResultsError
from dmtl.core.types import Mat, Vec
from dmtl.data._auto_features import is_dictionary, make_dictionary
from dmtl.data._dictionary import GRID, Dictionary
from dmtl.data.tables.schema import Schema
from dmtl.experiment._stored_code import admit_stored_code, is_own_code, list_import_paths
from dmtl.experiment._stored_inference import OwnPosterior, Population, read_own, read_population
from dmtl.experiment.specs import make
from dmtl.formats._run_files import ChosenFiles, choose_files
from dmtl.formats.host_files import Place
from dmtl.formats.numbers import NewerFormatError, checked
from dmtl.formats.settings import completed

if TYPE_CHECKING:
    from dmtl.data._images.pixels import ImageFormat

__all__ = [
    "Facts",
    "Model",
    "completed_model",
    "get_image_format",
    "make_component",
    "mark_own_code",
    "read_model",
    "read_models",
    "unpacked_model",
]

MODELS_OF_FORMAT_1 = "dmtl.legacy.models:model_files"
"""Makes the model files that format 1 lacks. It plans that run, so it is found by its name, as a component is."""


class Facts(msgspec.Struct, frozen=True):
    """What describes the arrays."""

    label: str
    """name of the task"""
    columns: int
    """p, number of features of the data"""
    features: tuple[str, ...] = ()
    """their names; empty: they have none"""
    kinds: tuple[str, ...] = ()
    """names of the classes"""
    classes: int = 0
    """number of classes; 0: numbers are predicted"""
    task: dict[str, Any] = {}
    """spec of the loss"""
    mapping: dict[str, Any] | None = None
    """spec of the map of the features"""
    seed: int = 0
    """with which that map was drawn"""
    layers: tuple[str, ...] = ()
    """names of the parts of a model, in order"""
    target: str = ""
    by: str = "task"
    """column that names the task of each row"""
    byzantine: bool = False
    level: float = 0.0
    unit: float = 1.0
    """a predicted number is level + unit times the output of the model"""
    schema: Schema | None = None
    """how the columns of files become features; None: by the names of the features"""
    chosen: bool = False
    """whether tasks of the data were left out"""
    method: str = ""
    """name of the method; empty in files that do not record it"""
    ranks: int = 0
    """number of ranks of the run; 0 in files that do not record it"""
    one_model: bool = False
    """whether all ranks aimed at the same model, so that this one serves for other tasks too"""
    has_sample: bool = False
    """whether a population that lacks some tasks is a random sample, and not that of the nearest ones"""
    has_gaps: bool = False
    """whether the process of this task has filled gaps in its features"""
    has_complete_rows: bool = False
    """whether the tasks have also sent summaries of their rows without gaps"""
    caution: int = 0
    """a value of ``Caution``, where the method has no population that states it"""
    pixel_range: int = 0
    """the number by which the integer pixels of new images are divided; 0 if the rows are no images"""
    image_shape: tuple[int, ...] = ()
    """the axes of a training image; empty for other rows, and in files that do not record them"""
    pixel_bounds: tuple[float, float] | None = None
    """the rounded range of the training pixels before that division, where it is recorded"""


class Model(NamedTuple):
    """The trained model of a task."""

    facts: Facts
    models: Mat
    """(k, d)"""
    shares: Vec
    """(k,)"""
    mean: Vec
    """(p,)"""
    deviation: Vec
    """(p,)"""
    filling: Vec | None
    """(p,)"""
    statistics: Mat = np.zeros((1, 0))
    """(k, s)"""
    own: OwnPosterior | None = None
    """the uncertainty of the model, where the method gives one"""
    population: Population | None = None
    """what the rank knows about all tasks; in a large run only a few ranks of each process store it"""
    marginals: Mat | None = None
    """(g + 1, p) from which the map of ``--features auto`` is made"""
    complete_own: OwnPosterior | None = None
    complete_population: Population | None = None
    """``own`` and ``population`` of the rows without gaps, which give the effects and flags but do not predict"""
    training_moments: Mat | None = None
    """(2, p) the mean of each feature in the task's rows, and its deviation there or else the larger ``deviation``"""
    count_limits: Mat | None = None
    """(k, 3 + q) the packed ``CountLimit`` of each model, for q mapped features; None: counts are not limited"""
    origin: Path | None = None
    """the configuration of its stored run, if the model names code that has yet to pass ``admit_stored_code``"""

    @property
    def dictionary(self) -> Dictionary | None:
        """The map of ``--features auto``; None for other features."""
        if self.marginals is None:
            return None
        return make_dictionary(self.marginals, self.facts.seed, self.facts.classes)


def get_image_format(facts: Facts) -> ImageFormat | None:
    """Return what a model knows of its training images, or None if its rows are no images."""
    is_cnn = facts.task.get("name") == "cnn"
    if not (facts.pixel_range or is_cnn):
        return None
    from dmtl.data._images.pixels import ImageFormat  # Runs on tables need not load it.

    sides = re.findall(r"\d{1,6}", str(facts.task.get("shape", ""))) if is_cnn and not facts.mapping else []
    shape = facts.image_shape or tuple(map(int, sides))
    return ImageFormat(facts.columns, shape, facts.pixel_range or 1, facts.pixel_bounds)


def make_component(model: Model, kind: Literal["task", "features"]) -> Any:
    """Create the settings of a model's loss, or its feature map. Raises ConfigError for code that lacks consent."""
    if model.origin:
        for import_path in _list_code(model):
            admit_stored_code(import_path, model.origin, is_of_model=True)
    return make(kind, model.facts.task if kind == "task" else model.facts.mapping or {})


def mark_own_code(model: Model) -> Model:
    """Return a model that needs no folder to prove that its code is the user's own, or else the same model."""
    origin = model.origin
    is_own = origin and all(is_own_code(import_path, origin, is_of_model=True) for import_path in _list_code(model))
    return model._replace(origin=None) if is_own else model


def _list_code(model: Model) -> list[str]:
    return list_import_paths({"task": model.facts.task, "features": model.facts.mapping})


def read_models(folder: Path, rank: int | None = None, files: ChosenFiles | None = None) -> dict[str, Model]:
    """Return the models of a run by the names of their tasks, in the order of the ranks; or that of one ``rank``.

    The ``files`` of the folder are chosen unless they are given. Raises ResultsError if there are none, or if one
    is damaged.
    """
    root = folder.expanduser()
    files = files or choose_files(root)
    models = {number: read_model(place) for number, place in files.models.items() if rank in (None, number)}
    if not models:
        from pkgutil import resolve_name

        model_files = resolve_name(MODELS_OF_FORMAT_1)
        models = {number: unpacked_model(file, root) for number, file in model_files(root, rank).items()}
    by_task: dict[str, Model] = {}
    for number, model in models.items():
        label = model.facts.label
        origin = root.absolute() / "config.toml" if _list_code(model) else None
        by_task[label if label not in by_task else f"{label} ({number})"] = model._replace(origin=origin)
    if not by_task:
        reasons = files.describe_outdated_models() or files.describe_other_runs()
        raise ResultsError(
            f"{folder} has no trained models. Give the folder of a run that has ended."
            + "".join(f" Note that {reason}" for reason in reasons)
        )
    return by_task


def read_model(place: Place) -> Model:
    """Return a model; raise ResultsError if it is damaged or something else."""
    try:
        content = place.read()
    except OSError as error:
        raise ResultsError(f"{place} holds no model of dmtl, or a damaged one: {error}.") from error
    return unpacked_model(content, place)


def completed_model(model: Model, number: int) -> Model:
    """Return a model of that format with the settings that its components have gained since."""
    specs = completed({"task": model.facts.task, "features": model.facts.mapping}, number)
    return model._replace(facts=msgspec.structs.replace(model.facts, task=specs["task"], mapping=specs["features"]))


def unpacked_model(content: bytes, source: object) -> Model:
    """Return the model in the content of a file; raise ResultsError if it is damaged or something else."""
    from safetensors.numpy import load

    try:
        length = int.from_bytes(content[:8], "little")
        # The library returns the metadata for files only, and would open a pipe.
        metadata = msgspec.json.decode(content[8 : 8 + length])["__metadata__"]
        number = checked(int(metadata.get("dmtl.format", 2)), source)
        facts = msgspec.json.decode(metadata["dmtl"], type=Facts)
        tasks = msgspec.json.decode(metadata.get("dmtl.tasks", "[]"), type=list[str])
        return completed_model(_model(facts, load(content), tasks), number)
    except NewerFormatError:
        raise
    except Exception as error:  # a damaged file may raise nearly anything
        why = " ".join(str(error).split()) or type(error).__name__
        raise ResultsError(f"{source} holds no model of dmtl, or a damaged one: {why}.") from error


def _model(facts: Facts, arrays: Mapping[str, Any], tasks: Sequence[str]) -> Model:
    """Return the model; raise ValueError if its arrays do not fit together."""
    names = [f".{layer}" for layer in facts.layers] or [""]
    models = np.array(
        [np.concatenate([arrays[f"model.{each}{name}"] for name in names]) for each in range(len(arrays["shares"]))]
    )
    statistics = np.array([arrays.get(f"statistics.{each}", np.zeros(0)) for each in range(len(models))])
    scale = arrays["mean"], arrays["deviation"]
    model = Model(facts, models, arrays["shares"], *scale, arrays.get("filling"), statistics)
    sizes = {len(model.mean), len(model.deviation), facts.columns, len(facts.features) or facts.columns}
    if len(sizes) > 1 or not np.isfinite(models).all() or not ((model.deviation > 0).all() and facts.unit > 0):
        raise ValueError("its arrays do not fit together")
    if facts.image_shape and prod(facts.image_shape) != facts.columns:
        raise ValueError("the shape of its images does not fit its features")
    moments = arrays.get("training_moments")
    if moments is not None and (moments.shape != (2, facts.columns) or (moments[1] <= 0).any()):
        raise ValueError("its moments do not fit its features")
    size = models.shape[1]
    limits = arrays.get("count_limits")
    shapes = (len(models), size + 2), (len(models), size + 3)  # A model may have an intercept.
    if limits is not None and (limits.shape not in shapes or not np.isfinite(limits).all()):
        raise ValueError("its limits on counts do not fit its features")
    model = model._replace(training_moments=moments, count_limits=limits)
    own = read_own(arrays, size)
    population = read_population(arrays, size, tasks)
    model = model._replace(own=own, population=population, marginals=_read_marginals(facts, arrays))
    complete = {name.removeprefix("complete."): array for name, array in arrays.items() if name.startswith("complete.")}
    return model._replace(
        complete_own=read_own(complete, size), complete_population=read_population(complete, size, tasks)
    )


def _read_marginals(facts: Facts, arrays: Mapping[str, Any]) -> Mat | None:
    if not is_dictionary(facts.mapping):
        return None
    marginals: Mat = arrays["marginals"]
    if marginals.shape != (len(GRID) + 1, facts.columns) or not np.isfinite(marginals).all():
        raise ValueError("its marginals do not fit its features")
    return marginals
