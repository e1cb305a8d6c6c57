"""The distances on which 'rewind', 'forge' and their relatives rely."""

import numpy as np
import pytest

import dmtl
from dmtl.attacks.common import echo as _echo
from dmtl.core.mailbox import make_inbox


def make_round(ranks, shape, dtype):
    """Return the outbox, inbox and view of rank 0 in a complete graph, in which rank 1 colludes."""
    rng = np.random.default_rng(0)
    topology = dmtl.plan(dmtl.Config(topology={"name": "complete"}, rounds=1), ranks=ranks).topology
    outbox, messages = rng.normal(size=(2, ranks - 1, *shape)).astype(dtype)
    block = np.concatenate([outbox[:1], messages])
    return outbox, make_inbox(block, np.zeros(ranks - 1, np.int64)), topology.view(0, 0, False, (0, 1))


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize(("ranks", "shape"), [(3, (1, 1)), (8, (2, 5)), (9, (3, 9001)), (6, (1, 70001))])
def test_the_spread_is_the_median_of_the_norms(ranks, shape, dtype):
    outbox, inbox, view = make_round(ranks, shape, dtype)
    victims = list(_echo.iterate_victims(outbox, inbox, view))
    assert [victim.row for victim in victims] == list(range(1, ranks - 1))
    for victim in victims:
        rows = [inbox.messages[row] for row in range(1, ranks - 1) if row != victim.row]
        others = np.array([*rows, outbox[victim.row]], np.float64)
        expected = np.median(np.linalg.norm(others - inbox.messages[victim.row], axis=2, keepdims=True), axis=0)
        np.testing.assert_allclose(victim.spread, expected, rtol=1e-12)
        assert np.array_equal(victim.others, others)


def test_a_large_common_offset_costs_the_spread_no_digits():
    outbox, inbox, view = make_round(8, (2, 5), np.float64)
    shifted_inbox = make_inbox(1e8 + np.concatenate([outbox[:1], inbox.messages]), inbox.age)
    spread, shifted_spread = (
        next(_echo.iterate_victims(*arguments, view)).spread
        for arguments in ((outbox, inbox), (1e8 + outbox, shifted_inbox))
    )
    np.testing.assert_allclose(shifted_spread, spread, rtol=1e-6)
