"""Agree on how the design effect of each column compares with the mean one, by which groups of rows are discounted."""

from __future__ import annotations

import numpy as np

from dmtl.planner.checked_run import Plan, gather_facts, get_datasets
from dmtl.stats.mixed.summary import Design
from dmtl.tasks.grouped_rows import find_discount

_MAX_RATIO = 1e4
"""A ratio lies between this and its inverse, unless groups have more rows than that."""


def gather_variance_ratios(plan: Plan, design: Design) -> tuple[float, ...]:
    """Return for each feature the median of the tasks' ``Discount.ratios``, or 1 if none has one. It is collective."""
    datasets = get_datasets(plan)
    feature_count = design.features - design.has_intercept

    def report(rank: int) -> list[float]:
        discount = find_discount(plan.dataset(rank), has_counts=design.family == "poisson")
        ratios = np.ones(feature_count) if discount is None else discount.ratios
        if design.hides_rows:
            ratios = np.where(datasets.find_withheld_columns(rank)[:-1], np.nan, ratios)
        return [float(f"{ratio:.2g}") for ratio in ratios]  # Processors that round differently still agree.

    reports = gather_facts(plan, "design effects", report, list[float])
    table = np.array([ratios for ratios in reports if len(ratios) == feature_count]).reshape(-1, feature_count)
    known_ratios = (column[~np.isnan(column)].clip(1 / _MAX_RATIO, _MAX_RATIO) for column in table.T)
    return tuple(float(np.median(ratios)) if len(ratios) else 1.0 for ratios in known_ratios)
