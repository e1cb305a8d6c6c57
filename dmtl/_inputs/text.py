"""Text of users: one spelling for each name, one order of names, and forms in which other programs take it for text."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Any

__all__ = [
    "align",
    "csv_cell",
    "folded",
    "latex",
    "list_names",
    "list_some",
    "markdown",
    "name_list",
    "name_order",
    "natural",
    "shown",
    "tidy",
    "visible",
]

_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""what a terminal obeys, what reverses the direction of a line, and what cannot be encoded"""
_UNSEEN = re.compile("[\x00\x1a\u200b\u200e\u200f\u2060\ufeff]")
_FORMULA = re.compile(r"\s*[=@]|\s*[+-](?!(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$|inf$|$)|[\t\r]")
_LATEX = {letter: f"\\{letter}" for letter in "&%#_{}$"} | {
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "[": "{[}",  # at the start of a row, the line break before it would take these two for its arguments
    "*": "{*}",
}
_MARKDOWN = re.compile(r"[\\`*\[\]|$~]|(?<![^\W_])_|_(?![^\W_])")


def align(rows: Sequence[Sequence[str]], left: int | None = None) -> list[str]:
    """Return the lines of a table. Its first ``left`` columns, by default all, are flush left and the others right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    pads = [str.ljust if left is None or column < left else str.rjust for column in range(len(widths))]
    return ["  ".join(pad(cell, width) for pad, cell, width in zip(pads, row, widths, strict=True)) for row in rows]


def list_some(names: Sequence[object], most: int) -> str:
    """Return the first ``most`` names for a sentence, and how many more there are."""
    listed = ", ".join(map(str, names[:most]))
    return f"{listed} and {len(names) - most:,} more" if len(names) > most else listed


def shown(cell: str) -> str:
    """Return a cell for a message."""
    return repr(cell if len(cell) <= 60 else f"{cell[:57]}...")


def list_names(names: Iterable[str], most: int = 10) -> str:
    """Return the first of some names for a message, and how many more there are."""
    return list_some([*map(shown, names)], most)


def visible(text: str) -> str:
    """Return text with its control characters spelt out, as in a string of Python."""
    return _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text)


def tidy(text: str) -> str:
    """Return the one spelling of a name: composed accents, single blanks and none around it, no control characters.

    It undoes ``csv_cell``.
    """
    if not (text.isascii() and text.isprintable()):
        text = visible(" ".join(unicodedata.normalize("NFC", _UNSEEN.sub("", text)).split()))
    text = " ".join(text.split())
    return text[1:] if text[:1] == "'" and _FORMULA.match(text, 1) else text


def folded(text: str) -> str:
    """Return what names have in common that differ only in case, blanks, width of letters or a final full stop."""
    return "".join(unicodedata.normalize("NFKC", text).casefold().split()).rstrip(".") or text


def name_list(text: str) -> list[str]:
    """Return the names that + joins; one with a + of its own is in brackets: age+[Na+]."""
    return [own or name for own, name in re.findall(r"\[([^\]+]*\+.*?)\](?=\+|$)|([^+]+)", text)]


def natural(text: str) -> tuple[Any, ...]:
    """Return a key that sorts 2 before 10, and equal numbers such as 1 and 001 by their text."""
    parts = re.split(r"(\d{1,1000})", text)  # Python refuses to convert many more digits
    return tuple((part.isdecimal(), int(part) if part.isdecimal() else 0, part) for part in parts), text


def name_order(name: str) -> tuple[Any, ...]:
    """Return a key that sorts negative numbers first, then other names in natural order."""
    negative = name[:1] == "-" and name[1:].isdecimal() and len(name) < 1000
    return (0, -int(name[1:]), ()) if negative else (1, 0, natural(name))


def csv_cell(value: Any) -> Any:
    """Return a value for a CSV file: an apostrophe marks text that a spreadsheet would take for a formula."""
    if not isinstance(value, str):
        return value
    return f"'{visible(value)}" if _FORMULA.match(value) else visible(value)


def latex(text: str) -> str:
    """Return what LaTeX sets as this text."""
    return "".join(_LATEX.get(letter, letter) for letter in visible(text))


def markdown(text: str) -> str:
    """Return what Markdown shows as this text, also in a table."""
    escaped = _MARKDOWN.sub(r"\\\g<0>", visible(text))
    return escaped.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
