"""What the demonstration says about its data."""

import numpy as np
import pytest

import dmtl
from benchmarks.suites.demonstration import SETTINGS
from dmtl.experiment.settings import gathered


def test_each_person_trains_on_one_recording_of_every_exercise():
    pytest.importorskip("seglearn")
    plan = dmtl.plan(dmtl.load(gathered({"config": str(SETTINGS)})))
    pool = plan.pool
    for rank, rows in enumerate(plan.rows):
        training_rows = np.bincount(plan.node(rank).task.parts.train.y.argmax(axis=1), minlength=7)
        for exercise, count in enumerate(training_rows):
            _, lengths = np.unique(pool.group[rows][pool.y[rows] == exercise], return_counts=True)
            assert len(lengths) == 2
            assert count in lengths
