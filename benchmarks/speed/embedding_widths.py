"""Processor seconds and memory of linear heads at the usual widths of embeddings, and the time of ``dmtl fit``.

    python benchmarks/speed/embedding_widths.py [--rows 20] [--widths 768 4096] [--against FOLDER]

Seven simulated sites on the complete graph have synthetic rows of two classes. Each cell has a fresh process, whose
peak memory includes its libraries. With ``--against``, the script instead times ``dmtl fit`` on 120 rows of 384
columns, in turns with the version of dmtl in FOLDER.
"""

from __future__ import annotations

import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.accuracy.embeddings import METHODS
from benchmarks.harness import ONE_THREAD, ROOT, alternated, parser, spread, table
from benchmarks.speed.wide_tasks import read_peak_kilobytes, time_commands

RUNS = ("auto", "gossip", "empirical-bayes")


def measure_cell(rows: int, width: int, run: str) -> str:
    """Return the processor seconds of a run, and the peak memory of this process."""
    data = f"synthetic:rows={2 * rows},features={width},classes=2,clusters=1"
    start = process_time()
    dmtl.simulate("complete", data=data, test=0.5, ranks=7, every=10**6, baseline=False, **METHODS[run])
    return f"{process_time() - start:.1f} s, {read_peak_kilobytes() / 1000:.0f} MB"


def time_fit(version: Path) -> float:
    """Return the processor seconds of the whole command, with the dmtl in the folder ``version``."""
    x = np.random.default_rng(0).normal(size=(120, 384))
    rows = pd.DataFrame(x).add_prefix("x").assign(site=np.arange(120) % 6, label=1 * (x.sum(axis=1) > 0))
    with TemporaryDirectory() as folder:
        rows.to_csv(f"{folder}/rows.csv", index=False)
        command = ["env", f"PYTHONPATH={version}", sys.executable, "-P", "-m", "dmtl", "fit", f"{folder}/rows.csv"]
        return float(time_commands([*command, "--target", "label", "--task", "site", "--out", f"{folder}/model"]))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--rows", type=int, default=20, help="the training rows of a site")
    flags.add_argument("--widths", type=int, nargs="+", default=[768, 1024, 1536, 3072, 4096])
    flags.add_argument("--against", type=Path, metavar="FOLDER")
    options = flags.parse_args()
    os.environ.update(ONE_THREAD)
    if options.against:
        pairs = alternated(3, partial(time_fit, ROOT), partial(time_fit, options.against))
        print(f"{spread([own for own, _ in pairs], 1)} s; ratio {spread([own / other for own, other in pairs])}")
        return
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        rows = [[f"{width:,}", *pool.map(partial(measure_cell, options.rows, width), RUNS)] for width in options.widths]
    print(table(["features", *(f"`{run}`" for run in RUNS)], rows))


if __name__ == "__main__":
    main()
