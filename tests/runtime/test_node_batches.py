"""Node batches together with single nodes, and the ways in which they fall back."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from unittest.mock import patch

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.core._batched.values import Batched, BatchError
from dmtl.core.errors import ConfigError, DivergedError
from dmtl.planner.plan import plan
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.runtime import _node_batches as node_batches
from dmtl.runtime import _similar_nodes as similar_nodes
from dmtl.runtime import simulated
from dmtl.screens import Median
from dmtl.settings.config import parse_config, to_toml
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.commands import dmtl as command
from tests.support.networks import network, quadratics
from tests.support.node_batches import bits, compare, lattice, linear_tasks
from tests.support.runs import check_equal

TASKS = linear_tasks(30)


def single_nodes():
    return patch.object(simulated, "form_batches", lambda nodes: [])


@pytest.mark.parametrize("attack", ["sign-flip", "nan", "silent", "alie", "two-faced"])
@pytest.mark.parametrize(("method", "screen"), [(Diffusion(0.1), None), (Diffusion(0.1), Median()), (PDMM(), None)])
def test_a_batch_goes_on_with_byzantine_ranks(attack, method, screen):
    byzantine = dict.fromkeys((3, 4, 17), make_from_spec("attack", parse_spec(attack, "attack")))
    (batch,) = compare(network(lattice(30), method, TASKS, screen, byzantine), 5)
    assert (len(batch.nodes), batch.rounds) == (27, 5), batch.failure


@dataclass(frozen=True)
class ByDegree(Diffusion):
    """A method that needs the number of neighbours as a plain integer."""

    stackable = True

    def step(self, state, inbox, mix, task, view):
        return self.adapt(mix() / len(view.sources), state, task, view, 1)


@pytest.mark.parametrize(
    ("method", "sizes"), [(Laplacian(step_size=0.1), [30]), (PDMM(), [30]), (ByDegree(0.1), [10, 19])]
)
def test_batches_of_other_degrees_and_single_nodes_hear_each_other(method, sizes):
    graph = nx.cycle_graph(30)
    graph.add_edges_from([(rank, rank + 10) for rank in range(0, 10, 2)] + [(0, 25)])
    batches = compare(network(graph, method, TASKS), 8)
    assert sorted(len(batch.nodes) for batch in batches) == sizes
    assert all(batch.rounds >= 5 and not batch.failure for batch in batches)


def test_a_long_batch_is_cut(monkeypatch):
    monkeypatch.setattr(similar_nodes, "_MAX_BATCH_BYTES", 1)
    monkeypatch.setattr(similar_nodes, "_MIN_CUT_LENGTH", 10)
    assert [batch.rounds for batch in compare(network(lattice(30), Diffusion(0.1), TASKS), 3)] == [3, 3, 3]


@pytest.mark.parametrize("method", ["laplacian:strength=1", "diffusion", "trace-norm"])
def test_a_whole_run_with_edge_weights_and_its_own_end_is_that_of_single_nodes(method):
    graph = lattice(10)
    nx.set_edge_attributes(graph, {edge: 1.0 + at % 2 for at, edge in enumerate(graph.edges)}, "weight")
    batched = dmtl.simulate(graph, TASKS[:10], method, stop="settled=1%")
    with single_nodes():
        expected = dmtl.simulate(graph, TASKS[:10], method, stop="settled=1%")
    assert batched.models.tobytes() == expected.models.tobytes()
    np.testing.assert_equal(dict(batched.history), dict(expected.history))


def test_the_first_rank_that_diverges_is_named():
    nodes = network(lattice(12), Diffusion(1e100), linear_tasks(12, rows=lambda rank: 20 - rank))
    with pytest.raises(DivergedError) as batched:
        simulated.run_nodes(nodes, 9)
    with single_nodes(), pytest.raises(DivergedError) as alone:
        simulated.run_nodes(nodes, 9)
    assert str(batched.value) == str(alone.value)


@dataclass(frozen=True)
class Own(Diffusion):
    """A method of a user, which may have side effects."""


@dataclass(frozen=True)
class Wrong(Diffusion):
    """A method that computes something else on a batch."""

    stackable = True

    def step(self, state, inbox, mix, task, view):
        return self.adapt(mix() * (1 + 1e-15 * (type(state.psi) is Batched)), state, task, view, 1)


def test_components_of_a_user_are_batched_only_if_they_say_so():
    assert not node_batches.form_batches(network(lattice(10), Own(0.1), TASKS[:10]))
    assert not node_batches.form_batches(network(lattice(10), Diffusion(0.1), quadratics(10)))


def test_a_batch_with_other_bits_is_given_up_before_they_count():
    nodes = network(lattice(10), Wrong(0.1), TASKS[:10])
    states = [node.start() for node in nodes]
    local = simulated.LocalRound(dict(enumerate(nodes)), dict(enumerate(states)))
    for _ in range(6):
        states = local.run_round(states)
    with single_nodes():
        expected = simulated.run_nodes(nodes, 6)
    assert "other bits" in str(local.batches[0].failure)
    assert [state.x.tobytes() for state in states] == [state.x.tobytes() for state in expected]


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "pdmm"},
        {"algorithm": "diffusion", "screen": "median", "byzantine": [{"ranks": [0, 1, 11], "attack": "alie"}]},
    ],
    ids=["a message for each neighbour", "rushing attackers"],
)
def test_batches_in_several_processes_write_the_files_of_single_nodes(settings, tmp_path):
    def events(folder):
        logged = [event for log in read_rank_logs(folder).values() for event in read_events(log)[0]]
        return [{**event, "seconds": 0, "time": 0} for event in logged if event["event"] == "round"]

    given = {"data": "synthetic:rows=12,features=3", "ranks": 22, "topology": "ring", "rounds": 6, **settings}
    (tmp_path / "run.toml").write_text(to_toml(parse_config(given)))
    run = ("run", "-q", "--config", str(tmp_path / "run.toml"), "--out")
    with patch("dmtl.runtime.local.forked.choose_process_count", lambda _: 2):
        assert command(*run, str(tmp_path / "batches")).code == 0
    with single_nodes():
        assert command(*run, str(tmp_path / "single")).code == 0
    check_equal(tmp_path / "batches", tmp_path / "single", 22)
    assert events(tmp_path / "batches") == events(tmp_path / "single")


@pytest.mark.parametrize(
    ("settings", "batched"),
    [
        ({"algorithm": "laplacian:strength=1"}, 1.0),
        ({"algorithm": "joint-sparse", "data": "synthetic:features=4,rows=16,classes=2"}, 0.8),  # Newton steps branch
        ({"algorithm": "diffusion", "tune": "l2=1:0.1"}, 0.5),
        ({"algorithm": "laplacian:solver=gradient", "tune": "strength=1:0.1", "agreement": "trusting"}, 0.5),
        ({"algorithm": "local", "tune": "l2"}, 0.0),
    ],
    ids=str,
)
def test_settings_are_tried_in_batches_with_the_bits_of_single_nodes(settings, batched):
    planned = plan(parse_config({"data": "synthetic:features=4,rows=16", "ranks": 9, "tune": "auto", **settings}))
    (batch,) = compare([planned.node(rank) for rank in range(9)], 250)
    assert batch.rounds >= max(250 * batched, 1), batch.failure


def test_the_switch_turns_all_batching_off_and_changes_no_bit(monkeypatch):
    def train():
        planned = plan(
            parse_config(
                {"data": "synthetic:features=4,rows=16", "ranks": 70, "algorithm": "laplacian:strength=1", "rounds": 4}
            )
        )
        nodes = planned.nodes(range(70))
        return [state.x.tobytes() for state in simulated.run_nodes(nodes, 4, states=node_batches.start_nodes(nodes))]

    created = []
    initialise = Batched.__init__
    monkeypatch.setattr(Batched, "__init__", lambda self, *rest: created.append(1) or initialise(self, *rest))
    monkeypatch.setenv("DMTL_BATCHING", "off")
    unbatched = train()
    assert not created
    monkeypatch.setenv("DMTL_BATCHING", "on")
    assert train() == unbatched
    assert created
    monkeypatch.setenv("DMTL_BATCHING", "of")
    with pytest.raises(ConfigError, match=r"DMTL_BATCHING 'of'\. Did you mean 'off'"):
        train()


@dataclass(frozen=True)
class Failing(Diffusion):
    """A method with a bug that shows on batches only, or everywhere."""

    everywhere: bool = False
    stackable = True

    def step(self, state, inbox, mix, task, view):
        if self.everywhere or type(view.rank) is Batched:
            raise KeyError("a bug")
        return super().step(state, inbox, mix, task, view)


@pytest.mark.parametrize(("mode", "level"), [("on", logging.INFO), ("verbose", logging.WARNING)])
def test_an_exception_on_a_batch_is_logged_once_with_its_traceback(mode, level, caplog, monkeypatch):
    monkeypatch.setenv("DMTL_BATCHING", mode)
    with caplog.at_level(logging.INFO, "dmtl.batching"):
        (batch,) = compare(network(lattice(10), Failing(0.1), TASKS[:10]), 8)
    (record,) = caplog.records
    assert (record.levelno, record.message) == (level, "dmtl: not batching a round of 10 nodes: KeyError('a bug')")
    assert 'raise KeyError("a bug")' in caplog.text
    assert repr(batch) == "<NodeBatch of 10 nodes, 0 rounds together, last failure KeyError('a bug')>"


def test_an_exception_that_single_nodes_raise_too_reaches_the_caller():
    with pytest.raises(KeyError, match="a bug"):
        simulated.run_nodes(network(lattice(10), Failing(0.1, everywhere=True), TASKS[:10]), 2)


def test_the_log_says_why_nodes_are_in_no_batch_and_why_tasks_compute_alone(caplog):
    tasks = linear_tasks(62, rows=lambda rank: 3 if rank == 5 else 9)
    with caplog.at_level(logging.INFO, "dmtl.batching"):
        simulated.run_nodes(
            network(lattice(62), Diffusion(0.1), tasks, None, {3: make_from_spec("attack", {"name": "sign-flip"})}), 2
        )
    assert "the rounds of 1 of 62 nodes: fewer than 8 nodes have the same method, task and attack" in caplog.text
    assert ".grad of 1 of 61 tasks: the nodes take different branches" in caplog.text


def test_batched_values_have_a_repr_but_never_become_part_of_a_string():
    values = Batched(np.array([1.0, 2.0]))
    assert repr(values) == "Batched(array([1., 2.]))"
    with pytest.raises(BatchError):
        f"{values:.1f}"
    (batch,) = node_batches.form_batches(network(lattice(10), Diffusion(0.1), TASKS[:10]))
    assert repr(batch.node.task) == f"<BatchedTask of 10 {type(TASKS[0]).__name__}>"


def test_the_start_is_evaluated_in_batches_which_the_rounds_take_over():
    nodes = network(lattice(70), Diffusion(0.1), linear_tasks(70))
    states, alone = node_batches.start_nodes(nodes), [node.start() for node in nodes]
    assert [*map(bits, states)] == [*map(bits, alone)]
    losses = node_batches.map_nodes(lambda node, state: node.task.loss(state.model.psi), nodes, states)
    assert losses == [node.task.loss(state.model.psi) for node, state in zip(nodes, alone, strict=True)]
    rounds = simulated.LocalRound(dict(enumerate(nodes)), dict(enumerate(states)))
    assert [*map(bits, rounds.run_round(states))] == [*map(bits, simulated.run_nodes(nodes, 1, states=alone))]
    assert rounds.batches[0].node is states.batched[0].batch.node
