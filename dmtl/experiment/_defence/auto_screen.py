"""The candidates of ``--screen auto``, among which ``choice`` takes the first that has a guarantee.

A method with a screened form takes that form. One that then asks no screen gets none, and keeps all its rows. A run
stores the choice and not ``auto``.

A real network does not know its attackers, so the choice does not depend on those that a benchmark injects. It takes a
screen that needs no count, or one whose budget is a fifth of the neighbours.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from math import ceil
from typing import Any

import numpy as np

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Method, Needs, Screen, Vec
from dmtl.experiment._defence.bounds import exposed
from dmtl.experiment._defence.budget import find_screened_needs, with_budget
from dmtl.experiment._defence.screen_checks import check_changing, check_screen, describe_shortfalls, object_to_data
from dmtl.experiment._rank_tasks import RankTasks
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.specs import Spec, make_screen
from dmtl.experiment.stages.network import Network
from dmtl.formats.table import FIRST_FORMAT_WITH_BLIND_DEFENCE, FIRST_FORMAT_WITH_SCREEN_BY_METHOD

__all__ = [
    "Judging",
    "asks_screen",
    "assess_judging",
    "describe_graph",
    "follows_method",
    "has_fixed_length",
    "have_different_tasks",
    "is_auto",
    "is_blind",
    "list_candidates",
    "prefers_personalising",
]

_JUDGING = "gate-cap-anchor"
_BUDGETED = ("cs-plus", "gts", "trimmed-mean")
_EQUAL_PARTITIONS = ("iid", "quantity-skew")
_LOSSES_OF_NUMBERS = ("least-squares", "poisson", "negative-binomial")
_ASSUMED_SHARE = 0.2
"""The share of a rank's neighbours that a budget is set to withstand."""


class Judging(Enum):
    """How well the ranks can judge messages on held-out rows."""

    SOUND = auto()
    COSTLY = auto()
    """Most tasks are linear and would be left with fewer training rows than features."""
    IMPOSSIBLE = auto()


def is_auto(config: Config) -> bool:
    """Return whether the screen is still to be chosen."""
    return config.screen[-1] == {"name": "auto"}


def follows_method(config: Config) -> bool:
    """Return whether screen and held-out rows depend on the method, which in the settings of earlier formats do not."""
    return true_format(config) >= FIRST_FORMAT_WITH_SCREEN_BY_METHOD


def is_blind(config: Config) -> bool:
    """Return whether the screen is still to be chosen, and without regard to the attackers."""
    return is_auto(config) and true_format(config) >= FIRST_FORMAT_WITH_BLIND_DEFENCE


def has_fixed_length(config: Config, screen: Screen) -> bool:
    """Return whether ``auto`` has chosen a ``screen``, and the run gets a number of rounds that no message can change.

    A screened run need not settle, and where ranks may lie they cannot vote on its end.
    """
    return is_blind(config) and not (screen.linear or config.tune)


def have_different_tasks(config: Config, has_natural_tasks: bool) -> bool:
    """Return whether the ranks are best served by different models. ``config`` has its partition filled in."""
    if not is_blind(config):
        return has_natural_tasks
    return config.test_set != "common" and _differ_in_rows(config, has_natural_tasks)


def prefers_personalising(config: Config, tasks_differ: bool) -> bool:
    """Return whether ``auto`` personalises, if the run allows it.

    Equal tasks of numbers do so too: gradient steps from zero stall on correlated features, and local fits do not.
    """
    if tasks_differ or not is_blind(config):
        return tasks_differ and is_auto(config)
    return not _differ_in_rows(config) and (config.task or {}).get("name") in _LOSSES_OF_NUMBERS


def _differ_in_rows(config: Config, has_natural_tasks: bool = True) -> bool:
    partition = (config.partition or {}).get("name")
    is_skewed = has_natural_tasks if partition == "natural" else partition not in _EQUAL_PARTITIONS
    return is_skewed or config.shift is not None


def asks_screen(method: Method, info: GraphInfo) -> bool:
    """Return whether a method would call a screen, if the run had one."""
    return Needs.UNSCREENED not in find_screened_needs(method, info)


def list_candidates(
    config: Config, method: Method, network: Network, tasks_differ: bool, judging: Judging
) -> list[Spec]:
    """Return the screens that ``auto`` may stand for, beginning with the one that costs honest ranks least."""
    attackers = max(exposed(network.topology, network.byzantine).values(), default=1)
    if is_blind(config):
        network = network._replace(byzantine={})
        degrees = (len(network.topology.sources(rank)) for rank in range(network.topology.size))
        attackers = max(ceil(_ASSUMED_SHARE * min(degrees)), 1)
    method = method.for_links(network.plain_links)
    can_judge = judging is not Judging.IMPOSSIBLE
    if method.self_contained:
        return [{"name": "average"}]
    if not follows_method(config):
        return [{"name": _JUDGING} if tasks_differ and can_judge else {"name": "cs-plus", "b": attackers}]
    if method._preferred_screen == "average" or not asks_screen(method, describe_graph(config, network)):
        return [{"name": "average"}]

    if is_blind(config) and config.personalise:
        return [{"name": "anchored-median"}]
    if is_blind(config) and config.test_set == "common" and _differ_in_rows(config):
        return [{"name": "geometric-median"}]  # A median of each parameter loses the classes that few ranks have.

    names = _rank_screens(config, method, network, tasks_differ, judging)
    if is_blind(config):
        names = ["median" if name == "trimmed-mean" else name for name in names]
    candidates: list[Spec] = [
        {"name": name, "b": attackers} if name in _BUDGETED else {"name": name}
        for name in dict.fromkeys(names)
        if can_judge or name != _JUDGING
    ]
    # The median runs on any graph, and withstands as many attackers as any screen that counts them.
    return [spec for spec in candidates if _suits_network(spec, config, method, network)] or [{"name": "median"}]


def _rank_screens(config: Config, method: Method, network: Network, tasks_differ: bool, judging: Judging) -> list[str]:
    """Return the names of the screens that suit a method, the best first."""
    bounds_itself = Needs.EDGEWISE in method.needs
    if config.personalise:  # The last step judges the neighbours on all rows, so no screen may hold some out.
        return ["cs-plus", "self-centred-clipping"] if bounds_itself else ["trimmed-mean", "median"]
    if bounds_itself:  # It only asks for trust, so it would pay for held-out rows and have nothing of an anchor.
        names = [(method._preferred_screen or "gts") if tasks_differ else "cs-plus", "gts", _JUDGING, "median"]
    elif network.changing:  # A round may bring too few messages to outvote any, and this screen judges each by itself.
        names = [_JUDGING, "trimmed-mean", "median"]
    elif tasks_differ:
        names = [method._preferred_screen or _JUDGING, "trimmed-mean", "median", _JUDGING]
    else:
        names = ["trimmed-mean", "median", _JUDGING]
    if tasks_differ and judging is not Judging.SOUND and method._screen_for_few_rows:
        names.insert(0, method._screen_for_few_rows)
    if tasks_differ and names[0] == "cs-plus" and method._force_limit:
        names.insert(1, "self-centred-clipping")  # It needs only two neighbours, and the method bounds the rest.
    return names


def describe_graph(config: Config, network: Network) -> GraphInfo:
    """Return what methods may know of the graph."""
    is_attacked = follows_method(config) and any(one.attack for one in network.byzantine.values())
    is_incomplete = network.changing is not None or network.conditions.incomplete
    return GraphInfo(network.topology, is_incomplete, config.dtype, is_attacked)


def _suits_network(spec: Spec, config: Config, method: Method, network: Network) -> bool:
    try:
        screen = make_screen([*with_budget([*config.screen[:-1], {"name": "average"}])[:-1], spec])
    except CompatibilityError:  # A pre-screen does not go with it.
        return False
    if network.changing and check_changing(screen, network.changing, network.byzantine, config):
        return False
    return not any(describe_shortfalls(method, screen, network.topology, network.byzantine, config))


def assess_judging(algorithm: Algorithm[Any], screen: Screen, tasks: RankTasks, byzantine: Collection[int]) -> Judging:
    """Return how well the screen can judge the method's messages on the honest ranks' rows. The call is collective."""

    def assess_on(rank: int) -> list[Vec]:
        task = tasks.get(rank)
        try:
            check_screen(algorithm, screen, task, rank, tasks.config)
        except CompatibilityError:
            return [np.ones(2)]
        objects = any(object_to_data(algorithm, screen, task, rank, tasks.config))
        lacks_rows = isinstance(task, Likelihood) and task.training_rows < task.dim // max(task.intercepts, 1)
        return [np.array([objects, lacks_rows], np.float64)]

    answers = [answer for rank, (answer,) in enumerate(tasks.allgather("screen", assess_on)) if rank not in byzantine]
    if any(objects for objects, _ in answers):
        return Judging.IMPOSSIBLE
    return Judging.COSTLY if 2 * sum(bool(lacks_rows) for _, lacks_rows in answers) > len(answers) else Judging.SOUND
