"""Do networks under 'median-pull' end no worse than alone, with skewed labels, a falling step size, or Byzantine hubs?

    python benchmarks/robustness/network_recipes.py

It prints the tables of network_recipes.md, and needs the extra 'data'.
"""

from __future__ import annotations

import sys
import warnings
from functools import cache
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.experiment.options import parsed
from dmtl.experiment.settings import gathered
from dmtl.runtime.simulated import run_nodes

AUTO = "strength=1,checks=true,trust_majority=true"
HELD_OUT = "strength=1,checks=true,hold_out=0.2"
NAMED = "strength=0.65"
WITHOUT_ROWS = "checks=true"
ALONE = "strength=0"
ATTACKS = ("sleeper:t0=10000", "teach:scale=0.25,lesson=ascent", "forge")
"""The first never begins, so the same ranks are measured without an attack."""
DIGITS = "--data digits --ranks 10 --test 0.7 --loss mlp:hidden=32 --rounds 30"
WATCH = "--data watch --test 0.9 --loss mlp:hidden=32,batch=16 --rounds 20"
SIX = "--topology random-regular:d=6"
RECIPES = {
    "regression, all defaults": ("--data produc --tasks 0-9 --loss mlp", "", "20%"),
    "Dirichlet(0.1), 30 rounds": (f"{DIGITS} --partition dirichlet:alpha=0.1 {SIX}", "", "20%"),
    "a falling step size": (f"{WATCH} {SIX}", ",step_size=0.01*0.9^t", "20%"),
    "Byzantine hubs": (f"{WATCH} --topology barabasi-albert", ",step_size=0.003", "20%@hubs"),
    "the hub of a star": (f"{WATCH} --topology star", ",step_size=0.003", "10%@hubs"),
    "a fifth, six neighbours": (f"{DIGITS} {SIX}", ",step_size=0.003", "20%"),
    "half, complete graph": (f"{DIGITS} --topology complete", ",step_size=0.003", "50%"),
}
"""name -> the options of the run, the settings of local training, and the Byzantine ranks"""
GAIN_RECIPES = ("a fifth, six neighbours", "half, complete graph")
BACKDOOR_RECIPE = "a fifth, six neighbours"


@cache
def measure(recipe: str, method: str, attack: str, seed: int) -> tuple[float, float]:
    """Return the honest ranks' mean test error, and the success of a backdoor if the attack is one."""
    options, training, byzantine = RECIPES[recipe]
    options += f" --algorithm median-pull:{method}{training} --byzantine {byzantine} --attack {attack} --seed {seed}"
    plan = dmtl.plan(dmtl.load(gathered(parsed([*options.split(), "--dtype", "float32", "--force"], "dmtl run"))))
    nodes = [plan.node(rank) for rank in range(plan.topology.size)]
    states = run_nodes(nodes, plan.config.rounds)
    metrics = [nodes[rank].task.evaluate(state.x) for rank, state in enumerate(states) if rank not in plan.byzantine]
    errors = [each.get("test_error", each.get("test_rmse", np.nan)) for each in metrics]
    return float(np.nanmean(errors)), float(np.mean([each.get("backdoor_success", np.nan) for each in metrics]))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[21, 22, 23], help="none was used in the design")
    flags.add_argument("--recipes", nargs="+", default=list(RECIPES), choices=list(RECIPES))
    given = flags.parse_args()
    warnings.simplefilter("ignore")

    def average(recipe: str, method: str, attack: str) -> np.ndarray:
        return np.mean([measure(recipe, method, attack, seed) for seed in given.seeds], axis=0)

    rows = []
    for recipe in given.recipes:
        alone = average(recipe, ALONE, "silent")[0]
        ratios = [average(recipe, method, attack)[0] / alone for method in (NAMED, HELD_OUT) for attack in ATTACKS]
        kept = ""
        if recipe in GAIN_RECIPES:
            kept = f"{(1 - ratios[-1]) / (1 - average(recipe, HELD_OUT, 'silent')[0] / alone):.0%}"
        rows.append([recipe, *(f"{ratio:.2f}" for ratio in ratios), kept])
        say(" ".join(rows[-1]))
    head = ["`median-pull`, no attack", "`teach`", "`forge`", "held out, no attack", "`teach`", "`forge`", "gain kept"]
    print(table(["error over learning alone", *head], rows), end="\n\n", flush=True)

    if BACKDOOR_RECIPE in given.recipes:
        methods = {
            "alone": ALONE,
            "`median-pull`": NAMED,
            "`checks=true`": WITHOUT_ROWS,
            "held out": HELD_OUT,
            "`auto`": AUTO,
        }
        rows = [
            [f"`{attack}`", *(f"{average(BACKDOOR_RECIPE, method, attack)[1]:.0%}" for method in methods.values())]
            for attack in ("backdoor", "backdoor:paced=true")
        ]
        print(table(["success of the trigger", *methods], rows))


if __name__ == "__main__":
    main()
