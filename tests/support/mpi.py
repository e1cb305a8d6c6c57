"""Real MPI processes for tests: started with a time-out, and their whole output kept for the assertion."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.commands import Done, dmtl
from tests.support.shared_job import SharedJob
from tests.support.waiting import TIMEOUT, Gate

_ROOT = str(Path(__file__).parents[2])
"""of the project, for workers that share something with the tests"""
_ENVIRONMENT = {
    **{f"{prefix}_ALLOW_RUN_AS_ROOT{suffix}": "1" for prefix in ("OMPI", "PRTE") for suffix in ("", "_CONFIRM")},
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "PYTHONSAFEPATH": "1",  # import from PYTHONPATH only, and not from the folder of the worker
}


class Mpirun(NamedTuple):
    """``mpirun(n, *arguments)`` runs ``python arguments`` on n ranks."""

    program: str
    flags: tuple[str, ...]
    fault_tolerant: bool
    """whether its jobs can outlive their ranks"""
    open_mpi: bool = True

    def __call__(
        self, n: int, *arguments: str, timeout: float = TIMEOUT, wait: bool = True, launcher=(), before=()
    ) -> Any:
        """``launcher``: more flags of mpirun; ``before``: what precedes the command; ``wait=False``: it still runs."""
        if "--mca" in launcher and not self.open_mpi:
            pytest.skip("these are options of Open MPI")
        command = [*before, self.program, *self.flags, *launcher, "-n", str(n), sys.executable, *arguments]
        path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), _ROOT)))
        pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        pipes["env"] = {**os.environ, **_ENVIRONMENT, "PYTHONPATH": path}
        if not wait:
            return subprocess.Popen(command, **pipes)
        return subprocess.run(command, timeout=timeout, **pipes)


@pytest.fixture(scope="session")
def mpirun() -> Mpirun:
    beside = Path(sys.executable).with_name("mpirun")
    program = str(beside) if beside.exists() else shutil.which("mpirun")
    if program is None:
        pytest.skip("there is no mpirun: pip install 'dmtl[mpi]'")
    version = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=60).stdout
    info = Path(program).with_name("ompi_info")
    if "Intel" in version:  # its mpirun is a script around this program, and passes no signal on
        program = str(Path(program).with_name("mpiexec.hydra"))
    if "Open MPI" not in version or not info.exists():
        return Mpirun(program, (), False, "Open MPI" in version)
    facts = subprocess.run([info], capture_output=True, text=True, timeout=60).stdout
    return Mpirun(program, ("--oversubscribe",), "FT MPI support: yes" in facts)


@pytest.fixture(scope="session")
def ulfm(mpirun) -> tuple[str, ...]:
    """Flags for a job that outlives its ranks."""
    if not mpirun.fault_tolerant:
        pytest.skip("this MPI ends the job with its first rank: Open MPI 5 with ULFM is needed")
    return ("--with-ft", "ulfm")


@pytest.fixture(scope="session")
def shared_job(mpirun, tmp_path_factory):
    """``shared_job(n, *arguments)`` runs ``dmtl arguments`` in the common job of n processes. It must succeed.

    ``shared_job(n, function, *arguments)`` calls a function of a module there, and returns the result of each process.
    If these are results of ``dmtl``, they must succeed too, and are joined into one.
    """
    jobs = {}

    def run(processes: int, *arguments):
        if processes not in jobs:
            jobs[processes] = SharedJob(mpirun, processes, tmp_path_factory.mktemp("job"))
        if not callable(arguments[0]):
            arguments = (dmtl, *arguments)
        try:
            results = jobs[processes].call(*arguments)
            if not isinstance(results[0], Done):
                return results
            codes, outputs, errors = zip(*results, strict=True)
            done = Done(max(codes), "".join(outputs), "".join(errors))
            assert done.code == 0, done.stderr
        except BaseException:
            jobs.pop(processes).close()  # The next test gets new processes.
            raise
        return done

    yield run
    for job in jobs.values():
        job.close()


@pytest.fixture
def gate(tmp_path_factory, monkeypatch) -> Iterator[Gate]:
    """The gate of all ranks that the test starts."""
    path = tmp_path_factory.mktemp("gate") / "gate.json"
    monkeypatch.setenv("GATE", str(path))
    gate = Gate(path)
    yield gate
    gate.open()
    assert path.with_suffix(".used").exists(), "no rank has had the gate"
