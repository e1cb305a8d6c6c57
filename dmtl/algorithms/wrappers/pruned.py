"""The last step against backdoors: a perceptron's first layer loses the directions that no honest rows support.

Theory of operation
-------------------
Training corrects no weight in a direction in which the rows hardly vary, so that is where a backdoor lasts. A rank's
*pruned* layer is its first layer shrunk in those directions. Its neighbours' rows vary in some of them, and what the
rank has learnt there is worth keeping. So in every 25th round the ranks send their pruned models in place of a step of
the method, and each stores the trimmed mean of the pruned layers, the *vote*. After the last round it prunes its layer,
and refills it towards the vote.

Whatever the messages are, the step moves the layer no further than pruning alone would. The method's own state is never
changed, and the rounds of the vote do not depend on the length of the run. A run that is given more rounds therefore
equals one that had them from the start.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Task, Vec, View

VOTE_PERIOD = 25
"""The rounds from one vote to the next. The default lengths of a run, 100 and 300 rounds, are multiples of it."""
_THRESHOLD = 7e-4
"""The variance at which a direction keeps half of its weights, as a share of the rows' mean squared norm.

On watch and HAR a higher one cost honest accuracy, and on Fashion-MNIST a lower one left more of a backdoor.
"""
_THRESHOLD_FACTORS = (1.0, 0.3, 0.1, 0.03)
"""The factors on that threshold which the last step tries, for labels that depend on a direction of low variance."""
_MAX_ERROR_RISE = 0.05
"""The rise of the training error rate beyond which a threshold is too high for a rank."""
_MAX_CLASS_ERROR_RISE = 0.1
"""The same for each class, beyond one row, since a rare class could vanish within the limit above.

It counts probabilities, because a few training rows stay on the right side long after new ones have crossed over.
"""
_MAX_ROWS = 4096
"""The number of training rows, evenly spaced, from which the directions are estimated."""


class State(NamedTuple):
    """The method's state and the latest vote."""

    x: Vec
    """(d,) The method's model, or after the last round the pruned and refilled one."""
    inner: Any
    vote: Vec
    """The weights of the first layer that the latest vote has given, or none before the first vote."""
    is_finished: bool = False


class Support:
    """The directions in which the training rows of one perceptron vary."""

    def __init__(self, task: Any) -> None:
        self._task = task
        layer = next(iter(task.layers.values()))
        self._features, self._units = layer.shape[0] - 1, layer.shape[1]
        self.weights = slice(0, self._features * self._units)
        """The indices of the first layer's weights in a model. Its biases follow."""

    @cached_property
    def _spectrum(self) -> tuple[Vec, Mat, Vec]:
        """The mean (p,) of the rows, their principal directions (r, p), and the relative variance (r,) along each."""
        rows = self._task.parts.train.x
        rows = rows[:: -(-len(rows) // _MAX_ROWS)]
        mean = rows.mean(axis=0)
        _, singular_values, directions = np.linalg.svd(rows - mean, full_matrices=False)
        return mean, directions, singular_values**2 / len(rows) / (np.vecdot(rows, rows).mean() or 1.0)

    def prune(self, model: Vec) -> Vec:
        """Return a model without the weights that the rows do not support."""
        return self._remove(model, model[self.weights], _THRESHOLD)

    def refill(self, model: Vec, vote: Vec) -> Vec:
        """Return a model whose unsupported weights are those of the ``vote``.

        It takes the highest threshold that nearly keeps the fit to the training rows of each class, and otherwise none.
        """
        removed_length = np.linalg.norm(model[self.weights] - self.prune(model)[self.weights])
        difference = model[self.weights] - vote
        if (length := np.linalg.norm(difference)) > removed_length:
            difference *= removed_length / length
        _, error = self._task.surprise(model)
        class_sizes = self._task.parts.train.y.sum(axis=0)
        max_mistakes = self._task.expect_mistakes(model) + _MAX_CLASS_ERROR_RISE * class_sizes + 1
        for factor in _THRESHOLD_FACTORS:
            refilled_model = self._remove(model, difference, factor * _THRESHOLD)
            keeps_classes = (self._task.expect_mistakes(refilled_model) <= max_mistakes).all()
            if keeps_classes and self._task.surprise(refilled_model)[1] <= error + _MAX_ERROR_RISE:
                return refilled_model
        return model

    def _remove(self, model: Vec, weights: Vec, threshold: float) -> Vec:
        """Return a model less the unsupported part of ``weights``. The mean row keeps its activations."""
        mean, directions, variances = self._spectrum
        matrix = weights.reshape(self._features, self._units)
        kept_shares = variances / (variances + threshold)
        unsupported = matrix - directions.T @ (kept_shares[:, None] * (directions @ matrix))
        result = model.copy()
        result[self.weights] -= unsupported.ravel()
        result[self.weights.stop : self.weights.stop + self._units] += mean @ unsupported
        return result


def is_vote_due(round: int) -> bool:
    """Return whether the ranks vote in a round. A default run ends with one ordinary round after a vote."""
    return round % VOTE_PERIOD == VOTE_PERIOD - 2


@dataclass(frozen=True, slots=True, eq=False)
class Pruned(Wrapped[State]):
    """A method whose message is one model of a perceptron, with the last step against backdoors."""

    inner: Algorithm[Any]
    rounds: int
    """The length of the run."""
    support: Support = field(repr=False)
    has_borrowed: Callable[[Any], bool] = field(repr=False)
    """Whether a state of the method holds anything from a neighbour. A model that does not is left as it is."""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method at ``x0``."""
        return self.wrap_state(self.inner.init(x0, task, view), task, view)

    def wrap_state(self, inner: Any, task: Task, view: View) -> State:
        """Return this wrapper's state around the method's state ``inner``, before any vote."""
        return State(inner.x, inner, np.zeros(0, inner.x.dtype))

    def send(self, state: State, view: View) -> tuple[Any, ...] | Block:
        """Send the method's message, or for a vote the pruned model."""
        if is_vote_due(view.round):
            return (self.support.prune(state.inner.x),)
        return self.inner.send(state.inner, view)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step or count the vote. After the last round, prune and refill the model."""
        if is_vote_due(view.round):
            state = State(state.inner.x, state.inner, self._count_vote(state.vote, inbox, view))
        else:
            inner = self.inner.step(state.inner, inbox, mix, task, view)
            state = State(inner.x, inner, state.vote)
        return self._finish(state, task, view) if view.round + 1 >= self.rounds else state

    def _count_vote(self, last_vote: Vec, inbox: Inbox, view: View) -> Vec:
        """Return the trimmed mean of the pruned first layers of this rank and of its neighbours.

        If so few have arrived that all would be trimmed, the ``last_vote`` stays. Pruning without any refill would
        discard what the rank has learnt from its neighbours.
        """
        from dmtl.algorithms.auto.median_pull.vote import compute_vote, count_minority  # Other runs need not load it.

        first_layer = self.support.weights
        own_weights = inbox.rows[0][0, first_layer]
        is_present = inbox.valid & (view.weights[1:] > 0)
        minority = count_minority(view.weights)
        if is_present.sum() <= minority:
            return last_vote
        others = inbox.messages[:, 0, first_layer]
        return own_weights + compute_vote(own_weights, others, is_present, is_present * 1.0, minority, False)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the method's metrics. After a vote the trust is unknown, since no screen has judged its messages."""
        metrics = self.inner.metrics(state.inner, view)
        if is_vote_due(view.round - 1):
            return {**metrics, "trust": np.full(len(view.sources), np.nan), "distance": []}
        return metrics

    def _finish(self, state: State, task: Task, view: View) -> State:
        """Return the state with the pruned and refilled model, unless there was no vote or nothing was borrowed."""
        if state.is_finished or not (state.vote.size and self.has_borrowed(state.inner)):
            return state
        return state._replace(x=self.support.refill(state.inner.x, state.vote), is_finished=True)

    def _get_iterate(self, state: State) -> Vec:
        """Return the method's own model, which the last step does not change."""
        return self.inner._get_iterate(state.inner)

    def predictors(self, state: State) -> tuple[Mat, Vec]:
        """Return the pruned model or, before the end of the run, the method's predictors."""
        return (state.x[None], np.ones(1)) if state.is_finished else self.inner.predictors(state.inner)

    def evaluate(self, state: State, task: Task) -> Mapping[str, float]:
        """Return the metrics of the pruned model or, before the end of the run, the method's."""
        return task.evaluate(state.x) if state.is_finished else self.inner.evaluate(state.inner, task)
