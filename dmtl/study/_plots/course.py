"""The numbers that figures need of one run, whether it has a folder or is part of a study."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dmtl._inputs.files import read_text
from dmtl.core.errors import DmtlError
from dmtl.core.message_status import WORDS
from dmtl.core.types import Mat, Vec
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import read_models
from dmtl.experiment.user_code import checked
from dmtl.results.folder import json_value, replacing, writing
from dmtl.results.recorder import observe
from dmtl.results.report.hindsight import refuse_code
from dmtl.results.report.metrics import compute_series
from dmtl.results.report.reader import Run
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import Observer, TrustLog

CURVES = "curves"
"""The folder in which a study has a file for each run."""
MOST_RANKS = 200
"""Beyond so many ranks a drawn graph or matrix cannot be read."""
MOST_FEATURES = 30
_LINEAR = ("hinge", "least-squares", "logistic", "negative-binomial", "poisson", "softmax")
_LARGEST_FILE = 2**28


class Member(msgspec.Struct):
    """A rank at the end of a run."""

    rank: int
    label: str
    byzantine: bool
    sources: Sequence[int]
    trust: list[float | None]
    cluster: float | None
    relations: list[float | None] = []
    """Its relation to each rank that has relations; these are the honest ones with a finite model."""
    weights: list[float] = []
    """The size of its coefficients for the features that the course names."""


class Course(msgspec.Struct):
    """The course and the end of a run."""

    curves: dict[str, list[float | None]]
    """The evaluated "rounds", and the mean of each metric over the honest ranks; None where it is not finite."""
    members: list[Member] = []
    features: list[str] = []
    """The features with the largest coefficients."""
    selection: str = ""
    """A sentence that counts the features in use."""
    relation: str = ""
    """What the relations of the members measure."""
    topology: dict[str, Any] = {}

    def __post_init__(self) -> None:
        if not (self.curves.get("rounds") and self.curves.get("bytes")) or len({*map(len, self.curves.values())}) > 1:
            self.curves = {}
        if errors := self.curves.get("test_error"):
            self.curves["accuracy"] = [None if error is None else 1 - error for error in errors]
        related = sum(bool(member.relations) for member in self.members)
        for member in self.members:  # Only a damaged file fails here.
            is_known = all(0 <= rank < MOST_RANKS for rank in (member.rank, *member.sources))
            is_whole = len(member.relations) in (0, max(related, 2)) and len(member.weights) in (0, len(self.features))
            if not (is_known and is_whole and len(member.trust) == len(member.sources)):
                raise ValueError(f"the numbers of rank {member.rank} do not fit together")

    def write(self, study: Path, key: str) -> None:
        """Store the course in the folder of a study."""
        path = _locate(study, key)
        with writing(study):
            path.parent.mkdir(exist_ok=True)
            with replacing(path) as file:
                file.write(msgspec.json.encode(self))


def load_course(study: Path, key: str) -> Course | None:
    """Return the course that a study has stored for a run; None if it is missing or damaged."""
    try:
        return msgspec.json.decode(read_text(_locate(study, key), _LARGEST_FILE), type=Course)
    except (OSError, ValueError):
        return None


def _locate(study: Path, key: str) -> Path:
    return study / CURVES / Path(f"{key}.json").name


def read_course(run: Run) -> Course:
    """Return the course of a run that has a folder."""
    tables = [{**rank.table, "rounds": rank.table["round"]} for rank in run.honest if rank.round >= 0]
    course = Course(_average_ranks(tables), topology=dict(run.config.get("topology", {})))
    if course.curves:
        course.curves["disagreement"] = [*compute_series(run).disagreement]
    if run.size <= MOST_RANKS:
        course.members = [
            Member(one.rank, one.label, one.byzantine, one.sources, one.trust.tolist(), one.last("cluster"))
            for one in run.ranks
        ]
        with suppress(DmtlError, NotImplementedError), checked(refuse_code):  # The run may have no models.
            models = {rank.rank: rank.model for rank in run.honest if rank.model is not None and rank.model.size}
            facts = next(iter(read_models(run.folder, min(models, default=0)).values())).facts
            _add_models(
                course, models, run.algorithm, facts.task, facts.classes, () if facts.mapping else facts.features
            )
    return course


class CourseLog(Observer):
    """Records the course of a run whose ranks are all in this process."""

    def __init__(self, plan: Plan, objective: Callable[[Mat], float] | None = None) -> None:
        """The ``objective`` is a function of the honest ranks' models, which are its columns."""
        self._plan = plan
        self._objective = objective
        self._rows = defaultdict[int, dict[int, dict[str, float]]](dict)
        self._waiting = defaultdict[int, dict[int, Vec]](dict)
        self._judged: dict[int, Mapping[str, Any]] = {}
        self._has_members = plan.topology.size <= MOST_RANKS and not plan.config.seed
        self.objectives: dict[int, float] = {}
        """The objective of each round in which all honest ranks were evaluated."""
        self.models: dict[int, Vec] = {}
        """The newest model of each honest rank."""
        self.newest: Evaluation | None = None
        """The last evaluation, which a study need not compute again."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the numbers of the honest ranks; for the first seed also how all ranks judge their neighbours."""
        self.newest = evaluation
        round = evaluation.round
        bound = evaluation.nodes[0].algorithm.optimality_gap(evaluation.states[0].model)
        common = {"rounds": round} | ({} if bound is None else {"bound": bound})
        for node, state, numbers in zip(evaluation.nodes, evaluation.states, evaluation.numbers, strict=True):
            if (rank := node.view.rank) not in self._plan.byzantine:
                self._rows[rank][round] = {**numbers, **common, "bytes": node.bytes_sent(round)}
                self.models[rank] = state.x
                if self._objective:
                    self._waiting[round][rank] = np.array(state.x, float)
        if self._objective and len(self._waiting[round]) + len(self._plan.byzantine) == self._plan.topology.size:
            models = self._waiting.pop(round)
            self.objectives[round] = self._objective(np.column_stack([models[rank] for rank in sorted(models)]))
        if self._has_members and round:
            for node, seen in zip(evaluation.nodes, evaluation.of_all(observe), strict=True):
                if node.message_shape[0] and np.isfinite(seen["trust"]).any():
                    self._judged[node.view.rank] = json_value({name: seen.get(name) for name in ("trust", "cluster")})

    def finish(self) -> Course:
        """Return the course so far."""
        plan = self._plan
        config = plan.config
        tables = [
            {name: np.array([row.get(name) for row in rows.values()], float) for name in rows[max(rows)]}
            for rows in self._rows.values()
        ]
        course = Course(_average_ranks(tables), topology=dict(config.topology))
        for rank in range(plan.topology.size) if self._has_members else ():
            sources = [*map(int, plan.topology.sources(rank))]
            judged = self._judged.get(rank, {"trust": [None] * len(sources), "cluster": None})
            course.members.append(Member(rank, plan.label(rank), rank in plan.byzantine, sources, **judged))
        names = () if config.features else plan.pool.features
        _add_models(course, self.models, config.algorithm["name"], config.task or {}, plan.pool.classes, names)
        return course


class MessageLog(TrustLog):
    """Logs the status of messages only until each honest rank has used an honest one, and an attacker was heard."""

    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self._byzantine = plan.byzantine
        self._isolated = set(range(plan.topology.size)).difference(plan.byzantine)
        self._is_attack_unheard = bool(plan.byzantine)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the status of each message, unless earlier ones have settled both questions."""
        if not (evaluation.round and evaluation.nodes[0].message_shape[0]):
            return
        if not (self._isolated or self._is_attack_unheard):
            return
        super().on_evaluation(evaluation)
        for view in (node.view for node in evaluation.nodes if node.view.rank not in self._byzantine):
            seen = self.rounds[view.rank][-1]
            for source, code in zip(
                view.sources, seen["status"] if np.isfinite(seen["trust"]).all() else (), strict=False
            ):
                if source in self._byzantine:
                    self._is_attack_unheard &= WORDS[code].endswith(("absent", "invalid"))
                elif not WORDS[code].startswith("rejected"):
                    self._isolated.discard(view.rank)


class DisagreementLog(Observer):
    """Records how far the messages of honest neighbours are apart, which is too slow for every run of a study."""

    def __init__(self, plan: Plan) -> None:
        self._byzantine = plan.byzantine
        self._distances = defaultdict[float, list[float]](list)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the distance of each honest message that an honest rank has received."""
        for node, seen in zip(evaluation.nodes, evaluation.of_all(observe), strict=True):
            for source, age, distance in zip(node.view.sources, seen["age"], seen["distance"], strict=False):
                if age >= 0 and np.isfinite(distance) and self._byzantine.keys().isdisjoint((node.view.rank, source)):
                    self._distances[evaluation.round].append(distance)

    def average(self, round: float) -> float | None:
        """Return the root mean square distance in a round; None if none was measured."""
        distances = self._distances[round]
        return float(np.sqrt(np.mean(np.square(distances)))) if distances else None


def align(tables: Sequence[Mapping[str, Any]], name: str) -> tuple[Vec, Mat]:
    """Return all rounds of the tables, and a row of values for each that has ``name``; a last value holds on."""
    rounds = np.unique(np.concatenate([table["rounds"] for table in tables]))
    rows = [np.interp(rounds, table["rounds"], np.array(table[name], float)) for table in tables if name in table]
    return rounds, np.array(rows)


def _average_ranks(tables: Sequence[Mapping[str, Any]]) -> dict[str, list[float | None]]:
    names = {name for table in tables for name, column in table.items() if column.ndim == 1} - {"round", "rank", "time"}
    names = {name for name in names if not name.startswith("method_")}  # Only a last evaluation has these.
    with np.errstate(all="ignore"):  # A model under attack may overflow.
        curves = {name: align(tables, name)[1].mean(axis=0).tolist() for name in sorted(names)}
    return curves | {"rounds": align(tables, "rounds")[0].tolist()} if tables else {}


def _add_models(
    course: Course, models: Mapping[int, Vec], method: str, loss: Mapping[str, Any], classes: int, names: Sequence[str]
) -> None:
    """Add the relations of the honest ranks' ``models``, and for linear ones the features that they use."""
    members = [one for one in course.members if one.rank in models and np.abs(models[one.rank]).max() < 1e30]
    if len(members) < 2 or len({len(models[one.rank]) for one in members}) > 1:
        return
    weights = np.array([models[one.rank] for one in members], float)
    if loss.get("name") in _LINEAR:
        outputs = max(classes, 1) if loss["name"] == "softmax" else 1
        weights = weights[:, :-outputs] if loss.get("bias", True) else weights
        sizes = np.linalg.norm(weights.reshape(len(members), -1, outputs), axis=2)
        largest = np.argsort(-sizes.mean(axis=0), kind="stable")[:MOST_FEATURES]
        course.features = [names[index] if len(names) == sizes.shape[1] else f"x{index}" for index in largest]
        course.selection = f"{sizes.any(axis=0).sum():,} of {sizes.shape[1]:,} features are in use."
        course.relation = "cosine of the coefficients"
        for member, row in zip(members, sizes[:, largest], strict=True):
            member.weights = row.tolist()
    else:  # Networks start at the same weights, which would make all of them look alike.
        weights -= weights.mean(axis=0)
        course.relation = "cosine about the mean model"
    products = weights @ weights.T
    if method == "relationship" and course.features:  # Its covariance of the tasks is the root of these products.
        vectors, values, _ = np.linalg.svd(weights, full_matrices=False)
        products = vectors * values @ vectors.T
        course.relation = "learned correlation"
    lengths = np.sqrt(products.diagonal())
    with np.errstate(invalid="ignore"):  # A model of zeros has no direction.
        for member, row in zip(members, products / np.outer(lengths, lengths), strict=True):
            member.relations = row.tolist()
