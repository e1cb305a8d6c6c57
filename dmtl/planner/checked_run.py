"""The class ``Plan``, a checked run that creates its nodes. The planner that makes it is in the module ``plan``.

``Plan`` delegates to three modules: ``building.rank_tasks`` builds tasks and gathers statistics about them,
``building.tuning_grid`` defines the variants of ``--tune``, and ``common.hashes`` identifies the run. The public
methods of ``Plan`` are a stable API, so operations that only dmtl needs are functions of this module.

Statistics of other ranks are gathered on first use. In a job of several processes that is a collective call, so
``Plan.agree`` makes all these calls at once, before any process creates a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms import wrappers
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core._decision import Decision
from dmtl.core._needs import Sharing
from dmtl.core._observations import COUNT_LOSSES, LINEAR_LOSSES
from dmtl.core.node import Node
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Algorithm, Compressor, Mat, Method, Screen, Vec
from dmtl.data.collective import Collective, OwnRanks
from dmtl.data.pool import Dataset, Pool, Shift
from dmtl.data.scale import Scale
from dmtl.data.sparse import is_sparse
from dmtl.inputs.advice import advise
from dmtl.network.conditions import Conditions
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.network.weights import as_text
from dmtl.planner.building.builder import Builder
from dmtl.planner.building.nodes import NodeFactory
from dmtl.planner.building.rank_tasks import RankTasks, TaskCache
from dmtl.planner.choices.method import bind_and_wrap
from dmtl.planner.common.caches import cache_on_instance
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.common.hashes import hash_inputs, hash_job, hash_run
from dmtl.planner.common.placement import place_by_rows
from dmtl.planner.common.rough import round_decimals
from dmtl.planner.common.termination import choose_robust_rounds, is_gap_criterion
from dmtl.planner.common.wrappers import as_shared, ignores_earlier_models
from dmtl.planner.preprocessing.datasets import Datasets
from dmtl.planner.screening.powerless import explain_powerless_attackers
from dmtl.planner.stages.data import NATURAL, GivenTasks
from dmtl.planner.stages.network import Byzantine
from dmtl.settings.config import Config
from dmtl.settings.specs import make_from_spec
from dmtl.tasks.rows import Rescalable

if TYPE_CHECKING:
    from dmtl.planner.building.tuning_grid import Indices, TuningGrid


T = TypeVar("T")

_MAX_STEP_SHORTENING = 10
"""The factor by which a few ranks may shorten the default step before the run warns of it."""


@dataclass(frozen=True)
class Plan:
    """A checked run that is ready to start. All processes of a job hold the same plan.

    Create one with `dmtl.plan`, not with the constructor.

    Parameters
    ----------
    config : Config
        The configuration, with every default filled in and every Byzantine rank placed.
    topology : Topology
        The graph and its mixing weights.
    info : GraphInfo
        Global properties of the graph that some methods need, such as its diameter.
    method : Method
        The method as configured. Its strengths may still be relative to the data.
    algorithm : Algorithm
        The method bound to this graph. Use it only for properties that do not depend on strengths.
    screen : Screen
        The robust aggregation rule.
    byzantine : mapping of int to Byzantine
        The attack and the data poisoning of each Byzantine rank.
    pool : Pool
        The rows that this process has read.
    rows : list of ndarray
        For each rank, the indices of its rows in `pool`.
    task : TaskSettings
        The settings from which each rank's task is built.
    warnings : tuple of str
        Doubtful choices that do not prevent the run.
    conditions : Conditions
        Message loss, delays, network splits and ranks that join late.
    changing : ChangingGraph or None
        The active links of each round. With None, all links are always active.
    features : callable or None
        A feature map that all ranks apply to their rows. It is None for ``auto``, whose map depends on the data.
    shift : Shift or None
        An artificial covariate shift between ranks.
    compressor : Compressor or None
        The compression of messages.
    seat : Collective, optional
        The communicator of a job with several processes. With None, this process runs all ranks.
    apart : bool, default=False
        Whether `pool` holds only the rows of this process.
    last_third : int, default=0
        The round from which the losses should have converged, if dmtl chose a fixed number of rounds; else 0.
    own : OwnRanks, optional
        The ranks whose values this process contributes to collective calls.
    notes : tuple of str, default=()
        Sentences on the planner's decisions, such as the choice of ``auto``.
    setup : callable, optional
        The method's own step before round 0. It returns the algorithms of the ranks that run a dishonest form of it.
    inferences : tuple of str, default=()
        The subset of `notes` that explains how an alias was translated, or how an unstated setting was filled in.
    guarantee : str, default=""
        The mechanism that bounds the influence of Byzantine ranks over the whole run.
    weakness : str, default=""
        The reason why there is no `guarantee`. Both are empty without Byzantine ranks and ``screen="auto"``.
    request : Config, optional
        The configuration as the user has given it.
    decisions : tuple, default=()
        A record for each setting that the planner has decided, with the fields ``setting``, ``value`` and ``reason``.
        Its field ``overruled`` is the other value that the user had stated, or None.

    Examples
    --------
    >>> import dmtl
    >>> plan = dmtl.plan(dmtl.Config(rounds=20), ranks=4)
    >>> plan.topology.size, plan.config.algorithm["name"]
    (4, 'empirical-bayes')
    >>> plan.node(0).view.sources
    (1, 2, 3)
    """

    config: Config
    topology: Topology
    info: GraphInfo
    method: Method
    algorithm: Algorithm[Any]
    screen: Screen
    byzantine: Mapping[int, Byzantine]
    pool: Pool
    rows: list[NDArray[np.int64]]
    task: TaskSettings
    warnings: tuple[str, ...]
    conditions: Conditions
    changing: ChangingGraph | None
    features: Callable[[Mat], Mat] | None
    shift: Shift | None
    compressor: Compressor | None
    seat: Collective | None = None
    apart: bool = False
    last_third: int = 0
    own: OwnRanks | None = None
    notes: tuple[str, ...] = ()
    setup: Callable[[Plan], Mapping[int, Algorithm[Any]]] | None = None
    inferences: tuple[str, ...] = ()
    guarantee: str = ""
    weakness: str = ""
    request: Config | None = None
    decisions: tuple[Decision, ...] = ()

    @property
    def held(self) -> tuple[int, ...]:
        """The ranks that this process runs, in ascending order."""
        if not (self.own and self.seat):
            return tuple(range(self.topology.size))
        return tuple(rank for rank in self.own.ranks if rank == self.seat.rank or rank not in self.conditions.later)

    @property
    def process(self) -> NDArray[np.int64]:
        """The process that runs each rank, of shape (n_ranks,)."""
        return self.own.process if self.own else np.zeros(self.topology.size, np.int64)

    def divided(self, processes: int) -> NDArray[np.int64]:
        """Divide all ranks among processes, so that each gets about as many rows.

        Parameters
        ----------
        processes : int
            The number of processes.

        Returns
        -------
        ndarray of shape (n_ranks,)
            The process of each rank.
        """
        return place_by_rows([len(rows) for rows in self.rows], self.topology.mixing.links, processes)

    def answers(self) -> bytes:
        """Serialise the results of all collective calls, so that a rank can rejoin without repeating them.

        Returns
        -------
        bytes
            The input of ``Recalled``. It is empty if this process runs all ranks.
        """
        return self.own.answers() if self.own else b""

    def agree(self) -> None:
        """Gather the statistics that this process needs of other processes' data. All processes call it together."""
        if self.seat:
            self.settle()

    def settle(self) -> None:
        """Compute the shared hashes, scales, step sizes and strengths. With several processes it is collective."""
        hash_data(self)
        for variant in self._generate_variants():
            variant._data.agree_on_preprocessing()
            if self._has_common_step:
                variant._tasks.gather_lipschitz_constants(variant.method)
            variant._resolve_strengths()
        self._set_up_method()

    @property
    def data_identity(self) -> str:
        """The hexadecimal hash of all data, the graph, its schedule and the user's code.

        Generated numbers enter with their leading digits only, so the hash is the same on every kind of processor.
        """
        return hash_data(self)

    @cached_property
    def exact_identity(self) -> str:
        """The hash of all bits of the inputs, which runs of formats 1 and 2 store in place of `data_identity`."""
        return hash_inputs(self.config, self.topology.text, "".join(self._data.gather_row_hashes()))

    @cached_property
    def run_identity(self) -> str:
        """The hash of everything that affects a node's state. A run that resumes this one must have the same."""
        return hash_run(self.config, self.topology.size, self.data_identity)

    @property
    def job_identity(self) -> str:
        """The hash that all processes of a job must share, although each may have its own copy of the data."""
        return hash_job(self.config, self.data_identity)

    @property
    def several_tasks(self) -> bool:
        """Whether the ranks have different tasks, and not parts of the same one."""
        return self.config.partition == NATURAL and self.pool.task_count > 1

    @property
    def steps_jointly(self) -> bool:
        """Whether all nodes of a process are stepped together, so that a single node cannot be run by itself."""
        return isinstance(self.algorithm, Algorithm) and self.algorithm._joint_rounds() is not None

    def label(self, rank: int) -> str:
        """Return the name of a rank's task.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        str
            The task's label in the data, or a name such as ``"rank 3"``.
        """
        return self._data.get_label(rank)

    def dataset(self, rank: int) -> Dataset:
        """Return a rank's local data as its task sees them.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        Dataset
            The training, held-out and test rows: imputed, scaled, and poisoned if the rank poisons its data.
        """
        return self._data.prepare_dataset(rank)

    def scaling(self, rank: int) -> tuple[Scale, Vec | None]:
        """Return the scale and the imputed values with which a rank preprocesses its features.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        scale : Scale
            The mean and standard deviation of each feature.
        imputed : ndarray of shape (n_features,) or None
            The values that replace missing features, or None if none is missing.
        """
        return self._final_plan._data.get_feature_scaling(rank)

    def units(self, rank: int) -> tuple[float, float]:
        """Return the offset and unit of a rank's targets. Its model predicts ``(y - level) / unit``.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        level : float
            The value subtracted from the targets.
        unit : float
            The value by which they are then divided.
        """
        return self._final_plan._data.get_target_units(rank)

    def data_warnings(self) -> list[str]:
        """Return warnings about the user's columns, such as inconsistent units. Call `agree` first.

        Returns
        -------
        list of str
            Sentences that quote no cell.
        """
        final = self._final_plan
        return [*final._data.list_warnings(), *warn_of_short_step(self), *_warn_of_added_last_step(final)]

    def private_notes(self, ranks: Sequence[int]) -> list[str]:
        """Return the notes that only the sites of these ranks may read, such as notes on withheld statistics.

        Parameters
        ----------
        ranks : sequence of int
            Ranks of this process.

        Returns
        -------
        list of str
            Sentences that must not leave the process.
        """
        return self._final_plan._data.list_private_notes(ranks)

    @property
    def absolute_method(self) -> Method:
        """The method with all strengths as numbers. A relative strength needs a statistic from every rank."""
        return self._resolve_strengths()

    def nodes(self, ranks: Sequence[int]) -> list[Node]:
        """Create several nodes at once, in a process that holds all data and needs no other nodes.

        Parameters
        ----------
        ranks : sequence of int
            The ranks, in ascending order.

        Returns
        -------
        list of Node
            One node for each rank.
        """
        self._cache.builder.ranks = ranks
        return [self.node(rank) for rank in ranks]

    def node(self, rank: int) -> Node:
        """Create the node of a rank.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        Node
            The node, ready for `dmtl.run`.

        Raises
        ------
        ConfigError
            If the rank's data are invalid.
        CompatibilityError
            If its task does not suit the method or the screen.
        """
        final = self._final_plan
        task = final._tasks.get(rank)
        final._data.check_row_count(rank)
        add_tuning = partial(self._add_tuning, rank) if self.config.tune else None
        node = final._factory.node(rank, task, final._tasks.is_stochastic(task), add_tuning)
        if self.config.stream and final._data.guards_models:
            from dmtl.planner.building.stream_blocks import send_whole_blocks  # Other runs need not load it.

            node.algorithm = send_whole_blocks(cast(Any, node.algorithm), rank, final._tasks, self.info.topology)
        if not (self.config.tune or self.byzantine or self.setup):
            # Nothing else needs the task, and a caller may create one node at a time to save memory.
            self._cache.tasks.pop(rank, None)
        if self.config.start_from and not ignores_earlier_models(self.method, self.config):
            node.first = self._data.first_model(rank, node.task.dim)
        return node

    def among(self, info: GraphInfo) -> Plan:
        """Restrict the run to some of its ranks, such as the survivors of a failure. No collective call is made.

        Parameters
        ----------
        info : GraphInfo
            The graph of the remaining ranks.

        Returns
        -------
        Plan
            The same run on that graph.
        """
        if self.setup:  # The survivors keep the seals that all ranks announced before round 0.
            return copy_plan(self, info=info, setup=lambda _: self._set_up_method())
        return copy_plan(self, info=info, algorithm=bind_and_wrap(self.method, self.config, info))

    @property
    def _has_common_step(self) -> bool:
        """Whether all ranks agree on the default step. The ``algorithm`` of a central method is not an Algorithm."""
        return isinstance(self.algorithm, Algorithm) and self.algorithm.common_step

    @cached_property
    def _cache(self) -> TaskCache:
        return TaskCache(Builder(bool(self.config.tune)))

    @property
    def _data(self) -> Datasets:
        """The preprocessed data of all ranks, which are cached for each held-out fraction."""
        datasets = self._cache.datasets
        held_out = self.config.held_out
        if held_out not in datasets:
            can_centre_targets = isinstance(self.task, Rescalable) and self.task.centred
            transforms = (self.byzantine, self.shift, self.features)
            # Drawing the halves takes time, and the mixed model never uses them.
            has_halves = self.method._sharing is not Sharing.SEALED_SUMMARIES or bool(self.byzantine)
            sends_models = self.method._sharing in (Sharing.VECTORS, Sharing.SIGNED_MODELS) and len(self.rows) > 1
            uses_evidence = _is_personal(self) or bool(self.config.algorithm.get("best"))
            flags = (self.apart, can_centre_targets, has_halves, sends_models, uses_evidence)
            datasets[held_out] = Datasets(self.config, self.pool, self.rows, *transforms, self.own, *flags)
        return datasets[held_out]

    @cached_property
    def _tasks(self) -> RankTasks:
        return RankTasks(self.config, self.task, self._data, self._cache)

    @cache_on_instance
    def _resolve_strengths(self) -> Method:
        """Return the method with its relative strengths converted to numbers. The first call may be collective."""
        if self.setup:  # An attacker could copy gradients that are sent before the seals, so sealed records carry them.
            return self.method
        return self._tasks.resolve_strengths(self.method, self.info.members)

    @cache_on_instance
    def _set_up_method(self) -> Mapping[int, Algorithm[Any]]:
        """Run the method's ``setup``, which is collective, and return the algorithms of the dishonest ranks."""
        return self.setup(self) if self.setup else {}

    @cached_property
    def _factory(self) -> NodeFactory:
        """The factory of the ranks' nodes. Its first use resolves the strengths and runs the method's ``setup``."""
        method = self.absolute_method
        dishonest_algorithms = self._set_up_method()
        tasks, config = self._tasks, self.config
        return NodeFactory(
            self.config,
            self.info,
            method,
            self.algorithm if method is self.method else bind_and_wrap(method, self.config, self.info),
            self.screen,
            {rank: None if rank in dishonest_algorithms else faults.attack for rank, faults in self.byzantine.items()},
            self.conditions,
            self.changing,
            self.compressor,
            cache(lambda rank: as_shared(tasks.get(rank), config)),
            partial(tasks.gather_lipschitz_constants, self.method),
            dishonest_algorithms,
            self._cache.local_fits,
            partial(tasks.build_true_task, only_averaged=not _is_personal(self)) if ends_on_true_rows(self) else None,
            ends_on_true_rows(self) and is_sparse(self.pool.x),
        )

    def _add_tuning(self, rank: int, final_method: Algorithm[Any], final_task: Task) -> Algorithm[Any]:
        """Wrap a rank's final method in the algorithm that runs the trials of ``--tune`` first."""
        from dmtl.planner.building.tuning_folds import make_fold_builder

        has_folds = self._grid.folds > 1
        build_fold = (
            make_fold_builder(self._final_plan._data.prepare_dataset(rank), self.config, rank) if has_folds else None
        )

        @cache
        def make_choice(indices: Indices, is_final: bool) -> wrappers.Choice:
            if build_fold and not is_final:
                variant = self._get_variant(indices[:-1], is_final)
                task = build_fold(variant.task, indices[-1])
            else:
                variant = self._get_variant(indices, is_final)
                task = variant._tasks.get(rank)
            if (step_factor := variant.config.planning.step_factor) != 1 and not self._has_common_step:
                task = cast(Any, task).with_longer_steps(step_factor)  # Each rank derives its step from its own task.
            method = variant._factory.make_method(rank, task, variant._tasks.is_stochastic(task), trial=not is_final)
            return wrappers.Choice(method, task)

        return self._grid.add_trials(final_method, final_task, make_choice, lambda: self._final_plan._factory.reach)

    @cached_property
    def _grid(self) -> TuningGrid:
        from dmtl.planner.building.tuning_grid import TuningGrid  # It loads most penalties, which only --tune needs.

        return TuningGrid(
            self.config, self.method, self.algorithm, self.task, self.screen, bool(self.byzantine), self.info
        )

    def _generate_variants(self) -> Iterator[Plan]:
        """Yield this plan and those of ``--tune``. Making a final variant needs the statistics of the earlier ones."""
        yield self
        if self.config.tune:
            for is_final in (False, True):
                for indices in dict.fromkeys((self._grid.first_indices, *self._grid.all_indices)):
                    yield self._get_variant(indices, is_final)

    def _get_variant(self, indices: Indices, is_final: bool) -> Plan:
        """Return the plan of a point of the tuning grid, as a trial or as the final run. It is made once."""
        variants: dict[tuple[Indices, bool], Plan] = vars(self).setdefault("_variants", {})
        if (indices, is_final) not in variants:
            config, method, task = self._grid.configure_variant(indices, is_final)
            if is_final and config.planning.step_factor > 1 and self._has_common_step:
                config = self._limit_step_to_trials(config)
            algorithm = bind_and_wrap(method, self.config, self.info)
            variants[indices, is_final] = copy_plan(self, config=config, method=method, task=task, algorithm=algorithm)
        return variants[indices, is_final]

    def _limit_step_to_trials(self, config: Config) -> Config:
        """Return the settings of a final run whose step exceeds its default only as far as that of the trials did.

        On all rows the default step may be much longer, since a steep rank may only then count as an outlier.
        """
        trial_smoothness = self._get_variant(self._grid.first_indices, False)._factory.common_smoothness
        final_smoothness = self._final_plan._factory.common_smoothness
        if final_smoothness >= trial_smoothness:
            return config
        factor = max(1.0, config.planning.step_factor * final_smoothness / trial_smoothness)
        return msgspec.structs.replace(config, planning=msgspec.structs.replace(config.planning, step_factor=factor))

    @property
    def _final_plan(self) -> Plan:
        """The plan of the run that produces the models. With ``--tune`` it is a variant on all training rows."""
        return self._get_variant(self._grid.first_indices, True) if self.config.tune else self


def ends_on_true_rows(plan: Plan) -> bool:
    """Return whether sites that blend rows for their messages may end with a model of the true rows, never to be sent.

    A site that averages sparse rows of numbers or counts does so with any method, whose model fits the noise of the few
    means. The means of a class lose less, and that step would cost a classifier a part of its gain.
    """
    config = plan.config
    is_regression = (config.task or {}).get("name") in ("least-squares", *COUNT_LOSSES)
    may_average_targets = is_regression and plan._data.guards_sparse_rows
    has_last_step = _is_personal(plan) or (may_average_targets and not is_gap_criterion(config.stop))
    return bool(has_last_step and plan._data.guards_models and not (config.stream or config.private))


def _is_personal(plan: Plan) -> bool:
    """Return whether each rank weighs its own rows against what the others have sent."""
    return bool(plan.config.personalise or plan.method._personalises or plan.method._learns_strength)


def _warn_of_added_last_step(plan: Plan) -> list[str]:
    """Return a warning if the final model of a site may not be the method's, because it averages sparse rows."""
    if _is_personal(plan) or not (ends_on_true_rows(plan) and plan._data.may_average_and_refit()):
        return []
    return [
        f"sites may average their sparse rows because of min_count={plan.pool.min_count}, and then end with a step on "
        "their true rows. That step is no part of the method, and undoes any selection of features."
    ]


def warn_of_short_step(plan: Plan) -> list[str]:
    """Return a warning if the common scale lets a few ranks shorten the default step of all. Call ``agree`` first."""
    is_linear = (plan.config.task or {}).get("name") in LINEAR_LOSSES
    is_default = plan._has_common_step and is_linear and plan.method.step_size is None
    if not is_default or plan.byzantine or not plan._final_plan._data.has_large_column():
        return []
    if not (factor := plan._final_plan._factory.step_shortening) >= _MAX_STEP_SHORTENING:
        return []
    return [
        f"a few ranks with large values make the default step {factor:,.0f} times shorter than most ranks need, so "
        "the models learn slowly." + advise("standardise", "pooled", " Try {}, which trusts every rank.")
    ]


def copy_plan(plan: Plan, **changes: Any) -> Plan:
    """Return a copy of a plan with some fields changed. The copy shares the plan's cache."""
    new_plan = replace(plan, **changes)
    vars(new_plan)["_cache"] = plan._cache
    return new_plan


def get_decision_log(plan: Plan) -> DecisionLog:
    """Return the decision log of a plan, which holds the user's request and the planner's decisions."""
    return DecisionLog(plan.request or plan.config, plan.config, plan.decisions)


def apply_decisions(plan: Plan, log: DecisionLog, **changes: Any) -> Plan:
    """Return a copy of a plan with the configuration and decisions of a log, and any further ``changes``.

    The copy shares the plan's cache.
    """
    return copy_plan(plan, config=log.config, decisions=log.decisions, **changes)


@cache_on_instance
def hash_data(plan: Plan) -> str:
    """Compute ``Plan.data_identity``. It is collective if the processes have read different rows."""
    return hash_inputs(plan.config, _format_graph(plan), hash_rows(plan))


def hash_data_without_code(plan: Plan) -> str:
    """Hash the inputs of ``hash_data`` except the user's code. After that function it is no longer collective."""
    return hash_inputs(plan.config, _format_graph(plan), hash_rows(plan), with_code=False)


def _format_graph(plan: Plan) -> str:
    return round_decimals(as_text(plan.topology.given, True))


@cache_on_instance
def hash_rows(plan: Plan) -> str:
    """Return the hash by which processes and resumed runs recognise their rows."""
    # `apart` must not decide this: the hash may not depend on how the ranks are divided among processes.
    if isinstance(plan.task, GivenTasks) or (source := make_from_spec("data", plan.config.data)).own or source.splits:
        return "".join(plan._data.gather_row_hashes())
    return plan._data.hash_roughly()


def find_powerless_attackers(plan: Plan) -> dict[int, str]:
    """Return the ranks whose attack has no way to act, each with the reason as a clause. Call ``agree`` first."""
    return explain_powerless_attackers(plan.method, plan.byzantine, plan.config, plan.topology, plan._set_up_method)


def gather_facts(plan: Plan, topic: str, compute_fact: Callable[[int], T], fact_type: type[T]) -> Sequence[T]:
    """Return the value of ``compute_fact(rank)`` for every rank of the run, in rank order. The call is collective."""
    return (
        plan.own.ask(topic, compute_fact, fact_type)
        if plan.own
        else [compute_fact(rank) for rank in range(plan.topology.size)]
    )


def get_datasets(plan: Plan, final: bool = False) -> Datasets:
    """Return the data of a plan's ranks, or with ``final`` the data of the final run after ``--tune``."""
    return (plan._final_plan if final else plan)._data


def get_tasks(plan: Plan) -> RankTasks:
    """Return the tasks of a plan's ranks."""
    return plan._tasks


def count_tuning_rounds(plan: Plan) -> int:
    """Return the total rounds of all trials of ``--tune``, given that they have a fixed length, or 0 without tuning."""
    return plan._grid.total_rounds if plan.config.tune else 0


def choose_rounds(plan: Plan) -> tuple[int, int]:
    """Return the numbers of tuning rounds and training rounds for a run without a length or stopping criterion.

    With Byzantine ranks and ``agreement="robust"`` they follow from the steps that ranks need to converge alone, and
    the call is collective. Otherwise the result is 0 and the configured rounds.
    """
    if not (plan.config.agreement == "robust" and plan.byzantine):
        return 0, plan.config.rounds

    def gather_step_counts(sampled_ranks: range) -> list[float]:
        return plan._final_plan._tasks.gather_rounds_needed(sampled_ranks, is_distributed=bool(plan.seat))

    return count_tuning_rounds(plan), choose_robust_rounds(plan.method, plan.topology.size, gather_step_counts)
