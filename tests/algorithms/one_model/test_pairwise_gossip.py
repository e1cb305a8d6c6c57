"""Pairwise gossip: pairs on which both ends agree, with the probabilities of the docstring, and their means."""

from __future__ import annotations

import networkx as nx
import numpy as np

from dmtl.algorithms.one_model.pairwise_gossip import PairwiseGossip, propose_partner
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, network, quadratics

GRAPH = GRAPHS["random"]


def pairs(views, round: int) -> list[tuple[int, int]]:
    proposals = [propose_partner(view._replace(round=round)) for view in views]
    return [(rank, other) for rank, other in enumerate(proposals) if rank < other and proposals[other] == rank]


def test_pairs_are_a_matching_and_each_edge_has_its_probability():
    """1 / (deg_i + deg_j - 1); of 1500 draws a frequency is within 0.06, four standard deviations."""
    views = [node.view for node in network(GRAPH, PairwiseGossip(), quadratics(8))]
    count = nx.Graph()
    for round in range(1500):
        matching = pairs(views, round)
        ends = [rank for pair in matching for rank in pair]
        assert matching
        assert len(ends) == len({*ends})
        for i, j in matching:
            count.add_edge(i, j, n=count.get_edge_data(i, j, {"n": 0})["n"] + 1)
    for i, j in GRAPH.edges:
        assert abs(count.edges[i, j]["n"] / 1500 - 1 / (GRAPH.degree[i] + GRAPH.degree[j] - 1)) < 0.06
    assert count.number_of_edges() == GRAPH.number_of_edges()


def test_a_pair_takes_the_mean_of_its_adapted_models_and_other_ranks_keep_theirs():
    tasks, mu = quadratics(8), 0.1
    nodes = network(GRAPH, PairwiseGossip(mu), tasks)
    states = run_nodes(nodes, 0)
    for round in range(12):
        psi = np.array([state.x - mu * task.grad(state.x) for state, task in zip(states, tasks, strict=True)])
        for i, j in pairs([node.view for node in nodes], round):
            psi[[i, j]] = (psi[i] + psi[j]) / 2
        states = run_nodes(nodes, round + 1, states=states)
        assert np.allclose([state.x for state in states], psi, rtol=0, atol=1e-14)
