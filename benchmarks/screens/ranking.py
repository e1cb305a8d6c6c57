"""Measure all screens and the usual chains under the standard attacks, in one setting.

    python benchmarks/screens/ranking.py digits [--screens median mine.py:trim] [--repeated 16]

The setting is a study file beside this script, or 'momentum', which adds momentum to 'mini-batches'. The script prints
a row for each run, and then a summary, which screens.md explains. Finished runs are kept in .cache/ until then, so the
same command goes on after an interruption. The runner's seconds then omit the earlier runs.
"""

from __future__ import annotations

import sys
from functools import cache
from math import inf
from pathlib import Path
from statistics import fmean
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ROOT, parser, say, table
from benchmarks.runner.journal import Journal, Run, add_changed_flag
from benchmarks.runner.summaries import summarise_screens
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from dmtl.settings.registry import BUILTIN
from dmtl.settings.settings import resolve_entries
from dmtl.study._planning import plan_study
from dmtl.study._references import make_baseline_config
from dmtl.study._suite import STANDARD_ATTACKS, expand_suite
from dmtl.study.grid import read_study
from dmtl.study.runs import run_once

FILES = {path.stem: str(path) for path in sorted(Path(__file__).parent.glob("*.toml"))}
FILES["momentum"] = FILES["mini-batches"]
OPTIONS = {"momentum": {"assignments": ("algorithm.momentum=0.9",)}}
CHAINS = (*(f"{name}+median" for name in BUILTIN["pre-screen"] if name != "clip"), "nnm+trimmed-mean")
SCREENS = ("auto", *BUILTIN["screen"], *CHAINS)
MOMENTUM_SCREENS = (
    *("auto", "average", "caf", "centred-clipping", "cs-plus", "geometric-median", "gts", "ios", "krum", "mda"),
    *("meamed", "median", "multi-krum", "nna", "self-centred-clipping", "smea", "trimmed-mean"),
    *("arc+median", "bucketing+median", "nnm+median", "nnm+trimmed-mean"),
)
"""The published rules that are commonly used with momentum, and the baselines that the manual names."""
SEEDS = (901, 902, 903)
"""Design no screen on these seeds."""
HEAD = ("setting", "seed", "screen", "attack", "error")
NEURAL_SETTINGS = ("mini-batches", "momentum", "network")
TUNING_SEED = 100
TUNING_ATTACKS = ("alie", "ipm", "gaussian:sigma=100", "rewind:reach=2")
_RADII = (0.01, 0.03, 0.1, 0.3, 1, 3)
_RATIOS = (0.03, 0.1, 0.25, 0.5, 1, 2, 4)
CANDIDATES = {
    "balance": ("gamma", _RATIOS),
    "centred-clipping": ("tau", _RADII),
    "evidential": ("least", (0.1, 0.3, 0.5, 0.7, 0.9)),
    "gate-cap-anchor": ("step_size", (0.1, 0.3, 1)),
    "huber": ("tau", _RADII),
    "sketch-guard": ("gamma", _RATIOS),
    "tv": ("lam", (0.001, 0.003, 0.01, 0.03, 0.1, 0.3)),
}
"""For each screen that is tuned, its setting and the values that are tried."""


@cache
def plan_runs(setting: str, screen: str) -> dict[str, dict[str, Any]]:
    """Return the configuration that a study gives to each attack. Attacks that repeat an earlier one are left out."""
    if screen == "alone":
        return {"none": make_baseline_config(plan_runs(setting, "median")["none"])}
    study = expand_suite(read_study(FILES[setting], OPTIONS.get(setting, {}), {"screen": [screen]}, 1))
    grid = plan_study(study, resolve_entries, is_part=True).grid
    return {labels["attack"]: dict(grid.settings[key]) for key, labels in grid.runs.items() if key in grid.settings}


@cache
def find_attackers(setting: str, seed: int) -> set[int]:
    return set(plan(parse_config(plan_runs(setting, "median")["alie"] | {"seed": seed})).byzantine)


def measure_error(run: Run) -> float:
    """Return the mean test error of the ranks that never attack, which is infinite if the run diverges."""
    setting, seed, screen, attack = run
    result = run_once("", plan_runs(setting, screen)[attack] | {"seed": seed})
    if result.has_failed:
        sys.exit(f"{screen} failed under {attack}: {result.why}")
    rows = [row for row in result.rows if row["rank"] not in find_attackers(setting, seed)]
    return fmean([float(row.get("test_rmse", row.get("test_error"))) for row in rows] or [inf])


def measure_rows(runs: list[Run], journal: Journal) -> list[list[str]]:
    return journal.collect_rows(runs, lambda run: [*map(str, run), f"{measure_error(run):.5g}"])


def tune_screen(setting: str, screen: str, journal: Journal) -> tuple[str, list[list[str]]]:
    """Return a screen with the value that has the least worst error on the tuning seed, and the rows of these runs."""
    # With a linear model, 'gate-cap-anchor' derives its step size from the curvature.
    if screen not in CANDIDATES or (screen == "gate-cap-anchor" and setting not in NEURAL_SETTINGS):
        return screen, []
    name, values = CANDIDATES[screen]
    specs = [f"{screen}:{name}={value}" for value in values]
    rows = measure_rows([(setting, TUNING_SEED, spec, attack) for spec in specs for attack in TUNING_ATTACKS], journal)
    return min(specs, key=lambda spec: max(float(row[4]) for row in rows if row[2] == spec)), rows


def measure_screen(setting: str, screen: str, repeated: int, journal: Journal) -> list[list[str]]:
    """Return the rows of all attacks on the first seed, and of its ``repeated`` worst attacks on the other seeds."""
    first_seed, *other_seeds = SEEDS
    rows = measure_rows([(setting, first_seed, screen, attack) for attack in plan_runs(setting, screen)], journal)
    errors = {attack: float(error) for *_, attack, error in rows if attack in STANDARD_ATTACKS}
    attacks = ["none", *sorted(errors, key=errors.__getitem__, reverse=True)[:repeated]]
    return rows + measure_rows([(setting, seed, screen, attack) for seed in other_seeds for attack in attacks], journal)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("setting", choices=FILES)
    flags.add_argument("--screens", nargs="+", help="by default all that the page shows for the setting")
    flags.add_argument("--repeated", type=int, default=3, help="the number of attacks that run on more than one seed")
    add_changed_flag(flags)
    options = flags.parse_args()
    journal = Journal(ROOT, f"screens-{options.setting}", options.changed)
    rows = []
    tuning_rows = []
    screens = options.screens or (MOMENTUM_SCREENS if options.setting == "momentum" else SCREENS)
    for name in (*screens, "alone"):
        screen, trials = tune_screen(options.setting, name, journal)
        tuning_rows += trials
        # A missed attack must not flatter the screens that dmtl recommends.
        repeated = len(STANDARD_ATTACKS) if name in ("auto", "step-clipping") else options.repeated
        rows += measure_screen(options.setting, screen, repeated, journal)
        say(f"{screen} is done.")
    print("\n\n".join(table(HEAD, part) for part in (rows, tuning_rows) if part), flush=True)
    say(summarise_screens([[*HEAD], *rows]).round(3).to_string())
    journal.discard()


if __name__ == "__main__":
    main()
