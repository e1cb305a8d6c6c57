"""Checks of a run before round 0: whether method, screen, graph, links and tasks are compatible.

Components declare their requirements. ``check_run`` examines the components that all ranks share, and ``check_rank``
examines the task of one rank. An incompatible choice raises a CompatibilityError that names an alternative. A doubtful
choice gives a warning, and an *objection* is an error that ``--force`` turns into a warning.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType
from typing import Any, cast

import numpy as np

from dmtl.algorithms import wrappers
from dmtl.algorithms.wrappers.until import SETTLED
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError, ConfigError, make_unknown_name_error
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import Purpose, make_rng
from dmtl.core.task import Clipping, Curved, Dual, Proximable, Reweighting, Smooth, Task, Weighted, Windowed, as_task
from dmtl.core.types import Algorithm, Compressor, Method, Needs, Screen
from dmtl.inputs.kinds import Kind, get_remedy, tag_sentence
from dmtl.network.conditions import Conditions
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.planner.checks.bounds import is_sure_to_personalise
from dmtl.planner.checks.screen_checks import (
    BEYOND_GUARANTEE,
    check_screen,
    describe_shortfalls,
    has_model_sized_messages,
    list_data_objections,
    list_graph_objections,
    name_task,
    warn_of_exposure,
    warn_of_low_degrees,
    warn_of_small_draws,
)
from dmtl.planner.common.termination import GAP, describe_unreliability, is_gap_criterion, parse_stop
from dmtl.planner.common.wrappers import (
    can_train_private_layers,
    ignores_earlier_models,
    is_best_alone,
    list_private_layers,
)
from dmtl.settings.config import Config
from dmtl.settings.registry import format_methods_without, format_tasks_with
from dmtl.settings.user_code import is_import_path
from dmtl.tasks.linear import LinearTask

TASK_ABILITIES: Mapping[Needs, tuple[type[Any], str]] = MappingProxyType(
    {
        Needs.PROX: (Proximable, "needs a proximal map"),
        Needs.SMOOTH: (Smooth, "needs a smooth gradient"),
        Needs.CURVED: (Curved, "needs the Hessian"),
        Needs.DUAL: (Dual, "works on the dual, one number per row"),
        Needs.WEIGHTED: (Weighted, "weights rows and blends predictions"),
        Needs.CLIPPING: (Clipping, "with an epsilon clips each row's gradient"),
        Needs.REWEIGHTING: (Reweighting, "with a cap or p weights rows by their losses"),
        Needs.LIKELIHOOD: (Likelihood, "needs the likelihood of a linear model"),
    }
)
"""For each requirement, the class of tasks that meet it and the beginning of the error message."""

WHOLE_TASK_NEEDS = Needs.SMOOTH | Needs.PROX | Needs.DUAL | Needs.CURVED | Needs.LIKELIHOOD
"""The requirements that involve all parameters and all rows of a task."""
_NEUTRAL_VALUES: Mapping[str, tuple[Any, ...]] = MappingProxyType({"l2": ("auto", 1e-3, "0.001"), "batch": (0, "0")})
"""For each task setting that is ignored by a method which learns its own ridge, the values that count as not given."""


def check_run(
    method: Method,
    screen: Screen,
    topology: Topology,
    conditions: Conditions,
    changing: ChangingGraph | None,
    compressor: Compressor | None,
    byzantine: Collection[int],
    config: Config,
    is_auto: bool = False,
) -> list[str]:
    """Check the components that all ranks share, and return the warnings.

    ``is_auto`` says whether ``--screen auto`` has chosen the screen.
    """
    warnings = _check_method_on_graph(method, screen, topology, byzantine, config, is_auto)
    warnings += warn_of_exposure(method, screen, byzantine, config, is_auto)
    warnings += _check_links(method, conditions, config)
    if changing:
        warnings += warn_of_low_degrees(screen, changing, byzantine, config)
    if changing and not byzantine and not (method.needs & (Needs.UNSCREENED | Needs.EDGEWISE) or config.personalise):
        # An attacked run loses its guarantee instead.
        warnings += warn_of_small_draws(screen, topology, changing, config)
    warnings += _check_wrappers(method, conditions, byzantine, config)
    warnings += _check_cnn(config)
    if method.self_contained:
        warnings += _check_unused_settings(config)
    if compressor:
        warnings += _check_compressor(method, screen, compressor, conditions, config)
        if compressor.coarse:
            warnings += _check_coarse_compressor(method, config)
    return warnings


def has_plain_links(topology: Topology, is_time_varying: bool, compressor: Compressor | None) -> bool:
    """Return whether the graph is static and undirected, and no compressor is ``coarse``; see ``Method.for_links``."""
    return not (is_time_varying or topology.directed or (compressor and compressor.coarse))


def _check_method_on_graph(
    method: Method, screen: Screen, topology: Topology, byzantine: Collection[int], config: Config, is_auto: bool
) -> list[str]:
    """Check method, screen and graph against each other, and return the warnings."""
    name = config.algorithm["name"]
    graph_name = config.topology["name"]
    if Needs.UNDIRECTED in method.needs and topology.directed:
        keyword = ", as create_using=Graph does for most generators" if graph_name == "networkx" else ""
        raise CompatibilityError(
            f"{name!r} needs an undirected graph and {graph_name!r} is directed. "
            f"Use {_format_alternatives(method, Needs.UNDIRECTED)}, or make the links go both ways{keyword}."
        )
    # Uniform weights are doubly stochastic on a regular graph, but not in the rounds of a changing one.
    has_uneven_weights = config.time_varying is not None and config.weights == "uniform"
    if Needs.DOUBLY_STOCHASTIC in method.needs and (has_uneven_weights or not _is_column_stochastic(topology)):
        raise CompatibilityError(
            f"{name!r} needs weights whose columns sum to one; {config.weights!r} on {graph_name!r} has others. "
            f"Use --weights metropolis."
        )
    warnings = []
    if Needs.UNSCREENED not in method.needs:
        warnings = _raise_unless_forced(list_graph_objections(screen, topology, byzantine, config), config)
        shortfalls = describe_shortfalls(method, screen, topology, byzantine, config, is_auto)
        if byzantine and is_sure_to_personalise(config):
            warnings += shortfalls
        elif byzantine:  # A user who injects more attackers than a screen withstands is measuring its breakdown.
            warnings += [tag_sentence(Kind.UNBOUNDED, BEYOND_GUARANTEE + text, get_remedy(text)) for text in shortfalls]
        else:
            warnings += _raise_unless_forced(shortfalls, config)
    return [*warnings, *_check_stability(method, topology, config)]


def _format_alternatives(method: Method, need: Needs) -> str:
    """Return the methods that lack a requirement of this one, and say so if they also lack its privacy."""
    return format_methods_without(need) + " (without privacy)" * (Needs.CLIPPING in method.needs)


def _check_cnn(config: Config) -> list[str]:
    """Object to 'frank-wolfe' with the loss 'cnn', which it cannot train although it needs only gradients.

    Under ``--force`` the objection is returned as a warning.
    """
    if (config.algorithm["name"], (config.task or {}).get("name")) != ("frank-wolfe", "cnn"):
        return []
    objection = (
        "'frank-wolfe' is for convex losses, and does not train 'cnn': its first step discards the initial weights. "
        "Use 'laplacian', 'cross-stitch' or 'relationship-network'."
    )
    return _raise_unless_forced([objection], config)


def _check_unused_settings(config: Config) -> list[str]:
    """Warn of settings that are ignored by a method which learns its own ridge from all rows."""
    task = config.task or {}
    name = config.algorithm["name"]
    ignored_settings = [
        f"{key}={task[key]}"
        for key, neutral_values in _NEUTRAL_VALUES.items()
        if key in task and task[key] not in neutral_values
    ]
    if config.start_from:
        ignored_settings.append("--start-from")
    return [
        f"{name!r} learns its own prior from all rows, so {setting} has no effect on its models."
        for setting in ignored_settings
    ]


def _check_links(method: Method, conditions: Conditions, config: Config) -> list[str]:
    """Check a method against late and lost messages, and return the warnings."""
    name = config.algorithm["name"]
    needs_fresh_messages = Needs.FRESH in method.needs
    synchronous = "--transport auto" + " without --seconds" * bool(config.seconds)
    if needs_fresh_messages and (config.asynchronous or conditions.link.age):
        obstacle = f"transport {config.transport!r}" if config.asynchronous else f"link {config.link!r}"
        remedy = synchronous if config.asynchronous else "a link without age"
        raise CompatibilityError(
            f"{name!r} needs every message in its own round, and {obstacle} delivers messages of earlier rounds. "
            f"Use {format_methods_without(Needs.FRESH)}, or {remedy}."
        )
    disruptions = {
        "a time-varying graph": config.time_varying,
        "a split": conditions.splits,
        "a rank that joins later": conditions.joins or conditions.later,
        f"link {config.link!r}": conditions.link.drop,
    }
    if Needs.STATIC in method.needs and any(disruptions.values()):
        obstacle = next(obstacle for obstacle, is_present in disruptions.items() if is_present)
        raise CompatibilityError(
            f"{name!r} needs every link in every round, and there is {obstacle}. "
            f"Leave it out, or use {format_methods_without(Needs.STATIC)}."
        )
    if config.time_varying and conditions.link.age:
        raise CompatibilityError(
            "link age and a time-varying graph do not go together: a late message may belong to a round in which its "
            "link was inactive. Leave one of them out; link drop works with both."
        )
    if config.seconds and not config.asynchronous:
        raise CompatibilityError(
            "--seconds stops each rank by its local clock, and synchronous ranks would wait for one that has stopped. "
            "Replace it with --rounds, or use --transport simulated-async, or async under mpirun."
        )
    if config.asynchronous and (
        conditions.joins or conditions.later or conditions.splits or conditions.link.age or config.time_varying
    ):
        raise CompatibilityError(
            "join, split, time-varying and link age count common rounds, and asynchronous ranks have none. "
            f"Use link delay, jitter and drop instead, or {synchronous}."
        )
    if needs_fresh_messages and conditions.link.drop and not method.tolerates_loss:
        return [f"{name!r} needs every message; lost ones change its limit, and the error stays."]
    return []


def _check_wrappers(method: Method, conditions: Conditions, byzantine: Collection[int], config: Config) -> list[str]:
    """Check a method against --private, --stream, --tune and --stop, and return the warnings."""
    if config.private:
        _check_private(method, config)
    if config.stream:
        _check_stream(method, config)
    if config.tune:
        _check_tune(method, conditions, byzantine, config)
    if config.stream and config.start_from:
        if ignores_earlier_models(method, config):
            return ["--start-from gives this stream its scales and schema, but no models. Include the earlier rows."]
        return ["--start-from needs new rows on a stream: rows that the models know make the online error too good."]
    return _check_stop(method, conditions, byzantine, config) if config.stop else []


def _check_private(method: Method, config: Config) -> None:
    """Raise CompatibilityError if the method or another option rules out the unshared layers of ``--private``."""
    name = config.algorithm["name"]
    if method.needs & (WHOLE_TASK_NEEDS | Needs.WEIGHTED) or method._sharing is Sharing.ROWS:
        raise CompatibilityError(
            f"{name!r} works on the whole of a task, and --private keeps layers on their rank. "
            f"Use {format_methods_without(WHOLE_TASK_NEEDS | Needs.WEIGHTED)}, or leave out --private."
        )
    if config.stream and isinstance(method, wrappers.Serving):
        raise CompatibilityError(f"{name!r} does not combine --stream with --private. Leave one of them out.")
    if not (method.step_size or can_train_private_layers(method)):
        remedy = f"Give one: {name}:step_size=0.1." if method.step_size is None else "Use 'diffusion:step_size=0.1'."
        raise CompatibilityError(
            f"private layers are trained with the step size of the method, and {name!r} has none. {remedy}"
        )
    if is_gap_criterion(config.stop):
        raise CompatibilityError(
            "--stop gap=... needs a convex objective, and networks with --private layers have none. Leave one of them "
            "out."
        )


def _check_stream(method: Method, config: Config) -> None:
    """Raise CompatibilityError if ``--stream`` has ``--stop``, or a method that needs all rows or a step size."""
    name = config.algorithm["name"]
    # Methods that need every link work on all rows, except those that are made for streams.
    unsupported_needs = WHOLE_TASK_NEEDS if isinstance(method, wrappers.Serving) else WHOLE_TASK_NEEDS | Needs.STATIC
    if method.needs & unsupported_needs or method._sharing is Sharing.ROWS:
        raise CompatibilityError(
            f"{name!r} works on all of a rank's rows at once, and --stream shows it a few at a time. "
            f"Use 'auto', {format_methods_without(WHOLE_TASK_NEEDS | Needs.STATIC)}, or leave out --stream."
        )
    if method.step_size is None and not is_best_alone(method):
        raise CompatibilityError(
            f"{name!r} takes its step size from the curvature of all rows, and --stream shows it a few at a time. "
            f"Give it one, {name}:step_size=0.1/sqrt(t), or use 'auto'."
        )
    if config.stop:
        raise CompatibilityError("--stop needs an objective that stays the same, and --stream adds rows in each round.")


def _check_tune(method: Method, conditions: Conditions, byzantine: Collection[int], config: Config) -> None:
    """Raise CompatibilityError if the method or another option keeps the ranks from choosing settings together."""
    if method.self_contained:
        raise CompatibilityError(
            f"{config.algorithm['name']!r} learns its ridge and its strengths from the data. Leave out --tune."
        )
    # With Byzantine ranks each rank chooses for itself, and exact sums make no sense across different settings.
    is_voted = config.agreement == "robust" and Needs.STATIC not in method.needs
    obstacles = {
        f"{config.algorithm['name']!r}, which sees all data": method._sharing is Sharing.ROWS,
        "--stream, which shows each row once": config.stream,
        "--compress": config.compressor,
        f"--stop {config.stop}": config.stop and parse_stop(config.stop).figure != SETTLED,
        f"Byzantine rank {min(byzantine, default=0)}, which could decide alone": byzantine and not is_voted,
        describe_unreliability(conditions, config): describe_unreliability(conditions, config),
    }
    if obstacle := next((name for name, is_present in obstacles.items() if is_present), ""):
        raise CompatibilityError(
            f"--tune lets all ranks choose settings, and there is {obstacle}. Leave one of them out."
        )


def _check_stop(method: Method, conditions: Conditions, byzantine: Collection[int], config: Config) -> list[str]:
    """Check that all ranks can apply the stopping criterion together, and return the warnings."""
    criterion = parse_stop(config.stop).figure
    if criterion == GAP and (not isinstance(method, wrappers.Certified) or Needs.UNSCREENED not in method.needs):
        raise CompatibilityError(
            f"{config.algorithm['name']!r} has no certificate: its ranks cannot bound how far the objective is above "
            f"its minimum. Use --stop settled=0.1%, or 'mocha', 'dmtrl' or a replicated form, as of plain "
            f"'joint-sparse'."
        )
    if not method._sharing.has_messages:
        return []
    obstacle = "compressed messages" if config.compressor else describe_unreliability(conditions, config)
    if obstacle:
        raise CompatibilityError(
            f"--stop {config.stop} asks all ranks in the same round, and there is {obstacle}. Leave one of them out."
        )
    if criterion.startswith("held_out") and not config.held_out:
        raise CompatibilityError(f"--stop {config.stop} needs held-out rows. Add --held-out 0.3.")
    if byzantine:
        attacker = f"Byzantine rank {min(byzantine)}"
        caveat = ", and its bound proves nothing" if criterion == GAP else ""
        return [f"--stop trusts every rank: {attacker} may end the run too soon or never{caveat}."]
    return []


def _check_compressor(
    method: Method, screen: Screen, compressor: Compressor, conditions: Conditions, config: Config
) -> list[str]:
    """Check a compressor against the method, the screen and the links, and return the warnings."""
    name = config.algorithm["name"]
    codec = (config.compressor or {})["name"]
    if Needs.STATIC in method.needs:
        raise CompatibilityError(
            f"{name!r} needs exact sums over all ranks, and {codec!r} makes messages inexact. "
            f"Leave out --compress, or use {format_methods_without(Needs.STATIC)}."
        )
    if not method._sharing.has_messages:
        return [f"{name!r} sends nothing, so --compress has no effect."]
    if compressor.gamma is not None and not method.consensus:
        raise CompatibilityError(f"{name!r} is no consensus method, so gamma would change its limit. Leave out gamma.")
    if compressor.gamma is not None and screen.anchored:
        rule = config.screen[-1]["name"]
        raise CompatibilityError(f"{rule!r} bounds the whole average, which gamma would damp. Leave out gamma.")
    if not compressor.feedback:
        return []
    if method.alternates:
        raise CompatibilityError(
            f"{codec!r} sends differences from earlier messages, and {name!r} sends another vector in each round, so "
            f"they never become small. Leave it out, or use --compress bfloat16 or quantise:bits=8,feedback=false."
        )
    if obstacle := describe_unreliability(conditions, config):
        raise CompatibilityError(
            f"{codec!r} sends differences from earlier messages, none of which may be missing, and there is "
            f"{obstacle}. Leave it out, or use --compress bfloat16 or quantise:bits=8,feedback=false."
        )
    return []


def check_task(candidate: Any, rank: int, config: Config) -> Task:
    """Return an object as the task of a rank. A task from the user's code is called once to check its results."""
    name = (config.task or {}).get("name", "")
    task = as_task(candidate)
    if not is_import_path(name):
        return task
    w = np.asarray(task.start(make_rng(config.seed, Purpose.START)), config.dtype)
    loss = task.loss(w)
    gradient = task.grad(w)
    if np.shape(loss) != ():
        raise ConfigError(f"the task {name!r} of rank {rank} has a loss of shape {np.shape(loss)}, not one number.")
    shape = np.shape(gradient)
    dtype = np.asarray(gradient).dtype
    if not isinstance(gradient, np.ndarray) or shape != (task.dim,) or dtype != config.dtype:
        raise ConfigError(
            f"the task {name!r} of rank {rank} has a gradient of shape {shape} and {dtype}; it must be a numpy array "
            f"({task.dim},), dim numbers, of {config.dtype}."
        )
    return task


def check_rank(
    algorithm: Algorithm[Any],
    screen: Screen,
    task: Task,
    rank: int,
    config: Config,
    is_honest: bool = True,
    compressor: Compressor | None = None,
) -> None:
    """Check method and screen against the task of one rank.

    A Byzantine rank runs both as well, but its screen may do without held-out rows.
    """
    if config.private:
        _check_layers(task, rank, config)
    _check_abilities(algorithm, task, rank, config)
    if is_honest:
        _raise_unless_forced(list_data_objections(algorithm, screen, task, rank, config), config)
    if Needs.UNSCREENED not in algorithm.needs:
        check_screen(algorithm, screen, task, rank, config)
    if config.stream and not isinstance(task, Windowed):
        raise CompatibilityError(
            f"--stream shows a task a few rows at a time, which rank {rank}'s {name_task(task)} does not support. "
            f"Use the task {format_tasks_with(Windowed)}."
        )
    if compressor and isinstance(algorithm, Algorithm):  # A central method sends nothing.
        _check_compressible(algorithm, task, config)


def _check_abilities(algorithm: Algorithm[Any], task: Task, rank: int, config: Config) -> None:
    """Raise CompatibilityError if a rank's task lacks something that the method needs, such as a proximal map."""
    name = config.algorithm["name"]
    method = algorithm._unwrap()
    for need, (ability, reason) in TASK_ABILITIES.items():
        if need in algorithm.needs and not isinstance(task, ability):
            raise CompatibilityError(
                f"{name!r} {reason}, which rank {rank}'s {name_task(task)} does not support. "
                f"Use the task {format_tasks_with(ability)}, or the algorithm {_format_alternatives(method, need)}."
            )
    if Needs.DUAL in algorithm.needs and isinstance(task, LinearTask) and task.ridges is not None:
        raise CompatibilityError(
            f"{name!r} works on the dual, with one ridge for all parameters, and l2=auto leaves intercepts free. "
            f"Give l2 a number, or choose one with --tune."
        )
    # If the run holds out rows, only a rank that is too small lacks them, and it must not stop the others.
    if method.needs_held_out and not (task.held_out_rows or config.held_out):
        raise CompatibilityError(
            f"{name!r} with score=held-out judges neighbours on held-out rows, and rank {rank} has none. "
            f"Give each task held-out rows, or leave out score."
        )
    if is_gap_criterion(config.stop) and (
        requirement := cast(wrappers.CertifiedStop, algorithm).describe_missing_requirement(task)
    ):
        raise CompatibilityError(
            f"rank {rank} has no certificate for --stop, which needs {requirement}. Or leave out --stop."
        )
    if algorithm.step_size is None and not (method.steps_anywhere or isinstance(task, Smooth)):
        raise CompatibilityError(
            f"{name!r} takes its step size from the task, and rank {rank}'s {name_task(task)} has no smooth gradient. "
            f"Give one: {name}:step_size=0.1/sqrt(t)."
        )


def _check_layers(task: Task, rank: int, config: Config) -> None:
    """Check that a rank's task has all layers that ``--private`` names, and at least one layer left to share."""
    private_names = list_private_layers(config)
    if not task.layers:
        raise CompatibilityError(
            f"--private keeps layers on their rank, and {(config.task or {}).get('name', 'the task')!r} of rank {rank} "
            f"has none. Use the task 'mlp' or 'torch'."
        )
    for name in private_names:
        if name not in task.layers:
            raise make_unknown_name_error("layer", name, task.layers)
    if set(private_names) == set(task.layers):
        raise ConfigError("--private names all layers, and nothing is left to share. Use the algorithm 'local'.")


def _check_compressible(algorithm: Algorithm[Any], task: Task, config: Config) -> None:
    """Raise CompatibilityError unless a method sends models or parts of them. Other numbers must arrive exactly."""
    if (
        not has_model_sized_messages(algorithm, task, config) and not algorithm.alternates
    ):  # Such a method sends parts of models.
        raise CompatibilityError(
            f"{config.algorithm['name']!r} sends values that must arrive exactly, so its messages cannot be "
            f"compressed. Leave out --compress, or use 'diffusion', 'laplacian' or 'network-lasso'."
        )


def _is_column_stochastic(topology: Topology) -> bool:
    links, link_weights, self_weights = topology.mixing
    sums = self_weights + np.bincount(links.source, link_weights, links.size)
    return bool(np.allclose(sums, 1.0, rtol=0, atol=1e-9))


def _check_stability(method: Method, topology: Topology, config: Config) -> list[str]:
    """Check the momentum and the corrections of a method against the graph, and return the warnings."""
    if config.time_varying or topology.directed:
        kind = "time-varying" if config.time_varying else "directed"
        risk = f"on a {kind} graph the method can diverge with this momentum or correction. Leave both to the default."
        return [risk] if method.needs_plain_links else []
    lower_limit, upper_limit = method.stable_between
    if (lower_limit, upper_limit) == (-1, 1) or topology.size == 1:
        return []
    min_eigenvalue, max_eigenvalue = topology.mixing.extremes()
    if lower_limit - 1e-9 <= min_eigenvalue and max_eigenvalue <= upper_limit + 1e-9:
        return []
    objection = (
        f"the method can diverge on {config.topology['name']!r}: with its settings the weights need eigenvalues "
        f"between {lower_limit:.2f} and {upper_limit:.2f}, and they reach from {min_eigenvalue:.2f} to "
        f"{max_eigenvalue:.2f}. Lower its correction or its momentum, or add edges."
    )
    return _raise_unless_forced([objection], config)


def _check_coarse_compressor(method: Method, config: Config) -> list[str]:
    """Check the momentum and the corrections of a method against a coarse compressor, and return the warnings."""
    if not method.needs_plain_links:
        return []
    risk = (
        f"the method can diverge with this momentum or correction, which amplify what "
        f"{(config.compressor or {})['name']!r} leaves out. Leave both to the default, or use quantise:bits=4."
    )
    # A correction that is unstable on some graphs has diverged with nearly every coarse compressor, whereas momentum
    # has diverged with few.
    return [risk] if method.stable_between == (-1, 1) else _raise_unless_forced([risk], config)


def _raise_unless_forced(objections: Iterable[str], config: Config) -> list[str]:
    """Raise the first objection, or with --force return all of them as warnings."""
    reasons = list(objections)
    if reasons and not config.force:
        raise CompatibilityError(tag_sentence(Kind.NEEDS_FORCE, f"{reasons[0]} To run it anyway, add --force."))
    return [tag_sentence(Kind.FORCED, f"forced: {reason}") for reason in reasons]
