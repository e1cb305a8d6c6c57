"""The dispersion that tasks share: the summary of grouped rows, and what a fifth of the tasks can do to it."""

import numpy as np
import pytest

from dmtl.core._observations import Observations
from dmtl.data.pool import Dataset
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.groups import GroupedRows, unpack_sums
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.summary import Design, factorise_all
from dmtl.tasks import LeastSquares, NegativeBinomial


def test_the_summary_of_grouped_rows_is_that_of_generalised_least_squares():
    rng = np.random.default_rng(0)
    groups = np.array([7, 7, 3, 9, 3, 3, 9, 1])
    columns = rng.normal(size=(8, 3))
    weights = rng.uniform(0.5, 2, 8)
    rows = GroupedRows.from_rows(
        Observations("gaussian", columns[:, :2], columns[:, 2], weights, np.zeros(8), groups=groups)
    )

    def dense(ratio):
        return columns.T @ np.linalg.solve(np.diag(1 / weights) + ratio * (groups[:, None] == groups), columns)

    summary = rows.summarise(1.5)
    np.testing.assert_allclose(np.column_stack((summary.curvature, summary.linear)), dense(1.5)[:2])
    assert summary.squares == pytest.approx(dense(1.5)[2, 2])
    derivative = unpack_sums(summary.dispersion_sums, 2)[1]
    np.testing.assert_allclose(derivative, (dense(1.5 - 1e-5) - dense(1.5 + 1e-5)) / 2e-5, rtol=1e-6)


def draw_tasks(family):
    """Return twenty tasks whose dispersion is 1."""
    rng = np.random.default_rng(1)
    groups = np.arange(60) // 3
    tasks = []
    for _ in range(20):
        x = rng.normal(size=(60, 1))
        scores = 2 + 0.3 * x[:, 0] + rng.normal(0, 0.4)
        if family == "gaussian":
            y = scores + rng.normal(size=20)[groups] + rng.normal(size=60)
            tasks.append(LeastSquares().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], groups=groups)))
        else:
            y = rng.poisson(np.exp(scores) * rng.gamma(1.0, size=60)).astype(float)
            tasks.append(NegativeBinomial().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0])))
    return tasks


@pytest.mark.parametrize("family", ["gaussian", "poisson"])
def test_whatever_a_fifth_of_the_tasks_say_the_dispersion_stays_within_a_small_factor(family):
    design = Design(family, 2, 1, True, (), dispersion="estimated")
    own_tasks = make_own_tasks(draw_tasks(family), design)
    fit = Fit(factorise_all([task.first_summary for task in own_tasks], design), design)
    priors = [fit.compute_prior(task) for task in range(20)]
    parts = zip(own_tasks, priors, fit_own_tasks(own_tasks, priors, 1.0), strict=True)
    summaries = [task.summarise(prior, own.model) for task, prior, own in parts]
    assert Fit(factorise_all(summaries, design), design).dispersion == pytest.approx(1, rel=0.15)
    rng = np.random.default_rng(2)
    for _ in range(40):
        size = design.dispersion_numbers
        factors = 10 ** rng.uniform(-1, 1, size) ** rng.choice([1, 3]) * rng.choice([1, 1, 1, -1, 0], size)
        factors *= 10 ** (rng.choice([0, 1, 50]) * rng.uniform(-1, 1, size))
        lies = [summary._replace(dispersion_sums=summary.dispersion_sums * factors) for summary in summaries[:4]]
        with np.errstate(all="ignore"):  # as in a run
            fit = Fit([*filter(None, factorise_all([*lies, *summaries[4:]], design))], design)
            assert 0.4 < fit.dispersion < 2.5, factors
