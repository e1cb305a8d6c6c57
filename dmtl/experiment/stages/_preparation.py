"""Run the stages for the data and the network, which depend on each other through the number of ranks."""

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
from dmtl.data._shared_rows import has_shared_rows
from dmtl.data.collective import Collective
from dmtl.experiment._defence.auto_screen import DefenceRules
from dmtl.experiment._planner.decisions import Settings, has_auto_screen
from dmtl.experiment._planner.images import with_image_shape
from dmtl.experiment._planner.inferences import check_honest_rank
from dmtl.experiment._planner.rank_order import choose_rank_order
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.specs import Spec, describe, explicit, make, optional
from dmtl.experiment.stages._own_rows import keep_own_rows
from dmtl.experiment.stages._seating import check_unnamed
from dmtl.experiment.stages.data import NATURAL, Rows, given_rows, read_rows
from dmtl.experiment.stages.network import Network, Sites, broadcast_links, fixed_size, graph_of, network_on
from dmtl.formats.table import FIRST_FORMAT_WITH_SHARED_ROWS
from dmtl.network.generators.common import GraphGenerator, renumber
from dmtl.network.weights import Graph

__all__ = ["prepare"]


class _Graphs:
    """Generates the graph for a number of ranks, which the data may still change."""

    def __init__(
        self, settings: Settings, collective: Collective | None, choose_topology: Callable[[int], Spec] | None
    ) -> None:
        self.given_generator: GraphGenerator = make("topology", settings.config.topology)
        self._settings = settings
        self._collective = collective
        self._choose_topology = choose_topology
        self._graphs: dict[int, Graph] = {}

    def choose_generator(self, size: int) -> tuple[GraphGenerator, Config]:
        """Return the generator, and the configuration that names it."""
        if not self._choose_topology:
            return self.given_generator, self._settings.config
        topology = self._choose_topology(size)
        return make("topology", topology), self._settings.spell_out(topology=topology).config

    def generate(self, size: int) -> Graph:
        """Return the connected graph. The first call for a size is collective."""
        if size not in self._graphs:
            generator, config = self.choose_generator(size)
            shared_graph = broadcast_links(generator, size, config, self._collective) if self._collective else None
            self._graphs[size] = graph_of(generator, size, config) if shared_graph is None else shared_graph
        return self._graphs[size]


def prepare(
    settings: Settings,
    method: Method,
    rules: DefenceRules,
    ranks: int,
    collective: Collective | None,
    tasks: Sequence[Task],
    choose_topology: Callable[[int], Spec] | None,
) -> tuple[Settings, Situation]:
    """Read the rows, build the network, and write the components of both into the settings."""
    config = settings.config
    rank_order, reason = choose_rank_order(config)
    data, network = _read_and_connect(
        config, method, ranks, collective, tasks, _Graphs(settings, collective, choose_topology), rank_order
    )
    features = optional("features", config.features)
    has_dictionary = isinstance(features, AutoFeatures)
    if has_dictionary and config.standardise == "none":
        raise CompatibilityError("--features auto needs standardised columns. Leave out --standardise none.")
    shift = optional("shift", config.shift)
    specs = {"features": explicit("features", features), "shift": explicit("shift", shift), **data.settings}
    settings = settings._replace(config=network.config).spell_out(**specs)
    if config.rank_order == "auto" and data.has_moved_tasks:
        settings = settings.decide("rank_order", rank_order, reason, Notice.LOG)
    elif config.rank_order == "auto" and data.nodes:
        settings = settings.decide("rank_order", "tasks", "ranks follow the tasks, and not the nodes of the graph.")
    settings = settings.spell_out(shared_rows=None) if tasks else _decide_shared_rows(settings, data)
    settings, data = _decide_count_limit(settings, method, data)
    has_natural_tasks = settings.config.partition == NATURAL and data.pool.task_count > 1
    data = keep_own_rows(data, settings.config, method, network.byzantine)
    columns = data.pool.x.shape[1]
    feature_map = features.drawn(columns, config.seed) if features and not has_dictionary else None
    forbids_held_out = rules.honours_held_out and settings.find_stated("held_out") == 0
    return settings, Situation(
        rules=rules,
        requested_method=method,
        network=network,
        info=rules.describe_graph(network),
        data=data,
        tasks=tasks,
        collective=collective,
        feature_map=feature_map,
        shift=shift,
        features=feature_map(np.zeros((1, columns))).shape[1] if feature_map else columns,
        tasks_differ=rules.have_different_tasks(settings.config, has_natural_tasks),
        can_hold_out=all(task.held_out_rows for task in tasks) if tasks else not forbids_held_out,
        hides_attackers=rules.is_blind and has_auto_screen(config),
    )


def _read_and_connect(
    config: Config,
    method: Method,
    ranks: int,
    collective: Collective | None,
    tasks: Sequence[Task],
    graphs: _Graphs,
    rank_order: str,
) -> tuple[Rows, Network]:
    if tasks:
        check_unnamed(graphs.given_generator)
        data = given_rows(config, tasks)
    else:
        ranks = ranks or fixed_size(graphs.given_generator, config.seed)
        data = read_rows(config, method, ranks, graphs.generate, graphs.given_generator, collective, rank_order)
    size = len(data.rows)
    generator, graph_config = graphs.choose_generator(size)
    # The graph of given tasks may be disconnected; its components then learn separately.
    graph = generator.graph(size, config.seed) if tasks else graphs.generate(size)
    sites = Sites(data.pool.labels, data.pool.positions) if data.settings["partition"] == NATURAL else Sites()
    network = network_on(renumber(graph, data.nodes) if data.nodes else graph, generator, graph_config, sites)
    check_honest_rank(network.config)
    return with_image_shape(data, config), network


def _decide_shared_rows(settings: Settings, data: Rows) -> Settings:
    """Decide whether tasks with the same rows also have the same test rows."""
    request = settings.request
    # A source whose tasks can be read one by one has no row in two of them, and no process could know if it had.
    if data.local_rows_only or not has_shared_rows(data.pool) or make("data", request.data).splits:
        return settings.spell_out(shared_rows=None)
    is_earlier = true_format(request) < FIRST_FORMAT_WITH_SHARED_ROWS
    if request.shared_rows == "together" or not (request.shared_rows or is_earlier):
        return settings.decide("shared_rows", "together", "tasks have the same rows, so they share their test rows.")
    if not request.test or data.pool.test is not None:
        return settings
    warning = (
        "tasks have the same rows, and each draws its own test rows, as up to release 0.5.0. Neighbours train on them, "
        "so test errors are too low. Start a new run to correct that."
    )
    return settings.decide("shared_rows", request.shared_rows, warning, Notice.WARNING)


def _decide_count_limit(settings: Settings, method: Method, data: Rows) -> tuple[Settings, Rows]:
    """Leave the limit on predicted counts out of models that are published with privacy noise."""
    loss: Any = data.task
    if not (Needs.CLIPPING in method.needs and is_instance_of(loss, "dmtl.tasks._poisson:Poisson") and loss.limited):
        return settings, data
    loss = replace(loss, limited=False)
    reason = (
        "predicted counts are not limited, because the limit would reveal a task's largest count despite the noise."
    )
    settings = settings.decide("task.limited", False, reason, Notice.WARNING)
    return settings.spell_out(task=describe("task", loss)), data._replace(task=loss)
