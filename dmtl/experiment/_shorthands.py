"""Expand the options that are shorthands for a setting: synonyms, the columns of a table, and a method's steps.

A shorthand that disagrees with the value in ``--algorithm`` or ``--data`` is refused. If an option is repeated, also
under another name such as ``--lr``, the last value counts, but ``--drop`` and ``--categories`` add their columns.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from dmtl._inputs.advice import join_names
from dmtl._inputs.text import parse_names
from dmtl.core.errors import ConfigError
from dmtl.experiment.options import SYNONYMS

__all__ = ["SHORTHANDS", "expand_shorthands", "replace_option_synonyms", "split_columns"]

_COLUMN_OPTIONS = {
    "target": "target",
    "task_column": "task",
    "drop": "drop",
    "categories": "text",
    "exposure": "exposure",
    "trials": "trials",
    "row_weights": "row_weights",
}
"""For each option that names columns, the corresponding setting of the data source ``file``."""
_SETTING_BY_OPTION = {**_COLUMN_OPTIONS, "local_steps": "steps"}
_METHODS_WITH_OTHER_STEPS = ("dinuzzo", "frank-wolfe")
"""The methods whose setting ``steps`` does not mean the number of local steps."""
_LIST_OPTIONS = ("drop", "categories")
"""The options that add columns to a list."""
SHORTHANDS = (*_COLUMN_OPTIONS, "step_size", "lr_decay", "local_steps")
"""The command-line parameters that are not settings themselves, and only change the setting of a component."""


def replace_option_synonyms(arguments: Sequence[str], valid_options: Collection[str]) -> list[str]:
    """Return a command's arguments with each synonym replaced by the option in ``valid_options`` that it stands for.

    ``--task`` becomes ``--task-column`` if its value cannot name a loss, or if both ``--target`` and ``--loss`` are
    given.
    """
    new_arguments = list(arguments)
    flags = [argument.partition("=")[0] for argument in arguments]
    for index, argument in enumerate(arguments):
        flag, equals, value = argument.partition("=")
        if flag == "--":
            break
        option = flag.replace("_", "-")
        option = SYNONYMS.get(option, option)
        if flag not in valid_options and option in valid_options:
            new_arguments[index] = f"{option}{equals}{value}"
        elif flag == "--task" and "--task-column" in valid_options:
            value = value if equals else "".join(arguments[index + 1 : index + 2])
            if {"--target", "--loss"} <= {*flags} or not _can_be_loss_name(value):
                new_arguments[index] = argument.replace(flag, "--task-column", 1)
    return new_arguments


def _can_be_loss_name(text: str) -> bool:
    """Return whether a value of ``--task`` is the name of a loss, has a colon as a spec does, or is empty."""
    from dmtl.experiment.registry import (  # The help of a command does not need the components.
        BUILTIN,
        list_component_names,
    )

    return not text or ":" in text or text in BUILTIN["task"] or text in list_component_names("task")


def split_columns(values: Iterable[str]) -> list[str]:
    """Return the column names in the values of a repeated option, each of which is a list such as a+b or a,b."""
    names = [name for value in values for name in parse_names(re.sub(r",(?! |[^\[]*\])", "+", value))]
    return [re.sub(r"^\[(.*,.*)\]$", r"\1", name) for name in names]


def expand_shorthands(settings: Mapping[str, Any], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings with the ``SHORTHANDS`` among a command's ``flags`` written into their components.

    A shorthand has the priority of any other flag: it overrides a file, and ``--set`` overrides it. Lists of columns
    are joined instead. Raises ConfigError if another flag gives the same setting another value.
    """
    from dmtl.experiment.settings import DEFAULTS, to_spec

    new_settings = dict(settings)
    if "step_size" in flags:
        method = to_spec("algorithm", settings.get("algorithm", DEFAULTS["algorithm"]), "algorithm")
        new_settings["algorithm"] = method | _resolve_shorthands(
            "algorithm", {"step_size": flags["step_size"]}, method, flags
        )
    if "local_steps" in flags or "lr_decay" in flags:
        method = to_spec("algorithm", new_settings.get("algorithm", DEFAULTS["algorithm"]), "algorithm")
        method = _set_local_steps(method, flags) if "local_steps" in flags else method
        new_settings["algorithm"] = _decay_step_size(method, flags["lr_decay"]) if "lr_decay" in flags else method
    columns = {key: flags[key] for key in _COLUMN_OPTIONS if key in flags}
    if not columns:
        return new_settings
    data = to_spec("data", settings.get("data", DEFAULTS["data"]), "data")
    if data["name"] == "file":
        return new_settings | {"data": _set_table_columns(data, columns, flags)}
    if [*columns] == ["task_column"] and "task" not in flags:  # Without a table, --task can only mean the loss.
        return new_settings if _list_assignments("task", flags) else new_settings | {"task": columns["task_column"]}
    option = _format_option(next(iter(columns)))
    raise ConfigError(
        f"{option} names a column of a table, and the data are {data['name']!r}. "
        f"Give the table by --data FILE, or leave out {option}."
    )


def _set_local_steps(method: dict[str, Any], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a method with --local-steps as its number of gradient steps between two exchanges."""
    from dmtl.experiment._translation import translate_alias
    from dmtl.experiment.specs import get_setting_types

    name = translate_alias("algorithm", method)["name"]
    if name in _METHODS_WITH_OTHER_STEPS or "steps" not in get_setting_types("algorithm", name):
        raise ConfigError(
            f"--local-steps is {flags['local_steps']}, and {method['name']!r} has no setting for the steps of a round. "
            f"Use --algorithm fedavg-gossip, which is diffusion with local steps."
        )
    return method | _resolve_shorthands("algorithm", {"local_steps": flags["local_steps"]}, method, flags)


def _decay_step_size(method: dict[str, Any], factor: Any) -> dict[str, Any]:
    """Return the spec of a method whose constant step size is multiplied by a ``factor`` in each round."""
    try:
        is_factor = 0 < float(factor) <= 1
    except (TypeError, ValueError):
        is_factor = False
    if not is_factor:
        raise ConfigError(f"--lr-decay is {factor}. Give a factor for each round, above 0 and at most 1, such as 0.99.")
    try:
        return method | {"step_size": f"{float(method['step_size'])}*{float(factor)}^t"}
    except (KeyError, TypeError, ValueError):
        raise ConfigError(
            f"--lr-decay needs a constant step size to begin with. Add one, as in --lr 0.1, or give the whole "
            f"schedule: --lr '0.1*{factor}^t'."
        ) from None


def _set_table_columns(
    table: Mapping[str, Any], columns: Mapping[str, Any], flags: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the spec of a table with these columns. As in ``fit``, text is one-hot encoded and gaps are imputed."""
    values = {}
    for key, value in columns.items():
        if key in _LIST_OPTIONS:
            names = split_columns([value] if isinstance(value, str) else value)
            existing_names = parse_names(str(table.get(_COLUMN_OPTIONS[key], "")))
            values[key] = join_names([*dict.fromkeys((*existing_names, *names))])
        else:
            values[key] = join_names([value]) if key == "target" else value
    column_settings = _resolve_shorthands("data", values, table, flags)
    spec = {"categories": "onehot", "missing": "shrunk", **table, **column_settings}
    return spec | {"named_task": True} if column_settings.get("task") == "task" else spec


def _resolve_shorthands(
    component: str, shorthands: Mapping[str, Any], spec: Mapping[str, Any], flags: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the settings that ``shorthands`` give to a component, except for settings that ``--set`` assigns.

    Raises ConfigError if the component's own option has put another value into its ``spec``.
    """
    from dmtl.experiment.settings import combine_settings, to_spec

    assignments = _list_assignments(component, flags)
    assigned_spec = (
        to_spec(component, combine_settings({}, {}, assignments)[component], component) if assignments else {}
    )
    values = {}
    for key, value in shorthands.items():
        setting = _SETTING_BY_OPTION.get(key, key)
        if setting in assigned_spec:
            continue
        if component in flags and key not in _LIST_OPTIONS and not _is_same_value(spec.get(setting, value), value):
            raise ConfigError(
                f"{_format_option(key)} is {value}, and --{component} has {setting}={spec[setting]}. "
                "Give only one of the two."
            )
        values[setting] = value
    return values


def _list_assignments(component: str, flags: Mapping[str, Any]) -> list[str]:
    """Return the values of ``--set`` that change a component or one of its settings."""
    return [text for text in flags.get("assignments", ()) if re.split("[.=]", text)[0].strip() == component]


def _is_same_value(first: Any, second: Any) -> bool:
    """Return whether two values are equal as texts or as numbers."""
    try:
        return str(first) == str(second) or float(first) == float(second)
    except (TypeError, ValueError):
        return False


def _format_option(shorthand: str) -> str:
    return "--" + shorthand.removesuffix("_column").replace("_", "-")
