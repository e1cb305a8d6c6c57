"""One round of an attack, without a network: seven ranks that are all neighbours, of which 2 and 5 are Byzantine."""

from __future__ import annotations

import numpy as np

from dmtl.core.mailbox import make_inbox
from dmtl.core.types import Attack, Inbox, View

BYZANTINE = (2, 5)
HONEST = [0, 1, 3, 4, 6]
OTHERS = (0, 1, 3, 4, 5, 6)
"""the neighbours of rank 2"""


def messages(f: int = 2, d: int = 4, seed: int = 0, dtype: type = np.float64) -> np.ndarray:
    """(7, f, d) the honest message of each rank."""
    return np.random.default_rng(seed).standard_normal((7, f, d)).astype(dtype)


def view(rank=2, sources=OTHERS, targets=OTHERS, colluders=BYZANTINE, round=2, seed=3) -> View:
    """Equal weights; by default that of rank 2."""
    k = len(sources)
    weights, out = np.full(1 + k, 1 / (1 + k)), np.full(1 + len(targets), 1 / (1 + len(targets)))
    return View(rank, sources, targets, weights, out, np.ones(k), seed, False, colluders, np.ones(k), round)


def inbox(received, absent=()) -> Inbox:
    """An inbox with these messages (k, f, d), without those in the rows ``absent``."""
    received = np.asarray(received)
    own = np.zeros((1, *received.shape[1:]), received.dtype)
    age = np.where(np.isin(np.arange(len(received)), absent), -1, 0)
    return make_inbox(np.concatenate([own, received]), age)


def attacked(attack: Attack, honest: np.ndarray, here: View | None = None, received: Inbox | None = None) -> np.ndarray:
    """(k_out, f, d) what the attack sends in its first round, where ``honest`` (7, f, d) are the honest messages."""
    here = here or view()
    received = received or inbox(honest[list(here.sources)])
    outbox = np.tile(honest[here.rank], (len(here.targets), 1, 1))
    return attack(outbox, received, attack.init(None, here), None, here)[0]
