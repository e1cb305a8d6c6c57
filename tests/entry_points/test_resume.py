"""``dmtl run --resume``: which runs resume, which are refused, and what their files then hold."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

import numpy as np
import pytest

from dmtl.formats.host_files import get_host_prefix
from dmtl.results.scores.reader import read_run
from dmtl.results.storage import files
from dmtl.results.storage.checkpoints import Saved
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.storage.sites import list_site_warnings
from tests.support.commands import dmtl
from tests.support.runs import unpacked
from tests.support.shortcuts import find_run_members
from tests.support.waiting import TIMEOUT, wait_until

SMALL = ("--data", "synthetic:rows=12,features=3", "--ranks", "4", "--topology", "complete")
METHOD = ("--algorithm", "gradient-tracking", "--byzantine", "1,2", "--attack", "alie")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(name: str, *flags: str) -> Path:
    """Run to the end and return the folder."""
    assert dmtl("run", "-q", *SMALL, *METHOD, "--out", name, *flags) == (0, "", "")
    return Path(name)


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def finals(folder: Path) -> list[dict[str, bytes]]:
    states = []
    for name, member in sorted(find_run_members(folder).items()):
        if re.fullmatch(r"rank-\d+\.npz", name):
            with np.load(BytesIO(member.read())) as arrays:
                states.append({key: value.tobytes() for key, value in arrays.items()})
    return states


@pytest.fixture(scope="module")
def uninterrupted(tmp_path_factory) -> Path:
    """The run of 20 rounds that ``killed`` has to become."""
    folder = tmp_path_factory.mktemp("uninterrupted") / "run"
    return run(str(folder), "--rounds", "20", "--eval-every", "4")


@pytest.fixture
def killed() -> Path:
    """A run of 20 rounds that was killed after round 10, with checkpoints of rounds 5 and 10."""
    folder = unpacked(run("killed", "--rounds", "10", "--checkpoint-every", "5", "--eval-every", "4"))
    for path in folder.glob("rank-????.npz"):
        path.unlink()
    config = folder / "config.toml"
    config.write_text(config.read_text().replace("rounds = 10", "rounds = 20"))
    return folder


def test_a_resumed_run_has_the_results_and_the_report_of_an_uninterrupted_one(killed, uninterrupted):
    before = [log.lines for log in read_rank_logs(killed).values()]
    done = dmtl("run", "--resume", "killed", "--checkpoint-every", "3", "--patience", "5", "--name", "other")
    assert done.code == 0, done.stderr
    assert "from round 10\n" in done.stderr
    assert finals(killed) == finals(uninterrupted)
    for rank, log in read_rank_logs(killed).items():
        assert log.lines[: len(before[rank])] == before[rank]
        events, _ = read_events(log)
        assert [event["resumed"] for event in events if "resumed" in event] == [10]
        seconds = [event["seconds"] for event in events if event["event"] == "round"]
        assert seconds == sorted(seconds)
    resumed, whole = read_run(killed), read_run(uninterrupted)
    assert not resumed.warnings
    for one, other in zip(resumed.ranks, whole.ranks, strict=True):
        assert one.ended
        evaluated = one.table["round"] != 10  # the last evaluation of the shorter run
        assert one.table["round"][evaluated].tolist() == other.table["round"].tolist() == [0, 4, 8, 12, 16, 20]
        assert np.array_equal(one.table["loss"][evaluated], other.table["loss"])


def test_resuming_reads_one_event_whatever_the_number_of_ranks_and_rounds(killed, monkeypatch):
    """MPI ranks resume one by one: if each read the events of all, the work would grow with their square."""
    seen, lines = list[bytes](), files.read_event_lines

    def counted(path: Path) -> Iterator[bytes]:
        for line in lines(path):
            seen.append(line)
            yield line

    assert sum(len(log.lines) for log in read_rank_logs(killed).values()) > 4 * 4
    monkeypatch.setattr(files, "read_event_lines", counted)
    assert dmtl("run", "--resume", "killed", "-q") == (0, "", "")
    assert len(seen) == 1


def test_a_finished_run_is_left_alone_or_continued_with_more_rounds(uninterrupted):
    folder = run("done", "--rounds", "5", "--eval-every", "4")
    before = contents(folder)
    again = dmtl("run", "--resume", "done")
    assert again.code == 0
    assert "done is finished already: all 5 rounds" in again.stderr
    assert contents(folder) == before
    assert dmtl("run", "--resume", "done", "--rounds", "20").code == 0
    assert finals(folder) == finals(uninterrupted)
    assert "rounds = 20\n" in (folder / "config.toml").read_text()


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (("--seed", "1"), "that run has seed = 0, not 1"),
        (("--set", "algorithm.step_size=0.5"), "that run has algorithm = {'name': 'gradient-tracking', "),
        (("--screen", "median", "--force"), "that run has screen = [{'name': 'average'}], not [{'name': 'median'}]"),
        (("--ranks", "3"), "that run has ranks = 4, not 3"),
        (("--rounds", "19"), "that run has 20 rounds, and 19"),
        (("--out", "elsewhere"), "not in elsewhere"),
    ],
)
def test_other_settings_are_refused_and_no_file_changes(killed, flags, text):
    before = contents(killed)
    done = dmtl("run", "--resume", "killed", *flags)
    assert done.code == 5, done.stderr
    assert done.stderr.startswith("dmtl: error: --resume killed: ")
    assert text in done.stderr
    assert contents(killed) == before
    assert not Path("elsewhere").exists()


def test_changed_data_and_graphs_are_noticed_and_no_file_changes(tmp_path):
    rng = np.random.default_rng(0)
    rows = [f"{t},{x:.3f},{y:.3f}" for t, (x, y) in zip([0, 1, 2] * 8, rng.standard_normal((24, 2)), strict=True)]
    data, schedule = tmp_path / "data.csv", tmp_path / "schedule.txt"
    data.write_text("\n".join(["task,x,y", *rows]) + "\n")
    schedule.write_text("0: 0-1\n1: 1-2\n")
    flags = ("--data", "file:data.csv,target=y,task=task", "--time-varying", "file:schedule.txt", "--rounds", "5")
    assert dmtl("run", *flags, "--topology", "path", "--out", "out").code == 0
    before = contents(tmp_path / "out")
    changes = {data: "\n".join(["task,x,y", *rows[:-1], "2,0.1,0.2"]) + "\n", schedule: "0: 0-1\n1: 1-2\n2: 0-1 1-2\n"}
    for path, changed in changes.items():
        original = path.read_text()
        path.write_text(changed)
        done = dmtl("run", "--resume", "out", "--rounds", "9")
        path.write_text(original)
        assert done.code == 5
        assert "data or graph are not those of that run" in done.stderr
        assert contents(tmp_path / "out") == before


@pytest.mark.parametrize("content", [None, "", "rounds = ", "name = 'r'\n"])
def test_a_missing_or_incomplete_configuration_is_an_error(tmp_path, content):
    (tmp_path / "out").mkdir()
    if content is not None:
        (tmp_path / "out" / "config.toml").write_text(content)
    done = dmtl("run", "--resume", "out")
    assert done.code == 5
    assert done.stderr.startswith("dmtl: error: out: ")
    assert "config.toml" in done.stderr


def test_the_latest_round_that_all_ranks_have_is_used(killed, uninterrupted):
    path = killed / "rank-0001.ckpt-000010.npz"
    path.write_bytes(path.read_bytes()[:200])
    (killed / "rank-0003.ckpt-000010.npz").unlink()
    (killed / ".rank-0002.ckpt-000015.npz.4711").write_bytes(b"incomplete")
    done = dmtl("run", "--resume", "killed")
    assert done.code == 0, done.stderr
    assert "from round 5\n" in done.stderr
    assert finals(killed) == finals(uninterrupted)


def test_ranks_without_the_common_round_are_named(killed):
    for path in killed.glob("rank-0003.ckpt-*"):
        path.unlink()
    done = dmtl("run", "--resume", "killed", "--force")
    assert done.code == 0, done.stderr
    assert "no round was saved by all ranks: rank 3 from its own round 0\n" in done.stderr
    for path in unpacked(killed).glob("rank-0001*.npz"):
        path.unlink()
    done = dmtl("run", "--resume", "killed")
    assert done.code == 0
    assert "all 20 rounds are done; rank 1 died" in done.stderr
    for path in unpacked(killed).glob("rank-0003*.npz"):  # unlike rank 1 it is honest
        path.unlink()
    done = dmtl("run", "--resume", "killed", "--force")
    assert (done.code, "rank 3 ended on the way without a model" in done.stderr) == (5, True), done.stderr


def test_a_run_whose_rounds_are_done_is_not_finished_before_its_models_are_written(monkeypatch):
    def full_disk(*_):
        raise OSError(28, "No space left on device")

    flags = ("--data", "synthetic:rows=20", "--ranks", "3", "--rounds", "10", "--checkpoint-every", "5")
    with monkeypatch.context() as patch:
        patch.setattr("dmtl.results.recorder.pack_final_files", full_disk)
        assert dmtl("run", *flags, "--out", "full").code == 5
    assert list_site_warnings(Path("full")) == ["ranks 0, 1, 2 could not write their models."]
    done = dmtl("run", "--resume", "full")
    assert (done.code, "finished already" in done.stderr, list_site_warnings(Path("full"))) == (0, False, [])
    assert dmtl("run", *flags, "--out", "sound").code == 0
    assert finals(Path("full")) == finals(Path("sound"))


def test_a_run_without_checkpoints_starts_again():
    folder = run("out", "--rounds", "5")
    before = finals(folder)
    for path in unpacked(folder).glob("rank-*.npz"):
        path.unlink()
    for path in folder.glob("rank-*.jsonl"):  # before the first evaluation
        path.write_text(path.read_text().splitlines()[0] + "\n")
    assert dmtl("run", "--resume", "out").code == 0
    assert finals(folder) == before
    assert read_run(folder).ranks[0].table["round"].tolist() == [0, 1, 2, 3, 4, 5]


def test_a_signal_stops_a_simulation_with_a_checkpoint_from_which_it_resumes():
    flags = ("--out", "out", "--rounds", "9999999", "--eval-every", "20")
    command = [sys.executable, "-m", "dmtl", "run", *SMALL, *METHOD, *flags]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    log = Path("out") / f"{get_host_prefix()}.1.jsonl"
    wait_until(lambda: log.exists() and log.read_text().count('"event": "round"') > 12, process)
    process.send_signal(signal.SIGTERM)
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 128 + signal.SIGTERM, printed
    (round,) = Saved(Path("out")).list_rounds(2)
    assert f"stopped by SIGTERM after {round} rounds" in printed
    assert "dmtl run --resume out\n" in printed
    events, invalid = read_events(read_rank_logs(Path("out"))[3])
    assert (events[-1]["event"], invalid) == ("stopped", 0)
    config = Path("out") / "config.toml"
    config.write_text(config.read_text().replace("rounds = 9999999", f"rounds = {round + 7}"))
    assert dmtl("run", "--resume", "out").code == 0
    assert finals(Path("out")) == finals(run("whole", "--rounds", str(round + 7)))
