"""Parts that the benchmarks share: MPI jobs with a time limit, graphs, timed functions, command lines and tables.

This module does not import mpi4py at its top: a benchmark starts mpirun and must not be an MPI process itself.
"""

from __future__ import annotations

import argparse
import csv
import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any

import networkx as nx
import numpy as np

import dmtl
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.node import Node
from dmtl.core.task import Smooth
from dmtl.core.types import Vec
from dmtl.network.topology import Topology
from dmtl.screens.average import Average
from dmtl.settings.registry import find_component

GRAPHS = ("ring", "4-regular")
ROOT = Path(__file__).resolve().parent.parent
_AS_ROOT = {f"{prefix}_ALLOW_RUN_AS_ROOT{suffix}": "1" for prefix in ("OMPI", "PRTE") for suffix in ("", "_CONFIRM")}
ONE_THREAD = {f"{library}_NUM_THREADS": "1" for library in ("OMP", "OPENBLAS", "MKL")}
_MARK = "result: "


class Quadratic(Smooth):
    """The task f(w) = |w - b|^2 / 2, which is so cheap that a round's time is that of the library."""

    smoothness = 1.0

    def __init__(self, b: Vec) -> None:
        self.b = b
        self.dim = len(b)

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        return 0.5 * float((w - self.b) @ (w - self.b))

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        return w - self.b


def label(graph: str, ranks: int) -> str:
    """Return the graph's real name: with up to 5 ranks '4-regular' is the complete graph."""
    return "complete" if graph == "4-regular" and ranks <= 5 else graph


def topology(graph: str, ranks: int) -> Topology:
    """Return one of ``GRAPHS`` with Metropolis weights."""
    name = label(graph, ranks)
    return metropolis(nx.random_regular_graph(4, ranks, seed=0) if name == "4-regular" else drawn(name, ranks))


def drawn(name: str, ranks: int) -> nx.Graph:
    """Return a registered graph with default settings, seed 0."""
    return find_component("topology", name)().graph(ranks, 0)


def metropolis(graph: nx.Graph) -> Topology:
    """Return a graph with Metropolis weights."""
    return Topology(graph, find_component("weights", "metropolis")(graph))


def start_of(rank: int, d: int) -> Vec:
    """Return the start (d,) of a rank. Every rank can compute that of all others."""
    return np.random.default_rng(rank).normal(size=d)


def averaging(comm: Any, graph: str, start: Vec) -> Node:
    """Return a node that averages with its neighbours and does nothing else."""
    return Node(topology(graph, comm.size).view(comm.rank), Quadratic(start), Diffusion(step_size=0.0), Average())


def planned(settings: Mapping[str, Any]) -> tuple[dmtl.Plan, list[Node]]:
    """Return the run of these settings, which are those of a configuration file, and the nodes of all its ranks."""
    defaults = {"algorithm": "diffusion", "topology": "ring", "rounds": 100}  # Without rounds, nodes end by themselves.
    plan = dmtl.plan(dmtl.load({**defaults, **settings}))
    return plan, [plan.node(rank) for rank in range(plan.topology.size)]


def timed(comm: Any, work: Callable[[], object]) -> float:
    """Return the seconds from the moment when all ranks are ready until all are done."""
    comm.Barrier()
    start = perf_counter()
    work()
    comm.Barrier()
    return perf_counter() - start


def rounds_for(comm: Any, work: Callable[[int], object], seconds: float) -> int:
    """Return how many rounds of ``work`` take so long, the same number on all ranks. It also warms up caches."""
    rounds = 5
    while True:
        # The quicker of two, because an interruption by other processes must not count as a slow round.
        taken: float = comm.bcast(min(timed(comm, partial(work, rounds)) for _ in range(2)))
        if taken >= seconds / 5:
            return max(5, round(rounds * seconds / taken))
        rounds *= 4


def alternated(repeats: int, first: Callable[[], float], second: Callable[[], float]) -> list[list[float]]:
    """Return the seconds of both in each repeat. The order alternates, so that a drift of the load favours neither."""
    pairs = []
    for repeat in range(repeats):
        if repeat % 2:
            late = second()
            pairs.append([first(), late])
        else:
            early = first()
            pairs.append([early, second()])
    return pairs


def require(comm: Any, holds: bool, sentence: str) -> None:
    """Raise AssertionError, which ends the job, if a condition does not hold on this rank."""
    if not holds:
        raise AssertionError(f"rank {comm.rank}: {sentence}")


def line(comm: Any, result: dict[str, Any]) -> None:
    """Send the first rank's ``result`` to the process that started this job."""
    if comm.rank == 0:
        print(_MARK + json.dumps(result), flush=True)


def mpi_job(ranks: int, python: str, arguments: Sequence[str], *flags: str) -> list[str]:
    """Return the command that starts ``python arguments`` on all ranks, and set the environment that the job needs."""
    os.environ.update({**_AS_ROOT, **ONE_THREAD, "PYTHONPATH": str(ROOT)})
    return [*_mpirun(python), *flags, "-n", str(ranks), python, *arguments]


def job(ranks: int, python: str, arguments: Sequence[str], timeout: float) -> list[dict[str, Any]]:
    """Run a script on all ranks and return the results that it has sent by ``line``."""
    command = mpi_job(ranks, python, ["-m", "mpi4py", *arguments])
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, encoding="utf-8")
    try:
        output, errors = process.communicate(timeout=timeout)
    except subprocess.TimeoutExpired:
        process.terminate()  # not kill: mpirun must be able to end its ranks
        output, errors = process.communicate(timeout=60)
        errors += f"\ntook more than {timeout:.0f} s"
    if process.returncode:
        raise SystemExit(f"{' '.join(command)}\nended with {process.returncode}:\n{output}\n{errors}")
    return [json.loads(text[len(_MARK) :]) for text in output.splitlines() if text.startswith(_MARK)]


def _mpirun(python: str) -> list[str]:
    """Return the launcher beside that interpreter, else that on PATH; for Open MPI with the flag for shared cores.

    The environment variable LAUNCHER sets another, such as 'srun --mpi=pmix'.
    """
    if launcher := os.environ.get("LAUNCHER"):
        return launcher.split()
    beside = Path(python).with_name("mpirun")
    program = str(beside) if beside.exists() else shutil.which("mpirun")
    if program is None:
        raise SystemExit("there is no mpirun: pip install 'dmtl[mpi]', or load your cluster's MPI")
    version = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=60).stdout
    return [program, "--oversubscribe"] if "Open MPI" in version else [program]


def load() -> str:
    """Return the load of the machine, averaged over 1, 5 and 15 minutes."""
    return ", ".join(f"{value:.1f}" for value in os.getloadavg())


def machine(facts: dict[str, Any], load: str) -> str:
    """Return one line about machine and software; ``facts`` come from a worker, ``load`` is that before the start."""
    return f"{computer(load)}, mpi4py {facts['mpi4py']}, {facts['library']}{_addresses()}"


def computer(load: str) -> str:
    """Return the line of ``machine`` without MPI."""
    return (
        f"{os.cpu_count()} cores ({name_processor()}), load average before {load}, Python {platform.python_version()}, "
        f"numpy {np.__version__}"
    )


def _addresses() -> str:
    """Return a note if code has the same addresses in all processes, which changes times if ranks share cores."""
    try:
        flags = int(Path("/proc/self/personality").read_text(encoding="utf-8"), 16)
    except OSError:
        return ""
    return ", no address randomisation" if flags & 0x0040000 else ""


def facts() -> dict[str, str]:
    """Return the versions of this process's MPI."""
    import mpi4py
    from mpi4py import MPI

    return {"mpi4py": mpi4py.__version__, "library": MPI.Get_library_version().split(",")[0].split("\n")[0].strip("\0")}


def name_processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    except OSError:
        return platform.machine()
    return next((text.split(":")[1].strip() for text in lines if text.startswith("model name")), platform.machine())


def spread(ratios: Sequence[float], digits: int = 2) -> str:
    """Return median and range."""
    return f"{median(ratios):.{digits}f} ({min(ratios):.{digits}f}-{max(ratios):.{digits}f})"


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a Markdown table."""
    return "\n".join("| " + " | ".join(cells) + " |" for cells in (head, ["---"] * len(head), *rows))


def save_csv(path: Path | None, head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Write a table as CSV, without the marks of Markdown; nothing without a path."""
    if path:
        with path.open("w", encoding="utf-8", newline="") as file:
            cells = ([cell.replace("`", "") for cell in row] for row in (head, *rows))
            csv.writer(file, lineterminator="\n").writerows(cells)


def say(text: str) -> None:
    """Print progress to standard error."""
    print(text, file=sys.stderr, flush=True)


def parser(text: str, data: bool = False) -> argparse.ArgumentParser:
    """Return a parser whose help is the script's docstring; ``data``: the script reads data sets from a folder."""
    made = argparse.ArgumentParser(description=text, formatter_class=argparse.RawDescriptionHelpFormatter)
    if data:
        folder = os.environ.get("DMTL_DATA")
        made.add_argument("--data", type=Path, default=folder, help="folder of the data sets, by default $DMTL_DATA")
    return made


def require_data(parser: argparse.ArgumentParser, given: argparse.Namespace) -> None:
    """End the script if there is no folder of data sets."""
    if not given.data:
        parser.error("there is no folder of data sets. Give --data FOLDER, or set DMTL_DATA.")


def mnist(folder: Path) -> Path:
    """Return the file of MNIST in a folder of data sets, mnist.npz or mnist/mnist.npz."""
    path = folder / "mnist.npz"
    return path if path.exists() else folder / "mnist" / "mnist.npz"
