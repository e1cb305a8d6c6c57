"""Gossip behind a screen that drops neighbours keeps the gain of a rank's cluster, in its rounds and its last step."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms.wrappers._personalised.limiting_step import limit_model
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.mixing import Mixer
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares, Logistic
from tests.support.clustered import GOSSIP
from tests.support.node_batches import compare, linear_tasks

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")


def simulate(**settings):
    usual = GOSSIP | {"screen": "nna:b=9", "rounds": 30, "seed": 1}
    return dmtl.simulate("complete", every=10**6, baseline=False, **usual | settings)


@pytest.mark.parametrize("settings", [{}, {"personalise": True}, {"compressor": "quantise:bits=8"}], ids=str)
def test_gossip_gains_about_as_much_from_its_cluster_as_diffusion(settings):
    gossip = simulate(**settings).history["test_rmse"][-1].mean()
    diffusion = simulate(algorithm="diffusion", rounds=60).history["test_rmse"][-1].mean()
    assert gossip < 1.2 * diffusion


@pytest.mark.parametrize("screen", ["median", "nnm:f=2+anchored-median"])
def test_a_median_counts_the_neighbours_of_which_it_returns_no_value(screen, monkeypatch):
    models = simulate(screen=screen, rounds=3).models
    monkeypatch.setattr(Mixer, "_find_used", lambda mixer, is_valid: is_valid)
    np.testing.assert_array_equal(simulate(screen=screen, rounds=3).models, models)


@pytest.mark.parametrize("settings", [{"link": "drop=0.3"}, {"compressor": "top-k"}], ids=str)
def test_batches_that_drop_neighbours_have_the_bits_of_single_nodes(settings):
    config = dmtl.load({"algorithm": GOSSIP["algorithm"], "screen": "nna", "topology": "grid"} | settings)
    plan = dmtl.plan(config, tasks=linear_tasks(16))
    (batch,) = compare([plan.node(rank) for rank in range(16)], 6)
    assert batch.rounds == 6


def draw_neighbourhood(classes=0):
    """Return a task, its local fit, its true model, and nine first and last models, three of them of its cluster."""
    rng = np.random.default_rng(0)
    truth, other = np.pad(rng.normal(size=(2, 12)), ((0, 0), (0, 1)))
    x = rng.normal(size=(10, 12))
    y = x @ truth[:-1] + 0.1 * rng.normal(size=10)
    y = (y > 0).astype(int) if classes else y
    task = (Logistic() if classes else LeastSquares()).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes))
    last_models = np.repeat([truth, other], [3, 6], axis=0)
    return task, *fit_alone([task]), truth, rng.normal(last_models / 2, 0.5), last_models


def test_the_last_step_ignores_other_clusters():
    task, local, truth, first_models, last_models = draw_neighbourhood()
    np.testing.assert_array_equal(
        limit_model(task, local, truth, first_models, last_models, 10, selects_neighbours=True),
        limit_model(task, local, truth, first_models[:3], last_models[:3], 10),
    )


@pytest.mark.parametrize("reason", ["first echoes", "distance", "classes"])
def test_the_last_step_judges_all_neighbours_if_the_rounds_have_found_no_cluster(reason):
    task, local, truth, first_models, last_models = draw_neighbourhood(2 * (reason == "classes"))
    if reason == "first echoes":
        first_models[:2] = local.model
    if reason == "distance":
        last_models[:3] *= 1.4
    arguments = task, local, truth, first_models, last_models, 10
    np.testing.assert_array_equal(limit_model(*arguments, selects_neighbours=True), limit_model(*arguments))


@pytest.mark.parametrize("shift", [10, 1e6, 1e100])
def test_a_false_cluster_cannot_widen_the_limit_of_the_last_step(shift):
    task, local, truth, first_models, last_models = draw_neighbourhood()
    last_models[:3] += shift
    model = limit_model(task, local, truth + shift, first_models, last_models, 10, selects_neighbours=True)
    own_rows = OwnRows(task, local)
    assert own_rows.geometry.measure(model - local.model) <= 2 * 3 / 4 * own_rows.error * (1 + 1e-9)
