"""How often the 95 % intervals of ``dmtl.fit`` hold when a confounder has gaps.

    python benchmarks/accuracy/gaps.py [--draws 200] [--scenarios NAME ...]

Twenty sites have 30 rows each. Severity has the effect 1 and makes the treatment likelier, which has no effect. All
settings are the defaults, without folds. The scenario "filled beforehand" fills the gaps with the sites' means before
the fit, and so shows what the effects of filled rows are worth.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.special import expit

import dmtl

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, table

SITES = 20
ROWS = 30
EFFECTS = {"treated": 0.0, "severity": 1.0}
SCENARIOS = ("at random", "filled beforehand", "by treatment", "whole sites", "skewed", "logistic", "by target")


def draw_table(scenario: str, rng: np.random.Generator) -> pd.DataFrame:
    """Return the rows of all sites, with gaps in about a fifth of them."""
    site = np.arange(SITES).repeat(ROWS)
    severity = rng.normal(size=len(site))
    treated = rng.binomial(1, expit(1.5 * severity))
    score = rng.normal(0, 0.5 if scenario == "logistic" else 1.0, SITES)[site] + severity
    noise = rng.exponential(size=len(site)) - 1 if scenario == "skewed" else rng.normal(size=len(site))
    target = rng.binomial(1, expit(score)) if scenario == "logistic" else score + noise
    chances = {"by treatment": 0.4 * treated, "whole sites": site < SITES / 5, "by target": expit(2 * target - 3)}
    known = pd.Series(severity).mask(rng.random(len(site)) < chances.get(scenario, 0.2))
    if scenario == "filled beforehand":
        known = known.fillna(known.groupby(site).transform("mean"))
    return pd.DataFrame({"site": site, "treated": treated, "severity": known, "y": target})


def measure(scenario: str, draws: int) -> list[str]:
    """Return the mean estimate and the coverage of each effect."""
    tables = (draw_table(scenario, np.random.default_rng(seed)) for seed in range(draws))
    fits = pd.concat(dmtl.fit(rows, "y", "site", folds=0, progress=False).effects for rows in tables)
    cells = [scenario]
    for name, truth in EFFECTS.items():
        effect = fits.loc[[name]]
        cells += [
            f"{effect.estimate.mean():.3f}",
            f"{100 * ((effect.low < truth) & (truth < effect.high)).mean():.1f} %",
        ]
    return cells


def main() -> None:
    options = parser(__doc__)
    options.add_argument("--draws", type=int, default=200)
    options.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    arguments = options.parse_args()
    warnings.simplefilter("ignore")
    heads = ["gaps", "treatment (true 0)", "coverage", "severity (true 1)", "coverage"]
    print(table(heads, [measure(scenario, arguments.draws) for scenario in arguments.scenarios]))


if __name__ == "__main__":
    main()
