"""Isolation of each target from its honest neighbours."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

import numpy as np

from dmtl.attacks.common.received import WeightedDifferences
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.types import Attack, Vec
from dmtl.network.weights import Mixing


@dataclass(frozen=True, slots=True)
class Isolation(Omniscient):
    """Isolation: make the weighted average of each target equal to its own vector, so that it learns from no neighbour.

    z_i = x_i - sum_{j in H_i} w_ij (x_j - x_i) / sum_{Byzantine j} w_ij, H_i the honest neighbours of target i.
    It knows the weights of each target and all that the target receives in this round, on any graph; every target gets
    another message. It is 'dissensus' with eps=1.
    Differences from the paper: a method that seals its model, or sends each neighbour another message, has no such
    average. There, and inside 'dual', an attacker leaves out the members of H_i whose messages it does not receive.
    Colluders get its honest message. Compression does not round the false message.

    Wu, Chen and Ling, "Byzantine-resilient decentralized stochastic optimization with robust aggregation rules", IEEE
    Transactions on Signal Processing 71, 2023.
    """

    runs_on_device = True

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
