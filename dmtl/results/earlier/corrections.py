"""Warnings for resuming a run in which an earlier release computed something wrong.

The format of a run is the version number of its files, from 1 on, and shows which release began it. Each ``describe_``
function returns an empty string for a run that its correction does not affect.

An affected run continues from its models with the corrected method. Every other run reaches the models of its
release. ``tests/tools/stored_runs.py`` checks both cases for all methods.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from dmtl.algorithms.consensus.roots import compute_averaging_roots
from dmtl.algorithms.penalties.penalty import Penalty
from dmtl.core._needs import Payload
from dmtl.core.node import Node
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Needs
from dmtl.experiment._checked_run import get_tasks
from dmtl.experiment._defence.bounds import has_learnt_strength
from dmtl.experiment._defence.payload import find_payload, has_unknown_payload
from dmtl.experiment.config import get_true_format
from dmtl.experiment.plan import Plan
from dmtl.formats.table import (
    FIRST_FORMAT_WITH_BOUNDED_SLOPES,
    FIRST_FORMAT_WITH_FILLED_PLACES,
    FIRST_FORMAT_WITH_FULL_FORWARDING,
    FIRST_FORMAT_WITH_KEPT_VOTES,
    FIRST_FORMAT_WITH_RENEWED_SCALES,
    FIRST_FORMAT_WITH_TUNING_FOLDS,
)

__all__ = [
    "PULL_CORRECTION",
    "can_restart_from_models",
    "describe_correction",
    "describe_fit_correction",
    "describe_local_fit_correction",
    "describe_personalising_correction",
    "describe_screen_correction",
    "describe_vote_correction",
    "describe_wrapper_correction",
    "has_freed_intercepts",
]

PULL_CORRECTION = (
    "an earlier release began this run, in which the checks of 'median-pull' could give a Byzantine minority most of "
    "the votes. It goes on with the corrected rule, so it may reach other models."
)
_PENALISED_INTERCEPTS = frozenset(
    (
        *("clustered", "dirty", "dmtrl", "frank-wolfe", "hierarchical", "joint-sparse", "mean-regularised", "mocha"),
        *("pmtl", "relationship", "rmtfl", "robust-mtl", "trace-norm"),
    )
)
"""The methods whose own penalty covered the intercepts in format 1."""
_IGNORED_LINK_WEIGHTS = frozenset(("amtl", "laplacian", "laplacian-diffusion", "relationship-network"))
"""The methods that ignored the weights of links in format 1."""
_METHOD_FAULTS = {
    "dmtrl": "'dmtrl' took one step size for features and intercepts",
    "dsml": "'dsml' selected features by a looser threshold",
    "mgda-ub": "'mgda-ub' stood still as soon as one task was solved",
    "uncertainty-weighted": "'uncertainty-weighted' depended on the units of the losses",
}
_LARGE_GRAPH_RANKS = 2048
"""The number of ranks above which 'erdos-renyi' drew other graphs in format 1."""


def describe_correction(plan: Plan, node: Node | None = None) -> str:
    """Return a warning for a resumed run of format 1 with a corrected fault, or else an empty string.

    A mixed model of format 4 gets a warning too, and so does 'frank-wolfe' if an earlier release began to tune it.
    The same holds for a learnt strength of format 11.
    It also holds for a 'median-pull' of an earlier release that could deny a neighbour its vote.

    ``node`` is the node of rank 0. If it is None, it is built here, which a single rank of an MPI job must not do.
    """
    if plan.config.format == 4 and plan.config.algorithm["name"] == "mixed-model":
        return (
            "this run has format 4, whose effects could be biased and whose intervals too narrow. It finishes with "
            "the corrected estimator, so its figures may differ from those of that version."
        )
    if has_learnt_strength(plan.config) and get_true_format(plan.config) < FIRST_FORMAT_WITH_RENEWED_SCALES:
        return (
            "release 0.11.0 began this run. It finishes with the corrected estimator of strength=auto, which learns "
            "in its first rounds which features matter, so its figures may differ."
        )
    if get_true_format(plan.config) < FIRST_FORMAT_WITH_KEPT_VOTES and _has_checked_pull(plan.config.algorithm):
        return PULL_CORRECTION
    tunes_frank_wolfe = plan.config.tune and plan.config.algorithm["name"] == "frank-wolfe"
    if tunes_frank_wolfe and get_true_format(plan.config) < FIRST_FORMAT_WITH_TUNING_FOLDS:
        return (
            "an earlier release began this run, and could end the trials of 'frank-wolfe' far from the minimum. The "
            "remaining trials are longer, so it may reach other models. Repeat the run to compare all values alike."
        )
    if plan.config.format != 1 or not (faults := _list_faults(plan, node or plan.node(0))):
        return ""
    return (
        f"this run has format 1, and in that version {', and '.join(faults)}. That is corrected from here on, so it "
        f"may reach other models."
    )


def describe_fit_correction(stored_settings: Mapping[str, Any]) -> str:
    """Return a warning if the ``stored_settings`` are those of a mixed model of releases 0.5.0 to 0.8.0."""
    method = stored_settings.get("algorithm")
    if (
        not (isinstance(method, Mapping) and "flooding" in method)
        or stored_settings["format"] >= FIRST_FORMAT_WITH_BOUNDED_SLOPES
    ):
        return ""
    release = "0.7.0" if "trust_majority" in method else "0.6.0" if "complete_rows" in method else "0.5.0"
    if stored_settings["format"] == 8:
        release = "0.8.0"
    return f"release {release} began this run. It finishes with the corrected estimator, so its figures may differ."


def describe_personalising_correction(plan: Plan) -> str:
    """Return a warning if an earlier release began a run that personalises a logistic model or a very large one."""
    config = plan.config
    if not config.personalise or get_true_format(config) >= FIRST_FORMAT_WITH_BOUNDED_SLOPES:
        return ""
    from dmtl.algorithms._alone import MAX_MIXED_PARAMETERS  # Other runs do not need this import.

    has_two_classes = config.task is not None and config.task["name"] == "logistic"
    if not (has_two_classes or get_tasks(plan).get(plan.held[0]).dim > MAX_MIXED_PARAMETERS):
        return ""
    return "release 0.8.0 began this run. Its last step has been corrected, so the personalised models may differ."


def describe_local_fit_correction(plan: Plan) -> str:
    """Return a warning if an earlier release began a run of classifiers that fits its local models again."""
    config = plan.config
    has_classes = config.task is not None and config.task["name"] in ("logistic", "softmax")
    if not has_classes or get_true_format(config) >= FIRST_FORMAT_WITH_RENEWED_SCALES:
        return ""
    method = config.algorithm
    if not (config.personalise or method["name"] == "mixed-model" or method.get("screened")):
        return ""
    return (
        "an earlier release began this run. It finishes with the corrected estimator, whose local classifiers weigh "
        "their features. If some features separate the classes, the models may differ, and the gain over the stored "
        "baseline may be too large."
    )


def describe_screen_correction(plan: Plan) -> str:
    """Return a note if a run has a non-linear screen, and began in a release where missing messages weakened it."""
    is_screened = not (plan.screen.linear or Needs.UNSCREENED in plan.algorithm.needs)
    if not is_screened or get_true_format(plan.config) >= FIRST_FORMAT_WITH_FILLED_PLACES:
        return ""
    return (
        "an earlier release began this run. From here on the screen is corrected for missing and invalid messages, so "
        "the models may differ if there are any."
    )


def describe_vote_correction(plan: Plan) -> str:
    """Return a note if a release in which distrust could hand a vote to a minority has begun 'empirical-bayes'."""
    if (
        plan.config.algorithm["name"] != "empirical-bayes"
        or get_true_format(plan.config) >= FIRST_FORMAT_WITH_KEPT_VOTES
    ):
        return ""
    return (
        "an earlier release began this run. From here on the vote on hyperparameters is corrected for distrusted "
        "neighbours, so the models may differ if there are any."
    )


def describe_wrapper_correction(plan: Plan) -> str:
    """Return a note if a release whose wrappers could change this method or its screen has begun the run."""
    config = plan.config
    method = plan.algorithm
    is_wrapped = config.stop or config.tune or config.personalise or config.stream or config.private
    if not is_wrapped or get_true_format(config) >= FIRST_FORMAT_WITH_FULL_FORWARDING:
        return ""
    is_screened = not (plan.screen.linear or Needs.UNSCREENED in method.needs)
    changes = {
        "a screen that uses rows judges each component on its own rows": is_screened and method.divides_rows,
        "the weight of a missing message is spread over all others": method.renormalises,
        "a screen's random draws and schedules skip the tests of convergence": is_screened and config.stop,
        "the last step ignores messages that are not models": config.personalise and _has_misread_messages(plan),
    }
    clauses = ", and ".join(change for change, applies in changes.items() if applies)
    return clauses and f"an earlier release began this run. From here on {clauses}, so the models may differ."


def _has_checked_pull(method: Mapping[str, Any]) -> bool:
    """Return whether these settings are those of a 'median-pull' that uses its neighbours and checks them."""
    has_checks = method.get("checks") or method.get("hold_out") or method.get("trust_majority") is not None
    return bool(method["name"] == "median-pull" and method.get("strength") != 0 and has_checks)


def _has_misread_messages(plan: Plan) -> bool:
    """Return whether personalising in format 9 could mistake other vectors of the same length for models."""
    method = plan.algorithm
    name = plan.config.algorithm["name"]
    if find_payload(method, plan.topology) is not Payload.OTHER:
        return bool(name == "gradient-tracking")  # Some of its rounds carry Lipschitz constants.
    has_gossiped_sums = name == "drom" and Needs.DOUBLY_STOCHASTIC in method.needs
    return has_gossiped_sums or name == "laplacian-diffusion" or has_unknown_payload(method, plan.topology)


def has_freed_intercepts(plan: Plan, node: Node) -> bool:
    """Return whether format 1 penalised intercepts that are no longer penalised."""
    name = plan.config.algorithm["name"]
    penalty = getattr(plan.method, "penalty", None)
    has_changed_given_penalty = isinstance(penalty, Penalty) and not penalty.on_intercepts and name != "amtl"
    has_changed_own_penalty = name in _PENALISED_INTERCEPTS and plan.config.algorithm.get("form") != "factorised"
    return node.task.intercepts > 0 and (has_changed_own_penalty or has_changed_given_penalty)


def can_restart_from_models(plan: Plan, node: Node) -> bool:
    """Return whether the method may restart from its stored models if the rest of its state of format 1 is unusable."""
    return plan.config.algorithm["name"] == "dsml" or has_freed_intercepts(plan, node)


def _list_faults(plan: Plan, node: Node) -> list[str]:
    """Return a clause on each fault of format 1 that affects this run."""
    config = plan.config
    name = plan.config.algorithm["name"]
    faults = {
        "each rank took its own default step, which weighted the tasks unequally": _has_used_own_step_size(plan, node),
        "the penalty shrank the intercepts": has_freed_intercepts(plan, node),
        f"{name!r} ignored the weights of the links": _has_ignored_weights(plan),
        "exact averages were unstable on this graph": _has_changed_averaging_roots(plan),
        "'erdos-renyi' drew another graph": config.topology["name"] == "erdos-renyi"
        and plan.topology.size > _LARGE_GRAPH_RANKS,
        _METHOD_FAULTS.get(name, ""): name in _METHOD_FAULTS,
    }
    return [fault for fault, applies in faults.items() if applies]


def _has_used_own_step_size(plan: Plan, node: Node) -> bool:
    """Return whether each rank took its own default step size in format 1, where all now take a common one."""
    method = plan.algorithm
    has_common_step = isinstance(method, Algorithm) and method.common_step  # A central method is not an Algorithm yet.
    return has_common_step and method._unwrap().step_size is None and isinstance(node.task, Smooth)


def _has_ignored_weights(plan: Plan) -> bool:
    """Return whether the graph has link weights other than 1, which the method ignored in format 1."""
    name = plan.config.algorithm["name"]
    is_affected_method = name in _IGNORED_LINK_WEIGHTS or (name == "network-lasso" and not plan.screen.linear)
    return is_affected_method and bool((plan.info.couplings != 1).any())


def _has_changed_averaging_roots(plan: Plan) -> bool:
    """Return whether exact averaging now uses other roots than the Laplacian's eigenvalues, which format 1 used."""
    info = plan.info
    if Needs.STATIC not in plan.algorithm.needs or info.ranks < 2:
        return False
    weights = info.couplings if plan.config.algorithm["name"] == "pmtl" else np.ones(len(info.edges))
    laplacian = info.laplacian(weights)
    if laplacian.values is None:
        return True
    roots = np.array(compute_averaging_roots(laplacian, info.dtype))
    return not all(np.isclose(root, laplacian.values, rtol=1e-7).any() for root in roots)
