"""The encoding of summaries as records, which ranks relay to each other.

A summary is the quadratic form of a task's likelihood. A record holds those of all subsets of a task's rows, and is
authenticated as a whole. A letter is a record whose payload is not yet decoded. A task issues one in each pass, which
is one cycle of summarising, relaying and fitting.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from dmtl.algorithms._relay.codec import Envelope, LetterCodec
from dmtl.algorithms._relay.seal import SECRET_DECIMALS, Letter, Seals
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Vec
from dmtl.stats.mixed.summary import Design, PseudoRows, factorise, factorise_all

SECRET_ROWS = 1000
"""The approximate number of rows from which a rank's secrets are derived."""


@cache
def _index_upper_triangle(size: int) -> tuple[Any, ...]:
    return np.triu_indices(size)


@dataclass(frozen=True, eq=False)
class Record(Envelope):
    """The authentic summaries of one task in one pass."""

    contents: tuple[bytes, ...]
    """The encoded summary of each subset, which is parsed only while it is needed."""
    design: Design

    @property
    def summary(self) -> Summary:
        """The summary of all rows, or that of another subset in a record that ``select_subset`` has returned."""
        return _parse_summary(self.contents[0], self.design)

    def select_subset(self, index: int) -> Record:
        """Return the record with the summary of the subset at ``index``."""
        return replace(self, contents=(self.contents[index],)) if index else self

    @cached_property
    def pseudo_rows(self) -> PseudoRows | None:
        """The summary factorised into rows for the fit, or None if no real rows could have produced it."""
        return factorise(self.summary, self.design)


def encode_summaries(summaries: Sequence[Summary]) -> bytes:
    """Encode ``summaries`` as the payload of a record."""
    return b"".join(map(_encode_summary, summaries))


def _encode_summary(summary: Summary) -> bytes:
    upper_triangle = summary.curvature[_index_upper_triangle(len(summary.linear))]
    numbers = np.concatenate((upper_triangle, summary.linear, summary.dispersion_sums, [summary.squares, summary.rows]))
    return numbers.astype("<f8").tobytes()


def _parse_summary(content: bytes, design: Design) -> Summary:
    parameter_count = design.parameters
    numbers = np.frombuffer(content, "<f8")
    curvature = np.zeros((parameter_count, parameter_count))
    upper_indices = _index_upper_triangle(parameter_count)
    curvature[upper_indices] = numbers[: len(upper_indices[0])]
    curvature.T[upper_indices] = numbers[: len(upper_indices[0])]
    row_count = int(numbers[-1]) if np.isfinite(numbers[-1]) else 0
    vectors = numbers[len(upper_indices[0]) : -2]
    return Summary(curvature, vectors[:parameter_count], float(numbers[-2]), row_count, vectors[parameter_count:])


def factorise_records(records: Iterable[Record]) -> None:
    """Compute and cache the ``pseudo_rows`` of many records at once, which is several times faster."""
    pending_records = [record for record in records if "pseudo_rows" not in vars(record)]
    if pending_records:
        summaries = [record.summary for record in pending_records]
        for record, rows in zip(pending_records, factorise_all(summaries, pending_records[0].design), strict=True):
            vars(record)["pseudo_rows"] = rows


def extract_secret_material(rows: Observations) -> bytes:
    """Return the bytes of a rank's data from which its signing key and its nonce are derived: a rounded sample."""
    step = len(rows.y) // SECRET_ROWS + 1
    numbers = np.concatenate((rows.x[::step].ravel(), rows.y[::step]))
    return (numbers.round(SECRET_DECIMALS) + 0.0).tobytes()  # Adding 0 makes -0 and 0 the same.


class Codec(LetterCodec[Record]):
    """The codec of letters that hold summaries."""

    def __init__(self, design: Design, dtype: DTypeLike, subset_count: int = 1) -> None:
        self.design = design
        parameter_count = design.parameters
        self._summary_bytes = 8 * (parameter_count * (parameter_count + 3) // 2 + design.dispersion_numbers + 2)
        super().__init__(Seals("mixed-model"), subset_count * self._summary_bytes, dtype)

    def _make_record(self, letter: Letter, header: bytes, words: Vec) -> Record:
        size = self._summary_bytes
        contents = tuple(letter.payload[start : start + size] for start in range(0, len(letter.payload), size))
        return Record(letter.origin, letter.pass_number, header, words, contents, self.design)
