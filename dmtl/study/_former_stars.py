"""Significance stars for a study that an early release began, so that it keeps the table that this release showed.

A star marks the cell that is significantly the best of its column. Before version 5 of the file format, the test paired
single ranks and not seeds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from dmtl.study._results import COST_METRICS, Result
from dmtl.study.statistics import Row, Table, get_metric_sign, is_significant_after_holm

__all__ = ["restore_former_stars"]


def restore_former_stars(table: Table, results: Sequence[Result]) -> Table:
    """Return the table with stars by Wilcoxon's test over all ranks, in place of those by t-tests over seeds.

    The table is returned unchanged if it has a filter, differences, worst cases or several settings in its rows,
    because the earlier releases had no such tables.
    """
    from scipy.stats import wilcoxon

    layout = table.layout
    if layout.where or layout.against or layout.worst or layout.worst_rank or len(layout.rows) != 1:
        return table
    if layout.metric in COST_METRICS:  # Such a study has not stored the goals of its runs.
        return table
    sign = get_metric_sign(layout.metric)
    errors = defaultdict[tuple[Row, str], dict[tuple[object, ...], float]](dict)
    for result in results:
        position = (result.settings[layout.rows[0]],), result.settings.get(layout.columns, "")
        run = (result.seed, *(result.settings[name] for name in table.others))
        for rank, metrics in result.ranks.items():
            if layout.metric in metrics:
                errors[position][*run, rank] = sign * float(np.array(metrics[layout.metric], float))
    cells = {position: cell._replace(best=False) for position, cell in table.cells.items()}
    for column in table.columns:
        positions = [position for position in errors if position[1] == column and np.isfinite(cells[position].mean)]
        if len(positions) < 2:
            continue
        best_position, *rival_positions = sorted(positions, key=lambda position: sign * cells[position].mean)
        p_values = []
        for rival in rival_positions:
            differences = [
                error - errors[best_position][pair]
                for pair, error in errors[rival].items()
                if pair in errors[best_position]
            ]
            p_values.append(wilcoxon(differences, alternative="greater").pvalue if any(differences) else 1.0)
        cells[best_position] = cells[best_position]._replace(best=is_significant_after_holm(p_values))
    return table._replace(cells=cells, has_former_stars=True)
