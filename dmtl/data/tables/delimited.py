"""Tables in text, parsed by pandas some rows at a time.

A column stays numbers only where its text could mean nothing else. Any other column is kept as ``Text``, for the
schema to decide on; if that shows late in the file, the file is read again. The decision is made before rows are
chosen, so it is the same on all ranks. Of a dropped column only the first bytes of each cell are looked at, to tell
empty rows and totals.
"""

from __future__ import annotations

import io
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.cells import Kind
from dmtl._inputs.files import CELL
from dmtl._inputs.text import tidy
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask
from dmtl.data.optional import optional_module
from dmtl.data.tables.layout import BLANKS, Layout, is_footer, layout_of, records_in
from dmtl.data.tables.streams import open_text
from dmtl.data.tables.table import IDENTIFIER, Reading, Table, Text, joined, shown, unreadable

__all__ = ["parsed", "read_delimited"]

CHUNK = 2**21
"""cells that are parsed at a time"""
FEWEST = 256
"""rows that are, however wide"""
HEAD = 100, 12, 2**18
"""lines from which the layout is found; so many are enough beyond so many characters"""
LINE = 32
"""longest cells that make the longest line"""
DROPPED = "S32"
"""the type of a dropped column"""


def read_delimited(path: Path, how: Reading) -> list[Table]:
    """Read a text file."""
    return [parsed(Table(str(path), "column", {}), lambda: open_text(path, how.encoding), how)]


def parsed(empty: Table, opened: Callable[[], AbstractContextManager[IO[str]]], how: Reading, given: str = "") -> Table:
    """Return ``empty`` with the table in a text; ``given`` is its separator, if that is known."""
    pandas = optional_module("file", "pandas", "pandas")
    late = set[int]()
    try:
        while True:
            with opened() as file:
                lines = _head(empty.file, file)
                layout = layout_of(empty.file, lines, how, given)
                body, rest = _Body(empty, layout, how, late), _Rest(empty.file, layout, lines, file)
                found = body.table(pandas, rest)
                if found is not None and (rest.lines > body.rows or rest.longest > CELL.most):
                    file.seek(0)
                    _check_cells(empty, layout, file)
            if found is not None:
                return found
            late = body.text
    except (ValueError, OSError) as error:  # the errors of pandas and of csv
        if line := re.search(r"Expected \d+ fields in line (\d+)", str(error)):
            raise _too_long(empty, int(line[1]) - 1 + layout.start) from None
        raise unreadable(empty.place, error, "Write it again with a header and rows of equal length.") from error


def _head(place: str, file: IO[str]) -> list[str]:
    lines, size = list[str](), 0
    while len(lines) < (HEAD[0] if size < HEAD[2] else HEAD[1]) and (line := file.readline(LINE * CELL.most + 1)):
        CELL.check(place, -(-len(line) // LINE))
        lines.append(line)
        size += len(line)
    return lines


def _too_long(table: Table, line: int) -> ConfigError:
    way = "or remove cells beside the table" if table.part else "and put quotes around cells that hold the separator"
    return ConfigError(f"{table.place}, line {line}: the row is longer than its header. Name every column, {way}.")


def _check_cells(table: Table, layout: Layout, file: IO[str]) -> None:
    """Raise ConfigError for a cell beyond the limit, or one in which a stray quotation mark has caught whole rows."""
    tight, most = re.compile(rf"{re.escape(layout.separator)}(?! )"), CELL.most  # in prose a blank follows
    needed = max(2, sum(map(bool, layout.names)) - 1)
    for start, end, cells in records_in(file, layout.separator):
        if (longest := max(map(len, cells))) > most:
            CELL.check(table.file, longest)
        if start >= layout.start and end > start + 1 and not table.part and layout.separator != BLANKS:
            lines = layout.separator.join(cells).split("\n")
            if all(len(tight.findall(line)) >= needed for line in filter(None, lines)):
                raise ConfigError(
                    f"{table.place}, line {start + 1}: a quotation mark opens a cell that takes in the rows up to line "
                    f"{end}. Remove it."
                )


class _Rest(io.TextIOBase):
    """The rows of a file below a header of numbers, with one column more than any row should have."""

    def __init__(self, place: str, layout: Layout, lines: Sequence[str], file: IO[str]) -> None:
        header = layout.separator.join(f'"{column}"' for column in range(len(layout.names) + 1))
        self._start = "".join([header, "\n", *lines[layout.start :]])
        self._place, self._file, self._line = place, file, 0
        self.lines, self.longest = -1, 0
        """number of lines below the header, and length of the longest one"""

    def read(self, size: int | None = -1, /) -> str:
        text, self._start = self._start or self._file.read(2**18), ""
        lengths = [*map(len, text.split("\n"))]
        lengths[0] += self._line
        self.lines += len(lengths) - 1 + bool(self._line and not text)
        self._line, self.longest = lengths[-1] * bool(text), max(self.longest, *lengths)
        CELL.check(self._place, -(-self.longest // LINE))
        return text


class _Chunk(NamedTuple):
    columns: list[Any]
    lines: NDArray[np.int64]

    def only(self, kept: Mask) -> _Chunk:
        return self if kept.all() else _Chunk([column[kept] for column in self.columns], self.lines[kept])


class _Body:
    """One reading of the rows."""

    def __init__(self, empty: Table, layout: Layout, how: Reading, late: set[int]) -> None:
        self._empty, self._layout, self._how = empty, layout, how
        self._names, self._dropped, self._notes = [*layout.names, ""], set(how.drop), list(layout.notes)
        counts = Counter(name for name in layout.names if name and name not in self._dropped)
        if doubled := next((name for name, count in counts.items() if count > 1), ""):
            raise ConfigError(f"{empty.place} has two columns with the name {shown(doubled)}. Rename one.")
        named = how.as_text | {*filter(IDENTIFIER.fullmatch, layout.names if how.features else ())}
        self._declared = late | {
            column
            for column, kinds in enumerate(layout.kinds)
            if layout.names[column] in named
            or kinds & {Kind.PADDED, Kind.TRUTH}
            or (Kind.EITHER in kinds and Kind.POINT not in kinds)
        }
        self.text = set(self._declared)
        """columns that turn out to need their text"""
        self._typed = set[int]()
        self.rows = 0
        """so far, with the empty ones"""

    def table(self, pandas: Any, rest: _Rest) -> Table | None:
        """Return the table; None if it must be read again, with the columns in ``text`` as text."""
        kept, last = list[_Chunk](), list[_Chunk]()  # a footer may begin in the last chunk but one
        for chunk in self._chunks(pandas, rest):
            last.append(chunk)
            if len(last) > 2:
                kept.append(self._own(last.pop(0)))
        if not last:
            raise ConfigError(f"{self._empty.place} has no rows.")
        while (len(last) > 1 or len(last[0].lines) > 1) and self._ends_in_footer(last[-1]):
            chunk = last.pop()
            if len(chunk.lines) > 1:
                last.append(chunk.only(np.arange(len(chunk.lines)) < len(chunk.lines) - 1))
        kept += map(self._own, last)
        if self.text & self._typed:
            return None
        columns = dict[str, Any]()
        for column, name in enumerate(self._names):
            if name and name not in self._dropped:
                columns[name] = joined([chunk.columns[column] for chunk in kept])
                for chunk in kept:
                    chunk.columns[column] = None  # so that the table is in memory once
        return self._empty._replace(
            columns=columns,
            notes=tuple(dict.fromkeys(self._notes)),
            lines=np.concatenate([chunk.lines for chunk in kept]),
            dropped=tuple(name for name in self._names if name in self._dropped),
            numbered=self._layout.numbered,
            separator=self._layout.separator,
        )

    def _chunks(self, pandas: Any, rest: _Rest) -> Iterator[_Chunk]:
        """Yield the rows that are not empty and do not repeat the header."""
        dropped = {str(place): DROPPED for place, name in enumerate(self._names) if name in self._dropped}
        with pandas.read_csv(
            rest,
            sep=r"\s+" if self._layout.separator == BLANKS else self._layout.separator,
            index_col=False,
            dtype={str(column): object for column in self._declared} | dropped,
            keep_default_na=False,
            na_values=[""],
            skipinitialspace=True,
            skip_blank_lines=False,
            low_memory=False,
            chunksize=max(FEWEST, CHUNK // len(self._names)),
        ) as frames:
            for frame in frames:
                columns = [self._column(place, series) for place, (_, series) in enumerate(frame.items())]
                kept, self.rows = np.zeros(len(frame), np.bool_), self.rows + len(frame)
                for column in columns:
                    if not kept.all():
                        kept |= _filled(column)
                cells = zip(self._layout.header, self._names, columns, strict=False)
                named = [(cell, column) for cell, name, column in cells if name and name not in self._dropped]
                if len(named) > 1 and all(isinstance(one, Text) and name in one.values for name, one in named):
                    kept &= ~np.all([column.where(name.__eq__) for name, column in named], axis=0)
                    self._notes.append("rows that repeat the header are left out")
                if kept.any():
                    yield _Chunk(columns, frame.index.to_numpy(np.int64) + self._layout.first).only(kept)

    def _column(self, place: int, series: Any) -> Any:
        if self._names[place] in self._dropped:
            return series.to_numpy(DROPPED)
        if series.dtype.kind in "iuf":
            numbers = series.to_numpy()
            known = numbers[~np.isnan(numbers)] if numbers.dtype.kind == "f" else numbers
            if len(known):
                self._typed.add(place)
                if numbers.dtype.kind == "f" and not self._has_points(place, known):
                    self.text.add(place)
            return numbers
        codes, uniques = series.factorize()
        values = uniques.tolist()
        self.text.add(place)
        if not all(isinstance(value, str) for value in values):  # pandas has taken them for truth values
            self._typed.add(place)
            values = [*map(str, values)]
        CELL.check(self._empty.file, max(map(len, values), default=0))
        return Text(["", *map(tidy, values)], codes + 1)

    def _has_points(self, place: int, numbers: NDArray[Any]) -> bool:
        """Return whether the points in a column cannot divide thousands."""
        if place < len(self._layout.kinds) and Kind.POINT in self._layout.kinds[place]:
            return True
        size = np.abs(numbers)
        whole = size == np.rint(size)
        proof = ~whole & ((size < 1) | (size > 1000))
        return bool(proof.any() or (whole.all() and self._layout.separator == ","))

    def _ends_in_footer(self, chunk: _Chunk) -> bool:
        first = next(column for column in chunk.columns if _filled(column)[-1])
        if not isinstance(first, Text) and first.dtype.kind == "S":
            first = Text.of(first[first == first[-1]])
        if not isinstance(first, Text) or np.count_nonzero(first.codes == first.codes[-1]) > 1:
            return False
        named = [one for name, one in zip(self._names, chunk.columns, strict=True) if name or _filled(one).any()]
        if found := is_footer([tidy(Text.of(column[-1:]).cell(0)) for column in named]):
            self._notes.append(f"row {chunk.lines[-1] + 1}, {shown(first.cell(-1))}, holds no data and is left out")
        return found

    def _own(self, chunk: _Chunk) -> _Chunk:
        """Return the rows and columns that are kept; raise ConfigError for cells without a header."""
        unnamed = [place for place, name in enumerate(self._names) if not name]
        first, *_, last = [place for place, name in enumerate(self._names) if name] * 2 or [0, 0]
        for place in unnamed:
            column = chunk.columns[place]
            if not (filled := _filled(column)).any():
                continue
            if place > last:
                row = int(chunk.lines[filled.argmax()]) - self._layout.first
                raise _too_long(self._empty, row + 1 + self._layout.start)
            if place > first or len(np.unique(column.codes if isinstance(column, Text) else column)) < len(column):
                raise ConfigError(
                    f"{self._empty.place}: column {place + 1} has no name. Name it, or write frames with index=False."
                )
            self._notes.append("the first column has no name and numbers the rows: it is left out")
        for place, name in enumerate(self._names):
            if not name or name in self._dropped:
                chunk.columns[place] = np.zeros(len(chunk.lines), np.bool_)
        keep, task = self._how.keep, self._how.task
        if keep is None or task not in self._names or task in self._dropped:
            return chunk
        return chunk.only(chunk.columns[self._names.index(task)].where(keep))


def _filled(column: Any) -> Mask:
    if isinstance(column, Text):
        return column.where(bool)
    found: Mask = column != b"" if column.dtype.kind == "S" else column == column
    return found
