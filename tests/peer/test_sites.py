"""Sites that differ in weight, in their number of steps and in their start."""

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.peer._training.starts import _hash_chunks

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")


def weighted(weights, **settings):
    """Return the share of each rank's model in the average of each rank."""

    def train():
        with dmtl.join(topology="complete", **settings) as peer:
            return peer.average(np.eye(peer.size)[peer.rank], weight=weights[peer.rank])

    return np.array(dmtl.spawn(train, ranks=len(weights)))


def test_honest_weights_give_the_weighted_mean_and_a_lie_is_bounded():
    np.testing.assert_allclose(weighted([10, 20, 30, 40]), [[0.1, 0.2, 0.3, 0.4]] * 4)
    assert weighted([1, 1, 1, 1e30])[0, 3] == pytest.approx(3 / 6)
    assert weighted([1, 1, 1, 1e30], screen="huber:tau=9")[0, 3] == pytest.approx(1 / 4)
    assert weighted([1, 2, 97], weight_limit=np.inf)[0, 2] == pytest.approx(0.97)
    for wrong in (0, -1, np.nan, "many"):
        with pytest.raises(ConfigError, match="finite number above 0"):
            weighted([wrong])


@pytest.mark.parametrize("method", ["average", "local-gossip:share_squares=false", "local-tracking", "auto"])
def test_a_site_with_fewer_steps_stays_through_the_pauses_of_the_others(method):
    def train():
        w = torch.zeros(3, requires_grad=True)
        with dmtl.join(topology="complete", method=method) as peer:
            own = peer.optimizer(torch.optim.SGD([w], lr=0.1), every=3)
            for step in range(4 if peer.rank == 0 else 12):
                w.grad = w.detach() - torch.eye(3)[peer.rank]
                own.step()
                if step % 4 == 3:
                    peer.settle()
            before = w.tolist()
        return peer.averages, peer.lost, before, w.tolist()

    counts, lost, before, after = zip(*dmtl.spawn(train, ranks=3), strict=True)
    assert (counts, lost) == ((4, 4, 4), (frozenset(),) * 3)
    if method == "auto":
        assert after == before
    elif method != "local-gossip:share_squares=false":  # whose momentum differs by the steps of each
        np.testing.assert_allclose(after, [after[0]] * 3, atol=1e-6)


def test_ranks_far_from_the_last_one_that_trains_go_on_averaging():
    def train():
        with dmtl.join(topology="ring") as peer:
            own = np.array([float(peer.rank)])
            for _ in range(30 if peer.rank == 0 else 1):
                peer.average(own)
        return own[0]

    mixing = sum(np.roll(np.eye(7), shift, 1) for shift in (-1, 0, 1)) / 3
    np.testing.assert_allclose(dmtl.spawn(train, ranks=7), np.linalg.matrix_power(mixing, 30) @ np.arange(7))


def test_a_rank_that_never_ends_keeps_nobody_for_ever(monkeypatch):
    monkeypatch.setattr("dmtl.peer._exchange.scheduler.MIN_SERVING_LIMIT", 5)
    monkeypatch.setattr("dmtl.peer._exchange.scheduler.MAX_SERVED_PER_OWN", 1)

    def train():
        with dmtl.join() as peer:
            for _ in range(50 if peer.rank else 1):
                peer.average(np.zeros(1))
        return peer.averages

    with pytest.warns(UserWarning, match="waits for them no longer"):
        assert dmtl.spawn(train, ranks=2) == [6, 50]


def started(seeds, change=lambda model, rank: None, topology="complete", **settings):
    """Return the first layer of each rank before a step without effect, and after it."""

    def train():
        with dmtl.join(topology=topology, **settings) as peer:
            torch.manual_seed(seeds[peer.rank])
            model = torch.nn.Sequential(torch.nn.Linear(20, 20), torch.nn.LayerNorm(20))
            change(model, peer.rank)
            before = model[0].weight.tolist()
            peer.optimizer(torch.optim.SGD(model.parameters(), lr=0.0), every=2, model=model).step()
            return before, model[0].weight.tolist()

    return tuple(zip(*dmtl.spawn(train, ranks=len(seeds)), strict=True))


def test_different_starts_become_one_of_them_across_a_ring_unless_they_are_to_stay():
    with pytest.warns(UserWarning, match="start from different weights"):
        before, after = started(range(7), topology="ring")
    assert after == (after[0],) * 7
    assert after[0] in before
    before, after = started(range(3), start="own")
    assert after == before


@pytest.mark.parametrize("seeds", [(0, 0, 0, 9), (0, 1, 2, 9)], ids=["loaded alike", "drawn apart"])
def test_the_best_offer_replaces_no_common_start_and_brings_no_dead_one(monkeypatch, seeds):
    def hostile(model, rank):
        if rank == 3 and seeds[1]:
            torch.nn.init.zeros_(model[0].weight)
        if rank == 3:
            marks.append(
                np.concatenate([part.detach().numpy().ravel() for _, part in sorted(model.named_parameters())])
            )

    def hashed(chunks, honest=_hash_chunks):
        whole = np.concatenate(list(chunks))
        return bytes(16) if marks and np.array_equal(whole, marks[0]) else honest([whole])

    marks = []
    monkeypatch.setattr("dmtl.peer._training.starts._hash_chunks", hashed)
    with pytest.warns(UserWarning, match="start"):
        before, after = started(seeds, hostile)
    assert after[:3] == (after[0],) * 3
    assert after[0] in before[:3]


def test_the_product_of_averaged_factors_misses_their_covariance_which_is_0_for_a_frozen_factor():
    def train(frozen):
        with dmtl.join(topology="complete") as peer:
            rng = np.random.default_rng(peer.rank)
            a = np.ones((2, 5)) + (not frozen) * rng.standard_normal((2, 5))
            own = a, rng.standard_normal((5, 2))
            a, b = peer.average([part.copy() for part in own])
            return own[1] @ own[0] - b @ a, (own[1] - b) @ (own[0] - a)

    errors, covariances = np.mean(dmtl.spawn(lambda: train(False), ranks=4), axis=0)
    np.testing.assert_allclose(errors, covariances, atol=1e-12)
    assert abs(errors).max() > 0.1
    assert abs(np.mean(dmtl.spawn(lambda: train(True), ranks=4), axis=0)).max() < 1e-12
