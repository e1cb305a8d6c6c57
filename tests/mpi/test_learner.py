"""Learners on real ranks, whose sensors differ."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.mpi

SCRIPT = """
import os, signal, sys, time
from pathlib import Path
import dmtl

fault, folder = sys.argv[1], Path(sys.argv[2])
with dmtl.join(topology="complete", out=folder / "run") as peer:
    learner = peer.learner(1)
    peer.restore(learner=learner)
    while peer.rank == 2 and fault == "slow" and len([*folder.glob("done-*")]) < 2:
        time.sleep(0.01)
    for row in range(60):
        if (peer.rank, row, fault) == (2, 5, "dead"):
            os.kill(os.getpid(), signal.SIGKILL)
        learner.partial_fit([[row % 3]], [row % 3])
    (folder / f"done-{peer.rank}").write_text(f"{learner.predict([[2]])[0]:.1f}")
"""


def run_script(mpirun, folder, fault, *options, flags=()):
    (folder / "train.py").write_text(SCRIPT)
    mpirun(3, str(folder / "train.py"), fault, str(folder), *options, launcher=flags)
    return [path.read_text() for path in folder.glob("done-*")]


def test_asynchronous_ranks_finish_before_a_slow_sensor_has_its_first_row(mpirun, tmp_path):
    assert run_script(mpirun, tmp_path, "slow", "--dmtl", "--transport", "async") == ["2.0"] * 3


def test_a_dead_rank_stops_no_other(mpirun, ulfm, tmp_path):
    assert run_script(mpirun, tmp_path, "dead", flags=ulfm) == ["2.0"] * 2


def test_every_sensor_of_the_example_gains(mpirun, tmp_path):
    done = mpirun(5, str(Path(__file__).parents[2] / "examples/sensors.py"), "--dmtl", "--out", str(tmp_path / "run"))
    assert done.returncode == 0, done.stderr
    errors = re.findall(r"MSE ([\d.]+), alone ([\d.]+)", done.stdout)
    ratios = [float(error) / float(alone) for error, alone in errors]
    assert [ratio < 1 for ratio in ratios] == [True] * 5
    assert sum(ratios) / 5 < 0.95
