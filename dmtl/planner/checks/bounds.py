"""Properties of a run that its guarantee depends on: the attacked ranks, the initial models, and personalisation."""

from __future__ import annotations

from collections.abc import Collection

from dmtl.algorithms.coupled.laplacian import has_auto_strength
from dmtl.core.types import Method, Screen
from dmtl.network.topology import Topology
from dmtl.settings.config import Config


def is_sure_to_personalise(config: Config) -> bool:
    """Return whether a run has ``--personalise``, and no time limit that could end it before that final step.

    That step bounds an attack by itself, so the run then needs no other bound.
    """
    return bool(config.personalise) and not config.seconds


def has_local_start(config: Config, method: Method, screen: Screen) -> bool:
    """Return whether every rank starts at the model that it learns from its own rows alone.

    This model has seen all of the rank's rows, so it would invalidate the cross-validation of ``--tune``.
    """
    is_wanted = screen._starts_alone or has_auto_strength(method)
    return bool(config.personalise) and is_wanted and not (config.tune or config.start_from)


def count_byzantine_neighbours(topology: Topology, byzantine: Collection[int]) -> dict[int, int]:
    """Return the number of Byzantine in-neighbours of each honest rank that has at least one."""
    honest_ranks = (rank for rank in range(topology.size) if byzantine and rank not in byzantine)
    counts = {rank: sum(source in byzantine for source in topology.sources(rank)) for rank in honest_ranks}
    return {rank: count for rank, count in counts.items() if count}
