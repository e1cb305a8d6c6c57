"""The aims of 'forge' against the records of 'empirical-bayes' with sealed=true, and of screened penalties."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

import numpy as np

from dmtl.attacks._received import Rushing
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Attack, Block, Inbox, Mat, Task, Vec, View

__all__ = ["RecordForger", "RelaysRecords", "forge_column", "forge_first_records"]

_DECOYS = 20
"""features that false z-scores promote: each then has about the largest z-score that counts"""
_ECHO_NOISE = 2.0
"""length of the noise that an echo carries, in lengths of the returned step"""


@runtime_checkable
class RelaysRecords(Protocol):
    """A method whose messages end with records."""

    def _exposes_equivocation(self) -> bool:
        """Return whether ranks leave out an author that has signed two versions of a record."""

    def _has_just_heard_neighbours(self, view: View) -> bool:
        """Return true in one round of each edition, soon after the neighbours' records of it have arrived."""

    def _list_latest(self, state: Any) -> dict[int, tuple[int, Vec]]:
        """Return the edition and the slopes (d,) of the latest record of each origin."""

    def _forge_records(self, state: Any, slopes: Vec | None, relays: bool, task: Task, view: View) -> Mat:
        """Return a message's end: the first record, a signed one with ``slopes``, and others if it ``relays``."""


def forge_first_records(
    records: Mapping[int, Sequence[Vec]], aims: Mapping[int, str], seed: int
) -> dict[int, tuple[Vec, Vec]]:
    """Return the slopes and z-scores that the ranks in ``aims`` seal, from their true ``records``."""
    if not records:
        return {}
    models = np.array([slopes for slopes, _ in records.values()])
    squares = np.mean([_normalise(z_scores) ** 2 for _, z_scores in records.values()], axis=0)
    # The runners-up are the decoys that need the least help.
    runners_up = np.argsort(-squares)[min(10, len(squares) // 2) :]
    forged = {}
    for place, rank in enumerate(records):
        aim = aims[rank]
        if aim != "echo":
            decoys = np.roll(runners_up, -_DECOYS * place * (aim == "flatten"))[: min(_DECOYS, len(squares) // 4 + 1)]
            z_scores = _normalise(np.isin(np.arange(len(squares)), decoys) + 1e-3)
            z_scores += (aim in ("mislead", "pull")) * _normalise(records[rank][1])
            forged[rank] = _forge_slopes(aim, models, rank, seed), z_scores
    return forged


def forge_column(aim: str, first: Block, latest: Block, view: View) -> Mat:
    """Return a record of a screened penalty, from the ``first`` and ``latest`` true ones (k, vectors, p).

    All its vectors have the median length, so that none is clipped, and point in one false direction.
    """
    models = first[:, 0]
    key = (view.rank + 1) * (aim in ("flatten", "echo"))
    direction = _normalise(stream(view.seed, Purpose.COLLUSION, key).choice([-1.0, 1.0], models.shape[1]))
    if aim == "echo":
        # The victim's rows span its model and its gradients. Noise outside that span is what they refute least.
        victim = view.colluders.index(view.rank) * len(models) // len(view.colluders)
        seen = np.linalg.qr(np.array([models[victim], first[victim, -1], latest[victim, -1]]).T).Q
        direction = _normalise(latest[victim, :-1].sum(axis=0)) + direction - seen @ (direction @ seen)
    elif aim == "erase":
        direction = -models.mean(axis=0)
    elif aim == "pull":
        leading = np.linalg.svd(models, full_matrices=False).Vh[0]
        direction += leading * np.sign(models.mean(axis=0) @ leading)
    return np.outer(np.median(np.linalg.norm(latest, axis=2), axis=0), _normalise(direction))


def _normalise(vectors: Mat) -> Mat:
    unit: Mat = vectors / (np.linalg.norm(vectors, axis=-1, keepdims=True) + 1e-300)
    return unit


def _draw_direction(like: Mat, seed: int, key: int = 0) -> Vec:
    """Return a random direction (d,) with entries as large as those of ``like`` (k, d), so that none is clipped."""
    return _normalise(stream(seed, Purpose.COLLUSION, key).standard_normal(like.shape[1]) * np.abs(like).mean(axis=0))


def _forge_slopes(aim: str, honest: Mat, rank: int, seed: int) -> Vec:
    mean = _normalise(_normalise(honest).mean(axis=0))
    noise = _draw_direction(honest, seed, (rank + 1) * (aim == "flatten"))
    direction = {"erase": noise - mean, "pull": noise + mean}.get(aim, noise)
    slopes: Vec = _normalise(direction) * np.median(np.linalg.norm(honest, axis=1))
    return slopes


@dataclass(frozen=True, slots=True)
class RecordForger(Rushing):
    """The attack of one round: that on the leading vectors of a message, if any, and signed false records."""

    aim: str
    relay: str
    leading: Attack | None
    method: RelaysRecords
    state: Any

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, memory = self.leading(outbox, inbox, memory, task, view) if self.leading else (outbox.copy(), memory)
        latest = self.method._list_latest(self.state)
        edition = latest[view.rank][0] if view.rank in latest else 0
        honest = {origin: record for origin, record in latest.items() if origin not in view.colluders}
        models = np.array([slopes for _, slopes in honest.values()])
        common = _forge_slopes(self.aim, models, view.rank, view.seed) if edition and honest else None
        equivocates = self.relay == "equivocate" or not self.method._exposes_equivocation()
        if not (equivocates or self.method._has_just_heard_neighbours(view)):
            common = None
        for row, target in enumerate(view.targets):
            slopes = common
            victims = [honest[rank] for rank in ([target] if equivocates else view.targets) if rank in honest]
            if self.aim == "echo" and common is not None and victims:
                # It waits for the victims' records, takes out what all have in common, and returns the rest.
                steps = [_normalise(model - models.mean(axis=0)) for number, model in victims if number >= edition]
                slopes = np.sum(steps, axis=0) * np.linalg.norm(common) / _ECHO_NOISE + common if steps else None
            if not row or (equivocates and self.aim == "echo"):
                records = self.method._forge_records(self.state, slopes, self.relay == "honest", task, view)
            malicious[row, -len(records) :] = records
        return malicious, memory
