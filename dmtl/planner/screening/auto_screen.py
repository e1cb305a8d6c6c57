"""The candidate screens of ``--screen auto``. The module ``choice`` takes the first one that has a guarantee.

A screen judges if it scores the neighbours' models on held-out rows. An anchor is a model of the rank's own, near which
a screen keeps its result. To personalise is to adapt each rank's model to its own rows after the last round.

A method that has a screened form, which is a variant with a built-in defence, takes that form. If the method then does
not use a screen, it gets none and holds out no rows. A run stores the chosen screen and not ``auto``.

A real network does not know its attackers, so the choice does not depend on the attackers that a benchmark injects. The
chosen screen either needs no count of attackers, or has a budget (the number of attackers that it withstands) of a
fifth of the neighbours, or for NNM a third. ``screening.neural_screen`` chooses for neural networks, and for one linear
model.

For least squares, ``auto`` gives 'laplacian' the setting ``solver=proximal``, unless it falls back to a screen without
an anchor. A screen that the user names keeps gradient steps, and so do all cells of a study in which one needs them.
Without personalising, such steps can stall unnoticed on nearly collinear features. The guarantee then rests on held-out
rows, and tasks with few rows can end far worse than learning alone.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum, auto
from math import ceil
from typing import Any

import numpy as np

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core._needs import Payload
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Method, Needs, Screen, Task, Vec
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.checks.payload import find_payload, has_unknown_payload
from dmtl.planner.checks.screen_checks import (
    check_screen,
    describe_shortfalls,
    list_data_objections,
    warn_of_low_degrees,
)
from dmtl.planner.screening.budget import bind_screened, fill_budgets
from dmtl.planner.stages.network import Network
from dmtl.settings.config import Config
from dmtl.settings.specs import Spec, find_builtin_method, make_screen

JUDGING_SCREEN = "gate-cap-anchor"
_BUDGETED_SCREENS = ("cs-plus", "gts")
_IID_PARTITIONS = ("iid", "quantity-skew")
_REGRESSION_LOSSES = ("least-squares", "poisson", "negative-binomial")
_LOOSE_TIE = 0.01
"""The setting ``tie`` of 'anchored-median' under 'laplacian'. The default would block directions of low variance."""
_CLASSIFIER_RADIUS = 10.0
"""A distance that honest classifiers of equal, standardised rows hardly reach. It limits a false majority's noise."""
ASSUMED_ATTACKER_SHARE = 0.2
"""The share of a rank's neighbours that a budget is set to withstand."""


class Judging(Enum):
    """How well the ranks can validate their neighbours' models on held-out rows. ``SOUND`` means without difficulty."""

    SOUND = auto()
    COSTLY = auto()
    """Most tasks are linear and would be left with fewer training rows than features."""
    IMPOSSIBLE = auto()


def is_screen_auto(config: Config) -> bool:
    """Return whether the screen is ``auto``, and so is still to be chosen."""
    return config.screen[-1] == {"name": "auto"}


def has_different_tasks(config: Config, has_natural_tasks: bool) -> bool:
    """Return whether the ranks are best served by different models. ``config`` has its partition filled in."""
    return config.test_set != "common" and _has_heterogeneous_rows(config, has_natural_tasks)


def is_personalising_preferred(config: Config, method: Method, tasks_differ: bool) -> bool:
    """Return whether ``auto`` personalises, if the run allows it.

    Identically distributed regression tasks are personalised too, because gradient steps from zero stall on
    correlated features, whereas local fits do not. So is gossip that learns its strength, to which no median gives a
    guarantee. It would otherwise need a screen that holds out rows, which costs more than equal classifiers gain.
    """
    if method._learns_strength and config.test_set != "common":
        return True
    return tasks_differ or (
        not _has_heterogeneous_rows(config) and (config.task or {}).get("name") in _REGRESSION_LOSSES
    )


def list_candidates(
    config: Config, method: Method, network: Network, tasks_differ: bool, judging: Judging
) -> list[Spec]:
    """Return the screens that ``auto`` may stand for, beginning with the one that costs honest ranks least."""
    network = network._replace(byzantine={})
    info = describe_graph(network)
    if not can_take_screen(method, info):
        return [{"name": "average"}]
    screen = _choose_fixed_screen(config, method)
    bound_method = bind_screened(method, info)
    if config.personalise and find_payload(bound_method, network.topology) is not Payload.MODELS:
        return [{"name": "median"}]
    if not screen and has_unknown_payload(bound_method, network.topology):
        return [{"name": "median"}]
    if screen:
        return [screen]
    candidates: list[Spec] = [
        {"name": name, "b": _choose_budget(network)} if name in _BUDGETED_SCREENS else {"name": name}
        for name in dict.fromkeys(_list_preferred_screens(method, network, tasks_differ, judging))
        if judging is not Judging.IMPOSSIBLE or name != JUDGING_SCREEN
    ]
    # The median runs on any graph, and withstands as many attackers as any screen with a budget.
    return [spec for spec in candidates if is_screen_feasible(spec, config, method, network)] or [{"name": "median"}]


def _choose_fixed_screen(config: Config, method: Method) -> Spec | None:
    """Return the screen that the settings determine by themselves, or None if candidates must be tried."""
    if config.personalise and method._learns_strength:  # Its steps shrink, so a tie would soon dominate them.
        return {"name": "anchored-median", "tie": 0.0}
    if config.personalise:
        is_loose = find_builtin_method(method) == "laplacian"
        return {"name": "anchored-median", "tie": _LOOSE_TIE} if is_loose else {"name": "anchored-median"}
    if config.test_set == "common" and _has_heterogeneous_rows(config):
        return {"name": "geometric-median"}  # A median of each parameter loses the classes that few ranks have.
    return None


def has_tolerance(config: Config, method: Method, network: Network, tasks: Sequence[Task], is_neural: bool) -> bool:
    """Return whether 'step-clipping' gets a tolerance if no pre-screen precedes it.

    The norms of coupled models differ by design. A linear model needs it where skewed classes and features that are
    not centred keep it short. Elsewhere it would cost honest regressions, and ranks with few neighbours, over 1 %.
    """
    if not getattr(method, "consensus", False):
        return False
    is_raw_classifier = _is_classifier(config) and config.standardise == "none" and not tasks
    degrees = (len(network.topology.sources(rank)) for rank in range(network.topology.size))
    return is_neural or (is_raw_classifier and min(degrees) > 3)


def choose_pre_screens(
    config: Config, method: Method, network: Network, tasks: Sequence[Task], is_median_of_equals: bool
) -> list[Spec]:
    """Return the pre-screen that ``auto`` puts before a candidate, unless the user has named one, or nothing.

    ``is_median_of_equals`` says that the candidate is the median, and that the tasks are equal and have no feature
    map. Classifiers of standardised features are then clipped. Personalising or step clipping would also defend an
    outnumbered rank, but each raises some honest errors by a fifth.
    """
    if config.screen[:-1]:
        return []
    has_known_scale = _is_classifier(config) and config.standardise != "none" and not tasks
    if is_median_of_equals and has_known_scale and not (config.personalise or config.test_set == "common"):
        is_noisy = Needs.CLIPPING in method.needs  # The noise of a private method may exceed any fixed radius.
        is_suited = not (is_noisy or method._learns_strength or method._declare_bound())
        if is_suited:
            bound_method = bind_screened(method, describe_graph(network._replace(byzantine={})))
            is_suited = find_payload(bound_method, network.topology) is Payload.MODELS
        return [{"name": "clip", "tau": _CLASSIFIER_RADIUS}] if is_suited else []
    return _choose_mixing(config, method, network, tasks)


def _choose_mixing(config: Config, method: Method, network: Network, tasks: Sequence[Task]) -> list[Spec]:
    """Return NNM for a third of the neighbours if the gossip of a regression learns its strength, or nothing.

    ``tasks`` are those that the user has built, if any.

    The median of a few proposals is noisy, and often the rank's own. But NNM withstands fewer attackers. So the
    median stays alone on a complete graph, where it withstands any minority, and where a rank has so many
    neighbours that it could withstand two more.

    Among classifiers, NNM loses much of what a few large sites teach, so they keep the median too.
    """
    loss = (config.task or {}).get("name")
    is_regression = getattr(tasks[0], "has_noise", False) if tasks else loss in _REGRESSION_LOSSES
    if not (is_regression and config.personalise and method._learns_strength):
        return []
    degrees = [len(network.topology.sources(rank)) for rank in range(network.topology.size)]
    third = min(degrees) / 3
    if third < 1 or min(degrees) == len(degrees) - 1 or (max(degrees) - 1) / 2 > third + 1:
        return []
    parts: list[Spec] = [{"name": "nnm", "f": round(third)}]
    screen = make_screen([*parts, {"name": "median"}])
    return [] if network.changing and warn_of_low_degrees(screen, network.changing, (), config) else parts


def _choose_budget(network: Network) -> int:
    """Return the number of attackers to withstand: a fifth of the smallest in-degree, rounded up, at least 1."""
    degrees = (len(network.topology.sources(rank)) for rank in range(network.topology.size))
    return max(ceil(ASSUMED_ATTACKER_SHARE * min(degrees)), 1)


def describe_graph(network: Network) -> GraphInfo:
    """Return the global properties of the graph that methods may use."""
    is_attacked = any(faults.attack for faults in network.byzantine.values())
    is_incomplete = network.changing is not None or network.conditions.incomplete
    return GraphInfo(network.topology, is_incomplete, network.config.dtype, is_attacked)


def _is_classifier(config: Config) -> bool:
    return (config.task or {}).get("name") in ("logistic", "softmax")


def _has_heterogeneous_rows(config: Config, has_natural_tasks: bool = True) -> bool:
    """Return whether the partition or a covariate shift gives the ranks differently distributed rows."""
    partition = (config.partition or {}).get("name")
    is_skewed = has_natural_tasks if partition == "natural" else partition not in _IID_PARTITIONS
    return is_skewed or config.shift is not None


def is_screen_used(method: Method, info: GraphInfo) -> bool:
    """Return whether a method would call a screen, if the run had one."""
    return Needs.UNSCREENED not in bind_screened(method, info).needs


def can_take_screen(method: Method, info: GraphInfo) -> bool:
    """Return whether ``auto`` gives a screen to a method: the method must use one and have no defence of its own."""
    has_own_defence = method.self_contained or method._preferred_screen == "average"
    return not has_own_defence and is_screen_used(method, info)


def _list_preferred_screens(method: Method, network: Network, tasks_differ: bool, judging: Judging) -> list[str]:
    """Return the names of the screens that suit a method, the best first."""
    is_edgewise = Needs.EDGEWISE in method.needs
    if is_edgewise:  # It uses only trust weights, so it would lose held-out rows and gain nothing from an anchor.
        names = [(method._preferred_screen or "gts") if tasks_differ else "cs-plus", "gts", JUDGING_SCREEN, "median"]
    elif network.changing:  # A round may have too few messages for a majority, so each is validated by itself.
        names = [JUDGING_SCREEN, "median"]
    elif tasks_differ:
        names = [method._preferred_screen or JUDGING_SCREEN, "median", JUDGING_SCREEN]
    else:
        names = ["median", JUDGING_SCREEN]
    if tasks_differ and judging is not Judging.SOUND and method._screen_for_few_rows:
        names.insert(0, method._screen_for_few_rows)
    if tasks_differ and names[0] == "cs-plus" and method._force_limit:
        names.insert(1, "self-centred-clipping")  # It needs only two neighbours, and the method limits their force.
    # The median replaces a method's preference for 'trimmed-mean', because it needs no count of attackers.
    return ["median" if name == "trimmed-mean" else name for name in names]


def is_screen_feasible(spec: Spec, config: Config, method: Method, network: Network) -> bool:
    """Return whether the screen ``spec`` is compatible with the user's pre-screens, and suits every honest rank.

    A rank must have enough neighbours for the screen, and no more Byzantine ones than the screen withstands.
    """
    try:
        screen = make_screen([*fill_budgets([*config.screen[:-1], {"name": "average"}])[:-1], spec])
    except CompatibilityError:  # A pre-screen is incompatible with this screen.
        return False
    if network.changing and warn_of_low_degrees(screen, network.changing, network.byzantine, config):
        return False
    return not any(describe_shortfalls(method, screen, network.topology, network.byzantine, config))


def assess_judging(algorithm: Algorithm[Any], screen: Screen, tasks: RankTasks, byzantine: Collection[int]) -> Judging:
    """Return how well the screen can judge the method's messages on the honest ranks' rows. The call is collective."""

    def assess_rank(rank: int) -> list[Vec]:
        task = tasks.get(rank)
        try:
            check_screen(algorithm, screen, task, rank, tasks.config)
        except CompatibilityError:
            return [np.ones(2)]
        has_objection = any(list_data_objections(algorithm, screen, task, rank, tasks.config))
        has_too_few_rows = isinstance(task, Likelihood) and task.training_rows < task.dim // max(task.intercepts, 1)
        return [np.array([has_objection, has_too_few_rows], np.float64)]

    honest_flags = [
        flags for rank, (flags,) in enumerate(tasks.allgather("screen", assess_rank)) if rank not in byzantine
    ]
    if any(has_objection for has_objection, _ in honest_flags):
        return Judging.IMPOSSIBLE
    return (
        Judging.COSTLY
        if 2 * sum(bool(has_too_few_rows) for _, has_too_few_rows in honest_flags) > len(honest_flags)
        else Judging.SOUND
    )
