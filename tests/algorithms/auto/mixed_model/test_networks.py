"""The mixed model on asynchronous, changing and directed networks, and in runs that are cut short."""

from __future__ import annotations

from functools import cache

import networkx as nx
import numpy as np
import pytest

import dmtl
from benchmarks.robustness.any_network import time_equivocators
from dmtl.algorithms._relay import schedule
from dmtl.algorithms.auto.mixed_model.byzantine import ByzantineGossip
from dmtl.algorithms.auto.mixed_model.gossip import Gossip
from dmtl.core._inference import Flag
from tests.support import commands
from tests.support.mixed import inference_of
from tests.support.runs import final

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

ASYNC = {"transport": "simulated-async"}
DENSE = "random-regular:d=4"
ONE_WAY = nx.cycle_graph(10, nx.DiGraph)
COMMAND = ("run", "--algorithm=auto", "--data=synthetic:classes=2,rows=30,features=3", "--ranks=3")


def run(graph="ring", algorithm="auto", *, loss="logistic", **settings):
    data = "synthetic:clusters=1,rows=100,features=5" + (",classes=2" if loss == "logistic" else "")
    return dmtl.simulate(
        graph, data=data, algorithm=algorithm, ranks=10, test=0.85, every=10**6, baseline=False, **settings
    )


@cache
def fit_on_perfect_links(loss="logistic"):
    return run(loss=loss).models


def count_rounds(result):
    return max(state.view.round for state in result.states)


def measure_kept_gain(result, loss="logistic", seed=0):
    """Return the share of the gain on perfect links that all ranks but the first keep."""
    metric = "log_loss" if loss == "logistic" else "test_rmse"
    results = (result, run(loss=loss, seed=seed), run(algorithm="local:best=true", loss=loss, seed=seed))
    error, ideal_error, alone_error = (compared.summary()[metric][1:].mean() for compared in results)
    return (alone_error - error) / (alone_error - ideal_error)


@pytest.mark.parametrize("inbox_bytes", [1, schedule.INBOX_BYTES], ids=["one record", "whole store"])
@pytest.mark.parametrize(
    "settings",
    [
        ASYNC | {"slow": "3:30x"},
        ASYNC | {"link": "drop=0.5,delay=0.05,jitter=0.05"},
        ASYNC | {"graph": ONE_WAY, "slow": "3:10x"},
        {"graph": ONE_WAY},
        {"graph": DENSE, "time_varying": "matching"},
        {"graph": nx.complete_graph(10, nx.DiGraph), "time_varying": "one-peer-exponential", "join": "4@40"},
    ],
    ids=["slow", "lossy", "slow one way", "one way", "matching", "periodic"],
)
def test_the_network_changes_no_bit(settings, inbox_bytes, monkeypatch):
    loss = "least-squares" if inbox_bytes == 1 else "logistic"
    monkeypatch.setattr(schedule, "INBOX_BYTES", inbox_bytes)
    assert np.array_equal(run(loss=loss, **settings).models, fit_on_perfect_links(loss))


def test_a_neighbour_that_reads_every_tenth_message_gets_all_ten_records(monkeypatch):
    monkeypatch.setattr(schedule, "INBOX_BYTES", 1)
    nodes = dmtl.plan(dmtl.load({"algorithm": "auto", "ranks": 10} | ASYNC)).nodes(range(10))
    state, *other_states = (node.start().model for node in nodes)
    state = state._replace(store=state.store.add(other.store.records[0] for other in other_states), sent=10)
    views = (nodes[0].view._replace(round=round) for round in range(0, 1000, 10))
    assert len({nodes[0].algorithm.send(state, view).tobytes() for view in views}) == 10


def test_on_a_directed_cycle_no_rank_ends_before_it_can_know_that_its_target_is_done():
    result = run(ONE_WAY, loss="least-squares", **ASYNC)
    assert min(state.view.round for state in result.states) >= 2 * nx.diameter(ONE_WAY)


def test_the_rounds_suffice_for_links_that_are_rarely_active():
    result = run(loss="least-squares", time_varying="activation:p=0.03")
    assert np.array_equal(result.models, fit_on_perfect_links("least-squares"))


@pytest.mark.parametrize("graph", ["ring", "complete", ONE_WAY], ids=["ring", "complete", "one way"])
def test_asynchronous_ranks_take_no_more_rounds_than_synchronous_ones_however_many_they_may(graph):
    assert count_rounds(run(graph, rounds=2000, **ASYNC)) <= count_rounds(run(graph))


@pytest.mark.parametrize("limit", [{}, {"pace": 0.1, "seconds": 6, "rounds": 10**6}], ids=str)
def test_a_silent_fifth_leaves_the_models_of_synchronous_rounds(limit):
    silent = {"byzantine": [0, 1], "attack": "silent", "twin": False}
    result = run(DENSE, **silent, **ASYNC, **limit)
    assert np.array_equal(result.models[2:], run(DENSE, **silent).models[2:])


@pytest.mark.parametrize("limit", [{"rounds": 2}, ASYNC | {"pace": 1, "seconds": 2.5}], ids=str)
def test_a_run_that_is_cut_short_fits_what_has_arrived(limit):
    result = run(loss="least-squares", **limit)
    assert {4, 5, 6} < set(np.flatnonzero(inference_of(result, 5).rows)) <= {3, 4, 5, 6, 7}
    assert measure_kept_gain(result, loss="least-squares") > 0.5


@pytest.mark.parametrize("seconds", [2, 6])
def test_a_very_slow_rank_leaves_the_others_their_gain_within_a_time_limit(seconds):
    results = [run(DENSE, slow="0:30x", pace=0.1, seconds=seconds, seed=seed, **ASYNC) for seed in range(4)]
    assert np.mean([measure_kept_gain(result, seed=seed) for seed, result in enumerate(results)]) > 0.8


@pytest.mark.parametrize("readiness", [np.nan, np.inf, -5.0])
def test_a_false_readiness_changes_no_model(readiness, monkeypatch):
    def pack(self, records, state):
        return Gossip.pack(self, records, state._replace(readiness=np.array([readiness])))

    settings = ASYNC | {"byzantine": {3: "forge:relay=honest"}, "slow": "5:10x"}
    expected = run(loss="least-squares", **settings).models
    monkeypatch.setattr(ByzantineGossip, "pack", pack)
    assert np.array_equal(run(loss="least-squares", **settings).models, expected)


def test_a_late_second_version_exposes_its_author_where_it_arrives_and_changes_nothing_elsewhere():
    forged = run(DENSE, byzantine={0: "forge:relay=honest"}, **ASYNC)
    with time_equivocators(round=-1, stride=2):
        result = run(DENSE, byzantine={0: "forge:relay=equivocate"}, **ASYNC)
    witnesses = [rank for rank in range(1, 10) if inference_of(result, rank).flags[0] == Flag.EQUIVOCATING]
    assert witnesses == list(result.states[0].view.targets[::2])
    assert np.array_equal(*(np.delete(models, [0, *witnesses], axis=0) for models in (result.models, forged.models)))


def check_models(folder):
    commands.dmtl(*COMMAND, f"--out={folder / 'perfect'}")
    for rank in range(3):
        assert np.array_equal(final(folder / "run", rank)["model.x"], final(folder / "perfect", rank)["model.x"])


def test_a_run_of_too_few_rounds_can_be_completed(tmp_path):
    commands.dmtl(*COMMAND, "--rounds=1", f"--out={tmp_path / 'run'}")
    commands.dmtl("run", f"--resume={tmp_path / 'run'}", "--rounds=30")
    check_models(tmp_path)


@pytest.mark.mpi
@pytest.mark.parametrize("flags", [("--transport=async", "--rounds=1000000"), ("--topology=epidemic:1",)], ids=str)
def test_mpi_ranks_have_the_bits_of_perfect_links(flags, shared_job, tmp_path):
    shared_job(3, *COMMAND, *flags, f"--out={tmp_path / 'run'}")
    check_models(tmp_path)


@pytest.mark.mpi
def test_a_run_that_its_time_limit_has_ended_resumes_with_more_time(shared_job, tmp_path):
    job = shared_job(3, *COMMAND, "--transport=async", "--seconds=1e-9", f"--out={tmp_path / 'run'}")
    assert "unfinished" in job.stderr
    job = shared_job(3, "run", f"--resume={tmp_path / 'run'}", "--seconds=600")
    assert "unfinished" not in job.stderr
    check_models(tmp_path)


def test_a_rank_is_ready_only_once_it_has_relayed_all_records(monkeypatch):
    monkeypatch.setattr(schedule, "INBOX_BYTES", 1)
    nodes = dmtl.plan(dmtl.load({"algorithm": "auto", "ranks": 4} | ASYNC)).nodes(range(4))
    state, *other_states = (node.start().model for node in nodes)
    state = state._replace(store=state.store.add(other.store.records[0] for other in other_states))
    mailbox = nodes[0].mailbox()
    mailbox.clear()
    readiness = []
    for _ in range(4):
        state = nodes[0].algorithm.step(state, mailbox.open(), None, nodes[0].task, nodes[0].view)
        readiness.append(state.readiness[0])
    assert readiness == [0, 0, 0, 1]
