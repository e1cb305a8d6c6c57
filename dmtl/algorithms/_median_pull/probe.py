"""What a rank of 'median-pull' measures on one block of the models, and the pull that follows from it.

Theory of operation
-------------------
Two parts keep out two kinds of harm. The agreement sets aside honest neighbours whose labels mean something else, and
any attacker can pass it. The median sets aside a minority of attackers. A neighbour that fails the first is not left
out of the second, but votes for staying: otherwise attackers would be the majority at a site with few similar ones.

Weight decay keeps erasing what neighbours have taught, because the rank's own rows do not need it. A model is at rest
when the pull cancels the update. So a pull that vanishes, or that may only ever undo a part of the update, leaves just
one place to rest: the model of learning alone. A projected pull therefore keeps a least strength, and may undo whole
updates once the rank has had time to fit its rows.

All statistics come from a sample of the coordinates of each block of the model. So a training loop can exchange a
model block by block, without a copy of any neighbour's model.
"""

from __future__ import annotations

from functools import lru_cache
from math import sqrt
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._median_pull.pull_checks import MEMORY, Checks
from dmtl.core._sorting_networks import program
from dmtl.core.types import Mask, Mat, Vec

__all__ = ["UNRELATED", "Probe", "split_into_blocks"]

BLOCK_LENGTH = 2**19 - 1
"""The most coordinates of a block: those of one message of a training loop."""
SAMPLE_LENGTH = 8192
"""The most coordinates in the sample of a block. A cosine then has a standard error of about 0.02."""
RUN_LENGTH = 16
"""The adjacent coordinates whose mean does not count for the agreement. The weights of inputs that are positive, as
those after a ReLU are, move up and down together whatever the labels mean."""
UNRELATED = 0.12
"""The agreement up to which a neighbour has no trust. Sites whose labels differ reach 0 to 0.1."""
RELATED = 0.22
"""The agreement from which a neighbour has full trust. Sites with the same labels reach 0.25 to 0.5."""
ECHO = 0.5
"""The weight with which past pulls lower the agreement. They make models alike, so that trust would confirm itself."""
OTHER_START = 3.0
"""A neighbour that is first seen this many times as far from the rank's start as the rank has started elsewhere."""
FULL_ROUNDS = 4
"""The rounds with the full strength. Later updates hold less that is common, and as much room for an attack."""
PROJECTED_FULL_ROUNDS = 15
"""The same for a projected pull. With fewer, the harm of a false majority comes too slowly to be noticed early."""
LEAST_STRENGTH = 0.2
"""The share of the full strength below which a projected pull does not fade."""
LEARNING_ROUNDS = 200
"""The rounds after which updates are taken to be mostly the answer to pulls. A projected pull may then undo a whole
update, and the weights of further rounds in the agreement have a finite sum, so that the agreement does not decay."""
MEAN_UPDATES = 2.0
"""The radius, in mean updates of the rank. With 1 its training undoes most of the gain."""
LAST_UPDATES = 4.0
"""The largest radius, in last updates of the rank, so that the pull ends when a schedule ends the training."""
CHECKED_LAST_UPDATES = 1.5
"""The same with checks=true but no hold_out: under skewed labels a longer pull costs more than training restores."""
FIRST_UNDONE = 0.2
"""The share of the last update that a projected pull may undo at first. With more, sites with few classes lose."""
MOST_RESISTANCE = 0.3
"""With lasting=false, the share of a projected pull that the next training may undo before the pull shrinks."""
PROJECTED_RADII = 2.5
"""How much longer a projected pull may be, because it hardly raises the rank's own loss."""
_TILE = 2**15
"""The columns whose median is taken at once, so that they stay in the cache."""
_MOST_ROWS = 56
"""The rows beyond which a sorting network is slower than a partition."""


class Probe(NamedTuple):
    """What a rank remembers of one block, on a sample of n coordinates."""

    origins: Mat
    """(1 + k, n) where the rank and each neighbour have started"""
    start: Vec
    """(n,) the model after the last round"""
    learnt: Vec
    """(n,) a, the sum of the rank's own updates"""
    agreement: Vec
    """(k,) c, the weighted mean of the cosines"""
    evidence: Vec
    """(k,) the sum of the weights in that mean"""
    rounds: int
    """t, the rounds before which the rank has trained"""
    checks: Checks | None = None
    """None without checks=true, and for a tiny block"""
    whole_start: Vec | None = None
    """all coordinates of ``start``, if the pull is projected"""
    copies: Mask | None = None
    """(k,) the neighbours whose last models were too like the rank's own, if the pull is projected"""
    last_pull: Vec | None = None
    """(n,) the change of the model by the last round; only for a projected pull with lasting=false"""
    resistance: float | None = None
    """the running mean of the share of that pull that the next training has undone"""

    @classmethod
    def at_start(
        cls, block: Vec, neighbours: int, has_checks: bool = False, projects: bool = False, lasting: bool = True
    ) -> Probe:
        """Return the probe of a block from which the rank is about to train."""
        start = block[_sample(len(block))]
        origins = np.tile(start, (1 + neighbours, 1))
        checks = Checks.at_start(origins) if has_checks else None
        probe = cls(origins, start, np.zeros_like(start), np.zeros(neighbours), np.zeros(neighbours), 0, checks)
        if not (checks and projects):
            return probe
        probe = probe._replace(whole_start=block, copies=np.zeros(neighbours, np.bool_))
        return probe if lasting else probe._replace(last_pull=np.zeros_like(start), resistance=0.0)

    @property
    def is_lasting(self) -> bool:
        """Whether the pull is projected, and follows the rules for long training."""
        return self.whole_start is not None and self.resistance is None

    @property
    def passed(self) -> Mask:
        """(k,) the neighbours that have a vote."""
        return self.checks.passed if self.checks else np.ones(len(self.agreement), np.bool_)

    @property
    def trust(self) -> Vec:
        """(k,) g, the share of each neighbour's difference that enters the median."""
        trust: Vec = np.clip((self.agreement - UNRELATED) / (RELATED - UNRELATED), 0.0, 1.0)
        return trust * (self.passed if self.copies is None else self.passed & ~self.copies)

    def count_own_votes(self, voters: int) -> int:
        """Return the rank's votes for staying. With several, a bare majority of many ``voters`` cannot move it."""
        return 1 if self.whole_start is None else max(voters // 4, 1)

    def observe(self, own: Vec, others: Mat, present: Mask) -> Probe:
        """Return the probe after the rank's trained block and the ``present`` ones of the neighbours' (k, length)."""
        sample = _sample(len(own))
        trained = own[sample]
        learnt = self.learnt + (trained - self.start)
        rounds = self.rounds + bool((trained != self.start).any())
        pulled = trained - self.origins[0] - learnt
        direction = _centre(learnt - ECHO * pulled)
        length = float(np.linalg.norm(_centre(learnt)))
        origins = self.origins.copy()
        agreement = self.agreement.copy()
        evidence = self.evidence.copy()
        inverse_weight = max(rounds, rounds**2 / LEARNING_ROUNDS) if self.is_lasting else rounds
        for row in np.flatnonzero(present):
            theirs = others[row][sample]
            moved = _centre(theirs - origins[1 + row])
            distance = float(np.linalg.norm(moved))
            if not evidence[row] and distance > OTHER_START * length:
                origins[1 + row] = theirs
            elif distance * length > 0:
                evidence[row] += 1 / inverse_weight
                cosine = float(moved @ direction) / (distance * length)
                agreement[row] += (cosine - agreement[row]) / (inverse_weight * evidence[row])
        checks = self.checks and self.checks.observe(np.vstack([trained, others[:, sample]]) - origins, present, learnt)
        copies = self.copies
        if checks and copies is not None:
            copies = checks.find_copies(present & (agreement > UNRELATED), learnt)
        probe = self._replace(origins=origins, learnt=learnt, agreement=agreement, evidence=evidence, rounds=rounds)
        return probe._replace(checks=checks, copies=copies, resistance=self._measure_resistance(trained))

    def compute_radius(self, own: Vec, last_updates: float = LAST_UPDATES) -> float:
        """Return r, the largest change of a parameter of the block that this probe has just observed."""
        last_update = self._measure_update(own)
        mean_update = float(np.linalg.norm(self.learnt)) / max(self.rounds, 1)
        return min(MEAN_UPDATES * mean_update, last_updates * last_update) / sqrt(len(self.start))

    def compute_pull(self, own: Vec, others: Mat, present: Mask, trust: Vec, strength: float) -> Vec:
        """Return the change of the block that this probe has just observed."""
        pull = np.zeros_like(own)
        if not (strength and self.rounds and trust.any()):
            return pull
        if self.checks:
            trust = trust * self.checks.keep_up(self.rounds * self._measure_update(own))
        rows = np.flatnonzero(present & self.passed)
        own_votes = self.count_own_votes(len(rows))
        votes = np.zeros((own_votes + len(rows), min(len(own), _TILE)), own.dtype)
        for offset in range(0, len(own), _TILE):
            tile = slice(offset, offset + _TILE)
            tile_votes = votes[:, : len(own[tile])]
            for vote, row in zip(tile_votes[own_votes:], rows, strict=True):
                if trust[row]:
                    np.subtract(others[row, tile], own[tile], out=vote)
                if 0 < trust[row] < 1:
                    vote *= float(trust[row])
            pull[tile] = _compute_median(tile_votes)
        if self.is_lasting:
            strength *= min(max(PROJECTED_FULL_ROUNDS / self.rounds, LEAST_STRENGTH), 1.0)
        return self.limit_pull(own, pull, strength)

    def limit_pull(self, own: Vec, pull: Vec, strength: float) -> Vec:
        """Return as much of ``pull`` as one round allows. The argument is overwritten."""
        if self.whole_start is None:
            radius = self.compute_radius(own, CHECKED_LAST_UPDATES if self.checks else LAST_UPDATES)
            pull *= strength * min(1.0, sqrt(FULL_ROUNDS / self.rounds))
            return np.clip(pull, -radius, radius, out=pull)
        radius = PROJECTED_RADII * self.compute_radius(own)
        pull *= strength
        np.clip(pull, -radius, radius, out=pull)
        update = own - self.whole_start
        undone = -float(pull @ update) / (float(update @ update) or 1.0)
        if self.resistance is not None:
            pull += max(undone - FIRST_UNDONE, 0.0) * update
            return pull * (MOST_RESISTANCE / max(self.resistance, MOST_RESISTANCE)) ** 3
        most_undone = min(max(self.rounds / LEARNING_ROUNDS, FIRST_UNDONE), 1.0)
        pull += max(undone - most_undone, 0.0) * update
        return pull

    def restart(self, block: Vec) -> Probe:
        """Return the probe of a block from which the rank trains on."""
        start = block[_sample(len(block))]
        probe = self._replace(start=start, whole_start=None if self.whole_start is None else block)
        if self.last_pull is None or self.checks is None:
            return probe
        return probe._replace(last_pull=start - self.origins[0] - self.checks.positions[0])

    def _measure_resistance(self, trained: Vec) -> float | None:
        if self.resistance is None or self.last_pull is None or not (length := float(self.last_pull @ self.last_pull)):
            return self.resistance
        undone = -float((trained - self.start) @ self.last_pull) / length
        return MEMORY * self.resistance + (1 - MEMORY) * min(max(undone, 0.0), 1.0)

    def _measure_update(self, own: Vec) -> float:
        return float(np.linalg.norm(own[_sample(len(own))] - self.start))


def split_into_blocks(length: int) -> list[slice]:
    """Return the nearly equal blocks of a vector."""
    count = max(-(-length // BLOCK_LENGTH), 1)
    block_length = max(-(-length // count), 1)
    return [slice(offset, offset + block_length) for offset in range(0, length, block_length)]


@lru_cache(maxsize=8)
def _sample(length: int) -> NDArray[np.int64]:
    """Return evenly spread runs of coordinates. Their gaps vary, or all could lie in the same columns of a matrix."""
    if length <= SAMPLE_LENGTH:
        return np.arange(length)
    strata = np.arange(SAMPLE_LENGTH // RUN_LENGTH)
    golden_ratio = (1 + sqrt(5)) / 2
    starts = (strata + strata * golden_ratio % 1) * (length - RUN_LENGTH) / len(strata)
    runs: NDArray[np.int64] = starts.astype(np.int64)[:, None] + np.arange(RUN_LENGTH)
    return runs.ravel()


def _centre(sampled: Vec) -> Vec:
    """Subtract from each run its mean. A model of few runs is no network, and its mean may be all that is common."""
    if len(sampled) < RUN_LENGTH**2:
        return sampled
    runs = sampled[: len(sampled) - len(sampled) % RUN_LENGTH].reshape(-1, RUN_LENGTH)
    means = runs @ np.full(RUN_LENGTH, 1 / RUN_LENGTH, runs.dtype)
    return np.ravel(runs - means[:, None])


def _compute_median(rows: Mat) -> Vec:
    """Return the median of each column. Minima and maxima of whole rows are many times faster than ``np.median``."""
    count = len(rows)
    if count > _MOST_ROWS:
        return np.asarray(np.median(rows, axis=0))
    network = program(count, 0, ((count - 1) // 2, count // 2), range(0))
    buffers = [*rows, *np.empty((network.scratch, rows.shape[1]), rows.dtype)]
    for operation, left, right, result in network.steps:
        operation(buffers[left], buffers[right], out=buffers[result])
    low, high = network.results
    return np.asarray((buffers[low] + buffers[high]) / 2)
