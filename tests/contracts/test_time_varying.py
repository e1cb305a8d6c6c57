"""What every time-varying graph guarantees, over all registered names."""

from __future__ import annotations

import math

import numpy as np
import pytest

from dmtl.network.time_varying.changing_graph import measure_coverage
from tests.support.changing_graphs import (
    CASES,
    SEED,
    base_of,
    changing,
    links_of,
    make_component,
    own_graph,
    weights_for,
)

ROUNDS = 12

each = pytest.mark.parametrize(("name", "directed"), CASES)


@each
def test_the_active_links_depend_on_seed_and_round_only(name, directed, tmp_path):
    links = links_of(base_of(name, directed))
    before = links.tobytes()
    one, two = make_component(name, links, tmp_path), make_component(name, links, tmp_path)
    forwards = [one.active(links, 10, round, SEED) for round in range(80)]
    backwards = [two.active(links, 10, round, SEED) for round in reversed(range(80))][::-1]
    np.testing.assert_array_equal(forwards, backwards)
    assert links.tobytes() == before
    masks = np.array(forwards)
    assert masks.dtype == np.bool_
    assert masks.shape == (80, len(links))
    assert masks.any(axis=0).all()  # every link is active in some round
    assert not masks.all(axis=0).any()  # and none in all
    assert make_component(name, links[:0], tmp_path).active(links[:0], 1, 0, SEED).shape == (0,)


@each
def test_the_active_links_do_not_depend_on_how_ranks_are_numbered(name, directed, tmp_path):
    links = links_of(base_of(name, directed))
    # half a turn, which keeps graphs that follow from the numbers of ranks what they are
    regular = directed or own_graph(name) is not None
    numbers = (np.arange(10) + 5) % 10 if regular else np.random.default_rng(2).permutation(10)
    renumbered = numbers[links] if directed else np.sort(numbers[links], axis=1)
    one, two = make_component(name, links, tmp_path), make_component(name, renumbered, tmp_path)
    for round in range(ROUNDS):
        np.testing.assert_array_equal(one.active(links, 10, round, SEED), two.active(renumbered, 10, round, SEED))


@each
def test_both_ranks_of_a_link_agree_on_it_and_each_row_of_weights_sums_to_one(name, directed, tmp_path):
    graph = base_of(name, directed)
    for weights in weights_for(name, directed, tmp_path):
        ways = changing(name, weights, directed, tmp_path)
        for round in range(ROUNDS):
            active = {(u, v) for u, v in ways.links[ways.active(round)].tolist()}
            active |= set() if directed else {(v, u) for u, v in active}
            for rank in graph:
                row = ways.row(rank, round)
                sources = sorted(graph.predecessors(rank) if directed else graph[rank])
                assert row.receives.tolist() == [(source, rank) in active for source in sources]
                assert row.sends.tolist() == [(rank, target) in active for target in sorted(graph[rank])]
                assert math.fsum(row.weights) == 1.0
                assert row.weights[0] > 0
                np.testing.assert_array_equal(row.weights[1:] > 0, row.receives)
            matrix = ways.matrix(round)
            if weights != "uniform":  # the same bits at both ends, so that the mean stays
                np.testing.assert_array_equal(matrix, matrix.T)
                assert [math.fsum(column) for column in matrix.T] == [1.0] * 10


@each
def test_gossip_reaches_consensus_in_the_rounds_that_coverage_counts(name, directed, tmp_path):
    ways = changing(name, "uniform" if directed else "metropolis", directed, tmp_path)
    reach = measure_coverage(ways, 300)
    assert reach.connected_after is not None
    assert reach.rounds_to_1e6 is not None
    assert reach.rounds_to_1e6 < 300
    x = start = np.random.default_rng(0).standard_normal(10)
    for round in range(reach.rounds_to_1e6):
        x = ways.matrix(round) @ x
    assert np.linalg.norm(x - x.mean()) <= 1.001e-6 * np.linalg.norm(start - start.mean())
    if not directed:
        assert x.mean() == pytest.approx(start.mean(), abs=1e-13)
