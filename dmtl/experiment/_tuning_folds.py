"""The folds of ``--tune``: which runs have them, and the task of a rank in each.

A rank divides its training rows after they have been scaled, so folds need no agreement between ranks.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.regularised._alternating import Alternating
from dmtl.algorithms.regularised._replicated import Replicated
from dmtl.core._decision import Decision, Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.random import Purpose, stream
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Algorithm, Mask, Method, Needs, Screen
from dmtl.data.pool import Dataset
from dmtl.experiment.builder import can_change_ridge
from dmtl.experiment.config import Config, true_format
from dmtl.formats.table import FIRST_FORMAT_WITH_RARE_EVENTS, FIRST_FORMAT_WITH_TUNING_FOLDS

__all__ = ["assign_folds", "choose_folds", "choose_trial_solver", "make_fold_builder"]

_FOLDS = 5
_TRIAL_RHO = 0.2
"""The first rho of ADMM on a path. With less, the strong first penalty keeps all models at 0, and rho overshoots."""
_CONVEX_LOSSES = ("least-squares", "logistic", "softmax", "hinge", "poisson", "negative-binomial")
_USUAL_STEPS = 1000
_USUAL_ROUNDS = 5000
"""What cross-validation usually stays below: the steps of a method with exact sums, and the rounds of any other."""
_NO_FOLD = -1


def choose_folds(config: Config, method: Method, info: GraphInfo, has_byzantine: bool, screen: Screen) -> Decision:
    """Decide the setting ``tune_folds`` of a run with ``--tune``."""
    if true_format(config) < FIRST_FORMAT_WITH_TUNING_FOLDS:
        return Decision("tune_folds", None, "settings of this format are tuned on one split.")
    bound = method if info.topology.directed else method._bind_to_graph(info)
    has_sums = Needs.STATIC in bound.needs
    obstacles = {
        "Byzantine ranks or a screen": has_byzantine
        or (not (screen.linear or has_sums or Needs.UNSCREENED in bound.needs)),
        "agreement=trusting": config.agreement != "robust",
        "a method or a screen that holds out rows": screen.needs_held_out or method.needs_held_out or method.holds_out,
    }
    obstacle = next((name for name, is_present in obstacles.items() if is_present), "")
    if config.tune_folds:
        if obstacle and config.tune_folds > 1:
            raise CompatibilityError(f"--tune-folds {config.tune_folds} does not work with {obstacle}. Give 1.")
        return Decision("tune_folds", config.tune_folds, "these folds were asked for.")
    loss = config.task or {}
    is_convex = loss.get("name") in _CONVEX_LOSSES and not loss.get("batch")
    convergence = method._convergence
    is_penalty = convergence.cross_validates and not method.planned_rounds
    if obstacle or config.held_out or info.topology.directed or not (is_convex and is_penalty):
        reason = "--tune uses one split; folds are for convex penalties without attackers, screens or held-out rows."
        return Decision("tune_folds", 1, reason)
    needed = _USUAL_STEPS * max(len(info.roots), 2) if has_sums else _USUAL_ROUNDS
    if convergence.usual_steps:
        needed = convergence.usual_steps * convergence.averages_per_step * len(info.roots)
    if 0 < config.rounds < needed:
        warning = (
            f"{config.rounds} rounds are too few for cross-validation, so --tune makes short trials on one split, "
            "which can choose badly. Leave out --rounds."
        )
        return Decision("tune_folds", 1, warning, Notice.WARNING)
    return Decision("tune_folds", _FOLDS, "--tune cross-validates a convex penalty.")


def choose_trial_solver(algorithm: Algorithm[Any]) -> Algorithm[Any]:
    """Return the fastest algorithm with the same minimiser, which is all that a trial needs of a method."""
    solver: Any = algorithm._convergence.trial_solver or algorithm
    if type(solver) in (Replicated, Alternating):
        return Alternating(solver.penalty, solver.info, first_rho=_TRIAL_RHO)
    return cast(Algorithm[Any], solver)


def assign_folds(
    data: Dataset, folds: int, rng: np.random.Generator, stratified: bool = True, keeps_classes: bool = False
) -> NDArray[np.int64]:
    """Return the fold (m,) in which each training row is held out.

    Groups stay whole. One without which a fold would have no rows is in no fold and gets -1. The only event of a task
    is held out like any other row, since nothing else shows what it costs to rule events out. Earlier formats have
    ``keeps_classes``, and never hold out the last row of a class.
    """
    rows = len(data.y)
    groups = np.arange(rows) if data.split_groups is None else data.split_groups
    _, first_rows, members = np.unique(groups, return_index=True, return_inverse=True)
    labels = data.y if data.classes else np.zeros(rows)
    order = rng.permutation(len(first_rows))
    if stratified:
        order = order[labels[first_rows[order]].argsort(kind="stable")]
    assigned: NDArray[np.int64] = order.argsort()[members] % folds
    has_weight = np.ones(rows, bool) if data.weights is None else data.weights.train > 0
    labels = labels if keeps_classes else np.zeros(rows)
    for label in np.unique(labels[has_weight]):
        in_class = has_weight & (labels == label)
        if not np.ptp(assigned[in_class]):
            assigned[members == members[in_class.argmax()]] = _NO_FOLD
    return assigned


def make_fold_builder(data: Dataset, config: Config, rank: int) -> Callable[[TaskSettings, int], Task]:
    """Return a cached function from task settings and a fold to the task of a rank with these ``data``."""
    # Tasks with the same rows hold out the same ones, or each would learn its held-out noise from the others.
    is_shared = config.shared_rows == "together"
    rng = stream(config.seed, Purpose.PARTITION, 0 if is_shared else rank, 1)
    keeps_classes = true_format(config) < FIRST_FORMAT_WITH_RARE_EVENTS
    assigned = assign_folds(data, config.tune_folds or 1, rng, not is_shared, keeps_classes)

    @cache
    def build(settings: Any, fold: int) -> Any:
        if can_change_ridge(settings) and settings.l2:
            return build(replace(settings, l2=0.0), fold).ridged(settings)
        return settings.build(_hold_out(data, assigned == fold))

    return build


def _hold_out(data: Dataset, is_held: Mask) -> Dataset:
    """Return the data with these training rows as the held-out ones."""
    kept = np.flatnonzero(~is_held)
    held = np.flatnonzero(is_held)
    changes = dict[str, Any](x=data.x[kept], y=data.y[kept], held_x=data.x[held], held_y=data.y[held])
    for name in ("half", "groups", "split_groups"):
        if (column := getattr(data, name)) is not None:
            changes[name] = column[kept]
    for name in ("origin", "weights", "exposure"):
        if (values := getattr(data, name)) is not None:
            changes[name] = values._replace(train=values.train[kept], held=values.train[held])
    return replace(data, **changes)
