"""What the demonstration says about its data and its steps."""

import numpy as np
import pytest

import dmtl
from benchmarks.suites.demonstration import SETTINGS, STEPS, describe_steps
from dmtl.experiment.settings import merge_options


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
