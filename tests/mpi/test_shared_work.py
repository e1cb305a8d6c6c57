"""What one process computes before round 0, the others neither repeat nor await with a busy core."""

from unittest.mock import patch

import numpy as np
import pytest

from dmtl.algorithms.auto.mixed_model.byzantine import FitRehearsal
from dmtl.mpi import collective
from dmtl.mpi.world import start_mpi
from dmtl.results.storage.files import read_arrays
from tests.support.commands import dmtl
from tests.support.shortcuts import find_run_members

pytestmark = pytest.mark.mpi


def count_trials(out):
    options = "--data synthetic:rows=20,features=3 --ranks 8 --algorithm auto --topology complete --byzantine 3"
    with patch.object(FitRehearsal, "_run_trial", autospec=True, side_effect=FitRehearsal._run_trial) as run_trial:
        done = dmtl("run", *options.split(), "--attack", "forge:aim=mislead", "--out", str(out))
    assert done.code == 0, done.stderr
    return run_trial.call_count


def read_models(folder):
    members = find_run_members(folder)
    return [read_arrays(members[f"rank-{rank:04d}.npz"])["model.x"] for rank in range(8)]


def test_attackers_in_several_processes_try_each_forgery_once_and_do_the_same_harm(shared_job, tmp_path):
    trial_count = count_trials(tmp_path / "simulated")
    assert trial_count >= 6
    assert sorted(shared_job(4, count_trials, tmp_path / "real")) == [0, 0, 0, trial_count]
    assert np.array_equal(read_models(tmp_path / "real"), read_models(tmp_path / "simulated"))


def count_blocking_calls():
    with patch.object(collective, "gather_records", wraps=collective.gather_records) as gather:
        processes = collective.MpiCollective(start_mpi())
        calls_before_the_work = processes.broadcast("table", "tables", lambda: gather.call_count, -1, int)
    return calls_before_the_work, gather.call_count


def test_no_rank_is_in_a_blocking_call_while_two_read_a_table(shared_job):
    assert shared_job(4, count_blocking_calls) == [(1, 1)] * 4
