"""A large job under a scheduler: it survives a suspension, and its ranks talk to their neighbours only."""

from __future__ import annotations

import json

import pytest

from tests.mpi.jobs import DIFFUSION, check_as_if_never_stopped, has_event

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

SUSPENDED = """
import os, sys, time
from pathlib import Path
from dmtl.__main__ import main
from dmtl.runtime.links import _clock
from dmtl.mpi.backend import MpiBackend

woken = Path(sys.argv[-1]).with_name("woken")
looks = []
# All that a process sees of a suspension is a jump of its clock. Rank 0 has one while it waits in round 0.
_clock.monotonic = lambda: time.monotonic() + 3600 * (len(looks) >= 2)
play, poll = MpiBackend.run_rounds, MpiBackend._poll

def play_late(backend, states):
    while not (backend.first or woken.exists()):
        time.sleep(0.01)
    return play(backend, states)

def count_look(backend):
    looks.append(None)
    if len(looks) == 5:
        woken.touch()
    poll(backend)

MpiBackend.run_rounds, MpiBackend._poll = play_late, count_look
try:
    main()
finally:
    woken.touch()
"""
COUNTING = """
import json, sys
from pathlib import Path
from dmtl.__main__ import main
from dmtl.mpi.backend import MpiBackend

leave = MpiBackend.exit

def note_and_leave(backend, code):
    Path(sys.argv[-1], f"told-{backend.comm.rank}.json").write_text(json.dumps([*backend.notices._last_sent]))
    leave(backend, code)

MpiBackend.exit = note_and_leave
main()
"""


def test_a_rank_does_not_blame_its_neighbour_for_its_own_suspension(mpirun, tmp_path):
    out = tmp_path / "out"
    done = mpirun(2, "-c", SUSPENDED, "run", *DIFFUSION, "--rounds", "5", "--out", str(out))
    assert done.returncode == 0, done.stderr
    assert not has_event(out, 0, "lost")
    check_as_if_never_stopped(out)


@pytest.mark.parametrize("is_tolerant", [False, True])
def test_ranks_take_leave_of_their_neighbours_only(mpirun, request, tmp_path, is_tolerant):
    """One round is too few for a rank to know from its neighbours that all ranks of the ring have begun."""
    flags = request.getfixturevalue("ulfm") if is_tolerant else ()
    done = mpirun(4, "-c", COUNTING, "run", *DIFFUSION, "--rounds", "1", "--out", str(tmp_path / "out"), launcher=flags)
    assert done.returncode == 0, done.stderr
    for rank in range(4):
        told = json.loads((tmp_path / "out" / f"told-{rank}.json").read_text())
        if is_tolerant and rank in (0, 2):  # Rank 0 prints the closing lines, so it asks whether rank 2 has ended.
            told = set(told) - {2 - rank}
        assert {(other - rank) % 4 for other in told} == {1, 3}
