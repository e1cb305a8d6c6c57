"""Helpers that the backends of MPI and of ``dmtl.spawn`` apply to a loop's settings before its first exchange."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.peer.pieces import Loop
from dmtl.planner.plan import Plan
from dmtl.planner.screening.budget import fill_budgets
from dmtl.planner.stages.network import build_network
from dmtl.settings.config import parse_config
from dmtl.settings.specs import make_screen


def find_neighbours(settings: Mapping[str, Any], size: int, rank: int) -> tuple[tuple[int, ...], bool]:
    """Return the ranks whose models arrive at ``rank``, and whether the links are plain.

    Plain links go both ways, are active in every round, and have no coarse compressor. Raises ConfigError for invalid
    settings.
    """
    network = build_network(parse_config(settings), size)
    return network.topology.sources(rank), network.plain_links


def bound_diameter(plan: Plan) -> int:
    """Return an upper bound on the diameter of the graph, ignoring the direction of edges."""
    return plan.topology.size - 1 if plan.topology.directed else plan.info.diameter


def check_screen_requirements(settings: Mapping[str, Any], loop: Loop) -> None:
    """Raise ConfigError if the screen needs held-out losses or a multi-task method that the loop has not provided.

    Nothing is checked for the screen 'auto', or with ``force``.
    """
    config = parse_config(settings)
    if config.screen[-1] == {"name": "auto"} or config.force:
        return
    screen = make_screen(fill_budgets(config.screen))
    name = config.screen[-1]["name"]
    if screen.needs_held_out and not loop.tensors.rows:
        raise ConfigError(
            "the screen judges neighbours on held-out rows. Give average or optimizer judge=, a function that returns "
            "the model's loss on each of them, or use another screen."
        )
    if screen.anchored and not config.algorithm.get("coupling"):
        raise ConfigError(f"{name!r} keeps each rank near its own model. Use it with a method such as 'laplacian'.")


def make_absence_error(rank: int) -> ConfigError:
    """Return the error for a rank that never exchanges while other ranks do."""
    return ConfigError(f"rank {rank} never averages, and others do. Average on all ranks.")


def make_folder_name(time: datetime) -> str:
    """Return the default run folder for a run that begins at this time. Runs may begin in the same second."""
    return f"runs/{Path(sys.argv[0]).stem or 'loop'}-{time:%Y%m%d-%H%M%S-%f}"
