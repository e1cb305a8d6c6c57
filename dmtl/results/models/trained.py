"""A finished run: its models, their summary, predictions for new rows, and its history."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

import msgspec
import numpy as np
from numpy.typing import ArrayLike, NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data.optional import import_optional_module
from dmtl.formats._reading import skip_if_incomplete
from dmtl.formats._run_files import choose_files
from dmtl.formats.numbers import check_format_number
from dmtl.formats.table import FORMAT
from dmtl.inputs.advice import use_entry_point
from dmtl.planner.common.saved_models import Facts, Model, fill_model_defaults, mark_own_code, read_models
from dmtl.results.models.evaluate import build_design_matrix, compute_outputs, prepare_model_inputs
from dmtl.results.models.extrapolation import describe_extrapolation
from dmtl.results.models.fit_record import FitRecord, read_fit_record
from dmtl.results.models.model_choice import ModelChoice, is_single_model_method, list_names
from dmtl.results.models.summary import Certified
from dmtl.results.outputs import check_outputs, list_run_files
from dmtl.results.scores.defence_table import Defence
from dmtl.results.storage.files import read_config, read_events, read_rank_logs
from dmtl.settings.config import Config, parse_config
from dmtl.settings.stored_code import use_consent_prompt
from dmtl.tasks.rows import compute_weighted_sum

if TYPE_CHECKING:
    from dmtl.results.models.new_rows import NewRows
    from dmtl.results.models.summary_display import DisplayedSummary


_RowsByTask = Mapping[str, NDArray[np.int64]]


@overload
def load(source: str | Path, *, trust_code: bool = False) -> Trained: ...
@overload
def load(source: Mapping[str, Any]) -> Config: ...
def load(source: str | Path | Mapping[str, Any], *, trust_code: bool = False) -> Trained | Config:
    """Open the folder of a finished run, or validate the settings of a new one.

    Parameters
    ----------
    source : str, pathlib.Path or mapping
        The folder that ``dmtl fit`` or ``dmtl run`` has written, or settings by their names.
    trust_code : bool, default=False
        Let the models run the code that they name, such as a loss or a PyTorch module, with all your rights. A run
        that you have made yourself, or whose code your program has imported, does not need this.

    Returns
    -------
    Trained or Config
        The models in the folder, or the configuration with those settings.

    Raises
    ------
    ResultsError
        If the folder holds no models, or a damaged one.
    ConfigError
        If a setting is unknown or its value is not allowed.

    Examples
    --------
    >>> import dmtl
    >>> import pandas as pd
    >>> visits = pd.DataFrame({
    ...     "clinic": ["north"] * 4 + ["south"] * 4 + ["west"] * 4,
    ...     "dose": [1, 2, 3, 4] * 3,
    ...     "response": [2.1, 3.9, 6.2, 7.8, 3.0, 5.2, 6.9, 9.1, 4.1, 5.8, 8.1, 9.9],
    ... })
    >>> _ = dmtl.fit(visits, target="response", task="clinic", folds=0, out="model")
    >>> dmtl.load("model").tasks
    ('north', 'south', 'west')
    >>> dmtl.load({"rounds": 10}).rounds
    10
    """
    return parse_config(source) if isinstance(source, Mapping) else Trained(Path(source), trust_code=trust_code)


def _unpickled(format_number: int, cls: type[Trained]) -> Trained:
    """Return an empty instance for pickle to fill. Raise ResultsError first if the pickle has a newer format."""
    check_format_number(format_number, "this pickle")
    return cls.__new__(cls)


class Trained:
    """The models of a finished run, as ``dmtl.fit`` and ``dmtl.load`` return them.

    The object can be pickled, and predicts without the data or the folder of its run.

    Parameters
    ----------
    folder : pathlib.Path
        The folder of the run. That of a single site holds the model of that site alone.
    rank : int, optional
        Read only the model of this rank.
    trust_code : bool, default=False
        Let the models run the code that they name, as for ``dmtl.load``.

    Raises
    ------
    ResultsError
        If the folder holds no models, or a damaged one.

    Examples
    --------
    >>> import dmtl
    >>> import pandas as pd
    >>> visits = pd.DataFrame({
    ...     "clinic": ["north"] * 4 + ["south"] * 4 + ["west"] * 4,
    ...     "dose": [1, 2, 3, 4] * 3,
    ...     "response": [2.1, 3.9, 6.2, 7.8, 3.0, 5.2, 6.9, 9.1, 4.1, 5.8, 8.1, 9.9],
    ... })
    >>> model = dmtl.fit(visits, target="response", task="clinic", folds=0)
    >>> print(f"{model.effects.loc['dose', 'estimate']:.1f}")
    2.0
    >>> new = pd.DataFrame({"clinic": ["north", "west"], "dose": [2, 2]})
    >>> model.predict(new).round().tolist()
    [4.0, 6.0]
    >>> list(model.predict(new, interval=0.9).columns)
    ['response', 'low', 'high']
    """

    def __init__(self, folder: Path, rank: int | None = None, *, trust_code: bool = False) -> None:
        self._folder = folder.expanduser()
        files = choose_files(self._folder)
        with use_consent_prompt(lambda *_: None) if trust_code else nullcontext():
            models = read_models(self._folder, rank, files)
        if trust_code:
            models = {name: model._replace(origin=None) for name, model in models.items()}
        self._tasks = _fill_method_facts(models, self._folder)
        self._history: list[Mapping[str, Any]] | None = None
        self._record = read_fit_record(self._folder, self._tasks, files=files)
        self._file_notes = (*files.describe_other_runs(), *files.describe_outdated_models())

    @classmethod
    def in_memory(cls, models: Mapping[str, Model], history: Sequence[Mapping[str, Any]]) -> Trained:
        """Make a run that has no folder.

        Parameters
        ----------
        models : mapping of str to Model
            The model of each task.
        history : sequence of mappings
            The rows of ``history``.

        Returns
        -------
        Trained
            The run with these models.
        """
        run = cls.__new__(cls)
        run._folder = Path()
        run._tasks = dict(models)
        run._history = list(history)
        run._record = FitRecord()
        run._file_notes = ()
        run.defence = None
        return run

    def __reduce__(self) -> tuple[Any, ...]:
        models = {name: mark_own_code(model) for name, model in self._tasks.items()}
        state = {"format": FORMAT, "_folder": self._folder, "_tasks": models, "_history": self._history}
        state["_file_notes"] = self._file_notes
        with suppress(ConfigError), skip_if_incomplete():  # The models pickle even if the other files are damaged.
            state["defence"] = msgspec.json.encode(self.defence)
        return _unpickled, (FORMAT, type(self)), state | {"_record": msgspec.json.encode(self._record)}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        self._folder = state["_folder"]
        self._history = state.get("_history")
        self._file_notes = state.get("_file_notes", ())
        self._tasks = {
            name: fill_model_defaults(model, state.get("format", 2)) for name, model in state["_tasks"].items()
        }
        self._record = msgspec.json.decode(state.get("_record", b"{}"), type=FitRecord)
        self.defence = msgspec.json.decode(state.get("defence", b"null"), type=Defence | None)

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
        """The metadata that the models of all tasks have in common, such as the schema of the data."""
        return next(iter(self._tasks.values())).facts

    @property
    def classes(self) -> tuple[str, ...]:
        """The names of the classes, in the order of ``probabilities``; empty if numbers are predicted."""
        return self.facts.kinds or tuple(map(str, range(self.facts.classes)))

    def summary(self) -> DisplayedSummary:
        """Summarise the results of the run, in the names and units of the data.

        Returns
        -------
        FitSummary
            The population ``effects`` with standard errors and 95 % intervals, the deviation ``between`` tasks, the
            effects of all ``tasks``, those that are ``flagged`` with the reason, and the cross-validated errors.
            ``print`` shows it as tables, ``plot()`` draws a forest plot, and ``to_dict()`` returns plain values. Its
            ``notes`` say which figures the method cannot give. With ``features="auto"`` it has ``curves`` in place of
            effects: each column's importance and partial dependence, which ``plot()`` then draws.

        Notes
        -----
        Standard errors are cluster-robust, except in the classical model. Among five tasks or more, the default
        reference level is the first that two tasks have. The intercept refers to those levels, with all numeric
        features at 0.

        An effect is not certified against k lying tasks if these could outvote the others that inform it. Nor is it if
        they could move a knot, centre or unit of a transform by 0.15 standard deviations, which you avoid by writing
        these numbers into the formula. There is also no certificate if the effect rests on filled-in values, more than
        k summaries are missing, the model has over 64 parameters, or there are fewer than five tasks and no
        ``certify``.

        The cross-validated error weights tasks by their rows, up to a limit. A small site is tested in fewer folds or
        in none. Methods other than ``mixed-model`` have no such error in fault-tolerant or asynchronous MPI jobs.
        """
        from dmtl.results.models.summarise import summarise_models

        file_notes = [f"Note that {note}" for note in self._file_notes]
        return summarise_models(
            self._tasks, msgspec.structs.replace(self._record, notes=(*file_notes, *self._record.notes))
        )

    @cached_property
    def defence(self) -> Defence | None:
        """The outcome of an attack, with ``verdict``, ``sentence`` and ``ranks``, or None without Byzantine ranks."""
        from dmtl.results.verdict.defence import read_defence  # Predictions need not load the planner.

        return read_defence(self._folder) if (self._folder / "config.toml").exists() else None

    @property
    def effects(self) -> Any:
        """A pandas frame of the population effects: ``estimate``, ``se``, the 95 % ``low`` and ``high``, and ``p``."""
        pandas = import_optional_module("effects", "pandas", "pandas")
        summary = self.summary()
        if not summary.effects:
            reason = "Its summary has a curve for each column." if summary.curves else " ".join(summary.notes[:1])
            raise ConfigError(f"this run has no population effects. {reason}")
        table = pandas.DataFrame(map(msgspec.structs.asdict, summary.effects)).set_index("name")
        return table.drop(columns=["certified", "not_certified", "dof"]).astype(float)

    @property
    def certified(self) -> Any:
        """A pandas frame of the 95 % intervals, ``low`` to ``high``, that hold whichever ``byzantine`` tasks are wrong.

        ``sign_survives`` is the largest number of wrong tasks for which such an interval excludes zero. An effect that
        too few tasks inform has a row of NaN, and the notes of the ``summary`` say so.
        """
        pandas = import_optional_module("certified", "pandas", "pandas")
        effects = self.summary().effects
        rows = [msgspec.structs.asdict(effect.certified) if effect.certified else {} for effect in effects]
        return pandas.DataFrame(rows, [effect.name for effect in effects], Certified.__struct_fields__, float)

    @property
    def task_effects(self) -> Any:
        """A pandas frame with a row for each task and a column for each of the ``effects``."""
        pandas = import_optional_module("task_effects", "pandas", "pandas")
        tasks = self.summary().tasks
        rows = [{effect.name: effect.estimate for effect in task.effects} for task in tasks]
        return pandas.DataFrame(rows, index=[task.name for task in tasks], dtype=float)

    @use_entry_point("frame")
    def predict(
        self,
        x: ArrayLike,
        task: str = "",
        *,
        interval: float | None = None,
        conformal: bool = False,
        typed: bool = False,
    ) -> Any:
        """Predict the targets of new rows.

        Parameters
        ----------
        x : data frame, array or sparse matrix
            The rows, in the units of the data. A frame has the columns of the run's table, or ``features``, in any
            order and among others. The columns of an array (m, p) are in the order of ``features``. Images may have
            their channels first or last, and pixels from 0 to 1 or from 0 to 255.
        task : str, optional
            The task of all rows. It may be left out if the frame has the run's column of tasks, if there is one task,
            or if all ranks have learnt the same model. A task that was not in the run gets the population model.
        interval : float, optional
            The probability with which an interval is to cover each target, such as 0.9. With classes the interval
            covers a probability: that of the second of two classes, and otherwise that of the predicted class.
        conformal : bool, default=False
            Use split conformal intervals, which hold whatever other tasks have sent. They need a fit with
            ``calibration``.
        typed : bool, default=False
            Give classes as the target had them: as numbers, booleans or text. By default they are always text.

        Returns
        -------
        numpy.ndarray or pandas.DataFrame
            Numbers or names of classes, (m,); after a fit with binomial totals, the probability of a success. With
            ``interval`` a frame with the columns of the target, ``low`` and ``high``.

        Raises
        ------
        ConfigError
            If columns are missing, if there is no model for a task, if the run cannot give that interval, or if it
            names code that you have not trusted; see ``dmtl.load``.

        Warns
        -----
        UserWarning
            For a task or a category that the run has not seen, and for rows that lie far from those on which ``auto``
            has fitted the linear model of their task.

        Notes
        -----
        Intervals are for a row of weight 1. Unless they are conformal, they use Student's t for numbers, a negative
        binomial distribution for counts, and a normal one for log odds. A missing value widens them, except with
        ``softmax`` or a feature map.

        A row is far if a value lies over eight standard deviations from its mean in the task's training rows. There is
        no such warning with a feature map, compression or sparse training rows.

        The folder of one site does not predict for the other sites, unless the method has trained one model for all.
        """
        check_interval(self, interval, conformal)
        rows = self._read_new_rows(x, task)
        notes = [*rows.notes]
        outputs = predict_rows(self, rows)
        bounds = None if interval is None else compute_prediction_intervals(self, rows, interval, conformal, notes)
        self._warn_about_rows(rows, notes)
        has_text_classes = not typed or (self.facts.schema and self.facts.schema.has_text_classes)
        classes = np.array(self.classes) if has_text_classes else _parse_classes(self.classes)
        predictions = classes[outputs.argmax(axis=1)] if self.facts.classes else outputs
        if self.facts.schema and self.facts.schema.has_totals:
            predictions = outputs[:, 1]
        if bounds is None:
            return predictions
        pandas = import_optional_module("interval", "pandas", "pandas")
        target = self.facts.target or "prediction"
        columns = {f"{target} (predicted)" if target in bounds else target: predictions, **bounds}
        return pandas.DataFrame(columns, index=x.index if isinstance(x, pandas.DataFrame) else None)

    @use_entry_point("frame")
    def probabilities(self, x: ArrayLike, task: str = "") -> Mat:
        """Predict the probability of each class.

        Parameters
        ----------
        x : data frame, array or sparse matrix
            The rows, as for ``predict``.
        task : str, optional
            The task of all rows, as for ``predict``.

        Returns
        -------
        numpy.ndarray
            The probabilities (m, classes), in the order of ``classes``; 0 and 1 where the loss has no probabilities.

        Raises
        ------
        ConfigError
            If the run predicts numbers, and as ``predict`` does.
        """
        if not self.facts.classes:
            raise ConfigError("the run predicts numbers, which have no probabilities. Use predict.")
        rows = self._read_new_rows(x, task)
        outputs = predict_rows(self, rows)
        self._warn_about_rows(rows, rows.notes)
        return outputs

    def adapt(self, data: Any, task: str = "") -> Trained:
        """Give new tasks models of their own, from the population of this run and their rows. No network is needed.

        Parameters
        ----------
        data : data frame, str or pathlib.Path
            Rows of tasks that were not in the run, with the columns of the run's table and its target.
        task : str, optional
            The name of the one task of all rows. By default the run's column of tasks names them.

        Returns
        -------
        Trained
            The models of the new tasks. The population stays that of this run.

        Raises
        ------
        ConfigError
            If the run has no population, if a task was in it, or if the rows do not fit its table.
        """
        from dmtl.results.models.adapt import adapt_to_rows

        models, notes = adapt_to_rows(self._tasks, data, task)
        for note in (*self._file_notes, *notes):
            warnings.warn(note, stacklevel=2)
        return Trained.in_memory(models, [])

    def outputs(self, rows: Mat, tasks: _RowsByTask, place: Callable[[int], str]) -> Mat:
        """Apply the model of each task to its rows.

        Parameters
        ----------
        rows : array or sparse matrix
            The features (m, p).
        tasks : mapping of str to array of int
            The indices of the rows of each task.
        place : callable
            A function that describes the row with a given index, for error messages.

        Returns
        -------
        numpy.ndarray
            Numbers (m,) or class probabilities (m, classes), with NaN for a row without a task. Counts are those of an
            exposure of 1.
        """
        task_outputs = [
            (row_indices, compute_outputs(model, inputs))
            for _, row_indices, model, inputs in self._iterate_task_inputs(rows, tasks, place)
        ]
        shape = (rows.shape[0], self.facts.classes) if self.facts.classes else rows.shape[:1]
        outputs = np.full(shape, np.nan, task_outputs[0][1].dtype if task_outputs else np.float64)
        for row_indices, task_output in task_outputs:
            outputs[row_indices] = task_output
        return outputs

    def model(self, task: str = "") -> Model:
        """Return the model that predicts for a task.

        Parameters
        ----------
        task : str, optional
            The name of the task. It may be left out if there is one task, or if all have the same model.

        Returns
        -------
        Model
            The task's own model; for a task that was not in the run, the common model or that of the population.

        Raises
        ------
        ConfigError
            If there is no such model in this folder.
        """
        return self._choice.choose(task)

    def module(self, task: str = "", *, trust_code: bool = False) -> Any:
        """Return the neural network of a task as a PyTorch module, for a run with the loss ``cnn`` or ``torch``.

        Parameters
        ----------
        task : str, optional
            The task, as for ``model``.
        trust_code : bool, default=False
            Run the code that the loss ``torch`` names even if you have not made this run.

        Returns
        -------
        torch.nn.Module
            A new module on the CPU, in evaluation mode, with the task's BatchNorm statistics. It takes a tensor
            of rows or images as ``predict`` does, and returns their ``probabilities`` or the predicted numbers.
            Its ``networks[0]`` is the bare network, which maps ``standardise(x)`` to scores; a mixture has several.

        Raises
        ------
        ConfigError
            If the run has another loss or a feature map, or names code that you have not trusted.

        Examples
        --------
        >>> network = dmtl.load("digits").module("rank 0")  # doctest: +SKIP
        >>> network(torch.zeros(5, 1, 28, 28)).shape  # doctest: +SKIP
        torch.Size([5, 10])
        """
        from dmtl.results.models.onnx_file import TORCH_LOSSES

        model = self._choose_model(task, trust_code)
        if (loss := model.facts.task.get("name")) not in TORCH_LOSSES:
            raise ConfigError(f"the run has the loss {loss!r}, and only cnn and torch have a module. Use export.")
        from dmtl.results.models.torch_module import build_module  # It loads PyTorch.

        for note in (*self._file_notes, *self._choice.describe_new([task])):
            warnings.warn(note, stacklevel=2)
        return build_module(model)

    def export(self, path: str | Path, task: str = "", *, trust_code: bool = False) -> None:
        """Write the model of a task as an ONNX file, whose input is in the units of the data.

        Images are flattened in the order of the training images, and divided by the ``pixel_divisor`` of the metadata.

        Parameters
        ----------
        path : str or pathlib.Path
            The file to write.
        task : str, optional
            The task, as for ``model``.
        trust_code : bool, default=False
            Run the code that the loss ``torch`` names even if you have not made this run.
        """
        from dmtl.results.models.onnx_file import write_onnx

        check_outputs([Path(path).expanduser()], list_run_files(self._folder), is_named=True)
        write_onnx(self._choose_model(task, trust_code), Path(path).expanduser())
        for note in (*self._file_notes, *self._choice.describe_new([task])):
            warnings.warn(note, stacklevel=2)

    @property
    def models(self) -> Any:
        """A pandas frame with the parameters of each task, in the units of the data for linear models."""
        pandas = import_optional_module("models", "pandas", "pandas")
        rows = {label: _name_coefficients(model) for label, model in self._tasks.items()}
        return pandas.DataFrame.from_dict(rows, orient="index")

    @property
    def history(self) -> Any:
        """A pandas frame with a row for each evaluation of each task: round, loss, errors."""
        pandas = import_optional_module("history", "pandas", "pandas")
        if self._history is not None:
            return pandas.DataFrame(self._history)
        rows = list[dict[str, Any]]()
        for rank, log in read_rank_logs(self._folder).items():
            events, _ = read_events(log)
            label = next((event["label"] for event in events if event.get("label")), f"rank {rank}")
            for event in events:
                if event["event"] == "round":
                    numbers = {key: value for key, value in event.items() if isinstance(value, int | float)}
                    rows.append({"task": label, **numbers})
        return pandas.DataFrame(rows)

    def table(self) -> Any:
        """Return the last evaluation of each task.

        Returns
        -------
        pandas.DataFrame
            A row of ``history`` for each task.
        """
        history = self.history
        return history.groupby("task", sort=False).last() if len(history) else history

    def __str__(self) -> str:
        return list_names(self._tasks)

    def __repr__(self) -> str:
        return f"<dmtl.Trained: {self.facts.target or 'models'} for {self}>"

    @cached_property
    def _choice(self) -> ModelChoice:
        return ModelChoice(self._tasks)

    def _choose_model(self, task: str, trust_code: bool) -> Model:
        """Return the model for a task. With ``trust_code``, it may run the code that it names without asking."""
        model = self.model(task)
        return model._replace(origin=None) if trust_code else model

    def _read_new_rows(self, x: Any, task: str) -> NewRows:
        from dmtl.results.models.new_rows import read_frame_or_array  # It loads the readers of tables.

        return read_frame_or_array(self.facts, x, str(task), self._choice.names)

    def _warn_about_rows(self, rows: NewRows, notes: Sequence[str]) -> None:
        """Issue ``notes`` as warnings, with those on the folder's files, on extrapolation and on new tasks."""
        extrapolation_notes = describe_extrapolation(self.model, rows.features, rows.tasks, rows.describe_row)
        for note in dict.fromkeys(
            (*self._file_notes, *notes, *extrapolation_notes, *self._choice.describe_new(rows.tasks))
        ):
            warnings.warn(note, stacklevel=4)  # This level is the caller of predict, past its decorator.

    def _iterate_task_inputs(
        self, rows: Mat, tasks: _RowsByTask, describe_row: Callable[[int], str]
    ) -> Iterator[tuple[str, NDArray[np.int64], Model, Mat]]:
        """Yield each task with the indices of its rows, its model, and these rows as the inputs of that model."""
        for task, indices in tasks.items():
            model = self.model(task)
            x = rows if len(indices) == rows.shape[0] else rows[indices]
            yield (
                task,
                indices,
                model,
                prepare_model_inputs(model, x, lambda row: describe_row(int(indices[row]))),  # noqa: B023
            )


def get_model_choice(run: Trained) -> ModelChoice:
    """Return the object that holds the models of a run and chooses the one that predicts for a task."""
    return run._choice


def get_file_notes(run: Trained) -> tuple[str, ...]:
    """Return the warnings on files in the folder of a run that are outdated, or of another run."""
    return run._file_notes


def attach_record(run: Trained, record: FitRecord) -> None:
    """Give a run without a folder the record of its fit: cross-validated errors, conformity scores and notes."""
    run._record = record


def predict_rows(run: Trained, rows: NewRows) -> Mat:
    """Return the ``outputs`` for new rows, with their exposure and offset."""
    outputs = run.outputs(rows.features, rows.tasks, rows.describe_row)
    return rows.offset + (outputs if rows.exposure is None else outputs * rows.exposure)


def _parse_classes(names: tuple[str, ...]) -> Any:
    """Return an array of booleans or numbers if all names are spelt as such, and otherwise of the names."""
    try:
        return np.array([msgspec.json.decode(name.lower(), type=bool | int | float) for name in names])
    except msgspec.DecodeError:
        return np.array(names)


def check_interval(run: Trained, level: float | None, conformal: bool) -> None:
    """Raise ConfigError unless ``level`` is a probability or None, and ``conformal`` suits it and the run's target."""
    if level is None:
        if conformal:
            raise ConfigError("conformal intervals need a level. Give an interval too, such as 0.9.")
        return
    from dmtl.results.models.intervals import check_level

    check_level(level)
    if conformal and run.facts.classes:
        raise ConfigError("conformal intervals are for numbers and counts, and this run predicts classes.")


def compute_prediction_intervals(
    run: Trained, rows: NewRows, level: float, conformal: bool, notes: list[str]
) -> dict[str, Vec]:
    """Return the interval ends ``low`` and ``high`` of new rows, with NaN for a row without a task.

    ``level`` is the coverage probability. Remarks on the intervals are appended to ``notes``.
    """
    from dmtl.results.models.intervals import Calibration, compute_imputation_variance, compute_posterior_bounds

    low, high = np.full((2, rows.features.shape[0]), np.nan)
    exposure = np.ones(len(low)) if rows.exposure is None else rows.exposure
    calibration = Calibration(run._tasks, run._record, level) if conformal else None
    for task, row_indices, model, inputs in run._iterate_task_inputs(rows.features, rows.tasks, rows.describe_row):
        if calibration:
            name = task or model.facts.label
            low[row_indices], high[row_indices] = calibration.compute_bounds(
                name, compute_outputs(model, inputs) * exposure[row_indices]
            )
        else:
            design = build_design_matrix(model, inputs)
            imputation_variance = (
                compute_imputation_variance(model, rows.features[row_indices], notes) if model.own else 0.0
            )
            low[row_indices], high[row_indices] = compute_posterior_bounds(
                model, design, exposure[row_indices], level, imputation_variance
            )
    notes += calibration.notes if calibration else []
    return {"low": low + rows.offset, "high": high + rows.offset}


def _fill_method_facts(models: dict[str, Model], folder: Path) -> dict[str, Model]:
    """Return the models with the metadata on their method, read from the folder's settings if their files lack it."""
    if next(iter(models.values())).facts.method:
        return models
    config = read_config(folder)
    algorithm = config.get("algorithm")
    method = str(algorithm.get("name", "")) if isinstance(algorithm, dict) else ""
    has_one_model = is_single_model_method(method, config.get("private", ""))
    method_facts = {"method": method, "one_model": has_one_model, "ranks": int(config.get("ranks", 0))}
    return {
        name: model._replace(facts=msgspec.structs.replace(model.facts, **method_facts))
        for name, model in models.items()
    }


def compute_linear_form(model: Model) -> tuple[Mat, Vec] | None:
    """Return a linear model's slopes (p, outputs) and intercepts (outputs,) in the units of the data.

    The result is None for a model with a feature map or layers, or whose size does not fit slopes and intercepts.
    """
    facts = model.facts
    w = compute_weighted_sum(model.shares, list(model.models))
    output_count = len(w) // (facts.columns + 1)
    if facts.mapping or facts.layers or len(w) != output_count * (facts.columns + 1):
        return None
    matrix: Mat = facts.unit * w.reshape(-1, output_count)
    slopes: Mat = matrix[:-1] / model.deviation[:, None]
    return slopes, facts.level + matrix[-1] - model.mean @ slopes


def _name_coefficients(model: Model) -> dict[str, float]:
    """Return a model's parameters by name. Those of a linear model are converted to the units of the data."""
    facts = model.facts
    slopes_and_intercepts = compute_linear_form(model)
    if slopes_and_intercepts is None:
        return {
            f"w{index}": float(value) for index, value in enumerate(compute_weighted_sum(model.shares, [*model.models]))
        }
    names: Sequence[str] = facts.features or [f"x{column}" for column in range(facts.columns)]
    slopes, intercepts = slopes_and_intercepts
    output_count = len(intercepts)
    class_suffixes = [f" ({label})" for label in facts.kinds or range(output_count)] if output_count > 1 else [""]
    coefficients = dict[str, float]()
    for output, label in enumerate(class_suffixes):
        coefficients |= {f"{name}{label}": float(slopes[row, output]) for row, name in enumerate(names)}
        coefficients[f"intercept{label}"] = float(intercepts[output])
    return coefficients
