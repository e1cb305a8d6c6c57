"""The method that 'auto' chooses for neural networks, and the attacks that are aimed at it."""

from functools import cache

import numpy as np
import pytest
from sklearn.datasets import load_digits

import dmtl
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.tasks import MLP

pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee. 'median-pull' has a defence")

HONEST = 8


@cache
def make_sites(groups=1, held_out=0):
    """Return ten networks for noisy digits; ``groups`` of sites name the classes differently."""
    rng = np.random.default_rng(0)
    x, y = load_digits(return_X_y=True)
    x = (x - x.mean(axis=0)) / x.std()
    sites = []
    for rank in range(10):
        rows = rng.choice(len(y), 360)
        own_x = (x[rows] + 0.6 * rng.standard_normal((360, 64))).astype(np.float32)
        own_y = (y[rows] + 3 * (rank % groups)) % 10
        held = slice(60, 60 + held_out)
        data = Dataset(own_x[:60], own_y[:60], own_x[held], own_y[held], own_x[120:], own_y[120:], 10)
        sites.append(MLP("16").build(data))
    return sites


@cache
def train(attack=None, strength=0.65, groups=1, held_out=0):
    """Return the last metrics of the honest ranks."""
    byzantine = attack and dict.fromkeys(range(HONEST, 10), attack)
    method = f"median-pull:strength={strength},step_size=0.005,steps=5"
    sites = make_sites(groups, held_out)
    run = dmtl.simulate("complete", sites, method, byzantine=byzantine, rounds=15, every=15, dtype="float32")
    return {name: values[-1, :HONEST].mean() for name, values in run.history.items() if name != "round"}


@pytest.mark.parametrize("attack", [None, "teach", "edge", "creep", "forge", "edge:lesson=ascent", "backdoor"])
def test_networks_gain_whatever_a_fifth_of_the_ranks_send(attack):
    assert train(attack)["test_error"] < 0.9 * train(strength=0)["test_error"]


@pytest.mark.parametrize("attack", [None, "teach", "forge"])
def test_sites_whose_labels_conflict_end_no_worse_than_alone(attack):
    assert train(attack, groups=3)["test_error"] <= 1.02 * train(strength=0, groups=3)["test_error"]


def test_held_out_rows_do_not_cost_the_gain():
    assert train("forge", held_out=40)["test_error"] < 0.9 * train(strength=0)["test_error"]


def test_every_rank_reports_the_success_of_a_backdoor():
    assert "backdoor_success" not in train()
    assert train("backdoor")["backdoor_success"] > 1.5 * train("backdoor", strength=0)["backdoor_success"]


def move(own, others):
    """Return the pull of a first round that starts at zero, and the trust."""
    present = np.ones(len(others), np.bool_)
    probe = Probe.from_initial_block(np.zeros_like(own), len(others)).observe_blocks(own, others, present)
    return probe.compute_pull(own, others, present, probe.trust, 0.5), probe.trust


@pytest.mark.parametrize("neighbours", [1, 2, 5, 6, 60])
def test_the_pull_is_a_share_of_the_way_to_the_median_of_all(neighbours, monkeypatch):
    monkeypatch.setattr("dmtl.algorithms.auto.median_pull.vote._TILE_COLUMNS", 300)
    rng = np.random.default_rng(neighbours)
    models = rng.standard_normal(1000) + 0.3 * rng.standard_normal((1 + neighbours, 1000))
    pull, trust = move(models[0], models[1:])
    assert trust.tolist() == [1.0] * neighbours
    np.testing.assert_allclose(pull, 0.5 * (np.median(models, axis=0) - models[0]), atol=1e-12)


def test_neighbours_that_all_lie_move_no_parameter_by_more_than_the_radius():
    own = np.random.default_rng(0).standard_normal(1000)
    lie = own.copy()
    lie[7] += 50
    pull, _ = move(own, np.tile(lie, (4, 1)))
    assert pull[7] == pytest.approx(2 * np.sqrt(np.mean(own**2)))


def test_neighbours_that_share_only_a_shift_of_all_weights_have_no_trust_and_outvote_attackers():
    models = np.random.default_rng(0).standard_normal((6, 4000)) + 1
    models[4:] = 1.5 * models[0]
    pull, trust = move(models[0], models[1:])
    assert trust.tolist() == [0, 0, 0, 1, 1]
    assert not pull.any()


def test_auto_chooses_it_for_a_network_and_for_a_task_without_a_likelihood():
    config = dmtl.load({"data": "digits", "task": "mlp:hidden=4", "algorithm": "auto"})
    plan = dmtl.plan(config, ranks=3)
    assert (plan.config.algorithm["name"], plan.config.rounds) == ("median-pull", 100)
    sites = make_sites()[:3]
    names = ("auto", "median-pull:strength=1,checks=true,trust_majority=true,step_size=0.015")
    chosen, named = (dmtl.simulate("ring", sites, name, rounds=2).models for name in names)
    assert np.array_equal(chosen, named)
    with pytest.raises(ConfigError, match="settings for linear models"):
        dmtl.simulate("ring", sites, "auto:folds=3", rounds=2)
