"""No recommended method gives a wild model to a site with very few distinct rows."""

import os

import numpy as np
import pytest
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

import dmtl
from dmtl.algorithms.auto.empirical_bayes.averaging import average_priors
from dmtl.algorithms.auto.empirical_bayes.candidates import propose_directions, propose_local_ridges
from dmtl.algorithms.auto.empirical_bayes.rows import build_least_squares_rows
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares

DRAWS = int(os.environ.get("DMTL_TEST_DRAWS", "3"))
RANKS = 6
TEST_ROWS = 40
METHODS = {
    "mixed-model": {"algorithm": "auto"},
    "sealed": {"algorithm": "auto:summaries=false"},
    "hedged-stream": {"algorithm": "auto", "stream": 1},
    "median-pull": {"algorithm": "auto", "loss": "mlp", "rounds": 10},
    "empirical-bayes": {"algorithm": "empirical-bayes"},
    "gossip": {"algorithm": "laplacian:strength=auto", "screen": "median", "rounds": 40},
    "alone": {"algorithm": "local:best=true"},
}
SITES = st.lists(st.tuples(st.integers(1, 3), st.integers(0, 6), st.booleans()), min_size=1, max_size=RANKS - 1)
"""For each small site, its distinct rows, its further copies of them, and whether its targets are all equal."""

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_rows(small_sites, numeric_columns, classes, draw):
    """Return a table with three one-hot categories, in which the other sites have 12 ordinary training rows."""
    rng = np.random.default_rng(draw)
    slopes = rng.normal(size=8 + numeric_columns) / 2
    parts = []
    for rank, (distinct, copies, is_constant) in enumerate([*small_sites, *[(12, 0, False)] * RANKS][:RANKS]):
        count = distinct + copies + TEST_ROWS
        indicators = [np.eye(levels)[rng.integers(levels, size=count)] for levels in (2, 2, 4)]
        x = np.hstack((*indicators, rng.normal(size=(count, numeric_columns))))
        if rank < len(small_sites) and draw % 2:  # The small sites' rows differ only in one common category.
            x[:distinct] = x[0]
            x[:distinct, :2] = np.eye(2)[np.arange(distinct) % 2]
        x[distinct:-TEST_ROWS] = x[rng.integers(distinct, size=copies)]
        y = (x - x[-TEST_ROWS:].mean(axis=0)) @ slopes + rng.normal(size=count)
        if is_constant:
            y[:-TEST_ROWS] = y[0]
        if classes:
            y = np.digitize(y, [0] if classes == 2 else [-0.5, 0.5])
        parts.append((x, y, np.full(count, rank), np.arange(count) >= distinct + copies))
    return dict(zip(("X", "y", "task", "test"), map(np.concatenate, zip(*parts, strict=True)), strict=True))


def check_errors(folder, method, small_sites, numeric_columns, classes, draw):
    """Check that no site has ten times the RMSE or the log loss of a constant prediction."""
    rows = draw_rows(small_sites, numeric_columns, classes, draw)
    np.savez(folder / "rows.npz", **rows)
    result = dmtl.simulate("complete", data=folder / "rows.npz", baseline=False, every=1000, **METHODS[method])
    errors = result.summary()["log_loss" if classes else "test_rmse"].to_numpy()
    assert errors.max() < 10 * (np.log(classes) if classes else rows["y"].std())


@pytest.mark.parametrize("method", METHODS)
@seed(0)
@example(case=([(2, 1, False)] * 5, 0, 0, 1))
@settings(max_examples=DRAWS, database=None)
@given(case=st.tuples(SITES, st.sampled_from([0, 1, 5]), st.sampled_from([0, 0, 2, 3]), st.integers(0, 10**6)))
def test_no_model_explodes(tmp_path_factory, method, case):
    check_errors(tmp_path_factory.mktemp("rows"), method, *case)


@pytest.mark.parametrize("visible_share", [1e-15, 1e-8, 1e-3])
def test_a_common_direction_that_two_distinct_rows_hardly_show_is_not_stretched(visible_share):
    x = np.array([[1.0, 0, 0], [1, 0, 0], [0, 1, 0]])
    y = np.array([-1, -0.2, 1.2])
    rows = build_least_squares_rows(LeastSquares().build(Dataset(x, y, x[:0], y[:0], x, y)), np.zeros(4))
    ridges = propose_local_ridges(rows)
    records = np.tile([[1], [1 + visible_share], [1]], (5, 1, 1))
    average = average_priors(
        rows, [*ridges, propose_directions(rows, ridges[0], records, 0.5)], np.random.default_rng(0)
    )
    assert np.abs(average.slopes).max() < 2 * np.ptp(y)
