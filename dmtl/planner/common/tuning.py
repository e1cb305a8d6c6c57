"""The hyperparameters that ``--tune`` searches, and the candidate values of each.

A path is the list of one hyperparameter's candidate values, in the order in which they are tried. A strength is the
coefficient of a penalty that couples tasks, and the ridge is the task's setting ``l2``.

Ranks compare two values by bounded votes on their validation losses; see ``wrappers.voted``. The search goes from
strong to weak penalties, and the first value within 2 % of the best wins. A setting that changes the number of
parameters cannot be tuned. Values are numbers, except in ``relations=graph:learned`` of 'dmtrl' and 'mocha'.

Penalties and 'laplacian' use five-fold cross-validation on linear tasks. Each trial starts from the previous one of its
fold, and may use a faster solver of the same problem. Other methods take folds only with ``--tune-folds``. Otherwise
they, and runs with ``--held-out`` or few ``--rounds``, judge a coarser grid on one split, by default a quarter of the
training rows. With few rows, one split can choose much worse than the default.

``--rounds`` is the length of each trial and of the final run, and a stated ``--stop`` ends each of them. ``KEY@N``
tries N values around the setting's own, and takes the nearest within 1 % of the best. ``KEY@N+`` has a further
value at each end, which counts only if that end wins. A step size that follows from the curvature is 100%, and a
schedule such as ``<=0.1/sqrt(t)`` keeps its form.

Runs with Byzantine ranks or a screen always have one split. Their trials take 200 rounds by default, and
ranks may choose differently. Methods with exact sums refuse ``--tune`` with Byzantine ranks. A screened penalty keeps
its defence, and warns that it is not tuned.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl.algorithms import wrappers
from dmtl.core._component import Component
from dmtl.core.errors import ConfigError, DmtlError, make_unknown_name_error
from dmtl.core.lazy import is_instance_of
from dmtl.core.schedules import is_limit
from dmtl.core.strengths import Scaled, is_relative
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Method
from dmtl.settings.specs import convert_setting

if TYPE_CHECKING:
    from dmtl.algorithms.wrappers.voted import Voted

AUTO = "auto"
DEFAULT_HELD_OUT = 0.25
"""The fraction of training groups used for validation, if the user holds out none."""
STRENGTH_FACTORS = (10.0, 3.0, 1.0, 0.3, 0.1, 0.03, 0.01)
"""Strengths relative to the default. The strongest comes first, because weak ones then converge in few rounds."""
RIDGE_FACTORS = (100.0, 10.0, 1.0, 0.1)
"""Values of l2 relative to the default."""
STRONGER_FACTORS = {"strength": (100.0, 30.0), "l2": (1e5, 1e4, 1e3)}
WEAKER_FACTORS = {"strength": (0.003, 0.001), "l2": (0.01, 0.001)}
"""The extensions of the grids of strength and l2, which are tried while the best value is at an end."""


class _FineGrid(NamedTuple):
    """A grid of factors ``base ** power`` for cross-validation, with the powers from ``strongest`` to ``weakest``.

    Only every second factor is tried, beginning with the powers from ``start`` to ``end``.
    """

    base: float
    strongest: int
    start: int
    end: int
    weakest: int

    @property
    def factors(self) -> list[float]:
        """The factors from the strongest to the weakest, rounded to three digits."""
        return [float(f"{self.base**power:.3g}") for power in range(self.strongest, self.weakest - 1, -1)]

    def make_path(self, labels: tuple[str, ...]) -> wrappers.Path:
        """Return the search path over this grid, which has the factor 1 while earlier settings are tuned."""
        return wrappers.Path(labels, self.strongest, self.strongest - self.start, self.end - self.weakest, stride=2)


_FINE_NORMS = _FineGrid(2**0.5, 12, 6, 0, -20)
_FINE_SQUARES = _FineGrid(2.0, 10, 2, -2, -12)
"""Models respond to the strength of a squared norm about half as much as to that of a norm."""
_FINE_RIDGES = _FineGrid(10**0.5, 10, 2, 0, -6)
_RELATIONS = "relations"
_RIDGE = "l2"
_STRENGTH = "strength"
_STEP_SIZE = "step_size"
_DECADES = {_STRENGTH: (2, 2), _RIDGE: (3, 1)}
"""The powers of ten above and below a setting's value that ``KEY@N`` spans. Other settings have one of each."""
_LIMIT_DECADES = 1.5, 0.5
"""Those of an upper limit on the step size. A limit cannot make a method diverge, so most of its grid lies above."""
_MIN_EXTENSION = 0.5
"""The least distance, in powers of ten, from the end of a grid to the value that extends it."""
_SCHEDULE = re.compile(r"(<=)?([\d.]+(?:e[-+]?\d+)?)([/*].*)?")
"""The parts of a step size as text: the sign of a limit, the first value, and the decay."""
_SMOOTH_LOSSES = (
    "dmtl.tasks.least_squares:LeastSquares",
    "dmtl.tasks.logistic:Logistic",
    "dmtl.tasks.softmax:Softmax",
    "dmtl.tasks._poisson:Poisson",
)
"""The losses whose tasks can lengthen the step that each rank derives from its own curvature."""
_DEFAULT_COUNT = 5
"""The number of values of a setting that has no grid of its own."""

_Change = Callable[[Method, TaskSettings], tuple[Method, TaskSettings]]


class Candidates(NamedTuple):
    """The search path of each hyperparameter, and the functions that apply its values to the method and the task."""

    paths: tuple[wrappers.Path, ...]
    changes: tuple[tuple[_Change, ...], ...]
    """For each path and each of its values, a function that returns the method and the task with that value."""

    def apply_values(self, indices: Sequence[int], method: Method, task: TaskSettings) -> tuple[Method, TaskSettings]:
        """Return the method and the task with the values at these indices."""
        for path, index in zip(self.changes, indices, strict=True):
            method, task = path[index](method, task)
        return method, task

    @property
    def has_step_sizes(self) -> bool:
        """Whether step sizes are among the values."""
        return any(path.labels[0].startswith(f"{_STEP_SIZE}=") for path in self.paths)

    def find_step_factor(self, indices: Sequence[int]) -> float:
        """Return the factor on the default step size at these indices. Only the ranks together know that default."""
        for path, index in zip(self.paths, indices, strict=True):
            if match := re.fullmatch(f"{_STEP_SIZE}=(.*)%", path.labels[index]):
                return float(match[1]) / 100
        return 1.0


def parse_candidates(
    text: str, method: Method, task: TaskSettings, has_open_ends: bool = False, is_fine: bool = False
) -> Candidates:
    """Parse ``--tune``: ``auto``, ``KEY``, ``KEY@N``, ``KEY@N+`` or ``KEY=V1:V2``, or several joined by commas.

    ``auto`` tunes the strength of the method's penalties, if it has any, and then the task's ridge. With
    ``has_open_ends`` these two grids are extended while the best value is at an end. A grid that the user gives is
    never extended. ``is_fine`` asks for the grids of cross-validation, which can tell closer values apart.
    """
    parts = [part.strip() for part in text.split(",")]
    named_keys = {re.split("[=@]", part)[0] for part in parts}
    automatic_keys = [key for key in list_automatic_settings(method, task) if key not in (_STEP_SIZE, *named_keys)]
    names = [name for part in parts for name in (automatic_keys if part == AUTO else [part])]
    if not names:
        raise ConfigError(
            "--tune: neither the method has a strength nor the task an l2 that is a number. Leave it out, or name "
            "a setting: KEY=V1:V2."
        )
    parsed_paths = [_parse_path(name, method, task, has_open_ends, is_fine) for name in names]
    return Candidates(tuple(path for path, _ in parsed_paths), tuple(changes for _, changes in parsed_paths))


def list_automatic_settings(method: Method, task: TaskSettings) -> list[str]:
    """Return the settings that a study tunes without being told. ``auto`` in a single run leaves out the step size."""
    has_schedule = _has_field(method, _STEP_SIZE) and isinstance(method.step_size, float | str)
    has_step_size = has_schedule or _has_common_step(method) or has_rankwise_step(method, task)
    presence = {_STEP_SIZE: has_step_size, _STRENGTH: bool(_get_strengths(method)), _RIDGE: _has_ridge(task)}
    return [key for key, is_present in presence.items() if is_present]


def has_rankwise_step(method: Method, task: TaskSettings) -> bool:
    """Return whether the method derives its step size from the curvature of a linear task while it runs."""
    is_open = _has_field(method, _STEP_SIZE) and method.step_size is None and not _has_common_step(method)
    return is_open and any(is_instance_of(task, loss) for loss in _SMOOTH_LOSSES)


def _has_common_step(method: Method) -> bool:
    """Return whether the ranks agree on the method's step size before round 0."""
    return getattr(method, "common_step", False) is True and _has_field(method, _STEP_SIZE) and method.step_size is None


def has_tunable_setting(key: str, method: Method, task: TaskSettings) -> bool:
    """Return whether the method or the task has what ``--tune KEY`` would tune."""
    if key in (AUTO, _STRENGTH) and _get_strengths(method):
        return True
    return _has_ridge(task) if key == AUTO else _has_field(method, key) or _has_field(task, key)


def add_warm_sweep(method: Voted, text: str, task: Task) -> Voted:
    """Return a method that sweeps the grids with warm starts if its solver allows that, or else ``method``.

    The sweep needs a single split and the default grids. Values that the user gives may be far apart or change the
    solver, so each of them is trained until convergence.
    """
    can_warm_start = not method.rounds and method.inner._count_trial_rounds(task, True) > 0
    if (
        method.folds > 1
        or not can_warm_start
        or "=" in text
        or "@" in text
        or method.is_cold
        or method.length
        or method.trial
        or method.shape[1] < 2
        or not method.reach.diameter
    ):
        return method
    from dmtl.algorithms.wrappers.swept import Swept  # Every plan loads this module, and few tune.

    return Swept(**{field.name: getattr(method, field.name) for field in fields(method)})


def _parse_path(
    text: str, method: Method, task: TaskSettings, has_open_ends: bool, is_fine: bool
) -> tuple[wrappers.Path, tuple[Any, ...]]:
    """Return the search path of one hyperparameter, and a function for each value that applies it."""
    key, has_values, values = text.partition("=")
    if not has_values and key not in (_RIDGE, _RELATIONS) and not (key == _STRENGTH and _get_strengths(method)):
        return _spread_values(text, method, task)
    stronger_factors, weaker_factors = (
        ends.get(key, ()) if has_open_ends and not has_values else () for ends in (STRONGER_FACTORS, WEAKER_FACTORS)
    )
    if not has_values and key == _STRENGTH and _get_strengths(method):
        fine_grid = _FINE_NORMS if is_relative(method) or isinstance(method, Scaled) else _FINE_SQUARES
        factors = fine_grid.factors if is_fine else [*stronger_factors, *STRENGTH_FACTORS, *weaker_factors]
        changes = tuple(lambda m, t, by=factor: (_scale_strengths(m, by), t) for factor in factors)
        labels = tuple(_describe_strengths(_scale_strengths(method, factor)) for factor in factors)
        if is_fine:
            return fine_grid.make_path(labels), changes
        return wrappers.Path(
            labels, factors.index(1.0), len(stronger_factors), len(weaker_factors), close=True
        ), changes
    owner = _find_owner(key, method, task)
    if key == _RELATIONS and not has_values:
        raise ConfigError("--tune relations: which values? Write --tune relations=graph:learned,strength.")
    if has_values:
        grid = [value if key == _RELATIONS else _parse_number(owner, key, value) for value in values.split(":")]
    else:
        default_ridge = getattr(task, _RIDGE) if _has_ridge(task) else 0.0
        grid = [
            factor * (default_ridge or 1e-3)
            for factor in (_FINE_RIDGES.factors if is_fine else (*stronger_factors, *RIDGE_FACTORS, *weaker_factors))
        ]
    for value in grid:
        replace(owner, **{key: value})  # This raises an error for a value that is not allowed.
    if owner is method:
        changes = tuple(lambda m, t, v=value: (replace(m, **{key: v}), t) for value in grid)
    else:
        changes = tuple(lambda m, t, v=value: (m, replace(t, **{key: v})) for value in grid)
    labels = tuple(_describe_value(key, value) for value in grid)
    if is_fine and not has_values:
        return _FINE_RIDGES.make_path(labels)._replace(fades=True), changes
    middle_index = len(stronger_factors) + (len(grid) - len(stronger_factors) - len(weaker_factors)) // 2
    may_resize = key == _RELATIONS or isinstance(grid[0], int)  # Such values may change the size of messages.
    return wrappers.Path(labels, middle_index, len(stronger_factors), len(weaker_factors), counts=may_resize), changes


def _spread_values(text: str, method: Method, task: TaskSettings) -> tuple[wrappers.Path, tuple[Any, ...]]:
    """Return the path and the changes of ``KEY@N``: N values at equal ratios, one of which is the setting's own.

    ``KEY@N+`` has one more beyond each end. Values that the method or the task refuses are left out.
    """
    key, _, count_text = text.removesuffix("+").partition("@")
    count = int(count_text) if re.fullmatch("[0-9]{1,2}", count_text) else _DEFAULT_COUNT
    if count < 2 or ("@" in text and count_text != str(count)):
        raise ConfigError(f"--tune {text}: the number of values must be from 2 to 99, as in {key}@5.")
    has_limit = key == _STEP_SIZE and is_limit(getattr(method, key, ""))
    above, below = _LIMIT_DECADES if has_limit else _DECADES.get(key, (1, 1))
    spacing = (above + below) / (count - 1)
    grid = [spacing * (round(above / spacing) - index) for index in range(count)]
    extension = max(spacing, _MIN_EXTENSION)
    powers = [grid[0] + extension, *grid, grid[-1] - extension] if text.endswith("+") else grid
    candidates = {
        power: candidate
        for power in powers
        if (candidate := _scale_setting(key, float(f"{10**power:.3g}"), method, task))
    }
    labels, changes = zip(*candidates.values(), strict=True)
    before = sum(power > grid[0] for power in candidates)
    after = sum(power < grid[-1] for power in candidates)
    return wrappers.Path(labels, [*candidates].index(0), before, after, prefers_first=True), changes


def _scale_setting(key: str, factor: float, method: Method, task: TaskSettings) -> tuple[str, _Change] | None:
    """Return the label and the change of a setting's value times ``factor``, or None if that is not allowed."""
    if key == _STRENGTH and _get_strengths(method):
        return _describe_strengths(_scale_strengths(method, factor)), lambda m, t: (_scale_strengths(m, factor), t)
    if key == _STEP_SIZE and (_has_common_step(method) or has_rankwise_step(method, task)):
        return f"{key}={100 * factor:g}%", lambda m, t: (m, t)  # See ``find_step_factor``.
    owner = _find_owner(key, method, task)
    value = getattr(owner, key)
    if key == _RIDGE and _has_ridge(task):
        value = float(value or 1e-3)
    if key == _STEP_SIZE and isinstance(value, str) and (parts := _SCHEDULE.fullmatch(value.replace(" ", ""))):
        value = f"{parts[1] or ''}{float(parts[2]) * factor:.3g}{parts[3] or ''}"
    elif isinstance(value, float) and value:
        value = float(f"{value * factor:.3g}")
    else:
        raise ConfigError(f"--tune {key}: which values? Write --tune {key}=0.01:0.1:1.")
    try:
        replace(owner, **{key: value})
    except (DmtlError, ValueError):
        if factor == 1:
            raise
        return None
    if owner is method:
        return _describe_value(key, value), lambda m, t: (replace(m, **{key: value}), t)
    return _describe_value(key, value), lambda m, t: (m, replace(t, **{key: value}))


def _find_owner(key: str, method: Method, task: TaskSettings) -> Any:
    """Return the method if it has a setting, or else the task. Raises ConfigError if neither has it."""
    for owner in (method, task):
        if _has_field(owner, key):
            return owner
    names = [field.name for field in (*_get_fields(method), *_get_fields(task))]
    raise make_unknown_name_error("setting for --tune", key, names)


def _has_ridge(task: TaskSettings) -> bool:
    """Return whether the task has a numeric ridge, and not one that it chooses itself."""
    return not isinstance(getattr(task, _RIDGE, ""), str)


def _describe_value(key: str, value: float | str) -> str:
    return f"{key}={value}" if isinstance(value, str) else f"{key}={value:g}"


def _describe_strengths(component: Any) -> str:
    """Return the strengths of a method or of its penalty as they are written on the command line."""
    return ",".join(
        _describe_strengths(value) if isinstance(value, Component) else _describe_value(name, value)
        for name, value in _get_strengths(component).items()
    )


def _parse_number(owner: Any, key: str, text: str) -> Any:
    """Return a number or a percentage in the type of the setting."""
    if isinstance(getattr(owner, key), bool):
        raise ConfigError(f"--tune {key}: it is a switch, and only numbers are tuned. Compare two runs instead.")
    try:
        float(text.removesuffix("%"))
    except ValueError:
        raise ConfigError(f"--tune {key}: {text!r} is no number. Write --tune {key}=0.01:0.1:1.") from None
    return convert_setting(type(owner), key, text if text.endswith("%") else float(text), f"--tune has {key}={text}")


def _get_fields(component: Any) -> Sequence[Any]:
    return fields(component) if is_dataclass(component) else ()


def _has_field(component: Any, key: str) -> bool:
    return any(field.name == key for field in _get_fields(component))


def _get_strengths(component: Any) -> Mapping[str, Any]:
    """Return the settings of a method or a penalty that are strengths and not None, by name."""
    names = getattr(component, "strengths", ("strength",))
    return {name: getattr(component, name) for name in names if getattr(component, name, None) is not None}


def _scale_strengths(component: Any, factor: float) -> Any:
    """Return a method or a penalty with all strengths times ``factor``, or unchanged if it refuses these values.

    A bound on a norm is divided by the square root of the factor instead.
    """
    changes = dict[str, Any]()
    bounds = getattr(component, "norms", ())
    for name, value in _get_strengths(component).items():
        multiplier = factor**-0.5 if name in bounds else factor
        if isinstance(value, Component):
            changes[name] = _scale_strengths(value, factor)
        elif isinstance(value, str):
            changes[name] = f"{float(value.rstrip('% ')) * multiplier:g}%"
        else:
            changes[name] = value * multiplier
    try:
        return replace(component, **changes)
    except DmtlError:
        return component  # The method does not allow the scaled value.
