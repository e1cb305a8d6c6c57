"""One table has one answer, however it is spelt.

The tables combine gaps, categories, weights, losses and small sites. ``DMTL_EXAMPLES`` multiplies their number.
"""

import os
import tempfile
import warnings
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
from hypothesis import Phase, assume, example, given, settings
from hypothesis import strategies as st

import dmtl

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
pytest.importorskip("formulaic", reason="formulas are read by the optional package formulaic")

FORMULAS = (
    "y ~ x + z + arm",
    "y ~ x * arm + z + (1 | site)",
    "y ~ x + z + arm + (x | site)",
    "y ~ arm / x + (1 | site)",
)
LEARNING_FORMULAS = ("y ~ scale(x) * arm + (1 | site)", "y ~ ns(z, 2) + I(z > 0):x + (1 | site)")
SPELLINGS = ("no gaps", "weight 0", "order", "units", "files")
CLASSES = ("logistic", "softmax")
PHASES = (Phase.explicit, Phase.generate)  # Shrinking would take hundreds of fits.


class Study(NamedTuple):
    """The recipe of a table and of its fit."""

    seed: int
    sizes: list[int]
    loss: str
    gaps: set[str]
    has_weights: bool
    robust: bool
    formula: str | None

    def draw_rows(self):
        rng = np.random.default_rng(self.seed)
        site = np.repeat(np.arange(len(self.sizes)), self.sizes)
        rows = pandas.DataFrame({"site": [f"s{number}" for number in site]})
        rows["x"], rows["z"] = rng.normal(size=(2, len(site))).round(3)
        rows["arm"] = rng.choice(["b", "c", "d"], len(site))
        rows.loc[rng.choice(len(site), 2), "arm"] = rng.choice(["a", "b"])  # Perhaps the first level is rare.
        score = 0.5 * rows["x"] + 0.4 * (rows["arm"] == "c") + rng.normal(0, 0.5, len(self.sizes))[site]
        rows["y"] = {
            "least-squares": (score + rng.normal(size=len(site))).round(3),
            "logistic": np.where(score > rng.logistic(size=len(site)), "yes", "no"),
            "softmax": np.array(["high", "low", "middle"])[np.digitize(score + rng.logistic(size=len(site)), [-1, 1])],
            "poisson": rng.poisson(np.exp(score + 1)),
        }[self.loss]
        if self.has_weights:
            rows["w"] = rng.integers(1, 4, len(site))
        for name in sorted(self.gaps):
            rows[name] = rows[name].mask((rng.random(len(site)) < 0.08) | (rows["arm"] == "a"))
        return rows

    def fit(self, rows, **changes):
        """Return the estimates and the standard errors."""
        arguments = {"formula": self.formula} if self.formula else {"target": "y"}
        arguments |= {"task": "site" if hasattr(rows, "columns") else None, "robust": self.robust, "folds": 0}
        arguments |= {
            "loss": "poisson" if self.loss == "poisson" else None,
            "row_weights": "w" if self.has_weights else None,
        }
        with warnings.catch_warnings(action="ignore", category=UserWarning):
            model = dmtl.fit(rows, **arguments | changes)
        assert model.summary().loss == self.loss
        return model.effects[["estimate", "se"]].astype(float)


def draw_studies(**fixed):
    large = st.lists(st.integers(25, 50), min_size=4, max_size=7)
    strategies = {
        "seed": st.integers(0, 2**16),
        "sizes": st.builds(list.__add__, large, st.lists(st.integers(1, 5), max_size=2)),
        "loss": st.sampled_from(["least-squares", "logistic", "softmax", "poisson"]),
        "gaps": st.sets(st.sampled_from(["x", "arm", "y"])),
        "has_weights": st.booleans(),
        "robust": st.booleans(),
        "formula": st.sampled_from((None, *FORMULAS, *LEARNING_FORMULAS)),
    }
    return st.builds(Study, **strategies | fixed)


def seeded(examples):
    return settings(max_examples=examples * int(os.environ.get("DMTL_EXAMPLES", "1")), derandomize=True, phases=PHASES)


def assert_same(effects, expected):
    """Assert that estimates and standard errors differ by at most a hundredth of a standard error."""
    # Only predictions know a level that has no complete row.
    effects, expected = (table.dropna().sort_index() for table in (effects, expected))
    assert effects.index.tolist() == expected.index.tolist()
    assert ((effects - expected).abs().div(expected["se"], axis=0) <= 0.01).all(axis=None)
    assume(len(expected))


@seeded(1)
@given(draw_studies(formula=st.none(), robust=st.just(False)))
@example(Study(1, [30, 40, 25, 35, 2], "logistic", {"x", "arm"}, True, False, None))
def test_a_formula_of_the_columns_is_the_fit_of_the_columns(study):
    rows = study.draw_rows()
    # A level that lacks a class has an infinite effect, whose estimate only shows where the iteration has stopped.
    assume(study.loss not in CLASSES or pandas.crosstab(*rows.dropna()[["arm", "y"]].to_numpy().T).all(axis=None))
    assert_same(study._replace(formula="y ~ . + (1 | site)").fit(rows), study.fit(rows, random=1))


@seeded(3)
@given(draw_studies(), st.sets(st.sampled_from(SPELLINGS), max_size=3).map({*SPELLINGS}.difference))
@example(Study(2, [30, 40, 25, 35, 45, 3], "poisson", {"x", "y"}, True, True, FORMULAS[1]), {*SPELLINGS})
@example(Study(3501, [25, 48, 25, 27, 2], "softmax", {"x", "y", "arm"}, True, True, LEARNING_FORMULAS[1]), {"units"})
def test_other_spellings_of_a_table_have_the_same_effects(study, spellings):
    """Each example combines several spellings, because a fit is dear and faults lie where two features meet."""
    rows = study.draw_rows()
    expected = study.fit(rows)
    if "no gaps" in spellings and study.formula not in LEARNING_FORMULAS:  # As in R, these learn from all values.
        rows = rows.dropna()
    if "weight 0" in spellings:
        rows = rows if study.has_weights else rows.assign(w=1)
        study = study._replace(has_weights=True)
        wild = rows[::7].assign(w=0, x=50.0, z=np.nan, arm="A", y="maybe" if study.loss in CLASSES else 99)
        rows = pandas.concat([wild, wild[:3].assign(site="new"), rows])
    if "order" in spellings:
        rows = rows.sample(frac=1, random_state=study.seed).sample(frac=1, axis=1, random_state=study.seed)
    if "units" in spellings:
        rows = rows.assign(x=rows["x"] / 1000, z=rows["z"] * 60)
        expected[expected.index.str.contains(r"(?<!\()\bx\b")] *= 1000
        expected[expected.index.str.contains(r"^z\b")] /= 60
        if study.loss == "least-squares":
            rows["y"] *= 1000 * np.pi
            expected *= 1000 * np.pi
    with tempfile.TemporaryDirectory() as folder:
        for site, own in rows.groupby("site") if "files" in spellings else ():
            own.drop(columns="site").to_csv(Path(folder) / f"{site}.csv", index=False)
        assert_same(study.fit(folder if "files" in spellings else rows), expected)
