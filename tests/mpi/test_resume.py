"""Jobs that are stopped or killed and then resumed: bit for bit the simulator's run that nothing has stopped."""

from __future__ import annotations

import re
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from dmtl.cli.main import cli
from dmtl.results.storage.checkpoints import Saved
from tests.mpi.jobs import DATA, ENDLESS, check_as_if_never_stopped, events, send, shorten, wait_for_round
from tests.support.runs import unpacked
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

RANKS = range(4)
COMMAND = (
    *(*DATA, "--task", "least-squares:batch=3", "--algorithm", "gradient-tracking:leak=0.1,cap=1"),
    *("--byzantine", "1,2", "--attack", "alie", "--eval-every", "20", "--rounds", str(ENDLESS)),
)
"""Two rushing attackers beside each other, mini-batches, and a state of several vectors."""
EVERY_7 = ("--checkpoint-every", "7")
OWN_HANDLER = """
import signal
from dmtl.__main__ import main
from dmtl.mpi.launchers import detect_launcher

if detect_launcher().rank == 3:
    signal.signal(signal.SIGUSR2, lambda *_: print("handled", flush=True))
main()
"""


def stopped(mpirun, out: Path, stop, *flags: str, launcher=()) -> tuple[int, str]:
    """Start a job and call ``stop`` with it once all ranks are past a round; return exit code and standard error."""
    process = mpirun(len(RANKS), *COMMAND, "--out", str(out), *flags, launcher=launcher, wait=False)
    wait_for_round(process, out, RANKS, 40)
    stop(process)
    _, printed = process.communicate(timeout=TIMEOUT)
    return process.returncode, printed


def check_stopped_together(out: Path, printed: str, name: str) -> int:
    """All ranks have saved the same round, and one has printed how to resume; return the round."""
    (round,) = {Saved(out).list_rounds(rank)[0] for rank in RANKS}
    last = [events(out, rank)[-1] for rank in RANKS]
    assert {(line["event"], line["round"], line["signal"]) for line in last} == {("stopped", round, name)}
    (done,) = re.findall(r"after (\d+) rounds; go on with", printed)
    assert int(done) <= round  # less, where it was printed before all had voted
    assert f"stopped by {name} after {done} rounds; go on with: mpirun -n 4 dmtl run --resume {out}\n" in printed
    return round


def find_common_rounds(out: Path) -> set[int]:
    """Return the rounds that all ranks have saved."""
    saved = Saved(out)
    return set.intersection(*({*saved.list_rounds(rank)} for rank in RANKS))


def resume_in_one_process(out: Path) -> None:
    """Let the simulator take over, a few rounds further."""
    rounds = max(round for rank in RANKS for round in Saved(out).list_rounds(rank)[:1]) + 9
    shorten(out, rounds)
    cli(["run", "-q", "--resume", str(out), "--rounds", str(rounds)], standalone_mode=False)
    check_as_if_never_stopped(out)


def test_a_rank_with_its_own_handler_stops_with_the_majority_after_sigusr2(mpirun, tmp_path):
    out = tmp_path / "out"
    job = mpirun(len(RANKS), "-c", OWN_HANDLER, *COMMAND[2:], "--out", str(out), wait=False)
    wait_for_round(job, out, RANKS, 40)
    send(out, signal.SIGUSR2, *RANKS)
    handled, printed = job.communicate(timeout=TIMEOUT)
    assert (job.returncode, handled) == (128 + signal.SIGUSR2, "handled\n"), printed
    last = check_stopped_together(out, printed, "SIGUSR2")
    assert all(Saved(out).list_rounds(rank) == [last] for rank in RANKS)  # There was time, so none saved in haste.


def test_sigusr1_to_mpirun_stops_all_ranks_in_one_round_and_a_resume_starts_from_the_newest_that_all_have(
    mpirun, tmp_path
):
    out = tmp_path / "out"
    code, printed = stopped(mpirun, out, lambda job: job.send_signal(signal.SIGUSR1), *EVERY_7)
    assert code == 128 + signal.SIGUSR1, printed
    last = check_stopped_together(out, printed, "SIGUSR1")
    (unpacked(out) / f"rank-0001.ckpt-{last:06d}.npz").unlink()
    torn = out / f"rank-0002.ckpt-{last:06d}.npz"
    torn.write_bytes(torn.read_bytes()[:-1])
    common = max(find_common_rounds(out))
    assert common % 7 == 0
    shorten(out, last + 5)
    done = mpirun(len(RANKS), "-m", "dmtl", "run", "--resume", str(out))
    assert done.returncode == 0, done.stderr
    assert done.stderr.count(f"dmtl: {out} goes on from round {common}\n") == 1, done.stderr
    check_as_if_never_stopped(out)


@pytest.mark.parametrize(
    ("ranks", "number"),
    [
        ([0, 1, 3], signal.SIGTERM),
        pytest.param([0, 2, 3], signal.SIGINT, marks=pytest.mark.slow),
        pytest.param([*RANKS], signal.SIGTERM, marks=pytest.mark.slow),  # as Slurm does, which knows all processes
    ],
)
def test_a_signal_to_most_ranks_stops_all_in_one_round(mpirun, tmp_path, ranks, number):
    out = tmp_path / "out"
    code, printed = stopped(mpirun, out, lambda job: send(out, number, *ranks))
    assert code == 128 + number, printed
    check_stopped_together(out, printed, number.name)
    resume_in_one_process(out)


def test_before_mpirun_kills_its_ranks_they_have_saved_a_round_that_all_have(mpirun, tmp_path):
    """mpirun sends SIGTERM, does nothing for a quarter of a second, and kills. Here that pause ends at an event."""
    out = tmp_path / "out"

    def end_as_mpirun_does(job):
        job.send_signal(signal.SIGSTOP)
        try:
            send(out, signal.SIGTERM, *RANKS)
            wait_until(lambda: find_common_rounds(out), job)
        finally:
            for rank in RANKS:
                with suppress(ProcessLookupError):
                    send(out, signal.SIGKILL, rank)
            job.send_signal(signal.SIGCONT)

    code, printed = stopped(mpirun, out, end_as_mpirun_does)
    assert code != 0, printed
    assert max(find_common_rounds(out)) >= 40
    resume_in_one_process(out)


@pytest.mark.parametrize("number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.slow)])
def test_a_job_that_mpirun_has_ended_resumes_whatever_its_ranks_had_the_time_to_save(mpirun, tmp_path, number):
    out = tmp_path / "out"
    code, printed = stopped(mpirun, out, lambda job: job.send_signal(number), *EVERY_7)
    assert code != 0, printed
    assert max(find_common_rounds(out)) >= 35
    resume_in_one_process(out)


def test_ranks_save_and_tell_how_to_resume_without_the_vote_of_one_that_does_not_answer(mpirun, tmp_path):
    """It is frozen and not dead, because mpirun would then kill the others by its clock."""
    out = tmp_path / "out"
    advice = f"go on with: mpirun -n 4 dmtl run --resume {out}"

    def stop_the_others(job):
        send(out, signal.SIGSTOP, 2)
        try:
            send(out, signal.SIGTERM, 0, 1, 3)
            assert any(advice in line for line in job.stderr)
            wait_until(lambda: all(Saved(out).list_rounds(rank) for rank in (0, 1, 3)), job)
        finally:
            send(out, signal.SIGKILL, 2)

    code, printed = stopped(mpirun, out, stop_the_others)
    assert code != 0
    assert advice not in printed
    assert all(Saved(out).list_rounds(rank)[0] >= 40 for rank in (0, 1, 3))


def test_a_job_that_lost_a_rank_while_it_wrote_resumes_from_its_checkpoints(mpirun, tmp_path):
    out = tmp_path / "out"
    code, printed = stopped(mpirun, out, lambda job: send(out, signal.SIGKILL, 2), "--checkpoint-every", "1")
    assert code != 0
    # The launcher may kill the other ranks before one has printed it.
    assert printed.count(f"go on with: mpirun -n 4 dmtl run --resume {out}") <= 1, printed
    resume_in_one_process(out)
