"""The dissensus attack, which keeps honest ranks from agreeing."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dmtl.attacks.common.received import count_colluders, list_honest_targets, mark_honest_sources
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.checks import check_non_negative
from dmtl.core.types import Block, Inbox, View


@dataclass(frozen=True, slots=True)
class Dissensus(Omniscient):
    """Dissensus: cancel or reverse the pull of each target's honest neighbours, so that ranks never agree.

    z_i = x_i - eps sum_{j in H_i} w_ij (x_j - x_i) / sum_{Byzantine j} w_ij, H_i the honest neighbours of target i;
    eps = 1 cancels their pull, more reverses it. It knows the weights of each target and all that the target receives
    in this round, on any graph; every target gets another message.
    Differences from the paper: a method that seals its model, or sends each neighbour another message, has no such
    average. There, and inside 'dual', an attacker takes the weights as equal, its own honest neighbours in place of
    H_i, and the colluders in its own neighbourhood, itself included, in place of those around i. Colluders get its
    honest message. Compression does not round the false message.

    He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022.
    """

    eps: float = 1.5
    """strength against the honest pull"""

    runs_on_device = True

    def __post_init__(self) -> None:
        check_non_negative("dissensus", "eps", self.eps, "a factor")

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        """Return the messages from the attacker's own inbox. In a run, ``_cancelling`` completes them."""
        malicious, messages = outbox.copy(), inbox.messages[mark_honest_sources(inbox, view)]
        for row, index in list_honest_targets(inbox, view):
            x = messages[index]
            malicious[row] = x - self.eps / count_colluders(view) * (messages - x).sum(axis=0)
        return malicious
