"""The geometry of step clipping does not depend on how many neighbours are measured together."""

import numpy as np
import pytest

from dmtl.screens import _geometry
from dmtl.screens.common.distances import TILE


@pytest.mark.parametrize("neighbours", [0, 4, 9])
def test_groups_of_neighbours_give_the_bits_of_one_group(neighbours, monkeypatch):
    last_result, first_vector, *rows = np.random.default_rng(0).normal(size=(3 + neighbours, TILE + 100))
    arguments = np.array(rows), last_result, first_vector, TILE + 50
    squares, products = _geometry.measure_geometry(*arguments)
    points = np.array([*rows[1:], last_result, first_vector, 0 * first_vector]) - rows[0]
    np.testing.assert_allclose(products[0], points @ points[-3:].T)
    np.testing.assert_allclose(squares[0], (points**2).sum(axis=1))
    monkeypatch.setattr(_geometry, "_GROUP_BYTES", 2**40)
    whole = _geometry.measure_geometry(*arguments)
    assert (whole.squares.tobytes(), whole.products.tobytes()) == (squares.tobytes(), products.tobytes())
