"""The processor time and memory of whole jobs over those of another checkout, in turns.

    python benchmarks/speed/whole_jobs.py CHECKOUT [--jobs mpirun study] [--turns 3]

Both checkouts run in this environment. Time is that of all processes, and memory the peak of the largest one. The
results that are compared are the bits of the final models, and the means in the table of a study.
It needs 'dmtl fetch landmine wisdm' and an idle machine.
"""

from __future__ import annotations

import compileall
import csv
import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ONE_THREAD, ROOT, mpi_job, parser, say, spread, table
from dmtl.formats._run_files import choose_files
from dmtl.results.storage.files import read_arrays

FORGED = "-m dmtl run --test 0.8 --algorithm auto --topology random-regular:d=6 --byzantine 20% --attack forge"
GRAPHS = "-m dmtl study --test 0.8 --algorithm laplacian:strength=auto --over topology=ring,complete"
DEMONSTRATION = "-m benchmarks.suites.demonstration"
JOBS = {
    "wisdm": [(1, f"{FORGED} --data wisdm")],
    "landmine": [(1, f"{FORGED} --data landmine")],
    "landmine-mpi": [(10, f"{FORGED} --data landmine --ranks 29")],
    "mpirun": [(10, f"{FORGED} --data exam --tasks 0-9")],
    "study": [(1, f"{GRAPHS},file:octopus-12,networkx:wheel_graph --data exam --tasks 0-11")],
    "classifiers": [(1, f"{GRAPHS},star --data wisdm --tasks 0-5 --seeds 1 --jobs 1")],
    "demonstration": [(10, f"{DEMONSTRATION} run"), (1, f"{DEMONSTRATION} report")],
}
"""The commands of each job, as a number of processes and the arguments of Python."""


class Measurement(NamedTuple):
    seconds: float
    memory: int
    results: dict[str, object]


def read_results(out: Path) -> dict[str, object]:
    """Return the means of a study, or the final models of each run in a folder."""
    if (out / "table.csv").exists():
        with (out / "table.csv").open(encoding="utf-8") as file:
            return {"table": sorted(row["mean"] for row in csv.DictReader(file))}
    results: dict[str, object] = {}
    for folder in (config.parent for config in out.rglob("config.toml")):
        members = choose_files(folder).members
        states = [read_arrays(members[name]) for name in sorted(members) if Path(name).match("rank-????.npz")]
        results[folder.name] = [state["model.x"].tobytes() for state in states]
    if not (results and all(results.values())):
        sys.exit("A job has stored no models.")
    return results


def measure_job(job: str, checkout: Path) -> Measurement:
    usages = []
    with TemporaryDirectory() as folder:
        log_path = Path(folder, "log")
        for processes, text in JOBS[job]:
            arguments = [*text.split(), "--out", "out"]
            command = mpi_job(processes, sys.executable, arguments) if processes > 1 else [sys.executable, *arguments]
            environment = os.environ | ONE_THREAD | {"PYTHONPATH": str(checkout)}
            with (
                log_path.open("w") as log,
                subprocess.Popen(
                    ["timeout", "--foreground", "1800", *command], cwd=folder, env=environment, stdout=log, stderr=log
                ) as process,
            ):
                _, status, usage = os.wait4(process.pid, 0)
            if status:
                sys.exit(f"{job} has failed in {checkout}:\n{log_path.read_text()}")
            usages.append(usage)
        seconds = sum(usage.ru_utime + usage.ru_stime for usage in usages)
        say(f"{job} in {checkout}: {seconds:.1f} s")
        return Measurement(seconds, max(usage.ru_maxrss for usage in usages), read_results(Path(folder, "out")))


def compare_job(job: str, other_checkout: Path, turns: int) -> list[str]:
    """Return a row of the table. The order alternates, so that a drift of the load favours neither checkout."""
    pairs = []
    for turn in range(turns):
        order = -1 if turn % 2 else 1
        pairs.append([measure_job(job, checkout) for checkout in (ROOT, other_checkout)[::order]][::order])
    changed = {name for own, other in pairs for name in own.results if own.results[name] != other.results.get(name)}
    return [
        job,
        f"{median(own.seconds for own, _ in pairs):.1f}",
        spread([own.seconds / other.seconds for own, other in pairs]),
        spread([own.memory / other.memory for own, other in pairs]),
        f"differ in {', '.join(sorted(changed))}" if changed else "equal",
    ]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("checkout", type=Path)
    flags.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    flags.add_argument("--turns", type=int, default=3)
    given = flags.parse_args()
    if not (given.checkout / "dmtl" / "__main__.py").is_file():
        flags.error(f"{given.checkout} has no source of dmtl. Make a checkout by 'git worktree add FOLDER REVISION'.")
    for checkout in (ROOT, given.checkout):
        compileall.compile_dir(checkout / "dmtl", quiet=1)
    rows = [compare_job(job, given.checkout.resolve(), given.turns) for job in given.jobs]
    print(table(("job", "processor seconds", "ratio of time", "ratio of memory", "results"), rows))


if __name__ == "__main__":
    main()
