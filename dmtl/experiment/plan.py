"""Turn a configuration into nodes: create the components, place Byzantine ranks and check everything before round 0.

Every entry point calls ``plan``, which runs three ``stages``: the network, the data, and the method on both. A plan is
a pure function of the configuration and the number of ranks, so all processes compute the same plan, however the ranks
are divided among them. They compare it before round 0, so an error is reported once and no rank waits for ever.

The planner knows no method. One that needs more than the stages has a function in ``_planners``, which turns a
``Draft`` into the plan.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.task import Task, as_task
from dmtl.core.types import Method
from dmtl.data._auto_features import AutoFeatures
from dmtl.data._shared_rows import has_shared_rows
from dmtl.data.collective import Collective
from dmtl.data.partition import MoreTasksError
from dmtl.experiment._checked_run import Plan, choose_rounds, vary
from dmtl.experiment._defence.auto_screen import (
    Judging,
    follows_method,
    has_fixed_length,
    have_different_tasks,
    is_auto,
    prefers_personalising,
)
from dmtl.experiment._defence.choice import choose_defence
from dmtl.experiment._evaluations import space_evaluations
from dmtl.experiment._images import with_cnn_defaults, with_image_shape
from dmtl.experiment._inferences import check_honest_rank, list_explanations, with_default_attack
from dmtl.experiment._personalising import PERSONALISING_NOTE, choose_personalising
from dmtl.experiment._planners import find_planner
from dmtl.experiment._task_level import warn_of_task_level_columns
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.specs import Spec, describe, explicit, make, optional
from dmtl.experiment.stages._own_rows import keep_own_rows
from dmtl.experiment.stages._seating import check_unnamed
from dmtl.experiment.stages.data import NATURAL, Rows, given_rows, read_rows, with_scales
from dmtl.experiment.stages.method import learning
from dmtl.experiment.stages.network import Byzantine, broadcast_links, fixed_size, graph_of, network_on
from dmtl.experiment.tuning import keep_defence
from dmtl.formats.table import FIRST_FORMAT_WITH_SHARED_ROWS
from dmtl.network.conditions import ANY_TIME
from dmtl.network.generators.common import GraphGenerator, renumber
from dmtl.network.weights import Graph

__all__ = ["Byzantine", "Draft", "Plan", "plan", "plan_for_runner"]

CROWD = 1000
"""From this many ranks on, a run evaluates a fifth as often, because one evaluation costs several rounds."""


class Draft(NamedTuple):
    """A run whose rows have been read and whose network stands, and which lacks its method."""

    config: Config
    """With the settings of these two stages."""
    given_rounds: int
    """The rounds that the user has asked for; 0 if the method may choose."""
    has_runner: bool
    """Whether dmtl drives all nodes of a process together. A user of ``plan`` may drive each by itself."""
    assemble: Callable[[Method], Plan]
    """Returns the checked plan with a method."""


class _Caller(NamedTuple):
    """What the planner knows of the entry point; see ``plan_for_runner``."""

    has_runner: bool = False
    choose_topology: Callable[[int], Spec] | None = None


def plan(config: Config, ranks: int = 0, seat: Collective | None = None, tasks: Sequence[Any] | None = None) -> Plan:
    """Create and check all components of a run.

    Parameters
    ----------
    config : Config
        The settings of the run.
    ranks : int, default=0
        The number of ranks. With 0, it follows from the configuration, the topology and the data.
    seat : Collective, optional
        The communicator of a job with several processes. The ranks are divided among them, and each process reads only
        the rows of its own ranks if the data source allows that.
    tasks : sequence of Task, optional
        One task for each rank, in place of ``config.data``. It cannot be combined with `seat`.

    Returns
    -------
    Plan
        The checked run, from which nodes are created.

    Raises
    ------
    ConfigError
        If a setting or the data are invalid.
    CompatibilityError
        If the method, screen, graph and tasks do not work together.

    Examples
    --------
    >>> import dmtl
    >>> config = dmtl.Config(topology={"name": "complete"}, rounds=20)
    >>> plan = dmtl.plan(config, ranks=4)
    >>> plan.node(0).view.sources
    (1, 2, 3)
    """
    return _plan_ranks(config, ranks, seat, tasks, _Caller())


def plan_for_runner(
    config: Config,
    ranks: int = 0,
    collective: Collective | None = None,
    tasks: Sequence[Any] | None = None,
    choose_topology: Callable[[int], Spec] | None = None,
) -> Plan:
    """Return the ``plan`` of a run that a ``Runner`` will drive.

    ``choose_topology`` returns the topology for a number of ranks, in place of that of the configuration. It serves
    a caller that learns the number only from the rows.
    """
    return _plan_ranks(config, ranks, collective, tasks, _Caller(True, choose_topology))


def _plan_ranks(
    config: Config, ranks: int, collective: Collective | None, tasks: Sequence[Any] | None, caller: _Caller
) -> Plan:
    """Return the plan for the number of ranks that the arguments, the processes or the data call for."""
    if tasks is not None:
        if collective or not len(tasks) or (ranks or config.ranks) not in (0, len(tasks)):
            raise ConfigError(f"there are {len(tasks)} tasks. Give one for each rank, all in one process.")
        return _make_plan(config, len(tasks), None, [as_task(task) for task in tasks], caller)
    if ranks or not collective or config.ranks > collective.size:
        return _make_plan(config, ranks or config.ranks, collective, [], caller)
    ranks = config.ranks or collective.size + config.join.count(ANY_TIME)
    for _ in range(2):  # All processes learn together how many tasks there are, and then how many of them have rows.
        try:
            return _make_plan(config, ranks, collective, [], caller)
        except MoreTasksError as error:
            ranks = error.tasks
    return _make_plan(config, ranks, collective, [], caller)


def _make_plan(
    config: Config, ranks: int, collective: Collective | None, tasks: Sequence[Task], caller: _Caller
) -> Plan:
    """Run the three stages, then add what needs the tasks themselves: warnings and the number of rounds."""
    run = _run_stages(config, ranks, collective, tasks, caller)
    column_warnings = warn_of_task_level_columns(
        run.method, run.task, run.pool, run.rows, run.own if run.apart else None
    )
    final_config = run.config
    last_third = 0
    own_rounds = run.method.planned_rounds or run.method._default_rounds
    if not (config.rounds or config.stream or final_config.stop or own_rounds):
        is_fixed = has_fixed_length(config, run.screen)
        tuning_rounds, training_rounds = (0, run.config.rounds) if is_fixed else choose_rounds(run)
        final_config = msgspec.structs.replace(final_config, rounds=tuning_rounds + training_rounds)
        last_third = tuning_rounds + 2 * training_rounds // 3
    eval_every = config.eval_every or space_evaluations(run, final_config)
    if run.topology.size >= CROWD and not (config.eval_every or tasks):
        eval_every *= 5
    final_config = msgspec.structs.replace(final_config, eval_every=eval_every)
    warnings = (*run.warnings, *column_warnings)
    run = vary(run, notes=(*run.notes, *run.inferences))
    return vary(run, config=final_config, warnings=warnings, last_third=last_third)


def _choose_division(config: Config, data: Rows) -> tuple[str | None, list[str]]:
    """Return the setting ``shared_rows`` for these data, and a warning if tasks divide the same rows differently."""
    # A source whose tasks can be read one by one has no row in two of them, and no process could know if it had.
    if data.local_rows_only or not has_shared_rows(data.pool) or make("data", config.data).splits:
        return None, []
    is_earlier = true_format(config) < FIRST_FORMAT_WITH_SHARED_ROWS
    if config.shared_rows == "together" or not (config.shared_rows or is_earlier):
        return "together", []
    warning = (
        "tasks have the same rows, and each draws its own test rows, as up to release 0.5.0. Neighbours train on them, "
        "so test errors are too low. Start a new run to correct that."
    )
    return config.shared_rows, [warning] if config.test and data.pool.test is None else []


def _run_stages(
    config: Config, ranks: int, collective: Collective | None, tasks: Sequence[Task], caller: _Caller
) -> Plan:
    """Read the data, build the network and choose the method."""
    given_generator = make("topology", config.topology)
    method = make("algorithm", config.algorithm)
    if is_auto(config) and follows_method(config):
        method = method._screened_form() or method
    config, tuning_warnings = keep_defence(config, method)
    config = with_default_attack(config, method)
    ranks = ranks or fixed_size(given_generator, config.seed)

    @cache
    def choose_generator(size: int) -> tuple[GraphGenerator, Config]:
        if not caller.choose_topology:
            return given_generator, config
        topology = caller.choose_topology(size)
        return make("topology", topology), msgspec.structs.replace(config, topology=topology)

    @cache
    def make_graph(size: int) -> Graph:
        generator, graph_config = choose_generator(size)
        if tasks:  # The graph of given tasks may be disconnected; its components then learn separately.
            graph: Graph = generator.graph(size, config.seed)
            return graph
        # It is made only now, because the data may call for another number of ranks than was assumed.
        shared_graph = broadcast_links(generator, size, graph_config, collective) if collective else None
        return graph_of(generator, size, graph_config) if shared_graph is None else shared_graph

    if tasks:
        check_unnamed(given_generator)
        data = given_rows(config, tasks)
    else:
        data = read_rows(config, method, ranks, make_graph, given_generator, collective)
    graph = make_graph(len(data.rows))
    data = with_image_shape(data, config)
    network = network_on(renumber(graph, data.nodes) if data.nodes else graph, *choose_generator(len(data.rows)))
    check_honest_rank(network.config)
    explanations = [*dict.fromkeys([*list_explanations(config), *list_explanations(network.config), *data.notes])]
    features = optional("features", config.features)
    has_dictionary = isinstance(features, AutoFeatures)
    if has_dictionary and config.standardise == "none":
        raise CompatibilityError("--features auto needs standardised columns. Leave out --standardise none.")
    shift = optional("shift", config.shift)
    changes = {"features": explicit("features", features), "shift": explicit("shift", shift), **data.settings}
    several_tasks = changes["partition"] == NATURAL and data.pool.task_count > 1
    shared_rows, division_warnings = _choose_division(config, data) if not tasks else (None, [])
    staged_config = msgspec.structs.replace(network.config, **changes, shared_rows=shared_rows)
    data = keep_own_rows(data, staged_config, method, network.byzantine)
    feature_map = features.drawn(data.pool.x.shape[1], config.seed) if features and not has_dictionary else None
    width = feature_map(np.zeros((1, data.pool.x.shape[1]))).shape[1] if feature_map else data.pool.x.shape[1]
    tasks_differ = have_different_tasks(staged_config, several_tasks)
    is_advisable = prefers_personalising(staged_config, tasks_differ)
    personalises = choose_personalising(staged_config, method, tasks, width, is_advisable)
    explanations += [PERSONALISING_NOTE] if personalises and not config.personalise else []
    # Off is stored as the default, so that such a run has the digest that it had before there was this setting.
    staged_config = msgspec.structs.replace(staged_config, personalise=personalises or None)

    def assemble_with_screen(chosen: Method, screen: Spec | None) -> Plan:
        chosen_config = staged_config
        if chosen is not method:
            chosen_config = msgspec.structs.replace(staged_config, algorithm=describe("algorithm", chosen))
        chosen_config, chosen = with_cnn_defaults(chosen_config, chosen, data)
        learner = learning(chosen_config, chosen, network, data.longest, tasks, screen)
        return Plan(
            config=with_scales(learner.config, data.pool, data.task, learner.method._learns_alone),
            topology=network.topology,
            info=learner.info,
            method=learner.method,
            algorithm=learner.algorithm,
            screen=learner.screen,
            byzantine=network.byzantine,
            pool=data.pool,
            rows=data.rows,
            task=data.task,
            warnings=(*learner.warnings, *data.warnings, *division_warnings, *network.warnings, *tuning_warnings),
            conditions=network.conditions,
            changing=network.changing,
            features=feature_map,
            shift=shift,
            compressor=network.compressor,
            seat=collective,
            apart=data.local_rows_only,
            own=data.own,
            inferences=(*explanations, *learner.inferences),
        )

    def assemble(chosen: Method) -> Plan:
        judging = Judging.SOUND if all(task.held_out_rows for task in tasks) else Judging.IMPOSSIBLE
        with_screen = partial(assemble_with_screen, chosen)
        return choose_defence(staged_config, chosen, network, tasks_differ, judging, with_screen).annotate_plan()

    if not (plan_method := find_planner(method)):
        return assemble(method)
    return plan_method(method, Draft(staged_config, config.rounds, caller.has_runner, assemble))
