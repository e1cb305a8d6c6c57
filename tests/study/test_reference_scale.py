"""A study's learning alone does not take over the scale of the cell beside it."""

import pytest

from dmtl.study._references import make_baseline_config

CELL = {"data": "produc", "tasks": "0-3", "algorithm": "laplacian:strength=1"}


@pytest.mark.parametrize("scale", ["own", "none"])
def test_all_scales_have_one_reference(scale):
    assert make_baseline_config(CELL | {"standardise": scale}) == make_baseline_config(CELL)
