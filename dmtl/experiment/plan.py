"""From a configuration to nodes: pieces are made, Byzantine ranks placed and everything is checked before round 0.

Theory of operation
-------------------
Every entry point calls ``plan``, which joins three ``stages``: the network, the data, and the method on both. Tasks
that are given take the place of the data. A plan is a pure function of the configuration and of the number of ranks,
so all processes compute the same, however the ranks are divided among them.

What a node needs of the data of others is asked for when it is first needed. With a seat such a question is collective,
so ``agree`` asks all of them at once, before any process makes a node.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from itertools import product
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.common.slopes import in_numbers
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.consensus.question import Reach
from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.wrappers.tuned import Choice, Tuned
from dmtl.algorithms.wrappers.voted import Voted
from dmtl.core.errors import ConfigError
from dmtl.core.node import Node
from dmtl.core.task import Task, TaskSettings, as_task
from dmtl.core.types import Algorithm, Compressor, Mat, Method, Needs, Screen, Vec
from dmtl.data.collective import Collective, OwnRanks
from dmtl.data.partition import MoreTasksError
from dmtl.data.pool import Dataset, Pool, Shift
from dmtl.data.scale import Scale
from dmtl.experiment.bounds import void_bounds
from dmtl.experiment.builder import Builder
from dmtl.experiment.checks import check_task
from dmtl.experiment.config import Config, identity
from dmtl.experiment.datasets import Datasets
from dmtl.experiment.nodes import NodeFactory, lipschitz
from dmtl.experiment.placement import by_rows
from dmtl.experiment.rough import rough_rows, rough_text
from dmtl.experiment.specs import describe, explicit, make, optional
from dmtl.experiment.stages.data import NATURAL, GivenTasks, given_rows, read_rows, with_scales
from dmtl.experiment.stages.method import learning, on_graph
from dmtl.experiment.stages.network import Byzantine, fixed_size, graph_of, network_on, told_links
from dmtl.experiment.termination import TRIAL, TRIAL_BESIDE, agreed_rounds, needed
from dmtl.experiment.tuning import Candidates, candidates, swept
from dmtl.experiment.user_code import files
from dmtl.experiment.wrappers import as_shared
from dmtl.network.conditions import ANY_TIME, Conditions
from dmtl.network.generators.given import GivenGraph
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.network.weights import Graph
from dmtl.screens.compiled import use_sums
from dmtl.tasks.rows import Rescalable

__all__ = ["Byzantine", "Plan", "plan"]

CROWD = 1000
"""ranks from which on a fifth of the evaluations has to do: each takes as long as several rounds"""


@dataclass
class _Made:
    """What a plan has made of its rows, shared with its variants for --tune."""

    builder: Builder
    datasets: dict[float, Datasets] = field(default_factory=dict)
    """by the share of held-out rows"""
    tasks: dict[int, Task] = field(default_factory=dict)
    """by rank; those of one variant only, because each may hold a copy of its rows"""
    variant: tuple[float, TaskSettings] | None = None
    slopes: dict[Any, list[Vec]] = field(default_factory=dict)
    """what relative strengths are measured by, which is the same for all strengths"""


@dataclass(frozen=True)
class Plan:
    """A run that is ready to start, the same on all ranks."""

    config: Config
    """with every setting explicit and every Byzantine rank placed"""
    topology: Topology
    info: GraphInfo
    method: Method
    """the method as it is configured; its strengths may be relative to the data of all ranks"""
    algorithm: Algorithm[Any]
    """the method on this graph, for what does not depend on strengths"""
    screen: Screen
    byzantine: Mapping[int, Byzantine]
    """rank -> its attack and poison"""
    pool: Pool
    rows: list[NDArray[np.int64]]
    """rows of the pool for each rank"""
    task: TaskSettings
    warnings: tuple[str, ...]
    conditions: Conditions
    changing: ChangingGraph | None
    """active links of each round; None: all links in every round"""
    features: Callable[[Mat], Mat] | None
    """map of the rows, the same on all ranks; None: the features of the data"""
    shift: Shift | None
    compressor: Compressor | None
    seat: Collective | None = None
    """to ask the other processes about their data; None: this process has all ranks"""
    apart: bool = False
    """whether the pool has the rows of this process only"""
    last_third: int = 0
    """round from which on losses should have settled, where neither the user nor a goal ends the run; else 0"""
    own: OwnRanks | None = None
    """with a seat, the ranks for which this process answers"""

    @property
    def held(self) -> tuple[int, ...]:
        """The ranks that this process runs, ascending."""
        if not (self.own and self.seat):
            return tuple(range(self.topology.size))
        return tuple(rank for rank in self.own.ranks if rank == self.seat.rank or rank not in self.conditions.later)

    @property
    def process(self) -> NDArray[np.int64]:
        """(n,) the process of each rank."""
        return self.own.process if self.own else np.zeros(self.topology.size, np.int64)

    def divided(self, processes: int) -> NDArray[np.int64]:
        """Return (n,) the process of each rank, if this process, which has all, divides them among so many."""
        return by_rows([*map(len, self.rows)], self.topology.mixing.links, processes)

    def answers(self) -> bytes:
        """Return what the ranks have told each other, for one that returns (``Recalled``); nothing without a seat."""
        return self.own.answers() if self.own else b""

    def agree(self) -> None:
        """Ask the other processes for all that this one needs to know of their data; all call it together."""
        if self.seat:
            self.settle()

    def settle(self) -> None:
        """Work out what all nodes have in common: with a seat together with the other processes."""
        variants, _ = [self], self.data_identity
        if self.config.tune:
            places = list(product(*(range(len(path.labels)) for path in self._candidates.paths)))
            variants += [self._with(chosen, last) for last in (False, True) for chosen in places]
        for variant in variants:  # what the nodes will ask
            variant._data.agree()
            if isinstance(self.algorithm, Algorithm) and self.algorithm.common_step:  # a central method is none
                variant._constants()
            variant.absolute_method  # noqa: B018

    @cached_property
    def data_identity(self) -> str:
        """Hash of all data, the graph, its schedule and the user's code, as hexadecimal digits.

        It is the same on all kinds of processors: of numbers that may have been computed it takes the first digits.
        """
        # Not by ``apart``: the hash must not depend on how the ranks are divided among processes.
        read = isinstance(self.task, GivenTasks) or (source := make("data", self.config.data)).own or source.splits
        rows = "".join(self._data.digests()) if read else rough_rows(self.pool, self.rows)
        return self._identity(rough_text(self.topology.text), rows)

    @cached_property
    def exact_identity(self) -> str:
        """Like ``data_identity``, but of all bits: the hash that runs of formats 1 and 2 store."""
        return self._identity(self.topology.text, "".join(self._data.digests()))

    def _identity(self, graph: str, rows: str) -> str:
        found = hashlib.sha256((graph + rows).encode())
        schedule = (self.config.time_varying or {}).get("path")
        for file in ([schedule] if schedule else []) + files(msgspec.to_builtins(self.config)):
            found.update(Path(file).read_bytes())
        return found.hexdigest()

    @cached_property
    def run_identity(self) -> str:
        """Hash of what a run has in common with those that resume it: all that changes a state."""
        settings = {**identity(self.config), "rounds": 0, "eval_every": 0, "ranks": self.topology.size}
        return hashlib.sha256(msgspec.json.encode((settings, self.data_identity), order="deterministic")).hexdigest()

    @property
    def job_identity(self) -> str:
        """Hash of what the processes of one job must have in common; each may have its own copy of the data."""
        settings = identity(self.config)
        if self.config.out and "path" in settings["data"]:  # else the name of the folder depends on it
            settings["data"] = {**settings["data"], "path": ""}
        return hashlib.sha256(msgspec.json.encode((settings, self.data_identity), order="deterministic")).hexdigest()

    @property
    def several_tasks(self) -> bool:
        """Whether ranks have different tasks."""
        return self.config.partition == NATURAL and self.pool.task_count > 1

    def label(self, rank: int) -> str:
        """Return the name of a rank's task."""
        return self._data.label(rank)

    def dataset(self, rank: int) -> Dataset:
        """Return a rank's local data as its task sees them, poisoned where the rank poisons its rows."""
        return self._data.dataset(rank)

    def scaling(self, rank: int) -> tuple[Scale, Vec | None]:
        """Return the scale of a rank's features, and what replaces missing ones, (p,); None if none is missing."""
        return self._last._data.scaling(rank)

    def units(self, rank: int) -> tuple[float, float]:
        """Return level and unit of a rank's targets: its model predicts (y - level) / unit."""
        return self._last._data.units(rank)

    @cached_property
    def absolute_method(self) -> Method:
        """The method with all strengths as numbers, which takes the data of all ranks if there is a relative one."""

        def of_all(function: Callable[[Task], Vec]) -> list[Vec]:
            known, key = self._made.slopes, (function.__name__, self.config.held_out, repr(self.task))
            if key not in known:
                told = self._told(function.__name__, lambda rank: [function(self._bound_task(rank))])
                known[key] = [found for (found,) in told]
            return [known[key][rank] for rank in self.info.members]

        return in_numbers(self.method, of_all, self._robust)

    def nodes(self, ranks: Sequence[int]) -> list[Node]:
        """Return the nodes of some ranks, ascending, in a process that has all and needs no others."""
        self._made.builder.ranks = ranks
        return [self.node(rank) for rank in ranks]

    def node(self, rank: int) -> Node:
        """Return a rank's node; raise ConfigError or CompatibilityError where its data or task do not fit."""
        node = self._tuned_node(rank) if self.config.tune else self._node(rank)
        if not (self.config.tune or self.byzantine):  # nothing else needs it, and a caller may make one node at a time
            self._made.tasks.pop(rank, None)
        if self.config.start_from:
            node.first = self._data.first_model(rank, node.task.dim)
        return node

    def _node(self, rank: int) -> Node:
        task = self._bound_task(rank)
        return self._factory.node(rank, task, self._stochastic(task))

    def _stochastic(self, task: Task) -> bool:
        return task.batches > 1 if isinstance(self.task, GivenTasks) else self.task.batch > 0

    def _tuned_node(self, rank: int) -> Node:
        @cache
        def choice(places: tuple[int, ...], last: bool) -> Choice:
            variant = self._with(places, last)
            task = variant._bound_task(rank)
            return Choice(variant._factory.method(rank, task, variant._stochastic(task), not last), task)

        node = self._last._node(rank)
        reach = self._last._factory.reach if node.message_shape[0] and not self._trial else Reach()
        given = node.algorithm, self._candidates.paths, choice, node.message_shape, reach
        rounds = 0 if self.config.stop else self.config.rounds
        voted = Voted(*given, self._trial, rounds)
        method = swept(voted, self.config.tune, node.task) if self._robust else Tuned(*given)
        tuned = Node(node.view, node.task, method, self.screen, node.attack, node.channel, self.config.dtype)
        return use_sums(tuned, self.config.sums)

    @cached_property
    def _factory(self) -> NodeFactory:
        method = self.absolute_method
        return NodeFactory(
            self.config,
            self.info,
            self.algorithm if method is self.method else on_graph(method, self.config, self.info),
            self.screen,
            {rank: pieces.attack for rank, pieces in self.byzantine.items()},
            self.conditions,
            self.changing,
            self.compressor,
            cache(lambda rank: as_shared(self._bound_task(rank), self.config)),
            self._constants,
        )

    @cached_property
    def _made(self) -> _Made:
        return _Made(Builder(bool(self.config.tune)))

    def among(self, info: GraphInfo) -> Plan:
        """Return the same run on another graph of some of its ranks; it asks no process anything new."""
        return self._like(info=info, algorithm=on_graph(self.method, self.config, info))

    def _like(self, **changes: Any) -> Plan:
        """Return a plan with these changes and the same rows."""
        other = replace(self, **changes)
        vars(other)["_made"] = self._made
        return other

    @property
    def _data(self) -> Datasets:
        known, share = self._made.datasets, self.config.held_out
        if share not in known:
            centred = isinstance(self.task, Rescalable) and self.task.centred
            pieces = self.byzantine, self.shift, self.features
            known[share] = Datasets(self.config, self.pool, self.rows, *pieces, self.own, self.apart, centred)
        return known[share]

    def _bound_task(self, rank: int) -> Task:
        made, variant = self._made, (self.config.held_out, self.task)
        if made.variant != variant:
            made.variant, made.tasks = variant, {}
        if rank not in made.tasks:
            given = isinstance(self.task, GivenTasks)
            built = self.task.build(rank) if given else made.builder.task(self._data, self.task, rank)
            made.tasks[rank] = check_task(built, rank, self.config)
        return made.tasks[rank]

    def _told(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> Sequence[Sequence[Vec]]:
        """Return what each rank says of its task. Neither strengths of the method nor the device change an answer."""
        return self._data.told(f"{topic}, {describe('task', self.task) | {'device': ''}}", fact)

    def _constants(self) -> list[float]:
        """Return the Lipschitz constants of all ranks."""
        told = self._told("curvature", lambda rank: [np.array([lipschitz(self._bound_task(rank), self.method)])])
        return [float(number[0]) for (number,) in told]

    @property
    def _robust(self) -> bool:
        return self.config.agreement == "robust"

    @property
    def _trial(self) -> int:
        """Rounds for each value of --tune where ranks distrust each other; 0: until all have settled."""
        needs = self.algorithm.needs
        screened = not self.screen.linear and not needs & (Needs.UNSCREENED | Needs.STATIC)
        distrust = (self.byzantine or screened) and not isinstance(self.method, Local)
        return TRIAL_BESIDE if self._robust and distrust else 0

    def _rounds(self) -> tuple[int, int]:
        """Return the rounds for --tune and those after it, of a run that neither the user nor a goal ends."""
        if not (self._robust and self.byzantine):
            return 0, self.config.rounds
        paths = self._candidates.paths if self.config.tune else ()
        last = self._last

        def of(asked: range) -> list[float]:
            def own(rank: int) -> list[Vec]:
                if rank not in asked and not self.seat:
                    return [np.zeros(1)]
                task = last._bound_task(rank)  # on every seat, because that asks all ranks for the scale
                attacks = last._data.attacks(rank)
                return [np.array([np.inf if attacks else needed(task, self.config) * (rank in asked)])]

            told = last._told("rounds", own)
            return [float(told[rank][0][0]) for rank in asked]

        tuning = sum(len(path.labels) for path in paths) * (self._trial + 1)
        return tuning, agreed_rounds(self.method, self.topology.size, of)

    @cached_property
    def _candidates(self) -> Candidates:
        return candidates(self.config.tune, self.method, self.task, self._robust)

    @cached_property
    def _with(self) -> Callable[[tuple[int, ...], bool], Plan]:
        """From the places on the paths to a run with these settings, on all training rows or without the held-out ones.

        Held-out rows stay out of the last run too where screen or method judge models on them.
        """

        @cache
        def variant(places: tuple[int, ...], last: bool) -> Plan:
            method, task = self._candidates.at(places, self.method, self.task)
            judged = self.screen.needs_held_out or method.needs_held_out or method.holds_out
            held_out = 0.0 if last and not judged else self.config.held_out
            stop = self.config.stop if last else "" if self._trial else TRIAL
            config = msgspec.structs.replace(self.config, tune="", held_out=held_out, stop=stop)
            algorithm = on_graph(method, self.config, self.info)
            return self._like(config=config, method=method, task=task, algorithm=algorithm)

        return variant

    @property
    def _last(self) -> Plan:
        """The run that gives the models: with --tune one on all training rows."""
        return self._with(tuple(path.first for path in self._candidates.paths), True) if self.config.tune else self


def plan(config: Config, ranks: int = 0, seat: Collective | None = None, tasks: Sequence[Any] | None = None) -> Plan:
    """Make and check all pieces of a run; ``ranks`` is the number of ranks, 0: derived from topology and data.

    With a ``seat`` the ranks are divided among its processes, and this one reads only the rows of its own, if the data
    allow that. It asks for what it must know of the others. ``tasks``, one for each rank, take the place of the data.

    Raises ConfigError for wrong input and CompatibilityError for incompatible pieces.
    """
    if tasks is not None and (seat or not len(tasks) or (ranks or config.ranks) not in (0, len(tasks))):
        raise ConfigError(f"there are {len(tasks)} tasks. Give one for each rank, all in one process.")
    if tasks is not None:
        return _plan(config, len(tasks), None, [as_task(task) for task in tasks])
    if ranks or not seat or config.ranks > seat.size:
        return _plan(config, ranks or config.ranks, seat, [])
    try:
        return _plan(config, config.ranks or seat.size + config.join.count(ANY_TIME), seat, [])
    except MoreTasksError as error:  # on all processes, and before any has read the rows of a task
        return _plan(config, error.tasks, seat, [])


def _plan(config: Config, ranks: int, seat: Collective | None, tasks: Sequence[Task]) -> Plan:
    generator, method = make("topology", config.topology), make("algorithm", config.algorithm)
    ranks = ranks or fixed_size(generator, config.seed)
    links = told_links(generator, ranks, config, seat) if seat else None

    @cache
    def graph(ranks: int) -> Graph:
        if tasks:  # their graph may fall into parts, which then learn apart
            found: Graph = generator.graph(ranks, config.seed)
            return found
        return graph_of(generator, ranks, config) if links is None else links

    named = bool(generator.graph_file) or isinstance(generator, GivenGraph)
    data = given_rows(config, tasks) if tasks else read_rows(config, method, ranks, graph, named, seat)
    network = network_on(graph(len(data.rows)), generator, config)
    features, shift = optional("features", config.features), optional("shift", config.shift)
    changes = {"features": explicit("features", features), "shift": explicit("shift", shift), **data.settings}
    several = changes["partition"] == NATURAL and data.pool.task_count > 1
    learnt = learning(msgspec.structs.replace(network.config, **changes), method, network, several, data.longest, tasks)
    job = Plan(
        config=with_scales(learnt.config, data.pool, data.task, isinstance(learnt.method, Local)),
        topology=network.topology,
        info=learnt.info,
        method=learnt.method,
        algorithm=learnt.algorithm,
        screen=learnt.screen,
        byzantine=network.byzantine,
        pool=data.pool,
        rows=data.rows,
        task=data.task,
        warnings=(*learnt.warnings, *data.warnings, *network.warnings),
        conditions=network.conditions,
        changing=network.changing,
        features=features and features.drawn(data.pool.x.shape[1], config.seed),
        shift=shift,
        compressor=network.compressor,
        seat=seat,
        apart=data.apart,
        own=data.own,
    )
    void = void_bounds(job.method, job.topology, job.byzantine, config.algorithm["name"], job._bound_task, job._told)
    final, last_third = job.config, 0
    if not (config.rounds or config.stream or final.stop):
        tuning, rounds = job._rounds()
        final = msgspec.structs.replace(final, rounds=tuning + rounds)
        # A method of a fixed number of rounds does not minimise the training loss.
        last_third = 0 if job.method.planned_rounds else tuning + 2 * rounds // 3
    every = final.every * (1 if job.topology.size < CROWD or config.eval_every or tasks else 5)
    final = msgspec.structs.replace(final, eval_every=every)
    return job._like(config=final, warnings=(*job.warnings, *void), last_third=last_third)
