"""Which ranks are attacked, and whether a run starts at the local models and ends with the last step."""

from __future__ import annotations

from collections.abc import Collection

from dmtl.core.types import Screen
from dmtl.experiment.config import Config
from dmtl.network.topology import Topology

__all__ = ["ends_personalised", "exposed", "has_learnt_strength", "starts_alone"]


def ends_personalised(config: Config) -> bool:
    """Return whether a run is sure to reach the last step of --personalise, which makes other bounds unnecessary."""
    return bool(config.personalise) and not config.seconds


def starts_alone(config: Config, screen: Screen) -> bool:
    """Return whether every rank starts at its model of learning alone.

    That model has seen all rows, so it would spoil the folds of ``--tune``.
    """
    is_wanted = screen._starts_alone or has_learnt_strength(config)
    return bool(config.personalise) and is_wanted and not (config.tune or config.start_from)


def has_learnt_strength(config: Config) -> bool:
    """Return whether the planned method is 'laplacian' with strength=auto."""
    return config.algorithm["name"] == "laplacian" and config.algorithm.get("strength") == "auto"


def exposed(topology: Topology, byzantine: Collection[int]) -> dict[int, int]:
    """Count the Byzantine neighbours of each honest rank that has some."""
    honest = (rank for rank in range(topology.size) if byzantine and rank not in byzantine)
    counts = {rank: sum(source in byzantine for source in topology.sources(rank)) for rank in honest}
    return {rank: count for rank, count in counts.items() if count}
