"""Summaries reach every rank that wants them, unchanged, or not at all."""

from __future__ import annotations

from dataclasses import dataclass, replace

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms._relay.seal import Author
from dmtl.algorithms._relay.selection import find_nearest, make_tie_breaker
from dmtl.algorithms.auto.mixed_model import conclusions
from dmtl.algorithms.auto.mixed_model.gossip import Gossip
from dmtl.algorithms.auto.mixed_model.records import Codec, encode_summaries
from dmtl.core._inference import Flag
from dmtl.core._summary import Summary
from dmtl.network.weights import to_links
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint, unflatten_from_arrays
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.specs import make_from_spec
from dmtl.stats.mixed.summary import Design, factorise
from dmtl.study.kept import build_linear_task
from dmtl.study.related import load_related_tasks
from tests.support.commands import dmtl as command
from tests.support.mixed import Tampering, build, draw_rows, inference_of, measure_error, measure_error_alone, run
from tests.support.runs import check_equal

DESIGN = Design("gaussian", 2, 1, True)
SUMMARY = Summary(np.array([[5.0, 1.0], [1.0, 4.0]]), np.array([2.0, 1.0]), 9.0, 4)
BYZANTINE = (2, 7, 12, 17)
HONEST = [rank for rank in range(20) if rank not in BYZANTINE]


def make_author(rank, secret=b""):
    return Author(rank, b"its rows", secret)


def make_codec(author, dtype=np.float64, other_seal=b""):
    codec = Codec(DESIGN, dtype)
    codec.seals.accept([other_seal, b"", b"", codec.seals.announce(author, encode_summaries([SUMMARY]))])
    return codec


def issue(codec, author, summary, pass_number):
    return codec.write(codec.seals.issue(author, encode_summaries([summary]), pass_number)).words


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("pass_number", [0, 1])
def test_a_record_arrives_with_its_bits_and_no_word_of_it_can_be_changed(dtype, pass_number):
    codec = make_codec(make_author(3), dtype)
    words = issue(codec, make_author(3), SUMMARY, pass_number)
    arrived = codec.read(words).summary
    assert all(np.array_equal(ours, theirs) for ours, theirs in zip(arrived, SUMMARY, strict=True))
    for index in range(len(words)):
        for value in (words[index] + 1, -1.0, np.nan, 1e30):
            altered = words.copy()
            altered[index] = value
            assert codec.read(altered) is None


def test_a_record_cannot_be_invented_replayed_or_written_after_its_seal():
    author = make_author(3, b"secret of the site")
    codec = make_codec(author)
    other = SUMMARY._replace(squares=10.0)
    assert codec.read(issue(codec, author, other, 1)) is not None
    assert codec.read(issue(codec, author, other, 0)) is None
    assert codec.read(issue(make_codec(author, other_seal=bytes(64)), author, other, 1)) is None
    assert codec.read(issue(codec, make_author(3), other, 1)) is None
    assert codec.read(issue(codec, make_author(4), other, 1)) is None


@pytest.mark.parametrize(
    "change",
    [
        {"curvature": np.array([[1.0, 3.0], [3.0, 1.0]])},
        {"curvature": np.zeros((2, 2))},
        {"linear": np.array([np.nan, 0.0])},
        {"linear": np.array([1e200, 0.0])},
        {"squares": 0.1},
        {"rows": 1},
        {"rows": -5},
    ],
)
def test_a_summary_that_no_rows_can_have_is_impossible(change):
    assert factorise(SUMMARY, DESIGN) is not None
    assert factorise(SUMMARY._replace(**change), DESIGN) is None


@pytest.mark.parametrize("loss", ["least-squares", "logistic"])
def test_neither_the_graph_nor_its_faults_change_a_bit(loss):
    tasks = build(draw_rows(9, loss=loss), loss)
    expected = run(tasks, "complete").models
    for graph in ("ring", "star", "path", nx.lollipop_graph(5, 4)):
        assert np.array_equal(run(tasks, graph).models, expected), graph
    for faults in ({"link": "drop=0.3"}, {"link": "age=3"}, {"join": "4@25"}, {"splits": ("0-3|4-8@0-40",)}):
        job = dmtl.plan(dmtl.Config(algorithm={"name": "auto"}, **faults), tasks=tasks)
        states = run_nodes(job.nodes(range(9)), job.config.rounds)
        assert np.array_equal([state.x for state in states], expected), faults


def test_ranks_with_the_same_summaries_share_one_fit(monkeypatch):
    fits = []
    original = conclusions.Fit
    monkeypatch.setattr(conclusions, "fit_population", lambda *arguments: fits.append(1) or original(*arguments))
    run(build(draw_rows(12)))
    assert len(fits) == 1


def test_a_rank_gets_exactly_its_nearest_tasks_in_a_number_of_rounds_that_the_size_of_the_network_does_not_change():
    graph = nx.random_regular_graph(3, 30, seed=1)
    result = run(build(draw_rows(30, features=1)), graph, "mixed-model:nearest=8")
    tie_breaker = make_tie_breaker(0, 30)
    for rank in range(30):
        distances = nx.single_source_shortest_path_length(graph, rank)
        nearest = sorted(graph, key=lambda other: (distances[other], tie_breaker(other)))[:8]
        assert find_nearest(to_links(graph), rank, 8, tie_breaker)[0] == nearest
        assert inference_of(result, rank).ranks.tolist() == sorted(nearest)
        assert inference_of(result, rank).rows.all()
    settings = {"algorithm": "mixed-model:nearest=8", "data": "synthetic:rows=10,features=2"}
    assert len({dmtl.plan(dmtl.load(settings), ranks).config.rounds for ranks in (20, 200)}) == 1


def test_a_silent_rank_is_reported_as_missing_and_the_others_reach_each_other_around_it():
    tasks = build(draw_rows(8))
    result = run(tasks, byzantine={3: "silent"})
    assert inference_of(result, 2).flags[3] == Flag.MISSING
    assert np.array_equal(np.delete(result.models, 3, axis=0), run(tasks[:3] + tasks[4:]).models)


@pytest.mark.parametrize("attack", ["sign-flip", "nan", "gaussian", "alie"])
def test_corrupted_messages_are_as_good_as_silence(attack):
    attack = Tampering(make_from_spec("attack", {"name": attack}))
    tasks = build(draw_rows(8))
    silent = run(tasks, byzantine={3: "silent"}).models
    assert np.array_equal(np.delete(run(tasks, byzantine={3: attack}).models, 3, axis=0), np.delete(silent, 3, axis=0))


def test_a_rank_that_signs_two_summaries_is_excluded_by_all():
    tasks = build(draw_rows(8, loss="logistic"), "logistic")
    result = run(tasks, "random-regular:d=3", byzantine={3: "forge:relay=equivocate"})
    for rank in (0, 1, 2, 4, 5, 6, 7):
        assert inference_of(result, rank).flags[3] == Flag.EQUIVOCATING
        assert inference_of(result, rank).task_weights[3] == 0


def test_of_two_first_summaries_only_the_sealed_one_counts():
    tasks = build(draw_rows(8))
    honest_relay = run(tasks, "complete", byzantine={3: "forge:relay=honest"}).models
    assert np.array_equal(run(tasks, "complete", byzantine={3: "forge:relay=equivocate"}).models[:3], honest_relay[:3])


@pytest.mark.parametrize("aim", ["erase", "mislead", "pull", "flatten", "echo"])
def test_most_of_the_gain_is_kept_under_signed_forgeries(aim):
    tasks = build(draw_rows(20, features=10, spread=0.1))
    alone = measure_error_alone(tasks, HONEST)
    clean = measure_error(tasks, run(tasks, "random-regular:d=6").models, HONEST)
    attacked = run(tasks, "random-regular:d=6", byzantine=dict.fromkeys(BYZANTINE, f"forge:aim={aim}"))
    assert inference_of(attacked).rows.all(), "the forgeries are possible summaries, and all have arrived"
    assert measure_error(tasks, attacked.models, HONEST) < alone - 0.75 * (alone - clean)


@dataclass(frozen=True)
class Drown(dmtl.SummaryAttack):
    def forge(self, summary, population, rng):
        return replace(summary.shift(3 * rng.normal(size=len(population))), squares=1e4 * summary.squares)


def test_ranks_beyond_a_cut_do_not_count_because_only_liars_can_have_relayed_them():
    tasks = build(draw_rows(20))
    result = run(tasks, byzantine=dict.fromkeys((2, 7, 12, 17), "forge:aim=mislead"))
    assert np.flatnonzero(inference_of(result, 4).rows).tolist() == [2, 3, 4, 5, 6, 7]


def test_the_ranks_between_two_forgers_do_as_well_as_between_silent_ranks():
    tasks = [build_linear_task(data) for data in load_related_tasks("groups", 3)]
    silent, forged = (
        measure_error(tasks, run(tasks, byzantine=dict.fromkeys(BYZANTINE, attack), seed=3).models, HONEST)
        for attack in ("silent", "forge:aim=erase")
    )
    assert forged < 1.02 * silent


def test_liars_gain_nothing_by_withholding_just_enough_summaries_to_be_over_a_quarter_of_the_rest():
    datasets = draw_rows(20, features=6, spread=0.1)
    reached = [rank for rank in HONEST if rank < 14]
    for rank in range(20):
        datasets[rank].x[:, 0] *= 0.0 if rank in reached else 0.3
    graph = nx.complete_graph([*reached, *BYZANTINE])
    graph.add_edges_from((BYZANTINE[0], rank) for rank in HONEST if rank not in reached)
    tasks = build(datasets)
    result = run(tasks, graph, byzantine=dict.fromkeys(BYZANTINE, "forge:aim=pull"))
    assert np.count_nonzero(inference_of(result).rows) == 15
    assert measure_error(tasks, result.models, reached) < measure_error_alone(tasks, reached)


def test_the_same_forgeries_ruin_a_fit_without_the_screen_more():
    tasks = build(draw_rows(20, features=10, spread=0.1))
    attacks = dict.fromkeys(BYZANTINE, Drown())
    screened = measure_error(tasks, run(tasks, "complete", byzantine=attacks).models, HONEST)
    with pytest.warns(UserWarning, match="believes every summary"):
        credulous = run(tasks, "complete", "mixed-model:robust=false", byzantine=attacks)
    assert 1.2 * screened < measure_error(tasks, credulous.models, HONEST)


def test_ranks_that_hear_only_liars_are_no_worse_off_than_alone():
    tasks = build(draw_rows(16, features=6, spread=0.1))
    honest = list(range(0, 16, 2))
    result = run(tasks, "ring", byzantine=dict.fromkeys(range(1, 16, 2), "forge:aim=mislead"))
    assert measure_error(tasks, result.models, honest) < 1.03 * measure_error_alone(tasks, honest)


def test_liars_cannot_use_a_column_that_a_rank_has_not_seen_vary_when_they_cut_it_off():
    datasets = draw_rows(12, features=6, spread=0.1)
    honest = [0, 4, 8]
    for rank in range(12):
        datasets[rank].x[:, 0] *= 0.0 if rank in honest else 0.3
    tasks = build(datasets)
    result = run(tasks, "ring", byzantine=dict.fromkeys(range(1, 12, 2), "forge:aim=pull"))
    assert measure_error(tasks, result.models, honest) < 1.1 * measure_error_alone(tasks, honest)


def test_a_run_that_is_cut_within_a_pass_resumes_with_the_same_bits(tmp_path):
    common = ("run", "--data", "synthetic:rows=20,features=3,classes=2", "--ranks", "6")
    assert command(*common, "--algorithm", "auto", "--out", str(tmp_path / "whole")).code == 0
    rounds = dmtl.load(tmp_path / "whole").history["round"].max()
    cut = ("--algorithm", "mixed-model", "--rounds", str(rounds // 2), "--out", str(tmp_path / "cut"))
    assert "is finished after" in command(*common, *cut).stderr
    assert command("run", "-q", "--resume", str(tmp_path / "cut"), "--rounds", str(rounds)).code == 0
    check_equal(tmp_path / "whole", tmp_path / "cut", 6)


def test_a_checkpoint_with_a_damaged_summary_is_refused():
    node = dmtl.plan(dmtl.load({"algorithm": "auto", "data": "synthetic"}), 4).node(0)
    saved = make_checkpoint(node.start())
    arrays = flatten_to_arrays(saved)
    arrays["model.store"][0, 20] += 1
    with pytest.raises(dmtl.ResultsError, match="records in the checkpoint are damaged"):
        unflatten_from_arrays(saved, arrays)


@pytest.mark.parametrize(("loss", "passes"), [("least-squares", 1), ("logistic", 3)])
def test_a_model_is_evaluated_once_and_the_history_stays_the_same(loss, passes, monkeypatch):
    tasks = build(draw_rows(8, loss=loss), loss)
    evaluated = []
    monkeypatch.setattr(Gossip, "evaluate", lambda _, state, task: evaluated.append(task) or task.evaluate(state.x))
    history = dmtl.simulate("ring", tasks, "mixed-model").history
    assert len(evaluated) == 8 * (1 + passes)
    monkeypatch.setattr(Gossip, "_keeps_model", False)
    np.testing.assert_equal(history, dmtl.simulate("ring", tasks, "mixed-model").history)
