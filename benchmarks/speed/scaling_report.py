"""The page and the figure of scaling.py, with the projection to more processes than were measured."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure
from scipy.optimize import nnls

from benchmarks.harness import table
from benchmarks.speed.scaling_jobs import JOBS, Run

PROJECTED = 1000
"""Processes."""
PAGE = """# Strong and weak scaling

```
python benchmarks/speed/scaling.py --again
```

{machine}.

![Speed-up, efficiency of weak scaling, and memory against the number of processes](scaling.png)

Each row is one run of a whole command, with its start and its files: `dmtl fit` with its five folds, or for `laplacian`
`dmtl run` with six neighbours. Rows have five features, and in a single file the rows of the tasks are shuffled.

Times are by the clock where each process has a core. **Times with a star are the processor time of the slowest
process**, because processes shared cores. They leave out the network and the time that processes wait for each other.
Memory and bytes read are those of the process that has most, libraries included. Bytes sent through MPI are the mean of
the processes, rows and collective calls included. `scaling.jsonl` has the raw results. On a shared machine, repeated
times differ by a quarter or more.

## Strong scaling

The job stays the same.

{strong}

## Weak scaling

The number of tasks grows with the processes. The efficiency is the time on one process divided by the time.

{weak}

## Projection to {projected:,} processes

This is a projection, and no measurement. It assumes a core for each process, and a network and a file system as fast as
those within the measured machine. The rows are those of strong scaling, in at least {projected:,} tasks.

The time is modelled as `start + work / processes + a * tasks + b * processes`, and fitted to all runs above by
non-negative least squares on relative errors. Each job has its own work, and those of `dmtl fit` share the other terms.
The start is longer with MPI than without.
As a check, the time on each number of processes is predicted without any run on that number. The range is that of
the projections from all these fits, and no confidence interval. The last term is the least certain: a tenth of a second
of noise on 32 processes becomes three seconds on 1,000.

{check}

{projection}
"""


def select_series(runs: Sequence[Run], name: str, weak: int = 0) -> list[Run]:
    """Return a job's runs of strong scaling, or those of ``weak`` scaling up to so many processes."""
    series = [run for run in runs if run.job == name and run.size == (run.processes / weak if weak else 1)]
    return sorted(series, key=lambda run: run.processes)


def list_terms(run: Run) -> list[float]:
    """Return the factors of the start, that of MPI, the tasks, the processes, and the work of each job."""
    works = [(run.job == name) * run.size / run.processes for name in JOBS]
    return [1.0, run.processes > 1, run.tasks, run.processes, *works]


def predict_terms(runs: Sequence[Run], wanted: Run, without: int = 0) -> list[float]:
    """Return the seconds of the four terms, from the runs of the same command ``without`` one number of processes."""
    alike = [run for run in runs if JOBS[run.job].rounds == JOBS[wanted.job].rounds and run.processes != without]
    coefficients, _ = nnls(np.array([np.divide(list_terms(run), run.seconds) for run in alike]), np.ones(len(alike)))
    start, start_of_mpi, tasks, processes, *works = coefficients * list_terms(wanted)
    return [start + start_of_mpi, sum(works), tasks, processes]


def enlarge(run: Run, processes: int) -> Run:
    return run._replace(processes=processes, tasks=max(run.tasks, processes))


def format_megabytes(count: float | None) -> str:
    return "" if count is None else f"{count / 1e6:,.{int(count < 1e7)}f}"


def format_scaling(runs: Sequence[Run], weak: int = 0) -> str:
    rows = []
    for name, job in JOBS.items():
        series = select_series(runs, name, weak)
        for run in series:
            title = f"{job.title}: {run.description}, {format_megabytes(run.table_bytes)} MB" * (run is series[0])
            time = f"{run.seconds:.1f}" + ("" if run.has_own_cores else "\\*")
            sizes = map(format_megabytes, (run.memory_bytes, run.read_bytes, run.sent_bytes, run.stored_bytes))
            rows.append([title, f"{run.processes:,}", time, f"{run.compare_with(series[0]):.2f}", *sizes])
    first, ratio = ("job of each process", "efficiency") if weak else ("job", "speed-up")
    return table([first, "processes", "seconds", ratio, "memory, MB", "read, MB", "sent, MB", "stored, MB"], rows)


def format_page(runs: Sequence[Run], weak: int) -> str:
    counts = sorted({run.processes for run in runs} - {1})
    checks = []
    projections = []
    for name, job in JOBS.items():
        if len(series := select_series(runs, name)) < 2:
            continue
        ratios = {run.processes: sum(predict_terms(runs, run, run.processes)) / run.seconds for run in series[1:]}
        checks.append([job.title, *(f"{ratios[count]:.2f}" if count in ratios else "" for count in counts)])
        large = enlarge(series[0], PROJECTED)
        terms = predict_terms(runs, large)
        reduced = [sum(predict_terms(runs, large, count)) for count in (0, *counts)]
        figures = [f"{figure:.1f}" for figure in (*terms, sum(terms))]
        spread = f"{min(reduced):.1f} to {max(reduced):.1f}"
        projections.append([job.title, *figures, spread, f"{series[0].seconds / sum(terms):.1f}"])
    head = ["projected seconds", "start", "work", "for tasks", "for processes", "sum", "range", "speed-up"]
    return PAGE.format(
        machine=runs[0].machine,
        projected=PROJECTED,
        strong=format_scaling(runs),
        weak=format_scaling(runs, weak),
        check=table(["predicted / measured time", *(f"on {count:,}" for count in counts)], checks),
        projection=table(head, projections),
    )


def draw_figure(runs: Sequence[Run], weak: int, path: Path) -> None:
    figure = Figure(figsize=(11, 4.2), layout="constrained")
    speed, efficiency, memory = figure.subplots(1, 3, width_ratios=(3, 2, 2))
    for number, (name, job) in enumerate(JOBS.items()):
        style = {"color": f"C{number}", "marker": "osD^v"[number], "markersize": 5}
        strong = select_series(runs, name)
        growing = select_series(runs, name, weak)
        for axes, series in ((speed, strong), (efficiency, growing)):
            points = [(run.processes, run.compare_with(series[0])) for run in series]
            axes.plot(*zip(*points, strict=True), **style, markerfacecolor="white")
            clocked = [point for point, run in zip(points, series, strict=True) if run.has_own_cores]
            axes.plot(*zip(*clocked, strict=True), **style, label=job.title if axes is speed else "")
        memory.plot([run.processes for run in strong], [run.memory_bytes / 1e6 for run in strong], **style)
        if len(strong) > 1:
            counts = np.geomspace(strong[-1].processes, PROJECTED, 30).round().astype(int)
            projected = [sum(predict_terms(runs, enlarge(strong[0], count))) for count in counts]
            speed.plot(counts, np.divide(strong[0].seconds, projected), ":", color=style["color"])
    speed.set(title="Strong scaling: the same job", ylabel="speed-up", ylim=(0, 1.1 * speed.get_ylim()[1]))
    efficiency.set(title="Weak scaling: a growing job", ylabel="efficiency")
    memory.set(title="Memory in strong scaling", ylabel="MB of the largest process")
    ideal = np.geomspace(1, PROJECTED, 100)
    speed.plot(ideal, ideal, "--", color="grey", linewidth=1, label="ideal")
    efficiency.axhline(1, linestyle="--", color="grey", linewidth=1)
    speed.plot([], [], "ko", markerfacecolor="white", label="work of the slowest process, on shared cores")
    speed.plot([], [], "k:", label="projection")
    measured = sorted({run.processes for run in runs})
    for axes, most in ((speed, PROJECTED - 1), (efficiency, weak), (memory, measured[-1])):
        ticks = [count for count in measured if count <= most] + [PROJECTED] * (axes is speed)
        axes.set(xscale="log", xlabel="processes", ylim=(0, None))
        axes.set_xticks(ticks, [f"{tick:,}" for tick in ticks])
        axes.minorticks_off()
        axes.title.set_fontsize(10)
        axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside lower center", ncols=4, frameon=False)
    figure.savefig(path, dpi=120)
