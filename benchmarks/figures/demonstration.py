"""The picture of ./run_mpi.sh in README.md, and the errors of its steps over several seeds.

    python benchmarks/figures/demonstration.py [--seeds 1] [--out docs/images/demonstration.png]

Runs in the simulator, whose models have the same bits as those of MPI ranks. A cell is the mean test error of the eight
honest ranks. The seed decides which recordings are for testing, the graph, and which two ranks are Byzantine. The
picture is that of seed 0, and is drawn only with --out.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, table
from benchmarks.suites.demonstration import STEPS, compute_errors, read_steps, run_steps
from dmtl.results.report.figures import COLOURS, RED, make_empty_figure, render_png
from dmtl.results.report.reader import Run
from dmtl.results.report.summary import RunReport
from dmtl.results.report.trust_map import draw_trust

TITLES = {
    "1-alone": "Learning alone",
    "2-gossip": "Gossip",
    "3-attacked": "Gossip with two attackers",
    "4-screened": "Attacked, with --screen auto",
    "5-primal-dual": "Attacked, with empirical-bayes",
}
ON_GRAPH = ("3-attacked", "4-screened", "5-primal-dual")
"""The steps whose graph is drawn. They have the same attack."""


def draw(runs: Sequence[Run], summaries: Sequence[RunReport]) -> bytes:
    """Return the use of each message in some steps, above the errors of all steps."""
    figure = make_empty_figure(10, 5.9)
    above, below = figure.subfigures(2, height_ratios=(3.5, 2.4))
    panels = above.subplots(1, len(ON_GRAPH))
    drawn = [pair for pair in zip(runs, summaries, strict=True) if pair[1].name in ON_GRAPH]
    for axes, (run, summary) in zip(panels, drawn, strict=True):
        colours = draw_trust(axes, run, TITLES[summary.name], is_relative=True)
    above.colorbar(colours, ax=panels, shrink=0.7, label="weight of a message (1 = equal share)", extend="max")
    handles = dict(zip(*reversed(panels[0].get_legend_handles_labels()), strict=True))
    above.legend(handles.values(), handles.keys(), loc="outside lower center", ncols=2, frameon=False, markerscale=0.6)
    axes = below.add_subplot()
    names = [TITLES[step.name] for step in STEPS]
    errors = compute_errors(runs)
    fills = ["0.6", *(COLOURS[0] if error < errors[0] else RED for error in errors[1:])]
    bars = axes.barh(names, errors, color=fills)
    axes.bar_label(bars, fmt="%.2f", padding=4)
    axes.set_xlabel("test error rate of the honest ranks; lower is better")
    axes.margins(x=0.1, y=0.02)
    axes.invert_yaxis()
    axes.spines[["top", "right"]].set_visible(False)
    return render_png(figure)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=1)
    flags.add_argument("--out", type=Path)
    given = flags.parse_args()
    rows = [[step.name] for step in STEPS]
    for seed in range(given.seeds):
        with TemporaryDirectory() as folder:
            run_steps(Path(folder), seed, quiet=True)
            runs, summaries, warnings = read_steps(Path(folder))
        for warning in warnings:
            print(f"seed {seed}: {warning}", file=sys.stderr)
        if given.out and seed == 0:
            given.out.write_bytes(draw(runs, summaries))
        for row, error in zip(rows, compute_errors(runs), strict=True):
            row.append(f"{error:.2f}")
    print(table(["step", *(f"seed {seed}" for seed in range(given.seeds))], rows))


if __name__ == "__main__":
    main()
