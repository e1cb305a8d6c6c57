"""Decides when an asynchronous rank has heard enough to take a step of a method with a schedule.

Theory of operation
-------------------
``empirical-bayes`` and ``laplacian:strength=auto`` do different things in different rounds, and have few of them. A
rank that never waited would spend them all while its first messages travel. So it steps once two thirds of its
neighbours have sent news, or one of two. With only half, links of varying delay would let it take ever more steps in
one flight. It also takes only ``MAX_STEPS`` steps on one message, so that slow or distant neighbours take part before
the run is over. It waits for the first message of each, or a quick Byzantine minority could decide the first vote.

Ranks cannot wait in a circle: each sends after every step, so the one whose last step is the oldest gets news from all.
For that, a message which an emulated link loses counts as news too, as it ends the wait of a synchronous round.

A neighbour that has finished or died is not awaited. One that hangs is not awaited either, once the transport has ended
``_MAX_TIME_OUTS`` waits for it, and until it sends again. One time-out would not do, because a healthy neighbour may be
waiting for the same rank.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Sequence
from math import inf

from dmtl.experiment._defence.bounds import has_learnt_strength
from dmtl.experiment.config import Config

__all__ = ["MAX_STEPS", "News", "needs_news"]

MAX_STEPS = 4
"""The number of steps that a rank may take on the same message of a neighbour."""
_MAX_TIME_OUTS = 2


def needs_news(config: Config) -> bool:
    """Return whether the planned method has a schedule. On asynchronous ranks 'auto' chooses 'empirical-bayes'."""
    return config.algorithm["name"] == "empirical-bayes" or has_learnt_strength(config)


class News:
    """The times at which news of a rank's in-neighbours arrive. A neighbour is named by its row in the mailbox."""

    def __init__(self, neighbour_count: int, is_rushing: bool) -> None:
        """A rushing attacker receives before it sends, so it must not wait for its first step."""
        self._arrival_times: list[list[float]] = [[] for _ in range(neighbour_count)]
        self._steps = [MAX_STEPS] * neighbour_count
        """The number of steps taken on the last message of each neighbour."""
        self._may_wait = not is_rushing

    def announce(self, row: int, arrival_time: float) -> None:
        """Record a message that has arrived, or is in flight on an emulated link."""
        insort(self._arrival_times[row], arrival_time)

    def find_step_time(self, has_ended: Sequence[bool]) -> float:
        """Return the time from which the rank may step, or infinity if it needs a message that is not yet announced."""
        awaited_news = sorted(
            (times[0] if times else inf, steps)
            for times, steps, is_over in zip(self._arrival_times, self._steps, has_ended, strict=True)
            if times or (not is_over and steps < MAX_STEPS + _MAX_TIME_OUTS)
        )
        if not (awaited_news and self._may_wait):
            return -inf
        quorum_time = awaited_news[round(2 * len(awaited_news) / 3) - 1][0]
        return max([quorum_time, *(time for time, steps in awaited_news if steps >= MAX_STEPS)])

    def record_step(self, now: float) -> None:
        """Use up the news that have arrived by ``now``."""
        self._may_wait = True
        for row, times in enumerate(self._arrival_times):
            self._steps[row] = 1 if times and times[0] <= now else self._steps[row] + 1
            times[:] = [time for time in times if time > now]
