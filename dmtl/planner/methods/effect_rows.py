"""Tell the user how many rows and sites stand behind the effects from which the minimum count has removed rows.

A row stands behind the effect of a feature if it differs in it from the most common value of its site.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.data.sparse import to_dense
from dmtl.disclosure.exposure import mark_deviations
from dmtl.disclosure.private_rows import SummedRows
from dmtl.inputs.text import join_first_items
from dmtl.planner.checked_run import Plan, gather_facts, get_datasets
from dmtl.planner.methods.summed_rows import align_to_rows

_ALL_REMOVED = -1
"""The count of a site that has such rows and shares none. Its mean or its lack of one has told that already."""
_MAX_ROWS = 2**40
_MAX_LISTED_FEATURES = 8


def describe_removed_rows(plan: Plan, find_summed_rows: Callable[[int], SummedRows | None]) -> str:
    """Return a note on the features of which some site shares no row, or an empty string. It is collective."""
    datasets = get_datasets(plan)
    names = plan.pool.features or [f"x{feature}" for feature in range(plan.pool.x.shape[1])]

    def count_rows(rank: int) -> list[int]:
        site = find_summed_rows(rank)
        if not datasets.can_disclose(rank):
            return []
        x = to_dense(datasets.get_unscaled_data(rank).x, "a summary")
        counts = np.zeros(len(names), np.int64)
        if site and not site.has_rare_target:
            is_used = site.is_shared if site.is_incomplete is None else site.is_shared & ~site.is_incomplete
            used_x = align_to_rows(plan, rank, x, len(is_used))[is_used]
            counts = mark_deviations(used_x, used_x).sum(axis=0)
        reported: list[int] = np.where((counts == 0) & mark_deviations(x, x).any(axis=0), _ALL_REMOVED, counts).tolist()
        return reported

    reports = gather_facts(plan, "rows behind each effect", count_rows, list[int])
    valid_reports = [report for report in reports if len(report) == len(names) and max(map(abs, report)) < _MAX_ROWS]
    counts = np.array(valid_reports, np.int64).reshape(-1, len(names))
    row_counts, site_counts = counts.clip(0).sum(axis=0), (counts > 0).sum(axis=0)
    features = sorted(np.flatnonzero((counts == _ALL_REMOVED).any(axis=0)), key=lambda feature: row_counts[feature])
    clauses = [
        f"{names[feature]!r} rests on {row_counts[feature]:,} rows at {site_counts[feature]:,} of "
        f"{len(reports):,} sites"
        for feature in features
    ]
    if not clauses:
        return ""
    return (
        "sites keep the rows that are easy to single out to themselves, so "
        f"{join_first_items(clauses, _MAX_LISTED_FEATURES)}. Rows count if they differ from their site's usual value."
    )
