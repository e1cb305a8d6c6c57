"""Screens that compare whole vectors serve a batch in one call, with the bits of single nodes."""

from types import SimpleNamespace

import numpy as np
import pytest

from dmtl.core._batched.values import Batched, from_batch
from dmtl.core.random import make_rng
from dmtl.screens import ARC, FABA, IOS, NNM, Bucketing, GeometricMedian, Median, MultiKrum
from dmtl.screens.piped import Piped

NODES = 12
SCREENS = {
    "nnm": Piped((NNM(2),), Median()),
    "arc": Piped((ARC(2),), Median()),
    "bucketing": Piped((Bucketing(), ARC(1)), IOS(1)),
    "ios": IOS(2),
    "faba": FABA(2),
    "geometric-median": GeometricMedian(),
    "multi-krum": MultiKrum(2),
}


def make_view(rank):
    return SimpleNamespace(rng=lambda purpose: make_rng(0, purpose, rank))


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("d", [1, 31, 301, 1501])
@pytest.mark.parametrize("name", SCREENS)
def test_a_batch_stays_whole_although_its_nodes_have_different_ties(name, d, dtype):
    rng = np.random.default_rng(0)
    rows = rng.normal(size=(NODES, 7, d)).astype(dtype)
    weights = rng.dirichlet(np.full(7, 9), NODES).astype(dtype)
    if d < 1000:  # Long copies are measured again, in groups of nodes.
        rows[::4, 1] = rows[::4, 0]
        rows[::3, 4:] = 9
    screen = SCREENS[name]
    outputs = screen(Batched(rows), Batched(weights), (), None, make_view(Batched(np.arange(NODES), weak=True)))
    for rank, output in enumerate(from_batch(outputs, NODES)):
        expected = screen(rows[rank].copy(), weights[rank].copy(), (), None, make_view(rank))
        for field in ("value", "trust", "status"):
            assert getattr(output, field).tobytes() == getattr(expected, field).tobytes()


@pytest.mark.parametrize("d", [1, 31, 301, 1501])
def test_vectors_with_the_same_nearest_neighbours_get_the_same_bits(d):
    rows = np.random.default_rng(1).normal(size=(11, d))
    rows[1:3] += 100
    assert len(np.unique(NNM(2)(rows, None, None, None)[3:], axis=0)) == 1
