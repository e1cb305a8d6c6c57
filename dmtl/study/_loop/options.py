"""The division of a study's options between the user's loop, ``dmtl.join`` and the study itself."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from math import inf
from numbers import Real
from typing import Any

from dmtl.core.errors import ConfigError, make_unknown_name_error
from dmtl.peer.join import SETTINGS_OF_THE_LOOP
from dmtl.settings.config import Config
from dmtl.settings.shorthands import SHORTHANDS
from dmtl.study._loop.definition import StudiedLoop
from dmtl.study.grid import Study

_STUDY_OPTIONS = ("algorithm", "attack", "config", "assignments", "over", "seeds")
_REFUSED_SETTINGS = {*SETTINGS_OF_THE_LOOP, *SHORTHANDS, "private"}.difference(_STUDY_OPTIONS)
"""The loop decides these. ``private`` is an argument of ``join``, and there names layers of the user's model."""


def attach_loop(study: Study, loop: StudiedLoop, given_values: Mapping[str, Mapping[str, Any]]) -> Study:
    """Return the study of a loop, or raise ConfigError if a setting would reach nobody or an argument has no value.

    ``given_values`` has the Python objects for some parameters by their labels. Other parameters get texts.
    """
    options = {entry.key: entry.value for entry in study.fixed if not entry.is_assignment}
    entries = [entry for entry in study.fixed if entry.key not in ("script", "seconds")]
    fixed_names = [entry.key.partition(".")[0] for entry in entries]
    for name in (*fixed_names, *(name for name in study.over if name not in loop.own_names)):
        _check_setting(name, loop)
    values = {}
    for name in loop.parameters:
        if name in study.over:
            values[name] = {label: given_values.get(name, {}).get(label, label) for label in study.over[name]}
        elif name in given_values:
            values[name] = dict(given_values[name])
        elif name in options and name not in loop.own_names:
            values[name] = {str(options[name]): options[name]}
    _check_arguments(loop, {*values, "seed"})
    seconds = _read_time_limit(options.get("seconds", 0), loop, "seconds" in study.over)
    return study._replace(fixed=entries, loop=loop._replace(values=values, seconds=seconds))


def _check_setting(name: str, loop: StudiedLoop) -> None:
    """Raise ConfigError unless ``join`` or the study can use a setting that the loop does not take."""
    remedy = "give the function a parameter of its name" if loop.function else "write it as {NAME} into the script"
    if name in _REFUSED_SETTINGS:
        raise ConfigError(f"{name} is up to your own loop. Leave it out, or to vary it, {remedy}.")
    allowed_names = {*Config.__struct_fields__, *_STUDY_OPTIONS} - _REFUSED_SETTINGS
    if name not in allowed_names:
        advice = f" To vary a setting of your loop, {remedy}."
        raise make_unknown_name_error("setting", name, allowed_names | {*loop.own_names}, advice)


def _check_arguments(loop: StudiedLoop, filled_names: set[str]) -> None:
    """Raise ConfigError if the loop awaits a value that the study does not have."""
    if loop.function:
        try:
            inspect.signature(loop.function).bind(**dict.fromkeys(filled_names & {*loop.parameters}))
        except TypeError as error:
            raise ConfigError(f"{loop.text} is {error}. Give it in over, or as a keyword of run_study.") from None
    elif name := next((name for name in loop.parameters if name not in filled_names), ""):
        raise ConfigError(f"the script awaits {{{name}}}. Add --over {name}=A,B, or write the value in its place.")


def _read_time_limit(seconds: Any, loop: StudiedLoop, is_varied: bool) -> float:
    if is_varied and "seconds" not in loop.own_names:
        raise ConfigError("seconds is the time limit of each run of a loop, and cannot vary. Give --seconds.")
    if not (isinstance(seconds, Real) and 0 <= float(seconds) < inf):
        raise ConfigError(f"seconds is {seconds!r}. Give the time limit of each run as a number, or 0 for none.")
    if seconds and loop.function:
        raise ConfigError("seconds cannot stop a function. Leave it out, or give train a script.")
    return float(seconds)
