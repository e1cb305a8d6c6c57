"""Read the trained models of a finished run, from files such as rank-0003.safetensors among its ``host_files``.

Safetensors is an open format for named arrays: it holds no code, and other libraries read it. The arrays are

model.0, model.1 ..   (d,) the local model; a mixture has several. Named layers are arrays of their own: model.0.head
shares                (k,) the weight of each model in a prediction
mean, deviation       (p,) the scale of the features: a feature is (x - mean) / deviation
filling               (p,) replaces missing features, if the data had missing values
marginals             (g + 1, p) of --features auto: the agreed distribution of each feature; see ``_dictionary``
training_moments      (2, p) mean and deviation of the features in the task's rows, for the linear models of auto
sent_model            (d,) of a site with rare rows: a model of its blended rows, for --start-from
count_limits          (k, 3 + q) the limit on the counts that each model predicts; see ``tasks._count_limit``
statistics.0 ..       (s,) means and variances of the batch norms of a neural network, where it has any
own.*, population.*   the posterior and the population of a mixed model; see ``common.stored_inference``
complete.*            the same arrays, estimated from the rows without missing values

The metadata ``dmtl`` is ``Facts`` as JSON, ``dmtl.format`` the number of the format, and ``dmtl.tasks`` the names of
the tasks in the population. The population is a rank's estimate of the models of all tasks, and the format is the
version of a run's stored files. If ``dmtl.population`` names a file, that holds the populations and ``dmtl.tasks``;
see ``formats._population_file``.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import NeverStoredError, ResultsError
from dmtl.core.types import Mat, Vec
from dmtl.data._auto_features import is_dictionary, make_dictionary
from dmtl.data._dictionary import GRID, Dictionary
from dmtl.data.tables.schema import Schema
from dmtl.formats._archives import Place
from dmtl.formats._population_file import read_population_file
from dmtl.formats._reading import UnreadableError, skip_if_absent
from dmtl.formats._run_files import ChosenFiles, choose_files
from dmtl.formats.numbers import NewerFormatError, check_format_number
from dmtl.formats.settings import fill_format_defaults
from dmtl.inputs.files import read_text
from dmtl.planner.common.stored_inference import OwnPosterior, Population, read_population, read_posterior
from dmtl.settings.specs import make_from_spec
from dmtl.settings.stored_code import admit_stored_code, is_own_code, list_import_paths

if TYPE_CHECKING:
    from dmtl.data._images.pixels import ImageFormat

MODELS_OF_FORMAT_1 = "dmtl.results.earlier.models:rebuild_model_files"
"""The import path of the function that rebuilds the models of format 1. It needs the planner, so it loads lazily."""
_Populations = tuple[Population | None, Population | None]
"""The population of all rows, and that of the complete rows."""


class Facts(msgspec.Struct, frozen=True):
    """The metadata of a model file, which describe its arrays."""

    label: str
    """The name of the task."""
    columns: int
    """The number p of features of the data."""
    features: tuple[str, ...] = ()
    """The names of the features, or an empty tuple if they have none."""
    kinds: tuple[str, ...] = ()
    """The names of the classes."""
    classes: int = 0
    """The number of classes, or 0 for regression."""
    task: dict[str, Any] = {}
    """The spec of the loss."""
    mapping: dict[str, Any] | None = None
    """The spec of the feature map."""
    seed: int = 0
    """The seed with which the feature map was drawn."""
    layers: tuple[str, ...] = ()
    """The names of the model's layers, in order."""
    target: str = ""
    by: str = "task"
    """The column that names the task of each row."""
    byzantine: bool = False
    level: float = 0.0
    unit: float = 1.0
    """A numeric prediction is ``level + unit * output``, where the output is that of the model."""
    schema: Schema | None = None
    """The encoding of a file's columns as features. With None, columns are matched by the names of the features."""
    chosen: bool = False
    """Whether the run used only a selection of the data's tasks."""
    method: str = ""
    """The name of the method, or an empty string in files that do not record it."""
    ranks: int = 0
    """The number of ranks of the run, or 0 in files that do not record it."""
    one_model: bool = False
    """Whether all ranks trained one common model, so that this model serves for other tasks too."""
    has_sample: bool = False
    """Whether a population that lacks some tasks holds a random sample of them, and not the nearest tasks."""
    has_gaps: bool = False
    """Whether the process of this task has imputed missing values in its features."""
    has_complete_rows: bool = False
    """Whether the tasks have also sent summaries of their rows without missing values."""
    caution: int = 0
    """A value of ``Caution``, for a method that has no population in which to store it."""
    pixel_range: int = 0
    """The number by which the integer pixels of new images are divided, or 0 if the rows are not images."""
    image_shape: tuple[int, ...] = ()
    """The shape of a training image. It is empty for other data, and in files that do not record it."""
    pixel_bounds: tuple[float, float] | None = None
    """The rounded range of the training pixels before the division by ``pixel_range``, if it is recorded."""


class Model(NamedTuple):
    """The trained model of a task."""

    facts: Facts
    models: Mat
    """The parameters (k, d) of the k models. Only a mixture has more than one."""
    shares: Vec
    """The weight (k,) of each model in a prediction."""
    mean: Vec
    """The mean (p,) that is subtracted from the features."""
    deviation: Vec
    """The standard deviation (p,) by which the features are then divided."""
    filling: Vec | None
    """The values (p,) that replace missing features, or None if the data had no missing values."""
    statistics: Mat = np.zeros((1, 0))
    """The running means and variances (k, s) of a neural network's batch norms."""
    own: OwnPosterior | None = None
    """The posterior uncertainty of the model, if the method provides it."""
    population: Population | None = None
    """The rank's estimates for all tasks. In a large run, only a few ranks of each process store them."""
    marginals: Mat | None = None
    """The marginal distributions (g + 1, p) from which the map of ``--features auto`` is made."""
    complete_own: OwnPosterior | None = None
    complete_population: Population | None = None
    """``own`` and ``population`` from the complete rows. They give the effects and flags, but do not predict."""
    training_moments: Mat | None = None
    """The mean and standard deviation (2, p) of the features in the task's rows, the latter at least ``deviation``."""
    count_limits: Mat | None = None
    """The packed ``CountLimit`` (k, 3 + q) of each model, for q mapped features, or None if counts are not limited."""
    origin: Path | None = None
    """The configuration file of the model's run, if the model names code that has yet to pass ``admit_stored_code``."""
    sent_model: Vec | None = None
    """(d,) The model before the last step on the true rows. Unlike ``models``, a later run may send it."""

    @property
    def dictionary(self) -> Dictionary | None:
        """The feature map of ``--features auto``, or None for other features."""
        if self.marginals is None:
            return None
        return make_dictionary(self.marginals, self.facts.seed, self.facts.classes)


def get_image_format(facts: Facts) -> ImageFormat | None:
    """Return the format of a model's training images, or None if it was not trained on images."""
    is_cnn = facts.task.get("name") == "cnn"
    if not (facts.pixel_range or is_cnn):
        return None
    from dmtl.data._images.pixels import ImageFormat  # Runs on tables need not load it.

    sides = re.findall(r"\d{1,6}", str(facts.task.get("shape", ""))) if is_cnn and not facts.mapping else []
    shape = facts.image_shape or tuple(map(int, sides))
    return ImageFormat(facts.columns, shape, facts.pixel_range or 1, facts.pixel_bounds)


def make_model_component(model: Model, kind: Literal["task", "features"]) -> Any:
    """Create the settings of a model's loss, or its feature map.

    Raises ConsentError if the model names code that is not the user's own, unless the user agrees to run it.
    """
    if model.origin:
        for import_path in _list_model_import_paths(model):
            admit_stored_code(import_path, model.origin, is_from_model=True)
    return make_from_spec(kind, model.facts.task if kind == "task" else model.facts.mapping or {})


def mark_own_code(model: Model) -> Model:
    """Return the model without its ``origin`` if all the code that it names is the user's own, or else unchanged.

    A model without an origin needs no run folder to prove that its code may run.
    """
    origin = model.origin
    is_own = origin and all(
        is_own_code(import_path, origin, is_from_model=True) for import_path in _list_model_import_paths(model)
    )
    return model._replace(origin=None) if is_own else model


def _list_model_import_paths(model: Model) -> list[str]:
    return list_import_paths({"task": model.facts.task, "features": model.facts.mapping})


def read_models(folder: Path, rank: int | None = None, files: ChosenFiles | None = None) -> dict[str, Model]:
    """Return a run's models by task name in the order of the ranks, or only the model of the given ``rank``.

    A repeated task name is followed by its rank in brackets. Without ``files``, ``choose_files`` selects the files of
    the folder. Raises ResultsError if there are no models, or if one is damaged.
    """
    root = folder.expanduser()
    files = files or choose_files(root)
    read_common = cache(partial(_read_common_populations, root))
    models = {
        model_rank: read_model(location, read_common)
        for model_rank, location in files.models.items()
        if rank in (None, model_rank)
    }
    if not models:
        from pkgutil import resolve_name

        model_files = resolve_name(MODELS_OF_FORMAT_1)
        models = {model_rank: unpack_model(file, root) for model_rank, file in model_files(root, rank).items()}
    models_by_task: dict[str, Model] = {}
    for model_rank, model in models.items():
        label = model.facts.label
        origin = root.absolute() / "config.toml" if _list_model_import_paths(model) else None
        models_by_task[label if label not in models_by_task else f"{label} ({model_rank})"] = model._replace(
            origin=origin
        )
    if not models_by_task:
        settings = {}
        with suppress(OSError, ValueError, RecursionError):
            settings = tomllib.loads(read_text(root / "config.toml"))
        if "shift" in settings:
            raise NeverStoredError(f"{folder} has no models, since a run with a shift stores none. Train without it.")
        reasons = files.describe_outdated_models() or files.describe_other_runs()
        raise ResultsError(
            f"{folder} has no trained models. Give the folder of a run that has ended."
            + "".join(f" Note that {reason}" for reason in reasons)
        )
    return models_by_task


def read_model(location: Place, read_common: Callable[[str, int], _Populations] | None = None) -> Model:
    """Read one model file; raise ResultsError if it is damaged or holds no model."""
    with skip_if_absent(location.path):
        return unpack_model(location.read(), location, read_common)
    raise ResultsError(f"{location} holds no model of dmtl: it is missing, too large or no regular file.")


def fill_model_defaults(model: Model, format_version: int) -> Model:
    """Return the model with defaults for the settings that were added after its ``format_version``."""
    specs = fill_format_defaults({"task": model.facts.task, "features": model.facts.mapping}, format_version)
    return model._replace(facts=msgspec.structs.replace(model.facts, task=specs["task"], mapping=specs["features"]))


def unpack_model(
    content: bytes, source: object, read_common: Callable[[str, int], _Populations] | None = None
) -> Model:
    """Return the model in the bytes of a file; raise ResultsError if they are damaged or hold no model.

    ``read_common`` takes the name of a file of populations and the number of parameters.
    """
    from safetensors.numpy import load

    try:
        metadata = _read_metadata(content)
        format_version = check_format_number(int(metadata.get("dmtl.format", 2)), source)
        facts = msgspec.json.decode(metadata["dmtl"], type=Facts)
        arrays = load(content)
        model = fill_model_defaults(_assemble_model(facts, arrays), format_version)
        if read_common and "dmtl.population" in metadata:
            population, complete_population = read_common(metadata["dmtl.population"], model.models.shape[1])
        else:
            population, complete_population = _read_populations(arrays, metadata, model.models.shape[1])
        return model._replace(population=population, complete_population=complete_population)
    except (NewerFormatError, UnreadableError):
        raise
    except Exception as error:  # A damaged file may raise nearly anything.
        reason = " ".join(str(error).split()) or type(error).__name__
        raise ResultsError(f"{source} holds no model of dmtl, or a damaged one: {reason}.") from error


def _read_metadata(content: bytes) -> Any:
    """Return the metadata in a file's bytes. The library reads them from paths only, and would open a pipe."""
    return msgspec.json.decode(content[8 : 8 + int.from_bytes(content[:8], "little")])["__metadata__"]


def _read_common_populations(folder: Path, name: str, size: int) -> _Populations:
    """Return the populations in a file of their own, or none if it is lost, since models predict without them."""
    from safetensors.numpy import load

    content = read_population_file(folder, name)
    return _read_populations(load(content), _read_metadata(content), size) if content else (None, None)


def _read_populations(arrays: Mapping[str, Any], metadata: Mapping[str, str], size: int) -> _Populations:
    task_names = msgspec.json.decode(metadata.get("dmtl.tasks", "[]"), type=list[str])
    return read_population(arrays, size, task_names), read_population(_select_complete(arrays), size, task_names)


def _select_complete(arrays: Mapping[str, Any]) -> dict[str, Any]:
    return {key.removeprefix("complete."): array for key, array in arrays.items() if key.startswith("complete.")}


def _assemble_model(facts: Facts, arrays: Mapping[str, Any]) -> Model:
    """Assemble a model without populations from its arrays; raise ValueError if they do not fit together."""
    suffixes = [f".{layer}" for layer in facts.layers] or [""]
    models = np.array(
        [np.concatenate([arrays[f"model.{index}{key}"] for key in suffixes]) for index in range(len(arrays["shares"]))]
    )
    statistics = np.array([arrays.get(f"statistics.{index}", np.zeros(0)) for index in range(len(models))])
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
    model = model._replace(training_moments=moments, count_limits=limits, sent_model=arrays.get("sent_model"))
    return model._replace(
        own=read_posterior(arrays, size),
        complete_own=read_posterior(_select_complete(arrays), size),
        marginals=_read_marginals(facts, arrays),
    )


def _read_marginals(facts: Facts, arrays: Mapping[str, Any]) -> Mat | None:
    """Return the marginals of ``--features auto``, or None for other features; raise ValueError if they are invalid."""
    if not is_dictionary(facts.mapping):
        return None
    marginals: Mat = arrays["marginals"]
    if marginals.shape != (len(GRID) + 1, facts.columns) or not np.isfinite(marginals).all():
        raise ValueError("its marginals do not fit its features")
    return marginals
