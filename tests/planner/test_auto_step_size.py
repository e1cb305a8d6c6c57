"""'auto' accepts or chooses the step size of neural networks."""

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.pool import Dataset
from dmtl.planner.methods.step_size import count_ballots
from dmtl.tasks import MLP
from tests.releases.store import models
from tests.support.commands import dmtl as command


def make_plan(algorithm="auto", **settings):
    defaults = {"data": "synthetic", "task": "mlp:hidden=8", "ranks": 3}
    return dmtl.plan(dmtl.load({**defaults, "algorithm": algorithm, **settings}))


def choose_for(rows, make_targets):
    rng = np.random.default_rng(0)
    tasks = []
    for x in rng.standard_normal((5, rows, 10)):
        y = make_targets(x, rng)
        tasks.append(MLP("32").build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], 0)))
    return dmtl.plan(dmtl.load({"algorithm": "auto"}), tasks=tasks).method.step_size


def test_a_strong_signal_gets_long_steps_and_noise_short_ones():
    assert choose_for(100, lambda x, rng: 3 * x.sum(axis=1)) == 0.015
    assert choose_for(100, lambda x, rng: 3 * rng.standard_normal(len(x))) == 0.001


def test_ranks_that_cannot_hold_out_a_row_get_the_default_of_adam():
    assert choose_for(1, lambda x, rng: x[:, 0]) == 0.001


@pytest.mark.parametrize("forged", [[1, 0, 0, 0], [0, 0, 0, np.inf], [np.nan] * 4, [-1e300] * 4, [0] * 4])
def test_forged_ballots_of_a_minority_change_nothing_and_those_of_an_untrusted_majority_raise_nothing(forged):
    honest = [np.eye(4)[1]] * 3
    assert count_ballots(honest + [np.array(forged)] * 2, trusts_majority=True) == 0.003
    assert count_ballots(honest + [np.array(forged)] * 9, trusts_majority=False) in (0.001, 0.003)


@pytest.mark.parametrize("step_size", [0.02, "0.02/sqrt(t)"])
def test_a_given_step_size_is_used(step_size):
    assert make_plan(f"auto:step_size={step_size}").node(0).algorithm.step_size == step_size


def test_a_stream_needs_a_given_step_size():
    with pytest.raises(CompatibilityError, match=r"auto:step_size=0\.01"):
        make_plan(stream=4)
    assert make_plan("auto:step_size=0.01", stream=4).method.step_size == 0.01


def test_a_step_size_that_cannot_be_used_is_refused():
    with pytest.raises(ConfigError, match="this model is linear"):
        make_plan("auto:step_size=0.1", task="least-squares")
    with pytest.raises(ConfigError, match="'auto' step_size is -1"):
        make_plan("auto:step_size=-1")


def test_the_vote_gives_equal_bits_in_one_process_under_mpi_and_after_resuming(tmp_path, shared_job):
    arguments = "run --data produc --tasks 0-4 --loss mlp:hidden=16,batch=8 --algorithm auto --checkpoint-every 2"
    run = arguments.split()
    whole, resumed, parallel = (str(tmp_path / name) for name in ("whole", "resumed", "parallel"))
    command(*run, "--rounds", "6", "--out", whole)
    command(*run, "--rounds", "4", "--out", resumed)
    command("run", "--resume", resumed, "--rounds", "6")
    shared_job(2, *run, "--rounds", "6", "--out", parallel)
    assert models(tmp_path / "whole") == models(tmp_path / "resumed") == models(tmp_path / "parallel")
