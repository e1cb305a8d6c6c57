"""The folder of a run: its configuration and graph, and the files of its hosts (``formats.host_files``)."""

from __future__ import annotations

import contextlib
import json
import os
import platform
import secrets
import socket
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from io import SEEK_END, TextIOWrapper
from math import isfinite
from pathlib import Path
from typing import IO, Any, Literal

import msgspec
import numpy as np

from dmtl import __version__
from dmtl._inputs.advice import advise
from dmtl._inputs.files import open_regular, open_to_write
from dmtl.core.errors import ResultsError
from dmtl.experiment._stored_code import sign
from dmtl.experiment.config import Config, digest, load, to_toml, true_format
from dmtl.experiment.plan import Plan
from dmtl.formats.durable import make_folder, sync, sync_path
from dmtl.formats.host_files import remove_old
from dmtl.formats.settings import resumed
from dmtl.formats.table import FORMAT
from dmtl.results._submission import EXPERIMENT
from dmtl.results.files import read_config

__all__ = [
    "CONTACTS",
    "PRIVATE",
    "EventLog",
    "check_free",
    "environment",
    "installed_version",
    "is_first",
    "json_value",
    "prepare",
    "read_answers",
    "replacing",
    "run_folder",
    "writing",
]

ANSWERS = ".answers"
CONTACTS = ".contacts"
"""end of the name of a host's file with the keys and contacts of its ranks"""
PRIVATE = 0o600
"""mode of files with keys, or with statistics of other sites"""


def run_folder(config: Config) -> Path:
    """Return the folder of a run: a function of its configuration, so that ranks need not agree on it."""
    return Path(config.out).expanduser() if config.out else Path("runs") / f"{config.name}-{digest(config)[:8]}"


def check_free(config: Config) -> Path:
    """Return the folder of a new run; raise ResultsError if it has results that may not be overwritten."""
    folder = run_folder(config)
    if folder.exists() and not folder.is_dir():
        raise ResultsError(f"{folder} is a file, and results need a folder. " + advise("out", None, "Give another {}."))
    # A loop of the user's own may have saved before its first exchange.
    if not config.overwrite and folder.is_dir() and any(not at.name.startswith("saved-") for at in folder.iterdir()):
        advice = advise("overwrite", True, "Give {}") + advise("out", None, ", or another {}.")
        raise ResultsError(f"{folder} has results already. " + advice)
    return folder


def prepare(plan: Plan, run: int, answers: bytes = b"") -> Path:
    """Make the folder, write what is the same for all ranks, and delete the files of runs before ``run``.

    ``run`` 0: it resumes. One rank does so for all that share the folder; several may do it at once.
    ``answers`` are those of ``Plan.answers``, for ranks that return.
    """
    folder = run_folder(plan.config)
    with writing(folder):
        make_folder(folder)
        remove_old(folder, run)
        for stale in (folder / ".stopped", *folder.glob(f".*{CONTACTS}")):  # Each start has keys of its own.
            stale.unlink(missing_ok=True)
        earlier = {} if run or true_format(plan.config) == FORMAT else read_config(folder)
        for name, text in _common_files(plan, earlier):
            with replacing(folder / name) as file:
                file.write(text.encode())
        if answers:
            with replacing(folder / ANSWERS, PRIVATE) as file:
                file.write(answers)
        else:
            (folder / ANSWERS).unlink(missing_ok=True)
    return folder


def read_answers(folder: Path) -> bytes:
    """Return what the ranks of a run told each other before round 0; empty if no rank can return to it."""
    try:
        with open_regular(folder / ANSWERS, 2**30) as file:
            return file.read()
    except OSError:
        return b""


def _common_files(plan: Plan, earlier: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield name and text of the files to write; ``earlier`` are the settings of a resumed run of an earlier format."""
    if not earlier:
        yield "config.toml", sign(to_toml(plan.config))
        yield "graph.json", json.dumps({**plan.topology.node_links, "format": FORMAT}, default=str)
    elif changed := resumed(earlier, msgspec.to_builtins(load(earlier)), msgspec.to_builtins(plan.config)):
        import tomli_w

        yield "config.toml", sign(tomli_w.dumps(changed))


@contextlib.contextmanager
def writing(folder: Path) -> Iterator[None]:
    """Turn an OSError into a ResultsError that names the folder."""
    try:
        yield
    except OSError as error:
        if isinstance(error, ResultsError):
            raise
        raise ResultsError(f"cannot write to {folder}: {error.strerror or error}. What is written stays.") from error


@contextlib.contextmanager
def replacing(path: Path, mode: int = 0o666) -> Iterator[IO[bytes]]:
    """Open a temporary file that replaces ``path`` at the end, with the permissions of ``mode`` at most.

    So ``path`` is never incomplete, neither after a crash nor where several ranks write it at once. Content and name
    are on the disk when the block has ended: older files may go then.
    """
    # No process id: ranks in containers, or on other machines, may have the same one.
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    try:
        # Two objects, because the caller may close its own.
        with open(temporary, "xb", buffering=0, opener=lambda name, flags: os.open(name, flags, mode)) as kept:
            with open(kept.fileno(), "wb", closefd=False) as file:
                yield file
            sync(kept.fileno())
        temporary.replace(path)
        sync_path(path.parent)
    finally:
        temporary.unlink(missing_ok=True)


def is_first(folder: Path, name: str) -> bool:
    """Return whether this process is the first to ask for ``name``, so that one rank prints for all without a message.

    Where the ranks share no folder, one of each host does.
    """
    try:
        os.close(os.open(folder / name, os.O_CREAT | os.O_EXCL))
    except OSError:
        return False
    return True


def environment() -> dict[str, Any]:
    """Return what results may depend on beside the configuration: versions, host, MPI library, threads."""
    job = {key: os.environ[key] for key in ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID", EXPERIMENT) if key in os.environ}
    threads = {key: os.environ.get(key, "") for key in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS")}
    process = {"host": socket.gethostname(), "pid": os.getpid()}
    return {**process, **_software(), "mpi": _mpi_library(), "job": job, "threads": threads}


@cache
def _software() -> dict[str, Any]:
    """Return the versions of Python, the system and the packages."""
    # platform.platform() would start another process, from every rank.
    system = (platform.system(), platform.release(), platform.machine(), *platform.libc_ver())
    names = ("numpy", "scipy", "networkx", "mpi4py", "scikit-learn")
    versions = {"dmtl": __version__} | {name: installed_version(name) for name in names}
    return {"python": platform.python_version(), "platform": "-".join(filter(None, system)), "versions": versions}


class EventLog:
    """A file of events of one rank, one JSON object per line, flushed after each; a context manager.

    Mode "a" appends to an existing file.
    """

    def __init__(self, folder: Path, rank: int, suffix: str = "jsonl", mode: Literal["w", "a"] = "w") -> None:
        self._folder = folder
        with writing(folder):
            file = open_to_write(folder / f"rank-{rank:04d}.{suffix}", append=mode == "a")
            if size := file.seek(0, SEEK_END):
                file.seek(size - 1)
                if file.read() != b"\n":  # The next event must not continue an interrupted line.
                    file.write(b"\n")
            self._file = TextIOWrapper(file, "utf-8", line_buffering=True)

    def __enter__(self) -> EventLog:
        return self

    def __exit__(self, *_: object) -> None:
        with writing(self._folder):
            self._file.close()

    def write(self, event: str, **values: Any) -> None:
        """Append one event; NaN and infinity become null."""
        with writing(self._folder):
            self._file.write(json.dumps({"event": event, **json_value(values)}) + "\n")
            self._file.flush()


def installed_version(name: str) -> str:
    """Return the version of an installed package; empty if it is not installed."""
    return _versions().get(name.lower().replace("-", "_"), "")


@cache
def _versions() -> dict[str, str]:
    """Return name -> version of all installed packages, from the names of their folders ``name-version.dist-info``.

    ``importlib.metadata`` would read a file of each on every rank.
    """
    versions: dict[str, str] = {}
    for directory in sys.path:
        with contextlib.suppress(OSError):
            for entry in os.listdir(directory or "."):
                name, *version = entry.removesuffix(".dist-info").removesuffix(".egg-info").split("-")
                if version and entry.endswith(("dist-info", "egg-info")):
                    versions.setdefault(name.lower().replace(".", "_"), version[0])
    return versions


def _mpi_library() -> str:
    """Return the name of the MPI library if this process has loaded one; never load one."""
    module = sys.modules.get("mpi4py.MPI")
    return str(module.Get_library_version()).split(",")[0].strip("\0 ") if module else ""


def json_value(value: Any) -> Any:
    """Return arrays as lists, numpy numbers as numbers, NaN and infinity as None."""
    if isinstance(value, float):  # This is the most frequent case.
        return value if isfinite(value) else None
    if isinstance(value, str | int):
        return value
    if isinstance(value, np.ndarray | np.generic):
        value = value.tolist()
        return json_value(value) if isinstance(value, float | list) else value
    if isinstance(value, dict):
        return {str(key): json_value(inner) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [json_value(inner) for inner in value]
    return value
