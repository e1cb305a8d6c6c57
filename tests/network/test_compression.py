"""Compressed messages: their bytes, the copies on both ends of an edge, and methods, screens and attacks on them."""

from __future__ import annotations

import json
from types import SimpleNamespace

import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.attacks.alie import ALIE
from dmtl.attacks.nan import NaN
from dmtl.attacks.silent import Silent
from dmtl.attacks.sleeper import Sleeper
from dmtl.cli.start import start_run
from dmtl.core.errors import CompatibilityError, ResultsError
from dmtl.core.mailbox import list_silent_rows
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Attack, Mixed, Screen
from dmtl.formats.host_files import HostFiles
from dmtl.network.compressors.quantise import Quantise
from dmtl.network.compressors.random_k import RandomK
from dmtl.network.compressors.rounded import BFloat16, Float32
from dmtl.network.compressors.sparse_loco import SparseLoCo
from dmtl.network.compressors.top_k import TopK
from dmtl.network.weights import metropolis
from dmtl.planner.plan import plan
from dmtl.results.storage.checkpoints import Checkpointer, Saved
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.settings.config import parse_config, select_result_settings
from tests.results.test_checkpoints import bits, interrupted
from tests.support.networks import GRAPHS, joint, network, quadratics
from tests.support.runs import unpacked

LOSSY = (
    TopK(0.3),
    TopK(0.6, "bfloat16"),
    RandomK(0.5),
    Quantise(1),
    Quantise(3),
    SparseLoCo(0.5),
    BFloat16(feedback=True),
)
KINDS = (TopK(0.3), RandomK(0.5), Quantise(3))
"""one that sends places, one that draws them, one without"""
D = 6


def models(nodes, rounds):
    return np.array([state.x for state in run_nodes(nodes, rounds)])


def choco(one, tasks, weights, step, rounds):
    """CHOCO-SGD for all ranks at once, from the paper; adapt, then combine."""
    x, copies = np.zeros((len(tasks), tasks[0].dim)), np.zeros((len(tasks), tasks[0].dim))
    for round in range(rounds):
        psi = x - step * np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)])
        for rank, row in enumerate(psi - copies):
            rng = make_rng(0, Purpose.COMPRESSION, rank, round) if one.draws else None
            again = make_rng(0, Purpose.COMPRESSION, rank, round) if one.draws else None
            copies[rank] += one.unpack(one.pack(row[None], rng), len(row), row.dtype, again)[0]
        x = psi + one.step * (weights - np.eye(len(x))) @ copies
    return x


@pytest.mark.parametrize("one", LOSSY, ids=str)
def test_diffusion_with_feedback_is_choco(one):
    graph = "random"
    tasks = quadratics(len(GRAPHS[graph]), D)
    nodes = network(GRAPHS[graph], Diffusion(0.1), tasks, compressor=one)
    expected = choco(one, tasks, metropolis(GRAPHS[graph]), 0.1, 30)
    np.testing.assert_allclose(models(nodes, 30), expected, rtol=0, atol=1e-12)


@pytest.mark.parametrize("method", [Laplacian(), GradientTracking(), PDMM()], ids=str)
def test_a_share_of_1_changes_nothing_but_the_last_bits(method):
    one = TopK(1.0)
    tasks = quadratics(8, D)
    plain = models(network(GRAPHS["random"], method, tasks), 40)
    packed = models(network(GRAPHS["random"], method, tasks, compressor=one), 40)
    np.testing.assert_allclose(packed, plain, rtol=0, atol=1e-12)


def test_float32_in_a_run_with_float32_changes_no_bit():
    raw = {"data": "synthetic:rows=20,features=4", "ranks": 5, "dtype": "float32", "algorithm": "gradient-tracking"}
    runs = []
    for compressor in (None, "float32"):
        planned = plan(parse_config({**raw, "compressor": compressor}))
        runs.append(models([planned.node(rank) for rank in range(5)], 20))
    assert runs[0].tobytes() == runs[1].tobytes()


def test_ranks_reach_the_exact_minimiser_where_errors_are_fed_back():
    one = TopK(0.3)
    tasks = quadratics(8, D)
    best = np.linalg.solve(sum(t.hessian for t in tasks), sum(t.hessian @ t.b for t in tasks))
    limits = models(network(GRAPHS["random"], GradientTracking(0.03), tasks, compressor=one), 900)
    np.testing.assert_allclose(limits, np.tile(best, (8, 1)), rtol=0, atol=1e-4)


@pytest.mark.parametrize("one", [TopK(0.05), RandomK(0.05)], ids=str)
def test_related_models_reach_their_joint_minimiser_however_strong_the_compression(one):
    """With the copy in the place of the local vector, models grow without limit under random-k."""
    tasks = quadratics(8, D)
    best, _ = joint(GRAPHS["random"], tasks, 10.0)
    limits = models(network(GRAPHS["random"], Laplacian(10.0), tasks, compressor=one), 700)
    np.testing.assert_allclose(limits, best, rtol=0, atol=1e-4)


@pytest.mark.parametrize("one", [Quantise(1), Quantise(2), TopK(0.05), RandomK(0.05), SparseLoCo(0.05)], ids=str)
def test_gossip_of_long_vectors_of_unlike_numbers_is_stable(one):
    rng = np.random.default_rng(0)
    start = rng.standard_normal((8, 1000)) * np.exp(2 * rng.standard_normal(1000))
    still = [SimpleNamespace(dim=1000, loss=None, grad=None, evaluate=None) for _ in range(8)]
    nodes = network(GRAPHS["ring"], Diffusion(0.0), still, compressor=one)
    states = [node.start(x) for node, x in zip(nodes, start, strict=True)]
    after = np.array([state.x for state in run_nodes(nodes, 80, states=states)])
    assert np.linalg.norm(after - after.mean(axis=0)) < 0.9 * np.linalg.norm(start - start.mean(axis=0))


def test_messages_that_differ_by_edge_have_a_copy_for_each_edge():
    tasks = quadratics(8, D)
    best = np.linalg.solve(sum(t.hessian for t in tasks), sum(t.hessian @ t.b for t in tasks))
    nodes = network(GRAPHS["random"], PDMM(), tasks, compressor=Quantise(6))
    states = run_nodes(nodes, 300)
    assert [state.channel.copies.edges.shape for state in states] == [(len(n.view.targets), 1, D) for n in nodes]
    np.testing.assert_allclose([state.x for state in states], np.tile(best, (8, 1)), rtol=0, atol=1e-8)


def test_the_sum_of_all_models_is_kept_by_gossip():
    nodes = network(GRAPHS["random"], Diffusion(0.0), quadratics(8, D), compressor=TopK(0.3))
    start = np.random.default_rng(0).standard_normal((8, D))
    states = [node.start(x) for node, x in zip(nodes, start, strict=True)]
    after = np.array([state.x for state in run_nodes(nodes, 200, states=states)])
    np.testing.assert_allclose(after.sum(axis=0), start.sum(axis=0), rtol=0, atol=1e-12)
    assert np.abs(after - start.mean(axis=0)).max() < 1e-3 * np.abs(start - start.mean(axis=0)).max()


class Recording(Screen):
    """The average, which keeps the rows that it was given."""

    def __init__(self):
        self.seen = {}

    def __call__(self, rows, weights, memory, task, view):
        self.seen[view.rank] = rows.copy()
        return Mixed(weights @ rows, np.ones(len(rows) - 1))


@pytest.mark.parametrize("one", KINDS, ids=str)
def test_a_screen_gets_the_copies_of_all_vectors_the_local_one_included(one):
    screen = Recording()
    nodes = network(GRAPHS["random"], Diffusion(0.1), quadratics(8, D), screen, compressor=one)
    states = run_nodes(nodes, 7)
    for node, state in zip(nodes, states, strict=True):
        copies = np.array([states[rank].channel.copies.own[0, 0] for rank in (node.view.rank, *node.view.sources)])
        assert screen.seen[node.view.rank].tobytes() == copies.tobytes()
        assert state.inbox.flat.tobytes() == copies.tobytes()


@pytest.mark.parametrize("one", [Float32(), BFloat16(), Quantise(5, feedback=False)], ids=str)
def test_without_feedback_a_screen_gets_rounded_rows_and_the_exact_local_vector(one):
    screen = Recording()
    nodes = network(GRAPHS["random"], Diffusion(0.1), quadratics(8, D), screen, compressor=one)
    before = run_nodes(nodes, 6)
    run_nodes(nodes, 7, states=before)
    psi = [state.model.psi for state in before]
    for node in nodes:
        rank, sources = node.view.rank, node.view.sources
        left = [one.unpack(one.pack(psi[source][None]), D, psi[0].dtype)[0] for source in sources]
        assert screen.seen[rank].tobytes() == np.array([psi[rank], *left]).tobytes()


@pytest.mark.parametrize("attack", [ALIE(), Sleeper(3, NaN()), Sleeper(3, Silent())], ids=str)
@pytest.mark.parametrize("one", KINDS, ids=str)
def test_both_ends_of_an_edge_have_the_same_copies_whatever_is_sent(one, attack):
    byzantine = {1: attack, 2: attack}
    nodes = network(GRAPHS["ring"], Diffusion(0.1), quadratics(8, D), Average(), byzantine, compressor=one)
    before, states = run_nodes(nodes, 8), run_nodes(nodes, 9)
    for node in nodes:
        for row, source in enumerate(node.view.sources):
            late = attack.rushing and {source, node.view.rank} <= set(
                byzantine
            )  # rushing attackers exchange the messages of the last round
            sender = (before if late else states)[source]
            block = sender.channel.copies.edges if source in byzantine else sender.channel.copies.own
            index = nodes[source].view.targets.index(node.view.rank) if source in byzantine else 0
            assert states[node.view.rank].channel.copies.theirs[row].tobytes() == block[index].tobytes()
            assert np.isfinite(block).all()


def test_a_neighbour_is_used_again_as_soon_as_its_messages_are_valid():
    class Once(Attack):
        def __call__(self, outbox, inbox, memory, task, view):
            return (np.full_like(outbox, np.inf) if view.round == 2 else outbox), memory

    nodes = network(GRAPHS["ring"], Diffusion(0.1), quadratics(8, D), byzantine={1: Once()}, compressor=TopK(0.5))
    for rounds, valid in ((2, True), (3, False), (4, True)):
        assert run_nodes(nodes, rounds)[0].inbox.valid[0] == valid


@pytest.mark.parametrize(("algorithm", "attack"), [("gradient-tracking", "dissensus"), ("pdmm", "two-faced")])
@pytest.mark.parametrize("compressor", ["random-k:share=0.4", "quantise:bits=3"])
def test_a_run_stopped_before_every_round_is_the_whole_run(tmp_path, compressor, algorithm, attack):
    raw = {"data": "synthetic:rows=20,features=4", "topology": "ring", "seed": 3, "rounds": 4}
    byzantine = [{"ranks": [2, 3], "attack": attack}] if attack else []
    planned = plan(parse_config({**raw, "algorithm": algorithm, "compressor": compressor, "byzantine": byzantine}), 5)
    make = lambda: [planned.node(rank) for rank in range(5)]  # noqa: E731
    assert bits(interrupted(make, tmp_path, 4)) == bits(run_nodes(make(), 4))


def test_with_feedback_a_run_resumes_only_from_a_round_that_this_rank_has(tmp_path):
    raw = {"data": "synthetic:rows=20,features=4", "seed": 3, "rounds": 4, "ranks": 5}
    for compressor, refused in (("top-k", True), ("bfloat16", False)):
        planned = plan(parse_config({**raw, "compressor": compressor}))
        folder = tmp_path / compressor
        folder.mkdir()
        nodes = [planned.node(rank) for rank in range(5)]
        Checkpointer(HostFiles(folder, 1), lambda round: round).save(run_nodes(nodes, 2)[0])
        saved = Saved(folder)
        assert saved.load(nodes[0], 2).view.round == 2
        for rank in (0, 1):
            if refused:
                with pytest.raises(ResultsError, match=r"rank . has not saved round 3"):
                    saved.load(nodes[rank], 3)
            else:
                assert saved.load(nodes[rank], 3).view.round == 3


@pytest.mark.parametrize("compressor", [None, "top-k:share=0.2", "quantise:bits=3"])
def test_the_bytes_of_a_rank_are_those_of_what_it_packed(tmp_path, compressor):
    out = tmp_path / "run"
    raw = {"data": "synthetic:rows=20,features=30", "rounds": 6, "ranks": 4, "out": str(out), "topology": "path"}
    raw |= {"algorithm": "gradient-tracking", "compressor": compressor}
    assert start_run(lambda: raw, quiet=True) == 0
    unpacked(out)
    planned = plan(parse_config({**raw, "out": ""}))
    for rank in range(4):
        node = planned.node(rank)
        box, state = node.mailbox(), node.start()
        box.post(node.send(state, state.inbox)[0])
        last = [json.loads(line) for line in (out / f"rank-{rank:04d}.jsonl").read_text().splitlines()][-2]
        assert last["bytes"] == 6 * len(node.view.targets) * box.sent.nbytes
        d = node.task.dim
        most = 2 * d * 8 if compressor is None else 2 * node.channel.compressor.size(d, np.float64) + 3
        assert most - 3 <= box.sent.nbytes <= most


def test_gamma_is_for_consensus_methods():
    for algorithm, gamma in (("diffusion", 0.15), ("gradient-tracking", 0.15), ("laplacian", None), ("pdmm", None)):
        raw = {"data": "synthetic:rows=20,features=4", "ranks": 3, "algorithm": algorithm, "compressor": "top-k"}
        assert plan(parse_config(raw)).node(0).channel.gamma == pytest.approx(gamma)
    layered = {"data": "digits", "task": "mlp:hidden=4", "ranks": 3, "compressor": "top-k", "private": "head"}
    node = plan(parse_config({**layered, "algorithm": "diffusion:step_size=0.1"})).node(0)
    assert node.channel.gamma == pytest.approx(0.15)
    assert node.message_shape[1] < node.task.dim


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ({"algorithm": "trace-norm"}, "exact sums"),
        ({"algorithm": "dada"}, "arrive exactly"),
        ({"algorithm": "laplacian", "compressor": "top-k:gamma=0.5"}, "gamma"),
        ({"algorithm": "laplacian-diffusion:polynomial=0 1"}, "another vector"),
        ({"algorithm": "fedspd:components=2"}, "another vector"),
        ({"screen": "gate-cap-anchor", "held_out": 0.3, "compressor": "top-k:gamma=0.5"}, "gamma"),
        ({"link": "drop=0.1"}, "top-k"),
        ({"transport": "simulated-async"}, "top-k"),
        ({"time_varying": "matching"}, "top-k"),
    ],
    ids=str,
)
def test_combinations_that_cannot_work_are_refused(more, words):
    raw = {"data": "synthetic:rows=20,features=4", "ranks": 3, "compressor": "top-k", **more}
    with pytest.raises(CompatibilityError, match=words):
        plan(parse_config(raw)).node(0)


@pytest.mark.parametrize("compressor", ["quantise:bits=8,feedback=false"])
@pytest.mark.parametrize(
    "more",
    [{"link": "age=2,drop=0.2"}, {"time_varying": "matching"}, {"join": "1@2", "splits": ["0|1-2@1-2"]}],
    ids=str,
)
def test_without_feedback_messages_may_be_late_or_lost(compressor, more):
    raw = {"data": "synthetic:rows=20,features=4", "ranks": 3, "rounds": 20, **more}
    runs = []
    for each in (None, compressor):
        planned = plan(parse_config({**raw, "compressor": each}))
        runs.append(models([planned.node(rank) for rank in range(3)], 20))
    np.testing.assert_allclose(runs[1], runs[0], rtol=0, atol={"float32": 1e-6}.get(compressor, 2e-2))
    assert runs[0].tobytes() != runs[1].tobytes()


@pytest.mark.parametrize("missing", [(), (0,), (6,), (1, 5, 6), tuple(range(7))], ids=str)
def test_a_neighbour_without_a_message_is_silent_among_compressed_ones(missing):
    hub, *leaves = network(GRAPHS["star"], Diffusion(0.0), quadratics(8), compressor=Float32())
    box, (outbox, state) = hub.mailbox(), hub.send(hub.start())
    box.clear()
    box.post(outbox)
    for row, leaf in enumerate(leaves):
        if row not in missing:
            box.received[row] = leaf.send(leaf.start(np.full(4, 1.0 + row)))[0].common[0]
    inbox, _ = hub.channel.receive(box.open(), state.channel, state.view)
    assert list_silent_rows(inbox.messages) == np.flatnonzero(inbox.age < 0).tolist() == list(missing)
    for row in set(range(7)).difference(missing):
        assert inbox.messages[row, 0].tolist() == [1.0 + row] * 4


def test_without_feedback_ranks_need_not_wait(tmp_path):
    raw = {"data": "synthetic:rows=20,features=4", "ranks": 3, "rounds": 20, "transport": "simulated-async"}
    raw |= {"compressor": "bfloat16", "out": str(tmp_path / "a")}
    assert start_run(lambda: raw, quiet=True) == 0


def test_a_method_without_messages_gets_a_warning():
    planned = plan(parse_config({"data": "synthetic", "ranks": 2, "algorithm": "local", "compressor": "top-k"}))
    assert planned.warnings == ("'local' sends nothing, so --compress has no effect.",)
    assert planned.node(0).channel.compressor is None


def test_without_a_compressor_the_identity_of_a_run_has_no_such_key():
    assert "compressor" not in select_result_settings(parse_config({}))
    assert select_result_settings(parse_config({"compressor": "top-k"}))["compressor"] == {"name": "top-k"}


def test_few_bits_cost_a_network_of_rare_exchanges_little():
    """A model that starts at random weights is far from the copies, which start at 0."""
    settings = {"data": "digits", "partition": "dirichlet:alpha=0.5", "task": "mlp:hidden=32,batch=16", "ranks": 6}
    settings |= {"algorithm": "local-gossip:steps=20", "rounds": 12}

    def error(more):
        planned = plan(parse_config(settings | more))
        nodes = [planned.node(rank) for rank in range(6)]
        return np.mean([n.task.evaluate(s.x)["test_error"] for n, s in zip(nodes, run_nodes(nodes, 12), strict=True)])

    whole = error({})
    assert whole < 0.1
    assert all(error({"compressor": name}) < whole + 0.05 for name in ("quantise:bits=4", "quantise:bits=2"))
