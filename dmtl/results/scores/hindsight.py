"""Finds the best fixed models for a stream in hindsight, against which the regret of a run is measured.

The rows of the stream are not in the files of a run. They are rebuilt from config.toml.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple

import numpy as np
from numpy.linalg import LinAlgError

from dmtl.core._newton import Function, minimise_by_newton
from dmtl.core.errors import DmtlError
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import is_sparse
from dmtl.formats.migration import migrate_settings
from dmtl.inputs.places import guard_imports
from dmtl.results.scores.limits import limit_resources
from dmtl.results.scores.reader import RankRun, Run
from dmtl.settings.config import parse_config
from dmtl.tasks.hinge import HingeTask
from dmtl.tasks.least_squares import LeastSquaresTask
from dmtl.tasks.linear import compute_top_eigenvalue
from dmtl.tasks.logistic import LogisticTask
from dmtl.tasks.rows import Part
from dmtl.tasks.softmax import SoftmaxTask

LINEAR_LOSS_NAMES = "hinge, least-squares, logistic and softmax"
Linear = HingeTask | LeastSquaresTask | LogisticTask | SoftmaxTask

RIDGE = 1e-6
"""The weight of |w|^2 / 2, which keeps the minimiser finite on separable classes."""
SMOOTHINGS = (1.0, 0.1, 0.01, 0.001)
"""The decreasing widths over which the kink of the hinge loss is smoothed. Each solution warm-starts the next."""
FIRST_THINNED_FORMAT = 22
"""The streams of earlier formats took all rows of their groups."""
MAX_MULTIPLICATIONS = 2e9
"""With more multiplications than this in one Newton step, a report would take minutes."""


MAX_BYTES = 2**31
MAX_SECONDS = 30.0
"""The limits on memory and time for rebuilding the data, since the settings may be somebody else's."""


class Hindsight(NamedTuple):
    """The summed losses of the best fixed models over the rows of all honest ranks."""

    common: float | None
    """The loss of one model for all ranks, or None if the models of the ranks differ in length."""
    local: float | None
    """The loss with a separate model for each rank."""
    unknown: str
    """The reason why both losses are unknown, or an empty string if they are known."""


def compute_hindsight_losses(run: Run, rows: dict[int, int]) -> Hindsight:
    """Return the losses of the best fixed models on the first ``rows[rank]`` rows of each rank.

    If the data cannot be rebuilt or are too large, the result holds only the reason.
    """
    if not run.config:
        return _make_unknown_hindsight("config.toml is missing or incomplete")
    try:
        with guard_imports(refuse_code), limit_resources(MAX_BYTES, MAX_SECONDS):
            tasks = _rebuild_tasks(run, rows)
        multiplications = sum(float(task.parts.train.x.size) * task.parts.train.x.shape[1] for task in tasks)
        if multiplications > MAX_MULTIPLICATIONS:
            return _make_unknown_hindsight(
                f"a Newton step would take {multiplications:.0e} multiplications, too many for a report"
            )
        local_loss = sum(compute_minimum_loss(task) for task in tasks)
        has_one_model_shape = len({(type(task), task.dim) for task in tasks}) == 1
        return Hindsight(compute_minimum_loss(pool_tasks(tasks)) if has_one_model_shape else None, local_loss, "")
    except NotImplementedError as error:
        return _make_unknown_hindsight(str(error))
    except MemoryError:
        return _make_unknown_hindsight("the data need too much memory for a report")
    except (DmtlError, OSError, LinAlgError, ArithmeticError, LookupError, TypeError, ValueError) as error:
        return _make_unknown_hindsight(f"the data cannot be made again: {error}")


def _make_unknown_hindsight(reason: str) -> Hindsight:
    return Hindsight(None, None, reason.strip().rstrip("."))


def _rebuild_tasks(run: Run, rows: dict[int, int]) -> list[Linear]:
    """Return each rank's task without its ridge penalty, on the rows that the rank has drawn from its stream."""
    from dmtl.planner.checked_run import get_datasets
    from dmtl.planner.plan import plan as make_plan
    from dmtl.results.earlier.digests import has_same_data

    plan = make_plan(parse_config({**migrate_settings(run.config), "force": True}), run.size)
    digests = {str(rank.start.get("identity")) for rank in run.ranks if rank.start.get("identity")}
    if not all(has_same_data(plan, digest, run.folder) for digest in digests):
        raise ValueError("they differ from those of the run")
    planned_task: Any = plan.task
    names = {field.name for field in fields(planned_task)}
    settings = replace(planned_task, **{name: 0 for name in ("l2", "batch") if name in names})
    has_whole_groups = all(rank.start.get("format", 0) < FIRST_THINNED_FORMAT for rank in run.ranks)
    tasks = []
    for rank, count in rows.items():
        task = settings.build(get_datasets(plan).prepare_dataset(rank, has_whole_groups=has_whole_groups))
        if is_sparse(plan.pool.x):
            raise NotImplementedError("the best fixed model is not known for sparse data")
        if not isinstance(task, Linear):
            name = run.config["task"]["name"]
            raise NotImplementedError(
                f"the best fixed model is known for {LINEAR_LOSS_NAMES} only, and the task is '{name}'"
            )
        if count > task.training_rows:
            raise ValueError(f"the file of rank {rank} counts {count} rows, and its data have {task.training_rows}")
        tasks.append(_to_double_precision(task.window(0, count)))
    return tasks


def refuse_code(location: str) -> None:
    """Raise NotImplementedError in place of running the code that a stored setting names."""
    raise NotImplementedError(f"its settings need the code {location}, and a report runs no code")


def _to_double_precision(task: Linear) -> Linear:
    x, y = (part.astype(np.float64, copy=False) for part in task.parts.train)
    return replace(task, parts=task.parts._replace(train=Part(x, y)))


def pool_tasks(tasks: Sequence[Linear]) -> Linear:
    """Return one task with the training rows of all ``tasks``."""
    first_task = tasks[0]
    train = Part(*(np.concatenate(parts) for parts in zip(*(task.parts.train for task in tasks), strict=True)))
    return replace(first_task, parts=first_task.parts._replace(train=train, half=None))


def compute_minimum_loss(task: Linear) -> float:
    """Return the minimum of the sum of losses over the training rows; exact for least squares.

    For other tasks it is the loss at the minimiser with ``RIDGE``, and for the hinge loss with a smoothed kink, which
    costs at most 0.0007 per row. Both make the minimum a little too high, and so the regret a little too low.
    """
    x, y = task.parts.train
    start = np.zeros(task.dim)
    if isinstance(task, LeastSquaresTask):
        candidates = [np.linalg.lstsq(x, y)[0]]
    elif isinstance(task, HingeTask):
        candidates = _find_hinge_minimisers(x, y)
    else:
        smoothness = compute_top_eigenvalue(x) / (4 if isinstance(task, LogisticTask) else 2)
        candidates = [start, replace(task, smoothness=smoothness).prox(start, RIDGE)]
    return min(task.surprise(w)[0] for w in candidates) * task.training_rows


def _find_hinge_minimisers(x: Mat, y: Vec) -> list[Vec]:
    """Return minimisers (d,) of the mean hinge loss, smoothed less and less."""
    w: Vec = np.zeros(x.shape[1])
    minimisers: list[Vec] = []
    for tau in SMOOTHINGS:
        w = minimise_by_newton(_make_smooth_hinge(x, y, tau), w)
        minimisers.append(w)
    return minimisers


def _make_smooth_hinge(x: Mat, y: Vec, tau: float) -> Function:
    """Return the smoothed hinge loss mean(tau log(1 + exp((1 - y x'w) / tau))) + RIDGE / 2 |w|^2.

    Without the ridge term it is at most tau log 2 above the hinge loss.
    """
    count = len(y)
    ridge = RIDGE * np.eye(x.shape[1])

    def compute_scaled_slack(w: Vec) -> Vec:
        loss: Vec = (1 - y * (x @ w)) / tau
        return loss

    def sigmoid(w: Vec) -> Vec:
        value: Vec = 0.5 * (1 + np.tanh(compute_scaled_slack(w) / 2))
        return value

    def value(w: Vec) -> float:
        return float(np.mean(tau * np.logaddexp(0, compute_scaled_slack(w)))) + RIDGE / 2 * float(w @ w)

    def gradient(w: Vec) -> Vec:
        slope: Vec = RIDGE * w - x.T @ (y * sigmoid(w)) / count
        return slope

    def solve(w: Vec, g: Vec) -> Vec:
        p = sigmoid(w)
        return np.linalg.solve((x.T * (p * (1 - p) / (tau * count))) @ x + ridge, g)

    return Function(value, gradient, solve, compute_top_eigenvalue(x) / (4 * tau) + RIDGE)


def count_stream_rows(ranks: Sequence[RankRun]) -> dict[int, int]:
    """Return the number of rows that each rank has drawn from its stream; ranks that have drawn none are left out."""
    counts = {rank.rank: rank.get_last("online_rows") for rank in ranks}
    return {rank: int(count) for rank, count in counts.items() if count is not None and 1 <= count < 2**53}
