"""Which processes are ranks, and what may differ between the ranks of one job."""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys

import numpy as np
import pytest

from dmtl.screens.common.compiled import LONG
from tests.mpi.jobs import DATA
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

FORGET = """
import os
for name in ("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"):
    os.environ.pop(name, None)
"""
AVERAGE = """
import sys, numpy as np, dmtl
with dmtl.join(topology="complete", out=sys.argv[1]) as peer:
    w = np.full(2, float(peer.rank))
    peer.average(w)
print(f"{peer.size} ranks: {w[0]:g}\\n", end="")
"""
UNKNOWN = """
import os
from mpi4py import MPI
for name in [name for name in os.environ if name.startswith(("OMPI_COMM", "PMI"))]:
    del os.environ[name]
"""
CHILDREN = """
import multiprocessing, os, subprocess, sys

def is_rank(answers):
    from dmtl.mpi.world import is_rank
    answers.put(is_rank())

def workers():
    for method in ("fork", "spawn"):
        context = multiprocessing.get_context(method)
        answers = context.SimpleQueue()
        worker = context.Process(target=is_rank, args=(answers,))
        worker.start(), worker.join()
        assert answers.get() is False, method

def command(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=400)

if __name__ == "__main__":
    run = ("-m", "dmtl", "run", "--data", "synthetic:rows=20", "--ranks", "3", "--rounds", "3", "--out", sys.argv[1])
    first = os.environ.get("OMPI_COMM_WORLD_RANK", os.environ.get("PMI_RANK")) == "0"
    if first:
        workers()  # before MPI has started
    from mpi4py import MPI
    if first:
        done = command(*run)
        assert "3 ranks in this one process" in done.stderr, done.stderr
        done = command(*run, "--overwrite", "--transport", "sync")
        assert done.returncode == 4 and "an MPI rank has started this process" in done.stderr, done.stderr
    import dmtl
    with dmtl.join(topology="complete", out=sys.argv[1] + "-loop") as peer:
        if first:
            done = command("-c", "import dmtl; print(dmtl.join().size)")
            assert done.stdout == "1\\n" and "so it learns alone" in done.stderr, done.stderr
        print(f"{peer.size} ranks\\n", end="")
"""


def each(mpirun, *ranks: tuple[dict[str, str], tuple[str, ...]]):
    """Run a job whose ranks each have variables and arguments of their own."""
    words: list[str] = []
    for variables, arguments in ranks:
        words += [":", "-n", "1", "env", *(f"{key}={value}" for key, value in variables.items()), sys.executable]
        words += arguments
    # The fixture starts Python, which starts the first rank in its own place.
    return mpirun(1, "-c", "import os, sys; os.execvp('env', sys.argv[1:])", *words[3:])


def test_a_launcher_that_names_no_size_starts_one_network(mpirun, tmp_path):
    library = subprocess.run([mpirun.program, "--version"], capture_output=True, text=True, timeout=TIMEOUT).stdout
    flags = ("-pmi-port",) if "HYDRA build" in library else ()
    done = mpirun(3, "-c", FORGET + AVERAGE, str(tmp_path), launcher=flags)
    assert done.stdout.splitlines() == ["3 ranks: 1"] * 3, done.stderr


def test_ranks_that_have_started_mpi_are_one_network_whatever_their_variables(mpirun, tmp_path):
    done = mpirun(3, "-c", UNKNOWN + AVERAGE, str(tmp_path))
    assert done.stdout.splitlines() == ["3 ranks: 1"] * 3, done.stderr


def test_processes_that_a_rank_starts_are_no_ranks(mpirun, tmp_path):
    script = tmp_path / "parent.py"
    script.write_text(CHILDREN)
    done = mpirun(2, str(script), str(tmp_path / "out"))
    assert (done.returncode, done.stdout.splitlines()) == (0, ["2 ranks"] * 2), done.stderr


def test_a_program_around_a_rank_leaves_it_a_rank(mpirun, tmp_path):
    around = "import dmtl, subprocess, sys; sys.exit(subprocess.call([sys.executable, *sys.argv[1:]], close_fds=False))"
    done = mpirun(2, "-c", around, "-c", AVERAGE, str(tmp_path))
    assert done.stdout.splitlines() == ["2 ranks: 0.5"] * 2, done.stderr


def test_ranks_that_are_bound_to_a_core_each_have_enough_cores(mpirun):
    cores = sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        pytest.skip("there is one core")
    for used, status in ((cores[:2], "ok"), (cores[:1] * 2, "warning")):
        bound = "import os; os.sched_setaffinity(0, [{}]); from dmtl.__main__ import main; main()"
        done = each(mpirun, *(({}, ("-c", bound.format(core), "doctor", "--json")) for core in used))
        checks = {check["name"]: check["status"] for check in json.loads(done.stdout)["checks"]}
        assert checks["cores"] == status, done.stdout


@pytest.mark.skipif(platform.machine() != "x86_64", reason="the kernels are those of x86")
def test_generated_data_are_the_same_to_two_kinds_of_processor(mpirun, tmp_path):
    old, new = {"OPENBLAS_CORETYPE": "Nehalem"}, {}
    data = "synthetic:shape=low-rank,rows=50,features=30"
    bits = f"import dmtl; print(dmtl.plan(dmtl.load({{'data': {data!r}}}), 2).exact_identity)"

    def alone(variables, *arguments):
        return subprocess.run([sys.executable, *arguments], env=os.environ | variables, capture_output=True, text=True)

    first, second = (alone(kind, "-c", bits).stdout for kind in (old, new))
    assert first
    if first == second:
        pytest.skip("this BLAS has one kernel")
    run = ("-m", "dmtl", "run", "--data", data, "--topology", "path", "--rounds", "6", "--out", str(tmp_path))
    done = each(mpirun, (old, run), (new, run))
    assert done.returncode == 0, done.stderr
    for rounds, kind in ((9, old), (12, new)):
        done = alone(kind, "-m", "dmtl", "run", "--resume", str(tmp_path), "--rounds", str(rounds))
        assert (done.returncode, f"goes on from round {rounds - 3}" in done.stderr) == (0, True), done.stderr


def test_each_host_may_have_its_own_temporary_folder_and_copy_of_the_data(mpirun, tmp_path):
    rng = np.random.default_rng(0)
    rows = {"x": rng.normal(size=(40, 2)), "y": rng.normal(size=40), "task": np.arange(40) % 2}
    ranks = []
    for name in "ab":
        (tmp_path / name).mkdir()
        np.savez(tmp_path / name / "rows.npz", **rows)
        flags = ("--data", str(tmp_path / name / "rows.npz"), "--rounds", "3", "--topology", "path")
        ranks.append(({"TMPDIR": str(tmp_path / name)}, ("-m", "dmtl", "run", *flags, "--out", str(tmp_path / "out"))))
    done = each(mpirun, *ranks)
    assert done.returncode == 0, done.stderr
    pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")
    fit = "import dmtl; dmtl.MultiTaskRegressor(topology='path').fit([[0], [1], [3]] * 2, [0, 1, 2] * 2, [*'aaabbb'])"
    done = each(mpirun, *((variables, ("-c", fit)) for variables, _ in ranks))
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_ranks_with_and_without_numba_are_refused_unless_numpy_adds_up(mpirun, tmp_path):
    pytest.importorskip("numba", reason="the compiled screens need numba")
    flags = ("run", "--data", f"synthetic:rows=4,features={LONG}", "--topology", "complete", "--screen", "cs-plus:b=1")
    flags += ("--algorithm", "diffusion:step_size=1e-6", "--rounds", "1", "--force", "--out", str(tmp_path))
    without = "import sys; sys.modules['numba'] = None; from dmtl.__main__ import main; main()"
    for sums, code in (("auto", 2), ("numpy", 0)):
        ranks = [({}, (*start, *flags, "--sums", sums)) for start in (DATA[:2], ("-c", without), DATA[:2])]
        done = each(mpirun, *ranks)
        assert done.returncode == code, done.stderr
        assert done.stderr.count("rank 1 is about to run something else") == bool(code), done.stderr
        assert ("--sums numpy" in done.stderr) == bool(code)
