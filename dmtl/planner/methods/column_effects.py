"""Tell all ranks what the discount of groups has done to each column, which their summaries do not show."""

from __future__ import annotations

import numpy as np

from dmtl.planner.checked_run import Plan, gather_facts, get_datasets
from dmtl.stats.mixed.summary import Design
from dmtl.tasks.grouped_rows import find_discount

_MAX_RATIO = 1e4
"""A ratio lies between this and its inverse, unless groups have more rows than that."""
_MAX_STRETCH = 1e12
"""The product of the largest group and of the largest ratio of variances that a task can estimate, roughly."""


def add_design_effects(plan: Plan, design: Design, has_effects: bool) -> Design:
    """Return the design with each task's ``Discount.stretches``, and the medians of their ratios. It is collective.

    The ratios are sent only if the fit ``has_effects``.
    """
    datasets = get_datasets(plan)
    feature_count = design.features - design.has_intercept

    def report(rank: int) -> list[float]:
        discount = find_discount(plan.dataset(rank), has_counts=design.family == "poisson")
        values = np.append(discount.ratios, discount.stretches) if discount else np.ones(2 * feature_count + 1)
        if not has_effects:
            values[: feature_count + 1] = np.nan
        if design.hides_rows:
            is_withheld = datasets.find_withheld_columns(rank)[:-1]
            if plan.config.features:  # A mapped feature may come from any column.
                is_withheld = np.full(feature_count, is_withheld.any())
            values[np.r_[is_withheld, False, is_withheld]] = np.nan
        return [float(f"{value:.2g}") for value in values]  # Processors that round differently still agree.

    table = np.full((plan.topology.size, 2 * feature_count + 1), np.nan)
    for rank, values in enumerate(gather_facts(plan, "design effects", report, list[float])):
        if len(values) == table.shape[1]:
            table[rank] = values
    ratios, stretches = np.split(table, [feature_count + 1], axis=1)
    known_ratios = (column[~np.isnan(column)].clip(1 / _MAX_RATIO, _MAX_RATIO) for column in ratios.T)
    medians = tuple(float(np.median(column)) if len(column) else 1.0 for column in known_ratios)
    stretches = np.nan_to_num(stretches, nan=1.0).clip(1 / _MAX_RATIO, _MAX_STRETCH)
    rank_stretches = tuple(map(tuple, stretches.tolist())) if (stretches != 1).any() else ()
    return design._replace(variance_ratios=medians, stretches=rank_stretches)
