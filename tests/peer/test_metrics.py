"""A stated metric is the mean over all sites, or the loop is told that it is not."""

import warnings

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.peer._exchange.tree import SpanningTree

VALUES = np.array([0.92, 0.90, 0.55, 0.60, 0.58, 0.88, 0.3, 0.7])
ROWS = np.array([2000, 100, 80, 120, 100, 60, 1, 7])


def spawn_and_record(evaluate, **options):
    def train():
        with dmtl.join() as peer:
            return evaluate(peer)

    with warnings.catch_warnings(record=True, action="always") as caught:
        results = dmtl.spawn(train, **{"ranks": 8} | options)
    return results, [str(warning.message) for warning in caught if "metric" in str(warning.message)]


def average_twice(peer):
    peer.average(peer.rank == 3, kind="metric")
    return peer.average(VALUES[peer.rank], kind="metric")


@pytest.mark.every_case
@pytest.mark.parametrize("topology", ["ring", "complete", "star", "path", "random-regular:d=3"])
def test_all_ranks_get_the_same_weighted_mean(topology):
    def evaluate(peer):
        peer.average(np.ones(3, np.float32), kind="model")
        peer.begin(VALUES[peer.rank], ROWS[peer.rank], kind="metric")
        overlapped = peer.finish(VALUES[peer.rank])
        return peer.average(VALUES[peer.rank], ROWS[peer.rank], kind="metric"), average_twice(peer), overlapped

    results, texts = spawn_and_record(evaluate, topology=topology)
    weighted_mean = np.average(VALUES, weights=ROWS)
    np.testing.assert_allclose(results, [(weighted_mean, VALUES.mean(), weighted_mean)] * 8, rtol=1e-6)
    assert len({result[:2] for result in results}) == 1
    assert not texts


@pytest.mark.parametrize("ranks", [1, 4])
def test_numbers_and_counts_come_back_as_floats(ranks):
    def evaluate(peer):
        rank = peer.rank
        metrics = {"a": rank, "b": [rank, np.float32(rank)], "c": np.int64(rank), "d": rank > 1, "e": np.full(2, rank)}
        return peer.average(metrics, kind="metric")

    mean = (ranks - 1) / 2
    for result in spawn_and_record(evaluate, ranks=ranks)[0]:
        numbers = [result["a"], *result["b"], result["c"], 3 * result["d"]]
        assert {type(number) for number in numbers} == {float}
        np.testing.assert_allclose([*numbers, *result["e"]], mean)


def test_tensors_are_averaged_in_place_unless_they_are_counts():
    torch = pytest.importorskip("torch")

    def evaluate(peer):
        metrics = [torch.tensor(float(peer.rank)), torch.tensor(peer.rank)]
        return metrics[0], peer.average(metrics, kind="metric")[1]

    np.testing.assert_allclose(spawn_and_record(evaluate)[0], 3.5)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "options",
    [
        {"screen": "median"},
        {"screen": "auto", "topology": "complete"},
        {"link": "drop=0.3"},
        {"time_varying": "matching"},
        {"compressor": "bfloat16"},
        {"topology": nx.cycle_graph(8, nx.DiGraph)},
        {"byzantine": [0], "attack": "sign-flip"},
    ],
    ids=lambda options: " ".join(options),
)
def test_a_job_without_exact_sums_warns_once(options):
    results, texts = spawn_and_record(average_twice, **options)
    assert ["neighbourhood's value" in text for text in texts] == [True]
    assert np.abs(results).max() < 1


@pytest.mark.parametrize("is_absent", [False, True])
def test_without_one_value_each_rank_gets_the_mean_of_the_others_and_a_warning(is_absent):
    def evaluate(peer):
        peer.average(np.ones(3), kind="model")
        if not (is_absent and peer.rank == 0):
            return peer.average(VALUES[peer.rank] if peer.rank else np.nan, kind="metric")

    results, texts = spawn_and_record(evaluate)
    np.testing.assert_allclose(results[1:], VALUES[1:].mean())
    assert len(texts) == 8 - is_absent


@pytest.mark.parametrize("false_terms", [[5.0, -1000.0, 1.0, 0.0], [np.nan, 1.0, 1.0, 0.0]])
def test_a_value_with_a_negative_weight_or_a_false_nan_enters_no_mean(monkeypatch, false_terms):
    add_up = SpanningTree.add_up

    def add_falsely(tree, terms, weight_count):
        return add_up(tree, np.array(false_terms) if terms[0] == VALUES[7] else terms, weight_count)

    monkeypatch.setattr(SpanningTree, "add_up", add_falsely)
    results, _ = spawn_and_record(lambda peer: peer.average(VALUES[peer.rank], kind="metric"), topology="complete")
    np.testing.assert_allclose(results[:7], VALUES[:7].mean())


def test_a_site_that_has_finished_passes_on_the_values_of_the_others():
    def evaluate(peer):
        values = [np.array(VALUES[peer.rank]) for _ in range(1 + peer.rank % 2)]
        return [peer.average(value, kind="metric") for value in values]

    results, texts = spawn_and_record(evaluate)
    np.testing.assert_allclose(results[::2], VALUES.mean())
    np.testing.assert_allclose(results[1::2], [[VALUES.mean(), VALUES[1::2].mean()]] * 4)
    assert ["leaves out sites that have finished" in text for text in texts] == [True] * 4


def test_a_single_finished_site_is_noticed_far_from_it():
    def evaluate(peer):
        for _ in range(1 + bool(peer.rank)):
            peer.average(1.0, ROWS[::-1][peer.rank], kind="metric")

    assert ["leaves out sites" in text for text in spawn_and_record(evaluate)[1]] == [True] * 7


@pytest.mark.every_case
@pytest.mark.parametrize("bad_value", [np.nan, -np.inf])
def test_an_entry_that_is_not_finite_leaves_the_others_as_they_are(bad_value):
    def evaluate(first_value):
        def average(peer):
            metrics = {"auc": 0.5 if peer.rank else first_value, "loss": VALUES[peer.rank]}
            return list(peer.average(metrics, ROWS[peer.rank], kind="metric").values())

        results, texts = spawn_and_record(average)
        return np.array(results), texts

    (results, texts), (expected, _) = evaluate(bad_value), evaluate(0.5)
    np.testing.assert_array_equal(results[:, 1], expected[:, 1])
    np.testing.assert_allclose(results[:, 0], [bad_value, *[0.5] * 7])
    assert any("not finite" in text for text in texts)


def test_behind_a_screen_an_infinite_loss_is_an_error_and_never_a_low_value():
    with pytest.raises(dmtl.DivergedError):
        spawn_and_record(lambda peer: peer.average(np.inf if peer.rank else 0.8, kind="metric"), screen="median")


def test_a_number_with_a_private_name_comes_back_as_a_float():
    with dmtl.join(private="head") as peer:
        assert {*map(type, peer.average({"head": 1, "body": 2}, kind="metric").values())} == {float}
