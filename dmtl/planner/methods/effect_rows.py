"""Tell the user how many rows and sites stand behind the effects from which the minimum count has removed rows.

A row stands behind the effect of a feature if it differs in it from the most common value of its site. An effect
is named if the private rows of some site have most of the variation of its feature there. That site reports -1 - n for
its n rows. Its variance and its summary, or its lack of a mean, have told the sign already.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.core.arrays import Mat, Vec
from dmtl.data.sparse import to_dense
from dmtl.disclosure.exposure import mark_deviations
from dmtl.disclosure.private_rows import SummedRows
from dmtl.inputs.text import join_first_items
from dmtl.planner.checked_run import Plan, gather_facts, get_datasets
from dmtl.planner.methods.summed_rows import align_to_rows

_MAX_ROWS = 2**40
_MAX_LISTED_FEATURES = 8


def describe_removed_rows(plan: Plan, find_summed_rows: Callable[[int], SummedRows | None]) -> str:
    """Return a note on what the summaries lack, or an empty string. The call is collective."""
    sentences = [_describe_features(plan, find_summed_rows), *_describe_totals(plan, find_summed_rows)]
    first, *others = [*filter(None, sentences)] or [""]
    return " ".join([first, *(sentence[0].upper() + sentence[1:] for sentence in others)])


def _describe_totals(plan: Plan, find_summed_rows: Callable[[int], SummedRows | None]) -> list[str]:
    """Return sentences on the number of private rows, and on the sites that hide an extreme target."""

    def count_rows(rank: int) -> tuple[int, int, int, bool]:
        if (site := find_summed_rows(rank)) is None:
            return 0, 0, 0, False
        weights = plan.dataset(rank).weights
        row_count = np.count_nonzero(weights.train) if weights else len(site.is_shared)
        averaged_count = int(site.is_averaged.sum())
        return int(site.is_shared.sum()) + averaged_count, int(row_count), averaged_count, site.covered_rows is not None

    reports = gather_facts(plan, "rows behind all effects", count_rows, tuple[int, int, int, bool])
    reports = [report for report in reports if 0 <= report[2] < report[0] <= report[1] < _MAX_ROWS]
    sentences = []
    if site_count := sum(shared < total for shared, total, *_ in reports):
        sentences.append(
            f"the summaries cover {sum(report[0] for report in reports):,} of their sites' "
            f"{sum(report[1] for report in reports):,} rows, since rows with a rare or extreme value are kept out at "
            f"{site_count:,} of {len(reports):,} sites. The effects may not hold for such values."
        )
    if site_count := sum(report[2] > 0 for report in reports):
        sentences.append(
            f"{sum(report[2] for report in reports):,} rows count only through their site's mean of them, to hide "
            f"extreme values at {site_count:,} of {len(reports):,} sites. That widens the intervals."
        )
    if site_count := sum(is_covered for *_, is_covered in reports):
        sentences.append(
            f"a row with an extreme target is blurred at {site_count:,} of {len(reports):,} sites, which widens the "
            "intervals, and for numbers overstates the residual SD."
        )
    return sentences


def _describe_features(plan: Plan, find_summed_rows: Callable[[int], SummedRows | None]) -> str:
    """Return a note on the features of which some site keeps most of the variation private, or an empty string."""
    datasets = get_datasets(plan)
    names = plan.pool.features or [f"x{feature}" for feature in range(plan.pool.x.shape[1])]

    def count_rows(rank: int) -> list[int]:
        site = find_summed_rows(rank)
        if not datasets.can_disclose(rank):
            return []
        x = to_dense(datasets.get_unscaled_data(rank).x, "a summary")
        counts = np.zeros(len(names), np.int64)
        is_removed = np.zeros(len(names), np.bool_)
        if site and not site.has_rare_target:
            is_used = site.is_shared if site.is_incomplete is None else site.is_shared & ~site.is_incomplete
            used_x = align_to_rows(plan, rank, x, len(is_used))[is_used]
            counts = mark_deviations(used_x, used_x).sum(axis=0)
            if not site.has_private_mean:
                shared_x = align_to_rows(plan, rank, x, len(is_used))[site.is_shared]
                is_removed = (counts > 0) & (2 * _sum_squares(shared_x) < _sum_squares(x))
        is_removed |= (counts == 0) & mark_deviations(x, x).any(axis=0)
        reported: list[int] = np.where(is_removed, -1 - counts, counts).tolist()
        return reported

    reports = gather_facts(plan, "rows behind each effect", count_rows, list[int])
    valid_reports = [report for report in reports if len(report) == len(names) and max(map(abs, report)) < _MAX_ROWS]
    counts = np.array(valid_reports, np.int64).reshape(-1, len(names))
    is_named = (counts < 0).any(axis=0)
    counts = np.where(counts < 0, -1 - counts, counts)
    row_counts, site_counts = counts.sum(axis=0), (counts > 0).sum(axis=0)
    features = sorted(np.flatnonzero(is_named), key=lambda feature: row_counts[feature])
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


def _sum_squares(x: Mat) -> Vec:
    """Return the sum of squares of each column of ``x`` (m, p) around its mean, without the gaps."""
    means = np.nansum(x, axis=0, dtype=np.float64) / np.maximum((~np.isnan(x)).sum(axis=0), 1)
    squares: Vec = np.nansum(np.square(x - means), axis=0)
    return squares
