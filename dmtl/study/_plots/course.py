"""The training history ("course") of one run as figures need it, whether the run has a folder or is part of a study."""

from __future__ import annotations

import weakref
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from time import perf_counter
from typing import Any

import msgspec
import numpy as np

from dmtl.algorithms.wrappers.tuned import TUNING_ROUNDS
from dmtl.core.errors import DmtlError
from dmtl.core.loop import is_record_due
from dmtl.core.message_status import DESCRIPTIONS
from dmtl.core.node import NodeState
from dmtl.core.types import Algorithm, Mat, Vec
from dmtl.inputs.files import read_text
from dmtl.inputs.places import guard_imports
from dmtl.inputs.text import add_nodes
from dmtl.network.generators.common import name_nodes
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.plan import Plan
from dmtl.results.recorder import collect_diagnostics
from dmtl.results.scores.hindsight import refuse_code
from dmtl.results.scores.metric import AUC, are_classes_rare
from dmtl.results.scores.reader import Run
from dmtl.results.storage.folder import open_atomically, to_json_value, translate_write_errors
from dmtl.results.verdict.metrics import compute_series
from dmtl.runtime._node_batches import States, get_round
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import Observer, TrustLog
from dmtl.runtime.runner import Runner
from dmtl.settings.stored_code import list_import_paths
from dmtl.study._metrics import measure_auc, measure_minority_share

CURVES_FOLDER = "curves"
"""The folder in which a study has a file for each run."""
MAX_DRAWN_RANKS = 200
"""The largest number of ranks for which a drawn graph or matrix is still legible."""
MAX_DRAWN_FEATURES = 30
_LINEAR_LOSSES = ("hinge", "least-squares", "logistic", "negative-binomial", "poisson", "softmax")
_MAX_FILE_BYTES = 2**28
FINAL_EVALUATIONS = 20
"""The evaluations that the final run of ``--tune`` gets at least, if it has so many rounds."""


class Member(msgspec.Struct):
    """The summary of one rank at the end of a run, with its trust in each rank (``sources``) that sends to it."""

    rank: int
    label: str
    byzantine: bool
    sources: Sequence[int]
    trust: list[float | None]
    cluster: float | None
    relations: list[float | None] = []
    """The similarity of its model to that of each honest rank whose model is finite."""
    weights: list[float] = []
    """The magnitude of its coefficients for each feature in ``Course.features``."""


class Course(msgspec.Struct):
    """The learning curves of a run, and a summary of each of its ranks at the end."""

    curves: dict[str, list[float | None]]
    """The evaluated "rounds", and each metric's mean over the honest ranks, which is None where it is not finite."""
    members: list[Member] = []
    features: list[str] = []
    """The features with the largest coefficients."""
    selection: str = ""
    """A sentence that counts the features in use."""
    relation: str = ""
    """The name of the similarity measure in ``Member.relations``."""
    topology: dict[str, Any] = {}
    has_rare_classes: bool = False
    """Whether the AUC judges the run, so that it is among the curves."""

    def __post_init__(self) -> None:
        """Drop incomplete curves, add the accuracy, and raise ValueError if a member's numbers do not fit together."""
        if not (self.curves.get("rounds") and self.curves.get("bytes")) or len({*map(len, self.curves.values())}) > 1:
            self.curves = {}
        if errors := self.curves.get("test_error"):
            self.curves["accuracy"] = [None if error is None else 1 - error for error in errors]
        related_count = sum(bool(member.relations) for member in self.members)
        for member in self.members:  # Only a damaged file fails here.
            has_valid_ranks = all(0 <= rank < MAX_DRAWN_RANKS for rank in (member.rank, *member.sources))
            has_valid_lengths = len(member.relations) in (0, max(related_count, 2)) and len(member.weights) in (
                0,
                len(self.features),
            )
            if not (has_valid_ranks and has_valid_lengths and len(member.trust) == len(member.sources)):
                raise ValueError(f"the numbers of rank {member.rank} do not fit together")

    def select_final_run(self) -> Course:
        """Return the course without the trials of ``--tune``, whose rounds, bytes and seconds then count from zero."""
        curves = {name: np.array(values, float) for name, values in self.curves.items()}
        if not np.isfinite(starts := curves.pop(TUNING_ROUNDS, np.empty(0))).any():
            return self
        rounds = curves["rounds"]
        start = np.ceil(np.nanmax(starts))
        for name in curves.keys() & {"rounds", "bytes", "seconds"}:
            curves[name] = curves[name] - np.interp(start, rounds, curves[name])
        final_curves = {name: to_json_value(values[rounds >= start].tolist()) for name, values in curves.items()}
        return msgspec.structs.replace(self, curves=final_curves)

    def write(self, study: Path, key: str) -> None:
        """Store the course in the folder ``study``, in a file that is named after the ``key`` of its run."""
        path = _get_course_path(study, key)
        with translate_write_errors(study):
            path.parent.mkdir(exist_ok=True)
            with open_atomically(path) as file:
                file.write(msgspec.json.encode(self))


class RedrawnCourse(Course):
    """The course that today's rules give a run of another release, whose stored losses they do not reproduce."""


def load_course(study: Path, key: str) -> Course | None:
    """Return the course that a study has stored for a run, or None if it is missing or damaged."""
    try:
        return msgspec.json.decode(read_text(_get_course_path(study, key), _MAX_FILE_BYTES), type=Course)
    except (OSError, ValueError):
        return None


def _get_course_path(study: Path, key: str) -> Path:
    return study / CURVES_FOLDER / Path(f"{key}.json").name


def read_course(run: Run) -> Course:
    """Return the course of a run that has a folder. It has no members if the run has too many ranks to be drawn."""
    tables = [{**rank.table, "rounds": rank.table["round"]} for rank in run.scored if rank.round >= 0]
    course = Course(_average_ranks(tables), topology=dict(run.config.get("topology", {})))
    if course.curves:
        course.curves["disagreement"] = [*compute_series(run).disagreement]
    if run.size <= MAX_DRAWN_RANKS:
        course.members = [
            Member(
                rank_run.rank,
                add_nodes(rank_run.label, run.nodes),
                rank_run.byzantine,
                rank_run.sources,
                rank_run.trust.tolist(),
                rank_run.get_last("cluster"),
            )
            for rank_run in run.ranks
        ]
        with suppress(DmtlError, NotImplementedError), guard_imports(refuse_code):  # The run may have no models.
            models = {rank.rank: rank.model for rank in run.honest if rank.model is not None and rank.model.size}
            facts = next(iter(read_models(run.folder, min(models, default=0)).values())).facts
            _add_model_summaries(
                course, models, run.algorithm, facts.task, facts.classes, () if facts.mapping else facts.features
            )
    return course


class CourseLog(Observer):
    """An observer that records the course of a run whose ranks are all in this process."""

    def __init__(self, plan: Plan, objective: Callable[[Mat], float] | None = None, with_auc: bool = False) -> None:
        """The ``objective`` is a function of the honest ranks' models, which are its columns.

        The AUC is costly, and is recorded only ``with_auc`` or if classes are rare.
        """
        self._with_auc = with_auc
        self._has_rare_classes = False
        self._plan = plan
        self._objective = objective
        self._start_time = perf_counter()
        self._rows = defaultdict[int, dict[int, dict[str, float]]](dict)
        self._pending_models = defaultdict[int, dict[int, Vec]](dict)
        self._trust_by_rank: dict[int, Mapping[str, Any]] = {}
        self._has_members = plan.topology.size <= MAX_DRAWN_RANKS and not plan.config.seed
        # A report runs no code of the user's, and so cannot repeat such a run to measure its disagreement.
        has_own_code = bool(list_import_paths(msgspec.to_builtins(plan.config)))
        self._disagreement = DisagreementLog(plan) if has_own_code else None
        self.objectives: dict[int, float] = {}
        """The objective of each round in which all honest ranks were evaluated."""
        self._newest_states: dict[int, tuple[Sequence[NodeState], int]] = {}
        self.last_evaluation: Evaluation | None = None
        """The last evaluation, which a study need not compute again."""

    @property
    def models(self) -> dict[int, Vec]:
        """The newest model of each honest rank. Batched states are unpacked only now, since that is slow."""
        return {rank: states[index].x for rank, (states, index) in self._newest_states.items()}

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Record the metrics and models of the honest ranks, and the objective once all of them have been evaluated.

        In a run with the seed 0 and few enough ranks to be drawn, also record each rank's trust and cluster.
        """
        self.last_evaluation = evaluation
        if self._disagreement:
            self._disagreement.on_evaluation(evaluation)
        round = evaluation.round
        states = evaluation.states if isinstance(evaluation.states, States) else [*evaluation.states]
        method = evaluation.nodes[0].algorithm
        has_bound = type(method).optimality_gap is not Algorithm.optimality_gap
        bound = method.optimality_gap(states[0].model) if has_bound else None
        common_metrics = {"rounds": round, "seconds": perf_counter() - self._start_time}
        common_metrics |= {} if bound is None else {"bound": bound}
        if not round:
            self._has_rare_classes = are_classes_rare(measure_minority_share(self._plan, evaluation.nodes))
        final_start = _find_final_start(evaluation) if self._plan.config.tune else 0
        if final_start:
            common_metrics[TUNING_ROUNDS] = final_start
        has_auc = (self._with_auc or self._has_rare_classes) and final_start is not None
        for index, (node, metrics) in enumerate(zip(evaluation.nodes, evaluation.numbers, strict=True)):
            if (rank := node.view.rank) not in self._plan.byzantine:
                self._rows[rank][round] = {**metrics, **common_metrics, "bytes": evaluation.sent_bytes[index]}
                if has_auc and (auc := measure_auc(self._plan, node, states[index])) is not None:
                    self._rows[rank][round][AUC] = auc
                self._newest_states[rank] = states, index
                if self._objective:
                    self._pending_models[round][rank] = np.array(states[index].x, float)
        if self._objective and len(self._pending_models[round]) + len(self._plan.byzantine) == self._plan.topology.size:
            models = self._pending_models.pop(round)
            self.objectives[round] = self._objective(np.column_stack([models[rank] for rank in sorted(models)]))
        if self._has_members and round:
            for node, observation in zip(evaluation.nodes, evaluation.map_nodes(collect_diagnostics), strict=True):
                if node.message_shape[0] and np.isfinite(observation["trust"]).any():
                    self._trust_by_rank[node.view.rank] = to_json_value(
                        {name: observation.get(name) for name in ("trust", "cluster")}
                    )

    def build_course(self) -> Course:
        """Return the course that has been recorded so far."""
        plan = self._plan
        config = plan.config
        tables = [
            {name: np.array([row.get(name) for row in rows.values()], float) for name in rows[max(rows)]}
            for rows in self._rows.values()
        ]
        course = Course(_average_ranks(tables), topology=dict(config.topology), has_rare_classes=self._has_rare_classes)
        if self._disagreement and course.curves:
            course.curves["disagreement"] = [
                self._disagreement.average(round or 0) for round in course.curves["rounds"]
            ]
        node_names = name_nodes(plan.topology.given)
        for rank in range(plan.topology.size) if self._has_members else ():
            sources = [*map(int, plan.topology.sources(rank))]
            trust_and_cluster = self._trust_by_rank.get(rank, {"trust": [None] * len(sources), "cluster": None})
            label = add_nodes(plan.label(rank), node_names)
            course.members.append(Member(rank, label, rank in plan.byzantine, sources, **trust_and_cluster))
        feature_names = () if config.features else plan.pool.features
        _add_model_summaries(
            course, self.models, config.algorithm["name"], config.task or {}, plan.pool.classes, feature_names
        )
        return course


def _find_final_start(evaluation: Evaluation) -> int | None:
    """Return the round in which the final run of ``--tune`` began, or None if some rank is still in its trials."""
    starts = evaluation.map_nodes(
        lambda node, state: node.algorithm.metrics(state.model, state.view).get(TUNING_ROUNDS, -1)
    )
    return int(max(starts)) if min(starts) >= 0 else None


def watch_final_run(runner: Runner) -> None:
    """Let a runner in this process evaluate the final run of ``--tune`` more often, from its start.

    The usual evaluations spread over all trials, which leaves only a few of them to the final run.
    """
    config = runner.plan.config
    weak_runner = weakref.proxy(runner)
    length = config.planning.trial_rounds
    interval = length and max(1, length // FINAL_EVALUATIONS)
    earliest_start = config.rounds - length if length and not config.stop else 0
    start = None

    def watch(states: Sequence[NodeState]) -> None:
        nonlocal start
        round = get_round(states)
        if start is None and round >= earliest_start:
            start = _find_final_start(Evaluation(weak_runner.nodes, states))
        is_due = start is not None and (round == start or is_record_due(round - start, interval, 0))
        if is_due and not is_record_due(round, config.every, config.rounds):
            weak_runner.evaluate(states)

    if config.tune and not config.curve_rows:  # Evaluations that need samples are too costly to add.
        runner.backend.watch = watch


class MessageLog(TrustLog):
    """An observer that logs the status of messages until it is clear that the run has tested its defence.

    That is clear once every honest rank has used an honest message and, if there are attackers, a valid message of one
    has reached an honest rank.
    """

    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self._byzantine = plan.byzantine
        self._isolated_ranks = set(range(plan.topology.size)).difference(plan.byzantine)
        self._is_attack_unreceived = bool(plan.byzantine)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Record the status of each message, unless honest messages were used and the attack was received already."""
        if not (evaluation.round and evaluation.nodes[0].message_shape[0]):
            return
        if not (self._isolated_ranks or self._is_attack_unreceived):
            return
        super().on_evaluation(evaluation)
        for view in (node.view for node in evaluation.nodes if node.view.rank not in self._byzantine):
            observation = self.rounds[view.rank][-1]
            for source, code in zip(
                view.sources, observation["status"] if np.isfinite(observation["trust"]).all() else (), strict=False
            ):
                if source in self._byzantine:
                    self._is_attack_unreceived &= DESCRIPTIONS[code].endswith(("absent", "invalid"))
                elif not DESCRIPTIONS[code].startswith("rejected"):
                    self._isolated_ranks.discard(view.rank)


class DisagreementLog(Observer):
    """An observer that records the distances between messages of honest neighbours.

    This is too slow to be done in every run of a study.
    """

    def __init__(self, plan: Plan) -> None:
        self._byzantine = plan.byzantine
        self._distances = defaultdict[float, list[float]](list)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Keep the distance of each honest message that an honest rank has received."""
        for node, observation in zip(evaluation.nodes, evaluation.map_nodes(collect_diagnostics), strict=True):
            for source, age, distance in zip(
                node.view.sources, observation["age"], observation["distance"], strict=False
            ):
                if age >= 0 and np.isfinite(distance) and self._byzantine.keys().isdisjoint((node.view.rank, source)):
                    self._distances[evaluation.round].append(distance)

    def average(self, round: float) -> float | None:
        """Return the root mean square distance in a round, or None if no distance was measured."""
        distances = self._distances[round]
        return float(np.sqrt(np.mean(np.square(distances)))) if distances else None


def align_curves(tables: Sequence[Mapping[str, Any]], name: str) -> tuple[Vec, Mat]:
    """Return the union of the tables' rounds, and the column ``name`` of each table interpolated at these rounds.

    Tables without that column are skipped. After its last round, a table keeps its last value.
    """
    rounds = np.unique(np.concatenate([table["rounds"] for table in tables]))
    rows = [np.interp(rounds, table["rounds"], np.array(table[name], float)) for table in tables if name in table]
    return rounds, np.array(rows)


def _average_ranks(tables: Sequence[Mapping[str, Any]]) -> dict[str, list[float | None]]:
    """Return the rounds and the mean curve of each scalar metric, given a table for each rank."""
    names = {name for table in tables for name, column in table.items() if column.ndim == 1} - {"round", "rank", "time"}
    names = {name for name in names if not name.startswith("method_")}  # Only a last evaluation has these.
    with np.errstate(all="ignore"):  # A model under attack may overflow.
        curves = {name: align_curves(tables, name)[1].mean(axis=0).tolist() for name in sorted(names)}
    return curves | {"rounds": align_curves(tables, "rounds")[0].tolist()} if tables else {}


def _add_model_summaries(
    course: Course,
    models: Mapping[int, Vec],
    method: str,
    loss: Mapping[str, Any],
    classes: int,
    feature_names: Sequence[str],
) -> None:
    """Add the similarities of the honest ranks' ``models`` to a course, and for linear models the features they use.

    Exploded models are left out. Nothing is added unless at least two models remain, and all have the same length.
    """
    members = [
        task_member
        for task_member in course.members
        if task_member.rank in models and np.abs(models[task_member.rank]).max() < 1e30
    ]
    if len(members) < 2 or len({len(models[task_member.rank]) for task_member in members}) > 1:
        return
    weights = np.array([models[task_member.rank] for task_member in members], float)
    if loss.get("name") in _LINEAR_LOSSES:
        outputs = max(classes, 1) if loss["name"] == "softmax" else 1
        weights = weights[:, :-outputs] if loss.get("bias", True) else weights
        magnitudes = np.linalg.norm(weights.reshape(len(members), -1, outputs), axis=2)
        top_indices = np.argsort(-magnitudes.mean(axis=0), kind="stable")[:MAX_DRAWN_FEATURES]
        course.features = [
            feature_names[index] if len(feature_names) == magnitudes.shape[1] else f"x{index}" for index in top_indices
        ]
        course.selection = f"{magnitudes.any(axis=0).sum():,} of {magnitudes.shape[1]:,} features are in use."
        course.relation = "cosine of the coefficients"
        for member, row in zip(members, magnitudes[:, top_indices], strict=True):
            member.weights = row.tolist()
    else:  # Neural networks start at the same weights, which would make all of them look alike.
        weights -= weights.mean(axis=0)
        course.relation = "cosine about the mean model"
    products = weights @ weights.T
    if method == "relationship" and course.features:  # Its task covariance is the matrix root of the products.
        vectors, values, _ = np.linalg.svd(weights, full_matrices=False)
        products = vectors * values @ vectors.T
        course.relation = "learned correlation"
    norms = np.sqrt(products.diagonal())
    with np.errstate(invalid="ignore"):  # A model of zeros has no direction.
        for member, row in zip(members, products / np.outer(norms, norms), strict=True):
            member.relations = row.tolist()
