"""Disclosure control for everything that a site sends to other sites about its rows, apart from its models.

Theory of operation
-------------------
All rules depend on one threshold, the minimum count. A text value is sent only if that many rows of the site have it,
and a statistic is sent only if it covers that many rows. Where the user states groups, callers count these in place of
rows. The rules depend on the site's own rows alone, so a simulation of the same files withholds the same information
and has bitwise equal results. A ``Gate`` applies these rules. With a minimum count of 1 it is inactive, and nothing is
withheld.

Errors fail safe. The text of an error stays at its site, and the others get its ``public`` attribute: the summary of a
``TableError``, or else only that the site has a fault. A ``SharedError`` contains only information that all sites
already have.

The thresholds follow ``nfilter.tab`` and ``nfilter.glm`` of DataSHIELD.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.disclosure.exposure import Groups, count_units_by_code

T = TypeVar("T")

MIN_COUNT = 3
"""The default minimum count of sites that have files of their own."""
ROWS_PER_PARAMETER = 3
"""The number of rows per model parameter that a site needs before it may send sufficient statistics."""


class TableError(ConfigError):
    """A fault in a table, with a summary that quotes none of its cells."""

    def __init__(self, message: str, summary: str | None = None) -> None:
        """Store the ``summary`` for other sites. It may be omitted if the message itself quotes no cell."""
        super().__init__(message)
        self.summary = message if summary is None else summary


class SharedError(ConfigError):
    """An error that all sites find in the information that they have exchanged, so that it need not be kept private."""


class Gate(NamedTuple):
    """The disclosure rules, which withhold any text or statistic that covers fewer than ``min_count`` rows."""

    min_count: int = 1

    @property
    def is_active(self) -> bool:
        """Whether anything is withheld."""
        return self.min_count > 1

    def can_disclose(self, rows: int, parameters: int = 0) -> bool:
        """Return whether a site may send a statistic of ``rows`` rows, for a model with ``parameters`` parameters."""
        return not self.is_active or rows >= self.count_required_rows(parameters)

    def count_required_rows(self, parameters: int) -> int:
        """Return the number of rows that the sufficient statistics of a model must cover, or 1 for an inactive gate."""
        return max(self.min_count, ROWS_PER_PARAMETER * parameters) if self.is_active else 1

    def select_frequent(self, values: Sequence[T], counts: Sequence[int]) -> list[T]:
        """Return the values that are frequent enough to be disclosed, given the number of rows that have each."""
        return [value for value, count in zip(values, counts, strict=True) if count >= self.min_count]

    def select_frequent_codes(self, values: Sequence[T], codes: NDArray[np.int64], groups: Groups) -> list[T]:
        """Return the values that may be disclosed, given the index (m,) of each row's value and the row's group."""
        if not self.is_active:
            return [*values]
        return self.select_frequent(values, count_units_by_code(codes, groups, len(values)).tolist())

    def warn_of_rare_classes(self, labels: Vec, site: str) -> None:
        """Warn a site that is about to send all its class ``labels`` (m,), if one has too few rows.

        The warning quotes no label, because launchers pass it on.
        """
        if (np.unique(labels, return_counts=True)[1] < self.min_count).any():
            warnings.warn(
                f"{site} is about to send all sites a class label that fewer than {self.min_count} of its rows have. "
                "To keep such labels at the site, merge rare classes or leave out their rows.",
                stacklevel=2,
            )

    def redact(self, note: str) -> str:
        """Return a file reader's note without the text from its first to its last quotation mark.

        That text may quote cells of the table. An inactive gate returns the note unchanged.
        """
        return re.sub(r"""(, )?['"].*['"],?""", "", note, flags=re.DOTALL) if self.is_active else note

    @staticmethod
    def mask_numbers(numbers: Vec) -> Vec:
        """Return the substitute that a site with too few rows sends in place of ``numbers``.

        A single number, such as the curvature on which every step size depends, is rounded away from 0 to a power of
        two. Vectors become 0. NaN and infinity, which say nothing about rows, stay.
        """
        numbers = np.asarray(numbers, np.float64)
        mantissa, exponent = np.frexp(numbers)
        substitute = np.ldexp(np.sign(mantissa), exponent) if numbers.size == 1 else 0.0
        return np.where(np.isfinite(numbers), substitute, numbers)

    @contextmanager
    def keep_errors_private(self, site: str) -> Iterator[None]:
        """Mark any ConfigError raised in the block by ``mark_private``, so that other sites get only its summary.

        The error is left as it is if the gate is inactive or if it is a ``SharedError``.
        """
        try:
            yield
        except ConfigError as error:
            if self.is_active and not isinstance(error, SharedError):
                mark_private(error, site)
            raise


def mark_private(error: ConfigError, site: str) -> None:
    """Prefix an error's message with the site, and set ``error.public`` to the text that other sites may see."""
    summary = getattr(error, "summary", "its data cannot be read.")
    error.args = (f"{site}: " + error.args[0],)
    error.public = f"{site}: {summary}"  # type: ignore[attr-defined]
