"""The component ``--features auto``. A run fits its dictionary to the marginals on which the ranks agree."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np

from dmtl.core.types import Mat
from dmtl.data._dictionary import GRID, Dictionary, agree_on_marginals
from dmtl.data.pool import FeatureMap

__all__ = ["AutoFeatures", "coarsen_report", "is_dictionary", "make_dictionary", "make_empty_report"]


@dataclass(frozen=True, slots=True)
class AutoFeatures(FeatureMap):
    """Lines, smooth curves of each column and products of columns, for nonlinear tasks. It has no settings.

    Before round 0 the ranks agree on the distribution of each standardised column, so that the curves are finest where
    most rows lie. Every feature is bounded, and constant far outside the training range. Use it with the method
    'auto', which learns how much each curve and product matters.
    """

    def drawn(self, columns: int, seed: int) -> Callable[[Mat], Mat]:
        """Return the map for standard normal columns and one score. A run uses the marginals of its data instead."""
        return Dictionary(agree_on_marginals([make_empty_report(columns)]), seed)


def is_dictionary(spec: Mapping[str, Any] | None) -> bool:
    """Return whether the features of a plan or a model are those of ``auto``, which is stored by its own name."""
    return spec is not None and spec.get("name") == "dictionary"


def make_empty_report(columns: int) -> Mat:
    """Return the report of a rank that says nothing about its marginals."""
    return np.full((len(GRID) + 1, columns), np.nan)


def coarsen_report(report: Mat, rows: int, min_count: int) -> Mat:
    """Return a report whose shares rise in steps of at least ``min_count`` rows, so that none locates a single row."""
    steps = max(rows // min_count, 1)
    return np.vstack((np.round(report[:-1] * steps) / steps, report[-1]))


def make_dictionary(marginals: Mat, seed: int, classes: int) -> Dictionary:
    """Return the dictionary of a run with so many classes, 0 for numbers and counts. Its models share one object."""
    return _make_cached(np.asarray(marginals, np.float64).tobytes(), seed, max(classes - 1, 1))


@lru_cache(maxsize=8)
def _make_cached(marginals: bytes, seed: int, scores: int) -> Dictionary:
    return Dictionary(np.frombuffer(marginals).reshape(len(GRID) + 1, -1), seed, scores)
