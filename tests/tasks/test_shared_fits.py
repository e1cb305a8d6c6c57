"""The runs of a study share the local fits of equal tasks."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.data.pool import Dataset
from dmtl.tasks import Poisson, _evidence, _fits


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("loss", ["logistic:l2=auto", "softmax", "poisson"])
def test_equal_rows_are_fitted_once_with_equal_bits(monkeypatch, loss):
    rng = np.random.default_rng(0)
    x = rng.normal(size=60)
    frame = pd.DataFrame({"x": x, "y": (x > rng.normal(size=60)).astype(int), "site": np.arange(60) % 3})
    searches = []
    choose = _evidence.search_signal_ratio
    monkeypatch.setattr(_evidence, "search_signal_ratio", lambda *given: searches.append(1) or choose(*given))

    def run():
        _fits.FITS.__init__()
        searches.clear()
        settings = {"data": frame, "target": "y", "task": "site", "loss": loss, "algorithm": "laplacian:strength=auto"}
        return dmtl.run_study({"rounds": [2, 3]}, seeds=2, **settings).runs.drop(columns="seconds"), len(searches)

    shared_runs, shared_count = run()
    monkeypatch.setattr(_fits, "MAX_SHARED_BYTES", 0)
    separate_runs, separate_count = run()
    pd.testing.assert_frame_equal(shared_runs, separate_runs, check_exact=True)
    assert 0 < shared_count <= separate_count - 3 * 2  # The second cell fits no task on either seed.
    assert not _fits.FITS._by_rows


def test_tasks_that_differ_only_in_their_targets_share_no_fit():
    x = np.arange(8.0).reshape(4, 2)
    y = np.array([1.0, 0, 2, 3])
    tasks = [Poisson().build(Dataset(x, targets, x, y, x, y)) for targets in (y, 3 - y, y)]
    cache = _fits._FitCache()
    with cache.share():
        clean_fit, poisoned_fit, repeated_fit = (cache.fit_once(task, "key", object) for task in tasks)
    assert repeated_fit is clean_fit
    assert poisoned_fit is not clean_fit
