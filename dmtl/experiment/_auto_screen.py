"""The choice that ``--screen auto`` makes.

A method with a screened form takes that form. One that then asks no screen gets none, and keeps all its rows. The
others get the first of a few candidates that suits the graph and the tasks. A run stores the choice and not ``auto``.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import numpy as np
from msgspec.structs import replace

from dmtl.algorithms.common.forces import BoundedForce
from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Algorithm, Method, Needs, Screen, Vec
from dmtl.experiment._rank_tasks import RankTasks
from dmtl.experiment._screen_checks import check_changing, check_screen, object_to_data, object_to_graph
from dmtl.experiment.bounds import exposed
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.specs import Spec, make_screen
from dmtl.experiment.stages.network import Network

__all__ = ["asks_screen", "can_all_judge", "choose_screen", "follows_method", "is_auto"]

_FIRST_FORMAT_BY_METHOD = 7
_JUDGING = "gate-cap-anchor"
_BUDGETED = ("cs-plus", "gts")


def is_auto(config: Config) -> bool:
    """Return whether the screen is still to be chosen."""
    return config.screen[-1] == {"name": "auto"}


def follows_method(config: Config) -> bool:
    """Return whether screen and held-out rows depend on the method, which in the settings of earlier formats do not."""
    return true_format(config) >= _FIRST_FORMAT_BY_METHOD


def asks_screen(method: Method, info: GraphInfo) -> bool:
    """Return whether a method would call a screen, if the run had one."""
    if isinstance(method, BoundedForce):
        method = method.defended(True, 0)
    if isinstance(method, GraphMethod) and not info.topology.directed:
        method = method.on_graph(info)
    return Needs.UNSCREENED not in method.needs


def choose_screen(
    config: Config, method: Method, network: Network, info: GraphInfo, tasks_differ: bool, can_judge: bool
) -> Spec:
    """Return the screen that ``auto`` stands for. ``can_judge``: ranks can validate messages on held-out rows."""
    attackers = max(exposed(network.topology, network.byzantine).values(), default=1)
    if method.self_contained:
        names = ["average"]
    elif not follows_method(config):
        names = [_JUDGING if tasks_differ and can_judge else "cs-plus"]
    elif method._preferred_screen == "average" or not asks_screen(method, info):
        names = ["average"]
    elif tasks_differ:
        # A method that only asks for trust would pay for the held-out rows, and have nothing of the anchor.
        preferred = method._preferred_screen or ("gts" if Needs.EDGEWISE in method.needs else _JUDGING)
        names = [name for name in (preferred, "gts", _JUDGING, "median") if can_judge or name != _JUDGING]
    else:
        names = ["cs-plus", "gts", "median"]
    candidates: list[Spec] = [{"name": name, "b": attackers} if name in _BUDGETED else {"name": name} for name in names]
    # If none suits, the checks of the run say what the first one lacks.
    return next((spec for spec in candidates if _suits_network(spec, config, method, network)), candidates[0])


def _suits_network(spec: Spec, config: Config, method: Method, network: Network) -> bool:
    config = replace(config, screen=[*config.screen[:-1], spec])
    try:
        screen = make_screen(config.screen)
    except CompatibilityError:  # A pre-screen does not go with it.
        return False
    if screen.anchored and network.compressor and network.compressor.gamma is not None:
        return False
    if network.changing and check_changing(screen, network.changing, network.byzantine, config):
        return False
    return not any(object_to_graph(method, screen, network.topology, network.byzantine, config))


def can_all_judge(algorithm: Algorithm[Any], screen: Screen, tasks: RankTasks, byzantine: Collection[int]) -> bool:
    """Return whether the screen can judge the method's messages on the rows of each honest rank. It is collective."""

    def object_on(rank: int) -> list[Vec]:
        task = tasks.get(rank)
        try:
            check_screen(algorithm, screen, task, rank, tasks.config)
        except CompatibilityError:
            return [np.ones(1)]
        return [np.array([any(object_to_data(algorithm, screen, task, rank, tasks.config))], np.float64)]

    answers = tasks.allgather("screen", object_on)
    return not any(objection[0] for rank, (objection,) in enumerate(answers) if rank not in byzantine)
