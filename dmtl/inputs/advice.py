"""Advice as data: a message names a setting and a value, and each entry point formats them in its own syntax.

Theory of operation
-------------------
The same table is read for ``dmtl run --data t.csv,text=code``, ``dmtl fit --categories code`` and
``dmtl.fit(categories="code")``. The code that finds a fault does not know its entry point. It gets the wording from
``advise``, and the entry point has chosen the syntax beforehand, by ``use_entry_point`` and ``use_command_line``.

A message is therefore correct as soon as it is created, and may be quoted, sent to other ranks or logged like any other
text. If it is concatenated with ``+``, it also keeps its advice as data. A note can then be stored by one entry point
and formatted by another, and an error has the attribute ``advice``.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Literal, NamedTuple, TypeVar

from dmtl.inputs.declarations import EntryPoint, list_refused_settings
from dmtl.inputs.text import escape_controls

T = TypeVar("T")

Entry = Literal["run", "fit", "frame"]
"""An entry point. 'run' describes a table by settings of ``--data``, 'fit' by arguments, and 'frame' gets a frame."""
Value = str | bool | int | float | tuple[str, ...] | None

FIT_TABLE_OPTIONS = ("gaps", "separator", "decimal", "encoding", "header", "sheet", "classes", "min_count")
"""The settings of a table that ``fit`` takes among its further options."""
NOT_FOR_FIT = (*list_refused_settings(EntryPoint.FIT), "resume")
"""The settings of ``run`` that decide which rows a model learns from."""
_FIT_NAMES = {
    **{name: name for name in ("target", "task", "drop", "exposure", "row_weights", "trials", *FIT_TABLE_OPTIONS)},
    "text": "categories",
}
_LOSSES = {"numbers": "least-squares", "classes": "softmax"}
_COUNT_SETTINGS = ("classes", "min_count")
"""The settings whose values are counts. They are never quoted, even where a letter stands for the number."""

_entry = ContextVar[Entry]("entry", default="run")
_on_command_line = ContextVar("on_command_line", default=False)


class Advice(NamedTuple):
    """A setting that a message proposes."""

    setting: str
    """The setting's name as ``--set`` takes it, such as ``data.drop`` or ``calibration``."""
    value: Value = None
    """The proposed value. A tuple lists columns or cells, True is a flag, and None leaves the value to the user."""


StoredText = str | tuple[str | Advice, ...]
"""A message in a form that can be written as JSON."""


class _Advising(str):
    """A text in the syntax of the current entry point, which also keeps the strings and advice that it consists of."""

    __slots__ = ("parts",)
    parts: tuple[str | Advice, ...]

    @property
    def advice(self) -> tuple[Advice, ...]:
        return tuple(part for part in self.parts if isinstance(part, Advice))

    def __add__(self, other: str) -> str:
        return _attach_parts(str.__add__(self, other), (*self.parts, *_get_parts(other)))

    def __radd__(self, other: str) -> str:
        return _attach_parts(str.__add__(other, self), (*_get_parts(other), *self.parts))


def advise(setting: str, value: Value = None, phrase: str = "{}") -> str:
    """Return ``phrase`` with a setting in place of ``{}``, or an empty string if the entry point lacks the setting."""
    advice = Advice(setting, value)
    entry = _entry.get()
    if (entry == "fit" and setting in NOT_FOR_FIT) or (entry == "frame" and setting.startswith("data.")):
        return ""
    prefix, _, suffix = phrase.partition("{}")
    return _attach_parts(f"{prefix}{_format_advice(advice)}{suffix}", (prefix, advice, suffix))


def to_stored_text(text: str) -> StoredText:
    """Return a message in a form that can be stored, which does not depend on the entry point.

    Its strings are plain ones, since msgspec refuses subclasses of ``str``, such as tagged sentences.
    """
    if not isinstance(text, _Advising):
        return str(text)
    return tuple(part if isinstance(part, Advice) else str(part) for part in text.parts if part)


def format_stored_text(text: StoredText) -> str:
    """Return a stored message in the syntax of the current entry point."""
    if isinstance(text, str):
        return text
    return "".join(part if isinstance(part, str) else _format_advice(part) for part in text)


@contextmanager
def use_entry_point(entry: Entry) -> Iterator[None]:
    """Format advice in the syntax of this entry point, within a ``with`` block or a decorated function."""
    yield from _set_temporarily(_entry, entry)


@contextmanager
def use_command_line() -> Iterator[None]:
    """Format advice as command-line flags instead of Python keywords, within a ``with`` block."""
    yield from _set_temporarily(_on_command_line, True)


def is_command_line() -> bool:
    """Return whether messages go to the user of a command, and not to a caller in Python."""
    return _on_command_line.get()


def join_names(names: Sequence[str]) -> str:
    """Join names with ``+`` into the value of one setting. ``parse_names`` splits that value again."""
    return "+".join(f"[{name}]" if "+" in name else name for name in names)


def _set_temporarily(variable: ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def _attach_parts(text: str, parts: tuple[str | Advice, ...]) -> str:
    message = _Advising(text)
    message.parts = parts
    return message


def _get_parts(text: str) -> tuple[str | Advice, ...]:
    return text.parts if isinstance(text, _Advising) else (text,)


def _format_advice(advice: Advice) -> str:
    """Return a proposed setting in the syntax of the current entry point."""
    section, _, name = advice.setting.rpartition(".")
    value = advice.value
    if section and _entry.get() != "fit":
        return escape_controls(_format_setting(name, value))
    if name == "target_kind" and value in _LOSSES:
        name = "loss"
        value = _LOSSES[str(value)]
    elif section and name not in _FIT_NAMES:
        value = f"{advice.setting}={value}"
        name = "set" if _on_command_line.get() else "assignments"
        return escape_controls(_format_flag(name, value) if _on_command_line.get() else f'{name}=["{value}"]')
    elif section:
        name = _FIT_NAMES[name]
    # Experiments are described by the options of ``dmtl run`` in Python too.
    is_flag = _on_command_line.get() or _entry.get() == "run"
    return escape_controls(_format_flag(name, value) if is_flag else _format_keyword(name, value))


def _format_setting(name: str, value: Value) -> str:
    """Return ``name=value`` as in ``--data``, quoted if it has a comma or a blank, or the name alone for None."""
    if value is None:
        return name
    text = join_names(value) if isinstance(value, tuple) else str(value)
    return f'{name}="{text}"' if "," in text or " " in text else f"{name}={text}"


def _format_flag(name: str, value: Value) -> str:
    """Return ``--name value``, quoted for a shell, or the flag alone if the value is None or a Boolean."""
    flag = f"--{'no-' * (value is False)}{name.replace('_', '-')}"
    if value is None or isinstance(value, bool):
        return flag
    if isinstance(value, tuple):  # The flags of fit also take a comma between names.
        value = "+".join(f"[{item}]" if "+" in item or "," in item else item for item in value)
    return f"{flag} {shlex.quote(str(value))}"


def _format_keyword(name: str, value: Value) -> str:
    """Return ``name=value`` as a Python keyword argument, or the name alone if the value is None."""
    if value is None:
        return name
    if isinstance(value, tuple) and len(value) == 1:
        value = value[0]
    if name in _COUNT_SETTINGS or not isinstance(value, str | tuple):
        return f"{name}={value}"
    return f"{name}={json.dumps(value, ensure_ascii=False)}"
