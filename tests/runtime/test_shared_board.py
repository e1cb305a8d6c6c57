"""Long messages take memory for each rank and not for each link, and give the bits of the ordinary board."""

import pickle
import tracemalloc
from dataclasses import dataclass, field
from types import SimpleNamespace

import numpy as np
import pytest

import dmtl
from dmtl.cli._costs import LIBRARY_BYTES, describe_simulation_memory, measure_all_ranks
from dmtl.core import mailbox
from dmtl.runtime import simulated
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from tests.runtime.test_twin import read_influences
from tests.support.commands import dmtl as run_command
from tests.support.node_batches import bits
from tests.support.runs import check_equal

NETWORK = {
    "data": "synthetic:rows=20,features=40",
    "task": "mlp:hidden=100",
    "algorithm": "diffusion:step_size=0.01",
    "screen": "step-clipping",
    "topology": "complete",
    "dtype": "float64",
    "rounds": 3,
    "force": True,
}
MODEL_BYTES = 8 * 4201


def make_plan(ranks, attack=None, **settings):
    byzantine = [{"count": ranks // 4, "attack": attack}] if attack else []
    return dmtl.plan(parse_config({**NETWORK, "ranks": ranks, "byzantine": byzantine, **settings}))


def run_rounds(plan, **changes):
    nodes = plan.nodes(range(plan.topology.size))
    for node in nodes:
        for name, value in changes.items():
            setattr(node, name, value)
    return simulated.run_nodes(nodes, plan.config.rounds)


def measure_peak(function):
    tracemalloc.start()
    try:
        function()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "settings",
    [
        {"attack": "stale:s=1"},
        {"attack": "alie", "link": "drop=0.2"},
        {"attack": "gaussian", "link": "age=2", "dtype": "float32"},
        {"attack": "rewind", "compressor": "top-k"},
        {"attack": "silent", "time_varying": "matching"},
        {"attack": "mimic", "algorithm": "fedavg-gossip:steps=2,step_size=0.01", "join": "1@2"},
    ],
    ids=lambda settings: settings["attack"],
)
def test_states_and_inboxes_have_the_bits_of_the_ordinary_board(settings, monkeypatch):
    results = []
    for min_bytes in (0, 2**60):
        for module in (simulated, mailbox):
            monkeypatch.setattr(module, "MIN_DEFERRED_BYTES", min_bytes)
        states = run_rounds(make_plan(8, **settings))
        assert isinstance(states[0].inbox, mailbox.DeferredInbox) == (not min_bytes)
        results.append([bits(state) for state in states])
    assert results[0] == results[1]


@pytest.mark.parametrize("settings", [{"attack": "sign-flip"}, {"attack": "ipm", "link": "drop=0.1"}], ids=str)
def test_memory_follows_the_ranks(settings):
    plan = make_plan(48, **settings, screen="average", rounds=2)
    # A rushing attacker starts with an array of zeros for its links, which is counted although nothing touches it.
    untouched_models = 12 * 47 * (settings["attack"] == "ipm")
    assert measure_peak(lambda: run_rounds(plan)) < (14 * 48 + untouched_models) * MODEL_BYTES


def test_check_predicts_the_memory_of_a_run_and_its_twin():
    plan = make_plan(20, "sign-flip")
    (line,) = describe_simulation_memory(plan, measure_all_ranks(plan))
    peak = measure_peak(Runner(plan, measures_attack=True).run)
    assert 1 / 1.5 < (line.value - LIBRARY_BYTES) / peak < 1.5


@dataclass(frozen=True)
class Hoarding(dmtl.algorithms.Diffusion):
    """Keeps a view of every inbox, beside a copy."""

    kept: list = field(default_factory=list)

    def step(self, state, inbox, mix, task, view):
        self.kept.append((inbox.rows[0][1, :5], inbox.rows[0][1, :5].copy()))
        return super().step(state, inbox, mix, task, view)


def test_a_kept_view_never_shows_the_messages_of_another_rank():
    method = Hoarding(step_size=0.01)
    states = run_rounds(make_plan(6), algorithm=method)
    assert len({copy.tobytes() for _, copy in method.kept}) > 3
    assert all(np.array_equal(view, copy) for view, copy in method.kept)
    own_rows = [state.inbox.rows[0][0] for state in states]
    assert np.array_equal(own_rows[1:], states[0].inbox.messages[:, 0])


@dataclass(frozen=True)
class CentringInPlace(dmtl.Screen):
    """Writes to its read-only rows, as a tensor of ``torch.from_numpy`` would."""

    def __call__(self, rows, weights, memory, task, view):
        address = rows.__array_interface__["data"][0]
        alias = np.asarray(SimpleNamespace(__array_interface__=rows.__array_interface__ | {"data": (address, False)}))
        alias[1:] -= alias[0]
        return alias[0] + weights[1:] @ alias[1:]


def test_a_screen_that_writes_to_its_rows_does_not_change_those_of_the_next_rank():
    states, expected = (
        run_rounds(make_plan(6, screen=screen)) for screen in (f"{__name__}:CentringInPlace", "average")
    )
    np.testing.assert_allclose([state.x for state in states], [state.x for state in expected], atol=1e-12)


def test_amailbox_behaves_as_a_tuple_of_arrays():
    inbox = run_rounds(make_plan(6, link="drop=0.3"))[0].inbox
    messages, age, *_ = inbox
    assert np.shares_memory(messages, inbox.flat)
    for copy in (pickle.loads(pickle.dumps(inbox)), inbox._replace(cap=inbox.cap)):
        assert copy.messages.tobytes() == inbox[0].tobytes() == messages.tobytes()
        assert copy.valid.tolist() == inbox.valid.tolist() == (age >= 0).tolist()


def test_forked_processes_and_a_resumed_run_equal_one_process(tmp_path, monkeypatch):
    def run(processes, *options):
        monkeypatch.setattr("dmtl.runtime.local.forked.choose_process_count", lambda _: processes)
        done = run_command("run", "-q", *map(str, options))
        assert done.code == 0, done.stderr

    options = ["--data", NETWORK["data"], "--loss", NETWORK["task"], "--lr", 0.01, "--screen", "auto", "--ranks", 9]
    options += ["--topology", "complete", "--byzantine", 3, "--attack", "alie", "--link", "drop=0.1"]
    run(1, *options, "--rounds", 5, "--out", tmp_path / "one")
    run(3, *options, "--rounds", 3, "--out", tmp_path / "resumed")
    run(2, "--resume", tmp_path / "resumed", "--rounds", 5)
    check_equal(tmp_path / "one", tmp_path / "resumed", 9)
    assert read_influences(tmp_path / "one") == read_influences(tmp_path / "resumed")
