"""Rank all screens and the usual chains by their error under the worst standard attack, in one setting.

    python benchmarks/screens/ranking.py digits [--screens median huber] [--figure FILE.png]

The setting is a study file beside this script, and screens.md explains the table. Finished runs of the present code are
kept in .cache/, so the same command goes on after an interruption. The runner's seconds then omit the earlier runs.
"""

from __future__ import annotations

import shutil
import sys
from collections import defaultdict
from math import inf
from pathlib import Path
from statistics import fmean

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ROOT, parser, say, table
from benchmarks.runner.results import digest_sources
from dmtl.cli.study import compute_study
from dmtl.experiment.registry import BUILTIN
from dmtl.experiment.settings import resolve_entries
from dmtl.formats.table import FORMAT
from dmtl.results.report.formatting import format_number
from dmtl.study._outputs import make_table
from dmtl.study._planning import plan_study
from dmtl.study._results import read_grid
from dmtl.study._suite import expand_suite
from dmtl.study.grid import read_study
from dmtl.study.runs import compute_and_store_runs, compute_run_key, read_stored_runs
from dmtl.study.statistics import Cell, Layout

FILES = {path.stem: str(path) for path in sorted(Path(__file__).parent.glob("*.toml"))}
CHAINS = (*(f"{name}+median" for name in BUILTIN["pre-screen"] if name != "clip"), "nnm+trimmed-mean")
TUNING_SEED = 100
TUNING_ATTACKS = ("alie", "ipm", "gaussian:sigma=100")
_RADII = (0.01, 0.03, 0.1, 0.3, 1, 3)
_RATIOS = (0.25, 0.5, 1, 2, 4)
CANDIDATES = {
    "balance": ("gamma", _RATIOS),
    "centred-clipping": ("tau", _RADII),
    "gate-cap-anchor": ("step_size", (0.1, 0.3, 1)),
    "huber": ("tau", _RADII),
    "sketch-guard": ("gamma", _RATIOS),
    "tv": ("lam", (0.001, 0.003, 0.01, 0.03, 0.1, 0.3)),
}
"""For each screen with a required setting besides its budget, that setting and the values that are tried."""


def tune_screen(file: str, screen: str, folder: Path) -> str:
    """Return a screen with the value of its required setting that has the least worst error on the tuning seed."""
    setting, values = CANDIDATES[screen]
    specs = [f"{screen}:{setting}={value}" for value in values]
    study = read_study(file, {}, {"screen": specs, "attack": TUNING_ATTACKS}, 1)
    grid = plan_study(study, FORMAT, resolve_entries, is_part=True).grid
    worst_errors = defaultdict[str, float](float)
    stored_runs = read_stored_runs(folder)
    for name, labels in grid.runs.items():
        config = {**grid.settings[name], "seed": TUNING_SEED}
        key = compute_run_key(config)
        (run,) = [stored_runs[key]] if key in stored_runs else compute_and_store_runs({key: config}, folder, 1)
        errors = [row.get("test_rmse", row.get("test_error")) for row in run.rows if not row["byzantine"]]
        worst_errors[labels["screen"]] = max(worst_errors[labels["screen"]], fmean(errors or [inf]))
    say("; ".join(f"{spec} {error:.3f}" for spec, error in worst_errors.items()))
    return min(specs, key=worst_errors.__getitem__)


def format_cell(cell: Cell) -> str:
    if cell.failed:
        return "failed"
    return "diverged" if cell.mean == inf else format_number(cell.mean)


def list_rows(folder: Path) -> list[list[str]]:
    """Return a row for each screen of a finished study, and one for learning alone."""
    grid = read_grid(folder)
    summary = make_table(grid, grid.list_results(read_stored_runs(folder)), Layout(()), FORMAT)
    rows = []
    for row in summary.rows:
        honest, attacked = (summary.cells[row, column] for column in summary.columns)
        attack = attacked.worst if attacked.is_worst_distinct else "-"
        spread = format_number(attacked.spread if attacked.spread < inf else None)
        rows.append([row[0], format_cell(honest), format_cell(attacked), spread, attack])
    return rows


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("setting", choices=FILES)
    flags.add_argument("--screens", nargs="+", default=["auto", *BUILTIN["screen"], *CHAINS])
    flags.add_argument("--figure", type=Path, help="copy the study's figure to this PNG file")
    options = flags.parse_args()
    file = FILES[options.setting]
    folder = ROOT / ".cache" / f"screens-{options.setting}-{digest_sources(ROOT)}"
    # With a linear model, this screen derives its step size from the curvature.
    tuned = CANDIDATES.keys() if options.setting == "network" else CANDIDATES.keys() - {"gate-cap-anchor"}
    screens = [tune_screen(file, name, folder / "tuning") if name in tuned else name for name in options.screens]
    study = expand_suite(read_study(file, {}, {"screen": screens}, None))
    compute_study(study, str(folder), jobs=1, is_dry_run=False, quiet=False)
    if options.figure:
        shutil.copyfile(folder / "figure.png", options.figure)
    print("\n" + table(("screen", "no attack", "worst attack", "95 % half-width", "attack"), list_rows(folder)))


if __name__ == "__main__":
    main()
