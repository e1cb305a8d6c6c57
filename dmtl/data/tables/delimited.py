"""Reading delimited text files with pandas, one chunk of rows at a time.

A column stays numeric only if its text could mean nothing else. Any other column is kept as ``Text``, and the schema
decides its type. If a column turns out to need its text late in the file, the file is read again. The decision is made
before rows are selected, so it is the same on all ranks. Of a dropped column, only the first bytes of each cell are
read, in order to recognise empty rows and totals. If several processes divide a file among them, ``options.share``
gives the range of this process as two fractions of the file.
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

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask
from dmtl.data.optional import import_optional_module
from dmtl.data.tables._byte_ranges import read_range
from dmtl.data.tables.layout import BLANKS, Layout, detect_layout, is_footer, iterate_records
from dmtl.data.tables.streams import open_text
from dmtl.data.tables.table import (
    IDENTIFIER,
    ReadOptions,
    Table,
    Text,
    concatenate_columns,
    is_beyond_float_precision,
    make_unreadable_error,
)
from dmtl.inputs.cells import Kind
from dmtl.inputs.files import CELL
from dmtl.inputs.text import normalise_name, quote_cell

CHUNK_CELLS = 2**21
"""The number of cells that are parsed at a time."""
MIN_CHUNK_ROWS = 256
"""The minimum number of rows that are parsed at a time, however wide they are."""
HEAD_LIMITS = 100, 12, 2**18
"""The layout is inferred from the first 100 rows, or from at least 12 lines once 2**18 characters have been read."""
MAX_LINE_IN_CELLS = 32
"""The maximum length of a line, as a multiple of the maximum length of a cell."""
DROPPED_DTYPE = "S32"
"""The dtype of a dropped column, which keeps only the first bytes of each cell."""


def read_delimited(path: Path, options: ReadOptions) -> list[Table]:
    """Return a list with the table of a text file, or an empty list if the file has no rows."""
    with open_text(path, options.encoding, options.inspects_text) as file:
        encoding = file.encoding
    empty_table = Table(str(path), "column", {})
    table = parse_text_table(empty_table, lambda: open_text(path, encoding), options, options.separator)
    if encoding != options.encoding and encoding == "utf-8":
        table = table._replace(notes=(*table.notes, f"valid UTF-8 is read as such, and not as {options.encoding}"))
    return [table] if table.lines is not None else []


def list_text_columns(path: Path, options: ReadOptions) -> list[str]:
    """Return the column names from the first lines of a text file, or an empty list if these lines hold no table."""
    with open_text(path, options.encoding, options.inspects_text) as file, suppress(ValueError):
        return detect_layout(str(path), _read_head(str(path), file), options, options.separator).names
    return []


def parse_text_table(
    empty_table: Table,
    open_stream: Callable[[], AbstractContextManager[IO[str]]],
    options: ReadOptions,
    separator: str = "",
) -> Table:
    """Return the table ``empty_table`` filled with the rows of the text that ``open_stream`` opens.

    The separator is guessed unless ``separator`` is set.
    """
    pandas = import_optional_module("file", "pandas", "pandas")
    try:
        with open_stream() as file:
            layout = detect_layout(empty_table.file, _read_head(empty_table.file, file), options, separator)
            if not options.share:
                return _parse_rows(pandas, empty_table, layout, options, file)
            if options.task not in layout.names:
                raise ValueError("no column names the tasks")
            layout = layout._replace(start=0) if options.share[0] else layout
            with read_range(Path(empty_table.file), options.share, layout, cast(TextIO, file).encoding) as rows:
                return _parse_rows(pandas, empty_table, layout, options, rows)
    except (ValueError, OSError) as error:  # These are the errors of pandas and of csv.
        if line := re.search(r"Expected \d+ fields in line (\d+)", str(error)):
            raise _make_long_row_error(empty_table, int(line[1]) - 1 + layout.start) from None
        raise make_unreadable_error(
            empty_table.location, error, "Write it again with a header and rows of equal length."
        ) from error


def _parse_rows(pandas: Any, empty_table: Table, layout: Layout, options: ReadOptions, file: IO[str]) -> Table:
    """Parse the rows of a file, and start again whenever a numeric column turns out to need its text."""
    late_text_columns = set[int]()
    table = None
    while table is None:
        file.seek(0)
        parser = _Body(empty_table, layout, options, late_text_columns)
        row_stream = _Rest(empty_table.file, layout, file)
        table = parser.parse_table(pandas, row_stream)
        late_text_columns = parser.text
    if row_stream.lines > parser.rows or row_stream.longest > CELL.maximum:
        file.seek(0)
        _check_cells(empty_table, layout, file)
    return table


def _read_head(path: str, file: IO[str]) -> list[str]:
    """Return the first lines of a file, from which its layout is inferred."""
    lines: list[str] = []
    size = 0
    row_count = 0
    quote_count = 0
    while (row_count < HEAD_LIMITS[0] if size < HEAD_LIMITS[2] else len(lines) < HEAD_LIMITS[1]) and (
        line := file.readline(MAX_LINE_IN_CELLS * CELL.maximum + 1)
    ):
        CELL.check(path, -(-len(line) // MAX_LINE_IN_CELLS))
        lines.append(line)
        size += len(line)
        quote_count += line.count('"')
        row_count += quote_count % 2 == 0
    return lines


def _make_long_row_error(table: Table, line: int) -> ConfigError:
    advice = "or remove cells beside the table" if table.part else "and put quotes around cells that hold the separator"
    return ConfigError(
        f"{table.location}, line {line}: the row is longer than its header. Name every column, {advice}."
    )


def _check_cells(table: Table, layout: Layout, file: IO[str]) -> None:
    """Raise ConfigError if a cell exceeds the length limit, or if a stray quotation mark has swallowed whole rows."""
    unspaced_separator = re.compile(rf"{re.escape(layout.separator)}(?! )")  # In prose, a blank follows the separator.
    min_separators = max(2, sum(map(bool, layout.names)) - 1)
    for start, end, cells in iterate_records(file, layout.separator):
        if (max_length := max(map(len, cells))) > CELL.maximum:
            CELL.check(table.file, max_length)
        if start >= layout.start and end > start + 1 and not table.part and layout.separator != BLANKS:
            lines = [*filter(None, layout.separator.join(cells).split("\n"))]
            if len(lines) > 1 and all(len(unspaced_separator.findall(line)) >= min_separators for line in lines):
                raise ConfigError(
                    f"{table.location}, line {start + 1}: a quotation mark opens a cell that takes in the rows up to "
                    f"line {end}. Remove it."
                )


class _Rest(io.TextIOBase):
    """A stream of a file's rows under a header of column numbers, which has one extra column to detect long rows."""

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
        """Return the header first and then the next block of text, while counting lines and checking their length."""
        text = self._start or self._file.read(max(1, min(2**18, CELL.maximum)))
        self._start = ""
        if self._gap and not text.endswith("\n"):
            rest_of_line = self._file.readline(MAX_LINE_IN_CELLS * CELL.maximum + 1)
            self.longest = max(self.longest, len(text) - text.rfind("\n") + len(rest_of_line))
            text += rest_of_line
        # Only a line that reaches beyond a block can be longer than the longest cell.
        line_break_count = text.count("\n")
        self.lines += line_break_count + bool(self._line and not text)
        self.longest = max(self.longest, self._line + (text.find("\n") if line_break_count else len(text)))
        self._line = len(text) - 1 - text.rfind("\n") if line_break_count or not text else self._line + len(text)
        CELL.check(self._path, -(-self.longest // MAX_LINE_IN_CELLS))
        return self._blank_unquoted_na(text, self._gap) if self._gap else text

    def _blank_unquoted_na(self, lines: str, gap_pattern: re.Pattern[str]) -> str:
        """Return whole lines with an empty cell for each unquoted NA, which pandas cannot distinguish from "NA"."""
        segments = gap_pattern.split(lines)
        for index, segment in enumerate(segments):
            self._in_quotes ^= segment.count('"') % 2
            segments[index] += "NA" if self._in_quotes else '""'
        return "".join(segments)[:-2]


class _Chunk(NamedTuple):
    columns: list[Any]
    lines: NDArray[np.int64]

    def select_rows(self, row_mask: Mask) -> _Chunk:
        return self if row_mask.all() else _Chunk([column[row_mask] for column in self.columns], self.lines[row_mask])


class _Body:
    """One pass of parsing over the rows of a file."""

    def __init__(self, empty_table: Table, layout: Layout, options: ReadOptions, late_text_columns: set[int]) -> None:
        self._empty = empty_table
        self._layout = layout
        self._how = options
        self._names = [*layout.names, ""]
        self._dropped = {*(options.drop if layout.numbered else options.list_unused(layout.names))}
        self._notes = list(layout.notes)
        counts = Counter(filter(self._is_column_kept, layout.names))
        if duplicate_name := next((name for name, count in counts.items() if count > 1), ""):
            raise ConfigError(
                f"{empty_table.location} has two columns with the name {quote_cell(duplicate_name)}. Rename one."
            )
        text_names = options.text_columns | {*filter(IDENTIFIER.fullmatch, layout.names if options.features else ())}
        self._declared = late_text_columns | {
            column
            for column, kinds in enumerate(layout.kinds)
            if layout.names[column] in text_names
            or kinds & {Kind.PADDED, Kind.TRUTH}
            or (kinds & {Kind.EITHER, Kind.GAP_OR_NAME} and Kind.POINT not in kinds)
        }
        self.text = set(self._declared)
        """The indices of the columns that turn out to need their text."""
        self._typed = set[int]()
        self.rows = 0
        """The number of rows parsed so far, including empty rows."""

    def parse_table(self, pandas: Any, row_stream: _Rest) -> Table | None:
        """Return the table, or None if it must be parsed again with the columns in ``self.text`` as text."""
        chunks: list[_Chunk] = []
        last_chunks: list[_Chunk] = []  # A footer may begin in the last chunk but one.
        for chunk in self._parse_chunks(pandas, row_stream):
            last_chunks.append(chunk)
            if len(last_chunks) > 2:
                chunks.append(self._filter_chunk(last_chunks.pop(0)))
        if not last_chunks and (self._empty.is_sheet or self._how.share):
            raise ConfigError(f"{self._empty.location} has no rows.")
        if not last_chunks:
            return self._empty
        if not self._how.share:
            self._remove_footer(last_chunks)
        elif self._how.share[1] == 1 and self._is_last_row_footer_like(last_chunks[-1]):
            raise ValueError("only the other shares can tell whether the last row is a footer")
        chunks += map(self._filter_chunk, last_chunks)
        if self.text & self._typed:
            return None
        return self._empty._replace(
            columns=self._join_chunks(chunks),
            notes=tuple(dict.fromkeys(self._notes)),
            lines=np.concatenate([chunk.lines for chunk in chunks]),
            dropped=tuple(name for name in self._names if name in self._dropped),
            numbered=self._layout.numbered,
            separator=self._layout.separator,
            parsed_rows=self.rows,
            bare_gaps=self._layout.bare_gaps,
        )

    def _remove_footer(self, chunks: list[_Chunk]) -> None:
        """Remove trailing rows of totals or remarks from ``chunks`` in place, but leave at least one row."""
        while (len(chunks) > 1 or len(chunks[0].lines) > 1) and self._has_footer(chunks[-1]):
            chunk = chunks.pop()
            if len(chunk.lines) > 1:
                chunks.append(chunk.select_rows(np.arange(len(chunk.lines)) < len(chunk.lines) - 1))

    def _join_chunks(self, chunks: Sequence[_Chunk]) -> dict[str, Any]:
        """Return the kept columns, and remove them from the chunks so that the table is in memory only once."""
        columns = {}
        for index, name in enumerate(self._names):
            if self._is_column_kept(name):
                columns[name] = concatenate_columns([chunk.columns[index] for chunk in chunks])
                for chunk in chunks:
                    chunk.columns[index] = None
        return columns

    def _is_column_kept(self, name: str) -> bool:
        return bool(name) and name not in self._dropped

    def _parse_chunks(self, pandas: Any, row_stream: _Rest) -> Iterator[_Chunk]:
        """Yield chunks of the rows that are not empty and do not repeat the header."""
        dropped_dtypes = {str(index): DROPPED_DTYPE for index, name in enumerate(self._names) if name in self._dropped}
        with pandas.read_csv(
            row_stream,
            sep=r"\s+" if self._layout.separator == BLANKS else self._layout.separator,
            index_col=False,
            dtype={str(column): object for column in self._declared} | dropped_dtypes,
            keep_default_na=False,
            na_values=[""],
            skipinitialspace=True,
            skip_blank_lines=False,
            low_memory=False,
            chunksize=max(MIN_CHUNK_ROWS, CHUNK_CELLS // len(self._names)),
        ) as frames:
            for frame in frames:
                columns = [self._convert_column(index, series) for index, (_, series) in enumerate(frame.items())]
                self.rows += len(frame)
                is_data_row = _find_filled_rows(columns) & ~self._find_repeated_headers(columns)
                if is_data_row.any():
                    yield _Chunk(columns, frame.index.to_numpy(np.int64) + self._layout.first).select_rows(is_data_row)

    def _find_repeated_headers(self, columns: Sequence[Any]) -> Mask:
        """Return the mask of the rows that repeat the header, which occur where files were concatenated."""
        triples = zip(self._layout.header, self._names, columns, strict=False)
        header_columns = [(cell, column) for cell, name, column in triples if self._is_column_kept(name)]
        if len(header_columns) < 2 or not all(
            isinstance(column, Text) and cell in column.values for cell, column in header_columns
        ):
            return np.zeros(len(columns[0]), np.bool_)
        self._notes.append("rows that repeat the header are left out")
        is_header: Mask = np.all([column.match_rows(cell.__eq__) for cell, column in header_columns], axis=0)
        return is_header

    def _convert_column(self, index: int, series: Any) -> Any:
        """Return a chunk's column as numbers or as ``Text``, and record whether the column needs its text."""
        if self._names[index] in self._dropped:
            return series.to_numpy(DROPPED_DTYPE)
        if series.dtype.kind in "iuf":
            numbers = series.to_numpy()
            valid_numbers = numbers[~np.isnan(numbers)] if numbers.dtype.kind == "f" else numbers
            if len(valid_numbers):
                self._typed.add(index)
                if numbers.dtype.kind == "f" and not self._has_unambiguous_floats(index, valid_numbers):
                    self.text.add(index)
            return numbers
        codes, uniques = series.factorize()
        values = uniques.tolist()
        self.text.add(index)
        if not all(isinstance(value, str) for value in values):  # pandas has parsed them as Booleans.
            self._typed.add(index)
            values = [*map(str, values)]
        CELL.check(self._empty.file, max(map(len, values), default=0))
        return Text(["", *map(normalise_name, values)], codes + 1)

    def _has_unambiguous_floats(self, index: int, numbers: NDArray[Any]) -> bool:
        """Return whether a column's points cannot be thousands separators, and its floats have lost no digits."""
        if index < len(self._layout.kinds) and Kind.POINT in self._layout.kinds[index]:
            return True
        magnitudes = np.abs(numbers)
        is_integer = magnitudes == np.rint(magnitudes)
        has_decimal_point = ~is_integer & ((magnitudes < 1) | (magnitudes > 1000))
        return bool(
            has_decimal_point.any()
            or (is_integer.all() and self._layout.separator == "," and not is_beyond_float_precision(magnitudes))
        )

    def _has_footer(self, chunk: _Chunk) -> bool:
        """Return whether a chunk's last row is a footer whose first filled cell is unique, and add a note if so."""
        label_column = next(column for column in chunk.columns if _find_filled_cells(column)[-1])
        if not isinstance(label_column, Text) and label_column.dtype.kind == "S":
            label_column = Text.from_column(label_column[label_column == label_column[-1]])
        if not isinstance(label_column, Text) or np.count_nonzero(label_column.codes == label_column.codes[-1]) > 1:
            return False
        if is_no_data := self._is_last_row_footer_like(chunk):
            self._notes.append(
                f"row {chunk.lines[-1] + 1}, {quote_cell(label_column.get_cell(-1))}, holds no data and is left out"
            )
        return is_no_data

    def _is_last_row_footer_like(self, chunk: _Chunk) -> bool:
        """Return whether a chunk's last row looks like totals or a remark, whether or not its label is unique."""
        used_columns = [
            cells
            for name, cells in zip(self._names, chunk.columns, strict=True)
            if name or _find_filled_cells(cells).any()
        ]
        return is_footer([normalise_name(Text.from_column(column[-1:]).get_cell(0)) for column in used_columns])

    def _filter_chunk(self, chunk: _Chunk) -> _Chunk:
        """Return the chunk with only the wanted tasks and columns; raise ConfigError for cells without a header."""
        self._check_unnamed_columns(chunk)
        for index, name in enumerate(self._names):
            if not self._is_column_kept(name):
                chunk.columns[index] = np.zeros(len(chunk.lines), np.bool_)
        task = self._how.task
        if self._how.keep is None or task not in self._names or task in self._dropped:
            return chunk
        return chunk.select_rows(chunk.columns[self._names.index(task)].match_rows(self._how.keep))

    def _check_unnamed_columns(self, chunk: _Chunk) -> None:
        """Raise ConfigError for cells without a header, unless they come first and number the rows."""
        named_indices = [index for index, name in enumerate(self._names) if name] or [0]
        for index, column in enumerate(chunk.columns):
            if self._names[index] or not (is_filled := _find_filled_cells(column)).any():
                continue
            if index > named_indices[-1]:
                row = int(chunk.lines[is_filled.argmax()]) - self._layout.first
                raise _make_long_row_error(self._empty, row + 1 + self._layout.start)
            if index > named_indices[0] or len(np.unique(column.codes if isinstance(column, Text) else column)) < len(
                column
            ):
                raise ConfigError(
                    f"{self._empty.location}: column {index + 1} has no name. Name it, or write frames with "
                    f"index=False."
                )
            self._notes.append("the first column has no name and numbers the rows: it is left out")


def _find_filled_rows(columns: Sequence[Any]) -> Mask:
    """Return the mask of the rows that have at least one non-empty cell."""
    is_filled = np.zeros(len(columns[0]), np.bool_)
    for column in columns:
        if not is_filled.all():
            is_filled |= _find_filled_cells(column)
    return is_filled


def _find_filled_cells(column: Any) -> Mask:
    """Return the mask of the cells of a column that are neither empty nor NaN."""
    if isinstance(column, Text):
        return column.match_rows(bool)
    is_filled: Mask = column != b"" if column.dtype.kind == "S" else column == column
    return is_filled
