"""Tables of results that fit the terminal: no name is broken, and columns without room go into a table below."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl.results.report.formatting import divide_columns

if TYPE_CHECKING:
    from rich.table import Table

__all__ = ["Column", "in_lines", "tables"]

LONGEST = 24
"""characters of a name in one line, if it has places to break it"""


class Column(NamedTuple):
    """A column of a table."""

    head: str
    """may have several lines"""
    cells: Sequence[Any]
    """texts, also of several lines, or ``rich.text.Text``"""
    left: bool = False
    """whether it is aligned to the left, as names are"""

    @property
    def width(self) -> int:
        """The length of its longest line."""
        return max(len(line) for text in (self.head, *self.cells) for line in str(text).split("\n"))


def tables(columns: Sequence[Column], most: int, keys: int = 1, styles: Sequence[str] = ()) -> Iterator[Table]:
    """Yield a table, or several if it is wider than ``most``; the first ``keys`` columns are in all of them.

    The most important columns come first. Those in which nothing is known are left out. ``styles`` are those of the
    rows.
    """
    from rich import box
    from rich.table import Table

    known = [column for column in columns[keys:] if any(str(cell) not in ("-", "") for cell in column.cells)]
    columns = [*columns[:keys], *known]
    for part in divide_columns([column.width for column in columns], keys, most, gap=1):
        table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=0)
        chosen = [columns[number] for number in part]
        highest = max(column.head.count("\n") for column in chosen)
        for column in chosen:
            head = "\n" * (highest - column.head.count("\n")) + column.head
            table.add_column(head, justify="left" if column.left else "right", no_wrap=True, min_width=column.width)
        for index, row in enumerate(zip(*(column.cells for column in chosen), strict=True)):
            table.add_row(*row, style=styles[index] if styles else None)
        yield table


def in_lines(name: str, after: str = "-_/+,: ", most: int = LONGEST) -> str:
    """Return a name in lines of at most ``most`` characters, broken behind the characters ``after`` only."""
    lines = [""]
    for part in re.findall(f"[^{re.escape(after)}]*[{re.escape(after)}]?", name):
        if lines[-1] and len((lines[-1] + part).rstrip()) > most:
            lines.append("")
        lines[-1] += part
    return "\n".join(map(str.rstrip, lines))
