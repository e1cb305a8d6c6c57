"""``dmtl watch``: reads the files of a run while they grow."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from dmtl.cli import watch
from dmtl.cli.watch import Watcher, watch_run
from dmtl.core.errors import ResultsError
from tests.support.commands import dmtl
from tests.support.shortcuts import read_rank_states

START = {"event": "start", "byzantine": False, "sources": [], "targets": [], "message": [1, 2]}
END = {"event": "end", "round": 10, "seconds": 1.0}


def append(folder: Path, rank: int, *lines: Any) -> None:
    with (folder / f"rank-{rank:04d}.jsonl").open("a") as file:
        file.writelines(json.dumps(line) + "\n" for line in lines)


def started(folder: Path, ranks: int = 2, **changes: Any) -> Path:
    text = f'name = "r"\nranks = {ranks}\nrounds = 10\neval_every = 2\n'
    (folder / "config.toml").write_text(text)
    for rank in range(ranks):
        others = [other for other in range(ranks) if other != rank]
        append(folder, rank, {**START, "rank": rank, "label": f"p{rank}", "sources": others, **changes})
    return folder


def evaluation(number: int, error: float = 0.5, trust: tuple[float, ...] = (1.0,), rejected: int = 0) -> Any:
    line = {"event": "round", "round": number, "loss": 1.5, "test_error": error, "trust": trust}
    return {**line, "age": [0] * len(trust), "rejected": rejected, "distance": [], "bytes": 0, "seconds": 0.1}


def states(folder: Path) -> list[str]:
    return [state.state for state in read_rank_states(folder)]


def test_the_state_is_that_of_the_last_evaluation(tmp_path: Path) -> None:
    started(tmp_path, 3)
    append(tmp_path, 0, evaluation(2, rejected=1), evaluation(4, 0.25, (0.75, 0.5), rejected=2))
    state = read_rank_states(tmp_path)[0]
    assert state[:8] == (0, "p0", False, 4, 1.5, 0.25, (2, 0.5), 3)
    assert state.state == "running"


def test_a_rank_more_than_one_evaluation_behind_is_late(tmp_path: Path) -> None:
    started(tmp_path, 3)
    append(tmp_path, 0, evaluation(6))
    append(tmp_path, 1, evaluation(4))
    append(tmp_path, 2, evaluation(2))
    assert states(tmp_path) == ["running", "running", "late"]


def test_ended_failed_and_waiting_ranks_are_distinguished(tmp_path: Path) -> None:
    started(tmp_path, 3)
    append(tmp_path, 0, evaluation(10), END)
    append(tmp_path, 1, evaluation(2), {"event": "failed", "error": "E"})
    (tmp_path / "rank-0002.jsonl").unlink()
    assert states(tmp_path) == ["ended", "failed", "waiting"]


def test_each_look_reads_only_appended_events(tmp_path: Path) -> None:
    started(tmp_path, 1)
    append(tmp_path, 0, evaluation(2))
    watcher = Watcher(tmp_path)
    assert watcher.poll_states()[0].round == 2
    file = tmp_path / "rank-0000.jsonl"
    file.write_bytes(b"x" * file.stat().st_size)  # reading from the start would find no events
    append(tmp_path, 0, evaluation(4))
    assert watcher.poll_states()[0].round == 4


def test_a_line_written_in_parts_is_read_when_it_is_complete(tmp_path: Path) -> None:
    started(tmp_path, 1)
    watcher = Watcher(tmp_path)
    text = json.dumps(evaluation(2)) + "\n"
    for part, expected in ((text[:7], -1), (text[7:40], -1), (text[40:-1], -1), (text[-1:], 2)):
        with (tmp_path / "rank-0000.jsonl").open("a") as file:
            file.write(part)
        assert watcher.poll_states()[0].round == expected


def test_an_interrupted_line_does_not_hide_the_next_one(tmp_path: Path) -> None:
    started(tmp_path, 1)
    with (tmp_path / "rank-0000.jsonl").open("ab") as file:
        file.write(b'{"event": "rou\xff\n[1]\n')
    append(tmp_path, 0, evaluation(8))
    assert read_rank_states(tmp_path)[0].round == 8


def test_a_replaced_file_is_read_from_its_beginning(tmp_path: Path) -> None:
    started(tmp_path, 1)
    append(tmp_path, 0, evaluation(8, rejected=4), evaluation(10), END)
    watcher = Watcher(tmp_path)
    assert watcher.poll_states()[0].state == "ended"
    (tmp_path / "rank-0000.jsonl").unlink()
    append(tmp_path, 0, {**START, "rank": 0, "label": "again"})
    state = watcher.poll_states()[0]
    assert (state.label, state.round, state.state, state.rejected) == ("again", -1, "running", 0)


def test_a_run_without_events_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    watch_run(str(tmp_path), once=True)
    assert "no rank has written an event yet" in " ".join(capsys.readouterr().out.split())  # a long path wraps it


def test_a_missing_folder_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ResultsError, match="not a run folder"):
        watch_run(str(tmp_path / "nowhere"), once=False)


def test_watching_lasts_from_the_first_event_to_the_end_of_all_ranks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    steps = iter(
        [
            lambda: started(tmp_path),
            lambda: append(tmp_path, 0, evaluation(10), END),
            lambda: append(tmp_path, 1, evaluation(4), {"event": "failed", "error": "E"}),
        ]
    )
    monkeypatch.setattr(watch.time, "sleep", lambda _: next(steps)())
    watch_run(str(tmp_path), once=False)
    assert next(steps, None) is None
    assert "2 ranks, 1 ended, 1 failed" in " ".join(capsys.readouterr().out.split())


def test_ctrl_c_ends_it_with_the_present_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupt(_: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(watch.time, "sleep", interrupt)
    watch_run(str(started(tmp_path)), once=False)
    assert "2 ranks, 2 running" in " ".join(capsys.readouterr().out.split())


def test_byzantine_ranks_are_marked(tmp_path: Path) -> None:
    started(tmp_path, 2)
    (tmp_path / "rank-0001.jsonl").unlink()
    append(tmp_path, 1, {**START, "rank": 1, "label": "p1", "byzantine": True, "sources": [0]}, evaluation(2))
    append(tmp_path, 0, evaluation(2, trust=(0.25,)))
    text = dmtl("watch", "--once", str(tmp_path)).stdout
    assert "p1 (Byzantine)" in text
    assert "1 Byzantine: 0.25" in text


def test_of_many_ranks_the_slowest_worst_and_failed_are_shown(tmp_path: Path) -> None:
    started(tmp_path, 100, sources=[])
    for rank in range(100):
        append(tmp_path, rank, evaluation(2 if rank == 37 else 8, error=rank / 100, trust=()))
    append(tmp_path, 50, {"event": "failed", "error": "E"})
    text = dmtl("watch", "--once", str(tmp_path)).stdout
    shown = {line.split()[0] for line in text.splitlines() if line.startswith("p")}
    assert {"p37", "p50", "p99", "p92"} <= shown
    assert len(shown) <= 3 * watch.RANKS_PER_GROUP
    assert "100 ranks, 1 failed, 1 late, 98 running" in " ".join(text.split())


def test_the_least_trusted_neighbour_is_none_before_the_first_round_and_with_full_trust() -> None:
    assert watch._find_least_trusted([1, 2], [1.0, 1.0], 4) is None
    assert watch._find_least_trusted([1, 2], [0.0, 0.5], 0) is None
    assert watch._find_least_trusted([1, 2], [0.5, None], 4) == (1, 0.5)
