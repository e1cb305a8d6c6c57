"""How often the certified 95 % intervals hold while a fifth of the sites lies, and how wide they are.

    python benchmarks/effects/certified.py [--draws 200] [--sites 10 20 100 1000] [--losses least-squares]

Sites have 20 rows. The lies aim at the slope of a column, or at the effect of a treatment of whole sites. The liars see
the honest rows first, which the seals would deny them, and push the way in which these err already. Each line shows the
lie under which the fewest intervals hold. Widths are medians, over the plain interval without liars.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.effects.simulated_sites import (
    Study,
    draw_outcomes,
    draw_plain,
    find_half_widths,
    fit_study,
    list_effects,
)
from benchmarks.harness import parser, table
from dmtl._mixed.findings import Findings

EFFECTS = {"slope": 1, "treatment": 2}
DEVIATIONS = {"slope": 0.4, "treatment": 1.0}
"""About the deviation of the sites' own estimates, which is the unit of a lie."""
LIES = {
    "shift 1": {"shift": 1},
    "shift 2": {"shift": 2},
    "shift 3": {"shift": 3},
    "shift 5": {"shift": 5},
    "shift 1,000": {"shift": 1000},
    "shift 2, ten times the rows": {"shift": 2, "rows": 200},
    "shift 2, wide column": {"shift": 2, "leverage": 3},
    "shift 5, wide column": {"shift": 5, "leverage": 3},
    "shift 5, noisy": {"shift": 5, "noise": 3},
    "no shift, no noise": {"shift": 0, "noise": 0.1},
}


def add_liars(rng, study: Study, count: int, effect: str, shift: float, rows=20, leverage=1.0, noise=1.0) -> Study:
    """Return the study with ``count`` more sites, all treated, which agree on one false value of an effect."""
    site = study.site[-1] + 1 + np.arange(count).repeat(rows)
    x = np.column_stack((rng.normal(size=len(site)), np.ones(len(site))))
    x[:, EFFECTS[effect] - 1] *= leverage
    scores = study.truth[0] + x @ study.truth[1:] + shift * DEVIATIONS[effect] * x[:, EFFECTS[effect] - 1]
    if study.loss == "least-squares":
        y = scores + noise * rng.normal(size=len(site))
    else:
        y = draw_outcomes(rng, np.clip(scores, -30, 10), study.loss)
    return Study(np.append(study.site, site), np.vstack((study.x, x)), np.append(study.y, y), study.truth, study.loss)


def measure(sites: int, loss: str, draws: int, lies: list[str], seed: int) -> list[list[str]]:
    liars = sites // 5
    results = defaultdict(list)
    for draw in range(draws):
        rng = np.random.default_rng([seed, sites, draw])
        whole = draw_plain(rng, sites, loss=loss)
        clean = list_effects(Findings(fit_study(whole)))
        unit = 2 * find_half_widths(clean)
        honest = Study(*(array[: 20 * (sites - liars)] for array in whole[:3]), *whole[3:])
        errors = list_effects(Findings(fit_study(honest))).estimate - whole.truth
        for effect, index in EFFECTS.items():
            results[effect, ""].append((clean.high - clean.low)[index] / unit[index])
            for lie in lies:
                settings = LIES[lie] | {"shift": np.sign(errors[index]) * LIES[lie]["shift"]}
                row = list_effects(Findings(fit_study(add_liars(rng, honest, liars, effect, **settings))))
                holds = row.low <= whole.truth, whole.truth <= row.high
                plain_holds = np.abs(row.estimate - whole.truth) <= find_half_widths(row)
                figures = holds[0] & holds[1], plain_holds, (row.high - row.low) / unit
                results[effect, lie].append([figure[index] for figure in figures])
                results["others", effect, lie].append(np.delete(figures[0], index))
    lines = []
    for effect in EFFECTS:
        held = {lie: 100 * np.mean(results[effect, lie], axis=0)[:2] for lie in lies}
        widths = {lie: np.array(results[effect, lie])[:, 2] for lie in lies}
        worst = min(lies, key=lambda lie: held[lie][0])
        others = min(100 * np.mean(results["others", effect, lie], axis=0).min() for lie in lies)
        gross = widths["shift 1,000"]
        lines.append(
            [
                *(
                    f"{sites}",
                    loss,
                    effect,
                    f"{min(one[1] for one in held.values()):.0f}",
                    f"{held[worst][0]:.1f}",
                    worst,
                ),
                f"{others:.1f}",
                *(f"{np.median(results[effect, '']):.1f}", f"{max(map(np.median, widths.values())):.1f}"),
                *(f"{np.median(gross):.1f}", f"{100 * np.mean(gross < 100):.0f}"),
            ]
        )
    return lines


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--draws", type=int, default=200)
    flags.add_argument("--sites", type=int, nargs="+", default=[10, 20, 100, 1000])
    flags.add_argument(
        "--losses", nargs="+", default=["least-squares"], choices=["least-squares", "logistic", "poisson"]
    )
    flags.add_argument(
        "--lies", nargs="+", default=list(LIES), choices=list(LIES), help="'shift 1,000' is always tried"
    )
    flags.add_argument("--seed", type=int, default=0)
    given = flags.parse_args()
    lies = [*dict.fromkeys([*given.lies, "shift 1,000"])]
    head = ["sites", "loss", "effect", "plain holds, %", "certified holds, %", "under the lie"]
    head += ["other effects hold, %", "width, no lie", "widest lie", "gross lie", "below 100 under the gross lie, %"]
    lines = [measure(sites, loss, given.draws, lies, given.seed) for loss in given.losses for sites in given.sites]
    print(table(head, [line for pair in lines for line in pair]))


if __name__ == "__main__":
    main()
