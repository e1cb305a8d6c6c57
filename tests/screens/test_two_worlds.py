"""The limits of screens in two weakly connected groups: a few cells of tests/tools/two_worlds.py."""

import importlib.util
from pathlib import Path

import numpy as np
import pytest

spec = importlib.util.spec_from_file_location("two_worlds", Path(__file__).parents[2] / "tests/tools/two_worlds.py")
two_worlds = importlib.util.module_from_spec(spec)
spec.loader.exec_module(two_worlds)


def test_the_graph_is_that_of_the_table():
    links = np.zeros((26, 26))
    for rank, near in enumerate(two_worlds.neighbours()):
        assert sum(other // 13 == rank // 13 for other in near) == 12
        links[rank, list(near)] = 1
    np.testing.assert_array_equal(links, links.T)
    values = np.linalg.eigvalsh(np.diag(links.sum(axis=1)) - links)
    assert values[[1, -1]] == pytest.approx([16, 24.9], abs=0.01)
    np.testing.assert_allclose(np.abs(two_worlds.slowest()), 26**-0.5)


def test_the_line_search_finds_the_last_step_before_a_fall_in_the_right_direction():
    for edge in (0.05, 1.7, 300.0):
        best = two_worlds.worst(lambda step, edge=edge: step if step <= edge else 0.0, False)
        assert edge / 1.06 <= best <= edge
        best = two_worlds.worst(lambda step, edge=edge: -step if step >= -edge else min(step, edge / 2), True)
        assert -edge <= best <= -edge / 1.06


def test_beyond_its_limit_gts_diverges_and_cs_plus_only_stalls():
    torn, stalled = (two_worlds.average("spectral", two_worlds.ready(r, 6), 6, rounds=9) for r in ("gts", "cs-plus"))
    assert torn.left > 10
    assert 0.5 < stalled.left < 1
    assert stalled.moved < 0.01


def test_messages_that_all_pull_in_one_direction_move_the_mean():
    drift, alie = (two_worlds.average(kind, two_worlds.ready("cs-plus", 3), 3, rounds=6) for kind in ("drift", "alie"))
    assert drift.moved > 20 * alie.moved
