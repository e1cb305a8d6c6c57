"""The screen of summaries with many tasks."""

from __future__ import annotations

import tracemalloc

import numpy as np
import pytest

from dmtl.stats.mixed import screen
from dmtl.stats.mixed.marginal import MANY_TASKS, whiten_rows
from dmtl.stats.mixed.summary import Tasks

COUNT = 10 * screen.PANEL_TASKS
SEATS = {
    "first ranks": np.arange(COUNT) < COUNT // 5,
    "whole panels": np.arange(COUNT) % 10 < 2,
    "at random": np.random.default_rng(0).random(COUNT) < 0.2,
}


@pytest.mark.parametrize("seats", SEATS)
@pytest.mark.parametrize("directions", [1, 10, 40])
def test_colluders_cannot_hide_by_their_ranks_or_by_a_direction_for_each_panel(seats, directions):
    rng = np.random.default_rng(1)
    colludes = SEATS[seats]
    pulls = rng.normal(size=(COUNT, 50))
    aims = rng.normal(size=(directions, 50))
    pulls[colludes] = aims[np.arange(colludes.sum()) % directions]
    weights = screen.weigh_collusion(pulls, 50.0)
    # The oracle compares all pairs in a network of one panel, with the same shares of colluders.
    chosen = np.concatenate((np.flatnonzero(colludes)[:51], np.flatnonzero(~colludes)[:205]))
    assert weights[colludes].mean() < screen.weigh_collusion(pulls[chosen], 50.0)[:51].mean() + 0.1
    assert directions > 1 or weights[colludes].max() < 0.02
    assert np.median(weights[~colludes]) == 1


def test_the_search_for_colluders_needs_no_matrix_of_all_pairs():
    pulls = np.random.default_rng(0).normal(size=(5000, 10))
    tracemalloc.start()
    screen.weigh_collusion(pulls, 10.0)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 10 * pulls.nbytes


def test_many_tasks_are_whitened_as_few_are():
    rng = np.random.default_rng(0)
    ones = np.ones(MANY_TASKS)
    tasks = Tasks(rng.normal(size=(MANY_TASKS, 3, 4)), rng.normal(size=(MANY_TASKS, 3)), ones, ones, ones)
    covariances = tasks.x @ tasks.x.mT
    many = whiten_rows(tasks, ones, covariances)
    few = whiten_rows(tasks.select(np.arange(MANY_TASKS) < 5), ones[:5], covariances[:5])
    assert np.allclose(many.x[:5], few.x)
    assert np.allclose(many.y[:5], few.y)
