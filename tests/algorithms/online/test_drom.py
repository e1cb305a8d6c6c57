"""Online relation learning, against plain loops that hold A and Om of all tasks."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Needs
from dmtl.data.synthetic import Synthetic
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config

DATA = "synthetic:shape=low-rank,features=6,rank=2,classes=2,rows=100,noise=0"
BASE = {"data": DATA, "task": "hinge", "stream": 1, "seed": 2, "test": 0.1, "standardise": False, "rounds": 100}


def nodes_of(algorithm: str, topology: str = "complete", ranks: int = 8, **more):
    made = plan(parse_config({**BASE, "algorithm": algorithm, "topology": topology, "ranks": ranks, **more}))
    return [made.node(rank) for rank in range(ranks)]


def inner(states):
    return [state.model.inner for state in states]


def columns(states, name: str) -> np.ndarray:
    return np.stack([getattr(state, name) for state in inner(states)], axis=1)


def direction(nodes) -> np.ndarray:
    return make_rng(nodes[0].view.seed, Purpose.INIT).standard_normal(nodes[0].task.dim)


class Loop:
    """DROM with all tasks in one place; a sum takes ``delay`` rounds, and past steps keep the a_j of their time."""

    def __init__(self, nodes, eta, g, delay=1, power=1, significance=0) -> None:
        self.significance, self.energy, self.skipped = significance, 0.0, 0
        self.tasks, self.eta, self.g, self.delay, self.power = [n.task for n in nodes], eta, g, delay, power
        n, d = len(nodes), nodes[0].task.dim
        self.a, self.omega, self.z = np.zeros((d, n)), np.eye(n) / n, direction(nodes)
        self.diagonal, self.past, self.base = np.zeros(n), np.zeros((d, n)), 1.0
        self.u, self.summed, self.left, self.powers = None, None, 0, 0

    def pull(self) -> np.ndarray:
        return len(self.tasks) * (self.base / len(self.tasks) * self.a + self.diagonal * self.a + self.past)

    def relate(self) -> None:
        a, u, energy = self.summed
        v = u / np.linalg.norm(u)
        p = a @ v
        self.powers += 1
        noise = np.sqrt(energy / a.size) * np.sqrt(a.shape).sum()
        if self.powers == self.power and p @ p <= self.significance * noise**2:
            self.powers, self.skipped = 0, self.skipped + 1
        elif self.powers == self.power:
            self.powers, keep = 0, 1 - self.g
            self.omega = keep * self.omega + self.g * np.outer(v, v)
            self.base *= keep
            self.diagonal = keep * self.diagonal + self.g * v**2
            self.past = keep * self.past + self.g * v * (p[:, None] - a * v)
        self.u = self.a.T @ p

    def round(self, t: int) -> None:
        if self.left:
            self.left -= 1
            if not self.left:
                self.relate()
        w = self.models(t)
        gradients = np.stack([task.window(t, t + 1).grad(w[:, i]) for i, task in enumerate(self.tasks)], axis=1)
        self.a = self.a + gradients
        self.energy += (gradients**2).sum()
        if not self.left:
            self.summed = self.a.copy(), self.a.T @ self.z if self.u is None else self.u, self.energy
            self.left = self.delay

    def models(self, t: int) -> np.ndarray:
        return -self.eta / np.sqrt(t + 1) * self.pull()


@pytest.mark.parametrize(
    ("graph", "delay", "power", "significance"), [("complete", 1, 1, 0), ("ring", 4, 3, 0), ("complete", 1, 1, 1)]
)
def test_exact_sums_give_the_loop_with_all_tasks_in_one_place(graph, delay, power, significance):
    nodes = nodes_of(f"drom:g=0.05,power={power},significance={significance}", graph)
    loop, states = Loop(nodes, 0.1, 0.05, delay, power, significance), None
    for t in range(40):
        loop.round(t)
        states = run_nodes(nodes, t + 1, states=states)
        assert np.allclose(columns(states, "a"), loop.a, rtol=0, atol=1e-10)
        assert np.allclose(columns(states, "x"), loop.models(t + 1), rtol=0, atol=1e-10)
        diagonal = [state.relation.diagonal / 8 for state in inner(states)]
        assert np.allclose(diagonal, np.diag(loop.omega), rtol=0, atol=1e-10)
    assert loop.base < 0.9
    assert bool(loop.skipped) == bool(significance)


def test_with_a_history_the_relation_keeps_trace_one_and_stays_positive_semidefinite():
    nodes, states = nodes_of("drom:g=0.1,history=5", "ring"), None
    for t in range(30):
        states = run_nodes(nodes, t + 1, states=states)
        kept = [state.relation for state in inner(states)]
        entries = np.stack([relation.entries for relation in kept], axis=1)
        omega = kept[0].base * np.eye(8) / 8 + (entries.T * kept[0].shares) @ entries
        assert np.trace(omega) == pytest.approx(1, abs=1e-12)
        assert np.linalg.eigvalsh(omega)[0] > -1e-12
        assert np.allclose(np.diag(omega) * 8, [relation.diagonal for relation in kept], atol=1e-12)
    assert abs(omega - np.diag(np.diag(omega))).max() > 0.02


def test_falling_steps_of_the_relation_are_two_over_t_plus_two():
    (state, *_) = inner(run_nodes(nodes_of("drom:g=2/(t+2),significance=0"), 6))
    assert state.relation.steps == 5
    assert state.relation.base == pytest.approx(np.prod([1 - 2 / (t + 2) for t in range(1, 6)]))


def test_a_long_history_is_the_whole_past_and_a_short_one_returns_its_shares():
    method = "drom:g=0.1,significance=0"
    whole, long, short = (run_nodes(nodes_of(f"{method},history={r}", "ring"), 40) for r in (0, 10, 3))
    assert np.allclose(columns(whole, "x"), columns(long, "x"), rtol=0, atol=1e-12)
    assert inner(whole)[0].relation.steps == 9
    assert inner(whole)[0].relation.base == pytest.approx(0.9**9)
    assert inner(short)[0].relation.base == pytest.approx(1 - 0.1 * (1 + 0.9 + 0.81))


@pytest.mark.parametrize("sums", ["exact", "gossip", "local"])
def test_without_steps_of_the_relation_it_is_dual_averaging_on_each_rank(sums):
    nodes = nodes_of(f"drom:g=0,sums={sums}", "ring", ranks=7)
    states = run_nodes(nodes, 30)
    for node, state in zip(nodes, states, strict=True):
        w, a = np.zeros(node.task.dim), np.zeros(node.task.dim)
        for t in range(30):
            a = a + node.task.window(t, t + 1).grad(w)
            w = -(0.1 / np.sqrt(t + 2)) * a
        assert np.array_equal(state.x, w)


@pytest.mark.parametrize(("sums", "rounds"), [("exact", 150), ("gossip,rounds=8", 800)])
def test_power_steps_find_the_leading_singular_vector(sums, rounds):
    """The streams end after 20 rounds; then A is constant and the sums continue."""
    nodes = nodes_of(f"drom:g=0.01,sums={sums}", "hypercube", data=DATA.replace("rows=100", "rows=20"))
    states = run_nodes(nodes, rounds)
    v = np.array([state.v for state in inner(states)])
    leading = np.linalg.svd(columns(states, "a"))[2][0]
    assert abs(v @ leading) / np.linalg.norm(v) > 1 - 1e-6
    if sums != "exact":
        assert np.linalg.norm(v) == pytest.approx(1, abs=1e-3)


def test_a_single_round_of_gossip_leaves_the_models_bounded():
    states = run_nodes(nodes_of("drom:g=0.02,sums=gossip,rounds=1", "ring", ranks=24), 60)
    size = 0.1 / np.sqrt(61) * np.linalg.norm(columns(states, "a"))
    assert max(np.linalg.norm(state.x) for state in states) < 5 * size


def test_a_rank_whose_stream_has_ended_keeps_its_model_and_serves_the_sums():
    more = {"data": "digits", "partition": "dirichlet:alpha=0.3", "task": "softmax", "stream": 50}
    nodes = nodes_of("drom:g=0.05", "ring", ranks=5, **more)
    ends = [-(-len(node.task.parts.train.y) // 50) for node in nodes]
    first = int(np.argmin(ends))
    middle = run_nodes(nodes, ends[first])
    after = run_nodes(nodes, ends[first] + 4, states=middle)
    assert ends[first] + 4 < max(ends)
    assert np.array_equal(after[first].x, middle[first].x)
    assert np.array_equal(after[first].model.inner.a, middle[first].model.inner.a)
    sums = np.sum([state.mean.x for state in inner(after)], axis=0)
    assert np.allclose(sums, np.sum([state.local for state in inner(after)], axis=0), rtol=1e-9, atol=0)
    assert inner(after)[first].relation.steps > inner(middle)[first].relation.steps


@pytest.mark.parametrize(("p", "cap"), [(1.0, 0.8), (2.0, None), (1.5, 1.0), (0.5, None)])
def test_rows_are_weighted_by_the_slope_of_the_capped_loss(p, cap):
    (node,) = nodes_of(f"drom:p={p}" + (f",cap={cap}" if cap else ""), "path", ranks=1, task="hinge:l2=0.1", stream=0)
    task, w = node.task, np.random.default_rng(0).standard_normal(node.task.dim) / 3
    rows = [task.window(i, i + 1) for i in range(task.training_rows)]
    losses = np.array([row.loss(w) for row in rows]) - 0.05 * w @ w
    gradients = np.stack([row.grad(w) for row in rows]) - 0.1 * w
    slopes = p * (losses + 1e-8 * (p < 1)) ** (p - 1)
    slopes[losses**p > (cap or np.inf)] = 0
    gradient = node.algorithm.learner.gradient(w, task, node.view)
    assert np.allclose(gradient, slopes @ gradients / len(rows) + 0.1 * w, atol=1e-12)
    assert Needs.REWEIGHTING in node.algorithm.needs


def test_on_a_complete_graph_the_local_relation_is_the_loop_with_current_duals():
    nodes = nodes_of("drom:sums=local,g=0.05,significance=0")
    states, a, x = None, np.zeros((7, 8)), np.zeros((7, 8))
    omegas, vs, z = [np.eye(8)] * 8, [None] * 8, direction(nodes)
    for t in range(20):
        w = np.zeros((7, 8))
        for i in range(8):
            v = a.T @ (z if vs[i] is None else a @ vs[i])
            if np.linalg.norm(v) > 0:
                vs[i] = v / np.linalg.norm(v)
                omegas[i] = 0.95 * omegas[i] + 0.05 * 8 * np.outer(vs[i], vs[i])
            w[:, i] = -0.1 / np.sqrt(t + 1) * a @ omegas[i][:, i]
        received = a
        a = a + np.stack([node.task.window(t, t + 1).grad(w[:, i]) for i, node in enumerate(nodes)], axis=1)
        for i in range(8):
            known = received.copy()
            known[:, i] = a[:, i]
            x[:, i] = -0.1 / np.sqrt(t + 2) * known @ omegas[i][:, i]
        states = run_nodes(nodes, t + 1, states=states)
        assert np.allclose(columns(states, "x"), x, rtol=0, atol=1e-10)
    for i, state in enumerate(inner(states)):
        order = [i, *nodes[i].view.sources]
        assert np.allclose(state.omega, omegas[i][np.ix_(order, order)], atol=1e-9)
        trust = nodes[i].algorithm.metrics(states[i].model, nodes[i].view)["trust"]
        expected = np.abs(omegas[i][i]) / np.sqrt(omegas[i][i, i] * np.diag(omegas[i]))
        assert np.allclose(trust, expected[order[1:]], atol=1e-9)


def test_a_clip_bounds_the_effect_of_a_neighbour():
    """To eta_t (1 + k) clip |a_i|, at any size of its messages."""
    attack = {"ranks": [0], "attack": "constant:value=1e12"}
    nodes = nodes_of("drom:sums=local,g=0.2,clip=1", "star", ranks=4, byzantine=[attack])
    for state in run_nodes(nodes, 60)[1:]:
        assert np.linalg.norm(state.x) <= 0.1 / np.sqrt(61) * 2 * 2 * np.linalg.norm(state.model.inner.a)
    assert not nodes_of("drom:sums=local,clip=1", stream=0)[0].algorithm.exposure()
    for sums in ("exact", "gossip", "local"):
        assert nodes_of(f"drom:sums={sums}", stream=0)[0].algorithm.exposure()


def test_messages_are_updated_in_every_tau_th_round_or_when_they_have_moved():
    nodes, states, sent = nodes_of("drom:sums=local,period=5", "ring"), None, []
    for t in range(12):
        states = run_nodes(nodes, t + 1, states=states)
        sent.append(inner(states)[0].sent)
    assert [t for t in range(1, 12) if not np.array_equal(sent[t], sent[t - 1])] == [4, 9]
    moved = run_nodes(nodes_of("drom:sums=local,period=1000,threshold=0.2", "ring"), 20)
    for state in inner(moved):
        assert np.linalg.norm(state.a - state.sent) <= 0.2 * np.linalg.norm(state.sent)
    assert any(not np.array_equal(state.a, state.sent) for state in inner(moved))
    for sums in ("exact", "gossip,rounds=2"):
        states = run_nodes(nodes_of(f"drom:period=10,significance=0,sums={sums}", "complete"), 41)
        assert inner(states)[0].relation.steps == 4


def test_the_regret_grows_no_faster_than_the_root_of_the_rounds():
    """Against the best model of each task for all of its rows; hinge losses of a noisy stream."""
    data = "synthetic:shape=low-rank,features=6,rank=2,classes=2,rows=450,noise=0.1"
    nodes, states = nodes_of("drom:step_size=0.3/sqrt(t)", data=data, ranks=4), None
    regrets = []
    for rounds in (100, 400):
        states = run_nodes(nodes, rounds, states=states)
        best = 0.0
        for node in nodes:
            task = node.task.window(0, rounds)
            task = replace(task, settings=replace(task.settings, l2=0.0))
            w = np.zeros(task.dim)
            smallest = task.loss(w)
            for step in range(300):
                w = w - 1 / np.sqrt(1 + step) * task.grad(w)
                smallest = min(smallest, task.loss(w))
            best += rounds * smallest
        regrets.append((sum(state.model.online.loss for state in states) - best) / np.sqrt(rounds) / len(nodes))
    assert max(regrets) < 4
    assert regrets[1] < 1.3 * regrets[0]


def online_errors(algorithm: str, flips: float = 0.0) -> float:
    """The share of wrong predictions on streams of 16 tasks with parallel true models."""
    data = f"synthetic:shape=low-rank,features=30,rank=1,classes=2,rows=223,noise=0,flips={flips}"
    nodes = nodes_of(algorithm, ranks=16, data=data, seed=0, standardise=True)
    online = [state.model.online for state in run_nodes(nodes, 200)]
    return float(np.mean([each.wrong / each.rows for each in online]))


def test_the_relation_makes_fewer_errors_and_a_cap_helps_against_flipped_labels():
    assert online_errors("drom") < online_errors("drom:g=0") - 0.05
    every_direction = "drom:g=0.02,significance=0"
    assert online_errors(f"{every_direction},cap=2", 0.2) < online_errors(every_direction, 0.2) - 0.01


@pytest.mark.parametrize("sums", ["exact", "gossip", "local"])
def test_on_noisy_streams_of_nearly_equal_tasks_it_ends_nearer_to_the_truth_than_without_a_relation(tmp_path, sums):
    rng = np.random.default_rng(5)
    truth = 0.4 + 0.02 * rng.normal(size=(8, 4))
    x = rng.normal(size=(8, 150, 4))
    y = np.einsum("tnd,td->tn", x, truth) + 2 * rng.normal(size=(8, 150))
    np.savez(tmp_path / "rows.npz", x=x.reshape(-1, 4), y=y.ravel(), task=np.repeat(range(8), 150))
    more = {"data": str(tmp_path / "rows.npz"), "task": "least-squares:l2=0,bias=false", "test": 0.0}

    def distance(settings: str) -> float:
        states = run_nodes(nodes_of(f"drom:sums={sums}{settings}", **more), 150)
        return float(((columns(states, "x").T - truth) ** 2).sum())

    assert distance("") < 0.9 * distance(",g=0")


def test_flips_change_that_share_of_the_labels_and_nothing_else():
    plain, flipped = (Synthetic(rows=2000, tasks=3, classes=2, flips=flips).load(3, 4) for flips in (0.0, 0.2))
    assert np.array_equal(plain.x, flipped.x)
    assert np.array_equal(plain.truth, flipped.truth)
    assert np.mean(plain.y != flipped.y) == pytest.approx(0.2, abs=0.02)
    assert set(np.unique(flipped.y)) == {0.0, 1.0}
    for settings in ({"flips": 0.2}, {"classes": 2, "flips": 1.1}):
        with pytest.raises(ConfigError, match=f"flips={settings['flips']}"):
            Synthetic(**settings)


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ("sums=tree", "tree"),
        ("g=1.5", "g=1.5"),
        ("g=1/t", "g=1/t"),
        ("p=3", "p=3"),
        ("power=0", "power=0"),
        ("cap=-1", "cap=-1"),
        ("clip=1", "clip=1.0, which is for sums=local"),
        ("rounds=3", "rounds=3, which is for sums=gossip"),
        ("sums=local,history=3", "history=3, and sums=local"),
    ],
)
def test_a_setting_out_of_range_is_an_error(settings, named):
    with pytest.raises(ConfigError, match=named):
        nodes_of(f"drom:{settings}")


def test_only_local_relations_work_on_a_time_varying_graph():
    with pytest.raises(CompatibilityError, match="'drom' needs every link"):
        nodes_of("drom", time_varying="matching")
    run_nodes(nodes_of("drom:sums=local", time_varying="matching"), 5)


def test_late_and_lost_messages_change_local_relations_a_little():
    fresh, late = (
        columns(run_nodes(nodes_of("drom:sums=local", **more), 40), "x") for more in ({}, {"link": "age=5,drop=0.2"})
    )
    assert 0 < np.linalg.norm(fresh - late) < 0.15 * np.linalg.norm(fresh)
