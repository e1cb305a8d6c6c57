"""In long runs of 'auto', attacks on a neural network do not add up, and weight decay does not erase its gain."""

from dataclasses import replace

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.median_pull.method import MedianPull
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.algorithms.local_steps.steps import Moments
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import MLP
from tests.algorithms.auto.median_pull.test_median_pull import make_sites


def make_decaying_sites(l2):
    return [replace(site, settings=MLP("16", l2=l2)) for site in make_sites()[:5]]


def test_ten_times_the_rounds_keep_the_gain():
    method = MedianPull(1, steps=4, step_size=0.015, checks=True, trust_majority=True)
    run = dmtl.simulate("complete", make_decaying_sites(0.003), method, rounds=300, every=30)
    errors = run.history["test_error"].mean(axis=1)
    assert errors[-1] < 1.05 * errors[-10]


def test_a_loop_with_weight_decay_keeps_its_gain():
    sites = make_decaying_sites(0.005)

    def train():
        with dmtl.join(method="auto", topology="complete") as peer:
            site = sites[peer.rank]
            model = site.start(np.random.default_rng(0))
            errors = []
            for step in range(1201):
                if step % 3 == 0:
                    peer.average(model)
                if step in (150, 1200):
                    errors.append(site.evaluate(model)["test_error"])
                model -= 0.3 * site.grad(model)
            return errors

    early, late = np.mean(dmtl.spawn(train, ranks=5), axis=0)
    assert late < 1.05 * early


def train_without_features(method, is_borrowed=False):
    """Return a model before and after a late round on rows of zeros, where only the ridge moves the first layer."""
    site = make_sites()[0]
    rows = site.parts.train
    blind = replace(site, parts=site.parts._replace(train=rows._replace(x=0 * rows.x)))
    start = blind.start(np.random.default_rng(0))
    view = dmtl.plan(dmtl.Config(), ranks=2).node(0).view
    moments = Moments(0 * start, 0 * start, 1000)
    trained, _ = method.train(start, moments, blind, view, 0, start if is_borrowed else None)
    return start, trained


def test_the_ridge_takes_a_bounded_share_of_a_weight_that_no_row_needs():
    start, trained = train_without_features(MedianPull(step_size=0.01, trust_majority=True))
    lost = 1 - trained[:1024] / start[:1024]
    assert 0 < lost.min() <= lost.max() <= 10 / (2 * 1000)


def test_late_rounds_have_a_bounded_weight_in_the_agreement():
    rng = np.random.default_rng(0)
    probe = Probe.from_initial_block(np.zeros(500), 1, True, True)._replace(rounds=9999, evidence=np.ones(1))
    probe = probe.observe_blocks(rng.standard_normal(500), rng.standard_normal((1, 500)), np.ones(1, bool))
    assert probe.evidence[0] - 1 == pytest.approx(200 / 10_000**2)


def test_the_ridge_takes_nothing_of_the_borrowed_part():
    start, trained = train_without_features(MedianPull(trust_majority=True), is_borrowed=True)
    np.testing.assert_array_equal(trained[:1024], start[:1024])


@pytest.mark.parametrize(("shift", "limit"), [(0.001, 0.001 * 97 / 3), (1.0, 1.0), (1e30, 1.0)])
def test_a_steady_shift_by_all_neighbours_adds_up_to_33_shifts_or_to_the_length_of_the_own_updates(shift, limit):
    own_part = np.resize(np.float32([1, -1]), 100)
    model = own_part
    present = np.ones(2, bool)
    probe = Probe.from_initial_block(0 * model, 2, True, True).observe_blocks(model, np.zeros((2, 100)), present)
    for _ in range(300):
        pull = probe.compute_pull(model, np.tile(model + shift, (2, 1)), present, np.ones(2), 1.0, has_rows=True)
        probe = probe.borrow(pull)
        model = model + pull
    np.testing.assert_allclose(model - own_part, limit, rtol=0.01)


def test_under_attack_a_model_is_its_start_plus_its_updates_plus_a_shorter_borrowed_part():
    settings = {"task": "mlp:hidden=16", "algorithm": "auto:step_size=0.015", "topology": "complete", "force": True}
    plan = dmtl.plan(dmtl.load({**settings, "byzantine": [{"ranks": [1, 2], "attack": "drag:r=0.001"}]}), ranks=3)
    (probe,) = run_nodes([plan.node(rank) for rank in range(3)], 40)[0].model.probes
    np.testing.assert_allclose(probe.start, probe.origins[0] + probe.learnt + probe.borrowed, atol=1e-4)
    assert 0 < np.linalg.norm(probe.borrowed) <= 1.0001 * np.linalg.norm(probe.learnt)


def test_the_manual_states_the_rule_of_auto_in_250_words():
    (rule,) = (text for text in MedianPull.__doc__.split("\n\n") if "The rule of 'auto'" in text)
    assert len(rule.split()) <= 250
