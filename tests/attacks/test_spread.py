"""The distances on which 'rewind', 'forge' and their relatives rely."""

import numpy as np
import pytest

import dmtl
from dmtl.attacks import _echo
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
def test_the_spread_has_the_bits_of_the_median_of_the_norms(ranks, shape, dtype):
    outbox, inbox, view = make_round(ranks, shape, dtype)
    victims = list(_echo.iterate_victims(outbox, inbox, view))
    assert [victim.row for victim in victims] == list(range(1, ranks - 1))
    for victim in victims:
        rows = [inbox.messages[row] for row in range(1, ranks - 1) if row != victim.row]
        others = np.array([*rows, outbox[victim.row]], np.float64)
        expected = np.median(np.linalg.norm(others - inbox.messages[victim.row], axis=2, keepdims=True), axis=0)
        assert victim.spread.tobytes() == expected.tobytes()
        assert np.array_equal(victim.others, others)


def test_each_pair_of_messages_is_measured_once_for_all_targets_and_colluders(monkeypatch):
    counts = []
    square = np.square
    monkeypatch.setattr(np, "square", lambda block, out: counts.append(len(block)) or square(block, out=out))
    monkeypatch.delattr(_echo, "measure_spread")
    monkeypatch.setattr(_echo, "_last_pairs", [np.zeros(0)] * 2)
    outbox, inbox, view = make_round(12, (1, 20000), np.float64)
    for own_messages in (outbox, -outbox):
        assert len([victim.spread for victim in _echo.iterate_victims(own_messages, inbox, view)]) == 10
    assert sum(counts) == 10 * 9 // 2


def test_other_messages_of_the_same_shape_are_measured_anew():
    outbox, inbox, view = make_round(5, (1, 3), np.float64)
    spread = next(_echo.iterate_victims(outbox, inbox, view)).spread
    doubled_inbox = make_inbox(2 * np.concatenate([outbox[:1], inbox.messages]), inbox.age)
    assert next(_echo.iterate_victims(2 * outbox, doubled_inbox, view)).spread == 2 * spread
