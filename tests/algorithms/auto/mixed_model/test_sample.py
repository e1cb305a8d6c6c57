"""The sample that bounds the work of the population's fit, and the memory that commands state for that fit."""

from __future__ import annotations

import re
import tracemalloc

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms._relay import selection
from dmtl.api._fitting.request import Request
from dmtl.cli.check import build_check_sections
from dmtl.core._inference import Caution
from dmtl.core._observations import Observations
from dmtl.planner.plan import plan_for_runner
from dmtl.results.verdict.defence import read_defence
from dmtl.runtime.simulated import run_nodes
from dmtl.stats.mixed.summary import Design
from tests.support.commands import dmtl as command

SETTINGS = {"algorithm": "auto", "data": "synthetic:features=1,rows=9,clusters=1", "topology": "random-regular:d=6"}


@pytest.fixture(autouse=True)
def sample_small_models(monkeypatch):
    monkeypatch.setattr(selection, "SAMPLE_ENTRIES", 0)


def make_plan(ranks=200, **settings):
    return plan_for_runner(dmtl.load(SETTINGS | settings), ranks)


def get_sample(plan):
    return plan.algorithm.session.selection.senders


def test_the_sample_grows_as_rows_get_fewer_and_not_with_the_network():
    assert len(get_sample(make_plan(150))) == len(get_sample(make_plan(300))) == 120
    assert len(get_sample(make_plan(data="synthetic:features=1,rows=4", test=0.0))) == 160


def test_rare_events_need_more_tasks_than_their_rows_suggest():
    def count(events):
        rows = Observations(
            "bernoulli", np.ones((100, 1)), 1.0 * (np.arange(100) < events), np.ones(100), np.zeros(100)
        )
        return selection.count_sufficient(rows, Design("bernoulli", 10, 1, True))

    assert count(2) == 25 * count(50)


@pytest.mark.parametrize("settings", [{"algorithm": "auto:random=1"}, {"algorithm": "auto:nearest=130"}])
def test_runs_that_ask_for_it_keep_all_tasks(settings):
    assert len(get_sample(make_plan(130, **settings))) == 130


def test_a_fit_keeps_all_tasks_also_when_it_is_planned_again(tmp_path):
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(1300, 2)), columns=["x", "y"])
    rows.assign(site=np.arange(1300) // 10).to_csv(tmp_path / "rows.csv", index=False)
    request = Request(data=tmp_path / "rows.csv", target="y", task="site")
    plan = request.plan(request.read_settings(), None)
    assert len(get_sample(plan)) == len(get_sample(plan_for_runner(plan.config))) == 130


@pytest.mark.parametrize(("silent_count", "caution"), [(27, Caution.NONE), (36, Caution.CUT)])
def test_a_rank_becomes_cautious_only_if_clearly_over_a_fifth_of_the_sample_is_missing(silent_count, caution):
    silent_ranks = sorted(get_sample(make_plan()))[-silent_count:]
    plan = make_plan(algorithm="mixed-model:flooding=processes", byzantine=dict.fromkeys(silent_ranks, "silent"))
    assert run_nodes(plan.nodes(range(200)), 1)[0].model.inference.caution == caution


def test_a_run_says_that_ranks_outside_the_sample_were_not_judged(tmp_path):
    outsiders = sorted(set(range(130)) - get_sample(make_plan(130)))
    options = [f"--{key}={value}" for key, value in SETTINGS.items()]
    done = command("run", *options, "--ranks=130", f"--byzantine={outsiders[0]},", f"--out={tmp_path}")
    assert "random sample of 120 of the 130 tasks" in done.stderr
    assert [entry.rank for entry in read_defence(tmp_path).ranks if "not in the sample" in entry.reason] == outsiders


def test_check_states_the_memory_of_the_fit_within_a_factor_of_two():
    plan = make_plan(12, data="synthetic:features=70,rows=110,clusters=1")
    (lines,) = (lines for title, lines in build_check_sections(plan).items() if "memory" in title)
    run_nodes(make_plan(40).nodes(range(40)), 1)  # This loads the modules.
    tracemalloc.start()
    try:
        run_nodes(plan.nodes(range(12)), plan.config.rounds)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert 0.5 < peak_bytes / max(lines[-1].value) < 2


def test_a_batch_job_asks_for_the_memory_of_a_large_fit(tmp_path):
    run = ["--", "run", "--algorithm=auto", "--data=synthetic:features=300,rows=450,tasks=16", f"--out={tmp_path}"]
    assert 16 * 300 < int(re.search(r"--mem=(\d+)M", command("slurm", *run).stdout)[1]) < 16 * 1000
    too_small = command("slurm", "--memory=1G", *run)
    assert "--mem=1G" in too_small.stdout
    assert "Raise it" in too_small.stderr
