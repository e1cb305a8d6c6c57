"""``dmtl.fit`` inside the user's own MPI program loses no rows and no messages, and raises what it documents."""

from __future__ import annotations

import json
import os
import threading
from pathlib import Path

import numpy as np
import pytest

import dmtl
from tests.support.waiting import wait_until

pytestmark = pytest.mark.mpi
pandas = pytest.importorskip("pandas")


def draw(slope=1.0):
    rng = np.random.default_rng(0)
    site = np.repeat(np.arange(4), 20)
    x = rng.normal(size=len(site))
    return pandas.DataFrame({"site": site, "x": x, "y": slope * x + rng.normal(size=4)[site] + rng.normal(size=len(x))})


def fit_slope(data, **options):
    return float(dmtl.fit(data, "y", "site", folds=0, **options).effects.loc["x", "estimate"])


def catch(data, **options):
    with pytest.raises(dmtl.DmtlError) as caught:
        fit_slope(data, **options)
    return [type(caught.value).__name__, str(caught.value)]


def call(function):
    return "-c", f"from {__name__} import {function}; {function}()"


def be_a_guest():
    """Fit in many ways as one of three processes, and write what has come of each."""
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    rank = world.rank
    table = draw()
    tags = (0, 7, 32766, 32767)
    requests = [world.isend(tag, (rank + 1) % 3, tag) for tag in tags]
    os.mkdir(str(rank))
    os.chdir(str(rank))  # as on hosts that share no disk
    table.iloc[rank::3].to_csv("shard.csv", index=False)
    table.sample(frac=1, random_state=rank).to_csv("copy.csv", index=False)
    pair = world.Split(int(rank == 0))
    outcomes = {
        "shards": catch(table.iloc[rank::3]),
        "unrelated": catch(draw(1.0 + rank)),
        "shards in files": catch("shard.csv"),
        "one lacks a column": catch(table.drop(columns="y") if rank == 2 else table),
        "folder in use": catch(table, out="."),
        "no communicator": catch(table, comm=MPI.COMM_NULL),
        "copies": fit_slope(table.sample(frac=1, random_state=rank).assign(process=rank), drop="process"),
        "copies in files": fit_slope("copy.csv"),
        "alone": fit_slope(draw(1.0 + rank), comm=MPI.COMM_SELF),
        "split": fit_slope(draw(3.0 if rank else 1.0), comm=pair),
        "tasks": len(dmtl.fit(table, "y", "site", folds=0, comm=pair).tasks),
    }
    pair.Free()
    wait_until(world.iprobe)
    outcomes["messages"] = [world.recv() for _ in tags]
    MPI.Request.waitall(requests)
    outcomes["strays"] = world.iprobe()
    Path(f"../{rank}.json").write_text(json.dumps(outcomes))


@pytest.fixture(scope="module")
def outcomes(mpirun, tmp_path_factory):
    folder = tmp_path_factory.mktemp("guest")
    done = mpirun(3, *call("be_a_guest"), launcher=("-wdir", str(folder)))
    assert done.returncode == 0, done.stderr
    return [json.loads((folder / f"{rank}.json").read_text()) for rank in range(3)]


@pytest.mark.parametrize(
    ("case", "kind", "words"),
    [
        ("shards", "ConfigError", "different rows (27 and 2"),
        ("unrelated", "ConfigError", "comm=MPI.COMM_SELF"),
        ("shards in files", "ConfigError", "different rows (27 and 2"),
        ("one lacks a column", "ConfigError", ""),
        ("folder in use", "ResultsError", "has results already"),
        ("no communicator", "ConfigError", "comm is MPI.COMM_NULL"),
    ],
)
def test_every_process_raises_the_documented_error(outcomes, case, kind, words):
    for outcome in outcomes:
        assert outcome[case][0] == kind
        assert outcome[case][1]
        assert words in outcome[case][1]


def test_copies_may_differ_in_the_order_of_rows_and_in_unused_columns(outcomes):
    slopes = [outcome[case] for outcome in outcomes for case in ("copies", "copies in files")]
    assert slopes == pytest.approx([fit_slope(draw())] * 6, rel=1e-6)


def test_only_the_processes_of_the_communicator_fit_together(outcomes):
    slopes = [fit_slope(draw(slope)) for slope in (1.0, 2.0, 3.0)]
    assert [outcome["alone"] for outcome in outcomes] == slopes
    assert [outcome["split"] for outcome in outcomes] == [slopes[0], slopes[2], slopes[2]]
    assert [outcome["tasks"] for outcome in outcomes] == [4, 2, 2]


def test_the_program_receives_its_own_messages_and_no_others(outcomes):
    for outcome in outcomes:
        assert (outcome["messages"], outcome["strays"]) == ([0, 7, 32766, 32767], False)


def fit_shards():
    from mpi4py import MPI

    fit_slope(draw().iloc[MPI.COMM_WORLD.rank :: 2])


@pytest.mark.parametrize("tolerant", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_an_error_that_nobody_catches_is_printed_once(mpirun, request, tolerant):
    done = mpirun(2, *call("fit_shards"), launcher=request.getfixturevalue("ulfm") if tolerant else ())
    assert (done.returncode, done.stderr.count("different rows")) == (2, 1), done.stderr
    assert "Traceback" not in done.stderr


def fit_in_a_pool():
    from mpi4py.futures import MPIPoolExecutor

    with MPIPoolExecutor() as pool:
        print(json.dumps([fit_slope(draw()), *pool.map(fit_slope, [draw(2.0), draw(3.0), draw(4.0)])]))


def test_each_process_of_a_pool_fits_by_itself(mpirun, tmp_path):
    path = f"import sys\nsys.path.insert(0, {str(Path(__file__).parents[2])!r})\n"  # mpi4py replaces the first entry.
    (tmp_path / "pool.py").write_text(f"{path}if __name__ == '__main__':\n    {call('fit_in_a_pool')[1]}")
    done = mpirun(3, "-m", "mpi4py.futures", str(tmp_path / "pool.py"))
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [fit_slope(draw(slope)) for slope in (1.0, 2.0, 3.0, 4.0)]


def summarise_slowly():
    """Run the command, whose summary takes until the other process has waited for longer than ``LONGEST``."""
    from dmtl.__main__ import main
    from dmtl.cli import _fit
    from dmtl.mpi.world import start_mpi

    rank = start_mpi().rank
    from dmtl.mpi import shutdown

    read_clock = shutdown.read_waiting_clock
    readings = []

    def read_late_clock():
        """For the thread that watches the end of rank 1, twice ``LONGEST`` pass after its first reading."""
        if not rank or threading.current_thread() is threading.main_thread():
            return read_clock()
        readings.append(2 * shutdown.FINALIZE_TIMEOUT if readings else 0.0)
        if len(readings) == 3:  # The second reading has not ended the wait.
            Path("waits-1").touch()
        return readings[-1]

    def print_late(*arguments):
        wait_until(Path("waits-1").exists)
        print_result(*arguments)

    print_result = _fit._print_result
    _fit._print_result = print_late
    shutdown.read_waiting_clock = read_late_clock
    main()


@pytest.mark.parametrize("patience", ["600", pytest.param("45", marks=pytest.mark.slow)])
def test_the_others_wait_for_a_slow_summary_as_long_as_the_patience(mpirun, tmp_path, patience):
    draw().to_csv(tmp_path / "table.csv", index=False)
    fit = ("fit", "table.csv", "--target", "y", "--task", "site", "--folds", "0", "--patience", patience)
    done = mpirun(2, *call("summarise_slowly"), *fit, launcher=("-wdir", str(tmp_path)))
    if patience == "45":
        assert "rank 0 has not ended within 45 s" in done.stderr
    else:
        assert (done.returncode, done.stdout.count("Population effects")) == (0, 1), done.stderr
