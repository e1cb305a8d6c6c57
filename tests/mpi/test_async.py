"""The asynchronous exchange on real ranks: through shared memory, as if between machines, and both at once."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

WORKER = str(Path(__file__).with_name("worker_async.py"))


@pytest.mark.parametrize(
    ("ranks", "way", "modes"),
    [
        (2, "shared", ["ages"]),
        (2, "network", ["ages"]),
        (3, "mixed", ["whole,1:200,100000:20"]),
        (5, "mixed", ["edges", "kinds", "converge"]),
        pytest.param(3, "shared", ["whole,10:25000,1000:25000,1000000:200"], marks=pytest.mark.slow),
        pytest.param(3, "network", ["whole,10:1000,1000:1000,1000000:20"], marks=pytest.mark.slow),
        pytest.param(5, "shared", ["edges", "kinds", "converge"], marks=pytest.mark.slow),
        pytest.param(5, "network", ["edges", "kinds", "converge"], marks=pytest.mark.slow),
    ],
)
def test_every_rank_receives_what_it_must(mpirun, ranks, way, modes):
    done = mpirun(ranks, WORKER, way, *modes)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("is right") == ranks * len(modes), done.stdout


def test_a_rank_that_stands_still_keeps_no_other_from_finishing(mpirun, tmp_path):
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    process = mpirun(4, WORKER, "mixed", f"stop,{fifo}", wait=False)
    ran = [process.stdout.readline() for _ in range(3)]
    fifo.write_text("go on")
    out, err = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, err
    assert sorted(ran) == [f"ran {rank} 500\n" for rank in (0, 1, 3)], err
    assert "ran 2 500\n" in out


def test_killed_neighbours_are_noticed_and_the_others_finish(mpirun, ulfm):
    dead = (0, 3)
    done = mpirun(6, WORKER, "mixed", "kill,0,3", launcher=ulfm)
    assert done.returncode == 0, done.stdout + done.stderr
    lost = dict(re.findall(r"^survived (\d)(.*)$", done.stdout, re.MULTILINE))
    missed = {str(r): [d for d in dead if (r - d) % 6 in (1, 5)] for r in range(6) if r not in dead}
    assert {rank: sorted(map(int, ranks.split())) for rank, ranks in lost.items()} == missed
