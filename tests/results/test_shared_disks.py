"""Runs on a file system that sends appended data, and reports errors, only when a file is flushed or closed."""

from __future__ import annotations

import errno
import os
import signal
from collections import defaultdict
from pathlib import Path

import pytest

from dmtl.formats import host_files
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.verdict.ending import read_ending
from dmtl.runtime.backend import Backend
from dmtl.runtime.run_files import RunFiles
from tests.support.commands import dmtl

RUN = ("run", "--data", "synthetic:rows=20,features=3", "--ranks", "4", "--algorithm", "diffusion")
RUN = (*RUN, "--rounds", "6", "--eval-every", "1", "--out", "run")


@pytest.fixture(autouse=True)
def _on_a_caching_disk(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    unsent, close = defaultdict(bytearray), os.close

    def append(descriptor, parts):
        unsent[descriptor] += b"".join(parts)
        return sum(map(len, parts))

    def send(descriptor):
        if descriptor in unsent:
            os.write(descriptor, unsent.pop(descriptor))

    monkeypatch.setattr(os, "writev", append)
    monkeypatch.setattr(os, "fsync", send)
    monkeypatch.setattr(os, "close", lambda descriptor: (send(descriptor), close(descriptor))[1])


def read_last_events() -> set[tuple[str, int]]:
    """Return the kind and the round of the last event of each rank that another host can see."""
    events = [read_events(log)[0][-1] for log in read_rank_logs(Path("run")).values()]
    return {(event["event"], event["round"]) for event in events}


def test_a_checkpoint_arrives_after_the_events_up_to_its_round(monkeypatch):
    seen, fsync = [], os.fsync

    def look_and_sync(descriptor):
        if os.path.realpath(f"/proc/self/fd/{descriptor}").endswith(("2.tar", "4.tar")) and len(seen) < 2:
            seen.append(read_last_events())
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", look_and_sync)
    assert dmtl(*RUN, "--checkpoint-every", "2").code == 0
    assert seen == [{("round", 2)}, {("round", 4)}]


@pytest.mark.parametrize(("seconds_per_round", "synced_rounds"), [(0, [1, 6]), (1, [1, 3, 5, 6])])
def test_frequent_checkpoints_seldom_wait_for_the_events_and_the_end_does(
    monkeypatch, seconds_per_round, synced_rounds
):
    seen, rounds, fsync, save = [], [], os.fsync, RunFiles.save

    def look_and_sync(descriptor):
        if os.path.realpath(f"/proc/self/fd/{descriptor}").endswith(".jsonl"):
            seen.append(len(rounds))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", look_and_sync)
    monkeypatch.setattr(RunFiles, "save", lambda *arguments: (rounds.append(1), save(*arguments)))
    monkeypatch.setattr(host_files, "monotonic", lambda: seconds_per_round * len(rounds))
    assert dmtl(*RUN, "--checkpoint-every", "1").code == 0
    assert seen == synced_rounds


def test_a_run_whose_events_were_deleted_does_not_create_their_file_again(tmp_path):
    files = host_files.HostFiles(tmp_path, 1)
    files.log(0, {"event": "start"})
    files.sync()
    host_files.remove_old_runs(tmp_path, 2)
    files.log(0, {"event": "failed"})
    files.close()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("has_fsync", [True, False])
@pytest.mark.parametrize("last_event", ["end", "stopped"])
def test_the_last_events_arrive_before_a_process_leaves(monkeypatch, last_event, has_fsync):
    seen = []
    monkeypatch.setattr(Backend, "leave", lambda *_: seen.extend(kind for kind, _ in read_last_events()))
    if not has_fsync:
        monkeypatch.setattr(os, "fsync", lambda _: None)
    if last_event == "stopped":
        monkeypatch.setattr(RunFiles, "on_evaluation", lambda *_: signal.raise_signal(signal.SIGUSR1))
    dmtl(*RUN)
    assert seen == [last_event]


@pytest.mark.parametrize("suffix", [".jsonl", ".1.tar", ".000002.tar"])
def test_a_quota_that_closing_reports_is_one_sentence(monkeypatch, suffix):
    close = os.close

    def close_over_quota(descriptor):
        path = os.path.realpath(f"/proc/self/fd/{descriptor}")
        close(descriptor)
        if path.endswith(suffix):
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    monkeypatch.setattr(os, "close", close_over_quota)
    done = dmtl(*RUN, "--checkpoint-every", "2")
    assert (done.code, done.stderr.count("cannot write to run: Disk quota exceeded")) == (5, 1)
    assert "go on: dmtl run --resume run" in done.stderr
    assert not [path for path in Path("/proc/self/fd").iterdir() if path.resolve().parent == Path("run").resolve()]


@pytest.mark.parametrize(("late_ranks", "names"), [((1, 3), "ranks 1, 3"), ((0, 1, 2, 3), "ranks 0, 1, 2, 3")])
def test_closing_lines_leave_out_and_name_the_ranks_whose_last_events_are_missing(late_ranks, names):
    assert dmtl(*RUN).code == 0
    assert not read_ending(Path("run"), 4, ()).absent
    expected_error = read_ending(Path("run"), 4, late_ranks).error.rpartition(": ")[2]
    (file,) = Path("run").glob("*.jsonl")
    prefixes = tuple(f'{{"rank": {rank},' for rank in late_ranks)
    lines = file.read_text().splitlines()
    file.write_text("\n".join(line for line in lines if not (line.startswith(prefixes) and '"round": 6,' in line)))
    ending = read_ending(Path("run"), 4, ())
    assert ending.error.rpartition(": ")[2] == expected_error
    assert (f"these lines leave out {names}, whose last events are missing", False) in ending.list_lines()
    assert not read_ending(Path("run"), 4, late_ranks).absent  # The lines never include attackers.
