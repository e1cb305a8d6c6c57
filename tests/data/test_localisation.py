"""Sensors that locate targets: the measurements, the task that reads them, and the graph of near sensors."""

from dataclasses import replace

import networkx as nx
import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.data.localisation import CORNERS, Localisation
from dmtl.data.pool import Dataset
from dmtl.data.scale import standardise
from dmtl.network.generators.near import Near, draw_position
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks.bearing import Bearing
from tests.support.shortcuts import draw_dataset


def rows(ranks=12, seed=3, rank=0, **settings):
    """One rank's data."""
    pool = Localisation(**settings).load(ranks, seed)
    return draw_dataset(pool, np.flatnonzero(pool.task == rank), 0.3, 0.2, seed, rank)


# the graph


def test_ranks_within_the_radius_are_neighbours_of_whom_each_receives_from_a_few():
    places = np.array([draw_position(rank, 3.0, 5) for rank in range(60)])
    whole, graph = Near(1.5).graph(60, 5), Near(1.5, 9).graph(60, 5)
    assert not whole.is_directed()
    assert graph.is_directed()
    assert nx.is_strongly_connected(graph)
    for i in range(60):
        near = {j for j in range(60) if j != i and np.linalg.norm(places[i] - places[j]) <= 1.5}
        assert set(whole[i]) == near
        assert set(graph.predecessors(i)) <= near
        assert graph.in_degree(i) == min(9, len(near))


def test_places_fill_the_square_and_do_not_depend_on_the_number_of_ranks():
    places = Localisation(side=2.0).places(1000, 1)
    np.testing.assert_array_equal(places[:7], Localisation(side=2.0).places(7, 1))
    assert 0 <= places.min() < places.max() <= 2
    np.testing.assert_allclose(np.histogram2d(*places.T, bins=2, range=[[0, 2]] * 2)[0], 250, atol=60)


def test_the_neighbours_that_are_kept_are_drawn_evenly():
    kept = [list(Near(10.0, 9).graph(12, seed).predecessors(0)) for seed in range(60)]
    counts = np.bincount(np.concatenate(kept), minlength=12)
    assert counts[0] == 0
    np.testing.assert_allclose(counts[1:], 540 / 11, atol=15)


@pytest.mark.parametrize("wrong", [{"radius": 0.0}, {"side": -1.0}, {"most": -1}, {"radius": float("nan")}])
def test_a_wrong_graph_is_refused_with_its_setting(wrong):
    with pytest.raises(ConfigError, match=f"^'near' has {next(iter(wrong))}="):
        Near(**wrong)


def test_a_graph_that_is_not_connected_is_refused():
    with pytest.raises(ConfigError, match=r"radius=0\.1"):
        Near(0.1).graph(20, 0)


# the measurements


def test_every_quarter_of_the_ranks_has_its_own_target():
    targets = Localisation().targets(100, 4)
    for quarter, corner in enumerate(CORNERS):
        theirs = targets[25 * quarter : 25 * quarter + 25]
        assert np.ptp(theirs, axis=0).tolist() == [0, 0]
        assert ((theirs[0] >= corner) & (theirs[0] <= np.add(corner, 1))).all()


def test_bearings_and_distances_have_the_stated_noise():
    source = Localisation(rows=2000, noisy=0.5)
    pool, places, targets, poor = source.load(8, 2), source.places(8, 2), source.targets(8, 2), 0
    for rank in range(8):
        here = pool.task == rank
        u, x, d = pool.x[here, :2], pool.x[here, 2:], pool.y[here]
        assert (x == places[rank]).all()
        sight = targets[rank] - places[rank]
        error = u - sight / np.linalg.norm(sight)
        np.testing.assert_allclose(error[:, 0], error[:, 1], atol=1e-12)
        spread = error[:, 0].std()
        poor += spread > 0.05
        assert 0.0095 < spread < 0.021 or 0.095 < spread < 0.105
        assert 0.095 < (d - u @ sight).std() < 0.21
    assert poor == 4


def test_rows_are_in_order_and_the_last_are_test_rows():
    pool, data = Localisation(rows=30, test=10).load(4, 0), rows(4, 0, 2, rows=30, test=10)
    theirs = np.flatnonzero(pool.task == 2)
    np.testing.assert_array_equal(data.test_y, pool.y[theirs[30:]])
    assert len(data.y) + len(data.held_y) == 30


@pytest.mark.parametrize("wrong", [{"rows": 0}, {"test": 0}, {"noisy": 1.5}, {"side": 0.0}])
def test_a_wrong_source_is_refused_with_its_setting(wrong):
    with pytest.raises(ConfigError, match=f"^'localisation' has {next(iter(wrong))}="):
        Localisation(**wrong)


# the task


def test_without_noise_loss_and_gradient_are_zero_at_the_target():
    x, target = np.array([1.0, 2.0]), np.array([11.0, 21.0])
    distance = np.linalg.norm(target - x)
    row = np.concatenate([(target - x) / distance, x])
    none = np.empty((0, 4)), np.empty(0)
    task = Bearing().build(Dataset(np.array([row, row]), np.full(2, distance), *none, *none))
    assert task.loss(target) < 1e-25
    np.testing.assert_allclose(task.grad(target), 0, atol=1e-13)
    across = np.array([-row[1], row[0]])  # the loss does not depend on errors across the bearing, the gradient does
    assert task.loss(target + across) < 1e-25
    np.testing.assert_allclose(task.grad(target + across), across, atol=1e-12)


def test_loss_and_gradient_are_means_over_measured_points():
    data, w = rows(), np.array([3.0, -2.0])
    task = Bearing(batch=5).build(data)
    points = [x[2:] + d * x[:2] for x, d in zip(data.x, data.y, strict=True)]
    np.testing.assert_allclose(task.grad(w), np.mean([w - q for q in points], axis=0), rtol=1e-12)
    losses = [(d + x[2:] @ x[:2] - w @ x[:2]) ** 2 for x, d in zip(data.x, data.y, strict=True)]
    assert task.loss(w) == pytest.approx(np.mean(losses), rel=1e-12)
    assert task.window(4, 5).surprise(w) == pytest.approx((losses[4], losses[4]), rel=1e-12)
    models = np.array([w, [10.0, 11.0], [0.0, 0.0]])
    for seed in (None, 1):
        rngs = [None if seed is None else np.random.default_rng(seed) for _ in range(4)]
        each = [task.loss(model, rng) for model, rng in zip(models, rngs, strict=False)]
        np.testing.assert_allclose(task.losses(models, rngs[3]), each, rtol=1e-12)


def test_other_data_are_refused():
    none = np.empty((0, 3)), np.empty(0)
    with pytest.raises(ConfigError, match="4 features; the data have 3"):
        Bearing().build(Dataset(np.ones((5, 3)), np.ones(5), *none, *none))
    with pytest.raises(ConfigError, match="bearings and distances; the data have 2"):
        Bearing().build(replace(rows(), classes=2))
    with pytest.raises(ConfigError, match="--standardise none"):
        Bearing().build(standardise(rows()))


# together


def error(rule, byzantine, rounds=160, ranks=16):
    """Mean squared distance of the honest ranks to their targets, and their models.

    Step, memory and attack are the paper's. The warm-up lasts until the losses of the start are forgotten, at which the
    attack is nearer to some targets than the model.
    """
    raw = {
        "data": f"localisation:rows={rounds}",
        "task": "bearing",
        "standardise": False,
        "weights": "uniform",
        "algorithm": f"resilient-mtl:rule={rule},gamma=0.1,start=10,warm_up=100,worst=0,guard=0,step_size=0.1",
        "byzantine": [{"count": byzantine, "attack": "constant:value=15,spread=1"}] if byzantine else [],
        "topology": "near:radius=5,most=9",
        "stream": 1,
        "ranks": ranks,
        "rounds": rounds,
        "seed": 2,
    }
    planned = plan(parse_config(raw), ranks)
    states = run_nodes([planned.node(rank) for rank in range(ranks)], rounds)
    honest = [rank for rank in range(ranks) if rank not in planned.byzantine]
    models = np.array([states[rank].x for rank in honest])
    return np.mean(np.sum(np.square(models - Localisation().targets(ranks, 2)[honest]), axis=1)), models


def test_under_attack_weights_by_losses_beat_the_local_baseline_and_averages_fail():
    local, _ = error("none", 4)
    assert local < 0.1
    assert error("loss", 4)[0] < 0.6 * local
    assert error("average", 4)[0] > 10


def test_a_single_honest_rank_learns_as_without_cooperation():
    np.testing.assert_array_equal(error("loss", 7, ranks=8)[1], error("none", 7, ranks=8)[1])
