"""Processes that can all read the whole table divide the populations of the folds among themselves.

Theory of operation
-------------------
Of a fold's population, a rank needs only its own prior. With m the smaller of the numbers of folds and of processes,
process p fits the folds that equal p modulo m, and asks one neighbour for each other remainder. That neighbour
answers if it holds the same records, so the priors have the bits that p would compute. A fold for which no usable
answer arrives is fitted by p itself.

A false answer can spoil the cross-validated error and nothing else. Each process fits the population of all rows
itself, and only the last pass is shared, after which nothing is signed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed.fit import MOST_CAMPS, Prior
from dmtl.algorithms._mixed_model.conclusions import Conclusions
from dmtl.algorithms._mixed_model.records import Record
from dmtl.algorithms._mixed_model.relay import hash_records
from dmtl.algorithms._mixed_model.session import Session
from dmtl.core._joint import Swap
from dmtl.core.arrays import Vec
from dmtl.network.weights import Links

__all__ = ["SharedFolds"]

_VECTORS = 7
"""Of a prior: the mean, the attested sizes, the reaches, three for common slopes, and the columns' variances."""
_OTHER_BYTES = 256
"""Room for all of a prior but these vectors and its two covariances."""


class SharedFolds:
    """The part of one process in fitting the folds."""

    def __init__(self, session: Session, process: NDArray[np.int64], links: Links, own: int, most_bytes: int) -> None:
        """``links`` join the processes, of which this is ``own``. A message may have at most ``most_bytes``."""
        self._session = session
        self._process = process
        self._own = own
        self._neighbours = links.sources_of(own)
        size = session.design.parameters
        prior_bytes = int(np.bincount(process).max()) * (8 * size * (2 * size + _VECTORS) + _OTHER_BYTES)
        is_shared = session.shares_folds and links.size > 1 and prior_bytes <= most_bytes
        self._folds = [index for index, subset in enumerate(session.subsets) if subset.kind == "fold" and is_shared]
        self._period = max(min(len(self._folds), links.size), 1)
        self.message_bytes = min((1 + MOST_CAMPS) * prior_bytes, most_bytes) if self._folds else 0
        self._example: Prior | None = None
        """A prior of this process, whose shapes those of its neighbours must have."""

    def fit(self, records: Sequence[Record], kept: Collection[int], swap: Swap) -> dict[int, list[Vec]]:
        """Return the models of this process's ranks for some folds, by the index of the subset.

        All processes call it. One whose ranks do not all count the same ``records`` passes none, and gets no models.
        """
        if not self._folds:
            return {}
        digest = hashlib.sha256(hash_records(records) + repr(sorted(kept)).encode()).digest()
        helpers = self._choose_helpers() if records else set()
        requests = swap([digest if neighbour in helpers else b"" for neighbour in self._neighbours])
        clients = {neighbour for neighbour, asked in zip(self._neighbours, requests, strict=True) if asked == digest}
        models: dict[int, list[Vec]] = {}
        for start in range(0, len(self._folds), self._period):
            folds = dict(enumerate(self._folds[start : start + self._period]))
            answers = {}
            if records and (index := folds.get(self._own % self._period)):
                conclusions = self._session.conclude(records, kept, index)
                if conclusions.fit and len(conclusions.fit.used) > 1:
                    priors = self._list_priors(conclusions, self._own)
                    self._example = priors[0]
                    models[index] = self._fit_models(index, priors, conclusions.arrived_share)
                    answers = {client: self._write_priors(conclusions, client) for client in clients}
                del conclusions  # Only one fit is in memory at a time.
            received = swap([answers.get(neighbour, b"") for neighbour in self._neighbours])
            for neighbour, answer in zip(self._neighbours, received, strict=True):
                if neighbour in helpers and (index := folds.get(neighbour % self._period)):
                    # Hostile numbers can break the arithmetic.
                    with suppress(ValueError, ArithmeticError, np.linalg.LinAlgError), np.errstate(all="ignore"):
                        fitted = self._fit_models(index, *self._read_priors(answer))
                        models[index] = list(np.asarray_chkfinite(fitted))
        return models

    def _choose_helpers(self) -> set[int]:
        """Return one neighbour for each remainder but the own: the next after this process, which spreads the load."""
        farthest_first = sorted(self._neighbours, key=lambda neighbour: (neighbour > self._own, -neighbour))
        by_remainder = {neighbour % self._period: neighbour for neighbour in [*farthest_first, self._own]}
        return set(by_remainder.values()) - {self._own}

    def _list_ranks(self, process: int) -> list[int]:
        ranks: list[int] = np.flatnonzero(self._process == process).tolist()
        return ranks

    def _list_priors(self, conclusions: Conclusions, process: int) -> list[Prior]:
        return self._session.list_priors(conclusions, self._list_ranks(process), is_last=True)

    def _fit_models(self, index: int, priors: Sequence[Prior], arrived_share: float) -> list[Vec]:
        session = self._session
        posteriors = session.subsets[index].fit_own(self._list_ranks(self._own), priors, arrived_share, is_last=True)
        return [session.to_classes @ posterior.model for posterior in posteriors]

    def _write_priors(self, conclusions: Conclusions, process: int) -> bytes:
        """Return the arrived share and the priors of a process's ranks; nothing if they do not fit into a message."""
        assert self._example
        rows = [row for prior in self._list_priors(conclusions, process) for row in _flatten(prior)]
        table = np.array(rows, _describe_row(self._example))
        message = np.float64(conclusions.arrived_share).tobytes() + table.tobytes()
        return message if len(message) <= self.message_bytes else b""

    def _read_priors(self, message: bytes) -> tuple[list[Prior], float]:
        """Return what ``_write_priors`` has written for this process; raise ValueError for anything else."""
        if self._example is None:
            raise ValueError("the shapes of a prior are unknown")
        numbers = np.asarray_chkfinite(np.frombuffer(message))
        table = numbers[1:].view(_describe_row(self._example))
        columns = [
            map(type(field), table[name]) if isinstance(field, int | float) else table[name].copy()
            for name, field in self._example._replace(rivals=0)._asdict().items()  # type: ignore[arg-type]
        ]
        priors: list[Prior] = []
        for fields in zip(*columns, strict=True):
            prior: Any = Prior(*fields)
            first_rival = len(priors) - prior.rivals
            if not 0 <= first_rival <= len(priors) or any(rival.rivals for rival in priors[first_rival:]):
                raise ValueError("a prior lacks its rivals")
            priors[first_rival:] = [prior._replace(rivals=tuple(priors[first_rival:]))]
        if len(priors) != len(self._list_ranks(self._own)):
            raise ValueError("the priors are for other ranks")
        return priors, float(numbers[0])


def _flatten(prior: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the fields of the rivals of a prior, and then its own with the number of these rivals."""
    for rival in prior.rivals:
        yield from _flatten(rival)
    yield prior._replace(rivals=len(prior.rivals))


def _describe_row(example: Prior) -> np.dtype[np.void]:
    fields = zip(Prior._fields, next(_flatten(example)), strict=True)
    return np.dtype([(name, np.float64, np.shape(field)) for name, field in fields])
