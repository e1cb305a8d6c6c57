"""'resilient-mtl': its weights and memory round by round, and an independent reference implementation."""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest

from dmtl.algorithms.online.resilient_mtl import ResilientMTL
from dmtl.core.mailbox import Mailbox, make_silence_marker
from dmtl.core.types import View
from dmtl.results.storage.checkpoints import flatten_to_arrays
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.resilient import Oracle, Rows, Setting, drag, nodes, pulse

K, D = 5, 6
BARE = {"warm_up": 0, "worst": 0.0, "guard": 0.0}
"""the method as published"""


def view(round=0):
    ones, ranks, weights = np.ones(K), tuple(range(1, 1 + K)), np.full(1 + K, 1 / (1 + K))
    return View(0, ranks, ranks, weights, weights, ones, 3, False, (), ones, round)


def inbox(local, messages):
    box = Mailbox(view(), (1, D))
    box.post(((local,), None))
    box.received[:, 0] = messages
    return box.open()


def task(seed=0):
    rng = np.random.default_rng([seed, 1])
    return Rows(rng.standard_normal((3, D)), rng.standard_normal(3))


def rounds(algorithm, spoil=None):
    """(before, models with the local one first, task, after) of 30 rounds; ``spoil`` replaces a neighbour's message."""
    state = algorithm.init(np.zeros(D), task(), view())
    for round in range(30):
        rng = np.random.default_rng([round, 2])
        messages = state.psi + rng.standard_normal((K, D)) * np.geomspace(0.01, 1, K)[:, None]
        models = np.concatenate((state.psi[None], messages))
        if spoil is not None:
            messages[2] = spoil
        after = algorithm.step(state, inbox(state.psi, messages), None, task(round), view(round))
        yield state, models, task(round), after
        state = after


@pytest.mark.parametrize("settings", [BARE, {"warm_up": 5}])
def test_weights_filter_by_loss_and_give_the_harmonic_mean(settings):
    method, used = ResilientMTL(gamma=0.2, **settings), 0
    for _, models, here, after in rounds(method):
        a, losses = after.weights, after.known.losses
        kept = a > 0
        assert kept[0]
        assert a.sum() == pytest.approx(1, abs=1e-14)
        assert not kept[losses > losses[0]].any()
        assert a @ losses == pytest.approx(kept.sum() / (1 / losses[kept]).sum(), rel=1e-12)
        assert np.allclose(after.w, a @ models, atol=1e-14)
        assert np.array_equal(after.x, after.w - 0.02 * here.grad(after.w))
        assert after.psi is after.x
        assert np.array_equal(method.metrics(after, view())["trust"], a[1:] / a.max())
        used += kept.sum() - 1
    assert used > 10


@pytest.mark.parametrize(
    ("settings", "last_round"),
    [({"probation": 8}, 8), ({}, 1)],
)
@pytest.mark.parametrize("ratio", [1.15, 1.25])
def test_a_neighbour_on_probation_must_fit_each_batch(settings, last_round, ratio):
    """A neighbour that was better in all earlier rounds has ``ratio`` times the local loss in one round."""
    method = ResilientMTL(**{"gamma": 0.5, "warm_up": 1, "guard": 0.0, "step_size": 1e-9} | settings)
    here, local = Rows(np.eye(D)[:1], np.zeros(1)), np.ones(D)
    state = method.init(local, here, view())
    for round in range(10):
        tried = method.step(state, inbox(local, ratio**0.5 * local), None, here, view(round))
        assert (tried.weights[1] > 0) == (round >= (last_round if ratio > 1.2 else method.warm_up))
        state = method.step(state, inbox(local, 0.1 * local), None, here, view(round))._replace(psi=local)


def test_score_paper_judges_the_local_model_after_its_step_on_the_same_batch():
    for before, models, here, after in rounds(ResilientMTL(score="paper", gamma=1.0, **BARE)):
        local = before.x - 0.02 * here.grad(before.x)
        assert np.array_equal(after.psi, local)
        assert np.array_equal(after.known.losses, [here.loss(row) for row in (local, *models[1:])])
        assert np.allclose(after.x, after.weights @ np.concatenate((local[None], models[1:])), atol=1e-14)


@pytest.mark.parametrize("rule", ["loss", "distance-f"])
def test_an_invalid_message_is_a_missing_one_and_the_figures_of_its_sender_stay(rule):
    algorithm = ResilientMTL(rule=rule, gamma=0.2, warm_up=2)
    pairs = zip(rounds(algorithm, np.nan), rounds(algorithm, make_silence_marker(np.float64)), strict=True)
    for (before, *_, one), (*_, other) in pairs:
        ours, theirs = flatten_to_arrays(one), flatten_to_arrays(other)
        assert all(np.array_equal(ours[key], theirs[key]) for key in theirs)
        assert one.weights[3] == one.known.scored[3] == 0
        assert not one.known.centres[2].any()
        assert one.known.scored[0] == before.known.scored[0] + 1


def test_a_neighbour_is_used_once_enough_of_its_messages_were_scored():
    algorithm = ResilientMTL(gamma=0.5)  # warm-up: 2 / gamma = 4 messages
    state, used = algorithm.init(np.zeros(D), task(), view()), []
    for round in range(12):
        messages = np.zeros((K, D))
        messages[0] = make_silence_marker(np.float64) if round < 3 else 0.0
        state = algorithm.step(
            state._replace(psi=np.zeros(D)), inbox(np.zeros(D), messages), None, task(round), view(round)
        )
        used.append(state.weights > 0)
    assert [sum(row[1] for row in used), sum(row[2] for row in used)] == [5, 8]


def test_an_infinite_loss_excludes_a_neighbour_and_an_infinite_local_one_all_of_them():
    algorithm = ResilientMTL(**BARE)
    start, messages = algorithm.init(np.zeros(D), task(), view()), np.zeros((K, D))
    messages[1] = 1e90
    rows = Rows(task().x * 1e80, task().y)
    with np.errstate(over="ignore", invalid="ignore"):
        after = algorithm.step(start, inbox(start.psi, messages), None, rows, view())
        assert after.known.losses[2] == 1e300
        lost = algorithm.step(after._replace(psi=messages[1]), inbox(messages[1], messages), None, rows, view(1))
    assert np.array_equal(lost.w, messages[1])
    assert lost.known is after.known


def test_the_rules_for_comparison_weigh_by_their_definitions():
    for _, models, _, after in rounds(ResilientMTL(rule="average")):
        assert np.allclose(after.w, models.mean(axis=0))
    accumulated, two = np.zeros(1 + K), ResilientMTL(rule="distance-f", f=2, gamma=0.3)
    for round, (before, models, here, after) in enumerate(rounds(ResilientMTL(rule="distance", gamma=0.3))):
        share = max(0.3, 1 / (round + 1))
        accumulated = (1 - share) * accumulated + share * np.sum((models - before.w) ** 2, axis=1)
        if round:
            a = (1 / accumulated) / (1 / accumulated).sum()
            assert np.allclose(after.weights, a)
            few = two.step(before, inbox(before.psi, models[1:]), None, here, view())
            rest = np.setdiff1d(np.arange(1 + K), 1 + np.argsort((a**2 * few.known.losses)[1:])[-2:])
            assert np.allclose(few.weights[rest], a[rest] / a[rest].sum(), rtol=1e-12)
            assert np.count_nonzero(few.weights) == len(rest)


@pytest.mark.parametrize("lie", [drag, partial(pulse, first=50, every=20)], ids=["drag", "pulse"])
def test_its_models_under_attack_are_those_of_the_reference(lie):
    setting = Setting(seeds=1, rounds=80)
    oracle = Oracle(warm_up=30, gamma=0.05).run(setting, lie)[-1, 0]
    states = run_nodes(nodes(setting, lie, ResilientMTL(warm_up=30, gamma=0.05), ResilientMTL(rule="none")), 80)
    errors = [np.sum((states[k].model.inner.w - setting.truth[0, k]) ** 2) for k in range(setting.honest)]
    assert np.allclose(errors, oracle, rtol=1e-9)
    assert sum((state.model.inner.weights[1:] > 0).sum() for state in states) > 10


def test_held_out_losses_are_those_of_the_task():
    tasks, method = quadratics(8), ResilientMTL(score="held-out", gamma=1.0, **BARE)
    assert method.needs_held_out
    nodes = network(GRAPHS["ring"], method, tasks)
    before = run_nodes(nodes, 3)
    for rank, state in enumerate(run_nodes(nodes, 4, states=before)):
        models = np.array([before[source].model.psi for source in (rank, *state.view.sources)])
        assert np.array_equal(state.model.known.losses, tasks[rank].held_out_losses(models).mean(axis=1))


def test_only_the_rules_without_a_defence_are_exposed():
    exposed = {rule: bool(ResilientMTL(rule=rule).exposure()) for rule in ("loss", "none", "average", "distance")}
    assert exposed == {"loss": False, "none": False, "average": True, "distance": True}
