"""The statistics that a rank of 'median-pull' keeps for one block of the models, and the pull that follows from them.

These statistics are the block's probe. The pull is the step towards the neighbours' median, and an update is the change
of the model by local training.

Theory of operation
-------------------
Two mechanisms prevent two kinds of harm. The agreement, a cosine between the updates of the rank and of a neighbour,
filters out honest neighbours whose labels mean something else, but any attacker can pass it. The median filters out a
minority of attackers. A neighbour without agreement is not left out of the median, but votes for staying, with a
difference of 0. Otherwise attackers would be the majority at a site with few similar ones.

Weight decay keeps erasing what neighbours have taught, because the rank's own rows do not need it. A model is at rest
when the pull cancels the update. So a pull that vanishes, or that may only ever undo a part of the update, leaves just
one fixed point, the model of learning alone. A projected pull, which is one whose component against the last update is
limited, therefore keeps a minimum strength, and may undo whole updates once the rank has had time to fit its rows.

All statistics come from a sample of the coordinates of each block of the model. So a training loop can exchange a
model block by block, without a copy of any neighbour's model.
"""

from __future__ import annotations

from functools import lru_cache
from math import sqrt
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._median_pull.pull_checks import HISTORY_DECAY, Checks
from dmtl.core._sorting_networks import build_program
from dmtl.core.types import Mask, Mat, Vec

__all__ = ["UNRELATED_AGREEMENT", "Probe", "split_into_blocks"]

BLOCK_LENGTH = 2**19 - 1
"""The largest number of coordinates in a block, which is the size of one message of a training loop."""
SAMPLE_LENGTH = 8192
"""The largest number of coordinates in the sample of a block. A cosine then has a standard error of about 0.02."""
RUN_LENGTH = 16
"""The number of adjacent coordinates whose mean is subtracted for the agreement. The weights of inputs that are
positive, as those after a ReLU are, move up and down together whatever the labels mean."""
UNRELATED_AGREEMENT = 0.12
"""The agreement up to which a neighbour has no trust. Sites whose labels differ reach 0 to 0.1."""
RELATED_AGREEMENT = 0.22
"""The agreement from which a neighbour has full trust. Sites with the same labels reach 0.25 to 0.5."""
PAST_PULL_WEIGHT = 0.5
"""The weight with which past pulls lower the agreement. They make models alike, so that trust would confirm itself."""
OTHER_START_RATIO = 3.0
"""A neighbour counts as initialised elsewhere if its first model is this many times as far from the start as the rank.
"""
FULL_ROUNDS = 4
"""The number of rounds at full strength. Later updates have less in common, but leave as much room for an attack."""
PROJECTED_FULL_ROUNDS = 15
"""The rounds at full strength of a projected pull. With fewer, a false majority harms too slowly to be noticed early.
"""
MIN_STRENGTH_SHARE = 0.2
"""The share of the full strength below which a projected pull does not fade."""
LEARNING_ROUNDS = 200
"""The number of rounds after which updates are assumed to be mostly a reaction to pulls. A projected pull may then undo
a whole update, and the weights of further rounds in the agreement have a finite sum, so that the agreement does not
decay."""
RADIUS_IN_MEAN_UPDATES = 2.0
"""The radius, in mean updates of the rank. With 1 its training undoes most of the gain."""
MAX_LAST_UPDATES = 4.0
"""The largest radius, in last updates of the rank, so that the pull ends when a schedule ends the training."""
MAX_CHECKED_LAST_UPDATES = 1.5
"""The largest radius with checks=true but no hold_out. Under skewed labels more costs more than training restores."""
INITIAL_UNDONE_SHARE = 0.2
"""The share of the last update that a projected pull may undo at first. With more, sites with few classes lose."""
MAX_RESISTANCE = 0.3
"""With lasting=false, the share of a projected pull that the next training may undo before the pull shrinks."""
PROJECTED_RADIUS_FACTOR = 2.5
"""The factor on the radius of a projected pull, which may be longer because it hardly raises the rank's own loss."""
_TILE_COLUMNS = 2**15
"""The number of columns whose median is taken at once, so that they stay in the cache."""
_MAX_NETWORK_ROWS = 56
"""The number of rows beyond which a sorting network is slower than a partition."""


class Probe(NamedTuple):
    """Running statistics of one block of the models of a rank and its k neighbours, on a sample of n coordinates."""

    origins: Mat
    """(1 + k, n) The initial models of the rank and of each neighbour."""
    start: Vec
    """(n,) The model after the last round, from which local training has started."""
    learnt: Vec
    """(n,) The sum a of the rank's own updates."""
    agreement: Vec
    """(k,) The weighted mean c of the cosines between the rank's updates and each neighbour's displacement."""
    evidence: Vec
    """(k,) The sum of the weights in that mean."""
    rounds: int
    """The number t of rounds in which local training has changed the block."""
    checks: Checks | None = None
    """The state of the checks, or None without checks=true and for a tiny block."""
    whole_start: Vec | None = None
    """All coordinates of the block of which ``start`` is a sample, if the pull is projected."""
    copies: Mask | None = None
    """(k,) Whether each neighbour's last model was too similar to the rank's own, if the pull is projected."""
    last_pull: Vec | None = None
    """(n,) The change of the model by the last pull. It is kept only for a projected pull with lasting=false."""
    resistance: float | None = None
    """The running mean of the share of ``last_pull`` that the next local training has undone."""

    @classmethod
    def from_initial_block(
        cls,
        block: Vec,
        neighbour_count: int,
        has_checks: bool = False,
        is_projected: bool = False,
        is_lasting: bool = True,
    ) -> Probe:
        """Return the probe of a block from which the rank is about to train."""
        start = block[_choose_sample_indices(len(block))]
        origins = np.tile(start, (1 + neighbour_count, 1))
        checks = Checks.from_origins(origins) if has_checks else None
        probe = cls(
            origins, start, np.zeros_like(start), np.zeros(neighbour_count), np.zeros(neighbour_count), 0, checks
        )
        if not (checks and is_projected):
            return probe
        probe = probe._replace(whole_start=block, copies=np.zeros(neighbour_count, np.bool_))
        return probe if is_lasting else probe._replace(last_pull=np.zeros_like(start), resistance=0.0)

    @property
    def is_lasting(self) -> bool:
        """Whether the pull is projected, and follows the rules for long training."""
        return self.whole_start is not None and self.resistance is None

    @property
    def passes_checks(self) -> Mask:
        """The mask (k,) of the neighbours that pass the checks, and so have a vote."""
        return self.checks.passes_checks if self.checks else np.ones(len(self.agreement), np.bool_)

    @property
    def trust(self) -> Vec:
        """The trust g (k,), which is the share of each neighbour's difference that enters the median."""
        trust: Vec = np.clip(
            (self.agreement - UNRELATED_AGREEMENT) / (RELATED_AGREEMENT - UNRELATED_AGREEMENT), 0.0, 1.0
        )
        return trust * (self.passes_checks if self.copies is None else self.passes_checks & ~self.copies)

    def count_own_votes(self, voter_count: int) -> int:
        """Return the number of the rank's own votes for staying: 1, or for a projected pull a quarter of the voters.

        It is never below 1. With several, a bare majority of voters cannot move the rank.
        """
        return 1 if self.whole_start is None else max(voter_count // 4, 1)

    def observe_blocks(self, own: Vec, others: Mat, present: Mask) -> Probe:
        """Return the probe updated with the blocks of one round.

        ``own`` is the rank's trained block, and ``others`` (k, length) are those of the neighbours. The mask
        ``present`` (k,) marks the neighbours whose blocks have arrived.
        """
        sample = _choose_sample_indices(len(own))
        trained_sample = own[sample]
        update_sum = self.learnt + (trained_sample - self.start)
        rounds = self.rounds + bool((trained_sample != self.start).any())
        pull_sum = trained_sample - self.origins[0] - update_sum
        direction = _centre_runs(update_sum - PAST_PULL_WEIGHT * pull_sum)
        update_norm = float(np.linalg.norm(_centre_runs(update_sum)))
        origins = self.origins.copy()
        agreement = self.agreement.copy()
        evidence = self.evidence.copy()
        inverse_weight = max(rounds, rounds**2 / LEARNING_ROUNDS) if self.is_lasting else rounds
        for row in np.flatnonzero(present):
            neighbour_sample = others[row][sample]
            displacement = _centre_runs(neighbour_sample - origins[1 + row])
            distance = float(np.linalg.norm(displacement))
            if not evidence[row] and distance > OTHER_START_RATIO * update_norm:
                origins[1 + row] = neighbour_sample
            elif distance * update_norm > 0:
                evidence[row] += 1 / inverse_weight
                cosine = float(displacement @ direction) / (distance * update_norm)
                agreement[row] += (cosine - agreement[row]) / (inverse_weight * evidence[row])
        checks = self.checks and self.checks.observe_positions(
            np.vstack([trained_sample, others[:, sample]]) - origins, present, update_sum
        )
        is_copy = self.copies
        if checks and is_copy is not None:
            is_copy = checks.find_copies(present & (agreement > UNRELATED_AGREEMENT), update_sum)
        probe = self._replace(origins=origins, learnt=update_sum, agreement=agreement, evidence=evidence, rounds=rounds)
        return probe._replace(checks=checks, copies=is_copy, resistance=self._measure_resistance(trained_sample))

    def compute_radius(self, own_block: Vec, max_last_updates: float = MAX_LAST_UPDATES) -> float:
        """Return the radius r, the largest change of a parameter by a pull, for the block that was just observed.

        It is at most ``max_last_updates`` times the root mean square of the last update.
        """
        last_update = self._measure_update(own_block)
        mean_update = float(np.linalg.norm(self.learnt)) / max(self.rounds, 1)
        return min(RADIUS_IN_MEAN_UPDATES * mean_update, max_last_updates * last_update) / sqrt(len(self.start))

    def compute_pull(self, own_block: Vec, neighbour_blocks: Mat, is_present: Mask, trust: Vec, strength: float) -> Vec:
        """Return the limited step of the just observed block towards the median of the trust-weighted differences.

        The neighbours that are present and pass the checks have a vote. One without trust, or with checks one that
        trains too slowly, votes for a difference of 0, as the rank itself does.
        """
        pull = np.zeros_like(own_block)
        if not (strength and self.rounds and trust.any()):
            return pull
        if self.checks:
            trust = trust * self.checks.find_fast_neighbours(self.rounds * self._measure_update(own_block))
        rows = np.flatnonzero(is_present & self.passes_checks)
        own_votes = self.count_own_votes(len(rows))
        votes = np.zeros((own_votes + len(rows), min(len(own_block), _TILE_COLUMNS)), own_block.dtype)
        for offset in range(0, len(own_block), _TILE_COLUMNS):
            tile = slice(offset, offset + _TILE_COLUMNS)
            tile_votes = votes[:, : len(own_block[tile])]
            for vote, row in zip(tile_votes[own_votes:], rows, strict=True):
                if trust[row]:
                    np.subtract(neighbour_blocks[row, tile], own_block[tile], out=vote)
                if 0 < trust[row] < 1:
                    vote *= float(trust[row])
            pull[tile] = _compute_median(tile_votes)
        if self.is_lasting:
            strength *= min(max(PROJECTED_FULL_ROUNDS / self.rounds, MIN_STRENGTH_SHARE), 1.0)
        return self.limit_pull(own_block, pull, strength)

    def limit_pull(self, own_block: Vec, pull: Vec, strength: float) -> Vec:
        """Return ``pull`` after scaling, clipping and, if that applies, projecting it. The argument is overwritten."""
        if self.whole_start is None:
            radius = self.compute_radius(own_block, MAX_CHECKED_LAST_UPDATES if self.checks else MAX_LAST_UPDATES)
            pull *= strength * min(1.0, sqrt(FULL_ROUNDS / self.rounds))
            return np.clip(pull, -radius, radius, out=pull)
        radius = PROJECTED_RADIUS_FACTOR * self.compute_radius(own_block)
        pull *= strength
        np.clip(pull, -radius, radius, out=pull)
        update = own_block - self.whole_start
        undone_share = -float(pull @ update) / (float(update @ update) or 1.0)
        if self.resistance is not None:
            pull += max(undone_share - INITIAL_UNDONE_SHARE, 0.0) * update
            return pull * (MAX_RESISTANCE / max(self.resistance, MAX_RESISTANCE)) ** 3
        max_undone_share = min(max(self.rounds / LEARNING_ROUNDS, INITIAL_UNDONE_SHARE), 1.0)
        pull += max(undone_share - max_undone_share, 0.0) * update
        return pull

    def restart_from(self, block: Vec) -> Probe:
        """Return the probe that has the pulled ``block`` as the start of the next local training."""
        start = block[_choose_sample_indices(len(block))]
        probe = self._replace(start=start, whole_start=None if self.whole_start is None else block)
        if self.last_pull is None or self.checks is None:
            return probe
        return probe._replace(last_pull=start - self.origins[0] - self.checks.positions[0])

    def _measure_resistance(self, trained_sample: Vec) -> float | None:
        """Return the next running mean of the share of a pull that local training undoes, or None if it is not kept."""
        if (
            self.resistance is None
            or self.last_pull is None
            or not (squared_norm := float(self.last_pull @ self.last_pull))
        ):
            return self.resistance
        undone_share = -float((trained_sample - self.start) @ self.last_pull) / squared_norm
        return HISTORY_DECAY * self.resistance + (1 - HISTORY_DECAY) * min(max(undone_share, 0.0), 1.0)

    def _measure_update(self, own_block: Vec) -> float:
        """Return the norm of the last local update, on the sample."""
        return float(np.linalg.norm(own_block[_choose_sample_indices(len(own_block))] - self.start))


def split_into_blocks(length: int) -> list[slice]:
    """Return the slices that split a vector into nearly equal blocks of at most ``BLOCK_LENGTH`` coordinates."""
    count = max(-(-length // BLOCK_LENGTH), 1)
    block_length = max(-(-length // count), 1)
    return [slice(offset, offset + block_length) for offset in range(0, length, block_length)]


@lru_cache(maxsize=8)
def _choose_sample_indices(length: int) -> NDArray[np.int64]:
    """Return the indices of evenly spread runs of coordinates in a block of this ``length``.

    The gaps between the runs vary, because otherwise all could lie in the same columns of a weight matrix.
    """
    if length <= SAMPLE_LENGTH:
        return np.arange(length)
    strata = np.arange(SAMPLE_LENGTH // RUN_LENGTH)
    golden_ratio = (1 + sqrt(5)) / 2
    starts = (strata + strata * golden_ratio % 1) * (length - RUN_LENGTH) / len(strata)
    runs: NDArray[np.int64] = starts.astype(np.int64)[:, None] + np.arange(RUN_LENGTH)
    return runs.ravel()


def _centre_runs(sample: Vec) -> Vec:
    """Subtract from each run of coordinates its mean.

    A model of few runs is returned unchanged, since it is no neural network and its mean may be all that the tasks
    share.
    """
    if len(sample) < RUN_LENGTH**2:
        return sample
    runs = sample[: len(sample) - len(sample) % RUN_LENGTH].reshape(-1, RUN_LENGTH)
    means = runs @ np.full(RUN_LENGTH, 1 / RUN_LENGTH, runs.dtype)
    return np.ravel(runs - means[:, None])


def _compute_median(rows: Mat) -> Vec:
    """Return the median of each column. Minima and maxima of whole rows are many times faster than ``np.median``."""
    count = len(rows)
    if count > _MAX_NETWORK_ROWS:
        return np.asarray(np.median(rows, axis=0))
    sorting_network = build_program(count, 0, ((count - 1) // 2, count // 2), range(0))
    buffers = [*rows, *np.empty((sorting_network.scratch, rows.shape[1]), rows.dtype)]
    for operation, left, right, result in sorting_network.steps:
        operation(buffers[left], buffers[right], out=buffers[result])
    low, high = sorting_network.results
    return np.asarray((buffers[low] + buffers[high]) / 2)
