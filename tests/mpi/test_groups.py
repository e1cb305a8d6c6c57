"""Groups of nodes on MPI processes, for many tasks and for the twin, and where their time goes."""

from __future__ import annotations

import json
import re
import signal
from itertools import pairwise

import pytest

from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.verdict.defence import read_defence
from tests.mpi.jobs import events, send, wait_for_round
from tests.runtime.test_twin import FRAGILE, GOSSIP, RUNS, SMALL, read_influences
from tests.support.commands import dmtl
from tests.support.runs import check_equal, final
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

RUN = ("-m", "dmtl", "run")
AUTO = ["--algorithm", "auto", "--attack", "forge"]
FIXED = ["--algorithm", "laplacian:strength=1", "--topology", "ring"]
FLIPPED = [*SMALL, *GOSSIP, *FIXED, "--ranks", "12", "--byzantine", "1,", "--attack", "sign-flip", "--rounds", "40"]


def test_fewer_mpi_ranks_than_tasks_share_them_with_the_bits_of_one_process(shared_job, tmp_path):
    given = ["-q", "--data", "exam", "--tasks", "0-10", "--rounds", "9", "--topology", "complete", "--force"]
    given += ["--byzantine", "2,5", "--attack", "alie", "--algorithm", "laplacian", "--screen", "median"]
    shared_job(3, "run", *given, "--out", str(tmp_path / "three"))
    assert dmtl("run", *given, "--out", str(tmp_path / "one")).code == 0
    check_equal(tmp_path / "three", tmp_path / "one", 11)


def test_processes_generate_only_their_tasks_and_send_only_their_borders(shared_job, tmp_path):
    given = ["-q", "--data", "synthetic:tasks=90", *FIXED, "--topology", "barabasi-albert:m=2"]
    shared_job(3, "run", *given, "--rounds", "2", "--trace", "--out", str(tmp_path / "three"))
    starts = [events(tmp_path / "three", rank)[0] for rank in range(90)]
    models = sum(len({starts[target]["pid"] for target in start["targets"]} - {start["pid"]}) for start in starts)
    lines = [
        json.loads(line) for path in tmp_path.glob("three/*.trace.jsonl") for line in path.read_text().splitlines()
    ]
    assert sum(line["bytes"] - 8 for line in lines if line["event"] == "message") == 2 * models * 21 * 8
    # One process with all rows recognises the hash that the three have made of theirs.
    assert dmtl("run", "-q", "--resume", str(tmp_path / "three"), "--rounds", "4", "--no-trace").code == 0
    assert dmtl("run", *given, "--rounds", "4", "--out", str(tmp_path / "one")).code == 0
    check_equal(tmp_path / "three", tmp_path / "one", 90)


def test_the_times_of_all_phases_fill_the_run_without_overlap(shared_job, tmp_path):
    given = ["-q", "--data", "exam", "--tasks", "0-4", "--rounds", "30", "--topology", "complete", "--screen", "median"]
    shared_job(3, "run", *given, "--algorithm", "diffusion", "--force", "--timeline", "--out", str(tmp_path))
    assert dmtl("timeline", str(tmp_path)).stdout.count(" wait ") == 1  # "waited for rank" depends on the load
    events = json.loads((tmp_path / "timeline.json").read_text())["traceEvents"]
    for rank in range(5):
        mine = [event for event in events if event["tid"] == rank and event["ph"] == "X"]
        assert {event["name"] for event in mine} == {"learn", "screen", "send", "wait", "write"}
        outer = sorted((event["ts"], event["dur"]) for event in mine if event["name"] != "screen")
        assert all(start + length <= after + 1 for (start, length), (after, _) in pairwise(outer))
        (end,) = (event for event in read_events(read_rank_logs(tmp_path)[rank])[0] if event["event"] == "timeline")
        assert sum(length for _, length in outer) <= 1e6 * sum(end["sums"].values()) + 1


@pytest.mark.parametrize(
    ("processes", "ranks", "options"),
    [
        (4, 4, RUNS["rushing"]),
        (2, 20, RUNS["stop"]),
        (3, 3, AUTO),
        (2, 120, AUTO),
        (4, 4, RUNS["poison"]),
        (4, 4, RUNS["directed"]),
    ],
    ids=["rushing", "stop", "auto", "auto-joint", "by-edge", "directed"],
)
def test_a_job_has_the_verdict_of_the_simulator(processes, ranks, options, shared_job, tmp_path):
    options = [*SMALL, "--ranks", str(ranks), "--topology", "exponential", "--byzantine", "1,2", *options]
    shared_job(processes, "run", *options, "--out", str(tmp_path / "job"))
    assert dmtl("run", *options, "--out", str(tmp_path / "one")).code == 0
    assert read_influences(tmp_path / "job") == read_influences(tmp_path / "one")


def list_sends_and_waits(options):
    """Run a command as one process of a job, and return a letter for each send of the twin and each wait."""
    from dmtl.mpi.requests import Connections
    from dmtl.mpi.wire import MpiWire

    letters = []
    post = MpiWire.post
    wait = Connections.wait

    def note_post(*arguments, **keywords):
        letters.append("s")
        post(*arguments, **keywords)

    def note_wait(connections, batch):
        letters.append("R" if type(connections) is Connections else "T")
        wait(connections, batch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MpiWire, "post", note_post)
        patch.setattr(Connections, "wait", note_wait)
        assert dmtl("run", *options).code == 0
    return "".join(letters)


@pytest.mark.parametrize("ranks", ["3", "12"])
def test_the_twin_sends_everything_before_the_run_waits(ranks, shared_job, tmp_path):
    options = [*FLIPPED, "--ranks", ranks, "--rounds", "5", "--out", str(tmp_path)]
    for letters in shared_job(3, list_sends_and_waits, options):
        assert re.fullmatch("(s+R+T+){5}sT+", letters)


@pytest.mark.parametrize("features", [4, 9000], ids=["short", "long"])
def test_a_twin_that_fails_in_one_process_leaves_the_job_as_it_is(features, mpirun, tmp_path):
    options = [*SMALL, *FRAGILE, *FIXED, "--data", f"synthetic:rows=10,features={features}"]
    options += ["--ranks", "4", "--patience", "0"]
    done = mpirun(4, *RUN, *options, "--out", str(tmp_path / "job"))
    assert (done.returncode, done.stderr.count("failed: a neighbour is unexpected")) == (0, 1), done.stderr
    assert dmtl("run", *options, "--no-twin", "--out", str(tmp_path / "one")).code == 0
    check_equal(tmp_path / "job", tmp_path / "one", 4)


def test_a_job_that_a_signal_has_stopped_resumes_with_its_twin(mpirun, shared_job, gate, tmp_path):
    gate.close(9)
    job = mpirun(2, *RUN, *FLIPPED, "--out", str(tmp_path / "job"), wait=False)
    wait_for_round(job, tmp_path / "job", range(12), 8)
    send(tmp_path / "job", signal.SIGUSR1, 0, 11)
    gate.open()
    assert "stopped by SIGUSR1" in job.communicate(timeout=TIMEOUT)[1]
    shared_job(3, "run", "--resume", str(tmp_path / "job"))
    assert dmtl("run", *FLIPPED, "--out", str(tmp_path / "one")).code == 0
    assert read_influences(tmp_path / "job") == read_influences(tmp_path / "one")


def test_after_a_death_the_others_finish_and_name_the_ranks_of_the_process(mpirun, ulfm, gate, tmp_path):
    gate.close(9)
    job = mpirun(4, *RUN, *FLIPPED, "--patience", "0", "--out", str(tmp_path), launcher=ulfm, wait=False)
    wait_for_round(job, tmp_path, range(12), 8)
    send(tmp_path, signal.SIGKILL, 11)
    gate.open()
    assert "ranks 9, 10, 11 died" in job.communicate(timeout=TIMEOUT)[1]
    assert [events(tmp_path, rank)[-1]["event"] for rank in range(9)] == ["end"] * 9
    defence = read_defence(tmp_path)
    assert "not measured" in defence.sentence
    assert [one.rank for one in defence.ranks if one.reason == "it died"] == [9, 10, 11]


def run_with_a_small_budget(*arguments):
    """With this budget, ranks with stores of their own would keep two summaries of three."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.algorithms._relay.selection.SUMMARY_BYTES", 1024)
        patch.setattr("dmtl.algorithms._relay.selection.FEWEST_KEPT", 1)
        patch.setattr("dmtl.planner.methods.mixed_setup.MAX_SEPARATE_RANKS", 2)
        return dmtl(*arguments)


def test_a_process_for_each_task_costs_no_summary(shared_job, tmp_path):
    options = ["run", *SMALL, "--ranks", "3", "--algorithm", "auto", "--out"]
    shared_job(3, run_with_a_small_budget, *options, str(tmp_path / "job"))
    assert dmtl(*options, str(tmp_path / "one")).code == 0
    for rank in range(3):
        assert final(tmp_path / "job", rank)["model.x"].tolist() == final(tmp_path / "one", rank)["model.x"].tolist()


FIT = """
import mpi4py, numpy as np, pandas as pd
mpi4py.rc.thread_level = "serialized"
import dmtl
from msgspec.structs import replace
rng = np.random.default_rng(0)
rows = pd.DataFrame({"site": np.repeat(list("abcdefgh"), 20), "x": rng.normal(size=160)})
rows["y"] = rows.x + rng.normal(size=160)
job, one = (dmtl.fit(rows, "y", "site", byzantine=1, attack="forge", transport=way) for way in ("auto", "simulated"))
found, wanted = job.summary().validation, one.summary().validation
(score,), (alike,) = found.scores, wanted.scores
assert abs(score.pooled / alike.pooled - 1) < 1e-14  # Each process adds up its own tasks first.
assert replace(found, scores=(replace(score, pooled=alike.pooled),)) == wanted
assert job.defence.sentence == one.defence.sentence and job.defence.verdict != "unknown"
assert mpi4py.MPI.Query_thread() == mpi4py.MPI.THREAD_SERIALIZED
print("equal")
"""


def test_each_process_of_a_fit_has_the_errors_and_the_verdict_of_all(mpirun):
    done = mpirun(2, "-c", FIT, launcher=("--with-ft", "ulfm") if mpirun.fault_tolerant else ())
    assert done.stdout.count("equal") == 2, done.stderr
