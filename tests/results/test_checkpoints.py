"""Checkpoints in real files: a run that is interrupted and resumed ends with the same bits as an uninterrupted one."""

from __future__ import annotations

from itertools import pairwise
from typing import Any, NamedTuple

import networkx as nx
import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ResultsError
from dmtl.core.loop import Stop
from dmtl.core.types import Attack, Mixed, Screen
from dmtl.formats.host_files import HostFiles
from dmtl.planner.plan import plan
from dmtl.results.storage.checkpoints import (
    Checkpointer,
    Saved,
    choose_resume_round,
    find_ranks_out_of_step,
    flatten_to_arrays,
    make_checkpoint,
    make_guaranteed_round,
    unflatten_from_arrays,
)
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.specs import make_from_spec
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.shortcuts import find_run_members

ROUNDS = 4
RANKS = 5
BASE = {"data": "synthetic:rows=20,features=4", "topology": "complete", "seed": 3, "rounds": ROUNDS, "force": True}
RING = {**BASE, "topology": "ring"}

KINDS: dict[str, dict[str, Any]] = {
    "one vector, mini-batches": {"task": "least-squares:batch=3", "dtype": "float32"},
    "several vectors": {"algorithm": "gradient-tracking"},
    "a message per edge": {"algorithm": "pdmm"},
    "arrays that grow": {"algorithm": "mgda:step_size=0.1"},
    "wrapped methods": {"algorithm": "diffusion:step_size=0.1", "task": "mlp:hidden=3", "private": "head", "stream": 2},
    "a screen with memory": {"screen": "gate-cap-anchor:warm_up=1", "held_out": 0.25},
    "an attack with memory": {"byzantine": [{"ranks": [2, 3], "attack": "stale:s=2"}]},
    "rushing attackers in a row": {**RING, "byzantine": [{"ranks": [1, 2, 3], "attack": "alie"}]},
    "late links": {**RING, "link": "age=2,drop=0.2", "splits": ["0-2|3-4@1-2"], "join": "4@2"},
    "links that change": {"time_varying": "activation:p=0.4"},
    "compression with feedback": {"compressor": "top-k", "byzantine": [{"ranks": [0, 1], "attack": "two-faced"}]},
}
"""every kind of state that a round leaves to the next"""


def bits(states) -> list[dict[str, tuple[str, bytes]]]:
    """The saved arrays of each rank, to compare bit for bit."""
    return [
        {key: (str(a.dtype), a.tobytes()) for key, a in flatten_to_arrays(make_checkpoint(state)).items()}
        for state in states
    ]


def interrupted(nodes_of_run, folder, rounds: int = ROUNDS) -> list:
    """Run with new nodes in every round, each of which loads its state from the files."""
    states = None
    for first in range(rounds):
        nodes = nodes_of_run()
        if first:
            saved = Saved(folder)
            states = [saved.load(node, first) for node in nodes]
        states = run_nodes(nodes, rounds, states=states, stop=Stop(first + 1))
        Checkpointer(HostFiles(folder, 1), lambda round: round).save(*states)
    return states


def nodes_of(raw, ranks: int = RANKS):
    planned = plan(parse_config(raw), ranks)
    return lambda: [planned.node(rank) for rank in range(ranks)]


@pytest.mark.parametrize("kind", KINDS)
def test_a_run_resumed_in_every_round_ends_with_the_same_bits(tmp_path, kind):
    nodes_of_run = nodes_of({**BASE, **KINDS[kind]})
    assert bits(interrupted(nodes_of_run, tmp_path)) == bits(run_nodes(nodes_of_run(), ROUNDS))


class Count(NamedTuple):
    total: np.ndarray
    times: int


class Momentum(Screen):
    """The mean of all averages so far."""

    def init(self, task, view):
        return Count(np.zeros(task.dim), 0)

    def __call__(self, rows, weights, memory, task, view):
        total = memory.total + weights @ rows
        return Mixed(total / (memory.times + 1), np.ones(len(rows) - 1), Count(total, memory.times + 1))


class Accumulating(Attack):
    """Adds the mean of all received numbers so far."""

    def init(self, task, view):
        return Count(np.zeros(1), 0)

    def __call__(self, outbox, inbox, memory, task, view):
        total = memory.total + np.nansum(inbox.messages[inbox.valid])
        return outbox + total / (memory.times + 1), Count(total, memory.times + 1)


def test_each_vector_has_a_memory_of_its_own_and_colluders_keep_their_last_messages(tmp_path):
    def nodes():
        attacks, method = (
            dict.fromkeys((2, 3, 4), Accumulating()),
            make_from_spec("algorithm", {"name": "gradient-tracking"}),
        )
        return network(GRAPHS["ring"], method, quadratics(8), Momentum(), attacks, stochastic=True)

    assert bits(interrupted(nodes, tmp_path)) == bits(run_nodes(nodes(), ROUNDS))


class State(NamedTuple):
    inner: Any
    count: int
    empty: tuple[()]
    absent: None


@given(st.integers(0, 5), st.integers(-(2**40), 2**40), st.floats(allow_nan=False))
def test_flattened_states_are_restored_with_types_and_bits(size, count, number):
    state = State((np.arange(size, dtype=np.float32), np.array([[number]])), count, (), None)
    arrays = flatten_to_arrays(state)
    assert list(arrays) == ["inner.0", "inner.1", "count"]
    back = unflatten_from_arrays(state, arrays)
    assert (back.count, back.empty, back.absent) == (count, (), None)
    assert back.inner[0].dtype == np.float32
    assert [part.tobytes() for part in back.inner] == [part.tobytes() for part in state.inner]
    longer = unflatten_from_arrays(
        (np.zeros((0, 2)),), {"0": np.ones((size, 2))}
    )  # an array that is empty before round 0
    assert longer[0].shape == (size, 2)


# from which round a run resumes


@given(st.lists(st.lists(st.integers(0, 9), unique=True), min_size=1, max_size=6), st.randoms())
def test_all_ranks_resume_from_the_latest_round_that_all_or_most_have_saved(rounds, random):
    start, behind = choose_resume_round(rounds), find_ranks_out_of_step(rounds)
    shared = set(rounds[0]).intersection(*rounds)
    count = [sum(round in saved for saved in rounds) for round in range(10)]
    assert start == max(shared or {round for round in range(10) if count[round] == max(count) > 0}, default=0)
    for rank, saved in enumerate(rounds):  # without a common round no rank gives up its newest state
        assert behind.get(rank, start) == (start if shared else max(saved, default=0))
    assert start not in behind.values()
    order = random.sample(range(len(rounds)), len(rounds))  # the numbers of the ranks have no influence
    moved = [random.sample(rounds[old], len(rounds[old])) for old in order]
    assert choose_resume_round(moved) == start
    assert find_ranks_out_of_step(moved) == {order.index(rank): round for rank, round in behind.items()}


def progress(raw, ranks: int, rng) -> list[list[int]]:
    """Let ranks continue in a random order, each as far as it has messages; return the rounds of all at each step.

    An honest rank ends a round when its active sources have sent in it. A rushing attacker sends after it has received
    from the honest ones, and uses the messages of other rushing attackers from the round before.
    """
    planned = plan(parse_config(raw), ranks)
    nodes = [planned.node(rank) for rank in range(ranks)]
    rushing = [node.rushing for node in nodes]
    ended, sent, history = [0] * ranks, [0] * ranks, [[0] * ranks]

    def received(rank: int, round: int, from_rushing: bool) -> bool:
        view = nodes[rank].view
        row = planned.changing.row(rank, round).receives if planned.changing else [True] * len(view.sources)
        for source, active in zip(view.sources, row, strict=True):
            if rushing[rank] and rushing[source]:
                if sent[source] < round:
                    return False
            elif active and rushing[source] == from_rushing and sent[source] <= round:
                return False
        return True

    speed = rng.random(ranks) ** 4  # some ranks are far quicker than others
    for _ in range(600):
        rank = int(rng.choice(ranks, p=speed / speed.sum()))
        round = ended[rank]
        if sent[rank] == round and (not rushing[rank] or received(rank, round, False)):
            sent[rank] += 1
        if sent[rank] > round and received(rank, round, False) and received(rank, round, True):
            ended[rank] += 1
            history.append(ended.copy())
    return history


NETWORKS = {
    "ring": (RING, 7),
    "star": ({**BASE, "topology": "star"}, 5),
    "directed": ({**BASE, "topology": "exponential:directed=true", "weights": "uniform"}, 9),
    "rushing attackers in a row": ({**RING, "byzantine": [{"ranks": [1, 2, 3], "attack": "alie"}]}, 8),
    "time-varying": ({**RING, "time_varying": "activation:p=0.3"}, 5),
    "no messages": ({**RING, "algorithm": "local"}, 4),
}


@pytest.mark.parametrize("name", NETWORKS)
@settings(max_examples=6, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(seed=st.integers(0, 2**32), every=st.sampled_from([1, 3]))
def test_ranks_in_different_rounds_keep_a_common_checkpoint_that_is_complete(tmp_path, name, every, seed):
    raw, ranks = NETWORKS[name]
    history = progress({**raw, "rounds": 1000}, ranks, np.random.default_rng(seed))
    planned = plan(parse_config(raw), ranks)
    guaranteed = [make_guaranteed_round(planned, planned.node(rank)) for rank in range(ranks)]
    kept = [{0} for _ in range(ranks)]
    for before, now in pairwise(history):
        for rank in range(ranks):
            if now[rank] > before[rank] and now[rank] % every == 0:
                reached = guaranteed[rank](now[rank])
                assert reached <= min(now)
                kept[rank] = kept[rank] - set(sorted(round for round in kept[rank] if round < reached)[:-1])
                kept[rank].add(now[rank])
        common = set.intersection(*kept)
        assert max(common) == min(now) - min(now) % every
        assert min(common) < min(now) or not min(now)  # one that no rank is still writing


def test_the_guaranteed_round_lags_by_the_eccentricity_of_a_rank():
    planned = plan(parse_config({**BASE, "topology": "path"}), 5)
    eccentricity = nx.eccentricity(planned.topology.graph)
    assert [make_guaranteed_round(planned, planned.node(rank))(100) for rank in range(5)] == [
        100 - eccentricity[r] for r in range(5)
    ]
    apart = plan(parse_config({**BASE, "transport": "async"}), 5)
    assert make_guaranteed_round(apart, apart.node(0))(100) == 100


# files that are missing, incomplete or of another run


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """A folder with the checkpoints of rounds 3 and 4, the nodes, and the states in both rounds."""
    folder = tmp_path_factory.mktemp("saved")
    nodes_of_run = nodes_of({**BASE, "byzantine": [{"ranks": [1, 2], "attack": "alie"}]})
    states = interrupted(nodes_of_run, folder)
    nodes = nodes_of_run()
    for name, member in find_run_members(folder).items():  # Unpack the files of each rank.
        (folder / name).write_bytes(member.read())
    for path in folder.glob("*.tar"):
        path.unlink()
    return folder, nodes, {4: bits([states[1]]), 3: bits([Saved(folder).load(nodes[1], 3)])}


@pytest.fixture
def copied(saved, tmp_path):
    for path in saved[0].iterdir():
        (tmp_path / path.name).write_bytes(path.read_bytes())
    return tmp_path


def test_the_last_state_of_a_dead_rank_is_kept(tmp_path):
    nodes = nodes_of(BASE)()
    files = HostFiles(tmp_path, 1)
    for round in range(1, 6):
        states = run_nodes(nodes, round)
        Checkpointer(files, lambda round: round).save(*states[: 2 if round > 2 else RANKS])  # the others are dead
    saved = Saved(tmp_path)
    assert [saved.list_rounds(rank) for rank in range(RANKS)] == [[5, 4, 2]] * 2 + [[2]] * (RANKS - 2)


def test_a_damaged_name_that_is_that_of_another_array_is_noticed(copied):
    path = copied / "rank-0001.ckpt-000004.npz"
    before, _, listed = path.read_bytes().rpartition(b"received.0.npy")
    path.write_bytes(before + b"received.1.npy" + listed)
    assert Saved(copied).list_rounds(1) == [3]


@settings(max_examples=40)
@given(where=st.floats(0, 1, exclude_max=True), flip=st.integers(0, 255))
def test_a_damaged_checkpoint_is_ignored_or_harmless(saved, where, flip):
    """``flip`` 0 truncates the file at that place, another number changes one byte."""
    folder, nodes, expected = saved
    path = folder / "rank-0001.ckpt-000004.npz"
    content = path.read_bytes()
    at = int(where * len(content))
    path.write_bytes(content[:at] + (bytes([content[at] ^ flip]) + content[at + 1 :] if flip else b""))
    try:
        rounds = Saved(folder).list_rounds(1)
        assert rounds in ([4, 3], [3])
        assert bits([Saved(folder).load(nodes[1], rounds[0])]) == expected[rounds[0]]
    finally:
        path.write_bytes(content)


def test_a_damaged_checkpoint_is_replaced_by_the_next_save_or_the_final_state(saved, copied):
    _, nodes, expected = saved
    path = copied / "rank-0001.ckpt-000004.npz"
    state = Saved(copied).load(nodes[1], 4)
    (copied / "rank-0001.npz").write_bytes(path.read_bytes())
    path.write_bytes(b"PK")
    assert bits([Saved(copied).load(nodes[1], 4)]) == expected[4]
    (copied / "rank-0001.npz").unlink()
    assert Saved(copied).list_rounds(1) == [3]
    Checkpointer(HostFiles(copied, 1), lambda round: round).save(state)
    assert Saved(copied).list_rounds(1) == [4, 3]


@pytest.mark.parametrize("content", ["array", "object"])
def test_other_files_are_no_checkpoints(copied, content):
    with (copied / "rank-0000.ckpt-000004.npz").open("wb") as file:
        if content == "array":
            np.save(file, np.ones(3))
        else:
            np.savez(file, round=np.array([{"round": 4}], dtype=object))
    assert Saved(copied).list_rounds(0) == [3]


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({"algorithm": "gradient-tracking"}, r"rank-0000\.ckpt-000004\.npz.*'model\."),
        ({"topology": "ring"}, "'trust'"),
        ({"dtype": "float32"}, "float32"),
    ],
)
def test_the_state_of_another_method_size_or_precision_is_rejected(saved, settings, name):
    with pytest.raises(ResultsError, match=name):
        Saved(saved[0]).load(nodes_of({**BASE, **settings})()[0], 4)


def test_a_rank_without_checkpoints_resumes_from_its_start_unless_neighbours_have_copies_of_its_vectors(tmp_path):
    (node, *_) = nodes_of(BASE)()
    state = Saved(tmp_path).load(node, 4)
    assert state.view.round == 4
    assert state.x.tobytes() == node.start().x.tobytes()
    (compressed, *_) = nodes_of({**BASE, "compressor": "top-k"})()
    with pytest.raises(ResultsError, match="rank 0 has not saved round 4"):
        Saved(tmp_path).load(compressed, 4)
