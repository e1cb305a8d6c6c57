"""Texts and numbers of one site's table are in no output or file of a real run, over MPI and over TCP."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from tests.support.commands import dmtl
from tests.support.planted import DATA, TEXTS, find_planted, write_sites
from tests.support.runs import final
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi
pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

FAMILIES = ("empirical-bayes", "trace-norm", "laplacian", "nids", "fedavg-gossip", "mgda", "resilient-mtl", "ifca")
RECORDING = """
from dmtl.__main__ import main
from dmtl.mpi import collective, handshake

def recorded(function):
    def wrapper(*arguments):
        received = function(*arguments)
        with open("received", "ab") as file:
            file.write(b"".join(part if isinstance(part, bytes) else repr(part).encode() for part in received))
        return received
    return wrapper

collective.MpiCollective.exchange = recorded(collective.MpiCollective.exchange)
handshake._gather_reports = recorded(handshake._gather_reports)
main()
"""


@pytest.fixture(params=["mpi", pytest.param("tcp", marks=pytest.mark.slow)])
def run(request, mpirun, tmp_path, monkeypatch):
    """Run the four sites; return the finished command, and all that it printed, exchanged before round 0 or wrote."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=":")
    monkeypatch.chdir(tmp_path)
    write_sites(tmp_path)

    def start(*options):
        options = ("--data", DATA, "--topology", "complete", "--out", "out", "--trace", *options)
        if request.param == "mpi":
            done = mpirun(4, "-c", RECORDING, "run", *options)
        else:
            command = [sys.executable, "-m", "dmtl", "launch", "-n", "4", "--", *options]
            done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        own = ("site2/rows.csv", "site3/rows.csv", "dmtl-rank-0002.log")
        files = [path for path in tmp_path.rglob("*") if path.is_file() and not str(path).endswith(own)]
        assert request.param == "tcp" or b"north" in Path("received").read_bytes()
        return done, b"".join([done.stdout.encode(), done.stderr.encode(), *(path.read_bytes() for path in files)])

    return start


@pytest.mark.parametrize("algorithm", ["auto", *(pytest.param(name, marks=pytest.mark.slow) for name in FAMILIES)])
def test_no_planted_value_leaves_its_site_and_the_models_are_those_of_the_simulation(run, algorithm):
    options = ("--algorithm", algorithm, *(() if algorithm == "auto" else ("--rounds", "20", "--force")))
    done, seen = run(*options)
    assert done.returncode == 0, done.stderr
    assert find_planted(seen) == []
    assert TEXTS[1] in Path("out/dmtl-rank-0002.log").read_text()
    alone = dmtl("run", "--data", DATA, "--topology", "complete", "--ranks", "4", "--out", "alone", *options)
    assert alone.code == 0, alone.stderr
    for rank in range(4):
        assert np.array_equal(final(Path("out"), rank)["model.x"], final(Path("alone"), rank)["model.x"])


def test_a_site_of_two_rows_refuses_to_send_models(run):
    done, seen = run()
    assert done.returncode == 2
    assert "which its models would show" in done.stderr
    assert find_planted(seen) == []


@pytest.mark.slow
def test_a_bad_cell_stays_at_its_site_which_the_error_names(run):
    table = Path("site2/rows.csv")
    table.write_text(table.read_text().replace("177.7531", TEXTS[2]))
    done, seen = run("--algorithm", "auto")
    assert done.returncode == 2
    assert "rank 2 ('west')" in done.stderr
    assert "column 'weight', row 1" in done.stderr
    assert find_planted(seen) == []
    assert TEXTS[2] in Path("dmtl-rank-0002.log").read_text()
