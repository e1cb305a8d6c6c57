"""Draw the online loss of 'auto' under attack, on ten people of WISDM.

dmtl fetch wisdm
python benchmarks/figures/streams.py [--out docs/images/streams.png]
"""

from __future__ import annotations

import sys
from pathlib import Path

from matplotlib.figure import Figure

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.accuracy.streams import ALONE, HONEST, ROWS, TASKS, draw_tasks, score, simulate, surround
from benchmarks.harness import ROOT, parser

SEED = 101


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--out", default=ROOT / "docs/images/streams.png")
    path = flags.parse_args().out
    tasks = draw_tasks("wisdm", SEED)
    attack = {"byzantine": [*range(HONEST, TASKS)], "attack": "edge"}
    runs = {
        "auto, all neighbours attack and know the next row": lambda rows: [
            surround(task.window(0, rows), 0.4) for task in tasks[:HONEST]
        ],
        "learning alone": lambda rows: simulate(tasks, ALONE, rounds=rows),
        "auto, a fifth attacks with 'edge'": lambda rows: simulate(tasks, "auto", rounds=rows, seed=SEED, **attack),
        "auto, no attack": lambda rows: simulate(tasks, "auto", rounds=rows, seed=SEED),
    }
    styles = (("#d55e00", "-."), ("black", "--"), ("#009e73", ":"), ("#0072b2", "-"))
    lengths = range(10, ROWS + 1, 10)
    figure = Figure(figsize=(6.5, 3.4), layout="constrained")
    axes = figure.subplots()
    for (label, run), (colour, dashes) in zip(runs.items(), styles, strict=True):
        axes.plot(lengths, [score(tasks, run(rows))[0] for rows in lengths], dashes, color=colour, label=label)
    axes.set(xlabel="rows of each rank", ylabel="mean online log loss")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    figure.savefig(path, dpi=120)


if __name__ == "__main__":
    main()
