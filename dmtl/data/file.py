"""The user's data: a file with a task column, or a folder with a file per task."""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar, Literal

from dmtl._inputs.text import name_list, name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Data, Pool
from dmtl.data.tables.formats import files_of, read, read_task
from dmtl.data.tables.own import own_pool
from dmtl.data.tables.pooling import pooled
from dmtl.data.tables.streams import suffix
from dmtl.data.tables.survey import Sources
from dmtl.data.tables.table import NONE, Reading, Table
from dmtl.data.tables.targets import Asked

__all__ = ["File"]


@dataclass(frozen=True, slots=True)
class File(Data):
    """A file of rows, each with its task, or a folder of such files, one for each task.

    Tables are text (.csv, .tsv, .tab, .txt, .dat, .data; also .gz, .bz2, .xz), .parquet, or workbooks (.xlsx, .xlsm)
    with a task column or a sheet for each task. One column is the target, one names the task, and all others are
    features. Columns match by name. Separators, decimal marks, titles, totals and byte order marks are recognised.
    Names of tasks are text, 001 is not 1, and 2 comes before 10. In messages rows count from 1 below the header.
    Arrays are x or X (m, p), y (m,) and task (m,) in a .npz file; cell arrays X and Y in a .mat file; a group for each
    task in a .h5 or .hdf5 file; a user for each task in the .json of LEAF. Pickled objects are not loaded. Sparse rows
    are .svm or .libsvm, ``target qid:task feature:value ..``.

    Several targets, target=y1+y2 or an array y (m, k), are several tasks over the same rows; a row without one of them
    is left out of that task alone.
    A column or array ``group`` has the same value for rows that must not be divided between training and test, and
    ``test`` has 1 for test rows. They are no features then; group=none and test=none make them features again.
    Text has classes, and so have at most ten different whole numbers; other targets are quantities. target_kind decides
    otherwise.
    Under mpirun each rank keeps only the rows of its own task, and opens no file of another: there may be another file
    on every host. The ranks agree on the type of each column, on categories and on classes before round 0.
    """

    own: ClassVar[bool] = True

    path: str
    """path of a file, or of a folder with one file for each task; {rank}, {host} and {task} in it are filled in"""
    task: str = "task"
    """column or array with the task of each row; none: there is none"""
    target: str = "y"
    """column or array to predict; several are joined by +"""
    group: str = ""
    """column or array with the group of each row; empty: ``group``, if there is one; none: each row is a group"""
    test: str = ""
    """column or array with 1 for test rows and 0 for others; empty: ``test``, if there is one; none: they are drawn"""
    drop: str = ""
    """columns to leave out, joined by +; in all such lists a name with a + is in brackets: age+[Na+]"""
    target_kind: Literal["auto", "classes", "numbers"] = "auto"
    """whether targets are classes or quantities; auto: by their values"""
    classes: int = -1
    """-1: as many as there are; 0: as target_kind=numbers; c >= 2: 0 .. c-1, or up to c different values in order"""
    categories: Literal["refuse", "onehot"] = "refuse"
    """onehot: a column of text becomes one of 0 and 1 for each different text"""
    missing: Literal["refuse", "mean"] = "refuse"
    """mean: the mean of a rank's training rows replaces missing features; rows without a target are left out"""
    least: int = 1
    """tasks with fewer rows are left out"""
    encoding: str = "utf-8"
    """of a text file without a byte order mark"""
    by_type: bool = False
    """the type of a column decides: names of text in alphabetical order, integers up to 100 classes, decimals none"""
    text: str = ""
    """columns of categories, classes or tasks that are taken as they are spelt, joined by +"""
    gaps: str = ""
    """further cells that mean no value, joined by +, such as -9+unknown"""
    decimal: Literal["auto", "point", "comma"] = "auto"
    """the decimal mark of numbers such as 1,234, where the other numbers of their column leave it open"""
    header: Literal["auto", "first", "none"] = "auto"
    """whether the first row of a table names its columns; without a header they are called 1, 2 .."""
    sheet: str = ""
    """the one sheet of a workbook to read; empty: all that have the target"""
    guessed: bool = False
    """pandas guesses the types of each file and nothing doubtful is refused, as in the runs of formats 1 and 2"""

    def __post_init__(self) -> None:
        if self.classes < -1 or self.classes == 1:
            raise ConfigError(
                f"'file' has classes={self.classes}. Allowed: -1 to decide by the target, 0 for regression, 2 or more."
            )
        if not self.target.strip("+"):
            raise ConfigError("'file' has no target. Name the column to predict: target=NAME.")
        named = [*name_list(self.target), *filter(None, (self.task, self.group)), self.test or "test"]
        named = [name for name in named if name != NONE]
        if len(set(named)) < len(named):
            raise ConfigError(f"'file' has the same name twice among {', '.join(named)}. Name different columns.")

    def load(self, ranks: int, seed: int) -> Pool:
        how = self.reading
        files, notes = self.files(ranks)

        def tables(how: Reading) -> list[Table]:
            found = [read_task(name, number, file, how) for number, (name, file) in enumerate(files.items())]
            return found or read(self.place(0), how)

        pool = pooled(Sources(tables), how, self._asked, self.least)
        return replace(pool, notes=(*notes, *pool.notes))

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        return own_pool(self.path, self.place, own, arranged, self.reading, self._asked)

    @property
    def splits(self) -> bool:
        """False also where a row belongs to several tasks."""
        place = self.place(0)
        if self.guessed and suffix(place) in (".svm", ".libsvm"):
            return False
        if suffix(place) in (".npz", ".mat") and place.is_file():
            target = read(place, self.reading._replace(only=(self.target,)))[0].columns.get(self.target)
            if getattr(target, "shape", ())[1:] not in ((), (1,)):
                return False
        return len(name_list(self.target)) == 1 and self.least <= 1 and not self.by_type

    @property
    def reading(self) -> Reading:
        """The settings as the readers take them."""
        former = self.guessed or self.by_type
        clean = str if former else tidy
        targets, drop, text, gaps = (
            tuple(map(clean, name_list(names))) for names in (self.target, self.drop, self.text, self.gaps)
        )
        return Reading(
            *(clean(self.task), targets, clean(self.group), clean(self.test), drop, text, gaps, self.encoding),
            decimal={"point": ".", "comma": ","}.get(self.decimal, ""),
            header=self.header,
            sheet=self.sheet,
            onehot=self.categories == "onehot",
            fill=self.missing == "mean",
            former=former,
        )

    def files(self, ranks: int) -> tuple[dict[str, Path], list[str]]:
        """Return the file of each task, in order, and notes on other files; none where one source has all tasks."""
        if "{rank}" in self.path:
            return {str(rank): self.place(rank) for rank in range(ranks)}, []
        files, notes = files_of(self.place(0), self.reading)
        order = sorted(files, key=lambda name: files[name].name if self.by_type else name_order(name))
        return {name: files[name] for name in order}, notes

    def place(self, rank: int) -> Path:
        """Return the path for a rank; {task} stays in it."""
        return Path(self.path.replace("{rank}", str(rank)).replace("{host}", socket.gethostname())).expanduser()

    @property
    def _asked(self) -> Asked:
        return Asked(f"{self.path!r}, target {self.target!r}", self.target_kind, self.classes, self.by_type)
