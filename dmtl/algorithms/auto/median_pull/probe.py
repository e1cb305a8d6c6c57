"""The statistics that a rank of 'median-pull' keeps for one block of the models, and the pull that follows from them.

These statistics are the block's probe. The pull is the step towards the neighbours' median, and an update is the change
of the model by local training.

Theory of operation
-------------------
Two mechanisms prevent two kinds of harm. The agreement, a cosine between the updates of the rank and of a neighbour,
filters out honest neighbours whose labels mean something else, but any attacker can pass it. The median filters out a
minority of attackers.

A bound on each round lets small shifts add up. So the form that 'auto' chooses keeps the sum of its pulls, the borrowed
part of the model. That part leaks, so that a steady shift adds up to at most 33 times its size. It is also cut to the
length of the rank's own part, whatever the votes are. Attackers can influence that length through the training.

Weight decay would erase what neighbours have taught, because the rank's own rows do not need it. The method's training
spares the borrowed part. A user's optimiser does not, so what it has undone is written off, and can be borrowed again.

All statistics come from a sample of the coordinates of each block of the model. So a training loop can exchange a
model block by block, without a copy of any neighbour's model.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from math import sqrt
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.median_pull.pull_checks import Checks, find_copies, find_fast_neighbours
from dmtl.algorithms.auto.median_pull.vote import Voters, compute_vote
from dmtl.core.device.array import OnDevice
from dmtl.core.device.passes import subtract_run_means
from dmtl.core.types import Mask, Mat, Vec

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
LEAK = 0.03
"""The share of the borrowed part that is lost in each round, and the largest share that is written off."""
MAX_UNDONE_SHARE = 0.2
"""The share of the last update that a pull may undo. With more, a false half does more harm."""
LEARNING_ROUNDS = 200
"""The number of rounds after which the updates of a rank that borrows are mostly a reaction to pulls. The weights of
further rounds in the agreement have a finite sum, so that it does not decay."""
RADIUS_IN_MEAN_UPDATES = 2.0
"""The radius, in mean updates of the rank. With 1 its training undoes most of the gain."""
MAX_LAST_UPDATES = 4.0
"""The largest radius, in last updates of the rank, so that the pull ends when a schedule ends the training."""
MAX_CHECKED_LAST_UPDATES = 1.5
"""The largest radius with checks=true but no hold_out. Under skewed labels more costs more than training restores."""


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
    """The state of the checks of pace and lag, or None without checks=true, for a tiny block, and with ``borrowed``."""
    whole_start: Vec | None = None
    """With ``borrowed``, all coordinates of the block of which ``start`` is a sample. A training loop keeps none."""
    copies: Mask | None = None
    """(k,) With ``borrowed``, whether each neighbour's last model was too similar to the rank's own."""
    borrowed: Vec | None = None
    """The borrowed part of all coordinates of the block, in the form that 'auto' chooses."""
    related: Vec | None = None
    """(k,) With ``borrowed``, how far each neighbour's last model counted as related, from 0 to 1."""

    @classmethod
    def from_initial_block(
        cls, block: Vec, neighbour_count: int, has_checks: bool = False, borrows: bool = False
    ) -> Probe:
        """Return the probe of a block from which the rank is about to train."""
        start = block[_choose_sample_indices(len(block))]
        origins = np.tile(start, (1 + neighbour_count, 1))
        checks = Checks.from_origins(origins) if has_checks else None
        probe = cls(
            origins, start, np.zeros_like(start), np.zeros(neighbour_count), np.zeros(neighbour_count), 0, checks
        )
        if not (checks and borrows):
            return probe
        related = np.zeros(neighbour_count)
        return probe._replace(checks=None, borrowed=np.zeros_like(block), related=related, copies=related > 0)

    @property
    def passes_checks(self) -> Mask:
        """The mask (k,) of the neighbours that pass the checks."""
        if self.copies is not None and not self.checks:
            return ~self.copies
        return self.checks.passes_checks if self.checks else np.ones(len(self.agreement), np.bool_)

    @property
    def trust(self) -> Vec:
        """The trust g (k,), which is the share of each neighbour's difference that enters the vote."""
        return (_convert_to_trust(self.agreement) if self.related is None else self.related) * self.passes_checks

    def observe_blocks(
        self, own: Vec, others: Mat, present: Mask, is_related: Mask | None = None, all_agree: bool = False
    ) -> Probe:
        """Return the probe updated with the blocks of one round.

        ``own`` is the rank's trained block, and ``others`` (k, length) are those of the neighbours. The mask
        ``present`` (k,) marks the neighbours whose blocks have arrived. ``is_related`` (k,) is the verdict of the
        rank's rows, if it has any. With a borrowed part, it replaces the agreement. ``all_agree`` sets that to 1.
        """
        sample = _choose_sample_indices(len(own))
        trained_sample = own[sample]
        update_sum = self.learnt + (trained_sample - self.start)
        rounds = self.rounds + bool((trained_sample != self.start).any())
        probe = self._replace(learnt=update_sum, rounds=rounds)
        if is_related is None or self.borrowed is None or not self.evidence[present].all():
            probe = probe._observe_agreement(trained_sample, others, present)  # This also finds each origin.
        if all_agree:
            probe = probe._replace(agreement=np.ones_like(probe.agreement))
        if not self.checks and self.borrowed is None:
            return probe
        positions = np.vstack([trained_sample, others[:, sample]]) - probe.origins
        if self.borrowed is None:
            return probe._replace(checks=self.checks and self.checks.observe_positions(positions, present, update_sum))
        positions[1:][~present] = 0
        if is_related is None and present.any():
            is_fast = find_fast_neighbours(positions, rounds * self._measure_update(own))
            related = _convert_to_trust(probe.agreement) * (present & is_fast)
            undone_share = _measure_undone_share(self.borrowed[sample], trained_sample - self.start)
            probe = probe._replace(borrowed=(1 - min(max(undone_share, 0.0), LEAK)) * self.borrowed)
        else:
            related = (present if is_related is None else is_related).astype(np.float64)
        return probe._replace(related=related, copies=find_copies(positions, related > 0, update_sum))

    def compute_radius(self, own_block: Vec, max_last_updates: float = MAX_LAST_UPDATES) -> float:
        """Return the radius r, the largest change of a parameter by a pull, for the block that was just observed.

        It is at most ``max_last_updates`` times the root mean square of the last update.
        """
        last_update = self._measure_update(own_block)
        mean_update = float(np.linalg.norm(self.learnt)) / max(self.rounds, 1)
        return min(RADIUS_IN_MEAN_UPDATES * mean_update, max_last_updates * last_update) / sqrt(len(self.start))

    def compute_pull(
        self, own: Vec, others: Mat, heard: Mask, trust: Vec, strength: float, minority: int = 0, has_rows: bool = False
    ) -> Vec:
        """Return the limited step of the just observed block ``own`` towards the result of the neighbours' vote.

        With checks=true, missing messages do not let ``minority`` neighbours decide the vote. ``has_rows`` says whether
        the rank's rows have tested the neighbours' models, in which case a borrowed part needs no radius.
        """
        if not (strength and self.rounds and (trust if self.borrowed is None else heard).any()):
            return np.zeros_like(own)
        if self.borrowed is None:
            if self.checks:
                trust = trust * find_fast_neighbours(self.checks.positions, self.rounds * self._measure_update(own))
            pull = compute_vote(own, others, heard, trust, minority if self.checks else 0, is_median=True)
            pull *= strength * min(1.0, sqrt(FULL_ROUNDS / self.rounds))
            radius = self.compute_radius(own, MAX_CHECKED_LAST_UPDATES if self.checks else MAX_LAST_UPDATES)
            return np.clip(pull, -radius, radius, out=pull)
        vote = compute_vote(own, others, heard, trust, minority, is_median=False)
        pull = (1 - LEAK) * strength * vote - LEAK * self.borrowed
        sample = _choose_sample_indices(len(own))
        own_part = own[sample] - self.borrowed[sample] - self.origins[0]
        max_length = float(np.linalg.norm(own_part)) * sqrt(len(own) / len(sample))
        radius = 2 * max_length if has_rows else self.compute_radius(own)  # The first only prevents an overflow.
        np.clip(pull, -radius, radius, out=pull)
        if has_rows and self.whole_start is not None:
            update = own - self.whole_start
            pull += max(_measure_undone_share(update, pull) - MAX_UNDONE_SHARE, 0.0) * update
        borrowed = self.borrowed + pull
        length = float(np.linalg.norm(borrowed))
        return borrowed * (max_length / length) - self.borrowed if radius and length > max_length else pull

    def measure_vote(self, own: Vec, others: Mat, voters: Voters) -> float:
        """Return the length of the result of a vote with full trust, in distances of the block from its start."""
        sample = _choose_sample_indices(len(own))
        trust = np.ones(len(others))
        vote = compute_vote(own[sample], others[:, sample], voters.mask, trust, voters.minority, is_median=False)
        distance = float(np.linalg.norm(own[sample] - self.origins[0]))
        return float(np.linalg.norm(vote.astype(np.float64))) / (distance or 1.0)

    def borrow(self, pull: Vec) -> Probe:
        """Return the probe whose borrowed part, if it keeps one, includes a ``pull`` that the rank has applied."""
        return self if self.borrowed is None else self._replace(borrowed=self.borrowed + pull)

    def restart_from(self, block: Vec) -> Probe:
        """Return the probe that has the pulled ``block`` as the start of the next local training."""
        whole_start = None if self.whole_start is None else block
        return self._replace(start=block[_choose_sample_indices(len(block))], whole_start=whole_start)

    def _observe_agreement(self, trained_sample: Vec, others: Mat, present: Mask) -> Probe:
        """Return the probe with one more cosine in each agreement, or with a new origin for a distant first model."""
        sample = _choose_sample_indices(others.shape[1])
        pull_sum = trained_sample - self.origins[0] - self.learnt
        direction = _centre_runs(self.learnt - PAST_PULL_WEIGHT * pull_sum)
        update_norm = float(np.linalg.norm(_centre_runs(self.learnt)))
        origins = self.origins.copy()
        agreement = self.agreement.copy()
        evidence = self.evidence.copy()
        inverse_weight = self.rounds if self.borrowed is None else max(self.rounds, self.rounds**2 / LEARNING_ROUNDS)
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
        return self._replace(origins=origins, agreement=agreement, evidence=evidence)

    def _measure_update(self, own_block: Vec) -> float:
        """Return the norm of the last local update, on the sample."""
        return float(np.linalg.norm(own_block[_choose_sample_indices(len(own_block))] - self.start))


def gather_relatedness(probes: Sequence[Probe]) -> Vec:
    """Return how far (k,) each neighbour counts as related, from 0 to 1, in its best block with a borrowed part."""
    relatedness: Vec = np.max([probe.related for probe in probes if probe.related is not None], axis=0)
    return relatedness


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
        indices = np.arange(length)
    else:
        strata = np.arange(SAMPLE_LENGTH // RUN_LENGTH)
        golden_ratio = (1 + sqrt(5)) / 2
        starts = (strata + strata * golden_ratio % 1) * (length - RUN_LENGTH) / len(strata)
        indices = (starts.astype(np.int64)[:, None] + np.arange(RUN_LENGTH)).flatten()
    indices.flags.writeable = False  # A device then keeps its copy.
    return indices


def _centre_runs(sample: Vec) -> Vec:
    """Subtract from each run of coordinates its mean.

    A model of few runs is returned unchanged, since it is no neural network and its mean may be all that the tasks
    share.
    """
    if len(sample) < RUN_LENGTH**2:
        return sample
    whole_runs = sample[: len(sample) - len(sample) % RUN_LENGTH]
    if isinstance(whole_runs, OnDevice):
        return subtract_run_means(whole_runs, RUN_LENGTH)
    runs = whole_runs.reshape(-1, RUN_LENGTH)
    means = runs @ np.full(RUN_LENGTH, 1 / RUN_LENGTH, runs.dtype)
    return np.ravel(runs - means[:, None])


def _convert_to_trust(agreement: Vec) -> Vec:
    trust: Vec = np.clip((agreement - UNRELATED_AGREEMENT) / (RELATED_AGREEMENT - UNRELATED_AGREEMENT), 0.0, 1.0)
    return trust


def _measure_undone_share(move: Vec, next_move: Vec) -> float:
    return -float(next_move @ move) / (float(move @ move) or 1.0)
