"""Isolation of each target from its honest neighbours."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

import numpy as np

from dmtl.attacks._weighted_differences import WeightedDifferences
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.types import Attack, Vec
from dmtl.network.weights import Mixing

__all__ = ["Isolation"]


@dataclass(frozen=True, slots=True)
class Isolation(Omniscient):
    """Isolation: make the weighted average of each target equal to its own vector, so that it learns from no neighbour.

    z_i = x_i - sum_{j in H_i} w_ij (x_j - x_i) / sum_{Byzantine j} w_ij, H_i the honest neighbours of target i.
    It knows the weights of all ranks, the Byzantine ranks, and its honest neighbours' messages of this round; every
    target gets another message. 'dissensus' with eps=1 does the same without knowing the weights.
    Differences from the paper: an attacker leaves out the members of H_i whose messages it does not receive, and their
    pull on the target stays unless other colluders cancel it. It is exact in a complete graph, and wherever the
    target's honest neighbours are neighbours of its Byzantine ones too. The weights are those of the given graph, also
    where links change. Colluders, and targets whose message it does not receive, get its honest message.

    Wu, Chen and Ling, "Byzantine-resilient decentralized stochastic optimization with robust aggregation rules", IEEE
    Transactions on Signal Processing 71, 2023.
    """

    def informed(self, known: Knowledge) -> Attack:
        return WeightedDifferences(partial(_compute_coefficients, known.topology.mixing, known.byzantine))


def _compute_coefficients(
    mixing: Mixing, byzantine_ranks: tuple[int, ...], target: int, honest_senders: tuple[int, ...]
) -> Vec:
    """Return -w_ij over the total weight of the Byzantine neighbours of target i, for each honest sender j."""
    byzantine_weight = mixing.given(target, byzantine_ranks).sum()
    return (
        -mixing.given(target, honest_senders) / byzantine_weight
        if byzantine_weight > 0
        else np.zeros(len(honest_senders))
    )
