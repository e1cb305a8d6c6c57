"""Decide whether ``--tune`` uses cross-validation, and build the task of a rank for each fold.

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
from dmtl.core.random import Purpose, make_rng
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Algorithm, Mask, Method, Needs, Screen
from dmtl.data.pool import Dataset
from dmtl.planner.building.builder import can_change_ridge
from dmtl.settings.config import Config

_DEFAULT_FOLDS = 5
_TRIAL_RHO = 0.2
"""ADMM's initial rho in trials. If smaller, the strong first penalty keeps all models at 0, and rho overshoots."""
_CONVEX_LOSSES = ("least-squares", "logistic", "softmax", "hinge", "poisson", "negative-binomial")
_USUAL_STEPS = 1000
_USUAL_ROUNDS = 5000
"""Typical upper bounds on cross-validation: in steps for a method with exact sums, and in rounds for any other."""
_NO_FOLD = -1


def choose_folds(config: Config, method: Method, info: GraphInfo, has_byzantine: bool, screen: Screen) -> Decision:
    """Decide ``tune_folds``: the stated number, or else five for a convex penalty that allows them, or else one.

    Raises CompatibilityError if the user has stated several folds and the run cannot have them.
    """
    bound_method = method if info.topology.directed else method._bind_to_graph(info)
    has_exact_sums = Needs.STATIC in bound_method.needs
    obstacles = {
        "Byzantine ranks or a screen": has_byzantine
        or (not (screen.linear or has_exact_sums or Needs.UNSCREENED in bound_method.needs)),
        "agreement=trusting": config.agreement != "robust",
        "a method or a screen that holds out rows": screen.needs_held_out or method.needs_held_out or method.holds_out,
    }
    obstacle = next((name for name, is_present in obstacles.items() if is_present), "")
    if config.tune_folds:
        if obstacle and config.tune_folds > 1:
            way_out = "1, or --screen none" if obstacle.endswith("or a screen") and not has_byzantine else "1"
            raise CompatibilityError(f"--tune-folds {config.tune_folds} does not work with {obstacle}. Give {way_out}.")
        return Decision("tune_folds", config.tune_folds, "these folds were asked for.")
    loss = config.task or {}
    is_convex = loss.get("name") in _CONVEX_LOSSES and not loss.get("batch")
    convergence = method._convergence
    is_penalty = convergence.cross_validates and not method.planned_rounds
    if obstacle or config.held_out or info.topology.directed or not (is_convex and is_penalty):
        reason = "--tune uses one split; folds are for convex penalties without attackers, screens or held-out rows."
        return Decision("tune_folds", 1, reason)
    required_rounds = _USUAL_STEPS * max(len(info.roots), 2) if has_exact_sums else _USUAL_ROUNDS
    if convergence.usual_steps:
        required_rounds = convergence.usual_steps * convergence.averages_per_step * len(info.roots)
    if 0 < config.rounds < required_rounds:
        reason = f"--tune uses one split, since {config.rounds} rounds are too few for cross-validation."
        return Decision("tune_folds", 1, reason, Notice.LOG)
    return Decision("tune_folds", _DEFAULT_FOLDS, "--tune cross-validates a convex penalty.")


def choose_trial_solver(algorithm: Algorithm[Any]) -> Algorithm[Any]:
    """Return the fastest algorithm that has the same minimiser, since a trial needs only the minimiser."""
    solver: Any = algorithm._convergence.trial_solver or algorithm
    if type(solver) in (Replicated, Alternating):
        return Alternating(solver.penalty, solver.info, first_rho=_TRIAL_RHO)
    return cast(Algorithm[Any], solver)


def assign_folds(
    data: Dataset, fold_count: int, rng: np.random.Generator, is_stratified: bool = True
) -> NDArray[np.int64]:
    """Return the fold (m,) in which each training row is held out.

    Groups stay whole. If holding out a group would leave no training rows, the group is in no fold and gets -1. A
    task's only row of a rare class is held out like any other, since nothing else shows the loss of a model that rules
    this class out.
    """
    row_count = len(data.y)
    groups = np.arange(row_count) if data.split_groups is None else data.split_groups
    _, first_rows, group_of_row = np.unique(groups, return_index=True, return_inverse=True)
    labels = data.y if data.classes else np.zeros(row_count)
    order = rng.permutation(len(first_rows))
    if is_stratified:
        order = order[labels[first_rows[order]].argsort(kind="stable")]
    fold_of_row: NDArray[np.int64] = order.argsort()[group_of_row] % fold_count
    has_weight = np.ones(row_count, bool) if data.weights is None else data.weights.train > 0
    if has_weight.any() and not np.ptp(fold_of_row[has_weight]):
        fold_of_row[group_of_row == group_of_row[has_weight.argmax()]] = _NO_FOLD
    return fold_of_row


def make_fold_builder(data: Dataset, config: Config, rank: int) -> Callable[[TaskSettings, int], Task]:
    """Return a cached function that builds a rank's task from task settings and the number of a fold."""
    # Tasks with the same rows hold out the same ones, or each would learn its held-out noise from the others.
    is_shared = config.shared_rows == "together"
    rng = make_rng(config.seed, Purpose.PARTITION, 0 if is_shared else rank, 1)
    fold_of_row = assign_folds(data, config.tune_folds or 1, rng, not is_shared)
    build_from_rows = cache(lambda settings, fold: settings.build(_hold_out_rows(data, fold_of_row == fold)))

    @cache
    def build_fold_task(settings: Any, fold: int) -> Any:
        if can_change_ridge(settings) and settings.l2:
            return build_from_rows(replace(settings, l2=0.0), fold).ridged(settings)
        return build_from_rows(settings, fold)

    return build_fold_task


def _hold_out_rows(data: Dataset, is_held_out: Mask) -> Dataset:
    """Return the data with the training rows marked in ``is_held_out`` moved to the held-out rows."""
    training_rows = np.flatnonzero(~is_held_out)
    held_out_rows = np.flatnonzero(is_held_out)
    changes = dict[str, Any](
        x=data.x[training_rows], y=data.y[training_rows], held_x=data.x[held_out_rows], held_y=data.y[held_out_rows]
    )
    for name in ("half", "groups", "split_groups"):
        if (column := getattr(data, name)) is not None:
            changes[name] = column[training_rows]
    for name in ("origin", "weights", "exposure"):
        if (values := getattr(data, name)) is not None:
            changes[name] = values._replace(train=values.train[training_rows], held=values.train[held_out_rows])
    return replace(data, **changes)
