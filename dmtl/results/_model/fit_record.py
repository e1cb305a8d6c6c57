"""What ``fit`` keeps in addition to the models: cross-validated errors, calibration scores, and notes on the data.

Each process writes ``fit-RANK.json`` for its own tasks. An entry names the model that it belongs to, so that a later
run in the same folder does not inherit it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from math import sqrt
from pathlib import Path

import msgspec
import numpy as np

from dmtl._inputs.advice import StoredText
from dmtl._inputs.files import read_regular
from dmtl.experiment.saved_models import Model
from dmtl.formats._run_files import ChosenFiles, choose_files
from dmtl.formats.numbers import checked
from dmtl.formats.table import FIRST_FORMAT_WITH_LIMITED_WEIGHTS, FORMAT
from dmtl.results._absent_ranks import COPY_ADVICE, describe_absent_ranks, find_absent_ranks
from dmtl.results._model.class_scores import ClassScores, pool_calibration
from dmtl.results._model.summary import FitSummary, Score, TaskSummary
from dmtl.results.folder import replacing, writing

__all__ = [
    "FitRecord",
    "TaskRecord",
    "digest_model",
    "limit_weights",
    "pool_class_scores",
    "pool_scores",
    "read_fit_record",
    "restore_stored_effects",
    "write_fit_record",
]

_LARGEST = 2**30
"""Bytes of a file."""
_MOST_QUARTILES = 4
_MOST_SHARE = 0.05
"""A task may weigh as much as four large tasks, or as this share of all tasks if they were large."""


class TaskRecord(msgspec.Struct, frozen=True):
    """The held-out rows of one task."""

    model: str
    """``digest_model`` of its final model."""
    rows: int = 0
    """Rows that cross-validation has predicted."""
    weight: float = 0.0
    """The sum of their weights."""
    scores: tuple[Score, ...] = ()
    classes: ClassScores | None = None
    calibration: tuple[float, ...] = ()
    """Conformity scores of the rows that entered no fit and no message, ascending."""
    complete: TaskSummary | None = None
    population: FitSummary | None = None
    """Only release 0.5.0 has written these two; see ``restore_stored_effects``."""


class FitRecord(msgspec.Struct, frozen=True):
    """The tasks of one process, or of all processes that wrote into a folder."""

    format: int = FORMAT
    folds: int = 0
    notes: tuple[StoredText, ...] = ()
    """Their advice is data, which the entry point that shows them spells."""
    tasks: dict[str, TaskRecord] = {}

    @property
    def counts_sites(self) -> bool:
        """Whether pooled figures limit the weight of a task. A fit of an earlier release keeps those that it had."""
        return self.format >= FIRST_FORMAT_WITH_LIMITED_WEIGHTS


def digest_model(model: Model) -> str:
    """Return a hash of a model's parameters and scale."""
    numbers = np.concatenate([model.models.ravel(), model.mean, model.deviation, [model.facts.level, model.facts.unit]])
    return hashlib.sha256(numbers.astype(np.float64).tobytes()).hexdigest()[:16]


def write_fit_record(folder: Path, rank: int, record: FitRecord) -> None:
    """Write the record of the process whose first rank is ``rank``; raise ResultsError if that fails."""
    with writing(folder), replacing(folder / f"fit-{rank:04d}.json") as file:
        file.write(msgspec.json.encode(record))


def read_fit_record(
    folder: Path, models: Mapping[str, Model], labels: Sequence[str] = (), files: ChosenFiles | None = None
) -> FitRecord:
    """Return what the files of a folder say about these models; a damaged file is left out with a note.

    A fit that has just written the folder gives the ``labels`` of all its tasks, whose entries need no models.
    The ``files`` of the folder are chosen unless they are given.
    """
    folds = 0
    format_number = FORMAT
    notes = list[StoredText]()
    tasks = dict[str, TaskRecord]()
    files = files or choose_files(folder)
    for path in files.fit_records:
        try:
            record = msgspec.json.decode(read_regular(path, _LARGEST), type=FitRecord)
        except (OSError, ValueError, msgspec.DecodeError):
            notes.append(f"{path} is damaged, so its cross-validated errors and calibration rows are left out.")
            continue
        checked(record.format, path)
        named = ((name, task) for name, task in record.tasks.items() if name in models)
        matching = ((name, task) for name, task in named if task.model == digest_model(models[name]))
        if current := record.tasks if labels else dict(matching):
            tasks |= current
            notes += record.notes
            folds = record.folds
            format_number = record.format
    described = [model.facts for model in models.values() if model.population]
    if not tasks and any(facts.has_gaps and not facts.has_complete_rows for facts in described):
        notes.append("The effects rest on filled gaps, which can bias them. 'dmtl fit' takes them from complete rows.")
    if described and files.has_lost_rank:
        from dmtl.results._sites import site_warnings  # It loads the planner, which a prediction does not need.

        notes += [sentence[0].upper() + sentence[1:] for sentence in site_warnings(folder)]
    is_part = any(model.facts.ranks > max(len(models), len(tasks)) for model in models.values())
    if is_part and (absent := find_absent_ranks(folder)):
        notes.append(
            f"{describe_absent_ranks(absent).capitalize()}, so their own models and errors are left out. To include "
            f"them, {COPY_ADVICE}."
        )
    ordered = {name: tasks[name] for name in labels or models if name in tasks}
    return FitRecord(format_number, folds, tuple(dict.fromkeys(notes)), ordered)


def restore_stored_effects(summary: FitSummary, record: FitRecord, informed: str) -> FitSummary:
    """Return the summary that release 0.5.0 gave for a table with gaps, and any other as it is.

    That release kept the effects of the complete rows in the record, and the population's with the ``informed`` task.
    """
    stored = record.tasks[informed].population if informed in record.tasks else None
    if not stored:
        return summary
    tasks = []
    for task in summary.tasks:
        own = (task.name in record.tasks and record.tasks[task.name].complete) or TaskSummary(task.name)
        tasks.append(msgspec.structs.replace(task, weight=own.weight, level=own.level, effects=own.effects))
    return msgspec.structs.replace(stored, tasks=tuple(tasks))


def limit_weights(tasks: Sequence[TaskRecord]) -> list[TaskRecord]:
    """Return the tasks with weights of which none decides a pooled error.

    The limit is a multiple of the upper quartile, which a fifth of the tasks cannot raise beyond the honest weights.
    """
    quartile = float(np.quantile([task.weight for task in tasks], 0.75, method="lower"))
    limit = quartile * max(_MOST_QUARTILES, _MOST_SHARE * len(tasks))
    return [msgspec.structs.replace(task, weight=min(task.weight, limit)) for task in tasks]


def pool_class_scores(tasks: Sequence[TaskRecord]) -> ClassScores | None:
    """Return the scores of all rows of these tasks, with the mean of their AUCs; None unless they have classes."""
    parts = [(task.classes, task.weight) for task in tasks if task.classes]
    if not parts:
        return None
    log_loss = sum(scores.log_loss * weight for scores, weight in parts) / sum(weight for _, weight in parts)
    areas = [(scores.auc, weight) for scores, weight in parts if scores.auc is not None]
    auc = sum(area * weight for area, weight in areas) / sum(weight for _, weight in areas) if areas else None
    calibration = pool_calibration([scores.calibration for scores, _ in parts])
    return ClassScores(sum(scores.rows for scores, _ in parts), log_loss, auc, calibration)


def pool_scores(tasks: Sequence[TaskRecord]) -> tuple[Score, ...]:
    """Return the errors over all rows of these tasks, which have the same metrics and some weight."""
    weights = [task.weight for task in tasks]

    def pool(metric: str, values: Sequence[float | None]) -> float:
        numbers = np.array(values, np.float64)
        if metric == "RMSE":
            return sqrt(np.average(numbers**2, weights=weights))
        return float(np.average(numbers, weights=weights))

    pooled = []
    for scores in zip(*(task.scores for task in tasks), strict=False):
        metric = scores[0].metric
        baselines = [score.alone for score in scores], [score.pooled for score in scores]
        alone, together = (None if None in values else pool(metric, values) for values in baselines)
        pooled.append(Score(metric, pool(metric, [score.model for score in scores]), alone, together))
    return tuple(pooled)
