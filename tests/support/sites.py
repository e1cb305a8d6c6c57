"""A small table of sites whose true model is known."""

from __future__ import annotations

import numpy as np
import pytest

__all__ = ["draw_sites"]


def draw_sites(sites=8, rows=20, seed=0, prefix="s", level_sd=3.0):
    """Return a frame with ``dose = 10 + age / 2 + 4 [ward is b] + level of the site + noise of deviation 1``."""
    pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
    rng = np.random.default_rng(seed)
    site = np.arange(sites).repeat(rows)
    age = rng.normal(60, 10, len(site)).round(1)
    ward = rng.choice(["a", "b"], len(site))
    dose = 10 + age / 2 + 4 * (ward == "b") + rng.normal(0, level_sd, sites)[site] + rng.normal(size=len(site))
    names = [f"{prefix}{number}" for number in site]
    return pandas.DataFrame({"site": names, "age": age, "ward": ward, "dose": dose.round(3)})
