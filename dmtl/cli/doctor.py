"""``dmtl doctor``: examines MPI, launcher, cores and packages of this machine. ``_diagnosis`` interprets the findings.

Unless a launcher started this process, MPI is loaded in another one, because a broken MPI may crash the process.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib.metadata import requires

import click

from dmtl.cli import _diagnosis as diagnosis
from dmtl.cli._console import print_json, print_table
from dmtl.cli._diagnosis import Check, Loaded
from dmtl.cli._programs import LIMIT, ompi_info, output, run_program
from dmtl.core.errors import TransportError
from dmtl.legacy.keys import in_doctor
from dmtl.results.folder import installed_version
from dmtl.runtime._resources import count_cores
from dmtl.runtime.mpi.launchers import is_child
from dmtl.runtime.mpi.world import Launch, find_mpirun, has_started, launcher, machine, world

__all__ = ["examine", "extras", "load_separately", "packages_check", "print_doctor"]

_LOAD = "from mpi4py import MPI; print(MPI.COMM_WORLD.size); print(MPI.Get_library_version())"
_ONLY_LOAD = "import mpi4py; mpi4py.rc.initialize = False; " + _LOAD.replace("MPI.COMM_WORLD.size", "1")
"""The code for a child process of a rank, in which MPI would otherwise be initialised as that rank."""

_SKIPPED = ("dev", "mpi")
"""The extras that are not reported. MPI is among them, because it may be installed in other ways."""


def print_doctor(as_json: bool) -> int:
    """Print the report, on rank 0 only, and return the exit code."""
    launch = launcher()
    checks = examine(launch, os.environ)
    problems = sum(check.status == "problem" for check in checks)
    if _rank(launch) == 0:
        if as_json:
            print_json({"problems": problems, "checks": [in_doctor(check._asdict()) for check in checks]})
        else:
            _print(checks)
    return 4 if problems else 0


def examine(launch: Launch, environment: Mapping[str, str]) -> list[Check]:
    """Return all checks. Ranks other than 0 only check the MPI library, which all ranks have to load together."""
    load_result = _load_here() if launch.parallel else load_separately()
    if not launch.size:  # Only MPI knows the size.
        launch = launch._replace(size=max(load_result.size, launch.rank + 1))
    library = diagnosis.library_check(launch, load_result)
    ranks, cores = machine() if has_started() else (diagnosis.local_ranks(environment), count_cores())
    if _rank(launch):
        return [library]
    mpirun = find_mpirun()
    srun = shutil.which("srun") or ""
    version = output([mpirun, "--version"]) if mpirun else ""
    info = ompi_info(mpirun, version)
    is_in_working_job = launch.parallel and library.status == "ok"
    return [
        diagnosis.versions_check({"Python": sys.version.split()[0], **_versions(("dmtl", "numpy", "mpi4py"))}),
        diagnosis.launcher_check(launch),
        library,
        diagnosis.mpirun_check(load_result.library, mpirun, version, srun, is_in_working_job),
        diagnosis.fault_check(load_result.library, info),
        diagnosis.gpu_check(info),
        diagnosis.threads_check(environment, ranks, cores),
        diagnosis.cores_check(ranks, cores),
        diagnosis.root_check(hasattr(os, "geteuid") and os.geteuid() == 0, version, environment),
        packages_check(extras(requires("dmtl") or [])),
    ]


def load_separately(command: Sequence[str] = (), limit: float = LIMIT) -> Loaded:
    """Load MPI in another process, because it may crash or hang. ``limit`` is the timeout in seconds."""
    try:
        process = run_program(command or (sys.executable, "-c", _ONLY_LOAD if is_child() else _LOAD), limit)
    except subprocess.TimeoutExpired:
        return Loaded("", 0, f"it took longer than {limit:g} s")
    except OSError as error:
        return Loaded("", 0, str(error))
    size, _, library = process.stdout.strip("\0\n ").partition("\n")
    if process.returncode or not size.isdecimal() or not library:
        lines = process.stderr.strip().splitlines() or [f"the process that loaded it ended with {process.returncode}"]
        return Loaded("", 0, lines[-1])
    return Loaded(library.strip("\0\n "), int(size))


def extras(requirements: Iterable[str]) -> dict[str, list[str]]:
    """Return the packages of each extra in the requirements of a distribution."""
    packages: dict[str, list[str]] = {}
    for line in requirements:
        match = re.match(r"([\w.-]+).*;.*extra\s*==\s*['\"]([\w-]+)['\"]", line)
        if match and match[2] not in _SKIPPED:
            packages.setdefault(match[2], []).append(match[1])
    return packages


def packages_check(groups: Mapping[str, Sequence[str]]) -> Check:
    """Return a check that lists the optional packages of each extra. Missing ones do not count as a problem."""
    versions_by_extra = {group: _versions(names) for group, names in groups.items()}
    rows = []
    for group, versions in versions_by_extra.items():
        missing_packages = [name for name, number in versions.items() if not number]
        status = (
            f"{', '.join(missing_packages)} missing: pip install 'dmtl[{group}]'" if missing_packages else "complete"
        )
        rows.append(f"{group}: {status}")
    return Check("optional packages", "ok", versions_by_extra, "\n".join(rows) or "none")


def _print(checks: Sequence[Check]) -> None:
    rows = [(check.status, check.name, f"{check.text}\n{check.advice}".strip()) for check in checks]
    print_table("", rows)
    statuses = {check.status for check in checks}
    conclusion = "No problem found."
    if statuses != {"ok"}:
        conclusion = "There is a problem." if "problem" in statuses else "No problem found; see the warnings."
    click.echo(f"\n{conclusion}")


def _load_here() -> Loaded:
    """Load MPI in this process, as the launcher expects of every rank."""
    reason = ""
    try:
        world()
    except TransportError as error:
        reason = str(error.__cause__ or error).partition("\n")[0]
    module = sys.modules.get("mpi4py.MPI")  # The module is loaded even if ``world`` refuses a world of one rank.
    if module is None:
        return Loaded("", 0, reason)
    return Loaded(module.Get_library_version().strip("\0\n "), module.COMM_WORLD.size)


def _rank(launch: Launch) -> int:
    """Return the rank of this process according to MPI if that has started, or else according to the launcher."""
    return world().rank if has_started() else launch.rank


def _versions(names: Iterable[str]) -> dict[str, str]:
    return {name: installed_version(name) for name in names}
