"""The observers that follow a run while it lasts, and the outcome that it returns at its end.

The last steps are those that personalise the models after the rounds. The twin is a copy of an attacked run in
which the attackers are honest.
"""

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
from dmtl.inputs.text import add_nodes
from dmtl.results.recorder import collect_diagnostics
from dmtl.results.scores.defence_table import Influence
from dmtl.runtime.evaluation import Evaluation

Reason = Literal["rounds", "goal", "time", "signal", "left", "death"]
"""The reason why a run has ended: all rounds are done, its method has terminated, its time limit is reached, a signal
has stopped it, all neighbours have left, or it cannot go on without a rank that has died."""


class RunWarning(UserWarning):
    """A warning that the result of a run may differ from what the user expects."""


def issue_warnings(texts: Iterable[str], category: type[Warning] = RunWarning) -> None:
    """Issue warnings at the nearest line outside dmtl, its decorators and PyTorch, which calls its hooks."""
    frame = sys._getframe()
    level = 1
    while frame.f_back and str(frame.f_globals.get("__name__")).partition(".")[0] in ("dmtl", "contextlib", "torch"):
        frame = frame.f_back
        level = level + 1
    for text in texts:
        warnings.warn(text, category, stacklevel=level)


class Message(NamedTuple):
    """A sentence for the user."""

    text: str
    warning: bool = False
    urgent: bool = False
    """Whether even a quiet run shows it. Any process may emit urgent messages, and only the first emits the rest.
    """
    nodes: tuple[str, ...] = ()

    @property
    def shown_text(self) -> str:
        """The text with the node of each rank that it names."""
        return add_nodes(self.text, self.nodes)


class LastSteps(NamedTuple):
    """The progress of a process in personalising the models of its ranks and of their twins."""

    done: int
    total: int
    seconds_left: float


class Observer:
    """The base class of objects that receive the events of a run. Every method does nothing by default."""

    def on_begin(self) -> None:
        """Handle the start of a run that has passed its checks, before any other message about it."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Handle an evaluation."""

    def on_last_steps(self, progress: LastSteps) -> None:
        """Handle the progress of personalising. Until a step is done, the time left is a prediction."""

    def on_message(self, message: Message) -> None:
        """Handle a message for the user."""

    def close(self) -> None:
        """Handle the end of the run, after which no evaluation follows."""


class Warner(Observer):
    """Issues each warning at once, for a run that the caller's own loop drives."""

    def on_message(self, message: Message) -> None:
        """Issue a Python warning if the message is a warning."""
        if message.warning:
            issue_warnings([message.shown_text])


class History(Observer):
    """Keeps the losses and metrics of all evaluations."""

    def __init__(self) -> None:
        self._rows: dict[int, dict[int, Mapping[str, float]]] = {}
        """The loss and the metrics, by round and then by rank."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Store the loss and the metrics of each node."""
        ranks = [node.view.rank for node in evaluation.nodes]
        self._rows.setdefault(evaluation.round, {}).update(zip(ranks, evaluation.numbers, strict=True))

    def to_arrays(self) -> dict[str, NDArray[Any]]:
        """Return the m evaluated rounds under "round", and an array (m, ranks) for the loss and for each metric.

        An entry is NaN if the rank has no such value in that round.
        """
        rounds = sorted(self._rows)
        rows = [self._rows[round] for round in rounds]
        ranks = sorted({rank for row in rows for rank in row})
        arrays: dict[str, NDArray[Any]] = {"round": np.array(rounds)}
        for name in dict.fromkeys(name for row in rows for metrics in row.values() for name in metrics):
            arrays[name] = np.array([[row.get(rank, {}).get(name, np.nan) for rank in ranks] for row in rows])
        return arrays


class TrustLog(Observer):
    """Keeps how each rank has judged its neighbours' messages, for the verdict on a run without files."""

    def __init__(self) -> None:
        self.rounds: dict[int, list[dict[str, Any]]] = {}
        """For each rank, the ``round`` of each evaluation with the trust and the status of its messages."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the trust and the status of each message."""
        for node, observation in zip(evaluation.nodes, evaluation.map_nodes(collect_diagnostics), strict=True):
            event = {
                "round": evaluation.round,
                "trust": np.array(observation["trust"]),
                "status": tuple(observation["status"]),
                "online_rows": observation.get("online_rows"),
            }
            self.rounds.setdefault(node.view.rank, []).append(event)


class Outcome(NamedTuple):
    """The result of a run in this process."""

    states: Sequence[NodeState]
    """The final states of this process's nodes. There are none if a resumed run was already finished."""
    history: Mapping[str, NDArray[Any]]
    """The result of ``History.to_arrays``, which is empty unless the history was requested."""
    warnings: tuple[str, ...]
    reason: Reason
    round: int
    ending: str = ""
    """A sentence on how near the run came to its stopping criterion, or an empty string if it has none."""
    unconverged: str = ""
    """The ``ending`` or the warning that says that more rounds would change the models, or an empty string."""
    signal: int = 0
    folder: Path | None = None
    cut_off: bool = False
    """Whether an edge between honest ranks fell silent, and was still missing at the end."""
    influences: Mapping[int, Influence] = {}
    """The influence of the attack on each honest rank, which is empty unless it was measured."""
    falling: str = ""
    """A sentence that says that the losses were still falling, if that is no reason for a warning."""
    baselines: Mapping[int, Mapping[str, float]] = {}
    """The test metrics of the neural networks that have learnt alone beside the run, by rank."""

    @property
    def stopped(self) -> bool:
        """Whether the run was stopped before its end."""
        return self.reason in ("signal", "left", "death")

    @property
    def exit_code(self) -> int:
        """The exit code of the command line."""
        if self.reason == "death" or (self.cut_off and not self.stopped):
            return TransportError.exit_code
        return 128 + self.signal if self.stopped else 0

    def warn(self, unconverged: type[Warning] = RunWarning) -> None:
        """Issue all warnings; ``unconverged`` is the category for models that have not converged."""
        issue_warnings(text for text in self.warnings if text != self.unconverged)
        issue_warnings(filter(None, [self.unconverged]), unconverged)
