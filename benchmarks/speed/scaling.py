"""Strong and weak scaling of dmtl fit: measures it, and writes scaling.md and scaling.png into build/scaling.

    python benchmarks/speed/scaling.py --again               all jobs, for at most 28 minutes
    python benchmarks/speed/scaling.py --again --jobs many   repeats one job, and keeps the others
    python benchmarks/speed/scaling.py                       adds the runs that are still missing
    python benchmarks/speed/scaling.py --minutes 0           only writes the page and the figure

Each run is kept in scaling.jsonl as soon as it has ended. It needs Linux, an idle machine, and with more processes than
cores Open MPI 5. 32 processes need about 10 GB of memory. scaling.sbatch runs it on a cluster.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from itertools import product
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import computer, load, parser, say
from benchmarks.speed.scaling_jobs import CORES, JOBS, Job, Run, measure
from benchmarks.speed.scaling_report import draw_figure, format_page


def list_runs(options: argparse.Namespace) -> Iterator[tuple[str, Job, int, float]]:
    """Yield the name, the job, the processes and the size of each run; weak scaling ends at the whole job."""
    # The runs of a job that are compared by the clock follow each other, because the speed of a machine drifts.
    counts = dict.fromkeys([1, *options.processes])
    clocked = [count for count in counts if count <= CORES]
    for group in (clocked, *([count] for count in counts if count > CORES)):
        for name, processes in product(options.jobs, group):
            whole = JOBS[name].resize(options.scale)
            for size in sorted({1.0, min(processes / options.weak, 1.0)}):
                job = whole._replace(tasks=round(size * whole.tasks))
                if job.tasks >= processes:
                    yield name, job, processes, size


def estimate_clock(runs: Sequence[Run], name: str, processes: int, size: float) -> float:
    """Return the seconds that a run is likely to take, from the runs of its job on fewer processes."""
    earlier = [run for run in runs if run.job == name and run.size == 1 and run.processes < processes]
    if len(earlier) < 2:
        return 0.0
    first, last = sorted(earlier, key=lambda run: run.processes)[-2:]
    growth = max(last.clock_seconds - first.clock_seconds, 0) / (last.processes - first.processes)
    return size * last.clock_seconds + (growth * (processes - last.processes) if processes > CORES else 0)


def parse_options() -> argparse.Namespace:
    flags = parser(__doc__)
    flags.add_argument("--jobs", nargs="+", choices=JOBS, default=["csv", "files", "many", "parquet"])
    flags.add_argument("--processes", type=int, nargs="+", default=[2, 8, 32, 4, 16], help="the most important first")
    flags.add_argument("--weak", type=int, default=8, help="processes at which weak scaling reaches the whole job")
    flags.add_argument("--scale", type=float, default=1.0, help="times the size of the jobs")
    flags.add_argument("--minutes", type=float, default=28, help="runs that do not fit into this time are left out")
    flags.add_argument("--again", action="store_true", help="forget the kept runs of these jobs and processes")
    flags.add_argument("--out", type=Path, default=Path("build/scaling"), help="folder of the three results")
    flags.add_argument("--scratch", type=Path, help="folder for 2 GB of tables, which all processes can read")
    return flags.parse_args()


def main() -> None:
    options = parse_options()
    deadline = monotonic() + 60 * options.minutes
    machine = computer(load())
    options.out.mkdir(parents=True, exist_ok=True)
    kept = options.out / "scaling.jsonl"
    runs = [Run(**json.loads(line)) for line in kept.read_text("utf-8").splitlines()] if kept.exists() else []
    if options.again:
        runs = [run for run in runs if run.job not in options.jobs or run.processes not in (1, *options.processes)]
    wholes = {name: job.resize(options.scale).describe() for name, job in JOBS.items()}
    if any(run.size == 1 and run.description != wholes[run.job] for run in runs):
        sys.exit(f"{kept} has runs of another size. Give their --scale, --again for all jobs, or another --out.")
    with TemporaryDirectory(dir=options.scratch) as scratch:
        if options.minutes:  # The first import of a module is slower.
            measure("parquet", JOBS["parquet"].resize(0.005), 2, Path(scratch), inf)
        for name, job, processes, size in list_runs(options):
            if any((run.job, run.processes, run.size) == (name, processes, size) for run in runs):
                continue
            fits = monotonic() + estimate_clock(runs, name, processes, size) < deadline
            run = measure(name, job, processes, Path(scratch), deadline) if fits else None
            say(f"{name}, {job.describe()}, {processes} processes: {f'{run.seconds} s' if run else 'no time left'}")
            if run:
                runs.append(run._replace(size=size, machine=machine))
                kept.write_text("".join(f"{json.dumps(run._asdict())}\n" for run in runs), "utf-8")
    if not any(run.size == 1 and run.processes > 1 for run in runs):
        sys.exit("No job has run on several processes. Give more --minutes.")
    page = format_page(runs, options.weak)
    (options.out / "scaling.md").write_text(page, "utf-8")
    draw_figure(runs, options.weak, options.out / "scaling.png")
    print(page)


if __name__ == "__main__":
    main()
