"""Times the personalising last step, which can take as long as all rounds of a process with many ranks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from time import monotonic

from dmtl.algorithms.wrappers._personalised.method import watch_last_steps
from dmtl.core.node import Node
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import LastSteps, Observer
from dmtl.runtime.progress import LONG

__all__ = ["LastStepClock"]

_RANKS_PER_TRIAL = 50
_MOST_TRIALS = 20
"""To predict the time, one in ``_RANKS_PER_TRIAL`` ranks tries the last step early, but at most this many ranks."""


class LastStepClock(Observer):
    """Reports to the ``observers`` the predicted time of the last steps of a process, and then their progress."""

    def __init__(self, nodes: Sequence[Node], has_twin: bool, observers: Sequence[Observer]) -> None:
        self._total = (1 + has_twin) * sum(not getattr(node.algorithm, "skips_last_step", False) for node in nodes)
        self._observers = observers
        self._began = monotonic()
        self._trials = 0
        self._done = 0
        self._seconds = 0.0

    def watch(self) -> AbstractContextManager[None]:
        """Return a context manager within which the last steps are timed."""
        return watch_last_steps(self._time_step)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Predict the time of the last steps once, by trying them on a sample of the nodes.

        This happens only after the first round, and only if the run has lasted long enough to show its progress.
        """
        trial_count = min(len(evaluation.nodes) // _RANKS_PER_TRIAL, _MOST_TRIALS)
        if self._trials or self._done or not (trial_count and evaluation.round) or monotonic() - self._began < LONG:
            return
        self._trials = trial_count
        indices = [trial * len(evaluation.nodes) // trial_count for trial in range(trial_count)]
        sample = [(evaluation.nodes[index], evaluation.states[index]) for index in indices]
        start_time = monotonic()
        # The step is pure, and its result is dropped. A failure on these early models must not end the run.
        with watch_last_steps(nullcontext), suppress(ArithmeticError, ValueError):
            for node, state in sample:
                node.algorithm._finish(state.model, node.task)
            self._seconds = monotonic() - start_time
            self._report()

    @contextmanager
    def _time_step(self) -> Iterator[None]:
        start_time = monotonic()
        yield
        if self._done < self._total:  # A batch may repeat the step of a member to check its result.
            self._done += 1
            self._seconds += monotonic() - start_time
            self._report()

    def _report(self) -> None:
        seconds_per_step = self._seconds / (self._trials + self._done)
        progress = LastSteps(self._done, self._total, seconds_per_step * (self._total - self._done))
        for observer in self._observers:
            observer.on_last_steps(progress)
