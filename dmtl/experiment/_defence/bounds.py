"""Methods that bound the force of a neighbour: their defaults under attack, and which ranks are attacked."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import ceil
from typing import TypeVar

from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Task
from dmtl.core.types import Method, Needs, Screen
from dmtl.experiment.config import Config
from dmtl.experiment.specs import make
from dmtl.experiment.termination import certifies
from dmtl.network.topology import Topology

__all__ = ["defended", "ends_personalised", "exposed", "limit_steps", "starts_alone"]

M = TypeVar("M", bound=Method)


def defended(method: M, screen: Screen, topology: Topology, byzantine: Collection[int], config: Config) -> M:
    """Return the method with the defaults that suit this screen and these Byzantine ranks."""
    if not (limit := method._force_limit):
        return method
    most_attackers = max(exposed(topology, byzantine).values(), default=0)
    defended_method = method._for_attackers(not screen.linear, most_attackers)
    has_limit = getattr(defended_method, limit.setting) is not None
    if certifies(config.stop) and Needs.DUAL in defended_method.needs and has_limit:
        raise CompatibilityError(
            f"--stop {config.stop} certifies {config.algorithm['name']!r} with unbounded duals, and a cap or a screen "
            f"bounds them. Use --stop settled=0.1%, or leave out cap and screen."
        )
    return defended_method


def limit_steps(method: M, screen: Screen, config: Config, longest: int, tasks: Sequence[Task]) -> M:
    """Return the method with a limit on the number of steps that its messages carry, if the run has a screen.

    ``longest`` is the largest number of rows of a rank, and ``tasks`` are those that the user has passed in, if any.
    """

    def count_batches() -> int:
        if tasks:
            return max(task.batches for task in tasks)
        batch = make("task", config.task).batch if config.task else 0
        return ceil(longest / batch) if batch else 1

    return method if screen.linear else method._limit_steps(count_batches)


def ends_personalised(config: Config) -> bool:
    """Return whether a run is sure to reach the last step of --personalise, which makes other bounds unnecessary."""
    return bool(config.personalise) and not config.seconds


def starts_alone(config: Config, screen: Screen) -> bool:
    """Return whether every rank starts at its model of learning alone.

    That model has seen all rows, so it would spoil the folds of ``--tune``.
    """
    return bool(config.personalise) and screen._starts_alone and not (config.tune or config.start_from)


def exposed(topology: Topology, byzantine: Collection[int]) -> dict[int, int]:
    """Count the Byzantine neighbours of each honest rank that has some."""
    honest = (rank for rank in range(topology.size) if byzantine and rank not in byzantine)
    counts = {rank: sum(source in byzantine for source in topology.sources(rank)) for rank in honest}
    return {rank: count for rank, count in counts.items() if count}
