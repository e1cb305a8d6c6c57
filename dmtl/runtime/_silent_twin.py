"""Measures what an attack does, by playing the same run with silent Byzantine ranks beside it.

The weight that a screen reports does not say what a message did: clipping gives a huge message a tiny weight and its
full force, and a rejected one can still shift a median. The twin needs nothing of a method or a screen. It is compared
with the attacked run after every round, so an attack counts even if its effect has faded by the end.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pkgutil import resolve_name

import msgspec
import numpy as np

from dmtl.algorithms._mixed.method import MixedModel
from dmtl.attacks.silent import Silent
from dmtl.core.errors import DmtlError
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat
from dmtl.experiment._powerless import find_powerless
from dmtl.experiment.plan import Draft, Plan
from dmtl.experiment.stages.network import Byzantine
from dmtl.results._defence_table import Influence
from dmtl.runtime._node_batches import of_all, round_of, start_nodes
from dmtl.runtime.local.forked import MANY
from dmtl.runtime.simulated import connect_nodes, have_terminated

__all__ = ["SilentTwin", "make_twin"]

_METRICS = ("test_rmse", "test_deviance", "test_loss")
"""The share of wrong classes is left out, because a single test row can double it."""
_MOST_JOINT_RANKS = 100
"""The twin of a run with joint rounds relays rank by rank, which for more ranks takes many times as long as the run."""
_LARGEST = 1e30
"""Stands for infinity and NaN, which JSON lacks."""


def make_twin(plan: Plan) -> SilentTwin | None:
    """Return the twin of a simulation that begins at round 0; None if there is nothing to measure or no way to."""
    if not plan.byzantine:
        return None
    powerless = find_powerless(plan.method, plan.byzantine)
    can_act = any(
        (poison or rank not in powerless) and not isinstance(attack, Silent)
        for rank, (attack, poison) in plan.byzantine.items()
    )
    most_ranks = _MOST_JOINT_RANKS if plan.steps_jointly else MANY - 1  # More are divided among processes.
    if not (can_act and len(plan.byzantine) < plan.topology.size <= most_ranks) or plan.config.asynchronous:
        return None
    try:
        return SilentTwin(plan)
    except DmtlError:
        return None


class SilentTwin:
    """The run of a plan in which all Byzantine ranks are silent. Its failure never ends the attacked run."""

    def __init__(self, attacked: Plan) -> None:
        plan = _silence(attacked)
        self._rounds = plan.config.rounds
        self._has_same_rounds = plan.steps_jointly == attacked.steps_jointly
        self._honest = [rank for rank in range(plan.topology.size) if rank not in plan.byzantine]
        self._nodes = [plan.node(rank) for rank in range(plan.topology.size)]
        self._states: Sequence[NodeState] = start_nodes(self._nodes)
        self._network = connect_nodes(self._nodes, self._states)
        self._start = self._read_models(self._states)
        self._travelled = np.zeros(len(self._honest))
        """The farthest that each silent model has been from its start."""
        self._shifts = np.zeros(len(self._honest))
        self._has_failed = False

    def follow(self, attacked: Sequence[NodeState]) -> None:
        """Catch up with the states of the attacked run, and compare the honest models."""
        if self._has_same_rounds:
            self._play_until(round_of(attacked))
            self._compare(attacked)

    @np.errstate(all="ignore")
    def finish(self, nodes: Sequence[Node], attacked: Sequence[NodeState]) -> dict[int, Influence]:
        """Return the influence on each honest rank of the finished run; empty if the twin has no result."""
        # A stopping criterion may end the twin later than the run, or never.
        self._play_until(min(self._rounds, 2 * round_of(attacked)) if self._has_same_rounds else self._rounds)
        self._compare(attacked)
        if self._has_failed or not self._has_ended():
            return {}
        influences = {}
        for rank, shift in zip(self._honest, self._shifts, strict=True):
            metric, error = _measure_error(nodes[rank], attacked[rank])
            _, silent_error = _measure_error(self._nodes[rank], self._states[rank])
            influences[rank] = Influence(_make_finite(shift), metric, error, silent_error)
        return influences

    def _has_ended(self) -> bool:
        return round_of(self._states) >= self._rounds or have_terminated(self._nodes, self._states)

    def _play_until(self, round: int) -> None:
        try:
            while round_of(self._states) < round and not (self._has_failed or self._has_ended()):
                self._states = self._network.play(self._states)
        except DmtlError:
            self._has_failed = True

    @np.errstate(all="ignore")
    def _compare(self, attacked: Sequence[NodeState]) -> None:
        models = self._read_models(attacked)
        silent = self._read_models(self._states)
        self._has_failed |= models.shape != silent.shape
        if not self._has_failed:
            self._travelled = np.maximum(self._travelled, np.linalg.norm(silent - self._start, axis=1))
            distances = np.linalg.norm(models - silent, axis=1)
            self._shifts = np.maximum(self._shifts, np.where(distances == 0, 0, distances / self._travelled))

    def _read_models(self, states: Sequence[NodeState]) -> Mat:
        """Return the honest models as rows. Private layers may differ in size, so short ones are filled with zeros."""
        models = of_all(lambda _, state: state.x, self._nodes, states)
        rows = np.zeros((len(self._honest), max(map(len, models))))
        for row, rank in zip(rows, self._honest, strict=True):
            row[: len(models[rank])] = models[rank]
        return rows


def _silence(plan: Plan) -> Plan:
    """Return the plan with silent Byzantine ranks. It has the same rows, and shares no task or cache with the plan."""
    groups = [msgspec.structs.replace(group, attack={"name": "silent"}, poison=None) for group in plan.config.byzantine]
    config = msgspec.structs.replace(plan.config, byzantine=groups)
    silent = replace(plan, config=config, byzantine=dict.fromkeys(plan.byzantine, Byzantine(Silent(), None)))
    if not plan.method._planner:
        return silent
    # Such a method keeps a session for each run. Joint rounds cannot leave out the messages of single ranks.
    method = plan.method
    if isinstance(method, MixedModel):  # The folds matter only through the size of the messages, which sets the rounds.
        method = replace(
            method, flooding="ranks", validation_folds=0 if plan.steps_jointly else method.validation_folds
        )
    draft = Draft(config, 0 if plan.steps_jointly else config.rounds, True, lambda _: silent)
    replanned: Plan = resolve_name(method._planner)(method, draft)
    return replanned


def _measure_error(node: Node, state: NodeState) -> tuple[str, float]:
    """Return the name and the value of a rank's test error, or of its training loss if it has no test rows."""
    metrics = node.algorithm.evaluate(state.model, node.task)
    name = next((name for name in _METRICS if name in metrics), "loss")
    return name, _make_finite(node.task.loss(state.x) if name == "loss" else metrics[name])


def _make_finite(number: float) -> float:
    return float(number) if abs(number) < _LARGEST else _LARGEST
