"""Turn a configuration into nodes: create the components, place Byzantine ranks and check everything before round 0.

Every entry point calls ``plan``, which runs three ``stages``: the network, the data, and the method on both. A plan is
a pure function of the configuration and the number of ranks, so all processes compute the same plan, however the ranks
are divided among them. They compare it before round 0, so an error is reported once and no rank waits for ever.

The user's request stays as it is, and each decision is recorded with its reason; see ``common.decisions``. Three
functions make the decisions, each from top to bottom:

* ``_make_plan`` decides the settings that precede the method, any unnamed method, and what needs the finished tasks.
* ``_plan_method`` decides the defence of one method. ``_run_method_planner`` lists the six kinds of method that have a
  planner of their own. Such a planner may call ``_plan_method`` for several methods, as that of ``auto`` does.
* ``_complete_plan`` decides the settings that follow from one screen. ``--screen auto`` calls it for each candidate.

A setting is decided once. The few calls that replace an earlier decision pass ``revises=True``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from dmtl.core._decision import Notice, list_changes
from dmtl.core._needs import Needs, Sharing
from dmtl.core.errors import ConfigError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Task, as_task
from dmtl.core.types import Method
from dmtl.data.collective import Collective
from dmtl.data.partition import MoreTasksError
from dmtl.inputs.kinds import describe_choice
from dmtl.inputs.text import add_nodes_to_error, join_first_items
from dmtl.network.conditions import ANY_TIME
from dmtl.network.generators.common import name_nodes
from dmtl.planner.checked_run import Plan, apply_decisions, copy_plan, get_datasets, get_decision_log, get_tasks
from dmtl.planner.choices.images import decide_step_size
from dmtl.planner.choices.inferences import decide_attack, list_explanations
from dmtl.planner.choices.method import check_method, decide_held_out
from dmtl.planner.choices.own_components import explain_stale_inboxes
from dmtl.planner.choices.personalising import can_personalise, decide_personalising
from dmtl.planner.choices.preparation import prepare_data_and_network
from dmtl.planner.choices.solvers import count_batches, decide_solver
from dmtl.planner.choices.strength import decide_strength, is_left_to_estimate
from dmtl.planner.common.decisions import DecisionLog, has_auto_screen, list_reasons, name_method_and_screen
from dmtl.planner.common.wrappers import apply_wrappers
from dmtl.planner.defence.choice import decide_screen
from dmtl.planner.draft import Draft
from dmtl.planner.preprocessing.scales import decide_scales
from dmtl.planner.refinements.evaluations import decide_evaluations
from dmtl.planner.refinements.exact_local import decide_exact_local
from dmtl.planner.refinements.rounds import agree_on_rounds, decide_rounds, warn_of_late_faults
from dmtl.planner.screening.budget import decide_budgets
from dmtl.planner.screening.powerless import explain_replaced_attacks
from dmtl.planner.screening.precedence import decide_screened_form
from dmtl.planner.stages.network import Byzantine
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config, Planning, resolve_scales
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import complete_spec, describe_screen, make_from_spec, make_screen
from dmtl.settings.translation import is_method_open

__all__ = ["Byzantine", "Draft", "Plan", "plan", "plan_for_runner"]


class _Caller(NamedTuple):
    """The planner's information about the entry point that has called it; see ``plan_for_runner``."""

    has_runner: bool = False
    check_size: Callable[[int], None] | None = None
    has_small_budget: bool = False
    """Whether ``--stop bytes`` would leave 'empirical-bayes' too few rounds."""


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
    return _plan_with_rank_count(config, ranks, seat, tasks, _Caller())


def plan_for_runner(
    config: Config,
    ranks: int = 0,
    collective: Collective | None = None,
    tasks: Sequence[Any] | None = None,
    check_size: Callable[[int], None] | None = None,
) -> Plan:
    """Return the ``plan`` of a run that a ``Runner`` will drive.

    ``check_size`` may refuse a number of ranks before their graph is drawn. It serves a caller that learns the number
    only from the rows.
    """
    return _plan_with_rank_count(config, ranks, collective, tasks, _Caller(True, check_size))


def _plan_with_rank_count(
    config: Config, ranks: int, collective: Collective | None, tasks: Sequence[Any] | None, caller: _Caller
) -> Plan:
    """Return the plan for the number of ranks that the arguments, the processes or the data call for.

    A job of several processes plans again if its data turn out to have more tasks than it has assumed.
    """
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
    request: Config, ranks: int, collective: Collective | None, tasks: Sequence[Task], caller: _Caller
) -> Plan:
    """Make all decisions of a run, and return its plan."""
    if request.stop.partition("=")[0].strip() == "bytes":
        from dmtl.planner.refinements.byte_budget import plan_within_bytes  # Other runs need not load it.

        def make_plan(config: Config, is_small: bool) -> Plan:
            return _make_plan(config, ranks, collective, tasks, caller._replace(has_small_budget=is_small))

        return plan_within_bytes(request, make_plan)
    method = make_from_spec("algorithm", request.algorithm)
    log = DecisionLog(request, resolve_scales(request))
    if request.task and request.task["name"] not in BUILTIN["task"]:
        from dmtl.planner.choices.inherited_loss import decide_inherited_loss  # Other runs need not load it.

        log = decide_inherited_loss(log)
    if not (is_open := is_method_open(request.algorithm)):
        log, method = decide_screened_form(log, method)
    log = decide_attack(log, method)
    log, facts = prepare_data_and_network(log, method, ranks, collective, tasks, caller.check_size)

    draft = Draft(log, caller.has_runner, partial(_plan_method, facts), facts)
    try:
        if is_open:
            draft, reason = _choose_method(draft, caller.has_small_budget)
            log, facts, method = draft.settings, draft.facts, draft.facts.requested_method
        run = _plan_with_strengths(method, draft)
    except ConfigError as error:
        add_nodes_to_error(error, name_nodes(facts.network.topology.given))
        raise
    if is_open:
        spec = run.config.algorithm
        note = describe_choice(spec["name"], reason)
        run = apply_decisions(run, get_decision_log(run).decide("algorithm", spec, note, Notice.LOG, revises=True))

    if Needs.CLIPPING in run.method.needs and run.config.algorithm.get("epsilon"):
        from dmtl.planner.refinements.privacy import check_privacy  # Other runs need not load it.

        run = check_privacy(run)
    run = decide_exact_local(run, log, facts, draft.plan_method)
    primal_dual_classes = "one_model.pdmm:PDMM", "one_model.dadmm:DADMM", "coupled.network_lasso:NetworkLasso"
    if any(is_instance_of(run.method, f"dmtl.algorithms.{path}") for path in primal_dual_classes):
        from dmtl.planner.refinements.rho import decide_rho  # Other runs need not load it.

        run = decide_rho(run, facts)
    run = agree_on_rounds(run, facts)
    run = decide_evaluations(run)
    run = _record_planning(run, request, facts)
    return _add_messages(run, request, facts)


def _choose_method(draft: Draft, has_small_budget: bool) -> tuple[Draft, str]:
    """Return the draft of a run that leaves its method to dmtl, as if it had named the choice, and the reason."""
    from dmtl.planner.methods.default_method import settle_method  # Other runs need not load it.

    draft, reason = settle_method(draft, has_small_budget)
    log, method = decide_screened_form(draft.settings, draft.facts.requested_method)
    facts = draft.facts._replace(requested_method=method)
    return Draft(log, draft.has_runner, partial(_plan_method, facts), facts), reason


def _plan_with_strengths(method: Method, draft: Draft) -> Plan:
    """Return the plan of a method. It is planned again if the tasks of the first plan decide its strengths."""
    run = _run_method_planner(method, draft)
    if type(run.method) is not type(method) or not is_left_to_estimate(get_decision_log(run), run.method):
        return run
    # Other runs need not load it.
    from dmtl.planner.refinements.estimated_strength import estimate_strengths, record_estimates

    if not (strengths := estimate_strengths(run, draft.settings, run.method, draft.facts)):
        return run
    log, method = draft.settings.change_method(method, strengths)
    log = record_estimates(log, strengths) if run.byzantine else log
    return _run_method_planner(method, draft._replace(settings=log))


def _run_method_planner(method: Method, draft: Draft) -> Plan:
    """Return the plan of a method, through the method's own planner if it has one.

    Such a planner may decide settings before it calls ``draft.assemble``, and revise the plan that it gets. The
    comments list all that each one may override. Planners are imported on demand, because most runs need none.
    """
    if method._sharing is Sharing.SIGNED_MODELS:
        # This plans the screened form of a penalty. Before assembling, it leaves out stop, compressor, seconds and an
        # asynchronous transport. Afterwards it overrides rounds and the plan's algorithm and setup, or it falls back to
        # algorithm.screened=false.
        from dmtl.planner.methods.screened_setup import plan_screened

        return plan_screened(cast(Any, method), draft)
    if is_instance_of(method, "dmtl.algorithms.auto.mixed_model.method:Auto"):  # It is a subclass of EmpiricalBayes.
        # Before assembling, it chooses the method, and may leave out the compressor. Afterwards it overrides the same
        # as the next two planners, or for 'median-pull' standardise, targets and algorithm.step_size. On a directed
        # graph it asks for --screen auto in the user's place, and may turn on personalising.
        from dmtl.planner.methods.auto import plan_auto

        return plan_auto(cast(Any, method), draft)
    if is_instance_of(method, "dmtl.algorithms.auto.mixed_model.method:MixedModel"):
        # After assembling, it overrides standardise, targets, rounds, algorithm.flooding, algorithm.complete_rows, and
        # the plan's algorithm and setup.
        from dmtl.planner.methods.mixed_setup import plan_mixed_model

        return plan_mixed_model(cast(Any, method), draft)
    if is_instance_of(method, "dmtl.algorithms.auto.empirical_bayes.method:EmpiricalBayes"):
        # After assembling, it overrides the plan's algorithm and setup if sealed=true.
        from dmtl.planner.methods.sealed_setup import plan_empirical_bayes

        return plan_empirical_bayes(cast(Any, method), draft)
    if is_instance_of(method, "dmtl.algorithms.coupled.local:Local"):
        # Before assembling, it decides truthful_scales, or for a neural network the method's steps, optimizer and
        # step_size.
        from dmtl.planner.methods.alone import plan_local

        return plan_local(cast(Any, method), draft)
    if is_instance_of(method, "dmtl.algorithms.online._hedged_stream:HedgedStream"):
        # It only checks the stream.
        from dmtl.planner.methods.streams import plan_hedged_stream

        return plan_hedged_stream(cast(Any, method), draft)
    return draft.assemble(method)


def _plan_method(facts: RunFacts, log: DecisionLog, method: Method) -> Plan:
    """Decide the defence of a method, and return its plan.

    Personalising is decided before the screen, because that last step lowers the demands on the screen.
    """
    if not log.config.compressor:  # The method's planner may have removed the compressor.
        facts = facts._replace(network=facts.network._replace(compressor=None))
    if has_auto_screen(log.request):  # That planner may also have asked for this screen.
        facts = facts._replace(hides_attackers=True)
    log, method = decide_strength(log, method, facts)
    log = decide_personalising(log, method, facts)
    if method is not facts.requested_method:
        log = log.set_without_record(algorithm=complete_spec("algorithm", method, log.config.algorithm))
    log, method = decide_step_size(log, method, facts.data, count_batches(facts))
    linked_method = method.for_links(facts.network.plain_links)
    changes = list_changes(method, linked_method, "this default suits the links of the run.")
    log = log.record(changes, revises=True)  # In a method of the user's own, this hook may change anything.
    log = decide_budgets(log, linked_method, facts.network, facts.info)
    return decide_screen(log, linked_method, facts, partial(_complete_plan, facts, linked_method))


def _complete_plan(facts: RunFacts, method: Method, log: DecisionLog) -> Plan:
    """Decide the settings that follow from the screen, and return the checked plan."""
    network = facts.network
    data = facts.data
    screen = make_screen(log.config.screen)
    log, method = decide_solver(log, method, screen, facts)
    log = decide_held_out(log, method, screen, facts)
    log = decide_rounds(log, method, screen, facts)
    log = decide_scales(log, method, data)

    bound_method = facts.bind_method(method)
    warnings = check_method(log, method, bound_method, screen, facts)
    algorithm = complete_spec("algorithm", method, log.config.algorithm)
    config = log.set_without_record(algorithm=algorithm, screen=describe_screen(screen)).config
    return Plan(
        config=config,
        request=log.request,
        decisions=log.decisions,
        topology=network.topology,
        info=facts.info,
        method=method,
        algorithm=apply_wrappers(bound_method, config, facts.info),
        screen=screen,
        byzantine=network.byzantine,
        pool=data.pool,
        rows=data.rows,
        task=data.task,
        warnings=(*warnings, *data.warnings, *network.warnings),
        conditions=network.conditions,
        changing=network.changing,
        features=facts.feature_map,
        shift=facts.shift,
        compressor=network.compressor,
        seat=facts.collective,
        apart=data.local_rows_only,
        own=data.own,
    )


def _record_planning(run: Plan, request: Config, facts: RunFacts) -> Plan:
    """Return the plan with a configuration that also holds the decisions which its values do not show."""
    config = run.config
    can_stream_best = False
    if config.stream:
        from dmtl.planner.methods.streams import find_obstacle_to_filters  # Other runs need not load it.

        can_stream_best = not find_obstacle_to_filters(config, facts)
    is_chosen = is_method_open(request.algorithm) or request.planning.has_chosen_diffusion
    is_perceptron = is_instance_of(run.task, "dmtl.tasks.mlp:MLP")
    planning = Planning(
        graph=run.config.planning.graph,
        needs_effects=request.planning.needs_effects,
        stated_defaults=request.planning.stated_defaults,
        auto_defence=name_method_and_screen(config) if has_auto_screen(run.request or request) else (),
        has_fixed_length=bool(config.tune and not config.stop),
        chosen_rounds=config.rounds if run.last_third or config.tune else 0,
        trial_rounds=config.planning.trial_rounds if config.tune else 0,
        last_third=run.last_third,
        can_personalise=can_personalise(config, run.method, facts),
        can_stream_best=can_stream_best,
        restarts_stream=config.planning.restarts_stream,
        estimated_strengths=config.planning.estimated_strengths,
        has_chosen_diffusion=is_chosen and is_perceptron and run.method.consensus,
        has_unstated_scales=config.planning.has_unstated_scales,
        has_uniform_steps=request.planning.has_uniform_steps,
    )
    return apply_decisions(run, get_decision_log(run).set_without_record(planning=planning))


def _add_messages(run: Plan, request: Config, facts: RunFacts) -> Plan:
    """Return the plan with the notes and warnings of its decisions, its components and its data."""
    explanations = [*list_explanations(request), *list_explanations(facts.network.config), *facts.data.notes]
    is_loop = is_instance_of(run.method, "dmtl.peer.pieces:OwnLoop")
    attack_warnings, attack_notes = explain_replaced_attacks(
        run.algorithm, run.byzantine, None if is_loop else lambda: get_tasks(run).get(get_datasets(run).ranks[0])
    )
    inferences = (
        *dict.fromkeys(explanations),
        *attack_notes,
        *_explain_nodes(run, request),
        *list_reasons(run.decisions, Notice.LOG),
        *explain_stale_inboxes(attack for attack, _ in run.byzantine.values() if not run.setup),
        *run.inferences,
    )
    warnings = (
        *list_reasons(run.decisions, Notice.WARNING),
        *run.warnings,
        *attack_warnings,
        *warn_of_late_faults(run),
    )
    if request.planning.needs_effects:
        from dmtl.planner.stages.task_level import warn_of_task_level_columns

        own_ranks = run.own if run.apart else None
        warnings += (*warn_of_task_level_columns(run.method, run.task, run.pool, run.rows, own_ranks),)
    notes = (*list_reasons(run.decisions, Notice.NOTE), *inferences)
    return copy_plan(run, notes=notes, inferences=inferences, warnings=warnings)


def _explain_nodes(run: Plan, request: Config) -> list[str]:
    """Return a note on the node of each rank, if nodes have other numbers or the settings refer to ranks by number."""
    nodes = name_nodes(run.topology.given)
    members = [member for group in request.byzantine for member in group.ranks]
    stated_ranks = [*(rank for rank in run.byzantine if rank in members), *run.conditions.slow, *run.conditions.joins]
    stated_ranks += run.conditions.later
    has_other_numbers = any(map(str.isdecimal, nodes)) and nodes != tuple(run.pool.labels)
    if not (nodes and (stated_ranks or request.splits or has_other_numbers)):
        return []
    pairs = [f"rank {rank} is node {nodes[rank]}" for rank in dict.fromkeys([*stated_ranks, *range(len(nodes))])]
    return [f"ranks count from 0, unlike the graph's nodes: {join_first_items(pairs, max(2, len(stated_ranks)))}."]
