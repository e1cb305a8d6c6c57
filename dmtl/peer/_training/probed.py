"""The tensors of 'median-pull', which are exchanged and moved chunk by chunk where the links allow it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, cast

import numpy as np

from dmtl.algorithms._median_pull.method import MedianPull
from dmtl.algorithms._median_pull.probe import Probe
from dmtl.algorithms._median_pull.record import Record
from dmtl.algorithms.coupled.in_a_loop import Coupling
from dmtl.core.errors import ConfigError
from dmtl.core.types import Inbox, Vec, View
from dmtl.peer._exchange.channels import ChunkAccess, TensorChannel, split_into_chunks
from dmtl.peer._exchange.handshake import ActiveEdges
from dmtl.peer._exchange.scheduler import ExchangeScheduler
from dmtl.peer._tensors.arrays import FlatTensors
from dmtl.peer._training.sharing import CoupledTensors
from dmtl.results.checkpoints import flatten, unflatten

__all__ = ["make_coupled_tensors"]


def make_coupled_tensors(
    scheduler: ExchangeScheduler, get_tensors: Callable[[], FlatTensors], coupling: Coupling, tag: str = ""
) -> CoupledTensors:
    """Return the kind of group that a multi-task method needs."""
    kind = _ProbedTensors if isinstance(coupling.algorithm, MedianPull) else CoupledTensors
    return kind(scheduler, get_tensors, coupling, tag)


class _ProbedTensors(CoupledTensors):
    """A group that keeps a probe of each chunk, and no copy of any neighbour's tensors."""

    _probes: dict[int, Probe]
    """by the offset of the chunk; they belong to the tensors of ``_state_key``"""
    _record: Record | None = None
    """how far the rank has followed its neighbours; None without trust_majority"""
    _saved: dict[str, Any] | None = None
    """the loaded checkpoint, until the tensors are known"""

    @property
    def _method(self) -> MedianPull:
        return cast(MedianPull, self._coupling.algorithm)

    def state_dict(self) -> dict[str, Any]:
        arrays = flatten(tuple(self._probes.values())) if self._state_key else {}
        probes = {name: array.copy() for name, array in arrays.items()}
        return self._saved or {"key": self._state_key, "probes": probes, "record": flatten(self._record)}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        self._saved = saved
        self._state_key = 0

    def ensure_start(self) -> None:
        if self._state_key == self.key:
            return
        chunks = dict(split_into_chunks(self.model.size))
        neighbours = len(self.scheduler.backend.neighbours)
        saved = self._saved["probes"] if self._saved and self._saved["key"] == self.key else None
        has_checks = self._method.checks
        projects = self._method.trust_majority is not None
        lasting = self._method.lasting
        if saved:  # A run goes on as it has begun: 'auto' had no checks in release 0.5.0, and no projection in 0.6.0.
            has_checks = any(".checks." in name for name in saved)
            projects = any(name.endswith(".whole_start") for name in saved)
            lasting = not any(name.endswith(".resistance") for name in saved)
        probes = tuple(
            Probe.at_start(self._read(*chunk), neighbours, has_checks, projects, lasting) for chunk in chunks.items()
        )
        if saved:
            probes = unflatten(probes, saved)
        self._probes = dict(zip(chunks, probes, strict=True))
        self._record = None if self._method.trust_majority is None else Record.at_start(neighbours)
        if saved and self._saved and self._saved.get("record"):
            self._record = unflatten(self._record, self._saved["record"])
        self._saved = None
        self._state_key = self.key

    def exchange(self, edges: ActiveEdges | None) -> TensorChannel | None:
        if not self.scheduler.connection:
            return None
        self.ensure_start()
        rounds_before = sum(probe.rounds for probe in self._probes.values())
        channel, record = self._run_round(edges, self._store)
        has_trained = sum(probe.rounds for probe in self._probes.values()) > rounds_before
        if has_trained and self._method.trust_majority is False and not self.judge:
            raise ConfigError("trust_majority=false needs judge=, a function that returns the losses on held-out rows.")
        if record and has_trained and self._method.strength:
            self._record = record
            self.scheduler.loop.following = record.report()
        self._warn_if_isolated(channel, has_trained)
        return channel

    def serve(self, edges: ActiveEdges) -> TensorChannel:
        """Send the tensors, and keep them and the probes as they are."""
        self.ensure_start()
        probes = dict(self._probes)
        self._suspend_judge()
        channel, _ = self._run_round(edges, lambda *_: None)
        self._probes = probes
        self.refresh()
        return channel

    def _run_round(
        self, edges: ActiveEdges | None, write: Callable[[Sequence[Vec], int], None]
    ) -> tuple[TensorChannel, Record | None]:
        """Take the method's step, and give each moved chunk to ``write``. Return the channel and the new record."""
        channel = self.scheduler.get_channel(self, 1, self.model.half_precision, self._coupling.algorithm)
        if edges and channel.can_stream and channel.node.screen.linear and not self.judge:
            access = ChunkAccess(lambda rows, offset: self.model.read(rows[0], offset), write, combine=self._move_chunk)
            channel.stream(self.view, access, edges)
            trust, age, invalid, *_ = channel.statistics
            present = age >= 0 if invalid is None else (age >= 0) & ~invalid
            return channel, self._record and self._record.conclude(trust, present, [*self._probes.values()])
        empty_state = channel.ensure_state(self.view, np.zeros(0, self.dtype)).model
        trained = self.model.to_vector()
        self.view.trained = trained
        state = empty_state._replace(x=trained, psi=trained, probes=(*self._probes.values(),), record=self._record)
        state = channel.run_round(state, edges)
        self.view.trained = None
        channel.set_method_state(empty_state)
        self._probes = dict(zip(self._probes, state.probes, strict=True))
        for offset, length in split_into_chunks(len(trained)):
            write([state.x[offset : offset + length]], offset)
        return channel, state.record

    def _move_chunk(self, inbox: Inbox, view: View, offset: int) -> tuple[Vec, Vec]:
        own = inbox.rows[0][0]
        others = inbox.messages[:, 0]
        present = inbox.valid & (view.weights[1:] > 0)
        probe = self._probes[offset].observe(own, others, present)
        self._probes[offset] = probe
        trust = probe.trust * present
        pull = probe.compute_pull(own, others, present, trust, self._method.strength)
        return own + pull, trust if probe.whole_start is None else trust * pull.any()

    def _store(self, moved: Sequence[Vec], offset: int) -> None:
        self.model.write(moved[0], offset)
        rounded = self._read(offset, len(moved[0]))  # Rounding to 16 bits must not look like training.
        self._probes[offset] = self._probes[offset].restart(rounded)

    def _read(self, offset: int, length: int) -> Vec:
        return self.model.read(np.empty(length, self.dtype), offset)
