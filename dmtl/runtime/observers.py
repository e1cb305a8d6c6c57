"""Who hears of a run while it lasts, and what it returns at its end."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import TransportError
from dmtl.core.node import NodeState
from dmtl.results._defence_table import Influence
from dmtl.results.recorder import observe
from dmtl.runtime.evaluation import Evaluation

__all__ = [
    "History",
    "LastSteps",
    "Message",
    "Observer",
    "Outcome",
    "Reason",
    "RunWarning",
    "TrustLog",
    "Warner",
    "warn",
]

Reason = Literal["rounds", "goal", "time", "signal", "left", "death"]
"""why a run has ended: all rounds are done, its method has terminated, its seconds are over, a signal has stopped it,
all neighbours have left, or it cannot go on without a rank that has died"""


class RunWarning(UserWarning):
    """Something may make the result of a run other than expected."""


def warn(texts: Iterable[str], category: type[Warning] = RunWarning) -> None:
    """Issue warnings at the nearest line outside dmtl and its decorators."""
    frame = sys._getframe()
    level = 1
    while frame.f_back and str(frame.f_globals.get("__name__")).partition(".")[0] in ("dmtl", "contextlib"):
        frame = frame.f_back
        level = level + 1
    for text in texts:
        warnings.warn(text, category, stacklevel=level)


class Message(NamedTuple):
    """A sentence for the user."""

    text: str
    warning: bool = False
    urgent: bool = False
    """whether even a quiet run shows it; any process may have such a one, and only the first has the others"""


class LastSteps(NamedTuple):
    """How far a process is with personalising its ranks and their silent twins."""

    done: int
    total: int
    seconds_left: float


class Observer:
    """Hears of a run; every method does nothing by default."""

    def on_begin(self) -> None:
        """Take note that the run has passed its checks, before any other sentence about it."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Take an evaluation."""

    def on_last_steps(self, progress: LastSteps) -> None:
        """Take the progress of personalising; while none is done, it is a prediction."""

    def on_message(self, message: Message) -> None:
        """Take a sentence for the user."""

    def close(self) -> None:
        """Take note that no evaluation follows."""


class Warner(Observer):
    """Issues each warning at once, for a run that the caller's own loop drives."""

    def on_message(self, message: Message) -> None:
        """Warn of a warning."""
        if message.warning:
            warn([message.text])


class History(Observer):
    """Keeps the losses and metrics of all evaluations."""

    def __init__(self) -> None:
        self._rows: dict[int, dict[int, Mapping[str, float]]] = {}
        """round -> rank -> numbers"""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the numbers."""
        ranks = [node.view.rank for node in evaluation.nodes]
        self._rows.setdefault(evaluation.round, {}).update(zip(ranks, evaluation.numbers, strict=True))

    def arrays(self) -> dict[str, NDArray[Any]]:
        """Return "round" (m,), and (m, ranks) for the loss and each metric; NaN where a rank lacks a number."""
        rounds = sorted(self._rows)
        rows = [self._rows[round] for round in rounds]
        ranks = sorted({rank for row in rows for rank in row})
        arrays: dict[str, NDArray[Any]] = {"round": np.array(rounds)}
        for name in dict.fromkeys(name for row in rows for numbers in row.values() for name in numbers):
            arrays[name] = np.array([[row.get(rank, {}).get(name, np.nan) for rank in ranks] for row in rows])
        return arrays


class TrustLog(Observer):
    """Keeps how each rank has judged its neighbours' messages, for the verdict on a run without files."""

    def __init__(self) -> None:
        self.rounds: dict[int, list[dict[str, Any]]] = {}
        """rank -> the ``round`` of each evaluation, with what ``recorder.observe`` has seen in it"""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the trust and the status of each message."""
        for node, seen in zip(evaluation.nodes, evaluation.of_all(observe), strict=True):
            event = {"round": evaluation.round, "trust": np.array(seen["trust"]), "status": tuple(seen["status"])}
            self.rounds.setdefault(node.view.rank, []).append(event)


class Outcome(NamedTuple):
    """How a run has ended in this process."""

    states: Sequence[NodeState]
    """of the nodes of this process; empty if a resumed run was finished already"""
    history: Mapping[str, NDArray[Any]]
    """``History.arrays``; empty unless it was asked for"""
    warnings: tuple[str, ...]
    reason: Reason
    round: int
    ending: str = ""
    """how near the run came to its goal; empty if it has none"""
    unconverged: str = ""
    """the ``ending`` or the warning that says that more rounds would give other models; empty if there is none"""
    signal: int = 0
    folder: Path | None = None
    cut_off: bool = False
    """whether an edge between honest ranks fell silent, and was still missing at the end"""
    influences: Mapping[int, Influence] = {}
    """what the attack did to each honest rank; empty unless that was measured"""
    falling: str = ""
    """the sentence that says that the losses were still falling, where that is no reason for a warning"""

    @property
    def stopped(self) -> bool:
        """Whether the run was stopped before its end."""
        return self.reason in ("signal", "left", "death")

    @property
    def exit_code(self) -> int:
        """What the command line returns."""
        if self.reason == "death" or (self.cut_off and not self.stopped):
            return TransportError.exit_code
        return 128 + self.signal if self.stopped else 0

    def warn(self, unconverged: type[Warning] = RunWarning) -> None:
        """Issue all warnings; ``unconverged`` is the category for models that have not converged."""
        warn(text for text in self.warnings if text != self.unconverged)
        warn(filter(None, [self.unconverged]), unconverged)
