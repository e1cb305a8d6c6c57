"""Measures what an attack does, by playing the same run with silent Byzantine ranks beside it.

Theory of operation
-------------------
The weight that a screen reports does not say what a message did: clipping gives a huge message a tiny weight and its
full force, and a rejected one can still shift a median. The twin needs nothing of a method or a screen.

Each process plays the twins of its own ranks, over an exchange of their own. A round of the twin follows each round of
the run and is compared with it, so an attack counts even if its effect has faded by the end. The mixed model's rounds
depend on the number of processes, so its twin is played after the run, and only the final models are compared.

The twin never ends the run. A process whose twin fails leaves the twin's exchange, its neighbours notice that in their
next round and leave too, and the verdict is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

import numpy as np

from dmtl.core._needs import Sharing
from dmtl.core.errors import ResultsError, RevokedError, TransportError
from dmtl.core.node import NodeState
from dmtl.data.collective import Collective
from dmtl.experiment._defence.twin_plan import plan_twin
from dmtl.results._defence_table import Influence
from dmtl.results.checkpoints import Origin, Saved, checkpoint, pack_state
from dmtl.results.files import read_arrays
from dmtl.results.folder import run_folder
from dmtl.runtime._influence import Shifts, measure_influences
from dmtl.runtime._node_batches import round_of, start_nodes
from dmtl.runtime.backend import Backend, Run
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.simulated import have_terminated

__all__ = ["SilentTwin"]

_INFIX = ".twin"
"""In the names of its saved states."""


class SilentTwin:
    """The twins of the ranks of one process."""

    def __init__(self, run: Run, backend: Backend, round: int) -> None:
        """Plan the twin, and bring it to the ``round`` at which the run begins; collective."""
        self._run = run
        self._backend = backend
        self._plan = backend.plan
        self._follows = self._plan.method._sharing is not Sharing.SEALED_SUMMARIES
        self._is_playing = True
        resumes = self._follows and round > 0
        with self._leave_on_failure(is_common=True):
            with backend.ask_anew() as collective:
                self._make_nodes(collective)
                if resumes:
                    self._load(round)
            if resumes:
                saved = {state.view.rank: state.model for state in self._states}
                self._nodes[0].algorithm._resume(saved, backend.gather_hashes)

    def _make_nodes(self, collective: Collective | None) -> None:
        plan = plan_twin(self._plan, collective)
        self._nodes = [plan.node(node.view.rank) for node in self._backend.nodes]
        self._group = self._backend.group_twin(plan, self._nodes)
        self._states = start_nodes(self._nodes)
        self._shifts = Shifts(self._states)

    def _load(self, round: int) -> None:
        saved = Saved(run_folder(self._plan.config), _INFIX)
        for index, node in enumerate(self._nodes):
            if not (place := saved.places(node.view.rank).get(round)):
                raise ResultsError(f"its state of round {round} was not saved.")
            self._shifts.largest[index], self._shifts.travelled[index] = read_arrays(place, ("shift",))["shift"]
        self._states = [saved.load(node, round, self._plan) for node in self._nodes]

    def pack(self, round: int, is_final: bool = False) -> Iterator[tuple[str, bytes]]:
        """Yield the names and contents of the files from which the twin resumes, if it is at that round."""
        if not (self._is_playing and self._follows and round_of(self._states) == round):
            return
        suffix = f"{_INFIX}.npz" if is_final else f"{_INFIX}.ckpt-{round:06d}.npz"
        shifts = np.column_stack((self._shifts.largest, self._shifts.travelled))
        for node, state, shift in zip(self._nodes, self._states, shifts, strict=True):
            model = node.algorithm._shorten_final(state.model) if is_final else state.model
            if model is not None:
                origin = Origin(self._plan.run_identity, node.view.rank)
                content = pack_state(checkpoint(state)._replace(model=model), origin, shift=shift)
                yield f"rank-{origin.rank:04d}{suffix}", content

    def connect(self) -> None:
        """Open the exchange, once that of the run is open; collective."""
        if self._is_playing:
            self._backend.connect_twin(self._group)
            self._backend.watch = self._follow if self._follows else None

    def _follow(self, attacked: Sequence[NodeState]) -> None:
        if self._is_playing:
            with self._leave_on_failure():
                if exchange := self._backend.twin_exchange:
                    exchange.has_run_ended = have_terminated(self._backend.nodes, attacked)
                self._play_until(round_of(attacked))
                self._shifts.update(attacked, self._states)

    def finish(self, attacked: Sequence[NodeState]) -> dict[int, Influence]:
        """Return the influence of the attack on the honest ranks of a finished run, as far as it is known."""
        if not self._is_playing:
            return {}
        rounds = self._plan.config.rounds
        known: dict[int, Influence] = {}
        with self._leave_on_failure():
            # A stopping criterion may end the twin later than the run, or never.
            self._play_until(min(rounds, 2 * round_of(attacked)))
            self._shifts.update(attacked, self._states)
            silent = Evaluation(self._nodes, self._states)
            influences = measure_influences(Evaluation(self._backend.nodes, attacked), silent, self._shifts.largest)
            have_ended = silent.of_all(lambda node, state: silent.round == rounds or node.algorithm.done(state.model))
            known = {
                node.view.rank: replace(influence, shares_rows=self._plan.config.test_set == "common")
                for node, influence, has_ended in zip(self._nodes, influences, have_ended, strict=True)
                if has_ended and node.view.rank not in self._plan.byzantine
            }
        return known

    def leave(self) -> None:
        """Play no more rounds, and let no neighbour wait for any."""
        if self._is_playing and self._backend.twin_exchange:
            self._backend.twin_exchange.leave()
        self._is_playing = False

    def _play_until(self, round: int) -> None:
        """Play rounds. Among several processes none knows that all have terminated, so finished nodes idle."""
        exchange = self._backend.twin_exchange
        while round_of(self._states) < round and (exchange or not have_terminated(self._nodes, self._states)):
            self._states = self._group.advance(self._states, exchange)

    @contextmanager
    def _leave_on_failure(self, is_common: bool = False) -> Iterator[None]:
        """End the twin after an error. One that ``is_common`` to all processes is told by the first."""
        try:
            with np.errstate(all="ignore"):
                yield
        except RevokedError:
            raise
        except Exception as error:  # A component of the user's may not expect silent neighbours.
            self.leave()
            if not isinstance(error, TransportError):  # The run reports lost ranks, and a neighbour its own failure.
                text = f"the attack is not measured, because the run with silent Byzantine ranks failed: {error}"
                self._run.tell(text, warning=True, urgent=not is_common)
