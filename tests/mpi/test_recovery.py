"""Real deaths under methods that cannot simply go on: the survivors start again, or stop and say why."""

from __future__ import annotations

import signal
from pathlib import Path

import numpy as np
import pytest

from dmtl.runtime.simulated import run_nodes
from tests.mpi.jobs import DATA, check_as_if_never_stopped, events, plan_of, send, wait_for_round
from tests.mpi.test_return import RUN, dmtl, kill_and_join
from tests.support.runs import final
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi


def undisturbed(folder: Path, rounds: int = 0) -> list[np.ndarray]:
    plan = plan_of(folder)
    return [
        state.x for state in run_nodes([plan.node(k) for k in range(plan.topology.size)], rounds or plan.config.rounds)
    ]


def test_survivors_in_processes_of_several_tasks_reach_their_own_minimiser(mpirun, ulfm, gate, tmp_path):
    gate.close(100)
    out, flags = tmp_path / "out", ("--ranks", "24", "--algorithm", "mean-regularised", "--rounds", "1500")
    process = mpirun(3, *DATA, *flags, "--eval-every", "10", "--out", str(out), launcher=ulfm, wait=False)
    wait_for_round(process, out, [0], 20)
    dead = [rank for rank in range(24) if events(out, rank)[0]["pid"] == events(out, 0)[0]["pid"]]
    send(out, signal.SIGKILL, 0)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    assert printed.count("that it can reach started 'mean-regularised' again") == 1, printed
    plan, alive = plan_of(out), [rank for rank in range(24) if rank not in dead]
    models = np.array([final(out, rank)["model.x"] for rank in alive])
    gradients = np.array([plan.node(rank).task.grad(x) for rank, x in zip(alive, models, strict=True)])
    pull = plan.absolute_method.strength * (models - models.mean(axis=0))
    pull[:, models.shape[1] - plan.node(0).task.intercepts :] = 0
    assert np.abs(gradients + pull).max() < 1e-6 < np.abs(gradients).max()


@pytest.mark.slow
def test_after_a_return_tracked_sums_lead_to_the_undisturbed_models(gate, tmp_path):
    gate.slow_down(120)
    out = tmp_path / "out"
    process = dmtl("launch", "-n", "5", "--", *DATA[3:], *RUN, "--algorithm", "gradient-tracking", "--out", str(out))
    kill_and_join(process, gate, out, victim=2)
    for rank, x in enumerate(undisturbed(out)):
        assert np.allclose(final(out, rank)["model.x"], x, atol=1e-6)


def test_a_death_too_late_to_start_again_stops_the_run_which_resumes_exactly(mpirun, ulfm, gate, tmp_path):
    gate.close(190)
    out = tmp_path / "out"
    flags = ("--algorithm", "famo", "--rounds", "300", "--eval-every", "10", "--checkpoint-every", "50")
    process = mpirun(5, *DATA, *flags, "--out", str(out), launcher=ulfm, wait=False)
    wait_for_round(process, out, [2], 160)
    send(out, signal.SIGKILL, 2)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 4, printed
    assert printed.count("the run has stopped with its last sound models") == 1, printed
    assert events(out, 0)[-1]["event"] == "end"
    again = dmtl("run", "--resume", str(out), "--quiet")
    assert again.communicate(timeout=TIMEOUT) == ("", "")
    check_as_if_never_stopped(out)


def test_ranks_that_cannot_regroup_stop_with_undisturbed_models_and_take_nobody_back(mpirun, ulfm, gate, tmp_path):
    gate.close(100)
    out = tmp_path / "out"
    flags = ("--algorithm", "gradient-tracking", "--compress", "bfloat16", "--topology", "path")
    process = mpirun(4, *DATA, *RUN, *flags, "--out", str(out), launcher=ulfm, wait=False)
    wait_for_round(process, out, range(4), 20)
    send(out, signal.SIGKILL, 0)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 4, printed
    assert printed.count("which they cannot with compressed messages") == 1, printed
    for rank in (1, 2, 3):
        state = final(out, rank)
        assert np.array_equal(state["model.x"], undisturbed(out, int(state["round"]))[rank])
    refused = dmtl("rejoin", str(out), "--rank", "0")
    assert "rank 0 cannot return" in refused.communicate(timeout=TIMEOUT)[1]
    assert refused.returncode == 2
