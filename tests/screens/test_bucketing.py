"""Buckets of neighbours: how they are drawn, what a screen receives of them, and the trust of their members."""

import networkx as nx
import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.core.message_status import Status
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.screens.average import Average
from dmtl.screens.bucketing import Bucketing
from dmtl.screens.clip import Clip
from dmtl.screens.krum import Krum
from dmtl.screens.median import Median
from dmtl.screens.nnm import NNM
from dmtl.screens.piped import Piped
from dmtl.screens.smea import SMEA
from dmtl.screens.trimmed_mean import TrimmedMean


def view(k, rank=0, round=0, seed=0):
    graph = nx.complete_graph(1 + k)
    return Topology(graph, metropolis(graph)).view(rank, seed)._replace(round=round)


def draw(seed, k, d):
    rng = np.random.default_rng(seed)
    rows, weights = rng.standard_normal((1 + k, d)), rng.uniform(0.1, 1.0, 1 + k)
    rows.flags.writeable = False
    return rows, weights / weights.sum()


def buckets(s, k, here):
    groups = Bucketing(s).groups(k, here)
    return [np.flatnonzero(groups == bucket) for bucket in range(groups.max() + 1)]


@pytest.mark.parametrize(("k", "s", "sizes"), [(6, 2, [2, 2, 2]), (7, 3, [3, 3, 1]), (2, 5, [2])])
def test_every_neighbour_is_in_one_bucket_and_all_but_the_last_are_full(k, s, sizes):
    groups = buckets(s, k, view(k))
    assert [len(members) for members in groups] == sizes
    assert sorted(np.concatenate(groups)) == list(range(k))
    assert Bucketing(s).left(k) == len(sizes)


def test_the_draw_depends_on_rank_round_and_seed_and_every_pair_meets_equally_often():
    groups = lambda **changes: Bucketing(2).groups(8, view(8, **changes)).tolist()  # noqa: E731
    assert groups(rank=1, round=2) == groups(rank=1, round=2)
    for key in ("rank", "round", "seed"):
        assert len({str(groups(**{key: value})) for value in range(9)}) > 6
    met, here = np.zeros((6, 6)), view(6)
    for round in range(1000):
        for members in buckets(2, 6, here._replace(round=round)):
            met[np.ix_(members, members)] += 1
    np.testing.assert_allclose(met[~np.eye(6, dtype=bool)] / 1000, 1 / 5, atol=0.065)  # five standard deviations


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_rows_are_weighted_means_of_buckets_after_the_local_vector(dtype):
    rows, weights = draw(1, 7, 3000)
    rows, weights = rows.astype(dtype), weights.astype(dtype)
    mixed = Bucketing(3)(rows, weights, None, view(7))
    expected = [np.average(rows[1 + m], axis=0, weights=weights[1 + m]) for m in buckets(3, 7, view(7))]
    assert mixed.dtype == dtype
    np.testing.assert_array_equal(mixed[0], rows[0])
    np.testing.assert_allclose(mixed[1:], expected, rtol=0, atol=1e-14 if dtype == np.float64 else 1e-6)


@pytest.mark.parametrize("s", [1, 3, 50])
def test_before_the_average_buckets_change_nothing(s):
    rows, weights = draw(3, 7, 4)
    mixed = Piped((Bucketing(s),), Average())(rows, weights, (), None, view(7))
    np.testing.assert_allclose(mixed.value, weights @ rows, rtol=0, atol=1e-14)
    np.testing.assert_array_equal(mixed.trust, np.ones(7))


def test_neighbours_without_weight_are_averaged_evenly():
    rows, _ = draw(4, 2, 3)
    mixed = Bucketing(2)(rows, np.array([1.0, 0.0, 0.0]), None, view(2))
    np.testing.assert_allclose(mixed[1], rows[1:].mean(axis=0))


def test_members_share_the_trust_and_the_status_of_their_bucket():
    rows, weights = draw(5, 8, 6)
    here = view(8)
    direct = Krum(1)(Bucketing(2)(rows, weights, None, here), np.full(5, 0.2), (), None, here)
    piped = Piped((Bucketing(2),), Krum(1))(rows, weights, (), None, here)
    groups = Bucketing(2).groups(8, here)
    np.testing.assert_array_equal(piped.value, direct.value)
    np.testing.assert_array_equal(piped.trust, direct.trust[groups])
    np.testing.assert_array_equal(piped.status, direct.status[groups])
    assert Status.UNCHOSEN in piped.status


def test_buckets_of_buckets_lead_back_to_the_members():
    rows, weights = draw(6, 8, 3)
    here = view(8)
    pipe = Piped((Bucketing(2), Clip(tau=100.0), Bucketing(2)), Median())
    assert pipe.capacity(8) == 4  # Clip withstands all four rows that it gets, Median one of two
    member = Bucketing(2).groups(4, here)[Bucketing(2).groups(8, here)]
    trust = pipe(rows, weights, (), None, here).trust
    assert trust.shape == (8,)
    assert all(len(set(trust[member == bucket])) == 1 for bucket in range(2))


@pytest.mark.parametrize("byzantine", [(1,), (3, 4, 8)])
def test_b_byzantine_neighbours_spoil_at_most_b_rows(byzantine):
    rows, weights = draw(7, 15, 4)
    rows = rows.copy()
    rows[list(byzantine)] = 1e90
    pipe = Piped((Bucketing(2),), TrimmedMean(len(byzantine)))
    assert pipe.capacity(15) == len(byzantine)
    assert pipe.bound(weights, 1, 4) is None
    here = view(15)
    for round in range(30):
        assert np.abs(pipe(rows, weights, (), None, here._replace(round=round)).value).max() < 4


def test_a_pipe_needs_as_many_neighbours_as_fill_the_buckets():
    assert Piped((Bucketing(2),), TrimmedMean(2)).least_neighbours() == 9  # five buckets
    assert Piped((Bucketing(3), NNM(2)), TrimmedMean(1)).least_neighbours() == 10  # four for NNM
    assert Piped((NNM(4), Bucketing(3)), TrimmedMean(1)).least_neighbours() == 8  # eight for NNM, seven for the rest
    assert Piped((Bucketing(2),), Median()).least_neighbours() == 0
    assert [Piped((Bucketing(2),), Median()).capacity(k) for k in (1, 3, 4, 7, 8)] == [0, 1, 1, 2, 2]
    assert Piped((Bucketing(2),), SMEA(4)).most_neighbours() == 2 * SMEA(4).most_neighbours()
    assert Piped((Bucketing(2),), Median()).most_neighbours() > 10**9


def test_a_wrong_size_is_refused_by_its_name_and_value():
    with pytest.raises(ConfigError, match="'bucketing' has s=0"):
        Bucketing(0)
