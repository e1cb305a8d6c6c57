"""'empirical-bayes' with sealed records: its parts against oracles, and what it gains and withstands."""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import networkx as nx
import numpy as np
import pytest
from scipy import sparse
from scipy.linalg import helmert

import dmtl
from dmtl.algorithms._relay.seal import Author, Seals
from dmtl.algorithms.auto.empirical_bayes import averaging
from dmtl.algorithms.auto.empirical_bayes.candidates import propose_directions, propose_local_ridges
from dmtl.algorithms.auto.empirical_bayes.judging import Judge
from dmtl.algorithms.auto.empirical_bayes.records import (
    HEADER_LENGTH,
    Store,
    count_record_numbers,
    encode_payload,
    encode_record,
)
from dmtl.algorithms.auto.empirical_bayes.rows import build_least_squares_rows
from dmtl.data import Dataset
from dmtl.settings.config import parse_config
from dmtl.study.kept import build_linear_task, compute_test_error
from dmtl.tasks import LeastSquares
from tests.algorithms.auto.empirical_bayes.test_empirical_bayes import drawn
from tests.support.commands import dmtl as command

SEALED = "empirical-bayes:sealed=true"
VIEW = dmtl.plan(dmtl.Config(), ranks=4).topology.view(0)


@cache
def draw_sparse(ranks=8, rows=30, features=150, is_shared=True):
    rng = np.random.default_rng(1)
    datasets = []
    for _ in range(ranks):
        x = rng.normal(size=(rows + 300, features))
        support = np.arange(4) if is_shared else rng.permutation(features)[:2]
        y = x[:, support] @ rng.choice([-2.0, 2.0], len(support)) / np.sqrt(len(support)) + rng.normal(size=len(x))
        datasets.append(Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], 0))
    return datasets


def fit(datasets, method=SEALED, **settings):
    tasks = [build_linear_task(data) for data in datasets]
    return dmtl.simulate(nx.complete_graph(len(tasks)), tasks, method, curves=False, **settings).models


def against_ridge(datasets, models, ranks=None):
    tasks = [build_linear_task(data) for data in datasets]
    ranks = ranks or range(len(tasks))
    return compute_test_error(tasks, models, ranks) / compute_test_error(
        tasks, [task.solution for task in tasks], ranks
    )


@pytest.mark.parametrize("shape", [(12, 30), (30, 6)])
@pytest.mark.parametrize("kind", [np.asarray, sparse.csr_array])
def test_the_evidence_of_each_prior_is_that_of_its_covariance_matrix(shape, kind):
    rng = np.random.default_rng(0)
    x = rng.normal(1, 1, size=shape)
    y = x[:, 0] + rng.normal(size=len(x))
    task = LeastSquares().build(Dataset(kind(x), y, kind(x[:0]), y[:0], kind(x[:0]), y[:0], 0))
    rows = build_least_squares_rows(task, np.zeros(task.dim))
    family = propose_directions(rows, propose_local_ridges(rows)[0], rng.normal(size=(3, shape[1], 1)), 1.0)
    logs = averaging._Table(rows, [family]).compute_log_posteriors(rows.y)[0]

    x, y = helmert(len(y)) @ x, helmert(len(y)) @ y
    expected = []
    for probability, combinations, is_mean in family.directions:
        for combination in combinations:
            scores = x @ (combination @ family.models[..., 0]).T
            strength = averaging.STRENGTHS[1] * (averaging._MEAN_STRENGTH_FACTOR if is_mean else 1)
            covariance = np.eye(len(y)) + averaging.SPREADS[4] * len(y) * x @ x.T / np.sum(x**2)
            covariance += strength * len(y) * scores @ scores.T / np.sum(scores**2)
            residuals = y - is_mean * scores[:, 0]
            misfit = np.linalg.slogdet(covariance)[1] + len(y) * np.log(
                residuals @ np.linalg.solve(covariance, residuals)
            )
            expected.append(np.log(probability / len(combinations)) - misfit / 2)
    assert np.ptp(logs[4, 1] - expected) < 1e-8


@pytest.mark.parametrize("shape", [(12, 30), (30, 6)])
@pytest.mark.parametrize("kind", [np.asarray, sparse.csr_array])
def test_a_z_score_is_that_of_generalised_least_squares_on_the_other_features(shape, kind):
    rng = np.random.default_rng(0)
    x = rng.normal(size=shape)
    y = x[:, 0] + rng.normal(size=len(x))
    task = LeastSquares().build(Dataset(kind(x), y, kind(x[:0]), y[:0], kind(x[:0]), y[:0], 0))
    rows = build_least_squares_rows(task, np.zeros(task.dim))
    relevance = rng.lognormal(size=shape[1])
    prior = relevance * rows.damping
    covariance = np.linalg.inv(rows._replace(damping=prior).invert_ridge_kernel()[0])
    expected = []
    for column, variance in zip(rows.take(np.arange(shape[1])).T, prior, strict=True):
        solved = np.linalg.solve(covariance - variance * np.outer(column, column), column)
        expected.append(abs(solved @ rows.y[:, 0]) / np.sqrt(solved @ column))
    np.testing.assert_allclose(rows.compute_z_scores(relevance), expected)


def test_columns_that_are_huge_in_one_row_leave_a_record_as_it_is():
    data = draw_sparse()[0]
    spiked = replace(data, x=data.x.copy())
    spiked.x[np.arange(10), np.arange(140, 150)] = 1000
    records = [Judge(build_linear_task(one), np.zeros(151)).compute_first_record()[0][:140] for one in (data, spiked)]
    assert np.linalg.norm(records[1] - records[0]) < 0.3 * np.linalg.norm(records[0])


def test_the_boundary_lies_midway_between_a_rare_and_a_common_class_that_are_far_apart():
    rng = np.random.default_rng(0)
    y = (np.arange(40) < 5).astype(np.float64)
    x = rng.normal(size=(40, 60))
    x[:, 0] = 3 * y + 0.2 * x[:, 0]
    task = build_linear_task(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], 2))
    model = Judge(task, np.zeros(61)).fit_sealed_model(np.zeros((0, count_record_numbers(task))), VIEW).model
    assert -model[-1] / model[0] == pytest.approx(1.5, abs=0.4)


def issue_records(*editions, other_seal=b"", secret=b""):
    """Return the seals of a run, and different records of rank 3, which has sealed the first of them."""
    task = build_linear_task(draw_sparse()[0])
    author = Author(3, b"rows", secret)
    payloads = [encode_payload(task, np.full(5, index), np.ones(5)) for index in range(len(editions))]
    seals = Seals("test")
    seals.accept([other_seal, b"", b"", seals.announce(author, payloads[0])])
    return seals, [encode_record(seals.issue(author, *pair)) for pair in zip(payloads, editions, strict=True)]


def test_a_record_is_of_one_run_and_its_seal_cannot_be_guessed():
    seals, (first, later) = issue_records(0, 1)
    empty = Store(first[None][:0], np.zeros(0, np.int64))
    replayed = issue_records(0, 1, other_seal=bytes(64))[1][1]
    guessed = issue_records(0, secret=b"another")[1][0]
    np.testing.assert_array_equal(empty.add([guessed, first, replayed, later], seals).records, [first, later])


def test_two_versions_of_a_record_are_relayed_and_exclude_their_author_for_good():
    seals, records = issue_records(0, 1, 1, 1, 2)
    empty = Store(records[0][None][:0], np.zeros(0, np.int64))
    assert len(empty.add(records[:2], seals).get_first_and_latest(excluded_origin=0)[0]) == 1
    store = empty.add(records, seals)
    np.testing.assert_array_equal(store.records[store.choose_next_records()], records[:3])
    assert len(store.get_first_and_latest(excluded_origin=0)[0]) == 0


def test_a_relay_can_alter_no_record_and_an_author_not_its_first():
    task = build_linear_task(draw_sparse()[0])
    seals, (first, other_first, later) = issue_records(0, 0, 1)
    empty = Store(np.zeros((0, count_record_numbers(task)), np.float32), np.zeros(0, np.int64))
    assert empty.add([other_first, later], seals) is empty
    store = empty.add([first], seals)
    for place in (0, 1, 2, HEADER_LENGTH, -1):
        for change in (0.5, 1.0, -300.0, 1e30):
            altered = later.astype(np.float64)
            altered[place] += change
            assert store.add([altered], seals) is store
    np.testing.assert_array_equal(store.add([other_first, later, later], seals).records, [first, later])


def test_an_echo_in_every_later_record_costs_no_more_than_the_allowance():
    judges = [Judge(task, task.solution) for task in map(build_linear_task, draw_sparse(is_shared=False))]
    task = build_linear_task(draw_sparse(is_shared=False)[0])
    author = Author(0, b"", b"")
    payloads = [encode_payload(task, *judge.compute_first_record()) for judge in judges]
    first = np.array([encode_record(author.write(payload, 0)) for payload in payloads])
    own = first[:1, HEADER_LENGTH:][:, :150].astype(np.float64)
    latest = first[1:].copy()
    latest[:, HEADER_LENGTH:][:, :150] = own + 2 * own.std() * np.random.default_rng(0).normal(size=150)
    latest[:, HEADER_LENGTH + task.dim :] = first[0, HEADER_LENGTH + task.dim :]
    sealed = judges[0].fit_sealed_model(first[1:], VIEW)
    fooled = judges[0].fit_final_model(
        sealed._replace(allowance=np.inf), first[1:], latest, own, (np.ones(151), 1e3), VIEW
    )
    guarded = judges[0].fit_final_model(sealed, first[1:], latest, own, (np.ones(151), 1e3), VIEW)
    assert task.evaluate(fooled)["test_rmse"] > 3 * task.evaluate(sealed.model)["test_rmse"]
    assert judges[0].rows.measure(guarded - sealed.model) == pytest.approx(sealed.allowance)
    assert task.evaluate(guarded)["test_rmse"] < 1.05 * task.evaluate(sealed.model)["test_rmse"]


@pytest.mark.parametrize(("is_shared", "limit"), [(True, 0.4), (False, 0.4)])
def test_wide_tasks_find_their_features(is_shared, limit):
    datasets = draw_sparse(is_shared=is_shared)
    assert against_ridge(datasets, fit(datasets, "auto:summaries=false")) < limit


@pytest.mark.parametrize("classes", [0, 2, 3])
def test_similar_wide_tasks_gain(classes):
    datasets = drawn(rows=40, features=130, classes=classes, ranks=8, noise=0.5)
    assert against_ridge(datasets, fit(datasets)) < (0.95 if classes else 0.5)


@pytest.mark.parametrize(("aim", "features"), [("erase", 130), ("echo", 130), ("pull", 8)])
def test_four_honest_ranks_among_five_forgers_do_no_worse_than_alone(aim, features):
    datasets = drawn(rows=20, features=features, ranks=9)
    models = fit(datasets, byzantine="4,5,6,7,8", attack=f"forge:aim={aim}")
    assert against_ridge(datasets, models, range(4)) < 1.05


def test_ranks_with_one_row_or_equal_targets_have_models():
    datasets = drawn(rows=[1, 2, 3, 10, 10, 10, 10, 10], ranks=8)
    datasets[3] = replace(datasets[3], y=np.full(10, 2.0))
    models = fit(datasets)
    assert against_ridge(datasets, models, range(3)) < 0.6
    np.testing.assert_allclose(models[3], np.r_[np.zeros(8), 2], atol=1e-9)


def test_auto_says_where_it_cannot_have_seals():
    settings = {"data": "exam", "tasks": "0-3", "compressor": "top-k"}
    plan = dmtl.plan(parse_config(settings | {"algorithm": "auto"}))
    assert not plan.config.algorithm["sealed"]
    assert "It needs an honest majority, because sealed records cannot be compressed" in plan.notes[0]
    with pytest.raises(dmtl.CompatibilityError, match="sealed=true, but sealed records cannot be compressed"):
        dmtl.plan(parse_config(settings | {"algorithm": SEALED}))


def test_targets_of_the_same_rows_do_not_confirm_each_others_noise(tmp_path):
    rng = np.random.default_rng(0)
    names = [f"y{target}" for target in range(6)]
    table = np.c_[rng.normal(size=(200, 140)), rng.normal(size=(200, 1)) + 0.3 * rng.normal(size=(200, 6))]
    header = ",".join([*(f"x{column}" for column in range(140)), *names])
    np.savetxt(tmp_path / "noise.csv", table, delimiter=",", header=header, comments="")
    data = f"{tmp_path / 'noise.csv'},target={'+'.join(names)}"
    assert (
        command("run", "--data", data, "--algorithm", SEALED, "--test", "0.6", "--out", str(tmp_path / "run")).code == 0
    )
    run = dmtl.Trained(tmp_path / "run")
    assert np.mean([np.sum(run.model(task).models[0, :-1] ** 2) for task in run.tasks]) < 0.05


def test_a_resumed_run_has_the_same_bits(tmp_path):
    options = ["--data", "synthetic:rows=15,features=130", "--ranks", "4", "--algorithm", "auto:summaries=false"]
    options += ["--byzantine", "1", "--attack", "forge:aim=echo", "--link", "drop=0.2"]
    assert command("run", *options, "--out", str(tmp_path / "whole")).code == 0
    assert command("run", *options, "--rounds", "30", "--out", str(tmp_path / "parts")).code == 0
    assert command("run", "--resume", str(tmp_path / "parts"), "--rounds", "60").code == 0
    whole, parts = (dmtl.Trained(tmp_path / name) for name in ("whole", "parts"))
    for task in whole.tasks:
        np.testing.assert_array_equal(whole.model(task).models, parts.model(task).models)


@pytest.mark.slow
def test_the_advice_beyond_the_limit_works():
    x = sparse.random_array((20, 500_001), density=1e-5, format="csr", rng=0)
    tasks = [LeastSquares().build(Dataset(x, np.arange(20.0), x[:0], np.zeros(0), x[:0], np.zeros(0), 0))] * 2
    with pytest.raises(dmtl.CompatibilityError, match=r"up to 500,000 parameters.*network-lasso"):
        dmtl.simulate("ring", tasks, "auto")
    models = dmtl.simulate("ring", tasks, "network-lasso", rounds=20, curves=False).models
    assert tasks[0].loss(models[0]) < tasks[0].loss(0 * models[0]) / 2


def test_auto_leaves_the_mixed_model_only_where_wide_tasks_are_sparse():
    def choose(datasets, algorithm="auto"):
        config = parse_config({"algorithm": algorithm, "topology": "complete"})
        return dmtl.plan(config, tasks=[build_linear_task(data) for data in datasets]).config.algorithm["name"]

    assert choose(draw_sparse(is_shared=False)) == "empirical-bayes"
    assert choose(draw_sparse(is_shared=False), "auto:random=1") == "mixed-model"
    assert choose(draw_sparse(rows=70, features=60, is_shared=False)) == "mixed-model"
    assert choose(drawn(rows=30, features=150)) == "mixed-model"


@pytest.mark.parametrize(("present", "redundancy"), [(2, 5.0), (3, 2.5), (6, 1.0)])
def test_classes_that_a_task_lacks_are_no_evidence(present, redundancy):
    x = np.random.default_rng(0).normal(size=(12, 30))
    y = np.arange(12.0) % present
    task = build_linear_task(Dataset(x, y, x[:0], y[:0], x, y, 6))
    rows = build_least_squares_rows(task, np.zeros(task.dim))
    assert averaging._Table(rows, propose_local_ridges(rows)).redundancy == pytest.approx(redundancy)


@pytest.mark.parametrize("classes", [0, 4])
def test_features_that_only_tell_a_few_recordings_apart_are_not_selected(classes):
    rng = np.random.default_rng(3)
    recordings = np.r_[np.arange(4).repeat(30), 4:404]
    y = recordings % 4
    x = 0.4 * rng.normal(size=(4, 100))[y] + rng.normal(size=(404, 100))[recordings]
    x += rng.random(100) * rng.normal(size=x.shape)
    y = y.astype(np.float64)
    task = build_linear_task(
        Dataset(x[:120], y[:120], x[:0], y[:0], x[120:], y[120:], classes, split_groups=recordings[:120])
    )
    ridge = task.alone()[0]
    ungrouped = build_linear_task(Dataset(x[:120], y[:120], x[:0], y[:0], x[120:], y[120:], classes))
    models = (
        ridge,
        Judge(task, ridge).fit_without_records()[0],
        Judge(ungrouped, ridge).fit_without_records()[0],
    )
    of_ridge, by_groups, by_rows = (task.evaluate(model)["test_loss" if classes else "test_rmse"] for model in models)
    assert by_groups < 1.05 * of_ridge < by_rows


def test_only_groups_with_one_target_count_as_one_observation_also_among_many_equal_tasks(tmp_path):
    row = np.arange(80)
    arrays = {"X": np.c_[row % 3, row % 7], "y": np.where(row < 76, row, 0) + 0.5, "task": row // 8, "group": row // 4}
    np.savez(tmp_path / "rows.npz", **arrays)
    plan = dmtl.plan(parse_config({"data": str(tmp_path / "rows.npz"), "test": 0.0, "algorithm": "local"}))
    assert [plan.node(rank).task._get_observations().repeats for rank in range(10)] == [1.0] * 9 + [8 / 5]
