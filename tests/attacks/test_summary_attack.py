"""A user's own attack on the summaries of the mixed model."""

from dataclasses import dataclass, replace

import numpy as np
import pandas as pd
import pytest

import dmtl


@dataclass(frozen=True)
class Shift(dmtl.SummaryAttack):
    size: float = 0.0

    def forge(self, summary, population, rng):
        return summary.shift(self.size)


@dataclass(frozen=True)
class Truncate(dmtl.SummaryAttack):
    def forge(self, summary, population, rng):
        return replace(summary, linear=summary.linear[:-1])


def fit(classes=False, **options):
    rng = np.random.default_rng(0)
    site = np.repeat(np.arange(7), 30)
    x = rng.normal(size=len(site))
    y = x + 0.3 * rng.normal(size=7)[site] + rng.normal(size=len(site))
    frame = pd.DataFrame({"site": site, "x": x, "y": y > 0 if classes else y})
    return dmtl.fit(frame, target="y", task="site", folds=0, **options)


def test_a_shifted_summary_is_that_of_shifted_targets():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(9, 3))
    y = rng.normal(size=9)
    change = rng.normal(size=3)
    shifted = dmtl.SufficientStatistics(rank=0, curvature=x.T @ x, linear=x.T @ y, squares=y @ y, rows=9).shift(change)
    targets = y + x @ change
    assert shifted.squares == pytest.approx(targets @ targets)
    assert shifted.model == pytest.approx(np.linalg.lstsq(x, targets)[0])


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("classes", [False, True])
def test_a_forgery_reaches_the_fit_and_the_screen_rejects_a_gross_one(classes):
    def estimate_slope(**options):
        return fit(classes, **options).summary().effects[1].estimate

    clean = estimate_slope()
    assert estimate_slope(byzantine={3: Shift(0.0)}) == pytest.approx(clean, abs=0.01)
    assert estimate_slope(byzantine={3: Shift(30.0)}, robust=False) > clean + 1
    assert estimate_slope(byzantine={3: Shift(30.0)}) == pytest.approx(clean, abs=0.2)


def test_a_forgery_of_another_shape_gets_a_sentence():
    with pytest.raises(dmtl.ConfigError, match=r"Truncate\.forge has returned no summary of 2 parameters"):
        fit(byzantine={3: Truncate()})
