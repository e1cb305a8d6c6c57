"""Run the stages for the data and the network, which depend on each other through the number of ranks.

The log holds the configuration and the planner's decisions about it. The facts of a run are the results of both stages,
on which the later decisions rest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Task
from dmtl.core.types import Method, Needs
from dmtl.data._auto_features import AutoFeatures
from dmtl.data._shared_rows import has_shared_groups, has_shared_rows
from dmtl.data.collective import Collective
from dmtl.data.partition import MoreTasksError
from dmtl.network.generators.common import GraphGenerator, renumber_nodes
from dmtl.network.weights import Graph
from dmtl.planner.choices.images import add_image_shape
from dmtl.planner.choices.inferences import check_honest_rank
from dmtl.planner.choices.rank_order import choose_rank_order, shuffle_nodes
from dmtl.planner.common.decisions import DecisionLog, has_auto_screen
from dmtl.planner.screening.auto_screen import describe_graph, has_different_tasks
from dmtl.planner.stages.data import NATURAL, Rows, make_placeholder_rows, read_rows
from dmtl.planner.stages.network import (
    Network,
    Sites,
    broadcast_links,
    build_network_on_graph,
    draw_graph,
    fill_default_graph,
    find_fixed_size,
    generate_graph,
)
from dmtl.planner.stages.own_rows import keep_own_rows
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config, is_stated
from dmtl.settings.specs import complete_spec, describe_as_spec, make_from_spec, make_optional

_DEFAULT_REASONS = {
    "task": "this loss suits the targets.",
    "partition": "each task of the data is a rank, and data without tasks are divided at random.",
    "topology": "this is the default graph for these data and this number of ranks.",
    "weights": "these are the default weights of the graph.",
    "time_varying": "the graph has this schedule of its own.",
}
"""The reason for each setting that the data and the network fill in if it is unstated."""


class _Graphs:
    """A cache of the run's graph for each number of ranks, because the data may still change that number."""

    def __init__(
        self, log: DecisionLog, collective: Collective | None, check_size: Callable[[int], None] | None
    ) -> None:
        self.given_generator: GraphGenerator = make_from_spec("topology", log.config.topology)
        self._settings = log
        self._collective = collective
        self._check_size = check_size
        self._graphs: dict[int, Graph] = {}

    def choose_generator(self, size: int) -> tuple[GraphGenerator, Config]:
        """Return the graph generator for ``size`` ranks, and the configuration that names this generator."""
        if self._check_size:
            self._check_size(size)
        config = fill_default_graph(self._settings.config, size)
        is_given = config is self._settings.config
        return self.given_generator if is_given else make_from_spec("topology", config.topology), config

    def generate(self, size: int) -> Graph:
        """Return the connected graph. The first call for a size is collective."""
        if size not in self._graphs:
            generator, config = self.choose_generator(size)
            shared_graph = broadcast_links(generator, size, config, self._collective) if self._collective else None
            self._graphs[size] = generate_graph(generator, size, config) if shared_graph is None else shared_graph
        return self._graphs[size]


def prepare_data_and_network(
    log: DecisionLog,
    method: Method,
    ranks: int,
    collective: Collective | None,
    tasks: Sequence[Task],
    check_size: Callable[[int], None] | None,
) -> tuple[DecisionLog, RunFacts]:
    """Read the rows and build the network. Return the log with the components of both, and the facts of the run."""
    config = log.config
    rank_order, reason = choose_rank_order(config)
    try:
        data, network = _read_rows_and_build_network(
            config, method, ranks, collective, tasks, _Graphs(log, collective, check_size), rank_order
        )
    except MoreTasksError as error:
        # A fit analyses the whole table, and a number of processes is no request to leave out tasks.
        if config.tasks or config.planning.needs_effects or not 0 < config.ranks < error.tasks:
            raise
        log = _take_first_tasks(log, error.tasks)
        return prepare_data_and_network(log, method, ranks, collective, tasks, check_size)
    features = make_optional("features", config.features)
    has_dictionary = isinstance(features, AutoFeatures)
    if has_dictionary and config.standardise == "none":
        raise CompatibilityError("--features auto needs standardised columns. Leave out --standardise none.")
    shift = make_optional("shift", config.shift)
    specs = {"features": complete_spec("features", features), "shift": complete_spec("shift", shift), **data.settings}
    log = log._replace(config=network.config).set_without_record(**specs)
    for setting, default_reason in _DEFAULT_REASONS.items():
        if getattr(log.config, setting) and not (tasks or is_stated(log.request, setting)):
            log = log.decide(setting, getattr(log.config, setting), default_reason)
    if config.rank_order == "auto" and data.has_moved_tasks:
        log = log.decide("rank_order", rank_order, reason, Notice.LOG)
    elif config.rank_order == "auto" and data.nodes:
        log = log.decide("rank_order", "tasks", "ranks follow the tasks, and not the nodes of the graph.")
    log = log.set_without_record(shared_rows=None) if tasks else _decide_shared_rows(log, data)
    log, data = _decide_count_limit(log, method, data)
    has_natural_tasks = log.config.partition == NATURAL and data.pool.task_count > 1
    data = keep_own_rows(data, log.config, method, network.byzantine)
    column_count = data.pool.x.shape[1]
    feature_map = features.drawn(column_count, config.seed) if features and not has_dictionary else None
    forbids_held_out = log.find_stated_value("held_out") == 0
    return log, RunFacts(
        requested_method=method,
        network=network,
        info=describe_graph(network),
        data=data,
        tasks=tasks,
        collective=collective,
        feature_map=feature_map,
        shift=shift,
        features=feature_map(np.zeros((1, column_count))).shape[1] if feature_map else column_count,
        tasks_differ=has_different_tasks(log.config, has_natural_tasks),
        can_hold_out=all(task.held_out_rows for task in tasks) if tasks else not forbids_held_out,
        hides_attackers=has_auto_screen(config),
    )


def _take_first_tasks(log: DecisionLog, task_count: int) -> DecisionLog:
    """Return the log of a run that has only as many of the data's tasks as the user has asked for ranks."""
    ranks = log.config.ranks
    taken = f"the first {ranks}, one for each rank" if ranks > 1 else "only the first"
    reason = f"the data have {task_count} tasks, and the run takes {taken}."
    return log.decide("tasks", f"0-{ranks - 1}", reason, Notice.LOG)


def _read_rows_and_build_network(
    config: Config,
    method: Method,
    ranks: int,
    collective: Collective | None,
    tasks: Sequence[Task],
    graphs: _Graphs,
    rank_order: str,
) -> tuple[Rows, Network]:
    """Read the rows, and build the network for the resulting number of ranks."""
    if tasks:
        data = make_placeholder_rows(config, tasks)
    else:
        ranks = ranks or find_fixed_size(graphs.given_generator, config.seed)
        data = read_rows(config, method, ranks, graphs.generate, graphs.given_generator, collective, rank_order)
    size = len(data.rows)
    generator, graph_config = graphs.choose_generator(size)
    # The graph of given tasks may be disconnected; its components then learn separately.
    graph = draw_graph(generator, size, config) if tasks else graphs.generate(size)
    sites = Sites(data.pool.labels, data.pool.positions) if data.settings["partition"] == NATURAL else Sites()
    if config.rank_order == "random":
        graph = shuffle_nodes(graph, size, config)
    elif data.nodes:
        graph = renumber_nodes(graph, data.nodes)
    network = build_network_on_graph(graph, generator, graph_config, sites)
    check_honest_rank(network.config)
    return add_image_shape(data, config), network


def _decide_shared_rows(log: DecisionLog, data: Rows) -> DecisionLog:
    """Return the log with the setting ``shared_rows``, which says whether tasks with the same rows share test rows.

    They do, unless the settings of a stored run say otherwise, which earns a warning if test rows are drawn.
    """
    request = log.request
    if data.local_rows_only:  # The reader has taken the whole table if its tasks may share rows.
        is_shared = False
    elif data.pool.has_groups and make_from_spec("data", request.data).splits:
        is_shared = has_shared_groups(data.pool, data.rows)
    else:
        is_shared = has_shared_rows(data.pool) and not make_from_spec("data", request.data).splits
    if not is_shared:
        return log.set_without_record(shared_rows=None)
    if request.shared_rows == "together" or not request.shared_rows:
        return log.decide("shared_rows", "together", "tasks have the same rows, so they share their test rows.")
    if not request.test or data.pool.test is not None:
        return log
    warning = (
        "tasks have the same rows, and each draws its own test rows, as in an earlier release. Neighbours train on "
        "them, so test errors are too low. Start a new run to correct that."
    )
    return log.decide("shared_rows", request.shared_rows, warning, Notice.WARNING)


def _decide_count_limit(log: DecisionLog, method: Method, data: Rows) -> tuple[DecisionLog, Rows]:
    """Remove the upper limit on predicted counts from Poisson models that are published with privacy noise."""
    loss: Any = data.task
    if not (Needs.CLIPPING in method.needs and is_instance_of(loss, "dmtl.tasks._poisson:Poisson") and loss.limited):
        return log, data
    loss = replace(loss, limited=False)
    reason = (
        "predicted counts are not limited, because the limit would reveal a task's largest count despite the noise."
    )
    log = log.decide("task.limited", False, reason, Notice.WARNING)
    return log.set_without_record(task=describe_as_spec("task", loss)), data._replace(task=loss)
