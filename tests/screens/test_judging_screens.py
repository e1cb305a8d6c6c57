"""UBAR, loss-based weights and evidential trust: definitions, bounds, and the attacks that their papers let through."""

from __future__ import annotations

from dataclasses import dataclass

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.message_status import Status
from dmtl.core.random import Purpose
from dmtl.core.types import Attack, View
from dmtl.data.pool import Dataset
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.evidential import Evidential
from dmtl.screens.loss_weighted import LossWeighted
from dmtl.screens.ubar import UBAR
from dmtl.settings.config import parse_config
from dmtl.tasks.least_squares import LeastSquares
from tests.support.networks import network

seeds = st.integers(0, 2**32 - 1)


def draw(seed, train=9, held=6, d=3, batch=0):
    rng = np.random.default_rng(seed)
    truth = rng.standard_normal(d)
    x = rng.standard_normal((train + held, d))
    y = x @ truth + 0.3 * rng.standard_normal(train + held)
    none = np.empty((0, d)), np.empty(0)
    data = Dataset(x[:train], y[:train], x[train:], y[train:], *none)
    return rng, truth, LeastSquares(l2=0.0, bias=False, batch=batch).build(data)


def view(sources, round=0, stochastic=False):
    k = len(sources)
    weights = np.full(1 + k, 1 / (1 + k))
    return View(0, tuple(sources), (), weights, weights[:1], np.ones(k), 3, stochastic, (), np.ones(k), round)


def mix(screen, rows, task, memory=None, sources=None, round=0, stochastic=False):
    here = view(range(1, len(rows)) if sources is None else sources, round, stochastic)
    return screen(np.asarray(rows, float), here.weights, memory or screen.init(task, here), task, here)


def loss_of(task, w, held_out):
    part = task.parts.held_out if held_out else task.parts.train
    return float(np.mean((part.x @ w - part.y) ** 2)) / 2


# UBAR


@given(seeds, st.integers(1, 9), st.sampled_from([0.2, 0.4, 1.0]), st.booleans(), st.booleans())
@settings(max_examples=40, deadline=None)
def test_ubar_is_its_two_stages(seed, k, rho, held_out, fallback):
    rng, truth, task = draw(seed)
    rows = truth + rng.standard_normal((1 + k, 3)) * rng.uniform(0.1, 2)
    order = sorted(range(1, 1 + k), key=lambda row: float(np.linalg.norm(rows[row] - rows[0])))
    near = order[: -(-k * round(10 * rho) // 10)]
    losses = {row: loss_of(task, rows[row], held_out) for row in [0, *near]}
    kept = [row for row in near if losses[row] <= losses[0]]
    if fallback and not kept:
        kept = [min(near, key=losses.__getitem__)]
    mixed = mix(UBAR(rho=rho, alpha=0.3, held_out=held_out, fallback=fallback), rows, task)
    expected = 0.3 * rows[0] + 0.7 * rows[kept].mean(axis=0) if kept else rows[0]
    np.testing.assert_allclose(mixed.value, expected, rtol=1e-12, atol=1e-12)
    status = [Status.KEPT if row in kept else Status.USELESS if row in near else Status.FAR for row in range(1, 1 + k)]
    assert mixed.status.tolist() == status
    assert mixed.trust.tolist() == [float(one == Status.KEPT) for one in status]


def test_ubar_on_training_rows_uses_the_mini_batch_of_the_round():
    _, truth, task = draw(3, batch=2)
    rows = np.array([truth + 0.3, truth, truth + 0.2, truth - 0.3, truth + 0.35])
    screen = UBAR(rho=1.0, held_out=False)
    for number in range(6):
        mixed = mix(screen, rows, task, round=number, stochastic=True)
        losses = [task.loss(row, view((), number).rng(Purpose.BATCH)) for row in rows]
        assert mixed.trust.tolist() == [float(loss <= losses[0]) for loss in losses[1:]]


def test_vectors_as_near_as_the_last_one_are_all_kept():
    _, truth, task = draw(0)
    rows = np.concatenate([[truth + 1], truth + 1 - np.eye(3)])
    for order in ([0, 1, 2, 3], [0, 3, 1, 2]):
        mixed = mix(UBAR(rho=0.3, alpha=0.0), rows[order], task)
        assert Status.FAR not in mixed.status


@dataclass(frozen=True)
class Drift(Attack):
    """Stay slightly nearer than the nearest honest neighbour, on the side away from the target's truth."""

    truths: tuple
    rushing = True
    knowledge = "rushing"

    def __call__(self, outbox, inbox, memory, task, view):
        malicious, received = outbox.copy(), dict(zip(view.sources, inbox.messages[:, 0], strict=True))
        for row, target in enumerate(view.targets):
            honest = [w for rank, w in received.items() if rank not in (*view.colluders, target)]
            if target in received and honest:
                away = received[target] - self.truths[target]
                near = min(np.linalg.norm(w - received[target]) for w in honest)
                malicious[row] = received[target] + 0.9 * near * away / np.linalg.norm(away)
        return malicious, ()


def test_only_the_published_fallback_of_ubar_is_led_away_without_limit():
    truths = 3 * np.random.default_rng(0).standard_normal((6, 3))  # six different tasks: no neighbour helps
    tasks = []
    for rank in range(6):
        x = np.random.default_rng(rank).standard_normal((9, 3))
        y = x @ truths[rank]
        tasks.append(LeastSquares(l2=0.0, bias=False).build(Dataset(x[:5], y[:5], x[5:], y[5:], x[:0], y[:0])))
    attacks = {rank: Drift(tuple(map(tuple, truths))) for rank in (4, 5)}
    far = {}
    for fallback in (False, True):
        screen = UBAR(rho=0.4, fallback=fallback)
        states = run_nodes(network(nx.complete_graph(6), Diffusion(0.05), tasks, screen, attacks), 60)
        far[fallback] = max(float(np.linalg.norm(states[rank].x - truths[rank])) for rank in range(4))
    assert far[False] < 3
    assert far[True] > 1e3


# loss-based weights


def test_loss_based_weights_are_their_definition_with_neighbours_that_are_silent_at_times():
    rng, truth, task = draw(2)
    screen, neighbours = LossWeighted(nu=0.3, worst=1.4, most=0.4), (1, 4, 6, 9)
    memory, phi, own, used = screen.init(task, view(neighbours)), {}, np.zeros(3), 0
    for number in range(40):
        own = own - 0.02 * task.grad(own) + 0.05 * rng.standard_normal(3)
        spreads = dict(zip(neighbours, (0.1, 0.5, 2.0, 1e200), strict=True))
        sent = {rank: truth + spread * rng.standard_normal(3) for rank, spread in spreads.items() if rng.random() < 0.7}
        with np.errstate(over="ignore"):
            losses = {rank: loss_of(task, w, True) for rank, w in {0: own, **sent}.items()}
        for rank, loss in losses.items():
            bounded = min(loss, 10 * losses[0])
            phi[rank] = 0.7 * phi.get(rank, bounded) + 0.3 * bounded
        kept = [rank for rank in sent if phi[rank] <= phi[0] and losses[rank] <= 1.4 * losses[0]]
        inverse = {rank: 1 / max(phi[rank], phi[0] / 10) for rank in kept}
        total = sum(inverse.values()) + 1 / phi[0]
        shares = {rank: min(weight / total, 0.4) for rank, weight in inverse.items()}
        expected = (1 - sum(shares.values())) * own + sum(shares[rank] * sent[rank] for rank in kept)
        mixed = mix(screen, [own, *sent.values()], task, memory, sent, number)
        np.testing.assert_allclose(mixed.value, expected, rtol=1e-9, atol=1e-9)
        assert mixed.trust.tolist() == [float(rank in kept) for rank in sent]
        memory, own, used = mixed.memory, mixed.value, used + len(kept)
    assert used > 10


def test_for_all_messages_the_local_loss_grows_by_at_most_the_allowed_factor():
    for seed in range(10):
        rng, truth, task = draw(seed)
        screen, memory = LossWeighted(worst=1.5, most=1.0), None
        for number in range(12):
            rows = truth + rng.standard_normal((6, 3)) * 10.0 ** rng.uniform(-2, 1, (6, 1))
            mixed = mix(screen, rows, task, memory, round=number)
            memory = mixed.memory
            assert loss_of(task, mixed.value, True) <= 1.5 * loss_of(task, rows[0], True) * (1 + 1e-12)


def test_a_neighbour_with_a_good_past_cannot_use_it_for_one_malicious_message():
    """After many good rounds the published rule accepts up to 1 / nu times the local loss, once."""
    _, truth, task = draw(5)
    own = truth + 1.0
    for worst, accepted in ((1.5, False), (1e9, True)):
        screen, memory = LossWeighted(nu=0.05, worst=worst), None
        for number in range(50):
            memory = mix(screen, [own, truth], task, memory, round=number).memory
        assert loss_of(task, own + 2.0, True) > 3 * loss_of(task, own, True)
        assert bool(mix(screen, [own, own + 2.0], task, memory).trust[0]) == accepted


def test_a_neighbour_is_accepted_again_some_time_after_a_bad_message():
    _, truth, task = draw(5)
    own, screen, memory, trust = truth + 1.0, LossWeighted(nu=0.2), None, []
    for number in range(40):
        mixed = mix(screen, [own, np.full(3, 1e90) if number == 3 else truth], task, memory, round=number)
        memory = mixed.memory
        trust.append(mixed.trust[0])
        assert np.isfinite(memory.phi).all()
    assert trust[:5] == [1, 1, 1, 0, 0]
    assert trust[-1] == 1


def test_a_model_that_fits_the_local_data_exactly_does_not_get_all_the_weight():
    _, truth, task = draw(5, held=2)
    x, y = task.parts.held_out
    fit = truth + np.linalg.pinv(x) @ (y - x @ truth)
    own = truth + 1.0
    mixed = mix(LossWeighted(most=1.0), [own, fit], task)
    assert np.linalg.norm(mixed.value - own) <= 10 / 11 * np.linalg.norm(fit - own) * (1 + 1e-9)
    mixed = mix(LossWeighted(most=0.2), [own, fit], task)
    np.testing.assert_allclose(mixed.value, 0.8 * own + 0.2 * fit, rtol=1e-9)


def test_a_local_model_that_fits_exactly_accepts_only_others_that_do():
    x = np.eye(3)
    task = LeastSquares(l2=0.0, bias=False).build(Dataset(x, np.ones(3), x, np.ones(3), x[:0], np.ones(0)))
    mixed = mix(LossWeighted(), [np.ones(3), np.ones(3), np.zeros(3)], task)
    assert mixed.trust.tolist() == [1, 0]
    assert np.array_equal(mixed.value, np.ones(3))


@pytest.mark.parametrize("screen", [UBAR(), LossWeighted(), UBAR(held_out=False), LossWeighted(held_out=False)])
def test_a_neighbour_needs_a_finite_loss_and_so_does_the_local_model(screen):
    _, truth, task = draw(5)
    with np.errstate(over="ignore"):
        assert mix(screen, [truth + 1, np.full(3, 1e200), truth], task).trust[0] == 0
        mixed = mix(screen, [np.full(3, 1e200), np.full(3, 1e200), np.full(3, 1e200)], task)
    assert mixed.trust.tolist() == [0, 0]
    assert np.array_equal(mixed.value, np.full(3, 1e200))


def test_the_plan_holds_out_rows_for_them_unless_they_judge_on_training_rows():
    raw = {"data": "synthetic:rows=20,features=3", "ranks": 4, "topology": "complete", "rounds": 3}
    raw["algorithm"] = "diffusion"
    for name in ("ubar", "loss-weighted"):
        assert plan(parse_config({**raw, "screen": name})).config.held_out == 0.3
        assert plan(parse_config({**raw, "screen": f"{name}:held_out=false"})).config.held_out == 0.0
    planned = plan(parse_config({**raw, "data": "synthetic:rows=3,features=3", "screen": "ubar", "held_out": 0.1}))
    with pytest.raises(CompatibilityError, match=r"'ubar'.*rank 0"):
        planned.node(0)


@pytest.mark.parametrize(
    ("component", "setting"),
    [
        (UBAR, {"rho": 0.0}),
        (UBAR, {"rho": 1.1}),
        (UBAR, {"alpha": -0.1}),
        (LossWeighted, {"nu": 0.0}),
        (LossWeighted, {"worst": 0.9}),
        (LossWeighted, {"most": 1.1}),
    ],
)
def test_a_wrong_setting_is_refused_by_its_name_and_value(component, setting):
    ((key, value),) = setting.items()
    with pytest.raises(ConfigError, match=f"'.+' has {key}={value}"):
        component(**setting)


# evidential trust


@given(seeds, st.integers(1, 9), st.integers(1, 30), st.sampled_from([0.1, 0.5, 0.9, 1.0]))
@settings(max_examples=40, deadline=None)
def test_evidential_trust_is_its_definition_and_bounds_the_loss(seed, k, held, least):
    rng, truth, task = draw(seed, held=held)
    rows = truth + rng.standard_normal((1 + k, 3)) * 10 ** rng.uniform(-1, 1, (1 + k, 1))
    loss = np.array([loss_of(task, row, True) for row in rows])
    accuracy = np.minimum(1, loss[0] / loss[1:])
    trust = held / (held + 2) * np.where(accuracy >= least, accuracy, 0)
    mixed = mix(Evidential(least), rows, task)
    np.testing.assert_allclose(mixed.trust, trust, rtol=1e-9)
    np.testing.assert_allclose(mixed.value, rows[0] + trust @ (rows[1:] - rows[0]) / (1 + k), rtol=1e-9, atol=1e-12)
    assert loss_of(task, mixed.value, True) <= loss[0] * (1 + (1 - least) * k / (1 + k)) * (1 + 1e-9)
