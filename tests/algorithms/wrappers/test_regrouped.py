"""Survivors that agree on their graph and start again."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.consensus.census import Census, decode_reports
from dmtl.core.mailbox import make_inbox
from dmtl.formats.host_files import HostFiles
from dmtl.planner.derived.recovery import choose_failure_handling
from dmtl.planner.plan import plan
from dmtl.results.storage.checkpoints import Checkpointer, Saved
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.deaths import Death, with_deaths


def planned(**settings):
    usual = {"data": "synthetic:rows=20,features=3", "ranks": 6, "algorithm": "diffusion", "topology": "ring"}
    return plan(parse_config({**usual, "rounds": 300, **settings}))


@settings(max_examples=25, deadline=None)
@given(
    st.sampled_from(["ring", "path", "grid", "star", "small-world:k=4,p=0.3"]),
    st.dictionaries(st.integers(0, 8), st.integers(0, 25), min_size=1, max_size=4),
)
def test_all_ranks_of_a_part_start_in_one_round_on_the_true_graph(graph, deaths):
    """Messages hold one link, and ranks die during each other's census."""
    data = "synthetic:rows=20,features=1"
    run_plan = planned(data=data, ranks=9, topology=graph, algorithm="nids")
    ended = with_deaths(run_plan, [Death(*death) for death in deaths.items()], until=80)
    assert ended.nodes[0].message_shape == (1, 2)
    for part in nx.connected_components(run_plan.topology.graph.subgraph(ended.alive)):
        attempts = {rank: ended.states[rank].model.running for rank in part}
        assert len({attempt.began for attempt in attempts.values()}) == 1
        for rank, attempt in attempts.items():
            assert ended.nodes[rank].algorithm.network.describe_component(
                rank, attempt.silent
            ).topology.members.tolist() == sorted(part)


@pytest.mark.parametrize("method", ["nids", "gradient-tracking", "pdmm"])
def test_survivors_reach_the_minimiser_of_their_own_losses(method):
    ended = with_deaths(planned(algorithm=method, rounds=800), [Death(2, 10)])
    x = ended.states[0].x
    assert np.abs(sum(ended.nodes[rank].task.grad(x) for rank in ended.alive)).max() < 1e-5
    assert all(np.allclose(ended.states[rank].x, x, atol=1e-5) for rank in ended.alive)


def test_after_a_return_a_method_that_repeats_has_the_bits_of_a_shorter_undisturbed_run():
    run_plan = planned(algorithm="famo")
    ended = with_deaths(run_plan, [Death(1, 10, back=40)])
    calm = run_nodes([run_plan.node(rank) for rank in range(6)], 300 - ended.states[0].model.running.began)
    assert all(np.array_equal(ours.x, theirs.x) for ours, theirs in zip(ended.states, calm, strict=True))


def test_until_a_new_attempt_has_caught_up_ranks_show_their_undisturbed_models():
    run_plan = planned(algorithm="famo")
    ended, known = with_deaths(run_plan, [Death(0, 60)], until=120), {}
    run_nodes(
        [run_plan.node(rank) for rank in range(6)],
        63,
        lambda rank, state: known.update({(rank, state.view.round): state}),
    )
    for rank in ended.alive:
        assert ended.states[rank].model.running
        assert np.array_equal(ended.states[rank].x, known[rank, 59 + min(rank, 6 - rank)].x)


@pytest.mark.parametrize("round", [45, 90], ids=["before it is shown", "after"])
def test_an_attempt_of_all_ranks_resumes_bit_for_bit(tmp_path, round):
    run_plan, deaths = planned(algorithm="famo", rounds=120), [Death(1, 10, back=25)]
    stopped = with_deaths(run_plan, deaths, until=round)
    Checkpointer(HostFiles(tmp_path, 1), lambda _: 0).save(*stopped.states)
    resumed = run_nodes(
        stopped.nodes, 120, states=[Saved(tmp_path).load(run_plan.node(rank), round) for rank in range(6)]
    )
    for ours, theirs in zip(resumed, with_deaths(run_plan, deaths).states, strict=True):
        assert np.array_equal(ours.x, theirs.x)


def test_a_census_from_the_future_and_links_that_do_not_exist_are_ignored():
    said = [Census.begin(7, 7, [3]), Census.begin(8, 8, [3]), Census.begin(7, 7, [2, 12])]
    block = np.array([np.zeros((1, 4)), *(census.encode_message((1, 4), np.dtype(float)) for census in said)])
    marked, received = decode_reports(make_inbox(block, np.zeros(3, np.int64)), 7, 12)
    assert marked.all()
    assert [(report.changed, report.silent.tolist()) for report in received] == [(7, [3]), (7, [2])]


@pytest.mark.parametrize(
    ("settings", "regroups", "stops", "returns"),
    [
        ({"algorithm": "empirical-bayes", "rounds": 0}, False, False, True),
        ({"algorithm": "diffusion", "screen": "median"}, False, False, True),
        ({"algorithm": "diffusion", "rounds": 0}, True, False, True),
        ({"algorithm": "diffusion", "rounds": 0, "screen": "median"}, False, False, False),
        ({"algorithm": "gradient-tracking", "link": "drop=0.1"}, False, True, False),
        ({"algorithm": "gradient-tracking:leak=0.1", "link": "drop=0.1"}, False, False, True),
        ({"algorithm": "hierarchical:groups=0-2|3-5"}, False, True, False),
    ],
)
def test_ranks_regroup_only_where_they_trust_each_other_and_silence_means_death(settings, regroups, stops, returns):
    run_plan = planned(**settings)
    reaction = choose_failure_handling(run_plan, run_plan.node(0))
    assert (reaction.regroups, reaction.stops, not reaction.obstacle) == (regroups, stops, returns)


def test_a_relative_strength_is_that_of_the_survivors_tasks():
    """At 100 % all slopes of the survivors are just 0, and below it they are not."""
    for strength, zero in (("100.1%", True), ("99%", False)):
        ended = with_deaths(planned(algorithm=f"trace-norm:strength={strength}"), [Death(0, 3), Death(1, 3)])
        slopes = [ended.states[rank].x[:3] for rank in ended.alive]
        assert (np.abs(slopes).max() < 1e-8) == zero
