"""The page and the figure of scaling.py."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure

from benchmarks.harness import table
from benchmarks.speed.scaling_jobs import JOBS, Run

PAGE = """# Strong and weak scaling

```
python benchmarks/speed/scaling.py --again
```

{machine}.

![Speed-up, efficiency of weak scaling, and memory against the number of processes](scaling.png)

Each row is one run of a whole command, with its start and its files: `dmtl fit` with its five folds. Rows have five
features, and in a single file the rows of the tasks are shuffled.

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
"""


def select_series(runs: Sequence[Run], name: str, weak: int = 0) -> list[Run]:
    """Return a job's runs of strong scaling, or those of ``weak`` scaling up to so many processes."""
    series = [run for run in runs if run.job == name and run.size == (run.processes / weak if weak else 1)]
    return sorted(series, key=lambda run: run.processes)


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
    return PAGE.format(machine=runs[0].machine, strong=format_scaling(runs), weak=format_scaling(runs, weak))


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
    speed.set(title="Strong scaling: the same job", ylabel="speed-up", ylim=(0, 1.1 * speed.get_ylim()[1]))
    efficiency.set(title="Weak scaling: a growing job", ylabel="efficiency")
    memory.set(title="Memory in strong scaling", ylabel="MB of the largest process")
    measured = sorted({run.processes for run in runs})
    ideal = np.geomspace(1, measured[-1], 100)
    speed.plot(ideal, ideal, "--", color="grey", linewidth=1, label="ideal")
    efficiency.axhline(1, linestyle="--", color="grey", linewidth=1)
    speed.plot([], [], "ko", markerfacecolor="white", label="work of the slowest process, on shared cores")
    for axes, most in ((speed, measured[-1]), (efficiency, weak), (memory, measured[-1])):
        ticks = [count for count in measured if count <= most]
        axes.set(xscale="log", xlabel="processes", ylim=(0, None))
        axes.set_xticks(ticks, [f"{tick:,}" for tick in ticks])
        axes.minorticks_off()
        axes.title.set_fontsize(10)
        axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside lower center", ncols=4, frameon=False)
    figure.savefig(path, dpi=120)
