"""A finished run: its models, predictions for new rows, and its history."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dmtl.core.errors import ConfigError, unknown
from dmtl.core.types import Mat, Vec
from dmtl.data.optional import optional_module
from dmtl.data.pool import Dataset
from dmtl.data.sparse import compressed, dense, entries, filled_with, scaled
from dmtl.experiment.config import Config
from dmtl.experiment.config import load as load_config
from dmtl.experiment.saved_models import Facts, Model, completed_model, read_models
from dmtl.experiment.specs import make
from dmtl.formats.numbers import checked
from dmtl.formats.table import FORMAT
from dmtl.results.files import list_ranks, read_events
from dmtl.tasks.rows import weighted_sum

if TYPE_CHECKING:
    from dmtl.results._summary import Summary

__all__ = ["Trained", "linear_form", "load"]

_EQUAL = 1e-3
"""relative distance up to which the models of all tasks count as one common model"""


@overload
def load(source: str | Path) -> Trained: ...
@overload
def load(source: Mapping[str, Any]) -> Config: ...
def load(source: str | Path | Mapping[str, Any]) -> Trained | Config:
    """Return the finished run in a folder; or the configuration with the given settings.

    Raises ResultsError if the folder holds no models, and ConfigError for settings that are not allowed.
    """
    return load_config(source) if isinstance(source, Mapping) else Trained(Path(source))


def _unpickled(number: int, kind: type[Trained]) -> Trained:
    """Return an empty object; raise ResultsError for a newer format, before any part of it is read."""
    checked(number, "this pickle")
    return kind.__new__(kind)


class Trained:
    """The models of a run. Only its folder is needed, and only to make this object."""

    def __init__(self, folder: Path, rank: int | None = None) -> None:
        """Read the models, or that of a ``rank``; raise ResultsError if there are none."""
        self._folder = folder.expanduser()
        self._tasks = read_models(self._folder, rank)
        self._history: list[Mapping[str, Any]] | None = None

    @classmethod
    def in_memory(cls, models: Mapping[str, Model], history: Sequence[Mapping[str, Any]]) -> Trained:
        """Return a run without a folder, from the model of each task and the rows of ``history``."""
        run = cls.__new__(cls)
        run._folder, run._tasks, run._history = Path(), dict(models), list(history)
        return run

    def __reduce__(self) -> tuple[Any, ...]:
        state = {"format": FORMAT, "_folder": self._folder, "_tasks": self._tasks, "_history": self._history}
        return _unpickled, (FORMAT, type(self)), state

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        self._folder, self._history = state["_folder"], state.get("_history")
        self._tasks = {name: completed_model(model, state.get("format", 2)) for name, model in state["_tasks"].items()}

    @property
    def tasks(self) -> tuple[str, ...]:
        """The names of the tasks."""
        return tuple(self._tasks)

    @property
    def features(self) -> tuple[str, ...]:
        """The names of the features; empty if they have none."""
        return self.facts.features

    @property
    def facts(self) -> Facts:
        """What the models of all tasks have in common, such as the schema of the data."""
        return next(iter(self._tasks.values())).facts

    @property
    def classes(self) -> tuple[str, ...]:
        """The names of the classes, in the order of ``probabilities``; empty if numbers are predicted."""
        return self.facts.kinds or tuple(map(str, range(self.facts.classes)))

    def predict(self, x: ArrayLike, task: str = "") -> NDArray[Any]:
        """Return predictions for the rows ``x`` (m, p): numbers, or names of classes, (m,).

        ``x`` is in the units of the data, dense or sparse, its columns in the order of ``features``. A data frame has
        the columns of the run's table, or ``features``, in any order, and others besides. NaN is a missing value, where
        the run had some. ``task`` may be left out if the frame has the run's column of tasks, if there is one task, or
        if all ranks have learnt the same model; the latter serves for a new task too.
        Raises ConfigError for another task or other columns, and warns of a category that the run has not seen.
        """
        found = self._predicted(x, task)
        if not self.facts.classes:
            return found
        chosen: NDArray[Any] = np.array(self.classes)[found.argmax(axis=1)]
        return chosen

    def probabilities(self, x: ArrayLike, task: str = "") -> Mat:
        """Return the probabilities (m, classes) of the classes, as ``predict``; 0 and 1 where the loss has none."""
        if not self.facts.classes:
            raise ConfigError("the run predicts numbers, which have no probabilities. Use predict.")
        return self._predicted(x, task)

    def outputs(self, rows: Mat, tasks: Mapping[str, NDArray[np.int64]], place: Callable[[int], str]) -> Mat:
        """Return numbers (m,) or shares of classes (m, classes) for features (m, p); NaN for a row without a task.

        ``tasks`` are the rows of each task, and ``place`` names a row in a message.
        """
        parts = list[tuple[NDArray[np.int64], Mat]]()
        for task, own in tasks.items():
            model, part = self.model(task), rows if len(own) == rows.shape[0] else rows[own]
            if np.isnan(entries(part)).any():
                if model.filling is None:
                    row, column = (int(at[0]) for at in (part != part).nonzero())
                    name = self.features[column] if self.features else f"number {column}"
                    raise ConfigError(
                        f"{place(int(own[row]))} has no value of feature {name!r}. The rows of its task had no gaps "
                        f"in the run, so fill it in."
                    )
                part = filled_with(part, model.filling)
            parts.append((own, self._outputs(model, scaled(part, model.mean, model.deviation))))
        shape = (rows.shape[0], self.facts.classes) if self.facts.classes else rows.shape[:1]
        found = np.full(shape, np.nan, parts[0][1].dtype if parts else np.float64)
        for own, part in parts:
            found[own] = part
        return found

    def model(self, task: str = "") -> Model:
        """Return the model of a task, or the one that all tasks have in common."""
        if task in self._tasks:
            return self._tasks[task]
        if len(self._tasks) == 1 and not task:
            return next(iter(self._tasks.values()))
        common = self._common
        if common is None:
            if not task:
                raise ConfigError(f"each of the {len(self._tasks)} tasks has its own model. Name one of them: {self}.")
            raise unknown("task", task, self._tasks)
        return common

    def summary(self) -> Summary:
        """Return population effects, the deviation between tasks, and the tasks that do not fit."""
        from dmtl.results._summarise import summarise

        return summarise(self._tasks)

    def export(self, path: str | Path, task: str = "") -> None:
        """Write the model of a task as an ONNX file; see ``onnx_file.write_onnx``."""
        from dmtl.results.onnx_file import write_onnx

        write_onnx(self.model(task), Path(path).expanduser())

    @cached_property
    def _common(self) -> Model | None:
        """The mean of all honest models, if they differ by no more than the ranks' last disagreement."""
        models = [model for model in self._tasks.values() if not model.facts.byzantine]
        first = models[0] if models else None
        if first is None or len({model.models.shape for model in models}) > 1:
            return None
        stacked = np.array([model.models for model in models])
        scales = np.array([[*each.mean, *each.deviation, each.facts.level, each.facts.unit] for each in models])
        mean = stacked.mean(axis=0)
        apart = np.abs(stacked - mean).max() > _EQUAL * max(np.abs(mean).max(), np.finfo(np.float64).tiny)
        return None if apart or np.ptp(scales, axis=0).any() else first._replace(models=mean)

    @property
    def models(self) -> Any:
        """A pandas frame with the parameters of each task, in the units of the data for linear models."""
        pandas = optional_module("models", "pandas", "pandas")
        rows = {label: _coefficients(model) for label, model in self._tasks.items()}
        return pandas.DataFrame.from_dict(rows, orient="index")

    @property
    def history(self) -> Any:
        """A pandas frame with a row for each evaluation of each task: round, loss, errors."""
        pandas = optional_module("history", "pandas", "pandas")
        if self._history is not None:
            return pandas.DataFrame(self._history)
        rows = list[dict[str, Any]]()
        for rank, log in list_ranks(self._folder).items():
            events, _ = read_events(log)
            label = next((event["label"] for event in events if event.get("label")), f"rank {rank}")
            for event in events:
                if event["event"] == "round":
                    numbers = {key: value for key, value in event.items() if isinstance(value, int | float)}
                    rows.append({"task": label, **numbers})
        return pandas.DataFrame(rows)

    def table(self) -> Any:
        """Return a pandas frame with the last evaluation of each task."""
        history = self.history
        return history.groupby("task", sort=False).last() if len(history) else history

    def __str__(self) -> str:
        names = list(self._tasks)
        return ", ".join(names[:10]) + (f" and {len(names) - 10} more" if len(names) > 10 else "")

    def _predicted(self, x: Any, task: str) -> Mat:
        facts, tasks = self.facts, None
        if hasattr(x, "columns"):
            from dmtl.results.new_rows import frame_rows, rows_by_task

            x, named, notes = frame_rows(facts, x)
            for note in notes:
                warnings.warn(note, stacklevel=3)
            tasks = None if task or named is None or len(self._tasks) == 1 else rows_by_task(named)
        try:
            rows: Any = compressed(x).astype(np.float64) if hasattr(x, "tocsr") else np.asarray(x, np.float64)
        except (TypeError, ValueError) as error:
            raise ConfigError(f"the rows are no numbers: {error}. Give text as columns of a data frame.") from None
        if rows.ndim != 2 or rows.shape[1] != facts.columns:
            raise ConfigError(f"the rows have shape {rows.shape}. Give (m, {facts.columns}), a column a feature.")
        return self.outputs(rows, tasks or {task: np.arange(rows.shape[0])}, lambda row: f"row {row + 1}")

    def _outputs(self, model: Model, rows: Mat) -> Mat:
        """Return numbers (m,) or shares of classes (m, classes)."""
        facts = model.facts
        settings = make("task", facts.task)
        if facts.mapping or not settings.takes_sparse:
            rows = dense(rows, f"the run's {'features' if facts.mapping else 'task'}")
        if facts.mapping:
            rows = make("features", facts.mapping).drawn(rows.shape[1], facts.seed)(rows)
        # A task evaluates its test rows, so new ones are predicted by the same code.
        count, nothing = rows.shape[0], np.zeros(0)
        two = rows[[0, 0]] if count else np.zeros((2, rows.shape[1]))  # a batch norm needs as many
        data = Dataset(two, np.zeros(2), rows[:0], nothing, rows, np.zeros(count), classes=facts.classes)
        task = settings.build(replace(data, level=facts.level, unit=facts.unit))
        pairs = zip(model.models, model.statistics, strict=True)
        return weighted_sum(model.shares, [task.with_statistics(known).predictions(w) for w, known in pairs])


def linear_form(model: Model) -> tuple[Mat, Vec] | None:
    """Return slopes (p, outputs) and intercepts (outputs,) in the units of the data; None for other models."""
    facts, w = model.facts, weighted_sum(model.shares, list(model.models))
    outputs = len(w) // (facts.columns + 1)
    if facts.mapping or facts.layers or len(w) != outputs * (facts.columns + 1):
        return None
    matrix: Mat = facts.unit * w.reshape(-1, outputs)
    slopes: Mat = matrix[:-1] / model.deviation[:, None]
    return slopes, facts.level + matrix[-1] - model.mean @ slopes


def _coefficients(model: Model) -> dict[str, float]:
    """Return the parameters by name; a linear model is converted to the units of the data."""
    facts, linear = model.facts, linear_form(model)
    if linear is None:
        return {f"w{number}": float(value) for number, value in enumerate(weighted_sum(model.shares, [*model.models]))}
    names: Sequence[str] = facts.features or [f"x{column}" for column in range(facts.columns)]
    slopes, intercepts = linear
    outputs = len(intercepts)
    kinds = [f" ({kind})" for kind in facts.kinds] if outputs > 1 and facts.kinds else [""] * outputs
    found = dict[str, float]()
    for output, kind in enumerate(kinds):
        found |= {f"{name}{kind}": float(slopes[row, output]) for row, name in enumerate(names)}
        found[f"intercept{kind}"] = float(intercepts[output])
    return found
