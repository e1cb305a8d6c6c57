"""A published table and how to repeat it."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat
from dmtl.data.pool import Dataset

__all__ = ["Figure", "Published", "Rows", "Source", "dataset", "extended", "falling", "reading"]

Rows = tuple[Mat, NDArray[Any]]
"""(m, p) features and (m,) targets"""
Run = Callable[[Mapping[str, Any], int, bool, Path], Mapping[str, float]]


class Figure(NamedTuple):
    """One number of a table."""

    table: str
    row: str
    column: str
    published: str
    """as the source in ``Published.paper`` gives it; empty where dmtl quotes none"""
    settings: Mapping[str, Any]
    """of the run behind it; JSON"""
    metric: str
    """which of the numbers that the run returns"""


class Source(NamedTuple):
    """Data that the user has to fetch, because their licence does not let them come with dmtl."""

    where: str
    """a sentence that says where they are, and in which forms they are read"""
    prepare: Callable[[Path, Path], None]
    """reads what the user names, checks it, and writes it into the second path for the runs"""


class Published(NamedTuple):
    """Tables of one paper."""

    title: str
    paper: str
    """authors, title, venue and year"""
    numbers: str
    """what the numbers are, with their unit"""
    figures: Sequence[Figure]
    run: Run
    """(settings, seed, quick, prepared data) -> metric -> number"""
    minutes: float
    """of all runs with five seeds, on two cores"""
    quick: Callable[[Figure], bool]
    """whether --quick computes this number"""
    differences: Sequence[str]
    """what is not as published, a sentence each"""
    data: Source | None = None


@contextmanager
def reading(given: Path, where: str) -> Iterator[None]:
    """Turn what a damaged or a missing file raises into a ConfigError that says what to give."""
    try:
        yield
    except (OSError, ValueError, KeyError, IndexError, EOFError, BadZipFile, zlib.error) as error:
        raise ConfigError(f"cannot read {given}: {error}. Give {where}.") from error


def dataset(train: Rows, classes: int, held_out: Rows | None = None, test: Rows | None = None) -> Dataset:
    """Return the data of one rank; ``classes`` is 0 for numbers."""
    none = train[0][:0], train[1][:0]
    (x, y), (held_x, held_y), (test_x, test_y) = train, held_out or none, test or none
    targets = [np.asarray(part, np.float64) for part in (y, held_y, test_y)]
    return Dataset(x, targets[0], held_x, targets[1], test_x, targets[2], classes=classes)


def extended(spec: str, **settings: object) -> str:
    """Return the text of a component, as on the command line, with further settings."""
    return f"{spec}{',' if ':' in spec else ':'}{','.join(f'{name}={value}' for name, value in settings.items())}"


def falling(first: float, last: float, rounds: int) -> str:
    """Return the schedule of step sizes that fall from ``first`` to the share ``last`` of it in so many rounds."""
    return f"{first}*{last ** (1 / rounds)}^t"
