"""How often the certified 95 % intervals hold while a fifth of the sites lies, and how wide they are.

    python benchmarks/effects/certified.py [--draws 200] [--sites 10 20 100 1000] [--losses least-squares]
    python benchmarks/effects/certified.py --tables [NAME ...] [--draws 200]

Sites have 20 rows. The lies aim at the slope of a column, or at the effect of a treatment of whole sites. The liars see
the honest rows first, which the seals would deny them, and push the way in which these err already. Each line shows the
lie under which the fewest intervals hold. Widths are medians, over the plain interval without liars.

With --tables, whole tables go through ``dmtl.fit``, each in a design that strains one step of the argument.
"""

from __future__ import annotations

import sys
import warnings
from collections import defaultdict
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.special import expit

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.effects.simulated_sites import (
    Study,
    draw_outcomes,
    draw_plain,
    find_half_widths,
    fit_study,
    list_effects,
)
from benchmarks.harness import parser, table
from dmtl.stats.mixed.findings import Findings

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
                misses = (row.low > whole.truth) | (whole.truth > row.high)
                plain_holds = np.abs(row.estimate - whole.truth) <= find_half_widths(row)
                figures = ~misses, plain_holds, (row.high - row.low) / unit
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
                *(f"{np.nanmedian(results[effect, '']):.1f}", f"{max(map(np.nanmedian, widths.values())):.1f}"),
                *(f"{np.nanmedian(gross):.1f}", f"{100 * np.mean(gross < 100):.0f}"),
                f"{100 * max(np.mean(~np.isfinite(one)) for one in widths.values()):.0f}",
            ]
        )
    return lines


def draw_table(rng, sizes, lie=0.0, slope_sd=0.3, further=0) -> pd.DataFrame:
    """Return sites whose levels and slopes of x scatter around 0. A fifth claims the slope ``lie``, if given."""
    site = np.arange(len(sizes)).repeat(sizes)
    lies = np.arange(len(sizes)) < (len(sizes) // 5 if lie is not None else 0)
    levels = np.where(lies, 0.0, rng.normal(size=len(sizes)))
    slopes = np.where(lies, lie or 0.0, rng.normal(0, slope_sd, len(sizes)))
    rows = pd.DataFrame({name: rng.normal(size=len(site)) for name in ["x", *(f"z{j}" for j in range(further))]})
    score = levels[site] + slopes[site] * rows.x
    return rows.assign(site=site, lies=lies[site], score=score, y=score + rng.normal(size=len(site)))


def draw_sizes(rng, sites: int) -> np.ndarray:
    return 4 + rng.lognormal(3.2, 1.25, sites).astype(int)


def omit_slope(rng, sites, rows, further, lie=0.3, varying="1"):
    formula = " + ".join(["y ~ x", *(f"z{j}" for j in range(further)), f"({varying} | site)"])
    return draw_table(rng, [rows] * sites, lie, 0.5, further), formula, "x", 0.0


def vary_sizes(rng, lie):
    sizes = draw_sizes(rng, 20) if lie is None else [300] * 4 + [*draw_sizes(rng, 16)]
    return draw_table(rng, sizes, lie), "y ~ x + (1 | site)", "x", 0.0


def lack_column(rng):
    rows = draw_table(rng, [40] * 100, 0.9, further=1)
    return rows.assign(z0=rows.z0.where(rows.site < 60)), "y ~ x + z0 + (x | site)", "x", 0.0


def shift_centre(rng):
    rows = draw_table(rng, [40] * 20)
    treated = rng.integers(2, size=len(rows))
    rows = rows.assign(treated=treated, y=rows.y + treated * (1 - rows.x), x=rows.x + 15 * rows.lies)
    return rows, "y ~ treated * scale(x) + (1 | site)", "treated", 1.0


def spoil_classes(rng):
    rows = draw_table(rng, [60] * 10)
    rows["y"] = rng.binomial(1, expit(rows.score + rows.x)).astype(float)
    rows.loc[[0, 60], "y"] = 0.5
    return rows, "y ~ x + (1 | site)", "x", 1.0


def add_level(rng):
    rows = draw_table(rng, [40] * 20)
    treated = rng.random(len(rows)) < 0.5
    arm = np.select([treated, rows.lies], ["drug", "an invented level"], "control")
    return rows.assign(arm=arm, y=rows.y + treated), "y ~ arm + (1 | site)", "arm=drug", 1.0


def treat_sites(rng, honest):
    rows = draw_table(rng, [20] * 100)
    rows = rows.assign(treated=1.0 * (rows.site < 20 + honest), y=rows.y + 4.5 * rows.lies)
    return rows, "y ~ x + treated", "treated", 0.0


def add_columns(rng):
    rows = draw_table(rng, [60] * 20, 0.8, further=30)
    return rows.drop(columns=["lies", "score"]), "y ~ .", "x", 0.0


def draw_classes(rng, lie, level):
    rows = draw_table(rng, [20] * 100, lie)
    return rows.assign(y=rng.binomial(1, expit(level + rows.score + rows.x))), "y ~ x + (x | site)", "x", 1.0


def draw_null(rng, sizes, target="y", varying="x", loss=None):
    """Return honest sites at which nothing has an effect, with a category of rows and one of sites."""
    rows = draw_table(rng, draw_sizes(rng, sizes) + 2 if isinstance(sizes, int) else sizes, None, 0.5)
    rows = rows.assign(ward=rng.choice([*"abcd"], len(rows)), region=[f"r{site % 3}" for site in rows.site])
    rows["events"] = rng.binomial(20, expit(rows.score))
    rows["visits"] = rng.poisson(np.exp(1 + rows.score) * rng.exponential(size=len(rows)))
    return rows, f"{target} ~ x + ward + region + ({varying} | site)", "x", 0.0, loss


TABLES = {
    "slope omitted, 20 x 50": partial(omit_slope, sites=20, rows=50, further=4, lie=0.4),
    "slope omitted, 20 x 200": partial(omit_slope, sites=20, rows=200, further=4),
    "slope omitted, 100 x 200": partial(omit_slope, sites=100, rows=200, further=4),
    "slope omitted, 50 x 1,000": partial(omit_slope, sites=50, rows=1000, further=8),
    "slope named, 50 x 1,000": partial(omit_slope, sites=50, rows=1000, further=8, varying="x"),
    "large liars, 0.5": partial(vary_sizes, lie=0.5),
    "large liars, 0.8": partial(vary_sizes, lie=0.8),
    "40 of 100 lack a column": lack_column,
    "liars shift scale(x)": shift_centre,
    "0.5 in a 0/1 target": spoil_classes,
    "liars add a first level": add_level,
    "20 honest and 20 lying treated sites": partial(treat_sites, honest=20),
    "17 honest and 20 lying treated sites": partial(treat_sites, honest=17),
    "31 columns": add_columns,
    "classes": partial(draw_classes, lie=1.5, level=0.0),
    "rare classes": partial(draw_classes, lie=-1.0, level=-2.5),
    "honest, 20 unequal": partial(vary_sizes, lie=None),
    "honest, 5 equal": partial(draw_null, sizes=[30] * 5),
    "honest, 8 unequal": partial(draw_null, sizes=8),
    "honest, counts": partial(draw_null, sizes=[30] * 8, target="visits", loss="negative-binomial"),
    "honest, totals": partial(draw_null, sizes=[30] * 8, target="cbind(events, 20 - events)"),
    "honest, slope omitted": partial(draw_null, sizes=[200] * 10, varying="1"),
}


def measure_table(name: str, draws: int, seed: int) -> list[str]:
    """Return how often the certified interval holds, misses or is absent, and with honest sites the size of tests."""
    outcomes = []
    rejections = defaultdict(list)
    for draw in range(draws):
        rows, formula, term, truth, *loss = TABLES[name](np.random.default_rng([seed, draw]))
        with warnings.catch_warnings(action="ignore"):
            summary = dmtl.fit(rows, task="site", formula=formula, loss=next(iter(loss), None), folds=0).summary()
        certified = next(effect.certified for effect in summary.effects if effect.name == term)
        outcomes.append(2 if certified is None else int(not certified.low <= truth <= certified.high))
        for test in (*summary.effects[1:], *summary.terms) if name.startswith("honest") else ():
            rejections[test.name].append(test.p is not None and test.p < 0.05)
    shares = [*np.bincount(outcomes, minlength=3) / draws]
    shares += [np.mean(rejections["x"]), np.mean([*rejections.values()])] if rejections else []
    return [name, str(draws), *(f"{100 * share:.0f}" for share in shares), "", ""][:7]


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
    flags.add_argument("--tables", nargs="*", help="those whose names begin so; without a name, all")
    given = flags.parse_args()
    if given.tables is not None:
        names = [name for name in TABLES if name.startswith(tuple(given.tables or [""]))]
        head = ["table", "draws", "holds, %", "misses, %", "absent, %", "p < 0.05 for x, %", "for all tests, %"]
        print(table(head, [measure_table(name, given.draws, given.seed) for name in names]))
        return
    lies = [*dict.fromkeys([*given.lies, "shift 1,000"])]
    head = ["sites", "loss", "effect", "plain holds, %", "certified holds or is withheld, %", "under the lie"]
    head += ["other effects hold, %", "width, no lie", "widest lie", "gross lie"]
    head += ["draws with a width below 100 under the gross lie, %", "withheld, %"]
    lines = [measure(sites, loss, given.draws, lies, given.seed) for loss in given.losses for sites in given.sites]
    print(table(head, [line for pair in lines for line in pair]))


if __name__ == "__main__":
    main()
