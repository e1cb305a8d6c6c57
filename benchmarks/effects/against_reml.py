"""Whether the classical model reaches the maximum of REML that lme4 finds, on random problems.

    python benchmarks/effects/against_reml.py [--problems 300]

A problem has 5 to 100 sites of 2 to 40 rows, and one to three correlated random effects, whose deviations are zero or
0.03 to 30 times the noise. Both estimates are scored by the same dense formula. Rscript with lme4 must be on the PATH.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.effects.simulated_sites import Study, fit_study
from benchmarks.harness import parser, table

R_PROGRAM = """
problems <- read.csv(commandArgs(trailingOnly = TRUE))
for (rows in split(problems, problems$problem)) {
  terms <- paste(c("1", "x0", "x1")[1:rows$size[1]], collapse = " + ")
  control <- lme4::lmerControl(check.nobs.vs.nRE = "ignore", calc.derivs = FALSE)
  model <- suppressMessages(lme4::lmer(as.formula(paste("y ~ x0 + x1 + (", terms, "| site)")), rows, control = control))
  cat(format(lme4::VarCorr(model)$site[, ] / sigma(model)^2, digits = 15), fill = 1000)
}
"""
NOTICEABLE = 0.01
"""A difference of deviances; 1 is a change by one standard error."""


def draw_problem(rng: np.random.Generator, size: int) -> Study:
    sites = int(np.exp(rng.uniform(np.log(5), np.log(100))))
    site = np.arange(sites).repeat(rng.integers(2, rng.integers(6, 41), sites))
    x = rng.normal(size=(len(site), 2)) + rng.choice([0, 1]) * rng.normal(size=(sites, 2))[site]
    x = (x - x.mean(axis=0)) / x.std(axis=0)
    deviations = 10 ** rng.uniform(-1.5, rng.choice([0, 1.5]), size) * (rng.random(size) > 0.15)
    own = rng.normal(size=(sites, size)) @ (np.eye(size) + 0.5 * rng.normal(size=(size, size))) * deviations
    y = x.sum(axis=1) + np.vecdot(np.insert(x, 0, 1, axis=1)[:, :size], own[site]) + rng.normal(size=len(site))
    return Study(site, x, y, ())


def measure_deviance(study: Study, relative_covariance: np.ndarray) -> float:
    """Return the criterion of REML for the covariance of the intercept and the first slopes over the noise."""
    columns = np.column_stack((np.ones(len(study.y)), study.x, study.y))
    gram = np.zeros((4, 4))
    deviance = 0.0
    for own in np.split(columns, np.flatnonzero(np.diff(study.site)) + 1):
        random = own[:, : len(relative_covariance)]
        covariance = np.eye(len(own)) + random @ relative_covariance @ random.T
        gram += own.T @ np.linalg.solve(covariance, own)
        deviance += np.linalg.slogdet(covariance)[1]
    squares = 1 / np.linalg.inv(gram)[-1, -1]
    return deviance + np.linalg.slogdet(gram[:3, :3])[1] + (len(columns) - 3) * np.log(squares)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--problems", type=int, default=300)
    sizes = 1 + np.arange(flags.parse_args().problems) % 3
    studies = [draw_problem(np.random.default_rng(number), size) for number, size in enumerate(sizes)]
    frames = [
        pd.DataFrame(
            {"problem": number, "size": size, "site": one.site, "x0": one.x[:, 0], "x1": one.x[:, 1], "y": one.y}
        )
        for number, (size, one) in enumerate(zip(sizes, studies, strict=True))
    ]
    with tempfile.NamedTemporaryFile(suffix=".csv") as file:
        pd.concat(frames).to_csv(file.name)
        command = ["Rscript", "-e", R_PROGRAM, file.name]
        lines = subprocess.run(command, check=True, capture_output=True, text=True, timeout=900).stdout.splitlines()
    excesses = []
    warnings = 0
    for study, size, line in zip(studies, sizes, lines, strict=True):
        fit = fit_study(study, random=tuple(range(size - 1)), robust=False)
        order = np.arange(-1, size - 1)
        ours = fit.convert(fit.estimate.covariance())[np.ix_(order, order)] / fit.estimate.noise
        theirs = np.array(line.split(), float).reshape(size, size)
        excesses.append(measure_deviance(study, ours) - measure_deviance(study, theirs))
        warnings += not fit.estimate.converged
    counts = [len(sizes), np.sum(np.array(excesses) > NOTICEABLE), np.sum(np.array(excesses) < -NOTICEABLE), warnings]
    head = ["problems", "worse than lme4", "better", "warnings", "largest excess of the deviance"]
    print(table(head, [[*map(str, counts), f"{max(excesses):.2g}"]]))


if __name__ == "__main__":
    main()
