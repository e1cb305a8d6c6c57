"""Processes spread records and share the fits of folds, with the bits of one process and whatever a neighbour says."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.mixed_model.flooding import ProcessFlooding
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.algorithms.auto.mixed_model.shared_folds import SharedFolds
from dmtl.core._inference import Flag
from dmtl.core._joint import Member
from dmtl.runtime.simulated import run_nodes

FOLDS = 3


class Job:
    """A run with a thread for each process."""

    def __init__(self, graph, sizes, classes=0, folds=0, has_whole_table=True, **settings):
        self.process = np.repeat(np.arange(len(sizes)), sizes)
        method = f"mixed-model:flooding=processes,validation_folds={folds}"
        data = f"synthetic:rows=30,features=2,classes={classes}"
        config = dmtl.load({"algorithm": method, "data": data, "topology": graph, **settings})
        plan = dmtl.plan(config, len(graph))
        self.rounds = plan.config.rounds
        self.expected = [state.model for state in run_nodes(plan.nodes(range(len(graph))), self.rounds)]
        ranks = [np.flatnonzero(self.process == number).tolist() for number in range(len(sizes))]
        self.nodes = [dmtl.plan(config, len(graph)).nodes(own) for own in ranks]
        self.sessions = [nodes[0].algorithm.session for nodes in self.nodes]
        for session in self.sessions:
            session.shares_folds = has_whole_table
        self.codec = self.sessions[0].codec
        self.graph = nx.Graph(pair for pair in self.process[np.array(graph.edges)].tolist() if pair[0] != pair[1])
        self.received = Counter()

    def holds_records(self, message):
        return bool(message) and len(message) % self.codec.compact_bytes == 0

    def run(self, alter=lambda sender, receiver, message: message):
        """Return the state of each rank, and count the bytes of records that each process has received."""
        barrier = Barrier(len(self.graph), timeout=60)
        mail = {}

        def play(number):
            nodes = self.nodes[number]
            flooding = ProcessFlooding([Member(node.algorithm, node.task, node.view) for node in nodes], self.process)
            neighbours = sorted(self.graph[number])

            def swap(messages):
                for neighbour, message in zip(neighbours, messages, strict=True):
                    assert len(message) <= flooding.message_bytes
                    mail[number, neighbour] = alter(number, neighbour, message)
                barrier.wait()
                received = [mail[neighbour, number] for neighbour in neighbours]
                barrier.wait()
                self.received[number] += sum(map(len, filter(self.holds_records, received)))
                return received

            states = [node.start().model for node in nodes]
            for round in range(self.rounds):
                states = flooding.run_round(states, round, swap)
            return states

        with ThreadPoolExecutor(len(self.graph)) as pool:
            return [state for states in pool.map(play, sorted(self.graph)) for state in states]

    def check_bits(self, states):
        for state, expected in zip(states, self.expected, strict=True):
            assert np.array_equal(state.x, expected.x)
            assert np.array_equal(state.fold_models, expected.fold_models)


@pytest.mark.parametrize("sizes", [(9, 15), (4, 4, 4, 4, 4, 4), (1, 12, 1, 1, 9)])
@pytest.mark.parametrize("make_graph", [nx.path_graph, nx.cycle_graph, nx.complete_graph])
def test_each_process_receives_each_record_once(sizes, make_graph):
    job = Job(make_graph(24), sizes)
    job.check_bits(job.run())
    assert job.received == {number: (24 - size) * job.codec.compact_bytes for number, size in enumerate(sizes)}


@pytest.mark.parametrize("graph", [nx.complete_graph(16), nx.random_regular_graph(6, 16, seed=0)])
def test_a_process_with_one_task_sends_little_more_than_all_summaries_once(graph):
    job = Job(graph, [1] * 16, data="synthetic:rows=8,features=20")
    sizes = []
    job.check_bits(job.run(lambda sender, receiver, message: sizes.append(len(message)) or message))
    assert sum(sizes) / 16 < 1.2 * 16 * 8 * (21 * 24 // 2 + 2)


@pytest.mark.parametrize("fault", ["rubbish", "silence", "empty offers"])
@pytest.mark.parametrize("graph", [nx.cycle_graph(20), nx.circulant_graph(20, [1, 4])])
def test_a_faulty_process_loses_its_own_tasks_and_the_others_reach_each_other_around_it(fault, graph):
    job = Job(graph, [2] * 10)
    rng = np.random.default_rng(0)
    faults = {
        "rubbish": lambda message: rng.bytes(len(message) + rng.integers(50)),
        "silence": lambda message: b"",
        "empty offers": lambda message: b"" if job.holds_records(message) else message,
    }
    states = job.run(lambda sender, _, message: faults[fault](message) if sender == 2 else message)
    for rank in np.flatnonzero(job.process != 2):
        assert np.array_equal(states[rank].inference.rows > 0, job.process != 2)


@pytest.mark.parametrize("honest_relay", [2, 3, 4])
def test_one_honest_relay_is_enough_among_those_that_offer_records_and_drop_them(honest_relay):
    job = Job(nx.complete_bipartite_graph(2, 3), [1] * 5)

    def drop(sender, _, message):
        if sender in (0, 1, honest_relay) or not job.holds_records(message):
            return message
        records = np.frombuffer(message, np.uint8).reshape(-1, job.codec.compact_bytes)
        return records[records[:, 0] == sender + 1].tobytes()

    job.check_bits(job.run(drop))


def test_a_process_that_signs_two_summaries_is_exposed_to_all():
    job = Job(nx.cycle_graph(6), [1] * 6, classes=2)
    session = job.sessions[0]
    other_version = job.codec.pack_compactly(session.issue_record(0, session.first_summaries[0], 2))

    def equivocate(sender, receiver, message):
        is_last_summary = message[:12] == other_version[:12]
        return other_version if (sender, receiver) == (0, 1) and is_last_summary else message

    assert all(state.inference.flags[0] == Flag.EQUIVOCATING for state in job.run(equivocate)[1:])


@pytest.mark.parametrize(
    ("sizes", "settings", "fitted_folds"),
    [
        ((7, 9), {}, [2, 1]),
        ((4, 4, 4, 4), {}, [2, 1, 1, 2]),
        ((5, 5, 6), {"dtype": "float32"}, [1, 1, 1]),
        ((5, 5, 6), {"byzantine": dict.fromkeys(range(0, 16, 3), "forge:relay=honest")}, [1, 1, 1]),
        ((7, 9), {"has_whole_table": False}, [FOLDS, FOLDS]),
    ],
)
@pytest.mark.slow
def test_only_processes_that_have_the_whole_table_divide_the_folds(sizes, settings, fitted_folds, monkeypatch):
    job = Job(nx.cycle_graph(16), sizes, folds=FOLDS, **settings)
    fits = []
    conclude = Session.fit_subset
    monkeypatch.setattr(
        Session, "fit_subset", lambda session, *given: fits.append(session) or conclude(session, *given)
    )
    job.check_bits(job.run())
    assert [fits.count(session) - 1 for session in job.sessions] == fitted_folds


@pytest.mark.parametrize(
    "spoil",
    [lambda data: b"", lambda data: data[:-8], lambda data: b"\xff" * len(data), lambda data: data + data],
    ids=["missing", "short", "not finite", "long"],
)
def test_a_process_fits_a_fold_itself_if_the_priors_of_its_neighbour_are_unusable(spoil, monkeypatch):
    job = Job(nx.cycle_graph(12), (6, 6), folds=FOLDS)
    write = SharedFolds._encode_priors
    monkeypatch.setattr(SharedFolds, "_encode_priors", lambda *given: spoil(write(*given)))
    job.check_bits(job.run())


def test_processes_that_hold_different_records_share_no_fit():
    def run(has_whole_table):
        job = Job(nx.cycle_graph(12), (6, 6), folds=FOLDS, has_whole_table=has_whole_table)
        size = job.codec.compact_bytes
        states = job.run(lambda sender, _, message: message[size:] if sender and len(message) == 6 * size else message)
        assert not states[0].inference.rows.all()
        return [state.fold_models for state in states]

    assert np.array_equal(run(True), run(False))
