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
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import IO, Any, NamedTuple, TextIO, cast

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.cells import Kind
from dmtl._inputs.files import CELL
from dmtl._inputs.text import tidy
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask
from dmtl.data.optional import optional_module
from dmtl.data.tables._byte_ranges import read_range
from dmtl.data.tables.layout import BLANKS, Layout, is_footer, layout_of, records_in
from dmtl.data.tables.streams import open_text
from dmtl.data.tables.table import IDENTIFIER, Reading, Table, Text, are_beyond_floats, joined, shown, unreadable

__all__ = ["list_text_columns", "parsed", "read_delimited"]

CHUNK = 2**21
"""cells that are parsed at a time"""
FEWEST = 256
"""rows that are, however wide"""
HEAD = 100, 12, 2**18
"""rows from which the layout is found; so many lines are enough beyond so many characters"""
LINE = 32
"""longest cells that make the longest line"""
DROPPED = "S32"
"""the type of a dropped column"""


def read_delimited(path: Path, how: Reading) -> list[Table]:
    """Read a text file; one without rows has no table."""
    table = parsed(Table(str(path), "column", {}), lambda: open_text(path, how.encoding), how, how.separator)
    return [table] if table.lines is not None else []


def list_text_columns(path: Path, how: Reading) -> list[str]:
    """Return the names of the columns from the first lines; none if these hold no table."""
    with open_text(path, how.encoding) as file, suppress(ValueError):
        return layout_of(str(path), _head(str(path), file), how, how.separator).names
    return []


def parsed(empty: Table, opened: Callable[[], AbstractContextManager[IO[str]]], how: Reading, given: str = "") -> Table:
    """Return ``empty`` with the table in a text; ``given`` is its separator, if that is known."""
    pandas = optional_module("file", "pandas", "pandas")
    try:
        with opened() as file:
            layout = layout_of(empty.file, _head(empty.file, file), how, given)
            if not how.share:
                return _parse_rows(pandas, empty, layout, how, file)
            if how.task not in layout.names:
                raise ValueError("no column names the tasks")
            layout = layout._replace(start=0) if how.share[0] else layout
            with read_range(Path(empty.file), how.share, layout, cast(TextIO, file).encoding) as rows:
                return _parse_rows(pandas, empty, layout, how, rows)
    except (ValueError, OSError) as error:  # the errors of pandas and of csv
        if line := re.search(r"Expected \d+ fields in line (\d+)", str(error)):
            raise _too_long(empty, int(line[1]) - 1 + layout.start) from None
        raise unreadable(empty.place, error, "Write it again with a header and rows of equal length.") from error


def _parse_rows(pandas: Any, empty: Table, layout: Layout, how: Reading, file: IO[str]) -> Table:
    late = set[int]()
    table = None
    while table is None:
        file.seek(0)
        body = _Body(empty, layout, how, late)
        rest = _Rest(empty.file, layout, file)
        table = body.table(pandas, rest)
        late = body.text
    if rest.lines > body.rows or rest.longest > CELL.most:
        file.seek(0)
        _check_cells(empty, layout, file)
    return table


def _head(path: str, file: IO[str]) -> list[str]:
    lines: list[str] = []
    size = 0
    rows = 0
    quotes = 0
    while (rows < HEAD[0] if size < HEAD[2] else len(lines) < HEAD[1]) and (
        line := file.readline(LINE * CELL.most + 1)
    ):
        CELL.check(path, -(-len(line) // LINE))
        lines.append(line)
        size += len(line)
        quotes += line.count('"')
        rows += quotes % 2 == 0
    return lines


def _too_long(table: Table, line: int) -> ConfigError:
    way = "or remove cells beside the table" if table.part else "and put quotes around cells that hold the separator"
    return ConfigError(f"{table.place}, line {line}: the row is longer than its header. Name every column, {way}.")


def _check_cells(table: Table, layout: Layout, file: IO[str]) -> None:
    """Raise ConfigError for a cell beyond the limit, or one in which a stray quotation mark has caught whole rows."""
    tight = re.compile(rf"{re.escape(layout.separator)}(?! )")  # In prose, a blank follows the separator.
    needed = max(2, sum(map(bool, layout.names)) - 1)
    for start, end, cells in records_in(file, layout.separator):
        if (longest := max(map(len, cells))) > CELL.most:
            CELL.check(table.file, longest)
        if start >= layout.start and end > start + 1 and not table.part and layout.separator != BLANKS:
            lines = [*filter(None, layout.separator.join(cells).split("\n"))]
            if len(lines) > 1 and all(len(tight.findall(line)) >= needed for line in lines):
                raise ConfigError(
                    f"{table.place}, line {start + 1}: a quotation mark opens a cell that takes in the rows up to line "
                    f"{end}. Remove it."
                )


class _Rest(io.TextIOBase):
    """The rows of a file below a header of numbers, with one column more than any row should have."""

    def __init__(self, path: str, layout: Layout, file: IO[str]) -> None:
        header = layout.separator.join(f'"{column}"' for column in range(len(layout.names) + 1))
        self._start = f"{header}\n"
        for _ in range(layout.start):
            file.readline()
        self._path = path
        self._file = file
        self._line = 0
        ends = r"\s" if layout.separator == BLANKS else rf"{re.escape(layout.separator)}\n"
        self._gap = re.compile(rf"NA(?<![^{ends}]NA)(?![^{ends}])") if layout.bare_gaps else None
        self._in_quotes = 0
        self.lines = -1
        """The number of lines below the header."""
        self.longest = 0
        """The length of the longest line, if it is beyond the limit of a cell."""

    def read(self, size: int | None = -1, /) -> str:
        text = self._start or self._file.read(max(1, min(2**18, CELL.most)))
        self._start = ""
        if self._gap and not text.endswith("\n"):
            ending = self._file.readline(LINE * CELL.most + 1)
            self.longest = max(self.longest, len(text) - text.rfind("\n") + len(ending))
            text += ending
        # Only a line that reaches beyond a block can be longer than the longest cell.
        breaks = text.count("\n")
        self.lines += breaks + bool(self._line and not text)
        self.longest = max(self.longest, self._line + (text.find("\n") if breaks else len(text)))
        self._line = len(text) - 1 - text.rfind("\n") if breaks or not text else self._line + len(text)
        CELL.check(self._path, -(-self.longest // LINE))
        return self._empty_gaps(text, self._gap) if self._gap else text

    def _empty_gaps(self, lines: str, gap: re.Pattern[str]) -> str:
        """Return whole lines with an empty cell for each bare NA, which pandas could not tell from a quoted one."""
        pieces = gap.split(lines)
        for index, piece in enumerate(pieces):
            self._in_quotes ^= piece.count('"') % 2
            pieces[index] += "NA" if self._in_quotes else '""'
        return "".join(pieces)[:-2]


class _Chunk(NamedTuple):
    columns: list[Any]
    lines: NDArray[np.int64]

    def only(self, kept: Mask) -> _Chunk:
        return self if kept.all() else _Chunk([column[kept] for column in self.columns], self.lines[kept])


class _Body:
    """One reading of the rows."""

    def __init__(self, empty: Table, layout: Layout, how: Reading, late: set[int]) -> None:
        self._empty = empty
        self._layout = layout
        self._how = how
        self._names = [*layout.names, ""]
        self._dropped = {*(how.drop if layout.numbered else how.list_unused(layout.names))}
        self._notes = list(layout.notes)
        counts = Counter(filter(self._keeps, layout.names))
        if doubled := next((name for name, count in counts.items() if count > 1), ""):
            raise ConfigError(f"{empty.place} has two columns with the name {shown(doubled)}. Rename one.")
        named = how.as_text | {*filter(IDENTIFIER.fullmatch, layout.names if how.features else ())}
        self._declared = late | {
            column
            for column, kinds in enumerate(layout.kinds)
            if layout.names[column] in named
            or kinds & {Kind.PADDED, Kind.TRUTH}
            or (kinds & {Kind.EITHER, Kind.GAP_OR_NAME} and Kind.POINT not in kinds)
        }
        self.text = set(self._declared)
        """columns that turn out to need their text"""
        self._typed = set[int]()
        self.rows = 0
        """so far, with the empty ones"""

    def table(self, pandas: Any, rest: _Rest) -> Table | None:
        """Return the table; None if it must be read again, with the columns in ``text`` as text."""
        kept: list[_Chunk] = []
        last: list[_Chunk] = []  # a footer may begin in the last chunk but one
        for chunk in self._chunks(pandas, rest):
            last.append(chunk)
            if len(last) > 2:
                kept.append(self._own(last.pop(0)))
        if not last and (self._empty.is_sheet or self._how.share):
            raise ConfigError(f"{self._empty.place} has no rows.")
        if not last:
            return self._empty
        if not self._how.share:
            self._remove_footer(last)
        elif self._how.share[1] == 1 and self._looks_like_footer(last[-1]):
            raise ValueError("only the other shares can tell whether the last row is a footer")
        kept += map(self._own, last)
        if self.text & self._typed:
            return None
        return self._empty._replace(
            columns=self._join(kept),
            notes=tuple(dict.fromkeys(self._notes)),
            lines=np.concatenate([chunk.lines for chunk in kept]),
            dropped=tuple(name for name in self._names if name in self._dropped),
            numbered=self._layout.numbered,
            separator=self._layout.separator,
            parsed_rows=self.rows,
            bare_gaps=self._layout.bare_gaps,
        )

    def _remove_footer(self, chunks: list[_Chunk]) -> None:
        while (len(chunks) > 1 or len(chunks[0].lines) > 1) and self._ends_in_footer(chunks[-1]):
            chunk = chunks.pop()
            if len(chunk.lines) > 1:
                chunks.append(chunk.only(np.arange(len(chunk.lines)) < len(chunk.lines) - 1))

    def _join(self, chunks: Sequence[_Chunk]) -> dict[str, Any]:
        """Return the kept columns, and take them out of the chunks so that the table is in memory once."""
        columns = {}
        for index, name in enumerate(self._names):
            if self._keeps(name):
                columns[name] = joined([chunk.columns[index] for chunk in chunks])
                for chunk in chunks:
                    chunk.columns[index] = None
        return columns

    def _keeps(self, name: str) -> bool:
        return bool(name) and name not in self._dropped

    def _chunks(self, pandas: Any, rest: _Rest) -> Iterator[_Chunk]:
        """Yield the rows that are not empty and do not repeat the header."""
        dropped = {str(index): DROPPED for index, name in enumerate(self._names) if name in self._dropped}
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
                columns = [self._column(index, series) for index, (_, series) in enumerate(frame.items())]
                self.rows += len(frame)
                kept = _find_filled_rows(columns) & ~self._repeat_header(columns)
                if kept.any():
                    yield _Chunk(columns, frame.index.to_numpy(np.int64) + self._layout.first).only(kept)

    def _repeat_header(self, columns: Sequence[Any]) -> Mask:
        """Return which rows repeat the header, as they do where files were joined."""
        triples = zip(self._layout.header, self._names, columns, strict=False)
        named = [(cell, column) for cell, name, column in triples if self._keeps(name)]
        if len(named) < 2 or not all(isinstance(column, Text) and cell in column.values for cell, column in named):
            return np.zeros(len(columns[0]), np.bool_)
        self._notes.append("rows that repeat the header are left out")
        repeats: Mask = np.all([column.where(cell.__eq__) for cell, column in named], axis=0)
        return repeats

    def _column(self, index: int, series: Any) -> Any:
        if self._names[index] in self._dropped:
            return series.to_numpy(DROPPED)
        if series.dtype.kind in "iuf":
            numbers = series.to_numpy()
            known = numbers[~np.isnan(numbers)] if numbers.dtype.kind == "f" else numbers
            if len(known):
                self._typed.add(index)
                if numbers.dtype.kind == "f" and not self._has_points(index, known):
                    self.text.add(index)
            return numbers
        codes, uniques = series.factorize()
        values = uniques.tolist()
        self.text.add(index)
        if not all(isinstance(value, str) for value in values):  # pandas has taken them for truth values
            self._typed.add(index)
            values = [*map(str, values)]
        CELL.check(self._empty.file, max(map(len, values), default=0))
        return Text(["", *map(tidy, values)], codes + 1)

    def _has_points(self, index: int, numbers: NDArray[Any]) -> bool:
        """Return whether the points in a column cannot divide thousands, and floats have lost no digit of it."""
        if index < len(self._layout.kinds) and Kind.POINT in self._layout.kinds[index]:
            return True
        size = np.abs(numbers)
        whole = size == np.rint(size)
        proof = ~whole & ((size < 1) | (size > 1000))
        return bool(proof.any() or (whole.all() and self._layout.separator == "," and not are_beyond_floats(size)))

    def _ends_in_footer(self, chunk: _Chunk) -> bool:
        first = next(column for column in chunk.columns if _find_filled(column)[-1])
        if not isinstance(first, Text) and first.dtype.kind == "S":
            first = Text.of(first[first == first[-1]])
        if not isinstance(first, Text) or np.count_nonzero(first.codes == first.codes[-1]) > 1:
            return False
        if is_no_data := self._looks_like_footer(chunk):
            self._notes.append(f"row {chunk.lines[-1] + 1}, {shown(first.cell(-1))}, holds no data and is left out")
        return is_no_data

    def _looks_like_footer(self, chunk: _Chunk) -> bool:
        named = [one for name, one in zip(self._names, chunk.columns, strict=True) if name or _find_filled(one).any()]
        return is_footer([tidy(Text.of(column[-1:]).cell(0)) for column in named])

    def _own(self, chunk: _Chunk) -> _Chunk:
        """Return the rows and columns that are kept; raise ConfigError for cells without a header."""
        self._check_unnamed(chunk)
        for index, name in enumerate(self._names):
            if not self._keeps(name):
                chunk.columns[index] = np.zeros(len(chunk.lines), np.bool_)
        task = self._how.task
        if self._how.keep is None or task not in self._names or task in self._dropped:
            return chunk
        return chunk.only(chunk.columns[self._names.index(task)].where(self._how.keep))

    def _check_unnamed(self, chunk: _Chunk) -> None:
        """Raise ConfigError for cells without a header, unless they come first and number the rows."""
        named = [index for index, name in enumerate(self._names) if name] or [0]
        for index, column in enumerate(chunk.columns):
            if self._names[index] or not (filled := _find_filled(column)).any():
                continue
            if index > named[-1]:
                row = int(chunk.lines[filled.argmax()]) - self._layout.first
                raise _too_long(self._empty, row + 1 + self._layout.start)
            if index > named[0] or len(np.unique(column.codes if isinstance(column, Text) else column)) < len(column):
                raise ConfigError(
                    f"{self._empty.place}: column {index + 1} has no name. Name it, or write frames with index=False."
                )
            self._notes.append("the first column has no name and numbers the rows: it is left out")


def _find_filled_rows(columns: Sequence[Any]) -> Mask:
    """Return which rows have a cell."""
    filled = np.zeros(len(columns[0]), np.bool_)
    for column in columns:
        if not filled.all():
            filled |= _find_filled(column)
    return filled


def _find_filled(column: Any) -> Mask:
    if isinstance(column, Text):
        return column.where(bool)
    filled: Mask = column != b"" if column.dtype.kind == "S" else column == column
    return filled
