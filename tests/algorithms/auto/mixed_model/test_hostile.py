"""No summary that a minority can seal makes the fit fail, or leaves an honest rank much worse off than alone."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms.auto.mixed_model.conclusions import Conclusions
from dmtl.algorithms.auto.mixed_model.records import Record, encode_summaries
from dmtl.core._summary import Summary
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.summary import Design
from tests.support.mixed import build, draw_rows, measure_error, measure_error_alone

FAMILIES = {"least-squares": "gaussian", "logistic": "bernoulli", "poisson": "poisson"}


def draw_extreme_summary(rng, parameters):
    """Return the summary of a few rows whose columns, targets and count have sizes over many orders of magnitude."""
    widest = rng.choice([2, 8, 28])
    x = rng.normal(size=(rng.integers(1, 8), parameters)) * 10 ** rng.uniform(
        -widest, widest, rng.choice([1, parameters])
    )
    x *= rng.random(parameters) < 0.85
    y = rng.normal(size=len(x)) * 10 ** rng.uniform(-widest, widest) * (rng.random() < 0.9)
    return Summary(x.T @ x, x.T @ y, float(y @ y), int(rng.choice([len(x), 50, 1e11])))


@pytest.mark.parametrize("loss", FAMILIES)
@pytest.mark.parametrize(("honest", "hostile"), [(9, 3), (2, 1), (1, 4)])
def test_extreme_summaries(loss, honest, hostile):
    tasks = build(draw_rows(honest, features=3, loss=loss), loss)
    design = Design(FAMILIES[loss], 4, 1, True)
    own_tasks = make_own_tasks(tasks, design)
    for seed in range(8):
        rng = np.random.default_rng(seed)
        summaries = [own.first_summary for own in own_tasks] + [draw_extreme_summary(rng, 4) for _ in range(hostile)]
        records = [
            Record(rank, 0, b"", np.zeros(0), (encode_summaries([summary]),), design)
            for rank, summary in enumerate(summaries)
        ]
        with np.errstate(all="ignore"):  # as in a run
            conclusions = Conclusions(records, range(len(records)), design)
            if conclusions.fit is None:
                assert hostile > honest
                continue
            posteriors = fit_own_tasks(own_tasks, [conclusions.compute_prior(rank) for rank in range(honest)], 1.0)
            report = conclusions.report(0, posteriors[0])
        assert all(np.isfinite(part).all() for part in report if part is not None), seed
        models = [posterior.model for posterior in posteriors]
        assert measure_error(tasks, models) < 1.3 * measure_error_alone(tasks), seed
