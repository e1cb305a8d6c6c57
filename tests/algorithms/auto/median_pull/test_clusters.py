"""Under 'auto' a neural network learns within its cluster, and other runs keep the vote of all neighbours."""

from functools import cache
from types import SimpleNamespace

import networkx as nx
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

import dmtl
from dmtl.algorithms.auto.median_pull.method import MedianPull
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.algorithms.auto.median_pull.record import CLUSTER_DELAY, Record
from dmtl.algorithms.auto.median_pull.vote import compute_vote, find_cluster
from tests.algorithms.auto.median_pull.test_median_pull import make_sites

pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee. 'median-pull' has a defence")
RECORD = "dmtl.algorithms.auto.median_pull.record"
NAMED = "median-pull:strength=1,checks=true,trust_majority=true,step_size=0.005"


def simulate(groups, method="auto:step_size=0.005", graph="complete", rounds=20, **settings):
    return dmtl.simulate(graph, make_sites(groups), method, rounds=rounds, every=rounds, force=True, **settings)


def get_error(run):
    return run.history["test_error"][-1, :8].mean()


@cache
def measure_alone(groups):
    return get_error(simulate(groups, "median-pull:strength=0,step_size=0.005"))


@pytest.mark.parametrize(("attack", "max_ratio"), [(None, 0.65), ("alie", 0.8)])
def test_two_equal_clusters_gain_and_say_that_their_bound_is_weaker(attack, max_ratio):
    run = simulate(2, byzantine=attack and {8: attack, 9: attack})
    assert get_error(run) < max_ratio * measure_alone(2)
    assert "such a cluster needs only two members, and withstands a Byzantine quarter" in run.following


def test_copies_are_no_members_of_a_cluster(monkeypatch):
    measure_vote = Probe.measure_vote
    copy_counts = []

    def count_copies(probe, own, others, voters):
        copy_counts.append((probe.copies.sum(), probe.copies[voters.mask].sum()))
        return measure_vote(probe, own, others, voters)

    monkeypatch.setattr(Probe, "measure_vote", count_copies)
    sites = make_sites(2)[::2] + make_sites(10)[1:5] + make_sites(1)[:2]
    dmtl.simulate("complete", sites, "auto:step_size=0.005", byzantine={9: "forge", 10: "forge"}, rounds=12, every=12)
    among_neighbours, among_members = np.sum(copy_counts, axis=0)
    assert among_neighbours > 0
    assert among_members == 0


def test_the_named_method_keeps_the_vote_of_all_and_gives_the_true_reason():
    run = simulate(2, NAMED)
    assert get_error(run) > 0.97 * measure_alone(2)
    assert run.following.endswith("10 stayed alone because unrelated neighbours outvoted the related ones")
    assert simulate(2, rounds=8).following.endswith("because a rank follows a cluster only after ten rounds")


def test_equal_tasks_keep_their_bits_although_they_look_unrelated_at_first(monkeypatch):
    def train(clusters):
        method = MedianPull(1, steps=4, step_size=0.002, checks=True, trust_majority=True, clusters=clusters)
        return simulate(1, method, rounds=14)

    run = train(clusters=True)
    assert np.array_equal(run.models, train(clusters=False).models)
    assert "left out" not in run.following
    for module in (RECORD, MedianPull.__module__):
        monkeypatch.setattr(f"{module}.CLUSTER_DELAY", 0)
    assert not np.array_equal(run.models, train(clusters=True).models)


def test_two_attackers_cannot_pose_as_the_cluster_of_unrelated_ranks_for_long(monkeypatch):
    graph = nx.circulant_graph(8, [1, 2])
    graph.add_edges_from((attacker, rank) for attacker in (8, 9) for rank in range(8))
    attacks = dict.fromkeys((8, 9), "rewind:reach=0.5")
    run = simulate(10, graph=graph, rounds=40, byzantine=attacks)
    assert get_error(run) < 1.03 * get_error(simulate(10, NAMED, graph, rounds=40, byzantine=attacks))
    assert "because the related neighbours' models kept their distance" in run.following
    monkeypatch.setattr(f"{RECORD}.MAX_EXCESS_LENGTH", np.inf)
    assert get_error(simulate(10, graph=graph, rounds=40, byzantine=attacks)) > 1.08 * get_error(run)


def follow(vote_lengths, voter_count):
    """Return whether a rank still follows a cluster after these votes."""
    record = Record.make_initial(6)
    for cluster_rounds, length in enumerate(vote_lengths, start=CLUSTER_DELAY + 1):
        record = record._replace(cluster_rounds=cluster_rounds).observe_cluster_vote(length, voter_count)
    return not record.has_left_cluster


def test_long_votes_end_a_small_cluster_sooner_and_a_calm_past_earns_no_credit():
    assert follow([0.9, 0.4, 0.3, 0.2], 2)
    assert not follow([0.5] * 3, 2)
    assert follow([0.5] * 3, 6)
    assert not follow([0.1] * 100 + [0.5] * 2, 2)


def draw_turning_sites():
    """Return the rows of twelve regressions whose slope turns by 30 degrees from site to site."""
    rng = np.random.default_rng(0)
    sites = []
    for angle in np.arange(12) * np.pi / 6:
        x = rng.normal(size=(400, 4))
        signal = x[:, 0] * np.cos(angle) + x[:, 1] * np.sin(angle)
        y = signal + 0.5 * np.sin(2 * signal) + 0.05 * rng.normal(size=400)
        sites.append((x[:200], y[:200], x[200:], y[200:]))
    return sites


def test_similar_tasks_are_no_cluster_for_a_rank_that_predicts_better_by_itself(monkeypatch):
    def simulate_turning():
        sites = draw_turning_sites()
        return dmtl.simulate("complete", sites, "auto:step_size=0.015", loss="mlp:hidden=16", rounds=30, every=30)

    run = simulate_turning()
    assert "12 stayed alone because the related neighbours' models predict the rank's rows worse" in run.following
    monkeypatch.setattr(MedianPull, "_are_models_worse", lambda *_: False)
    assert simulate_turning().history["test_rmse"][-1].mean() > 1.05 * run.history["test_rmse"][-1].mean()


@pytest.mark.parametrize("rows", [1, 30])
def test_held_out_rows_reject_a_cluster_if_half_of_its_models_are_clearly_worse(rows):
    def are_worse(*losses):
        task = SimpleNamespace(held_out_rows=rows, held_out_losses=lambda models: np.tile(models, rows))
        return MedianPull()._are_models_worse(np.array(losses)[:, None], np.ones(1), None, task, None)

    assert are_worse(3.0, 3.0, 0.9, 1.0)
    assert not are_worse(3.0, 0.9, 0.9, 1.0)


def test_the_trial_of_a_cluster_is_not_trained_on_the_rows_that_judge_it(monkeypatch):
    task = make_sites()[0]
    start = task.start(np.random.default_rng(0))
    trained_rows = []

    def train(method, x, moments, training_task, *_):
        trained_rows.append(training_task.training_rows)
        return x, moments

    monkeypatch.setattr(MedianPull, "train", train)
    MedianPull()._are_models_worse(start[None], start, Record.make_initial(1, start), task, None)
    assert trained_rows == [48]


@given(st.integers(2, 24), st.integers(0, 2**32))
def test_a_byzantine_quarter_cannot_move_a_cluster_beyond_its_honest_votes(degree, seed):
    rng = np.random.default_rng(seed)
    is_byzantine = np.arange(degree) < degree // 4
    is_present = is_byzantine | (rng.random(degree) < 0.9)
    is_related = is_byzantine | (rng.random(degree) < 0.3)
    models = np.where(is_byzantine[:, None], 1e6 * rng.choice([-1, 1], 20), rng.uniform(-1, 1, (degree, 20)))
    if cluster := find_cluster(np.ones(1 + degree), is_present, 1.0 * is_related, is_present):
        vote = compute_vote(np.zeros(20), models, cluster.mask, np.ones(degree), cluster.minority, is_median=False)
        assert np.abs(vote).max() <= 1


@pytest.mark.parametrize(
    ("relatedness", "useless_count", "members"),
    [
        ([1, 1, 0, 0, 0, 0], 0, 2),
        ([1, 0, 0, 0, 0, 0], 0, 0),
        ([1, 1, 1, 1, 0, 0], 0, 0),
        ([1, 1, 1, 0, 0, 0], 1, 2),
        ([1, 0.9, 0.9, 0, 0, 0], 0, 0),
    ],
)
def test_a_cluster_needs_two_useful_members_and_over_a_third_of_unrelated_neighbours(
    relatedness, useless_count, members
):
    cluster = find_cluster(np.ones(7), np.ones(6, bool), np.array(relatedness), np.arange(6) >= useless_count)
    assert (cluster.mask.sum() if cluster else 0) == members


def test_a_model_is_useful_if_it_scores_clearly_better_than_the_start_whatever_its_worst_row():
    record = Record.make_initial(2)._replace(initial_losses=np.full(10, 2.3))
    losses = np.array([[0.3] * 8 + [1e9] * 2, [0.3] * 5 + [7.0] * 5])
    assert record.mark_useful_models(losses).tolist() == [True, False]


def test_a_rank_follows_no_cluster_of_useless_models(monkeypatch):
    monkeypatch.setattr(Record, "mark_useful_models", lambda _, losses: np.zeros(len(losses), bool))
    assert "left out" not in simulate(2).following


def test_unrelated_neighbours_that_get_worse_have_not_misled_a_rank_with_a_cluster():
    def is_misled(cluster_rounds, related_count):
        record = Record.make_initial(6)._replace(initial_losses=np.ones(4), followed=0.5, rounds=5)
        record = record._replace(cluster_rounds=cluster_rounds)
        for loss in (0.1, 5.0):
            record = record.observe_losses(np.full((6, 4), loss), np.ones(6, bool), np.arange(6) < related_count)
        return record.misled_rounds > 0

    assert not is_misled(1, 2)
    assert is_misled(0, 2)
    assert is_misled(1, 4)


@pytest.mark.parametrize(("stream", "has_clusters"), [(0, True), (4, False)])
def test_auto_tests_no_cluster_on_rows_that_have_not_arrived(stream, has_clusters):
    settings = {"data": "digits", "ranks": 4, "task": "mlp", "algorithm": "auto:step_size=0.003", "stream": stream}
    assert dmtl.plan(dmtl.load(settings)).config.algorithm["clusters"] is has_clusters


def train_in_loops(method, has_judge, rounds=20):
    """Return the final models of ten loops in two clusters, and their mean error rate."""
    sites = make_sites(2, held_out=20)
    start = sites[0].start(np.random.default_rng(0))

    def train():
        with dmtl.join(topology="complete", method=method) as peer:
            task = sites[peer.rank]
            w = start.copy()
            judge = (lambda: task.held_out_losses(w[None])[0]) if has_judge else None
            for _ in range(rounds):
                peer.average(w, judge=judge)
                for _ in range(10):
                    w -= 0.2 * task.grad(w, None)
        return w, task.evaluate(w)["test_error"]

    models, errors = zip(*dmtl.spawn(train, ranks=10), strict=True)
    return np.array(models), np.mean(errors)


@pytest.mark.filterwarnings("ignore:rank . has used no neighbour")
def test_a_loop_follows_its_cluster_only_with_a_judge():
    assert train_in_loops("auto", has_judge=True)[1] < 0.8 * train_in_loops("auto:clusters=false", has_judge=True)[1]
    models, other_models = (train_in_loops(method, has_judge=False)[0] for method in ("auto", "auto:clusters=false"))
    assert np.array_equal(models, other_models)


def test_a_loop_that_waits_for_its_cluster_does_not_warn_of_isolation(monkeypatch, recwarn, capsys):
    monkeypatch.setattr("dmtl.peer._training.sharing._MAX_ISOLATED_EXCHANGES", 4)
    monkeypatch.setattr(MedianPull, "_choose_pull_share", lambda *_: 1.0)
    train_in_loops("auto", has_judge=True, rounds=6)
    assert "rank 0 stayed alone because a rank follows a cluster only after" in capsys.readouterr().err
    assert not [warning for warning in recwarn if "rank 0 has used no neighbour" in str(warning.message)]


def test_a_pull_that_the_judge_refuses_does_not_count_against_the_cluster(monkeypatch):
    monkeypatch.setattr(MedianPull, "_choose_pull_share", lambda *_: 0.0)
    assert not any(state.model.record.excess_length for state in simulate(2, rounds=13).states)
