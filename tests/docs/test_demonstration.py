"""What the demonstration says about its data and its steps."""

import numpy as np
import pytest

import dmtl
from benchmarks.suites import demonstration
from benchmarks.suites.demonstration import SETTINGS, STEPS, describe_steps
from dmtl.settings.settings import merge_options


def test_each_person_trains_on_one_recording_of_every_exercise():
    pytest.importorskip("seglearn")
    plan = dmtl.plan(dmtl.load(merge_options({"config": str(SETTINGS)})))
    pool = plan.pool
    for rank, rows in enumerate(plan.rows):
        training_rows = np.bincount(plan.node(rank).task.parts.train.y.argmax(axis=1), minlength=7)
        for exercise, count in enumerate(training_rows):
            _, lengths = np.unique(pool.group[rows][pool.y[rows] == exercise], return_counts=True)
            assert len(lengths) == 2
            assert count in lengths


def test_both_defences_are_compared_with_the_attacked_run():
    sentences = list(describe_steps([0.36, 0.26, 0.57, 0.27, 0.29]))
    assert sentences[2].endswith("rises from 0.26 to 0.57.")
    assert sentences[3].endswith("falls from 0.57 to 0.27.")
    assert sentences[4].endswith("falls from 0.57 to 0.29.")
    assert list(describe_steps([0.36, 0.26, 0.57, 0.27, 0.6]))[4].endswith("rises from 0.57 to 0.60.")


def test_the_screened_step_keeps_the_method_of_the_attacked_one():
    pytest.importorskip("seglearn")
    options = {"config": str(SETTINGS)}
    methods = {}
    for step in STEPS[1:4]:
        options |= step.change
        methods[step.name] = dmtl.plan(dmtl.load(merge_options(options))).config.algorithm
    assert methods["4-screened"] == methods["3-attacked"]


def test_each_attacked_step_gets_a_measured_verdict(tmp_path, monkeypatch, capsys):
    pytest.importorskip("seglearn")
    short_steps = [
        step._replace(change={**step.change, "rounds": 6}) if "rounds" in step.change else step for step in STEPS
    ]
    monkeypatch.setattr(demonstration, "STEPS", short_steps)
    demonstration.run_steps(tmp_path, seed=0, quiet=True)
    demonstration.print_report(tmp_path)
    _, summaries, _ = demonstration.read_steps(tmp_path)
    printed = " ".join(capsys.readouterr().out.split())
    for summary in summaries[2:]:
        assert summary.defence.twin == "honest"
        assert f"Verdict: {summary.defence.outcome}." in printed
    assert "unknown" not in (tmp_path / "report.html").read_text("utf-8")
