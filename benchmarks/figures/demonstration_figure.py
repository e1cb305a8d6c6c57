"""The final test errors of the demonstration's five runs, as a picture.

    ./run_mpi.sh
    python benchmarks/figures/demonstration_figure.py [--runs runs/demonstration] [--out docs/images/demonstration.png]

A dot is the final test error of one honest rank, a bar their mean.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import matplotlib.pyplot as plt

from dmtl.results.files import list_ranks, read_events

RUNS = {
    "alone": ("each state alone", "#7f8c8d"),
    "together": ("together", "#1e8449"),
    "attacked": ("2 of 10 ranks Byzantine,\nno defence", "#c0392b"),
    "defended": ("2 of 10 ranks Byzantine,\n--algorithm auto", "#2471a3"),
    "primal-dual": ("2 of 10 ranks Byzantine,\nempirical-bayes", "#7d3c98"),
}
"""run folder -> label and colour"""


def final_errors(run: Path) -> list[float]:
    """Final test errors of the honest ranks, in percent."""
    errors = []
    for log in list_ranks(run).values():
        start, *events = read_events(log)[0]
        if not start["byzantine"]:
            errors.append([event["test_rmse"] for event in events if "test_rmse" in event][-1])
    return errors


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=Path, default=Path("runs/demonstration"))
    parser.add_argument("--out", type=Path, default=Path("docs/images/demonstration.png"))
    asked = parser.parse_args()
    figure, axes = plt.subplots(figsize=(6.5, 3.1), layout="constrained")
    for row, (name, (_, colour)) in enumerate(RUNS.items()):
        errors = final_errors(asked.runs / name)
        mean = sum(errors) / len(errors)
        axes.barh(row, mean, height=0.62, color=colour, alpha=0.3)
        axes.plot(errors, [row] * len(errors), "o", color=colour, markersize=4)
        axes.annotate(f"{mean:.1f} %", (1.02, row), xycoords=("axes fraction", "data"), va="center", color=colour)
    axes.set_yticks(range(len(RUNS)), [label for label, _ in RUNS.values()])
    axes.set(xlabel="test error of each honest rank (dots) and their mean (bar), %", xlim=(0, None))
    axes.invert_yaxis()
    axes.spines[["top", "right", "left"]].set_visible(False)
    axes.tick_params(left=False)
    figure.savefig(asked.out, dpi=120)


if __name__ == "__main__":
    main()
