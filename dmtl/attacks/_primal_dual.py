"""The aims of 'forge' that use the layout of a message of 'empirical-bayes'.

Such a message has F folds of 1 + r vectors, the mean and the directions, and then the votes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

import numpy as np

from dmtl.attacks._received import Rushing, honest_messages, honest_targets
from dmtl.attacks.minimisers import TargetVectors
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import NETWORK, Purpose, stream
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Task, Vec, View

__all__ = ["Echo", "Pull", "shift_votes"]

_RIGID = 9 * np.array([-1.0, -1.0, -1.0, 1.0, 1.0, -1.0, 1.0, 1.0])
"""change of the votes that leaves a task no variance with which to correct the mean, and widens the balls of duals"""
_MEAN_SCALE = 3
"""index of the vote that is refused outside of [0, 2]"""
_LOG_DOF = 6
"""index of the vote that is refused below 0"""
_PULL = 0.4
"""share of the distance of full trust by which a message is moved: a tenth fills the ball of a dual in the long run"""
_ECHO = 0.75
"""the same for the one fold that an echo changes"""
_WEAK = 0.5
"""eigenvalue, in mean eigenvalues, along which a pull does most harm: rows resist little, and predictions still move"""
_PROBE = 1e6
"""length of a change whose trust is asked for, in lengths of the message: far beyond the distance of full trust"""
_FIRST_STEP = 2
"""the round in which a rank sends the result of its first gradient step"""


def shift_votes(vectors: Mat, change: Vec) -> None:
    """Add ``change`` (8,) to the votes in ``vectors``, as far as a receiver accepts them."""
    votes = vectors.reshape(-1)[: len(change)]
    votes += change
    votes[_MEAN_SCALE] = np.clip(votes[_MEAN_SCALE], 0, 2)
    votes[_LOG_DOF] = max(votes[_LOG_DOF], 0)


@dataclass(frozen=True, slots=True)
class _Aimed(Rushing):
    """The attack of one round, with the attacker's own honest copy of the method."""

    method: Algorithm[Any]
    state: Any
    folds: int

    def _split_folds(self, message: Mat, task: Task) -> Block:
        """Return the means and directions (F, 1 + r, d) of a contiguous ``message`` (f, d), as a view of it."""
        return message[: -self.method.message_votes(task)].reshape(self.folds, -1, task.dim)

    def _scale_to_trust(self, change: Block, honest: Mat, task: Task) -> Block:
        """Scale ``change`` (..., d) to the root mean square length up to which the copy's screen gives full trust.

        Beyond that length trust falls with the fourth power, so a single remote probe reveals it.
        """
        lengths = np.linalg.norm(change, axis=-1, keepdims=True)
        if not lengths.any():
            return np.zeros_like(change)
        probe = honest.astype(np.float64)
        common = self._split_folds(probe, task)
        remote = _PROBE * (np.abs(common).max() or 1.0) * change / np.where(lengths > 0, lengths, 1)
        common += remote.reshape(-1, task.dim)[np.arange(common[..., 0].size) % lengths.size].reshape(common.shape)
        scaled: Block = remote * self.method.acceptance(self.state, probe[None])[0] ** 0.25
        return scaled


@dataclass(frozen=True, slots=True)
class Pull(_Aimed):
    """Pull the mean along a common vector where rows resist little, turn or erase directions, and vote for rigidity."""

    erases_directions: bool

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = outbox.copy()
        targets = honest_targets(inbox, view)
        if not targets:
            return malicious, memory
        received = honest_messages(inbox, view)
        slopes = task.dim - task.intercepts
        draws = stream(view.seed, Purpose.COLLUSION, NETWORK).standard_normal(
            self._split_folds(outbox[0], task).shape[1:]
        )
        draws[:, slopes:] = 0
        if not memory.rows.size:  # The direction is the same in every round.
            memory = TargetVectors(_filter_weak(draws[0], cast(Likelihood, task))[None])
        mean_change = self._scale_to_trust(memory.rows[0], outbox[0], task)
        for row, source in targets:
            message = received[source].copy()
            common = self._split_folds(message, task)
            direction_change = -common[:, 1:] if self.erases_directions else draws[1:]
            common[:, 1:] += _PULL * self._scale_to_trust(direction_change, outbox[row], task)
            common[:, 0] += _PULL * mean_change
            shift_votes(message[-self.method.message_votes(task) :], _RIGID)
            malicious[row] = message
        return malicious, memory


@dataclass(frozen=True, slots=True)
class Echo(_Aimed):
    """Return a target's own gradient into the one fold that should be free of its rows."""

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = outbox.copy()
        received = honest_messages(inbox, view)
        steps = memory.rows.copy() if memory.rows.size else np.zeros((len(outbox), task.dim))
        for row, source in honest_targets(inbox, view):
            message = received[source].copy()
            common = self._split_folds(message, task)
            fold = view.targets[row] % self.folds
            if view.round == _FIRST_STEP:  # The target's rows have moved all folds but that one.
                steps[row] = np.delete(common[:, 0], fold, axis=0).mean(axis=0) - common[fold, 0]
                steps[row, task.dim - task.intercepts :] = 0
            common[fold] += _ECHO * self._scale_to_trust(steps[row], outbox[row], task)
            malicious[row, : common[..., 0].size] = common.reshape(-1, task.dim)
        return malicious, TargetVectors(steps)


def _filter_weak(vector: Vec, task: Likelihood) -> Vec:
    """Return ``vector`` (d,) with less weight in the directions where the attacker's own rows vary much.

    The filter is smooth, so that colluders with different rows still pull the same way.
    """
    _, moments, scores = task.expansion(np.zeros(task.dim))
    if task.intercepts:
        moments = moments[:-1, :-1] - np.outer(moments[-1, :-1], moments[-1, :-1]) / moments[-1, -1]
    if not np.trace(moments) > 0:
        return vector
    weights = vector[: task.dim - task.intercepts].reshape(len(moments), len(scores))
    if len(scores) > 1:  # A change of all scores alike changes no prediction.
        weights = weights - weights.mean(axis=1, keepdims=True)
    shifted = moments * (len(moments) / np.trace(moments)) + _WEAK * np.eye(len(moments))
    return np.append(np.linalg.solve(shifted, weights), np.zeros(task.intercepts))
