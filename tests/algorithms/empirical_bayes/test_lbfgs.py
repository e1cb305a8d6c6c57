"""Wide classifiers learn alone by SciPy's L-BFGS-B, without importing any of its subpackages."""

import subprocess
import sys

import numpy as np
import pytest
import scipy
from scipy.optimize import minimize, rosen, rosen_der

from dmtl._linear import lbfgs

WIDE_CLASSIFIER = """
import sys
import dmtl
from dmtl.algorithms._alone import fit_alone

plan = dmtl.plan(dmtl.load({"data": "rows.npz", "partition": "iid", "ranks": 2, "rounds": 1}))
fit_alone([plan.node(0).task])
print(*sys.modules)
"""


@pytest.mark.parametrize(("ftol", "max_steps"), [(1e-7, 500), (1e-3, 500), (0.0, 500), (1e-7, 15)])
def test_the_routine_alone_has_the_bits_of_scipys_function(ftol, max_steps, monkeypatch):
    def objective(x):
        return rosen(x), rosen_der(x)

    expected = minimize(
        objective, np.zeros(30), jac=True, method="L-BFGS-B", options={"ftol": ftol, "maxiter": max_steps}
    )
    assert lbfgs.minimise_from_zero(objective, 30, ftol, max_steps).tobytes() == expected.x.tobytes()
    if scipy.__version__.startswith(lbfgs._KNOWN_VERSIONS):
        monkeypatch.delitem(sys.modules, "scipy.optimize")
        assert lbfgs.minimise_from_zero(objective, 30, ftol, max_steps).tobytes() == expected.x.tobytes()


@pytest.mark.skipif(not scipy.__version__.startswith(lbfgs._KNOWN_VERSIONS), reason="this SciPy is imported in full")
def test_a_wide_classifier_learns_alone_without_them(tmp_path):
    np.savez(tmp_path / "rows.npz", x=np.random.default_rng(0).normal(size=(60, 210)), y=np.arange(60) % 3)
    command = [sys.executable, "-c", WIDE_CLASSIFIER]
    modules = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout.split()
    assert "dmtl._linear.lbfgs" in modules
    assert not {"scipy.optimize", "scipy.special", "scipy.linalg", "scipy.sparse"}.intersection(modules)
