"""A user's loop says once that it has ended, and where its results are."""

from pathlib import Path

import numpy as np
import pytest

import dmtl

PROGRAM = """
import numpy as np, dmtl
with dmtl.join(out="my run") as peer:
    peer.average(np.ones(2))
"""


def spawn_loop(logs=False, **settings):
    def train():
        with dmtl.join(**settings) as peer:
            peer.average(np.ones(2))
            if logs:
                peer.log(test_error=0.5)

    dmtl.spawn(train, ranks=3)


def test_a_loop_without_files_names_no_folder(caplog):
    spawn_loop()
    assert caplog.messages == ["dmtl: the loop has ended on 3 ranks with 2 neighbours each"]


def test_a_loop_that_logs_names_the_folder_that_it_has_written(caplog, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    spawn_loop(logs=True, method="local")
    (folder,) = Path("runs").iterdir()
    assert caplog.messages == [
        "dmtl: the loop has ended on 3 ranks, each of which has learnt alone",
        f"dmtl: results are in {folder}; see: dmtl report {folder}",
    ]


def test_a_loop_that_fails_has_no_closing_lines(caplog):
    def train():
        with dmtl.join() as peer:
            peer.average(np.ones(2))
            raise KeyError

    with pytest.raises(KeyError):
        dmtl.spawn(train, ranks=3)
    assert not caplog.messages


@pytest.mark.mpi
def test_one_mpi_rank_prints_them(mpirun, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert mpirun(3, "-c", PROGRAM).stderr.count("dmtl: results are in my run; see: dmtl report 'my run'") == 1
