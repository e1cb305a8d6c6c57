"""Advice as data: a message names a setting and a value, and each entry point spells them in its own terms.

Theory of operation
-------------------
The same table is read for ``dmtl run --data t.csv,text=code``, ``dmtl fit --categories code`` and
``dmtl.fit(categories="code")``. The code that finds a fault does not know who has called it. It asks ``advise`` for the
words, and the entry point has said beforehand, by ``entry_point`` and ``command_line``, which terms its user has.

So a message is right from the start, and may be quoted, sent to other ranks or logged as any other text. Where it is
put together with ``+`` it also keeps its advice as data. A note can then be stored by one entry point and spelt by
another, and an error has the attribute ``advice``.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Literal, NamedTuple, TypeVar

from dmtl._inputs.text import visible

__all__ = [
    "FIT_TABLE_OPTIONS",
    "NOT_FOR_FIT",
    "Advice",
    "StoredText",
    "advise",
    "command_line",
    "entry_point",
    "join_names",
    "spell",
    "store",
]

T = TypeVar("T")

Entry = Literal["run", "fit", "frame"]
"""run: tables are described by the settings of ``--data``; fit: by arguments; frame: a frame is given as it is."""
Value = str | bool | int | float | tuple[str, ...] | None

FIT_TABLE_OPTIONS = ("gaps", "separator", "decimal", "encoding", "header", "sheet", "classes", "min_count")
"""The settings of a table that ``fit`` takes among its further options."""
NOT_FOR_FIT = ("data", "partition", "test", "shift", "stream", "start_from", "resume")
"""The settings of ``run`` that decide which rows a model learns from."""
_FIT_NAMES = {
    **{name: name for name in ("target", "task", "drop", "exposure", "row_weights", "trials", *FIT_TABLE_OPTIONS)},
    "text": "categories",
}
_LOSSES = {"numbers": "least-squares", "classes": "softmax"}
_COUNTS = ("classes", "min_count")
"""Their values are never quoted, even where a letter stands for the number."""

_entry = ContextVar[Entry]("entry", default="run")
_on_command_line = ContextVar("on_command_line", default=False)


class Advice(NamedTuple):
    """A setting that a message proposes."""

    setting: str
    """Its name as ``--set`` takes it, such as ``data.drop`` or ``calibration``."""
    value: Value = None
    """A tuple is a list of columns or cells, True is a flag, and None leaves the value to the user."""


StoredText = str | tuple[str | Advice, ...]
"""A message in a form that can be written as JSON."""


class _Advising(str):
    """A text in the terms of the present entry point, which knows the parts that it was made of."""

    __slots__ = ("parts",)
    parts: tuple[str | Advice, ...]

    @property
    def advice(self) -> tuple[Advice, ...]:
        return tuple(part for part in self.parts if isinstance(part, Advice))

    def __add__(self, other: str) -> str:
        return _compose(str.__add__(self, other), (*self.parts, *_parts_of(other)))

    def __radd__(self, other: str) -> str:
        return _compose(str.__add__(other, self), (*_parts_of(other), *self.parts))


def advise(setting: str, value: Value = None, phrase: str = "{}") -> str:
    """Return the ``phrase`` with a setting in place of ``{}``; empty if the entry point has no such setting."""
    advice = Advice(setting, value)
    entry = _entry.get()
    if (entry == "fit" and setting in NOT_FOR_FIT) or (entry == "frame" and setting.startswith("data.")):
        return ""
    before, _, after = phrase.partition("{}")
    return _compose(f"{before}{_spell_advice(advice)}{after}", (before, advice, after))


def store(text: str) -> StoredText:
    """Return a message without the terms of any entry point."""
    return tuple(filter(None, text.parts)) if isinstance(text, _Advising) else text


def spell(text: StoredText) -> str:
    """Return a stored message in the terms of the present entry point."""
    if isinstance(text, str):
        return text
    return "".join(part if isinstance(part, str) else _spell_advice(part) for part in text)


@contextmanager
def entry_point(entry: Entry) -> Iterator[None]:
    """Give advice in the terms of this entry point, in a block or a decorated function."""
    yield from _hold(_entry, entry)


@contextmanager
def command_line() -> Iterator[None]:
    """Give advice as flags in a block, and not as keywords."""
    yield from _hold(_on_command_line, True)


def join_names(names: Sequence[str]) -> str:
    """Return names as one setting, which ``name_list`` takes apart."""
    return "+".join(f"[{name}]" if "+" in name else name for name in names)


def _hold(variable: ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def _compose(text: str, parts: tuple[str | Advice, ...]) -> str:
    composed = _Advising(text)
    composed.parts = parts
    return composed


def _parts_of(text: str) -> tuple[str | Advice, ...]:
    return text.parts if isinstance(text, _Advising) else (text,)


def _spell_advice(advice: Advice) -> str:
    section, _, name = advice.setting.rpartition(".")
    value = advice.value
    if section and _entry.get() != "fit":
        return visible(_spell_setting(name, value))
    if name == "target_kind" and value in _LOSSES:
        name = "loss"
        value = _LOSSES[str(value)]
    elif section and name not in _FIT_NAMES:
        value = f"{advice.setting}={value}"
        name = "set" if _on_command_line.get() else "assignments"
        return visible(_spell_flag(name, value) if _on_command_line.get() else f'{name}=["{value}"]')
    elif section:
        name = _FIT_NAMES[name]
    # Experiments are described by the options of ``dmtl run`` in Python too.
    as_flag = _on_command_line.get() or _entry.get() == "run"
    return visible(_spell_flag(name, value) if as_flag else _spell_keyword(name, value))


def _spell_setting(name: str, value: Value) -> str:
    if value is None:
        return name
    text = join_names(value) if isinstance(value, tuple) else str(value)
    return f'{name}="{text}"' if "," in text or " " in text else f"{name}={text}"


def _spell_flag(name: str, value: Value) -> str:
    flag = f"--{name.replace('_', '-')}"
    if value is None or value is True:
        return flag
    if isinstance(value, tuple):  # The flags of fit also take a comma between names.
        value = "+".join(f"[{one}]" if "+" in one or "," in one else one for one in value)
    return f"{flag} {shlex.quote(str(value))}"


def _spell_keyword(name: str, value: Value) -> str:
    if value is None:
        return name
    if isinstance(value, tuple) and len(value) == 1:
        value = value[0]
    if name in _COUNTS or not isinstance(value, str | tuple):
        return f"{name}={value}"
    return f"{name}={json.dumps(value, ensure_ascii=False)}"
