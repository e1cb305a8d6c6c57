"""The arrays that a mixed model adds to a model file: the posterior of the rank's own model, and the population.

The arrays are named ``own.FIELD`` and ``population.FIELD``, after the fields of ``OwnPosterior`` and
``Population``. If a table has missing values, the arrays estimated from its complete rows have the prefix ``complete.``
as well.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._inference import Certification, EffectRow, Flag, Inference
from dmtl.core.arrays import Mat, Vec
from dmtl.data.tables.schema import Schema
from dmtl.stats.mixed.coding import Coding


class Verdict(NamedTuple):
    """A rank's judgement of one task: its weight, and a flag that says why it does not fit the others.

    ``Inference`` explains the fields.
    """

    rows: int
    weight: float
    flag: Flag
    first_column: int
    second_column: int


class OwnPosterior(NamedTuple):
    """The uncertainty of one task's model, in the coordinates of that model."""

    covariance: Mat
    """The posterior covariance (d, d) of the model."""
    noise: float
    """The residual variance of a new row. It is 1 for classes, and 1 plus the dispersion for counts."""
    freedom: float
    """The degrees of freedom of ``noise``."""
    verdict: Verdict | None = None
    """The task's weight and flag, or None if the task took part in no run."""
    factor: NDArray[np.float32] | None = None
    """The lower triangle of a Cholesky factor of the covariance, row by row, which a large model stores instead."""
    model: Vec | None = None
    """The model (d,) to which ``covariance`` belongs, if it is not the one that predicts."""


class Population(NamedTuple):
    """One rank's estimates for the population and for its tasks; ``Inference`` explains the fields."""

    effects: Vec
    effects_covariance: Mat
    effects_freedom: Vec
    mean: Vec
    mean_covariance: Mat
    between: Mat
    noise: float
    noise_freedom: float
    ranks: NDArray[np.int64]
    rows: NDArray[np.int64]
    task_models: NDArray[np.float32]
    task_errors: NDArray[np.float32]
    task_weights: NDArray[np.float32]
    flags: NDArray[np.int64]
    flagged_columns: NDArray[np.int64]
    names: tuple[str, ...]
    """The names of the tasks in ``ranks``."""
    effect_table: Mat = np.zeros((0, len(EffectRow._fields)))
    converged: float = 1.0
    dispersion: float = 0.0
    is_sandwich: float = 0.0
    camps: NDArray[np.int64] | None = None
    caution: float = 0.0

    def list_effect_rows(self) -> list[EffectRow]:
        """Return the rows of the table of effects; raise ValueError if it is damaged."""
        table = self.effect_table
        if table.shape[1:] == (len(EffectRow._fields) - 2,):  # Release 0.5.0 coded the kind by infinite bounds.
            columns = dict(zip(EffectRow._fields, table.T, strict=False))
            conditions = [np.isfinite(columns["low"]), columns["low"] > 0, columns["byzantine"] == 0]
            kinds = [Certification.SEARCHED, Certification.TOO_MANY_PARAMETERS, Certification.NO_LIARS]
            table = np.column_stack((table, np.select(conditions, kinds, Certification.TOO_FEW_TASKS)))
        if table.shape[1:] == (len(EffectRow._fields) - 1,):  # Releases up to 0.6.0 lack the last column.
            table = np.column_stack((table, np.full(len(table), np.inf)))
        if len(table) and (table.shape[1:] != (len(EffectRow._fields),) or set(table[:, -2]) - set(Certification)):
            raise ValueError("its table of effects is damaged")
        return [EffectRow(*row) for row in table.tolist()]


_POPULATION_ARRAYS = tuple(name for name in Population._fields if name != "names")
_MAX_DENSE_PARAMETERS = 64
"""The maximum number of parameters for which a model stores its whole covariance in double precision."""
_JITTER = 1e-10
"""The relative amount that is added to the variances, so that a singular covariance has a Cholesky factor."""
_UNBOUNDED_FIELDS = ("effects_freedom", "noise_freedom", "freedom", "effect_table")


def describe_coding(schema: Schema | None, means: Vec, deviations: Vec, target_offset: float = 0.0) -> Coding:
    """Return the coding that turns the columns of a table with this ``schema`` into standardised features."""
    schema = schema or Schema()
    numeric_features = schema.list_plain_numbers() if schema.columns else range(len(means))
    # The terms of a formula have left out their reference levels already.
    terms = {} if schema.formula else schema.locate_terms()
    category_features = [features for name, features in terms.items() if name in schema.categories]
    return Coding(
        tuple(means.tolist()),
        tuple(deviations.tolist()),
        tuple(numeric_features),
        tuple(category_features),
        target_offset,
    )


def compress_posterior(posterior: OwnPosterior) -> OwnPosterior:
    """Add a Cholesky ``factor`` to the posterior of a large model, and return other posteriors unchanged.

    The factor is stored in place of the covariance, and takes a quarter of its bytes.
    """
    size = len(posterior.covariance)
    if size <= _MAX_DENSE_PARAMETERS:
        return posterior
    try:
        root = np.linalg.cholesky(posterior.covariance + np.diag(_JITTER * np.diagonal(posterior.covariance) + 1e-60))
    except np.linalg.LinAlgError:
        return posterior
    factor = root[np.tril_indices(size)].astype(np.float32)
    return (
        posterior._replace(covariance=_expand_factor(factor, size), factor=factor)
        if np.isfinite(factor).all()
        else posterior
    )


def _expand_factor(factor: NDArray[np.float32], size: int) -> Mat:
    """Return the covariance L L^T (size, size), given the lower triangle of L row by row."""
    root = np.zeros((size, size))
    root[np.tril_indices(size)] = factor
    return root @ root.T


def pack_posterior(posterior: OwnPosterior) -> dict[str, NDArray[Any]]:
    """Return the arrays that store an ``OwnPosterior``."""
    fields = {
        "noise": posterior.noise,
        "freedom": posterior.freedom,
        "verdict": posterior.verdict,
        "model": posterior.model,
    }
    arrays = {
        f"own.{name}": np.array(value, np.float64, ndmin=1) for name, value in fields.items() if value is not None
    }
    if posterior.factor is None:
        return arrays | {"own.covariance": np.asarray(posterior.covariance, np.float64)}
    return arrays | {"own.factor": posterior.factor}


def get_verdict(tasks: Inference | Population, index: int) -> Verdict:
    """Return the row count, the weight, the flag and the flagged columns of the task at ``index``."""
    flag = Flag(int(tasks.flags[index]))
    return Verdict(
        int(tasks.rows[index]), float(tasks.task_weights[index]), flag, *tasks.flagged_columns[index].tolist()
    )


def pack_population(inference: Inference | Population) -> dict[str, NDArray[Any]]:
    """Return the arrays that store a ``Population``, without the names of its tasks."""
    fields = {name: getattr(inference, name) for name in _POPULATION_ARRAYS}
    return {f"population.{name}": np.atleast_1d(value) for name, value in fields.items() if value is not None}


def read_posterior(arrays: Mapping[str, Any], size: int) -> OwnPosterior | None:
    """Return the posterior of a model of ``size`` parameters, if there is one; raise ValueError if it is damaged."""
    if "own.factor" in arrays:
        factor = _read_fields(arrays, "own", {"factor": (size * (size + 1) // 2,)})["factor"]
        arrays = {**arrays, "own.covariance": _expand_factor(factor, size)}
    if "own.covariance" not in arrays:
        return None
    shapes: dict[str, tuple[int, ...]] = {"covariance": (size, size), "noise": (), "freedom": ()}
    posterior = OwnPosterior(
        **_read_fields(arrays, "own", shapes | ({"model": (size,)} if "own.model" in arrays else {}))
    )
    if posterior.noise < 0 or posterior.freedom <= 0:
        raise ValueError("its residual variance is negative or has no degrees of freedom")
    if "own.verdict" not in arrays:
        return posterior
    rows, weight, flag, first_column, second_column = _read_fields(arrays, "own", {"verdict": (len(Verdict._fields),)})[
        "verdict"
    ].tolist()
    return posterior._replace(verdict=Verdict(int(rows), weight, Flag(flag), int(first_column), int(second_column)))


def read_population(arrays: Mapping[str, Any], size: int, names: Sequence[str]) -> Population | None:
    """Return the population of the tasks with these ``names``, if there is one; raise ValueError if it is damaged."""
    if "population.effects" not in arrays:
        return None
    task_count = len(names)
    shapes: dict[str, tuple[int, ...]] = {"flagged_columns": (task_count, 2)}
    shapes |= dict.fromkeys(["noise", "noise_freedom"], ())
    shapes |= dict.fromkeys(["effects", "effects_freedom", "mean"], (size,))
    shapes |= dict.fromkeys(["effects_covariance", "mean_covariance", "between"], (size, size))
    shapes |= dict.fromkeys(["ranks", "rows", "task_weights", "flags"], (task_count,))
    shapes |= dict.fromkeys(["task_models", "task_errors"], (task_count, size))
    if "population.effect_table" in arrays:  # It exists since format 5.
        shapes |= {"effect_table": arrays["population.effect_table"].shape, "converged": ()}
    shapes |= {name: () for name in ("dispersion", "is_sandwich", "caution") if f"population.{name}" in arrays}
    shapes |= {"camps": (task_count,)} if "population.camps" in arrays else {}
    population = Population(**_read_fields(arrays, "population", shapes), names=tuple(names))
    if min(population.noise, population.dispersion) < 0 or not np.isin(population.flags, list(Flag)).all():
        raise ValueError("its population has a negative variance or an unknown flag")
    population.list_effect_rows()
    return population


def _read_fields(arrays: Mapping[str, Any], prefix: str, shapes: Mapping[str, tuple[int, ...]]) -> dict[str, Any]:
    """Return the arrays ``PREFIX.NAME`` with these shapes by name, and a number where the shape is empty.

    Raises ValueError if an array is missing, has another shape, or holds NaN or a forbidden infinity.
    """
    fields = dict[str, Any]()
    for name, shape in shapes.items():
        array = arrays.get(f"{prefix}.{name}")
        if array is None or array.shape != (shape or (1,)):
            raise ValueError(f"its array {prefix}.{name} is missing or has the wrong shape")
        if np.isnan(array).any() or (name not in _UNBOUNDED_FIELDS and np.isinf(array).any()):
            raise ValueError(f"its array {prefix}.{name} is not finite")
        fields[name] = array if shape else float(array[0])
    return fields
