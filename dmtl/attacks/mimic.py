"""Mimicry of one honest rank."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple, get_args

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks.common.received import Rushing, mark_honest_sources
from dmtl.core.checks import check_at_least, check_choice
from dmtl.core.types import Block, Inbox, Mask, Task, View

Pick = Literal["variance", "random"]


class Memory(NamedTuple):
    """The state of the attack, which scores each neighbour as a candidate for copying."""

    score: NDArray[np.float64]
    """(k_in,) The score of each source. The highest is copied, and a variance score is 0 until a message arrives."""


@dataclass(frozen=True, slots=True)
class Mimic(Rushing):
    """Mimicry: copy the message of one honest neighbour, so that it counts several times.

    z = x_j*, the message of rank j* in this round. It is an honest message, so no test of it alone can reject it; where
    tasks differ, the network learns too much of j*'s.
    pick=variance: j* = argmax_j sum_t (z_t . (x_j - mu))^2 over the rounds t of the warm-up, z_t the unit vector along
    which the messages of round t vary most, mu their mean; before the end of the warm-up over the rounds so far.
    pick=random: all colluders draw the same random score for each rank once, and each copies its neighbour with the
    highest one.
    It knows its honest neighbours' messages of this round.
    Differences from the paper: z_t is computed anew in each round, exactly, from the Gram matrix of the messages that
    the attacker receives; the paper tracks one z over the rounds, for all workers. Without a message from j* it copies
    the next best rank, and without any honest message received it sends its own. All vectors of a message are copied
    from the same rank.

    Karimireddy, He and Jaggi, "Byzantine-robust learning on heterogeneous datasets via bucketing", ICLR 2022.
    """

    pick: Pick = "variance"
    """how j* is chosen: 'variance' or 'random'"""
    warmup: int = 10
    """rounds after which j* stays; used with pick=variance only"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_choice("mimic", "pick", self.pick, get_args(Pick))
        check_at_least("mimic", "warmup", self.warmup, 1, "a number of rounds")

    def init(self, task: Task, view: View) -> Memory:
        if self.pick == "variance" or not view.sources:
            return Memory(np.zeros(len(view.sources)))
        # Colluders may draw different numbers of scores, but from the same stream, so they agree on each rank's score.
        scores = view.plan().random(max(view.sources) + 1)
        return Memory(scores[list(view.sources)])

    def __call__(self, outbox: Block, inbox: Inbox, memory: Memory, task: Task, view: View) -> tuple[Block, Memory]:
        malicious, is_honest = outbox.copy(), mark_honest_sources(inbox, view)
        if not is_honest.any():
            return malicious, memory
        score = memory.score
        if self.pick == "variance" and view.round < self.warmup:
            score = score + _compute_squared_projections(inbox, is_honest)
        malicious[:] = inbox.messages[np.argmax(np.where(is_honest, score, -1.0))]
        return malicious, Memory(score)


def _compute_squared_projections(inbox: Inbox, is_honest: Mask) -> NDArray[np.float64]:
    """Return the squared projections (k_in,) of the centred honest messages on their first principal direction."""
    messages = inbox.messages[is_honest].reshape(is_honest.sum(), -1).astype(np.float64)
    messages -= messages.mean(axis=0)
    # With the singular value decomposition U S V of the messages, their projections are s_1 u_1, and s_1^2 and u_1 are
    # an eigenvalue and eigenvector of the Gram matrix, which is far smaller than the covariance.
    eigenvalues, eigenvectors = np.linalg.eigh(messages @ messages.T)
    projections = np.zeros(len(is_honest))
    projections[is_honest] = max(eigenvalues[-1], 0.0) * eigenvectors[:, -1] ** 2
    return projections
