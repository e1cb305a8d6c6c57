"""Output of the commands: aligned tables, folded to the width of the terminal.

In a pipe an entry is one line, for grep, unless the variable COLUMNS says how wide the lines may be.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from shutil import get_terminal_size
from textwrap import wrap
from typing import Any, NamedTuple

import click

from dmtl._inputs.text import align

__all__ = [
    "Line",
    "fold",
    "format_bytes",
    "format_range",
    "format_ranks",
    "json_of",
    "plural",
    "print_json",
    "print_sections",
    "print_table",
    "say",
    "width",
]


NARROWEST = 24
"""characters that the last column of a table needs beside the others"""


class Line(NamedTuple):
    """One line of output: ``value`` is for JSON, ``text`` for the table; a line without text is in the JSON only."""

    key: str
    value: Any
    text: str


def say(text: str, warning: bool = False) -> None:
    """Print a line to standard error, by one write: other ranks print too."""
    print(f"dmtl: {'warning: ' if warning else ''}{text}\n", end="", file=sys.stderr, flush=True)


def width() -> int:
    """Return how wide lines may be, or 0 if there is no limit."""
    return get_terminal_size((80, 0)).columns if sys.stdout.isatty() or os.environ.get("COLUMNS") else 0


def print_table(title: str, rows: Sequence[Sequence[str]]) -> None:
    """Print rows with the same number of cells under a title; the last cell may have several lines, and folds."""
    if title:
        click.secho(title, bold=True)
    if not rows:
        return
    beginnings = align([["", *row[:-1]] for row in rows])
    start = len(beginnings[0]) + 2
    most = width()
    if most and most - start < NARROWEST:  # The last cell then has lines of its own.
        start = 6
    for row, cells in zip(rows, beginnings, strict=True):
        lines = [part for line in row[-1].splitlines() for part in fold(line, most and most - start)] or [""]
        if len(cells) + 2 > start:
            click.echo(cells.rstrip())
        else:
            click.echo(f"{cells}  {lines.pop(0)}".rstrip())
        for line in lines:
            click.echo(" " * start + line)


def fold(text: str, most: int) -> list[str]:
    """Return a text in lines of ``most`` characters, or in one line if that is 0. Words are never broken."""
    return wrap(text, most, break_long_words=False, break_on_hyphens=False) if most else [text]


def print_sections(sections: Mapping[str, Sequence[Line]]) -> None:
    """Print lines under the titles of their sections."""
    for number, (title, lines) in enumerate(sections.items()):
        if number:
            click.echo()
        print_table(title, [(line.key.replace("_", " "), line.text) for line in lines if line.text])


def json_of(lines: Sequence[Line]) -> dict[str, Any]:
    """Return lines as a JSON object."""
    return {line.key: line.value for line in lines}


def print_json(value: Any) -> None:
    """Print a value as JSON."""
    click.echo(json.dumps(value, indent=1))


def format_ranks(ranks: Sequence[int], most: int = 8) -> str:
    """Return ascending ranks as ``0-3, 5, 9``, shortened to ``most`` such parts."""
    parts: list[list[int]] = []
    for rank in ranks:
        if parts and parts[-1][-1] == rank - 1:
            parts[-1].append(rank)
        else:
            parts.append([rank])
    shown = [f"{part[0]}-{part[-1]}" if len(part) > 2 else ", ".join(map(str, part)) for part in parts[:most]]
    return ", ".join(shown) + (" ..." if len(parts) > most else "")


def plural(number: int, noun: str) -> str:
    """Return a number with its noun, in the plural unless it is 1."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def format_bytes(count: float) -> str:
    """Return a number of bytes in decimal units."""
    for unit in ("bytes", "kB", "MB", "GB"):
        if count < 999.5:
            return f"{count:.0f} bytes" if unit == "bytes" else f"{count:.3g} {unit}"
        count /= 1000
    return f"{count:.3g} TB" if count < 999.5 else f"{count:.0f} TB"


def format_range(least: str, most: str) -> str:
    """Return a range, or one value if both ends are equal."""
    return least if least == most else f"{least} .. {most}"
