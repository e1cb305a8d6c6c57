"""The division of the cross-validation folds' population fits among processes that can all read the whole table.

A record holds one task's summaries, and the arrived share is the fraction of the expected records that a fit has.
Neighbours are processes here. The rivals of a prior are the priors from groups of tasks that disagree.

Theory of operation
-------------------
Of a fold's population, a rank needs only its own prior. With m the smaller of the numbers of folds and of processes,
process p fits the folds that equal p modulo m, and asks one neighbour for each other remainder. That neighbour
answers if it holds the same records, so the priors are bitwise equal to those that p would compute. A fold for which no
usable answer arrives is fitted by p itself.

A false answer can spoil the cross-validated error and nothing else. Each process fits the population of all rows
itself, and only the last fit of a run is shared, after which no further record is signed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.mixed_model.conclusions import Conclusions
from dmtl.algorithms.auto.mixed_model.records import Record
from dmtl.algorithms.auto.mixed_model.relay import hash_records
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.core._joint import Swap
from dmtl.core.arrays import Vec
from dmtl.network.weights import Links
from dmtl.stats.mixed.fit import MAX_CAMPS, Prior

_PRIOR_VECTORS = 7
"""The vectors of a ``Prior``: the mean, the attested sizes, the reaches, three common slopes and the column variances.
"""
_OTHER_BYTES = 256
"""The bytes reserved for the fields of a prior other than its vectors and its two covariances."""


class SharedFolds:
    """One process's share of the fits of the folds, and its exchange of priors with the neighbouring processes."""

    def __init__(
        self, session: Session, process_of_rank: NDArray[np.int64], links: Links, own_process: int, max_bytes: int
    ) -> None:
        """Plan the folds and the message size of ``own_process``.

        ``links`` is the graph of the processes. A message may have at most ``max_bytes``.
        """
        self._session = session
        self._process = process_of_rank
        self._own = own_process
        self._neighbours = links.sources_of(own_process)
        size = session.design.parameters
        prior_bytes = int(np.bincount(process_of_rank).max()) * (8 * size * (2 * size + _PRIOR_VECTORS) + _OTHER_BYTES)
        is_shared = session.shares_folds and links.size > 1 and prior_bytes <= max_bytes
        self._folds = [index for index, subset in enumerate(session.subsets) if subset.kind == "fold" and is_shared]
        self._period = max(min(len(self._folds), links.size), 1)
        self.message_bytes = min((1 + MAX_CAMPS) * prior_bytes, max_bytes) if self._folds else 0
        self._example: Prior | None = None
        """A prior of this process, whose shapes those of its neighbours must have."""

    def fit(self, records: Sequence[Record], kept: Collection[int], swap: Swap) -> dict[int, list[Vec]]:
        """Return the models of this process's ranks for some folds, by the index of the subset.

        ``kept`` are the tasks whose records these ranks keep. All processes must call this method. A process whose
        ranks do not all use the same ``records`` passes no records, and gets no models.
        """
        if not self._folds:
            return {}
        digest = hashlib.sha256(hash_records(records) + repr(sorted(kept)).encode()).digest()
        helpers = self._choose_helpers() if records else set()
        requests = swap([digest if neighbour in helpers else b"" for neighbour in self._neighbours])
        clients = {
            neighbour for neighbour, request in zip(self._neighbours, requests, strict=True) if request == digest
        }
        models: dict[int, list[Vec]] = {}
        for start in range(0, len(self._folds), self._period):
            folds = dict(enumerate(self._folds[start : start + self._period]))
            answers = {}
            if records and (index := folds.get(self._own % self._period)):
                conclusions = self._session.fit_subset(records, kept, index)
                if conclusions.fit and len(conclusions.fit.used) > 1:
                    priors = self._list_priors(conclusions, self._own)
                    self._example = priors[0]
                    models[index] = self._fit_models(index, priors, conclusions.arrived_share)
                    answers = {client: self._encode_priors(conclusions, client) for client in clients}
                del conclusions  # Only one fit is in memory at a time.
            replies = swap([answers.get(neighbour, b"") for neighbour in self._neighbours])
            for neighbour, answer in zip(self._neighbours, replies, strict=True):
                if neighbour in helpers and (index := folds.get(neighbour % self._period)):
                    # Hostile numbers can break the arithmetic.
                    with suppress(ValueError, ArithmeticError, np.linalg.LinAlgError), np.errstate(all="ignore"):
                        fold_models = self._fit_models(index, *self._decode_priors(answer))
                        models[index] = list(np.asarray_chkfinite(fold_models))
        return models

    def _choose_helpers(self) -> set[int]:
        """Return the neighbours that fit folds for this process, one for each remainder other than its own.

        Of several with the same remainder, the next after this process is chosen, which spreads the load.
        """
        ordered_neighbours = sorted(self._neighbours, key=lambda neighbour: (neighbour > self._own, -neighbour))
        process_by_remainder = {neighbour % self._period: neighbour for neighbour in [*ordered_neighbours, self._own]}
        return set(process_by_remainder.values()) - {self._own}

    def _list_ranks(self, process: int) -> list[int]:
        ranks: list[int] = np.flatnonzero(self._process == process).tolist()
        return ranks

    def _list_priors(self, conclusions: Conclusions, process: int) -> list[Prior]:
        return self._session.list_priors(conclusions, self._list_ranks(process), is_last=True)

    def _fit_models(self, index: int, priors: Sequence[Prior], arrived_share: float) -> list[Vec]:
        """Return the models of this process's ranks for the subset at ``index``, under these ``priors``."""
        session = self._session
        posteriors = session.subsets[index].fit_posteriors(
            self._list_ranks(self._own), priors, arrived_share, is_last=True
        )
        return [session.to_classes @ posterior.model for posterior in posteriors]

    def _encode_priors(self, conclusions: Conclusions, process: int) -> bytes:
        """Encode the arrived share and the priors of a process's ranks, or return no bytes if they exceed a message."""
        assert self._example
        rows = [row for prior in self._list_priors(conclusions, process) for row in _flatten_prior(prior)]
        table = np.array(rows, _make_prior_dtype(self._example))
        message = np.float64(conclusions.arrived_share).tobytes() + table.tobytes()
        return message if len(message) <= self.message_bytes else b""

    def _decode_priors(self, message: bytes) -> tuple[list[Prior], float]:
        """Decode the priors of this process's ranks and the arrived share. Raise ValueError if that fails."""
        if self._example is None:
            raise ValueError("the shapes of a prior are unknown")
        numbers = np.asarray_chkfinite(np.frombuffer(message))
        table = numbers[1:].view(_make_prior_dtype(self._example))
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


def _flatten_prior(prior: Any) -> Iterator[tuple[Any, ...]]:
    """Yield the rivals of a prior and then the prior itself, each with ``rivals`` replaced by their number."""
    for rival in prior.rivals:
        yield from _flatten_prior(rival)
    yield prior._replace(rivals=len(prior.rivals))


def _make_prior_dtype(example: Prior) -> np.dtype[np.void]:
    """Return the structured dtype of a flattened prior that has the shapes of ``example``."""
    fields = zip(Prior._fields, next(_flatten_prior(example)), strict=True)
    return np.dtype([(name, np.float64, np.shape(field)) for name, field in fields])
