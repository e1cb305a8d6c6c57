"""Directions that the votes have rejected: they rest, stay off the wire, and can return."""

import json

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes import votes
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.core.mailbox import make_inbox
from dmtl.results.storage.checkpoints import Saved
from dmtl.results.storage.files import read_arrays
from tests.support.commands import dmtl as command
from tests.support.mixed import build, draw_rows, run

DIRECTION_VAR = Hyperparameters._fields.index("log_direction_var")


@pytest.fixture(scope="module")
def unstructured_file(tmp_path_factory):
    """Tasks of five classes that differ alike in all directions, whose votes reject the directions before round 20."""
    rng = np.random.default_rng(0)
    task = np.repeat(np.arange(8), 100)
    y = rng.integers(5, size=len(task))
    means = 0.35 * (rng.normal(size=(5, 20)) + 0.3 * rng.normal(size=(8, 5, 20)))
    path = tmp_path_factory.mktemp("rows") / "tasks.npz"
    np.savez(path, X=means[task, y] + rng.normal(size=(len(y), 20)), y=y, task=task)
    return path


def start_nodes():
    """Return the four nodes of a regression with common directions, and their states after round 7."""
    config = {"data": "synthetic:shape=low-rank", "algorithm": "empirical-bayes", "topology": "complete"}
    nodes = dmtl.plan(dmtl.load(config), ranks=4).nodes(range(4))
    states = [node.start() for node in nodes]
    for _ in range(7):
        messages = list_messages(nodes, states)
        states = [step(node, state, messages) for node, state in zip(nodes, states, strict=True)]
    return nodes, states


def list_messages(nodes, states):
    return np.array([node.algorithm.send(state.model, state.view) for node, state in zip(nodes, states, strict=True)])


def step(node, state, messages):
    block = messages[[node.view.rank, *node.view.sources]]
    return node.step(state, make_inbox(block, np.zeros(len(block) - 1, np.int64)))


def view_directions(messages):
    return messages[..., :20, :].reshape(*messages.shape[:-2], 4, 5, -1)[..., 1:, :]


def set_direction_var(state, value):
    relation = state.model.relation.copy()
    relation[DIRECTION_VAR] = value
    return state._replace(model=state.model._replace(relation=relation))


def test_rejected_directions_rest_and_return_with_the_votes():
    nodes, states = start_nodes()
    directions = states[0].model.common[:, 1:]
    states[0] = set_direction_var(states[0], -2.5)
    is_sent = []
    has_moved = []
    for _ in range(5):  # The votes of round 10 restore the variance.
        messages = list_messages(nodes, states)
        states = [step(node, state, messages) for node, state in zip(nodes, states, strict=True)]
        is_sent.append(view_directions(list_messages(nodes, states)[0]).any())
        has_moved.append((states[0].model.common[:, 1:] != directions).any())
    assert is_sent == [False, False, False, True, True]
    assert has_moved == [False, False, False, False, True]


def test_omitting_directions_does_what_returning_those_of_the_receiver_does():
    nodes, states = start_nodes()
    omitting, echoing = list_messages(nodes, states), list_messages(nodes, states)
    view_directions(omitting)[1] = 0
    view_directions(echoing)[1] = view_directions(echoing)[0]
    first, second = (step(nodes[0], states[0], messages).model for messages in (omitting, echoing))
    np.testing.assert_array_equal(first.common, second.common)
    np.testing.assert_array_equal(first.trust, second.trust)
    assert (first.common[:, 1:] != states[0].model.common[:, 1:]).any()


def test_a_minority_cannot_turn_the_directions_that_the_others_omit():
    nodes, states = start_nodes()
    messages = list_messages(nodes, states)
    view_directions(messages)[1:3] = 0
    view_directions(messages)[3] *= 1.01
    model = step(nodes[0], states[0], messages).model
    np.testing.assert_array_equal(model.common[:, 1:], states[0].model.common[:, 1:])
    np.testing.assert_array_equal(model.ahead[:, 1:], model.common[:, 1:])


def test_tasks_with_common_directions_keep_them():
    result = run(build(draw_rows(4, rows=30)), "complete", "empirical-bayes")
    assert not any(votes.rejects_directions(state.model.relation) for state in result.states)
    assert [state.channel.omitted_bytes for state in result.states] == [3 * 104] * 4  # Round 0 has no directions.


def test_resting_saves_a_third_of_the_bytes_at_an_equal_error(unstructured_file, monkeypatch, tmp_path):
    def report(name):
        assert command(*list_options(unstructured_file, 8, "--out", str(tmp_path / name))).code == 0
        return json.loads(command("report", "--json", str(tmp_path / name)).stdout)["runs"][0]

    resting = report("resting")
    monkeypatch.setattr(votes, "_REJECTED_LOG_DIRECTION_VAR", -np.inf)
    moving = report("moving")
    assert resting["bytes_per_rank"] < 2 / 3 * moving["bytes_per_rank"]
    assert resting["error"] < 1.02 * moving["error"]


def read_states(folder, ranks):
    saved = Saved(folder, "")
    return [read_arrays(max(saved.locate_states(rank).items())[1]) for rank in range(ranks)]


def assert_equal_states(first_folder, second_folder, ranks):
    for first, second in zip(read_states(first_folder, ranks), read_states(second_folder, ranks), strict=True):
        for path in (path for path in first if path.startswith(("model.", "channel."))):
            assert first[path].tobytes() == second[path].tobytes(), path


def list_options(path, ranks, *options):
    data = "--data", str(path), "--tasks", f"0-{ranks - 1}", "--loss", "softmax", "--topology", "complete"
    return "run", "-q", *data, "--algorithm", "empirical-bayes", "--no-twin", "--no-baseline", *options


@pytest.mark.mpi
@pytest.mark.parametrize(("ranks", "processes"), [(4, 4), (8, 2)], ids=["single ranks", "groups"])
def test_short_messages_give_equal_bits_on_mpi_and_in_a_resumed_run(
    ranks, processes, unstructured_file, shared_job, tmp_path
):
    hostile = ("--byzantine", "1,", "--attack", "alie") if ranks == processes else ()
    options = list_options(unstructured_file, ranks, "--link", "drop=0.1", *hostile)
    shared_job(processes, *options, "--rounds", "33", "--trace", "--out", str(tmp_path / "mpi"))
    assert command(*options, "--rounds", "28", "--out", str(tmp_path / "local")).code == 0
    assert command("run", "-q", "--resume", str(tmp_path / "local"), "--rounds", "33").code == 0
    assert_equal_states(tmp_path / "mpi", tmp_path / "local", ranks)
    sizes = [event["bytes"] for event in read_events(tmp_path / "mpi", "trace") if event.get("source") == 0]
    assert sizes[-1] < max(sizes) / 2
    if ranks == processes:
        report = json.loads(command("report", "--json", str(tmp_path / "local")).stdout)["runs"][0]
        assert read_states(tmp_path / "mpi", 1)[0]["channel.omitted_bytes"] == len(sizes) * max(sizes) - sum(sizes)
        assert report["bytes_per_rank"] < 0.9 * len(sizes) * max(sizes)


def read_events(folder, kind):
    return [
        json.loads(line) for path in sorted(folder.rglob(f"*{kind}.jsonl")) for line in path.read_text().splitlines()
    ]


def exchange_frames():
    from mpi4py import MPI

    from dmtl.mpi.remote import Incoming, Outgoing

    comm = MPI.COMM_SELF.Dup()
    sender = Outgoing(comm, 0, (1, 6), np.uint32, optional_words=4)
    receiver = Incoming(comm, 0, (1, 6), np.uint32, optional_words=4)
    row = np.zeros((1, 6), np.uint32)
    received = []
    for length in (6, 2, 6):
        sender.send(np.full((1, length), length, np.uint32))
        assert receiver.read(row)
        received.append(row[0].tolist())
    return received


@pytest.mark.mpi
def test_asynchronous_edges_carry_both_lengths(shared_job):
    assert shared_job(2, exchange_frames)[0] == [[6] * 6, [2, 2, 0, 0, 0, 0], [6] * 6]


def test_a_mailbox_takes_the_two_lengths_and_no_other():
    node = start_nodes()[0][0]
    mailbox = node.mailbox()
    short_length = mailbox.short_message.size
    for length in (0, short_length - 1, short_length, short_length + 1, mailbox.sent.size - 1, mailbox.sent.size):
        mailbox.received.fill(7)  # This is what an earlier message has left.
        mailbox.clear()
        mailbox.received[:2, 0, :length] = 1
        mailbox.forget(1)
        inbox = mailbox.open()
        has_arrived = length in (short_length, mailbox.sent.size)
        assert inbox.age.tolist() == [0 if has_arrived else -1, -1, -1]
        assert not has_arrived or inbox.messages[0].sum() == length
