"""Asynchronous ranks of a method with a schedule wait for news, but neither for all neighbours nor for ever."""

from __future__ import annotations

import re
from math import inf

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.core.types import Outbox
from dmtl.network.conditions import Conditions
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.links._news import MAX_STEPS, News
from dmtl.runtime.local.simulated_async import compute_synchronous_times, simulate_async
from dmtl.runtime.runner import Runner
from tests.runtime.test_simulated_async import By, stamps

SETTINGS = {"data": "synthetic:clusters=1,rows=12,features=4", "ranks": 4, "topology": "complete"}


def run(**settings):
    return Runner(plan_for_runner(dmtl.load(SETTINGS | settings))).run().states


def list_steps(timing, every=1, **options):
    """Return the round, the time and the ages of the messages for each recorded step of rank 0."""
    steps = []

    def record(rank, state, now):
        if rank == 0 and state.view.round:
            steps.append((state.view.round, now, state.inbox.age.tolist()))

    simulate_async(stamps(nx.complete_graph(5)), 40, timing, 0, record, every, news_delay=timing.delay, **options)
    return steps


@pytest.mark.parametrize("algorithm", ["auto:summaries=false", "empirical-bayes", "laplacian:strength=auto"])
def test_equal_delays_give_the_models_of_synchronous_rounds(algorithm):
    synchronous = run(algorithm=algorithm)
    delayed = run(algorithm=algorithm, transport="simulated-async", link="delay=0.04")
    np.testing.assert_array_equal([state.x for state in delayed], [state.x for state in synchronous])


@pytest.mark.parametrize("attack", ["mute", "alie"])
def test_neither_attackers_nor_lost_messages_halt_a_run(attack):
    faults = {"byzantine": [{"ranks": [1, 2], "attack": attack}], "link": "jitter=0.04,drop=0.5"}
    states = run(algorithm="empirical-bayes", transport="simulated-async", rounds=12, **faults)
    assert [state.view.round for state in states] == [12] * 4


def test_a_slow_rank_is_heard_throughout_and_costs_under_half_of_the_synchronous_time():
    steps = list_steps(By(cost=lambda rank, round: 10.0 if rank == 4 else 1.0))
    assert {ages[-1] for _, _, ages in steps} == set(range(MAX_STEPS))
    assert len(steps) == 40
    assert steps[-1][1] < 40 * 10 / 2


def test_a_distant_rank_is_heard_throughout():
    steps = list_steps(By(delay=lambda round, source, target: 100.0 * (4 in (source, target))))
    assert {ages[-1] for _, _, ages in steps} == set(range(MAX_STEPS))


def test_each_step_has_news_from_two_thirds_of_the_neighbours():
    steps = list_steps(By(delay=lambda round, source, target: 10.0 * (1 + source)))
    assert min(ages.count(0) for _, _, ages in steps) == 3


@pytest.mark.parametrize("graph", [nx.cycle_graph(8), nx.complete_graph(6)], ids=["ring", "complete"])
@pytest.mark.parametrize("min_delay", [0, 50])
def test_with_varying_delays_a_step_takes_a_flight_and_no_longer_than_a_synchronous_one(graph, min_delay):
    timing = By(delay=lambda *message: min_delay + 50 * np.random.default_rng(message).random())
    nodes = stamps(graph)
    times = np.zeros((41, len(graph)))

    def record(rank, state, now):
        times[state.view.round, rank] = now

    simulate_async(nodes, 40, timing, 0, record, news_delay=timing.delay)
    assert times[-1].min() > 40 * min_delay
    assert (times <= compute_synchronous_times([node.view for node in nodes], 40, timing)).all()


def test_a_neighbour_with_a_false_count_cannot_hurry_a_rank_past_the_other():
    news = News(2, is_rushing=False)
    news.announce(0, 0.0, 2**62)
    assert news.find_step_time([False, False]) == inf
    news.announce(1, 0.0, 1)
    for _ in range(MAX_STEPS):
        assert news.find_step_time([False, False]) <= 0
        news.record_step(0.0)
    assert news.find_step_time([False, False]) == inf


def test_nobody_waits_for_the_dead():
    assert len(list_steps(By(cost=lambda rank, round: inf if rank and round >= 3 * (rank - 1) else 1.0))) == 40


def test_a_rank_that_waits_at_the_time_limit_records_its_last_state():
    steps = list_steps(By(delay=lambda round, source, target: 9.0), every=100, until=35.0)
    assert [step[:2] for step in steps] == [(3, 30.0)]


def test_a_neighbour_is_not_awaited_after_two_time_outs_until_it_sends_again():
    news = News(1, is_rushing=False, time_out=0.25)
    for now in (0.25, 0.5):
        assert news.find_step_time([False]) == inf
        news.record_step(now)
    assert news.find_step_time([False]) <= 0.5
    news.announce(0, 1.0, 1)
    news.record_step(1.0)
    assert news.find_step_time([False]) == inf


def test_a_slow_rank_is_awaited_only_as_long_as_the_time_limit_allows():
    timing = By(cost=lambda rank, round: 30.0 if rank == 4 else 1.0)
    assert len(list_steps(timing, until=40.0)) == 40
    assert list_steps(timing, until=4000.0) == list_steps(timing)


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({"seconds": 70}, ""),
        ({"seconds": 70, "rounds": 1000}, ""),
        ({"seconds": 70, "slow": "3:30x"}, "rank 3 after 2 of 60 rounds"),
        ({"seconds": 9, "rounds": 1000}, "after 9 of 1,000 rounds"),
    ],
)
def test_a_run_warns_of_the_ranks_whose_schedule_its_time_limit_cuts_short(settings, warning):
    timing = {"algorithm": "laplacian:strength=auto", "transport": "simulated-async", "pace": 1}
    outcome = Runner(plan_for_runner(dmtl.load(SETTINGS | timing | settings))).run()
    assert [warning in text for text in outcome.warnings if "--seconds has" in text] == ([True] if warning else [])


@pytest.mark.mpi
def test_real_ranks_name_a_slow_neighbour(shared_job, tmp_path):
    options = ["--data", SETTINGS["data"], "--algorithm=empirical-bayes", "--transport=async", "--rounds=5"]
    timing = ["--slow=2:20x", "--pace=0.02", "--stall-warn=0.001"]
    job = shared_job(3, "run", *options, *timing, f"--out={tmp_path}")
    assert re.search(r"rank 0 has waited \d+ s for ranks? (1, )?2 in round [0-4]\.", job.stderr), job.stderr


@pytest.mark.parametrize("jitter", [0, 50])
def test_the_first_step_reads_the_first_message_of_each_neighbour(jitter):
    timing = By(
        lambda rank, round: 1.0 if rank else 9.0, lambda *key: jitter * np.random.default_rng(key).random() ** 8
    )
    sent_rounds = []

    def record(rank, state, now):
        if state.view.round == 1:
            sent_rounds.extend(state.inbox.messages[:, 0, 1])

    simulate_async(stamps(nx.cycle_graph(20)), 5, timing, 0, record, news_delay=timing.delay)
    assert sent_rounds == [0] * 40


def read_after_three_messages(network, seconds):
    from mpi4py import MPI

    from dmtl.mpi.asynchronous import Waiting, connect_async

    def delay(source, count):
        return 0.0 if count else seconds

    comm = MPI.COMM_WORLD
    node = stamps(nx.complete_graph(3))[comm.rank]
    waiting = Waiting(delay, lambda: False)
    exchange = connect_async(comm, node, network=network, delay=delay if seconds else None, waiting=waiting)
    for number in (1.0, 2.0, 3.0):
        exchange.send(Outbox((np.full(2, number),)))
    comm.Barrier()
    numbers = [exchange.receive().messages[:, 0, 0].tolist() for _ in range(2)]
    exchange.close()
    return numbers


@pytest.mark.mpi
@pytest.mark.parametrize("network", [False, True], ids=["one machine", "several"])
@pytest.mark.parametrize("seconds", [0.0, 0.01])
def test_real_ranks_read_first_messages_that_others_have_followed(shared_job, network, seconds):
    for first_numbers, second_numbers in shared_job(3, read_after_three_messages, network, seconds):
        assert first_numbers == [1, 1]
        assert max(second_numbers) > 1


def test_the_timetable_holds_for_a_late_neighbour_until_its_silence_is_that_of_two_time_outs():
    news = News(3, is_rushing=False, seconds=120, time_out=5)
    for row, count in enumerate((99, 99, 1)):
        news.announce(row, 0.0, count)
    times = [2.0]
    for _ in range(20):
        news.record_step(times[-1])
        times.append(max(times[-1], news.find_step_time([False] * 3)))
    assert sorted(set(times)) == [2, *range(4, 13)]


@pytest.mark.parametrize("topology", ["complete", "ring"])
def test_a_rank_that_is_late_by_under_half_of_the_time_changes_no_mixed_model(topology, monkeypatch):
    settings = {
        "algorithm": "auto",
        "data": "synthetic:classes=2,rows=30,features=2",
        "ranks": 10,
        "topology": topology,
    }
    expected = [state.x for state in run(**settings)]
    monkeypatch.setattr(Conditions, "cost", lambda self, rank, round: 28.0 if (rank, round) == (2, 0) else 0.01)
    states = run(**settings, transport="simulated-async", seconds=60)
    np.testing.assert_array_equal([state.x for state in states], expected)
