"""A file that the system fails to read is never taken for an absent one."""

from __future__ import annotations

import errno
import os
import shutil
from mmap import ACCESS_COPY, ACCESS_READ, mmap
from pathlib import Path

import pytest

from dmtl.cli.main import cli
from dmtl.cli.watch import watch_run
from dmtl.core.errors import ResultsError
from dmtl.formats import _reading
from dmtl.formats._archives import Place
from dmtl.formats._run_files import choose_files
from dmtl.results.models.flagged import read_model_summary
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.checkpoints import Saved
from dmtl.results.storage.files import read_settings
from dmtl.results.storage.sites import list_site_warnings
from dmtl.results.verdict.ending import _find_baselines


def command(*arguments):
    return cli([*map(str, arguments)], standalone_mode=False)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("original") / "run"
    command("run", "--ranks", 3, "--rounds", 20, "--checkpoint-every", 10, "--out", folder, "-q")
    return folder


@pytest.fixture
def folder(original, tmp_path):
    return shutil.copytree(original, tmp_path / "run")


def fail_to_open(monkeypatch, pattern, code=errno.EIO):
    open_file = os.open

    def open_or_fail(path, *arguments, **options):
        if Path(path).match(pattern):
            raise OSError(code, os.strerror(code))
        return open_file(path, *arguments, **options)

    monkeypatch.setattr(os, "open", open_or_fail)


@pytest.mark.parametrize("refused", [(ACCESS_READ,), (ACCESS_READ, ACCESS_COPY)])
def test_a_file_system_without_memory_maps_is_read(original, folder, monkeypatch, refused):
    def map_or_fail(handle, length, access):
        if access in refused:
            raise OSError(errno.ENODEV, "No such device")
        return mmap(handle, length, access=access)

    stamp = choose_files(original).latest_stamp
    monkeypatch.setattr(_reading, "mmap", map_or_fail)
    assert Saved(folder).list_rounds(0)[0] == 20
    assert choose_files(folder).latest_stamp == stamp


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
@pytest.mark.parametrize("pattern", ["*.tar", "*.jsonl", "config.toml"])
def test_a_run_is_neither_resumed_nor_reported_without_a_file(folder, monkeypatch, pattern, code):
    contents = {path: path.read_bytes() for path in folder.iterdir()}
    fail_to_open(monkeypatch, pattern, code)
    with pytest.raises(ResultsError, match=f"cannot read .*{os.strerror(code)}"):
        command("run", "--resume", folder, "--rounds", 30)
    with pytest.raises(ResultsError, match="cannot read"):
        read_run(folder)
    assert {path: path.read_bytes() for path in folder.iterdir()} == contents


@pytest.mark.parametrize("error", [OSError(errno.EIO, "Input/output error"), MemoryError()])
def test_a_listed_member_that_cannot_be_read_does_not_count_as_damaged(folder, monkeypatch, error):
    def fail(*arguments):
        raise error

    monkeypatch.setattr(Place, "read", fail)
    with pytest.raises(ResultsError, match="cannot read"):
        Saved(folder).list_rounds(0)
    with pytest.raises(ResultsError, match="cannot read"):
        read_model_summary(folder, "mixed-model")


def test_unread_events_do_not_mean_that_no_site_was_lost(folder, monkeypatch):
    fail_to_open(monkeypatch, "*.jsonl")
    with pytest.raises(ResultsError, match="cannot read"):
        list_site_warnings(folder)


def test_an_unreadable_run_beside_this_one_is_passed_over(folder, monkeypatch):
    shutil.copytree(folder, folder.with_name("other"))
    fail_to_open(monkeypatch, "other/*", errno.EACCES)
    assert not list(_find_baselines(folder, read_settings(folder)))


def test_watching_outlasts_a_short_fault_and_reports_a_lasting_one(folder, monkeypatch, capsys):
    fail_to_open(monkeypatch, "*.jsonl")
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    with pytest.raises(ResultsError, match="cannot read"):
        watch_run(str(folder), once=False)
    monkeypatch.setattr("time.sleep", lambda seconds: monkeypatch.undo())
    watch_run(str(folder), once=False)
    assert "20" in capsys.readouterr().out


def test_a_folder_that_cannot_be_entered_is_not_said_to_have_no_run(folder, monkeypatch):
    fail_to_open(monkeypatch, "run/*", errno.EACCES)
    monkeypatch.setattr(Path, "is_file", lambda _: False)  # Python 3.14 answers so; earlier versions raise an error.
    with pytest.raises(ResultsError, match=r"cannot read .*config\.toml: Permission denied"):
        command("run", "--resume", folder)
