"""Facts that decide a run's guarantee: the attacked ranks, a start at the local models, and final personalisation."""

from __future__ import annotations

from collections.abc import Collection

from dmtl.core.types import Screen
from dmtl.experiment.config import Config
from dmtl.network.topology import Topology

__all__ = ["count_byzantine_neighbours", "has_learnt_strength", "has_local_start", "is_sure_to_personalise"]


def is_sure_to_personalise(config: Config) -> bool:
    """Return whether a run is sure to reach the final step of ``--personalise``, which makes other bounds needless."""
    return bool(config.personalise) and not config.seconds


def has_local_start(config: Config, screen: Screen) -> bool:
    """Return whether every rank starts at the model that it learns from its own rows alone.

    This model has seen all of the rank's rows, so it would invalidate the cross-validation of ``--tune``.
    """
    is_wanted = screen._starts_alone or has_learnt_strength(config)
    return bool(config.personalise) and is_wanted and not (config.tune or config.start_from)


def has_learnt_strength(config: Config) -> bool:
    """Return whether the planned method is 'laplacian' with strength=auto."""
    return config.algorithm["name"] == "laplacian" and config.algorithm.get("strength") == "auto"


def count_byzantine_neighbours(topology: Topology, byzantine: Collection[int]) -> dict[int, int]:
    """Return the number of Byzantine neighbours of each honest rank that has at least one."""
    honest_ranks = (rank for rank in range(topology.size) if byzantine and rank not in byzantine)
    counts = {rank: sum(source in byzantine for source in topology.sources(rank)) for rank in honest_ranks}
    return {rank: count for rank, count in counts.items() if count}
