"""The compiled loops of screens give what numpy gives, and are used only where they may be."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.formats.migration import migrate_settings
from dmtl.screens import CSPlus, GeometricMedian, Krum, Median, TrimmedMean
from dmtl.screens.common import compiled
from dmtl.settings.config import parse_config
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.waiting import TIMEOUT

pytest.importorskip("numba")


def rows_of(m: int, dtype) -> np.ndarray:
    """Rows with ties, far from 0, whose length is no multiple of a run of columns."""
    rows = np.random.default_rng(m).normal(100, 1, (m, 20_011)).astype(dtype)
    rows[2, ::3] = rows[1, ::3]
    return rows


def both(screen, rows, monkeypatch):
    arguments = (rows, np.full(len(rows), 1 / len(rows), rows.dtype), (), None, None)
    expected = screen(*arguments)
    with monkeypatch.context() as patch:
        patch.setattr(compiled, "LONG", 1000)
        assert compiled.can_compile(rows)
        return screen(*arguments), expected


@pytest.mark.parametrize(("screen", "m", "dtype"), [(Median(), 4, np.float32), (TrimmedMean(1), 6, np.float32)])
def test_order_statistics_are_exact(screen, m, dtype, monkeypatch):
    rows = rows_of(m, dtype)
    np.testing.assert_equal(*both(screen, rows, monkeypatch))
    rows[0, 7] = np.nan
    actual, expected = both(screen, rows, monkeypatch)
    np.testing.assert_equal(actual, expected)
    assert np.isnan(actual.value[7])


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("m", [4, 5, 9, 17])
@pytest.mark.parametrize("screen", [Median(), TrimmedMean(0), TrimmedMean(1)], ids=str)
def test_order_statistics_are_exact_for_other_shapes(screen, m, dtype, monkeypatch):
    np.testing.assert_equal(*both(screen, rows_of(m, dtype), monkeypatch))


@pytest.mark.parametrize("screen", [CSPlus(), Krum(), GeometricMedian()], ids=str)
def test_distances_differ_by_rounding_beside_a_huge_message(screen, monkeypatch):
    rows = rows_of(5, np.float64)
    rows[4] *= 1e80
    actual, expected = both(screen, rows, monkeypatch)
    np.testing.assert_allclose(actual.value, expected.value, rtol=1e-11)
    np.testing.assert_allclose(actual.trust, expected.trust, rtol=1e-9)


def test_the_setting_keeps_numpy_and_ranks_can_compare_it(monkeypatch):
    monkeypatch.setattr(compiled, "LONG", 4)
    monkeypatch.setattr(compiled, "sum_squared_differences", None)
    node = network(GRAPHS["ring"], Diffusion(0.1), quadratics(8), CSPlus())[0]
    arguments = (np.arange(12.0).reshape(3, 4), node.view.weights, (), None, None)
    with pytest.raises(TypeError):
        compiled.apply_sums_setting(node, "auto").rule.screen(*arguments)
    assert compiled.apply_sums_setting(node, "numpy").rule.screen(*arguments).value.tolist() == [0, 1, 2, 3]
    assert [compiled.choose_sum_backend(node, sums) for sums in ("auto", "numpy")] == ["compiled", "numpy"]
    monkeypatch.setattr(compiled, "_import_numba", lambda: None)
    assert compiled.choose_sum_backend(node, "auto") == "numpy"
    assert compiled.apply_sums_setting(node, "auto").screen(*arguments).value.tolist() == [0, 1, 2, 3]


def test_stored_runs_keep_numpy():
    assert parse_config(migrate_settings({"format": 2, "algorithm": {"name": "diffusion"}})).sums == "numpy"


def test_a_small_run_does_not_load_numba():
    code = (
        "import sys, dmtl; from tests.support.node_batches import linear_tasks; "
        "dmtl.simulate('complete', linear_tasks(5), 'diffusion', screen='cs-plus', rounds=2); "
        "sys.exit('numba' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=TIMEOUT)
