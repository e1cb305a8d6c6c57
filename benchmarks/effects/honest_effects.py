"""How often the plain 95 % intervals of the default fit hold in honest studies, and how many sites it flags.

    python benchmarks/effects/honest_effects.py [--draws 200] [--scenarios NAME ...]

simulated_sites.py describes the scenarios. A note is one on effects within and between sites, or on separation.
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.effects.simulated_sites import SCENARIOS, find_half_widths, fit_study, list_effects
from benchmarks.harness import parser
from dmtl.stats.mixed.findings import Findings


def measure(name: str, draws: int) -> list[str]:
    holds = []
    flagged = []
    noted = []
    for draw in range(draws):
        study = SCENARIOS[name](np.random.default_rng([draw, *name.encode()]))
        findings = Findings(fit_study(study))
        effects = list_effects(findings)
        holds.append(np.abs(effects.estimate - study.truth) <= find_half_widths(effects))
        flagged.append(np.mean(findings.flags[0] > 0))
        noted.append(np.isfinite(effects.within).any() or effects.is_separated.any())
    intercept, *others = (f"{share:.1f}" for share in 100 * np.mean(holds, axis=0))
    return [name, intercept, ", ".join(others), f"{100 * np.mean(flagged):.1f}", f"{100 * np.mean(noted):.0f}"]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--draws", type=int, default=200)
    flags.add_argument("--scenarios", nargs="+", default=list(SCENARIOS), choices=list(SCENARIOS), metavar="NAME")
    given = flags.parse_args()
    print("| scenario | intercept holds, % | effects hold, % | sites flagged, % | draws with a note, % |")
    print("| --- | --- | --- | --- | --- |")
    for name in given.scenarios:
        print(f"| {' | '.join(measure(name, given.draws))} |", flush=True)


if __name__ == "__main__":
    main()
