"""What all readers take and return."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cached_property, lru_cache
from pathlib import Path
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import Kind, kind_of
from dmtl._inputs.text import folded, shown, tidy, visible
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask
from dmtl.data._disclosure import TableError
from dmtl.data.tables._formula.syntax import Formula
from dmtl.data.tables._labels.codebook import Codebook
from dmtl.data.tables.schema import Schema

__all__ = [
    "IDENTIFIER",
    "NONE",
    "Reading",
    "Rules",
    "Table",
    "Text",
    "are_beyond_floats",
    "concatenate_tables",
    "joined",
    "matched",
    "name_key",
    "shown",
    "spell_cell",
    "task_key",
    "unreadable",
]

IDENTIFIER = re.compile(r"(?i:(.*[ _.-])?id)|.*[a-z]I[dD]")
"""names of columns that identify rows"""
NONE = "none"
"""in place of the name of a column: there is no such column"""
_NO_MEMORY = re.compile(
    r"out of memory|not enough memory|allocate memory|alloc of size|bad_alloc|resources exhausted|launch worker thread",
    re.IGNORECASE,
)
"""how libraries report a lack of memory without raising MemoryError"""


class Text:
    """A column of text. It holds each different text once, so one long cell costs its own length and no more."""

    ndim = 1

    def __init__(self, values: Iterable[str], codes: NDArray[Any]) -> None:
        """Row i has the text ``values[codes[i]]``; ``values`` may repeat, and may have texts that no row has."""
        given = list(values)
        index: dict[str, int] = {}
        used = np.flatnonzero(np.bincount(codes, minlength=len(given)))
        numbers = np.zeros(len(given), np.int64)
        numbers[used] = [index.setdefault(given[code], len(index)) for code in used.tolist()]
        self.values: list[str] = list(index)
        self.codes: NDArray[np.int64] = numbers[codes]
        self.shape = self.codes.shape

    @classmethod
    def of(cls, column: Any) -> Text:
        """Return a column (m,) of any type as text; whole numbers have no decimals, and NaN is empty."""
        if isinstance(column, Text):
            return column
        values, codes = np.unique(column, return_inverse=True)
        return cls(map(spell_cell, values.tolist()), codes)

    @classmethod
    def repeated(cls, value: str, rows: int) -> Text:
        """Return a column with one text."""
        return cls([value], np.zeros(rows, np.int64))

    @classmethod
    def joined(cls, parts: Sequence[Text]) -> Text:
        """Return columns one below the other."""
        if len(parts) == 1:
            return parts[0]
        starts = np.cumsum([0, *(len(part.values) for part in parts[:-1])])
        codes = np.concatenate([part.codes + start for part, start in zip(parts, starts, strict=True)])
        return cls((value for part in parts for value in part.values), codes)

    def __len__(self) -> int:
        return len(self.codes)

    def __getitem__(self, rows: NDArray[Any] | slice) -> Text:
        return Text(self.values, self.codes[rows])

    def cell(self, row: int) -> str:
        """Return the text of a row."""
        return self.values[int(self.codes[row])]

    def mapped(self, change: Callable[[str], str]) -> Text:
        """Return the column with each text changed."""
        return Text(map(change, self.values), self.codes)

    def with_suffix(self, target: str) -> Text:
        """Return names of tasks as those of one of several targets: north/y1, or y1 where the rows have no task."""
        return self.mapped(lambda name: "/".join(filter(None, (name, target))))

    def where(self, test: Callable[[str], bool]) -> Mask:
        """Return which rows pass a test, (m,)."""
        passing: Mask = np.array([test(value) for value in self.values], np.bool_)[self.codes]
        return passing

    def kinds(self, gaps: Collection[str] = ()) -> NDArray[np.int8]:
        """Return the ``Kind`` of each of ``values``; ``gaps`` count as empty."""
        if not gaps:
            return self._kinds
        return np.where([value in gaps for value in self.values], Kind.EMPTY, self._kinds).astype(np.int8)

    def of_kind(self, kind: Kind, gaps: Collection[str] = ()) -> list[str]:
        """Return those of ``values`` that are of a kind."""
        return [self.values[code] for code in np.flatnonzero(self.kinds(gaps) == kind).tolist()]

    @cached_property
    def _kinds(self) -> NDArray[np.int8]:
        return np.array([kind_of(value) for value in self.values], np.int8)


def joined(parts: Sequence[Any]) -> Any:
    """Return the parts of a column one below the other; it is text if one of them is, or if digits would be lost."""
    if not any(isinstance(part, Text) for part in parts):
        whole = np.concatenate(parts)
        if whole.dtype.kind != "f" or not any(part.dtype.kind in "iu" and are_beyond_floats(part) for part in parts):
            return whole
    return Text.joined([*map(Text.of, parts)])


def are_beyond_floats(numbers: NDArray[Any]) -> bool:
    """Return whether some numbers are so large that floats cannot tell them from the next whole ones."""
    return bool((np.abs(numbers) >= (2**24 if numbers.dtype == np.float32 else 2**53)).any())


def spell_cell(value: Any) -> str:
    """Return a cell of any type as text."""
    if isinstance(value, float):
        return "" if value != value else str(int(value)) if value.is_integer() and abs(value) < 2**53 else str(value)
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)


_Reader = Callable[[Path, "Reading"], list["Table"]]


@dataclass(frozen=True)
class Rules:
    """The rules of reading that are no settings. Runs of formats 1 and 2 have others: ``former.FormerRules``."""

    has_schema: ClassVar[bool] = True
    """Whether a run stores its schema, and follows that of a run which it continues."""
    doubts_cells: ClassVar[bool] = True
    """Whether cells that look like mistakes are refused: other spellings, errors of a spreadsheet, a row of totals."""
    aligns_tables: ClassVar[bool] = True
    """Whether a column that is text in one table is read again as text in the others."""
    drops_empty_columns: ClassVar[bool] = True
    reads_frame_metadata: ClassVar[bool] = True
    """Whether the index of a frame can be a column, and its declared categories count."""
    reads_unchosen_tasks: ClassVar[bool] = True
    """Whether tasks that ``--tasks`` leaves out add their categories and classes also under mpirun."""
    texts_per_number: ClassVar[int] = 4
    """A column with at least so many texts for each number holds text."""
    texts_without_class: ClassVar[tuple[str, ...]] = ()
    """Targets that count as classes, although their rows are left out."""
    ignored_stems: ClassVar[tuple[str, ...]] = ("README", "LICENSE")
    """Files of a folder that are never data."""
    suffix_tiers: ClassVar[tuple[tuple[str, ...], ...]] = (
        (".npz", ".csv", ".tsv", ".parquet", ".svm", ".libsvm", ".xlsx", ".xlsm"),
        (".mat", ".h5", ".hdf5", ".data", ".dat", ".tab"),
        (".feather", ".arrow", ".ipc", ".dta", ".sav", ".zsav"),
        (".txt",),
    )
    """The files of a folder are those of the first tier that it has, as notes and results often lie next to them."""

    def clean(self, text: str) -> str:
        """Return a name or a cell as it is compared with others."""
        return tidy(text)

    def match_names(self, names: Collection[str], wanted: Iterable[str]) -> dict[str, str]:
        """Return the ``wanted`` spelling of each name that has another."""
        return matched(names, wanted)

    def choose_reader(self, usual: _Reader) -> _Reader:
        """Return the reader of a file, given the usual one for its suffix."""
        return usual

    def convert_types(self, tables: list[Table], how: Reading) -> list[Table]:
        """Return the tables of a process with the types from which their schema is made."""
        return tables

    def prepare_categories(self, table: Table, name: str) -> Table:
        """Return a table from which the column ``name`` is read as categories."""
        return table


class Reading(NamedTuple):
    """How files are read; ``data.File`` describes the settings."""

    task: str = "task"
    targets: tuple[str, ...] = ()
    group: str = ""
    test: str = ""
    drop: tuple[str, ...] = ()
    text: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()
    encoding: str = "utf-8"
    decimal: str = ""
    """a point, a comma, or empty"""
    header: str = "auto"
    sheet: str = ""
    onehot: bool = True
    fill: bool = True
    """whether features may be missing"""
    rules: Rules = Rules()
    features: tuple[str, ...] = ()
    """columns that must be there in place of the targets"""
    names: tuple[str, ...] = ()
    """further columns that are read as text, so that 001 is not 1"""
    only: tuple[str, ...] = ()
    """the columns that are needed, for readers that can leave out others; empty: all"""
    keep: Callable[[str], bool] | None = None
    """from the name of a task to whether its rows are kept; None: all are"""
    row_weights: str = ""
    exposure: str = ""
    min_groups: int = 0
    outvote: bool = False
    missing: str = ""
    """how missing features are filled in; see ``Pool.missing``"""
    stored: Schema | None = None
    """the schema of the run that this one continues"""
    trials: str = ""
    formula: Formula | None = None
    loss: str = ""
    """the loss, if a setting names it"""
    counted_rows: bool = False
    share: tuple[float, float] | None = None
    """the fractions of a text or Parquet table between which rows are read; None: all are"""
    separator: str = ""
    named_task: bool = False
    """whether the files of a folder are searched for the column of tasks"""
    revised: bool = True
    bare_gaps: bool = True
    """whether NA without quotation marks is a gap in a file that quotes its texts"""
    by_codes: bool = True
    labelled: str = "categories"
    keeps_type: bool = False
    """whether a dense array of features keeps its type, because the caller converts only some of its rows"""
    model: Schema | None = None
    """the schema of the model for which the rows are read, to predict or to continue its run"""
    model_names: Mapping[str, Collection[str]] = MappingProxyType({})
    """column -> the tasks or classes of that model"""
    site: str = ""
    """the task of the rows, if no column names it"""

    @property
    def other_encoding(self) -> str:
        """The encoding of texts that are not in UTF-8: the given one, or else that of the model's table, or none."""
        named = (self.encoding, self.model.encoding if self.model else "utf-8")
        return next((encoding for encoding in named if encoding != "utf-8"), "")

    @property
    def implies_counts(self) -> bool:
        """Whether the formula alone says that the targets are counts."""
        is_open = not (self.loss or self.stored or self.trials or self.exposure)
        return bool(is_open and self.formula and self.formula.implies_counts)

    @property
    def former(self) -> bool:
        """Whether these are the rules of formats 1 and 2, whose runs have no schema."""
        return not self.rules.has_schema

    @property
    def row_values(self) -> tuple[str, ...]:
        """The columns of numbers that are neither features nor targets, such as weights."""
        named = (self.row_weights, self.exposure, self.trials, *(self.formula.columns if self.formula else ()))
        others = ("", *self.targets, *(self.formula.predictors if self.formula else ()))
        return tuple(name for name in named if name not in others)

    def is_exact(self, column: str) -> bool:
        """Return whether the cells of a column are taken as they are spelt, however doubtful."""
        return not self.rules.doubts_cells or column in self.text

    def match_names(self, names: Collection[str], wanted: Iterable[str]) -> dict[str, str]:
        """Return the ``wanted`` spelling of each name that has another."""
        return self.rules.match_names(names, wanted)

    def spell_names(self, stored: Iterable[object]) -> list[str]:
        """Return the names of all columns of a table as the settings spell them."""
        names = [self.rules.clean(str(name).strip()) for name in stored]
        spellings = self.match_names(names, self.known)
        return [spellings.get(name, name) for name in names]

    def list_unused(self, names: Sequence[str]) -> tuple[str, ...]:
        """Return the columns whose cells no reader looks at. If a needed one is missing, an error lists the others."""
        needed = {*(self.formula.columns if self.formula and not self.formula.has_dot else self.features)}
        if not needed or self.former or not needed <= {*names}:
            return tuple(name for name in names if name in self.drop)
        used = {*self.known, *filter(IDENTIFIER.fullmatch, names if self.features else ())} - {*self.drop}
        return tuple(name for name in names if name and name not in used)

    @property
    def wanted(self) -> tuple[str, ...]:
        """The names by which the header, or the sheet with the data, is recognised."""
        return self.features or self.targets

    @property
    def as_text(self) -> set[str]:
        """The columns that are read as text."""
        return {self.task, self.group, *self.text, *self.names} - {""}

    @property
    def known(self) -> list[str]:
        """All names of columns that the caller has."""
        named = (self.task, *self.targets, self.group, self.test, *self.drop, *self.text, *self.features, *self.names)
        stored = self.stored.columns if self.stored else ()
        predictors = self.formula.predictors if self.formula else ()
        return [name for name in (*named, *self.row_values, *stored, *predictors) if name not in ("", NONE)]


class Table(NamedTuple):
    """The unchecked columns of a file or of one of its sheets, and the words for error messages."""

    file: str
    unit: str
    """'array' or 'column'"""
    columns: Mapping[str, Any]
    """arrays, with NaN where a number is missing; sparse rows; or ``Text``"""
    name: str = ""
    """the task of all its rows, where the file or its place names one"""
    part: str = ""
    """where it is in the file, for a message: sheet 'North'"""
    number: int = 0
    """its place among all tables of a run; ranks that share a table have the same"""
    rank: int = -1
    """the rank that tells the others about it; -1: one process has all tables"""
    notes: tuple[str, ...] = ()
    """what a reader may not expect"""
    lines: NDArray[np.int64] | None = None
    """the rows of the file that it has; None: all"""
    dropped: tuple[str, ...] = ()
    """columns of the file that were not kept"""
    numbered: int = 0
    """number of its columns, if it has no header"""
    separator: str = ""
    """between the cells of a text file"""
    marks: Mapping[str, str] = MappingProxyType({})
    """column -> the decimal marks that its numbers prove; under the empty name those of the whole table"""
    usual: str = ""
    """the decimal mark of columns that prove none"""
    expected: str = ""
    """the decimal mark that a trained model expects"""
    categorical: tuple[str, ...] = ()
    """columns that the file declares to be categories, although their cells may look like numbers"""
    orders: Mapping[str, tuple[str, ...]] = MappingProxyType({})
    """column -> its categories in the order that a frame declares"""
    is_sheet: bool = False
    parsed_rows: int = 0
    """the rows of a text, with the empty ones; the ``lines`` of a share do not count those of earlier shares"""
    has_text_target: bool = False
    """whether a frame holds a target as strings, even if they look like numbers"""
    ordered: tuple[str, ...] = ()
    """columns whose categories have ranks, so that their order holds without a formula too"""
    bare_gaps: bool = False
    """whether its file tells the gap NA from the text "NA" by quotation marks"""
    holds_codes: bool = False
    """whether its format keeps labels apart from the cells, as Stata and SPSS do"""
    codebooks: Mapping[str, Codebook] = MappingProxyType({})
    """column -> what the file declares about its codes"""

    def get_codebook(self, name: str) -> Codebook:
        """Return the codebook of a column, which may be empty."""
        return self.codebooks.get(name) or Codebook()

    @property
    def place(self) -> str:
        """The file, for a message."""
        return f"{self.file!r}, {self.part}" if self.part else repr(self.file)

    def at(self, name: str, row: int | None = None) -> str:
        """Return the place of a fault, for a message; rows count from 1 below the header."""
        if row is None:
            return f"{self.place}, {self.unit} {name!r}"
        return f"{self.place}, {self.unit} {name!r}, row {self._line(row)}"

    def row(self, row: int) -> str:
        """Return the place of a whole row."""
        return f"{self.place}, row {self._line(row)}"

    def _line(self, row: int) -> int:
        return (row if self.lines is None else int(self.lines[row])) + 1

    @property
    def held(self) -> str:
        """The names of its columns, for a message."""
        names = ", ".join(visible(name[:60]) for name in list(self.columns)[:20])
        return f"{names}, .." if len(self.columns) > 20 else names or "none"

    def get(self, name: str, role: str, hint: str = "") -> Any:
        """Return a column; raise ConfigError if it is missing. ``role`` is the setting that names it, if one does."""
        if name in self.columns:
            return self.columns[name]
        near = get_close_matches(name, list(self.columns)[:2000], n=1)
        near = near or [one for one in self.columns if one.startswith(f"{name}+")]
        guess = f" Did you mean {near[0]!r}?" if near else hint
        way = "Add it, or correct its name."
        if role:
            way = advise(f"data.{role}", "NAME", f"Name the {role} with {{}}.") or way
        if role in ("target", "drop", "text") and near and "+" in near[0]:
            way = advise(f"data.{role}", (near[0],), "A + joins names, so write {}.")
        elif role in ("drop", "text"):
            way = advise(f"data.{role}", None, "Correct the setting {}.")
        # A table without a header has cells in place of names, so the summary lists none.
        fault = f"{self.place} has no {self.unit} {name!r}."
        error = TableError(fault + guess + f" It has: {self.held}. " + way, f"{fault} " + way)
        error._unknown_name = (name, tuple(self.columns))
        raise error

    def text(self, name: str) -> Text:
        """Return a column as text; raise ConfigError if it holds no names or numbers."""
        column = self.columns[name]
        if column.ndim != 1:
            raise ConfigError(f"{self.at(name)} has {column.ndim} axes; it needs one, a value for each row.")
        if not isinstance(column, Text) and column.dtype.kind not in "biufSU":
            raise ConfigError(f"{self.at(name)} holds {column.dtype}. Give names or numbers.")
        return Text.of(column)

    def only(self, kept: Mask) -> Table:
        """Return some of the rows."""
        if kept.all():
            return self
        rows = np.flatnonzero(kept)
        columns = {name: one[rows] if one.shape[:1] == kept.shape else one for name, one in self.columns.items()}
        return self._replace(columns=columns, lines=rows if self.lines is None else self.lines[rows])

    def sites(self, how: Reading) -> Text:
        """Return the task of each row."""
        if how.task in self.columns:
            return self.text(how.task)
        return Text.repeated(self.name, len(self.columns[how.targets[0]]))

    def kept(self, how: Reading) -> Table:
        """Return the rows of the tasks that ``how.keep`` chooses; all, if no column names them."""
        return self.only(self.text(how.task).where(how.keep)) if how.keep and how.task in self.columns else self

    def renamed(self, wanted: Iterable[str], rules: Rules = Rules()) -> Table:
        """Return the table with the ``wanted`` spellings of its names."""
        new = rules.match_names(self.columns, wanted)
        if not new:
            return self
        columns = {new.get(name, name): column for name, column in self.columns.items()}
        codebooks = {new.get(name, name): book for name, book in self.codebooks.items()}
        return self._replace(columns=columns, codebooks=codebooks)


def concatenate_tables(tables: list[Table]) -> Table:
    """Return the rows of tables one below the other, under the name of the first; they must have the same columns."""
    first = tables[0]
    for table in tables:
        if table.columns.keys() != first.columns.keys():
            raise ConfigError(f"{table.place} has other columns than {first.place}. Make them alike.")
    columns = {name: joined([table.columns[name] for table in tables]) for name in first.columns}
    lines = [table.lines for table in tables if table.lines is not None]
    return first._replace(columns=columns, lines=joined(lines) if len(lines) == len(tables) else None)


@lru_cache(1024)
def name_key(name: str) -> str:
    """Return what the spellings of a column's name have in common: Patient Id is patient_id."""
    return folded(tidy(name).replace("_", " "))


def task_key(name: str) -> str:
    """Return the same of a task: frames and spreadsheets turn 1 into 1.0, but 001 is not 1."""
    return folded(re.sub(r"^(-?\d+)[.,]0+$", r"\1", name))


def matched(names: Collection[str], wanted: Iterable[str]) -> dict[str, str]:
    """Return, for names that differ from a missing ``wanted`` one only in their spelling, that one."""
    present = set(names)
    asked = dict.fromkeys(wanted)
    missing = [name for name in asked if name not in present]
    spare = dict[str, list[str]]()
    for name in names if missing else ():
        if name and name not in asked:
            spare.setdefault(name_key(name), []).append(name)
    return {spare[key][0]: name for name in missing if len(spare.get(key := name_key(name), ())) == 1}


def unreadable(source: str, error: BaseException, way: str) -> ConfigError:
    """Return the error for a file that a library has refused; a broken one can make it raise nearly anything."""
    if isinstance(error, ConfigError):
        return error
    why = visible(" ".join(str(error).split())[:300]).rstrip(".") or type(error).__name__
    if isinstance(error, MemoryError) or _NO_MEMORY.search(str(error)):
        return ConfigError(
            f"{source} does not fit into memory: {why}. Give the job more memory, divide the tasks among machines, or "
            "leave out columns" + advise("data.drop", None, " with {}") + "."
        )
    return ConfigError(f"{source} cannot be read: {why}. {way}")
