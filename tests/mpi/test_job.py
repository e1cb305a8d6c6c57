"""Errors that end an MPI job early: each is printed once and leaves no rank waiting."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dmtl.results.storage.files import read_events, read_rank_logs
from tests.mpi.jobs import DATA
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

WORKER = str(Path(__file__).with_name("worker_task.py"))
SMALL = (*DATA, "--rounds", "20")


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        (("--rounds", "many"), 2, "'many'"),  # before MPI has started
        (("--screen", "trimmed-mean:b=2"), 2, "needs 5 neighbours"),  # before the first comparison
        (("--out", "/dev/null/results"), 5, "/dev/null"),  # before the second
    ],
)
def test_wrong_input_ends_all_ranks_before_round_0_and_is_printed_once(mpirun, tmp_path, flags, code, message):
    done = mpirun(2, *SMALL, "--topology", "path", "--out", str(tmp_path / "out"), *flags)
    assert done.returncode == code, done.stderr
    assert done.stderr.count(message) == 1, done.stderr
    assert "Traceback" not in done.stderr
    assert not list(tmp_path.rglob("*.jsonl"))


def test_ranks_with_different_commands_do_not_start(mpirun, tmp_path):
    flags = (*SMALL, "--topology", "path", "--out", str(tmp_path / "out"))
    done = mpirun(1, *flags, ":", "-n", "1", sys.executable, *flags, "--seed", "1")
    assert done.returncode == 2, done.stderr
    assert done.stderr.count("rank 1 is about to run something else than rank 0") == 1, done.stderr


def test_a_run_that_diverges_exits_3_and_names_rank_round_and_step_size_and_keeps_its_lines(mpirun, tmp_path):
    flags = ("--algorithm", "diffusion:step_size=1e9", "--rounds", "200", "--eval-every", "1", "--out", str(tmp_path))
    done = mpirun(2, *SMALL, "--topology", "path", *flags)
    assert done.returncode == 3, done.stderr
    assert re.search(r"rank \d diverged in round \d+: 'diffusion' made", done.stderr), done.stderr
    assert "RuntimeWarning" not in done.stderr
    for rank in range(2):
        lines, _ = read_events(read_rank_logs(tmp_path)[rank])
        assert [line["round"] for line in lines if line["event"] == "round"][:3] == [0, 1, 2]


def test_neighbours_of_a_rank_that_hangs_name_it_and_an_exception_ends_the_job_with_its_traceback(mpirun, tmp_path):
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    process = mpirun(4, WORKER, str(fifo), wait=False)
    seen = ""
    for line in process.stderr:
        seen += line
        if re.search(r"rank [13] has waited \d+ s for rank 2 in round 3", line):
            break
    fifo.write_text("go on")
    out, err = process.communicate(timeout=TIMEOUT)
    assert "for rank 2 in round 3" in seen
    assert process.returncode == 1, seen + err
    assert "dmtl: rank 2 on " in err
    assert "RuntimeError: the sensor is on fire" in err
    assert "finished" not in out


def test_the_launcher_of_another_mpi_is_named_by_rank_0(tmp_path):
    command = [sys.executable, *SMALL, "--out", str(tmp_path)]
    others = [
        subprocess.Popen(
            command, env={**os.environ, "PMI_RANK": rank, "PMI_SIZE": "4"}, stderr=subprocess.PIPE, text=True
        )
        for rank in ("0", "3")
    ]
    printed = [process.communicate(timeout=TIMEOUT)[1] for process in others]
    assert [process.returncode for process in others] == [4, 4]
    assert "MPICH or Intel MPI started 4 processes, but the MPI library that was loaded is Open MPI" in printed[0]
    assert printed[1] == ""


def test_a_message_longer_than_mpi_can_count_is_refused(mpirun):
    code = (
        "from types import SimpleNamespace\n"
        "from dmtl.mpi.world import start_mpi\n"
        "from dmtl.mpi.sync import connect\n"
        "connect(start_mpi(), SimpleNamespace(message_format=((2, 2**30), None)))\n"
    )
    done = mpirun(1, "-c", code)
    assert "TransportError: a message of 2 x 1073741824 numbers is too long: MPI carries 2147483647" in done.stderr


def test_only_neighbours_exchange_messages_and_no_collective_runs_inside_the_loop(mpirun, tmp_path):
    flags = ("--topology", "small-world:k=2,p=0.3,seed=2", "--byzantine", "2", "--attack", "alie", "--trace")
    done = mpirun(6, *SMALL, *flags, "--algorithm", "gradient-tracking", "--out", str(tmp_path))
    assert done.returncode == 0, done.stderr
    graph = json.loads((tmp_path / "graph.json").read_text())
    links = {(e["source"], e["target"]) for e in graph["edges"]} | {(e["target"], e["source"]) for e in graph["edges"]}
    used = set()
    for rank in range(6):
        text = (tmp_path / f"rank-{rank:04d}.trace.jsonl").read_text()
        lines = [json.loads(line) for line in text.splitlines()]
        loop = [i for i, line in enumerate(lines) if line["event"] == "loop"]
        inside = lines[loop[0] + 1 : loop[1]]
        calls = {line["name"] for line in inside if line["event"] == "call"}
        assert calls <= {"Iprobe", "Improbe"}  # local: they look for messages that have arrived
        messages = [line for line in inside if line["event"] == "message"]
        assert all(line["source"] == rank and line["bytes"] == 2 * 5 * 8 for line in messages)
        used |= {(line["source"], line["target"]) for line in messages}
        assert len(messages) == 20 * sum(source == rank for source, _ in links)
    assert used == links


@pytest.mark.slow
def test_mpis_own_monitoring_counts_the_same_collectives_for_10_rounds_and_for_60(mpirun, tmp_path):
    seen = {}
    for rounds in (10, 60):
        prefix = tmp_path / f"{rounds}-rounds"
        names = ("enable", "2"), ("enable_output", "3"), ("filename", str(prefix))
        monitor = [flag for name, value in names for flag in ("--mca", f"pml_monitoring_{name}", value)]
        flags = ("--rounds", str(rounds), "--out", str(tmp_path / str(rounds)))
        done = mpirun(4, *SMALL, *flags, launcher=tuple(monitor))
        assert done.returncode == 0, done.stderr
        files = sorted(tmp_path.glob(f"{rounds}-rounds.*.prof"))
        seen[rounds] = [sorted(re.findall(r"^.* msgs sent", file.read_text(), re.MULTILINE)) for file in files]
    if not seen[10]:
        pytest.skip("this MPI has no monitoring component")
    assert any(re.match(r"A2A\s+\d+\s+\d+ bytes\s+[1-9]", line) for lines in seen[10] for line in lines)
    assert seen[60] == seen[10]
