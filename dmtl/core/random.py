"""Random streams, one for each seed, rank, purpose and round, so that no random state is ever stored.

A new draw in one place changes no other place, and a resumed run draws what the uninterrupted run would have drawn.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.random.bit_generator import ISeedSequence
from numpy.typing import NDArray

__all__ = ["NETWORK", "Purpose", "stream", "streams"]

NETWORK = 2**32 - 1
"""The rank to use for a draw that the whole network shares."""


class Purpose(enum.IntEnum):
    """What a stream is used for. Results depend on these numbers, so append new ones and never renumber."""

    INIT = 0
    BATCH = 1
    ATTACK = 2
    COLLUSION = 3
    SCREEN = 4
    PLACEMENT = 5
    PARTITION = 6
    DATA = 7
    GRAPH = 8
    LINK = 9
    POISON = 10
    WAKE = 11
    PRIVACY = 12
    FEATURES = 13
    START = 14
    SHIFT = 15
    COMPRESSION = 16


def stream(seed: int, purpose: Purpose, rank: int = NETWORK, round: int = 0) -> np.random.Generator:
    """Return the generator of one (seed, rank, purpose, round); the same arguments give the same draws."""
    # A key keeps streams apart that a sum would confuse, such as seed 1 of rank 2 and seed 2 of rank 1.
    key = (rank, int(purpose), round)
    return np.random.default_rng(np.random.SeedSequence(seed, spawn_key=key))


def streams(seed: int, purpose: Purpose, ranks: Sequence[int]) -> Iterator[np.random.Generator]:
    """Yield the ``stream`` of each rank in round 0.

    Hashing a key takes longer than the few draws of a small task, so all keys are hashed in one vectorised pass. The
    first is compared with numpy's own result, and if they differ numpy hashes all of them.
    """
    if len(ranks) > 1:
        states = _hash_keys(seed, (np.array(ranks, np.uint32), *np.array([[purpose], [0]], np.uint32)))
        first = np.random.SeedSequence(seed, spawn_key=(ranks[0], int(purpose), 0))
        if np.array_equal(states[0], first.generate_state(4, np.uint64)):
            return (np.random.Generator(np.random.PCG64(_Hashed(state))) for state in states)  # type: ignore[arg-type]
    return (stream(seed, purpose, rank) for rank in ranks)


class _Hashed(ISeedSequence):
    """A seed sequence that returns four precomputed words, the initial state of PCG64."""

    def __init__(self, state: NDArray[np.uint64]) -> None:
        self._state = state

    def generate_state(self, n_words: int, dtype: Any = np.uint32) -> NDArray[np.uint64]:
        return self._state


def _hash_keys(seed: int, key: Sequence[Any]) -> NDArray[np.uint64]:
    """Return the states (n, 4) that ``SeedSequence`` gives for a seed below 2^128 and n keys.

    Each word of ``key`` has the shape (n,) or (1,). The algorithm is O'Neill's seed_seq_fe with a pool of four words,
    of which mixing in the seed has taken the first 16 steps.
    """

    def factors(first: int, ratio: int, start: int, count: int) -> NDArray[np.uint32]:
        return np.array([first * ratio**step % 2**32 for step in range(start, start + count + 1)], np.uint32)

    def hashes(words: Any, by: NDArray[np.uint32]) -> Any:
        return folded((words ^ by[:-1]) * by[1:])

    def folded(words: Any) -> Any:
        return words ^ (words >> 16)

    pool = np.random.SeedSequence(seed).pool
    for position, word in enumerate(key):
        added = hashes(word[:, None], factors(0x43B0D7E5, 0x931E8875, 16 + 4 * position, 4))
        pool = folded(np.uint32(0xCA01F9DD) * pool - np.uint32(0x4973F715) * added)
    states: NDArray[np.uint64] = hashes(np.tile(pool, 2), factors(0x8B51F9DD, 0x58F38DED, 0, 8)).view(np.uint64)
    return states
