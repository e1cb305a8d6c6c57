"""The test error of the method `auto` with its defaults, over that of lme4 on the pooled rows.

    python benchmarks/accuracy/against_lme4.py [--seeds 22] [--sets sleepstudy ...]

The error is the RMSE, or the log loss for two classes, over 30 % of the rows of each site. lme4 fits a random
intercept, and random slopes as well; the better of the two on the test rows counts. Its errors are kept in
lme4_errors.csv. For other sets or seeds Rscript with lme4 must be on the PATH.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import warnings
from pathlib import Path

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.accuracy.grouped_sets import SETS, build
from benchmarks.harness import parser, say
from dmtl.study.tables import format_markdown_rows

TIE = 2
"""The difference of two errors, in per cent, up to which neither counts as better."""
STORED = Path(__file__).with_name("lme4_errors.csv")
R_PROGRAM = """
arguments <- commandArgs(trailingOnly = TRUE)
rows <- read.csv(arguments[1], stringsAsFactors = TRUE)
predictions <- lapply(tail(arguments, -2), function(text) {
  training <- subset(rows, !test)
  if (arguments[2] != "gaussian") {
    model <- lme4::glmer(as.formula(text), training, family = arguments[2],
                         control = lme4::glmerControl(check.nobs.vs.nRE = "ignore", calc.derivs = FALSE))
  } else {
    model <- lme4::lmer(as.formula(text), training, control = lme4::lmerControl(check.nobs.vs.nRE = "ignore"))
  }
  predict(model, subset(rows, test), type = "response")
})
write.csv(do.call(cbind, predictions), stdout(), row.names = FALSE)
"""


def measure_error(targets: pd.Series, predictions: np.ndarray) -> float:
    if targets.isin([0, 1]).all():
        return float(-np.log(np.clip(np.where(targets, predictions, 1 - predictions), 1e-6, 1)).mean())
    return float(np.sqrt(np.mean((targets - predictions) ** 2)))


def fit_lme4(name: str, seed: int) -> list[float]:
    """Return the errors with a random intercept, and with random slopes too."""
    table, is_test, slopes = build(name, seed)
    x = pd.get_dummies(table.drop(columns=["site", "y"]), prefix_sep="=", drop_first=True, dtype=float)
    random = [f"x{index}" for index, column in enumerate(x) if column.partition("=")[0] in slopes]
    x = ((x - x.mean()) / x.std()).set_axis([f"x{index}" for index in range(x.shape[1])], axis=1)
    formulas = [f"y ~ {' + '.join(x)} + ({terms} | site)" for terms in ("1", " + ".join(random))]
    family = "poisson" if SETS[name].has_counts else "binomial" if table["y"].nunique() == 2 else "gaussian"
    with tempfile.NamedTemporaryFile(suffix=".csv") as file:
        x.assign(site=table["site"], y=table["y"], test=np.where(is_test, "TRUE", "FALSE")).to_csv(file.name)
        command = ["Rscript", "-e", R_PROGRAM, file.name, family, *formulas]
        lines = subprocess.run(command, check=True, capture_output=True, text=True, timeout=600).stdout.splitlines()
    return [measure_error(table["y"][is_test], column) for column in np.loadtxt(lines[1:], delimiter=",").T]


def load_lme4_errors(name: str, seed: int) -> np.ndarray:
    """Return the result of ``fit_lme4`` from the file, to which it is added if need be."""
    if not STORED.exists():
        STORED.write_text("set,seed,intercept,slopes\n")
    stored = pd.read_csv(STORED, index_col=["set", "seed"])
    if (name, seed) in stored.index:
        return stored.loc[(name, seed)].to_numpy()
    errors = fit_lme4(name, seed)
    with STORED.open("a") as file:
        print(f"{name},{seed},{errors[0]:.6g},{errors[1]:.6g}", file=file)
    return np.array(errors)


def fit_dmtl(name: str, seed: int) -> float:
    table, is_test, _ = build(name, seed)
    x = table.drop(columns="y")
    if table["y"].nunique() == 2:
        model = dmtl.MultiTaskClassifier("auto", task="site").fit(x[~is_test], table["y"][~is_test])
        return measure_error(table["y"][is_test], model.predict_proba(x[is_test])[:, 1])
    loss = "poisson" if SETS[name].has_counts else "least-squares"
    model = dmtl.fit(table[~is_test], "y", "site", loss=loss, folds=0, progress=False)
    return measure_error(table["y"][is_test], model.predict(x[is_test]))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[22])
    flags.add_argument("--sets", nargs="+", default=list(SETS), choices=list(SETS))
    given = flags.parse_args()
    warnings.simplefilter("ignore")
    excesses = {}
    for name in given.sets:
        references = np.array([load_lme4_errors(name, seed) for seed in given.seeds])
        error = np.mean([fit_dmtl(name, seed) for seed in given.seeds])
        excesses[name] = 100 * (error / references.mean(axis=0).min() - 1)
        say(f"{name}: {excesses[name]:+.1f} %")
    percentages = np.array([*excesses.values()])
    counts = [np.sum(percentages < -TIE), np.sum(np.abs(percentages) <= TIE), np.sum(percentages > TIE)]
    order = sorted(excesses, key=excesses.__getitem__)
    best, worst = (f"{excesses[name]:+.1f} % ({name})" for name in (order[0], order[-1]))
    head = ["`auto` is better", f"within {TIE} %", "lme4 is better", "median", "best", "worst"]
    print(format_markdown_rows([head, [*map(str, counts), f"{np.median(percentages):+.1f} %", best, worst]]))


if __name__ == "__main__":
    main()
