"""Learning alone keeps the units of many columns if that helps, and not if they are mixed."""

import numpy as np
from sklearn.datasets import load_digits
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import dmtl


def compare_with(classifier, x, y, folder):
    """Return the error of learning alone over that of a classifier, on four sites with 50 training rows each."""
    site = np.arange(len(y)) % 4
    is_test = np.arange(len(y)) >= 200
    np.savez(folder / "sites.npz", x=x, y=y, task=site, test=is_test)
    settings = {"data": str(folder / "sites.npz"), "rounds": 1}
    errors = dmtl.simulate("complete", algorithm="local:best=true", **settings).summary().test_error
    assert np.allclose(dmtl.simulate("complete", algorithm="diffusion", **settings).summary().alone, errors)
    scores = [
        classifier.fit(x[own & ~is_test], y[own & ~is_test]).score(x[own & is_test], y[own & is_test])
        for own in site == np.arange(4)[:, None]
    ]
    return errors.mean() / (1 - np.mean(scores))


def test_pixels_do_as_well_as_with_an_untuned_logistic_regression(tmp_path):
    x, y = load_digits(return_X_y=True)
    rows = np.random.default_rng(0).permutation(len(y))[:1200]
    assert compare_with(LogisticRegression(max_iter=1000), x[rows], y[rows], tmp_path) < 1.07


def test_columns_in_small_units_are_not_lost(tmp_path):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(1200, 60))
    y = (x[:, :10].sum(axis=1) > 0).astype(int)
    x[:, :10] /= 1000
    assert compare_with(make_pipeline(StandardScaler(), LogisticRegression()), x, y, tmp_path) < 1.1
