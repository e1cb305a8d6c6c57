"""The sentences on sites that were cut off, from the events of their edges."""

from __future__ import annotations

import pytest

from dmtl.results.storage.sites import Site, describe_sites, find_gaps

RING = {0: [3, 1], 1: [0, 2], 2: [1, 3], 3: [2, 0]}


def lost(neighbour: int, round: int, why: str = "did not answer for 9 s") -> dict:
    return {"event": "lost", "neighbour": neighbour, "round": round, "why": why}


def returned(neighbour: int, round: int) -> dict:
    return {"event": "returned", "neighbour": neighbour, "round": round}


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        (
            {1: [lost(2, 3)], 2: [lost(1, 4), lost(3, 3)], 3: [lost(2, 3)]},
            ["rank 2 ('west') was cut off from all its neighbours from round 4 on."],
        ),
        (
            {2: [lost(1, 4), lost(3, 4), returned(1, 9), returned(3, 12)]},
            ["rank 2 ('west') was cut off from all its neighbours in rounds 4 to 8."],
        ),
        ({1: [lost(2, 3, "died")], 3: [lost(2, 4, "died")]}, ["rank 2 died in round 3."]),
        ({0: [lost(1, 5)], 1: [lost(0, 6)]}, ["rank 0 was cut off from rank 1 from round 6 on."]),
        ({0: [lost(1, 5), returned(1, 20), lost(1, 20)]}, ["rank 1 was cut off from rank 0 from round 5 on."]),
        ({0: [lost(1, 5), returned(1, 50)]}, ["rank 1 was cut off from rank 0 from round 5 on."]),
        ({0: [lost(1, 5, "has left"), lost(3, 5, "has left after 5 rounds")]}, []),
    ],
    ids=["all edges", "healed", "dead", "one edge", "never used", "too late", "orderly"],
)
def test_each_loss_is_described_once(events, expected):
    sites = {
        rank: Site(rank, "west" if rank == 2 else "", RING[rank], find_gaps(own, 50)) for rank, own in events.items()
    }
    assert describe_sites(sites) == expected


def test_a_byzantine_rank_that_loses_its_edges_is_no_loss():
    sites = {rank: Site(rank, "", RING[rank], find_gaps([lost(2, 3)])) for rank in (1, 3)}
    sites[2] = Site(2, "", RING[2], find_gaps([lost(1, 3), lost(3, 3)]), unwritten=True)
    assert describe_sites(sites, byzantine={2}) == []
    assert describe_sites(sites)[0] == "rank 2 could not write its model."
