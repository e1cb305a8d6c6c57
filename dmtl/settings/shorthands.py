"""Expand the options that are shorthands for a setting: synonyms, the columns of a table, and a method's steps.

A shorthand that disagrees with the value in ``--algorithm`` or ``--data`` is refused. If an option is repeated, also
under another name such as ``--lr``, the last value counts, but ``--drop`` and ``--categories`` add their columns.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from dmtl.core.errors import ConfigError, make_unknown_name_error
from dmtl.inputs.advice import join_names
from dmtl.inputs.text import parse_names
from dmtl.settings.options import SYNONYMS, format_option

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
_METHODS_WITH_OTHER_STEPS = ("dinuzzo", "frank-wolfe")
"""The methods whose setting ``steps`` does not mean the number of local steps."""
LIST_OPTIONS = ("drop", "categories")
"""The options that add columns to a list."""
SHORTHANDS = {
    **{option: f"data.{setting}" for option, setting in _COLUMN_OPTIONS.items()},
    "step_size": "algorithm.step_size",
    "local_steps": "algorithm.steps",
    "lr_decay": "algorithm.lr_decay",
}
"""The options that are not settings themselves, each with the part of a component that it states."""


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
            if {"--target", "--loss"} <= {*flags} or not can_be_loss_name(value):
                new_arguments[index] = argument.replace(flag, "--task-column", 1)
    return new_arguments


def make_unknown_setting_error(key: str, allowed_keys: Iterable[str], advice: str = "") -> ConfigError:
    """Return the error for a key that is no setting of a run. It names the component that has such a setting."""
    if key in ("batch", "batch_size"):
        return ConfigError(f'unknown setting {key!r}. The loss has it, as in loss="least-squares:batch=32".')
    if key == "momentum":
        return ConfigError(f'unknown setting {key!r}. The method has it, as in algorithm="diffusion:momentum=0.9".')
    return make_unknown_name_error("setting", key, allowed_keys, advice)


def can_be_loss_name(text: str) -> bool:
    """Return whether a value of ``--task`` is the name of a loss, has a colon as a spec does, or is empty."""
    from dmtl.settings.registry import (  # The help of a command does not need the components.
        BUILTIN,
        list_component_names,
    )

    return not text or ":" in text or text in BUILTIN["task"] or text in list_component_names("task")


def split_columns(values: Iterable[str]) -> list[str]:
    """Return the column names in the values of a repeated option, each of which is a list such as a+b or a,b."""
    names = [name for value in values for name in parse_names(re.sub(r",(?! |[^\[]*\])", "+", value))]
    return [re.sub(r"^\[(.*,.*)\]$", r"\1", name) for name in names]


def expand_shorthands(shorthands: Mapping[str, Any], read_spec: Callable[[str], dict[str, Any]]) -> dict[str, Any]:
    """Return the components that ``shorthands`` change, which ``read_spec`` supplies. An overridden one is None."""
    new_settings: dict[str, Any] = {}
    for key, change in (("step_size", None), ("local_steps", _set_local_steps), ("lr_decay", _decay_step_size)):
        if (value := shorthands.get(key)) is not None:
            method = new_settings.get("algorithm") or read_spec("algorithm")
            new_settings["algorithm"] = change(method, value) if change else method | {key: value}
    columns = {key: shorthands[key] for key in _COLUMN_OPTIONS if key in shorthands}
    if not columns:
        return new_settings
    data = read_spec("data")
    if data["name"] == "file":
        return new_settings | {"data": _set_table_columns(data, columns)}
    option = format_option(next(iter(columns)))
    remedy = f"Give the table by --data FILE, or leave out {option}."
    if option == "--drop":
        remedy += " To lose a share of the messages, give --link drop=SHARE."
    raise ConfigError(f"{option} names a column of a table, and the data are {data['name']!r}. {remedy}")


def _set_local_steps(method: dict[str, Any], steps: Any) -> dict[str, Any]:
    """Return the spec of a method with --local-steps as its number of gradient steps between two exchanges."""
    from dmtl.settings.specs import get_setting_types
    from dmtl.settings.translation import translate_method

    name = translate_method(method)["name"]
    if name in _METHODS_WITH_OTHER_STEPS or "steps" not in get_setting_types("algorithm", name):
        raise ConfigError(
            f"--local-steps is {steps}, and {method['name']!r} has no setting for the steps of a round. "
            f"Use --algorithm fedavg-gossip, which is diffusion with local steps."
        )
    return method | {"steps": steps}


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


def _set_table_columns(table: Mapping[str, Any], columns: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a table with these columns. As in ``fit``, text is one-hot encoded and gaps are imputed."""
    column_settings = {}
    for key, value in columns.items():
        setting = _COLUMN_OPTIONS[key]
        if key in LIST_OPTIONS and value is not None:
            names = (*parse_names(str(table.get(setting, ""))), *split_columns(list_texts(value)))
            column_settings[setting] = join_names([*dict.fromkeys(names)])
        elif value is not None:
            column_settings[setting] = join_names([str(value)]) if key == "target" else value
    spec = {"categories": "onehot", "missing": "shrunk", **table, **column_settings}
    return spec | {"named_task": True} if column_settings.get("task") == "task" else spec


def list_texts(value: Any) -> list[str]:
    """Return the values of an option that may be repeated, which a file gives as one value or as a list."""
    return [*map(str, value if isinstance(value, Iterable) and not isinstance(value, str) else [value])]
