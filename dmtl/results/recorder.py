"""Writes the files of one rank while it runs: evaluations, other events, and the final state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import lru_cache
from time import perf_counter
from typing import Any

import msgspec
import numpy as np

from dmtl._inputs.kinds import BEYOND_GUARANTEE, find_kind
from dmtl.core.message_status import WORDS, worded
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Algorithm, Inbox, Needs, Task, Vec
from dmtl.experiment._alone import score_alone
from dmtl.experiment._defence.cut_warnings import find_cut_off
from dmtl.experiment._defence.powerless import find_powerless
from dmtl.experiment._defence.safeguard import name_defence
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import Model
from dmtl.experiment.specs import describe as describe_component
from dmtl.formats.host_files import HostFiles
from dmtl.formats.table import FORMAT
from dmtl.legacy.keys import of_round
from dmtl.results._defence_table import Influence
from dmtl.results._model.class_scores import PROBABILISTIC_LOSSES, ClassScores, score_classes
from dmtl.results.claim import check_successor
from dmtl.results.final import final_members
from dmtl.results.folder import environment, writing
from dmtl.tasks.rows import RowTask, weighted_sum

__all__ = ["Recorder", "begin_all", "describe_defence", "finish_all", "observe", "record_all", "score_test_rows"]


class Recorder:
    """The events of one rank; a context manager around its run."""

    def __init__(
        self, files: HostFiles, plan: Plan, node: Node, number: int, resumed: int | None = None, begin: bool = True
    ) -> None:
        """``number`` is that of this start (``claim``); ``resumed`` the round of a resumed run, None for a new one.

        ``begin``: it writes its first event now.
        """
        self.files = files
        self._number = number
        self._plan = plan
        self._node = node
        self._view = node.view
        self._began = perf_counter()
        if begin:
            _begin([self], resumed)

    def _write(self, event: str, **values: Any) -> None:
        """Append one event; NaN and infinity become null."""
        with writing(self.files.folder):
            self.files.log(self._view.rank, {"event": event, **values})

    def __enter__(self) -> Recorder:
        return self

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if error is not None:
            # The name of a file in it need not be Unicode.
            self._write("failed", error=f"{type(error).__name__}: {error}".encode(errors="replace").decode())

    @property
    def neighbours(self) -> set[int]:
        """The ranks at the other ends of this rank's links."""
        return {*self._view.sources, *self._view.targets}

    def note(self, event: str, **values: Any) -> None:
        """Write another event, with the time."""
        self._write(event, **values, seconds=perf_counter() - self._began)

    def _introduction(self, plan: Plan) -> dict[str, Any]:
        rank = self._view.rank
        return {
            "label": plan.label(rank),
            "byzantine": rank in plan.byzantine,
            "sources": self._view.sources,
            "targets": self._view.targets,
            "parameters": self._node.task.dim,
            "message": self._node.message_shape,
        }


def observe(node: Node, state: NodeState) -> dict[str, Any]:
    """Return what an evaluation says of the messages and the method of any node of the run, or of a batch."""
    view = state.view
    inbox = state.inbox
    valid = inbox.valid
    is_screened = Needs.UNSCREENED not in node.algorithm.needs
    values: dict[str, Any] = {
        "trust": view.trust,
        "status": worded(inbox.age, valid, view.trust, state.status) if view.round else (),
        "age": inbox.age,
        "rejected": valid.size - np.count_nonzero(valid) if view.round else 0,
        "distance": _distances(inbox) if view.round and is_screened and inbox.rows else (),
        **node.algorithm.metrics(state.model, view),
        **_bound(node, state),
    }
    if len(values["trust"]) and np.isnan(values["trust"]).all():
        values["status"] = ()  # The method judged no message in this round.
    return values


def begin_all(files: HostFiles, plan: Plan, nodes: Sequence[Node], number: int, resumed: int | None) -> list[Recorder]:
    """Return the recorders of the nodes of a process, whose first events are written."""
    recorders = [Recorder(files, plan, node, number, begin=False) for node in nodes]
    _begin(recorders, resumed)
    return recorders


def _begin(recorders: Sequence[Recorder], resumed: int | None) -> None:
    files = recorders[0].files
    plan = recorders[0]._plan
    # ``files.read_events`` adds up the seconds, and ``find_absent_ranks`` compares the numbers of the starts.
    again = {} if resumed is None else {"resumed": resumed, "seconds": 0.0, "start_number": recorders[0]._number}
    common = again | _describe_run(plan) | {"defence": name_defence(plan)}
    notes = describe_defence(plan)
    alone = {} if resumed else score_alone(plan, [recorder._node for recorder in recorders])

    def introduce(recorder: Recorder) -> tuple[int, dict[str, Any]]:
        rank = recorder._view.rank
        recorder._began = perf_counter()  # The baseline is no part of the method's time.
        own = recorder._introduction(plan) | notes.get(rank, {}) | ({"alone": alone[rank]} if rank in alone else {})
        return rank, {"event": "start", "format": FORMAT, **own, **common}

    with writing(files.folder):
        files.log_all(map(introduce, recorders))


def describe_defence(plan: Plan) -> dict[int, dict[str, Any]]:
    """Return what the first events of Byzantine and of cut-off ranks record for the table of the defence."""
    clauses = {"weakness": plan.weakness, "guarantee": plan.guarantee}
    powerless = find_powerless(plan.method, plan.byzantine)
    notes = {rank: clauses | {"powerless": powerless.get(rank, "")} for rank in plan.byzantine}
    return {**notes, **{rank: {"cut_off": True} for rank in find_cut_off(plan)}}


def _describe_run(plan: Plan) -> dict[str, Any]:
    """Return what the first events of all ranks of a process have in common."""
    method = plan.absolute_method
    # Where strengths are relative, the configuration does not tell the numbers.
    known: dict[str, Any] = {} if method is plan.method else {"algorithm": describe_component("algorithm", method)}
    if BEYOND_GUARANTEE.intersection(map(find_kind, plan.warnings)):
        known["beyond_guarantee"] = True
    return {**known, "identity": plan.data_identity, "run": plan.run_identity, **environment()}


def record_all(
    recorders: Sequence[Recorder],
    round: int,
    numbers: Sequence[Mapping[str, float]],
    observed: Sequence[Mapping[str, Any]],
    more: Sequence[Mapping[str, float]],
) -> None:
    """Write an evaluation of each node of a process: its loss and metrics, ``observe``, and ``more``.

    Raises ResultsError if another run has taken over the folder.
    """
    files = recorders[0].files
    now = perf_counter()
    check_successor(files.folder, recorders[0]._number)

    def events() -> Iterator[tuple[int, dict[str, Any]]]:
        for recorder, own, seen, added in zip(recorders, numbers, observed, more, strict=True):
            sent = recorder._node.bytes_sent(round)
            seconds = now - recorder._began
            status = _describe_status(tuple(seen["status"]), seen["rejected"])
            line = {"event": "round", "round": round, **own, "bytes": sent, "seconds": seconds, **seen, **added}
            line.update(status)
            yield recorder._view.rank, line

    with writing(files.folder):
        files.log_all(events())


@lru_cache(maxsize=256)
def _describe_status(codes: tuple[int, ...], rejected: int) -> dict[str, Any]:
    """Return the status of each message in words, and the former keys; most nodes have the same."""
    status = [WORDS[code] for code in codes]
    return {"status": status, **of_round({"status": status, "rejected": rejected})}


def finish_all(
    recorders: Sequence[Recorder],
    states: Sequence[NodeState],
    influences: Mapping[int, Influence],
    models: Mapping[str, Model] | None = None,
) -> None:
    """Write the final states of a process, and once they are on the disk the last events."""
    files = recorders[0].files
    pairs = list(zip(recorders, states, strict=True))
    check_successor(files.folder, recorders[0]._number)

    def end(recorder: Recorder, state: NodeState) -> dict[str, Any]:
        seconds = perf_counter() - recorder._began
        node = recorder._node
        results: dict[str, Any] = _bound(node, state)
        if scores := score_test_rows(recorder._plan, node.task, node.algorithm, state.model):
            results["test_classes"] = msgspec.to_builtins(scores)
        if recorder._plan.config.tune:
            from dmtl.algorithms.wrappers._search_record import list_searches

            results["tuning"] = msgspec.to_builtins(list_searches(recorder._node.algorithm, state.model))
        if influence := influences.get(state.view.rank):
            results["influence"] = asdict(influence)
        return {"event": "end", "round": state.view.round, **results, "seconds": seconds}

    with writing(files.folder):
        files.add_all(final_members(recorders[0]._plan, [recorder._node for recorder in recorders], states, models))
        files.sync()
        files.log_all((state.view.rank, end(recorder, state)) for recorder, state in pairs)


def score_test_rows(plan: Plan, task: Task, algorithm: Algorithm[Any], state: Any) -> ClassScores | None:
    """Return log loss, AUC and calibration on a rank's test rows, if it predicts the probabilities of classes."""
    probabilistic = plan.pool.classes and (plan.config.task or {}).get("name") in PROBABILISTIC_LOSSES
    if not (probabilistic and isinstance(task, RowTask) and len(task.parts.test.y)):
        return None
    models, shares = algorithm.predictors(state)
    with np.errstate(all="ignore"):  # A model under attack may overflow.
        probabilities = weighted_sum(shares, [task.predictions(model) for model in models])
    if not np.isfinite(probabilities).all():
        return None
    test = task.parts.test
    labels = test.y.argmax(axis=1) if test.y.ndim == 2 else test.y > 0
    return score_classes(probabilities, labels, test.weights)


def _bound(node: Node, state: NodeState) -> dict[str, float]:
    """Return the proven bound on the optimality gap, where the method has one."""
    gap = node.algorithm.optimality_gap(state.model)
    return {} if gap is None else {"bound": gap}


def _distances(inbox: Inbox) -> Vec:
    """Return (k,) the distance of each neighbour's first vector from the local one."""
    own, *others = inbox.rows[0]
    with np.errstate(all="ignore"):  # A malicious message may overflow.
        distances: Vec = np.sqrt(
            np.array([gap.dot(gap) for row in others for gap in (row - own,)], np.float64, like=own)
        )
    return distances
