"""Batched random streams draw what numpy's generators draw."""

import numpy as np
import pytest

from dmtl.core._batched.pcg import can_reproduce_numpy
from dmtl.core._batched.values import Batched, select_nodes
from dmtl.core.random import Purpose, draw_first_numbers, make_rng
from dmtl.network.conditions import Conditions, Link, parse_split

RANKS = np.arange(3, 43)
SUBSET = {"replace": False, "shuffle": False}


def make_both(seed=5):
    singles = [make_rng(seed, Purpose.BATCH, rank, 7) for rank in RANKS.tolist()]
    return make_rng(seed, Purpose.BATCH, Batched(RANKS, weak=True), 7), singles


@pytest.mark.parametrize("seed", [0, 2**40, 2**130])
@pytest.mark.parametrize("first_round", [0, 2**32 - 20, 2**45])
def test_the_first_numbers_of_many_streams_are_those_of_each(seed, first_round):
    assert can_reproduce_numpy(seed) == (seed < 2**128)
    expected = [make_rng(seed, Purpose.LINK, rank, first_round + rank).random(3) for rank in RANKS.tolist()]
    np.testing.assert_array_equal(draw_first_numbers(seed, Purpose.LINK, RANKS, first_round + RANKS, 3).T, expected)


@pytest.mark.parametrize(("population", "size"), [(2, 1), (9, 9), (10, 7), (42, 8), (9999, 127), (20_000, 5)])
def test_successive_mini_batches_and_a_later_draw_are_those_of_real_generators(population, size):
    batched, singles = make_both()
    for _ in range(101 if population == 9999 else 3):  # So many draws include a word that numpy rejects.
        expected = [generator.choice(population, size, **SUBSET) for generator in singles]
        np.testing.assert_array_equal(batched.choice(population, size, **SUBSET).rows, expected)
    np.testing.assert_array_equal(batched.normal(size=2).rows, [generator.normal(size=2) for generator in singles])


def test_a_draw_of_some_nodes_advances_only_their_streams():
    batched, singles = make_both()
    drawn = select_nodes(batched, np.arange(10)).choice(Batched(RANKS[:10] + 2, weak=True), 3, **SUBSET)
    np.testing.assert_array_equal(drawn.rows, [singles[node].choice(node + 5, 3, **SUBSET) for node in range(10)])
    expected = [generator.choice(8, 2, **SUBSET) for generator in singles]
    np.testing.assert_array_equal(batched.choice(8, 2, **SUBSET).rows, expected)


@pytest.mark.parametrize("link", [Link(), Link(drop=0.3), Link(age=2), Link(drop=0.6, age=3)], ids=str)
def test_the_ages_of_many_links_are_those_of_each(link):
    conditions = Conditions(1, link, (parse_split("0-2|3-5@4-7", 6),), {2: 3})
    sources, targets = np.nonzero(1 - np.eye(6))
    for round in [*range(11), 4095, 4096, 4097]:
        expected = [conditions.find_age(round, *ends) for ends in zip(sources.tolist(), targets.tolist(), strict=True)]
        assert conditions.find_ages(round, sources, targets).tolist() == expected
