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
"""for a child of a rank: MPI would start as that rank"""

_SKIPPED = ("dev", "mpi")
"""extras that are not reported; MPI may be installed in other ways"""


def print_doctor(as_json: bool) -> int:
    """Print the report, on rank 0 only, and return the exit code."""
    launched = launcher()
    checks = examine(launched, os.environ)
    problems = sum(check.status == "problem" for check in checks)
    if _rank(launched) == 0:
        if as_json:
            print_json({"problems": problems, "checks": [in_doctor(check._asdict()) for check in checks]})
        else:
            _print(checks)
    return 4 if problems else 0


def examine(launched: Launch, environment: Mapping[str, str]) -> list[Check]:
    """Return all checks; ranks other than 0 only load MPI, which all ranks have to do together."""
    loaded = _load_here() if launched.parallel else load_separately()
    if not launched.size:  # Only MPI knows the size.
        launched = launched._replace(size=max(loaded.size, launched.rank + 1))
    library = diagnosis.library_check(launched, loaded)
    ranks, available = machine() if has_started() else (diagnosis.local_ranks(environment), count_cores())
    if _rank(launched):
        return [library]
    mpirun = find_mpirun()
    srun = shutil.which("srun") or ""
    version = output([mpirun, "--version"]) if mpirun else ""
    info = ompi_info(mpirun, version)
    works = launched.parallel and library.status == "ok"
    return [
        diagnosis.versions_check({"Python": sys.version.split()[0], **_versions(("dmtl", "numpy", "mpi4py"))}),
        diagnosis.launcher_check(launched),
        library,
        diagnosis.mpirun_check(loaded.library, mpirun, version, srun, works),
        diagnosis.fault_check(loaded.library, info),
        diagnosis.gpu_check(info),
        diagnosis.threads_check(environment, ranks, available),
        diagnosis.cores_check(ranks, available),
        diagnosis.root_check(hasattr(os, "geteuid") and os.geteuid() == 0, version, environment),
        packages_check(extras(requires("dmtl") or [])),
    ]


def load_separately(command: Sequence[str] = (), limit: float = LIMIT) -> Loaded:
    """Load MPI in another process, because it may crash or hang."""
    try:
        done = run_program(command or (sys.executable, "-c", _ONLY_LOAD if is_child() else _LOAD), limit)
    except subprocess.TimeoutExpired:
        return Loaded("", 0, f"it took longer than {limit:g} s")
    except OSError as error:
        return Loaded("", 0, str(error))
    size, _, library = done.stdout.strip("\0\n ").partition("\n")
    if done.returncode or not size.isdecimal() or not library:
        lines = done.stderr.strip().splitlines() or [f"the process that loaded it ended with {done.returncode}"]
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
    """List the optional packages; missing ones are no problem."""
    value = {group: _versions(names) for group, names in groups.items()}
    rows = []
    for group, versions in value.items():
        missing = [name for name, number in versions.items() if not number]
        need = f"{', '.join(missing)} missing: pip install 'dmtl[{group}]'" if missing else "complete"
        rows.append(f"{group}: {need}")
    return Check("optional packages", "ok", value, "\n".join(rows) or "none")


def _print(checks: Sequence[Check]) -> None:
    rows = [(check.status, check.name, f"{check.text}\n{check.advice}".strip()) for check in checks]
    print_table("", rows)
    worst = {check.status for check in checks}
    end = "No problem found."
    if worst != {"ok"}:
        end = "There is a problem." if "problem" in worst else "No problem found; see the warnings."
    click.echo(f"\n{end}")


def _load_here() -> Loaded:
    """Load MPI in this process, as the launcher expects of every rank."""
    reason = ""
    try:
        world()
    except TransportError as error:
        reason = str(error.__cause__ or error).partition("\n")[0]
    module = sys.modules.get("mpi4py.MPI")  # It is loaded even if ``world`` refuses a world of one rank.
    if module is None:
        return Loaded("", 0, reason)
    return Loaded(module.Get_library_version().strip("\0\n "), module.COMM_WORLD.size)


def _rank(launched: Launch) -> int:
    return world().rank if has_started() else launched.rank


def _versions(names: Iterable[str]) -> dict[str, str]:
    return {name: installed_version(name) for name in names}
