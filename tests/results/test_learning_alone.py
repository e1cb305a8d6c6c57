"""The one baseline of runs, reports, studies and fits."""

import json
import re

import numpy as np
import pandas as pd
import pytest

from dmtl import fit, plan
from dmtl.core.errors import ConfigError
from dmtl.data.collective import Collective
from dmtl.planner.methods.alone import score_baseline
from dmtl.results.scores.formatting import format_number
from dmtl.settings.config import parse_config
from dmtl.study._references import make_baseline_config
from dmtl.study.runs import run_once
from tests.support.commands import dmtl

STATES = {"data": "produc", "tasks": "0-9", "test": 0.7, "topology": "complete"}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def list_errors(settings, metric="test_rmse"):
    done = run_once("", settings)
    assert done.rows, done.why
    return [row[metric] for row in done.rows]


def record(settings, ranks=None):
    run = plan(parse_config({"algorithm": "laplacian", "rounds": 1} | settings))
    return score_baseline(run, run.nodes(ranks or range(run.topology.size)))


def test_run_report_and_study_count_gains_against_the_strongest_local_model():
    settings = STATES | {"algorithm": "auto"}
    unheard = np.mean(list_errors(settings | {"link": "drop=0.999999"}))
    alone = np.mean(list_errors(make_baseline_config(settings)))
    assert alone == pytest.approx(unheard)
    for loss in ("least-squares", "least-squares:l2=auto"):
        assert alone < np.mean(list_errors(STATES | {"algorithm": "local", "task": loss, "rounds": 2000}))
    said = dmtl("run", *(f"--{key}={value}" for key, value in settings.items()), "--out", "run").stderr
    assert f"dmtl: learning alone: {format_number(alone)}\n" in said
    (report,) = json.loads(dmtl("report", "run", "--json").stdout)["runs"]
    assert report["error"] + report["gain"] == pytest.approx(alone)


@pytest.mark.parametrize(
    ("loss", "width"), [("logistic", 4), ("softmax", 4), ("poisson", 4), ("negative-binomial", 4), ("softmax", 210)]
)
def test_the_recorded_baseline_is_the_run_of_local_for_every_loss(loss, width):
    rng = np.random.default_rng(0)
    y = rng.integers(2 if loss == "logistic" else 3, size=120)
    np.savez("rows.npz", X=rng.normal(size=(120, width)) + y[:, None] / 3, y=y, task=np.arange(120) % 3)
    settings = {"data": "rows.npz", "task": loss}
    recorded = record(settings)
    errors = list_errors(settings | {"algorithm": "local:best=true"}, "test_loss")
    assert [recorded[rank]["test_loss"] for rank in range(3)] == pytest.approx(errors)
    if width == 4:
        unheard = list_errors(settings | {"algorithm": "auto", "link": "drop=0.999999"}, "test_loss")
        assert unheard == pytest.approx(errors)
    assert len(record(settings | {"held_out": 0.3})) == 3


def test_the_baseline_learns_from_rows_that_a_run_holds_out():
    settings = STATES | {"standardise": "none", "targets": "none", "test": 0.3}
    holding = record(settings | {"held_out": 0.3})
    assert len(holding) == 10
    for rank, scores in record(settings).items():
        assert holding[rank] == pytest.approx(scores, rel=1e-5)


def test_a_sample_of_ranks_is_the_same_in_any_process_and_is_named(monkeypatch):
    monkeypatch.setattr("dmtl.planner.methods.alone._SAMPLED_RANKS", 4)
    monkeypatch.setattr("dmtl.planner.methods.alone._MAX_GRAM_ENTRIES", 0)
    assert record(STATES) == record(STATES, range(3)) | record(STATES, range(3, 10))
    said = dmtl("run", "--ranks", "10", "--rounds", "5", "--out", "run").stderr
    assert "on 4 of these ranks, where this run has" in said


@pytest.mark.parametrize(
    ("method", "advice", "remedy"),
    [
        ("dmtrl:strength=1", "--tune choose its strength", "dmtrl:strength=0.01"),
        ("pmtl:strength=1", "--tune", "pmtl:strength=0.01"),
        ("dsml", "threshold=0", "dsml:threshold=0"),
    ],
)
def test_a_run_that_loses_names_a_setting_that_helps(method, advice, remedy):
    options = ("--data", "synthetic:rows=40", "--ranks", "10", "--topology", "complete", "--rounds", "400")
    said = dmtl("run", *options, "--algorithm", method, "--out", "default").stderr
    assert advice in said.partition("this run is worse than alone")[2]
    mended = dmtl("run", *options, "--algorithm", remedy, "--out", "mended").stderr
    before, after = (float(re.search(r"of 10 ranks: (\S+)", text)[1]) for text in (said, mended))
    assert after < 0.85 * before


@pytest.mark.parametrize(
    "change",
    [{"task": "mlp"}, {"task": "hinge", "data": "synthetic:classes=2"}, {"algorithm": "local:best=true,steps=2"}],
)
def test_the_best_model_is_refused_where_there_is_none(change):
    with pytest.raises(ConfigError, match="has best=true"):
        plan(parse_config({"algorithm": "local:best=true", "ranks": 3} | change)).node(0).start()


def draw_unrelated_sites(sites, columns):
    rng = np.random.default_rng(5)
    site = np.arange(sites).repeat(45)
    x = rng.normal(size=(len(site), columns))
    signal = 2 * x[np.arange(len(site)), site] - 2 * x[np.arange(len(site)), site + sites]
    return pd.DataFrame(x).add_prefix("x").assign(site=site, y=signal + rng.normal(size=len(site)))


@pytest.mark.filterwarnings("ignore")
def test_a_fit_claims_no_gain_for_unrelated_sparse_sites():
    score = fit(draw_unrelated_sites(4, 70), target="y", task="site", folds=3).summary().validation.scores[0]
    assert score.alone < 1.05 * score.model


@pytest.mark.filterwarnings("ignore")
def test_the_classical_model_has_the_same_baseline_as_auto():
    table = draw_unrelated_sites(4, 12).assign(y=lambda rows: rows.y > 0)
    forms = ({}, {"random": "1", "robust": False})
    auto, classical = (fit(table, target="y", task="site", folds=2, **form).summary().validation for form in forms)
    assert classical.scores[0].alone == pytest.approx(auto.scores[0].alone)


@pytest.mark.parametrize(
    "change",
    [
        {"standardise": "own"},
        {"standardise": "none"},
        {"algorithm": "diffusion", "screen": "loss-weighted"},
        {"algorithm": "empirical-bayes", "standardise": "own", "held_out": 0.3},
        {"tune": "auto", "rounds": 0, "standardise": "own"},
        {"screen": "auto", "byzantine": {8: "push", 9: "push"}},
        {"algorithm": "auto", "rounds": 0, "byzantine": {8: "forge", 9: "forge"}},
    ],
    ids=str,
)
def test_the_baseline_of_a_rank_does_not_depend_on_the_run_beside_it(change):
    expected = list_errors(STATES | {"algorithm": "local:best=true"})
    recorded = record(STATES | change | {"truthful_scales": False})
    assert [recorded[rank]["test_rmse"] for rank in range(8)] == pytest.approx(expected[:8])


def test_attackers_do_not_distort_a_run_of_learning_alone():
    settings = STATES | {"algorithm": "local:best=true"}
    attacked = settings | {"byzantine": {8: "push", 9: "push"}}
    assert list_errors(attacked)[:8] == list_errors(settings)[:8]


def write_sites(has_gaps=False):
    rng = np.random.default_rng(0)
    task = np.arange(4).repeat(24)
    x = rng.normal(size=(96, 5)) * rng.uniform(0.3, 3, size=(4, 5))[task]
    y = x @ rng.normal(size=5) + 3 * rng.normal(size=96)
    x[(rng.random(x.shape) < 0.1) & has_gaps] = np.nan
    np.savez("rows.npz", X=x, y=y, task=task)
    return "rows.npz,missing=mean" if has_gaps else "rows.npz"


def test_the_baseline_with_gaps_does_not_depend_on_the_scale():
    settings = {"data": write_sites(has_gaps=True)}
    recorded = record(settings | {"standardise": "own", "held_out": 0.3})
    expected = list_errors(settings | {"algorithm": "local:best=true"})
    assert [recorded[rank]["test_rmse"] for rank in range(4)] == pytest.approx(expected)


@pytest.mark.parametrize("model", [{"features": "rbf"}, {"task": "least-squares:bias=false"}])
def test_a_scale_that_is_part_of_the_model_is_that_of_the_baseline_too(model):
    settings = {"data": write_sites(), "standardise": "none", "algorithm": "laplacian"} | model
    expected = list_errors(settings | {"algorithm": "local:best=true"})
    assert [scores["test_rmse"] for _, scores in sorted(record(settings).items())] == pytest.approx(expected)
    assert list_errors(make_baseline_config(settings)) == expected


def test_sites_that_limit_what_they_disclose_have_the_right_baseline_or_none():
    with np.load(write_sites()) as rows:
        for task in range(4):
            np.savez(f"site{task}.npz", X=rows["X"][rows["task"] == task], y=rows["y"][rows["task"] == task])
    settings = {"data": "file:site{task}.npz"}
    assert len(record(settings)) == 4
    assert not record(settings | {"standardise": "own"})


def test_a_local_run_on_another_scale_is_not_taken_for_learning_alone():
    options = [f"--{key}={value}" for key, value in STATES.items()]
    dmtl("run", *options, "--algorithm", "local:best=true", "--standardise", "own", "--out", "own")
    dmtl("run", *options, "--algorithm", "laplacian", "--rounds", "5", "--out", "run")
    assert "on the common scale; a fairer one is" in " ".join(dmtl("report", "own", "run").stdout.split())


def record_on_ranks(settings):
    """Return the baseline of this process, and the number of its collective calls before round 0."""
    from mpi4py import MPI

    class Counting(Collective):
        calls = 0

        def exchange(self, topic, fact):
            self.calls += 1
            return MPI.COMM_WORLD.allgather(fact)

    collective = Counting(MPI.COMM_WORLD.rank, MPI.COMM_WORLD.size)
    run = plan(parse_config(settings), seat=collective)
    run.agree()
    return score_baseline(run, [run.node(rank) for rank in run.held]), collective.calls


@pytest.mark.mpi
@pytest.mark.parametrize("source", ["file", "synthetic:tasks=4,rows=20"])
@pytest.mark.parametrize(
    "change", [{"standardise": "own"}, {"held_out": 0.3}, {"byzantine": {3: "sign-flip"}}], ids=str
)
def test_ranks_have_the_baseline_of_a_simulation_without_a_further_collective_call(
    source, change, tmp_path, shared_job
):
    data = str(tmp_path / write_sites(has_gaps=True)) if source == "file" else source
    settings = {"data": data, "algorithm": "laplacian", "rounds": 1, "truthful_scales": False} | change
    scores, calls = zip(*shared_job(4, record_on_ranks, settings), strict=True)
    assert {rank: own[rank] for own in scores for rank in own} == record(settings)
    assert calls[0] == shared_job(4, record_on_ranks, settings | {"baseline": False})[0][1]
