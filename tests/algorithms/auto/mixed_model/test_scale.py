"""A process shares records and fits among its ranks, and no bit depends on that."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._relay import selection
from dmtl.algorithms.auto.mixed_model.records import Codec
from dmtl.data import Dataset
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.simulated import run_nodes
from dmtl.stats.mixed import own_task
from dmtl.stats.mixed.alone import fit_ridges
from dmtl.stats.mixed.pooled import fit_pooled
from dmtl.stats.mixed.summary import Design
from dmtl.tasks import LeastSquares
from tests.support.commands import dmtl as command
from tests.support.mixed import build, draw_rows, inference_of, run
from tests.support.runs import check_equal

pytestmark = pytest.mark.filterwarnings("ignore:.*cut off")

JOINT = "mixed-model:flooding=processes"
FAMILIES = {"least-squares": "gaussian", "logistic": "bernoulli", "poisson": "poisson"}


@pytest.mark.parametrize(
    ("loss", "graph", "byzantine"),
    [
        ("least-squares", "star", {}),
        ("logistic", "path", {}),
        ("least-squares", "ring", {2: "forge", 3: "forge", 8: "forge"}),
        ("poisson", "ring", {1: "forge", 7: "forge"}),
        ("least-squares", "ring", {2: "forge:relay=honest", 8: "forge:relay=honest"}),
    ],
)
def test_a_process_that_relays_for_its_ranks_gives_them_the_bits_of_their_own_flooding(loss, graph, byzantine):
    tasks = build(draw_rows(11, features=2, loss=loss), loss)
    each, joint = (run(tasks, graph, method, byzantine=byzantine) for method in ("mixed-model", JOINT))
    assert np.array_equal(joint.models, each.models)
    for rank in range(11):
        np.testing.assert_equal(tuple(inference_of(joint, rank)), tuple(inference_of(each, rank)))


def test_many_ranks_in_one_process_take_one_round_and_decode_no_record(monkeypatch):
    monkeypatch.setattr(Codec, "read", None)
    config = dmtl.load({"algorithm": "auto", "data": "synthetic:rows=6,features=1"})
    plan = plan_for_runner(config, 400)
    assert (plan.config.rounds, plan.config.algorithm["flooding"]) == (1, "processes")
    states = run_nodes(plan.nodes(range(400)), 1)
    assert [len(state.model.inference.ranks) for state in states] == [400] + [1] * 399
    assert dmtl.plan(config, 40).config.algorithm["flooding"] == "ranks", "a user may drive each node by itself"


@pytest.mark.parametrize("method", ["mixed-model", JOINT])
def test_beyond_the_limit_on_bytes_all_ranks_fit_one_sample_that_the_seed_chooses(method, monkeypatch):
    monkeypatch.setattr(selection, "SUMMARY_BYTES", 1)
    tasks = build(draw_rows(24, features=1))
    results = [run(tasks, "path", method, seed=seed) for seed in (0, 1)]
    samples = [{tuple(inference_of(result, rank).ranks) for rank in range(24)} for result in results]
    (sample,), (other_sample,) = samples
    assert len(sample) == 16
    assert sample != other_sample
    only_the_sample = run([tasks[rank] for rank in sample], "complete")
    assert np.array_equal(results[0].models[list(sample)], only_the_sample.models)


def test_an_attacker_outside_the_sample_relays_as_its_attack_says(monkeypatch):
    monkeypatch.setattr(selection, "SUMMARY_BYTES", 1)
    outsiders = sorted(range(20), key=selection.make_tie_breaker(0, 20))[16:]
    result = run(build(draw_rows(20, features=1)), "ring", byzantine=dict.fromkeys(outsiders, "forge:relay=honest"))
    assert all(inference_of(result, rank).rows.all() for rank in range(20))


def test_the_nearest_tasks_of_a_complete_graph_are_not_the_lowest_ranks():
    result = run(build(draw_rows(30, features=1)), "complete", "mixed-model:nearest=10")
    assert np.mean(inference_of(result, 29).ranks) > 10


def test_flooding_by_processes_is_refused_where_the_way_of_a_record_matters():
    with pytest.raises(dmtl.CompatibilityError, match="links lose or delay messages"):
        dmtl.plan(dmtl.load({"algorithm": JOINT, "link": "drop=0.1"}), 4)


@pytest.mark.parametrize("bias", [True, False])
def test_the_ridge_from_sums_is_that_from_rows(bias):
    datasets = [data for rows in (1, 2, 4, 50) for data in draw_rows(3, rows, seed=rows)]
    datasets[-1].x[:, 0] = 3.0
    datasets[-2].y[:] = 7.0
    tasks = [LeastSquares(bias=bias).build(data) for data in datasets]
    summaries = [own.first_summary for own in own_task.make_own_tasks(tasks, Design("gaussian", 4 + bias, 1, bias))]
    for task, ridge in zip(tasks, fit_ridges(summaries, bias), strict=True):
        model, variance = task.alone()
        np.testing.assert_allclose(ridge.model, model, atol=1e-7)
        assert ridge.variances[:4] == pytest.approx(variance, rel=1e-5)


@pytest.mark.parametrize("loss", FAMILIES)
def test_the_pooled_model_from_sums_is_the_ridge_model_of_all_rows(loss):
    datasets = draw_rows(8, 40, loss=loss)
    design = Design(FAMILIES[loss], 5, 1, True)
    tables = [task.rows for task in own_task.make_own_tasks(build(datasets, loss), design)]
    _, pooled = fit_pooled([tables[:2], tables], design, lambda own: own)
    x = np.vstack([data.x for data in datasets])
    y = np.concatenate([data.y for data in datasets])
    (together,) = build([Dataset(x, y, x[:0], y[:0], x[:0], y[:0], datasets[0].classes)], loss)
    np.testing.assert_allclose(pooled, together.alone()[0], atol=1e-8 if design.has_noise else 0.01)


@pytest.mark.parametrize(("method", "cut", "rounds"), [("mixed-model", 2, 8), (JOINT, 1, 3)])
def test_a_run_resumes_where_summaries_get_other_last_bits(method, cut, rounds, tmp_path, monkeypatch):
    classes = 2 * (method == JOINT)
    common = ("run", "-q", "--data", f"synthetic:rows=20,features=2,classes={classes}", "--algorithm", method)
    common += ("--ranks", "7")
    assert command(*common, "--rounds", str(rounds), "--out", str(tmp_path / "whole")).code == 0
    for name in ("same", "moved"):
        assert command(*common, "--rounds", str(cut), "--out", str(tmp_path / name)).code == 0
    assert command("run", "-q", "--resume", str(tmp_path / "same"), "--rounds", str(rounds)).code == 0
    check_equal(tmp_path / "whole", tmp_path / "same", 7)

    compute = own_task.OwnTask.first_summary.func
    rounded = property(lambda task: compute(task)._replace(linear=np.nextafter(compute(task).linear, np.inf)))
    monkeypatch.setattr(own_task.OwnTask, "first_summary", rounded)
    assert command("run", "-q", "--resume", str(tmp_path / "moved"), "--rounds", str(rounds)).code == 0
    whole, moved = (dmtl.load(tmp_path / name) for name in ("whole", "moved"))
    assert all(task.rows for task in moved.summary().tasks)
    np.testing.assert_allclose(moved.models, whole.models, atol=1e-9)


def test_a_finished_run_that_is_given_more_rounds_keeps_its_figures(tmp_path):
    common = ("run", "-q", "--data", "synthetic:rows=20,features=2", "--algorithm", "auto", "--ranks", "5")
    assert command(*common, "--out", str(tmp_path)).code == 0
    before = dmtl.load(tmp_path).summary()
    assert command("run", "-q", "--resume", str(tmp_path), "--rounds", "40").code == 0
    assert before.effects
    assert dmtl.load(tmp_path).summary() == before
