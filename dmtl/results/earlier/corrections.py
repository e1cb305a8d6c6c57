"""The table of the results that a release has corrected, which ``--resume``, ``--config`` and studies all read.

The format of a run is the version number of its files, from 1 on, and shows which release began it. A run that a row
affects continues from its models with the corrected method, and says so. Every other run reaches the models of its
release. ``tests/tools/stored_runs.py`` checks both cases for all methods.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.consensus.roots import compute_averaging_roots
from dmtl.algorithms.coupled.laplacian import has_auto_strength
from dmtl.algorithms.penalties.penalty import Penalty
from dmtl.core._needs import Payload
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Needs, Task
from dmtl.experiment._checked_run import get_tasks
from dmtl.experiment._defence.bounds import has_local_start
from dmtl.experiment._defence.payload import find_payload, has_unknown_payload, needs_trial_step
from dmtl.experiment._defence.powerless import can_seal_lie
from dmtl.experiment.config import get_true_format
from dmtl.experiment.nodes import count_repeated_rounds
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import find_builtin_method
from dmtl.experiment.wrappers import has_stream_filters
from dmtl.formats.table import (
    FIRST_FORMAT_WITH_AWAITED_NEWS,
    FIRST_FORMAT_WITH_BOUNDED_SLOPES,
    FIRST_FORMAT_WITH_CLASS_ECHO,
    FIRST_FORMAT_WITH_EMBEDDINGS,
    FIRST_FORMAT_WITH_FILLED_PLACES,
    FIRST_FORMAT_WITH_FULL_FORWARDING,
    FIRST_FORMAT_WITH_INHERITED_RULES,
    FIRST_FORMAT_WITH_KEPT_VOTES,
    FIRST_FORMAT_WITH_LIMITED_WORK,
    FIRST_FORMAT_WITH_MOVING_LEVELS,
    FIRST_FORMAT_WITH_RENEWED_SCALES,
    FIRST_FORMAT_WITH_REVISED_SCALES,
    FIRST_FORMAT_WITH_SCALED_GROUPS,
    FIRST_FORMAT_WITH_STREAM_LEVELS,
    FIRST_FORMAT_WITH_SUPPORTED_FORCES,
    FIRST_FORMAT_WITH_TUNING_FOLDS,
    FIRST_FORMAT_WITH_WEIGHED_NOISE,
    FIRST_FORMAT_WITH_WHOLE_LIES,
)

__all__ = [
    "CORRECTED_RUN",
    "PULL_CORRECTION",
    "can_restart_from_models",
    "describe_corrected_trial",
    "describe_correction",
    "has_freed_intercepts",
    "list_corrections",
]

CORRECTED_RUN = "an earlier version began this run. It goes on with the corrected estimator, so its figures may differ."
"""The beginning of a run's warning, which the sentences of its corrections follow."""
_LOST_VOTES = "The checks of 'median-pull' could give a Byzantine minority most of the votes."
PULL_CORRECTION = f"{CORRECTED_RUN} {_LOST_VOTES}"
_PENALISED_INTERCEPTS = frozenset(
    (
        *("clustered", "dirty", "dmtrl", "frank-wolfe", "hierarchical", "joint-sparse", "mean-regularised", "mocha"),
        *("pmtl", "relationship", "rmtfl", "robust-mtl", "trace-norm"),
    )
)
"""The methods whose own penalty covered the intercepts in format 1."""
_IGNORED_LINK_WEIGHTS = frozenset(("amtl", "laplacian", "laplacian-diffusion", "relationship-network"))
"""The methods that ignored the weights of links in format 1."""
_LARGE_GRAPH_RANKS = 2048
"""The number of ranks above which 'erdos-renyi' drew other graphs in format 1."""


class Correction(NamedTuple):
    """A row of ``CORRECTIONS``."""

    first_format: int
    """The first format whose runs have the corrected result."""
    affects: Callable[[Plan], object]
    """Whether a run of an earlier format may reach other models. One process calls it, so it must not communicate."""
    sentence: str


def list_corrections(plan: Plan) -> list[str]:
    """Return the sentences of all corrections that affect a run."""
    run_format = get_true_format(plan.config)
    return [row.sentence for row in CORRECTIONS if run_format < row.first_format and row.affects(plan)]


def describe_correction(plan: Plan) -> str:
    """Return one warning on all corrections that affect a run, or an empty string if there are none."""
    sentences = list_corrections(plan)
    return " ".join([CORRECTED_RUN, *sentences]) if sentences else ""


def describe_corrected_trial(plan: Plan, first_start: Mapping[str, Any]) -> list[str]:
    """Return a warning if a run's last step is corrected, which only the release in its first event shows."""
    versions = first_start.get("versions")
    release = versions.get("dmtl") if isinstance(versions, Mapping) else None
    if release in [f"0.{minor}.0" for minor in range(21)] and needs_trial_step(plan.algorithm, plan.topology):
        return [f"{CORRECTED_RUN} Personalising did not see that the messages of your method are models."]
    return []


def _has_method(plan: Plan, name: str) -> bool:
    return find_builtin_method(plan.method) == name


def _inherits_rules(plan: Plan) -> bool:
    is_subclass = find_builtin_method(plan.method) not in ("", plan.config.algorithm["name"])
    return is_subclass and bool(plan.config.asynchronous or plan.compressor or plan.config.personalise)


def _has_loss(plan: Plan, *names: str) -> bool:
    return plan.config.task is not None and plan.config.task["name"] in names


def _get_own_task(plan: Plan) -> Task:
    return get_tasks(plan).get(plan.held[0])


def _is_screened(plan: Plan) -> bool:
    return not (plan.screen.linear or Needs.UNSCREENED in plan.algorithm.needs)


def _is_wrapped(plan: Plan) -> bool:
    config = plan.config
    return bool(config.stop or config.tune or config.personalise or config.stream or config.private)


def _is_logistic_or_large(plan: Plan) -> bool:
    from dmtl.algorithms._alone import MAX_MIXED_PARAMETERS  # Other runs do not need this import.

    return _has_loss(plan, "logistic") or _get_own_task(plan).dim > MAX_MIXED_PARAMETERS


def _has_local_fits(plan: Plan) -> bool:
    """Return whether the run's models depend on the best model that each task learns alone."""
    method = plan.config.algorithm
    is_best_alone = _has_method(plan, "local") and method.get("best")
    return bool(is_best_alone or plan.config.personalise or _has_method(plan, "mixed-model") or method.get("screened"))


def _has_wide_fits(plan: Plan) -> bool:
    """Return whether the run has over 100 columns, and fits them alone or screens their summaries."""
    if not (_has_local_fits(plan) or _has_method(plan, "empirical-bayes") or has_auto_strength(plan.method)):
        return False
    task = _get_own_task(plan)
    return task.dim > 100 * max(task.intercepts, 1)


def _is_hedged_bayes(plan: Plan) -> bool:
    method = plan.config.algorithm
    return _has_method(plan, "empirical-bayes") and method.get("hedged", True) and not method.get("sealed")


def _began_without_wider_priors(plan: Plan) -> bool:
    """Return whether an earlier release began a run whose last step may now widen the prior of its classifiers."""
    method = plan.config.algorithm
    is_earlier = get_true_format(plan.config) < 20 or plan.config.planning.may_widen_priors is False
    is_trusting = _has_method(plan, "mixed-model") and method.get("trust_majority", True)
    return (
        is_earlier
        and ((is_trusting and not method.get("random")) or _is_hedged_bayes(plan))
        and _get_own_task(plan).intercepts > 2
    )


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


def _has_trackers(plan: Plan) -> bool:
    return plan.algorithm._payload is Payload.MODEL_FIRST and Needs.DOUBLY_STOCHASTIC in plan.algorithm.needs


def has_freed_intercepts(plan: Plan) -> bool:
    """Return whether format 1 penalised intercepts that are no longer penalised."""
    name = plan.config.algorithm["name"]
    penalty = getattr(plan.method, "penalty", None)
    has_changed_given_penalty = isinstance(penalty, Penalty) and not penalty.on_intercepts and name != "amtl"
    has_changed_own_penalty = name in _PENALISED_INTERCEPTS and plan.config.algorithm.get("form") != "factorised"
    return _get_own_task(plan).intercepts > 0 and (has_changed_own_penalty or has_changed_given_penalty)


def can_restart_from_models(plan: Plan) -> bool:
    """Return whether the method may restart from its stored models if the rest of its state of format 1 is unusable."""
    return plan.config.algorithm["name"] == "dsml" or has_freed_intercepts(plan)


def _has_used_own_step_size(plan: Plan) -> bool:
    """Return whether each rank took its own default step size in format 1, where all now take a common one."""
    method = plan.algorithm
    has_common_step = isinstance(method, Algorithm) and method.common_step  # A central method is not an Algorithm yet.
    return has_common_step and method._unwrap().step_size is None and isinstance(_get_own_task(plan), Smooth)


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


CORRECTIONS = (
    Correction(
        2,
        _has_used_own_step_size,
        "In format 1 each rank took its own default step, which weighted the tasks unequally.",
    ),
    Correction(2, has_freed_intercepts, "In format 1 the penalty shrank the intercepts."),
    Correction(2, _has_ignored_weights, "In format 1 the method ignored the weights of the links."),
    Correction(2, _has_changed_averaging_roots, "In format 1 exact averages were unstable on this graph."),
    Correction(
        2,
        lambda plan: plan.config.topology["name"] == "erdos-renyi" and plan.topology.size > _LARGE_GRAPH_RANKS,
        "In format 1 'erdos-renyi' drew another graph.",
    ),
    Correction(2, lambda plan: _has_method(plan, "dmtrl"), "In format 1 features and intercepts had one step size."),
    Correction(2, lambda plan: _has_method(plan, "dsml"), "In format 1 a looser threshold selected the features."),
    Correction(2, lambda plan: _has_method(plan, "mgda-ub"), "In format 1 one solved task halted all others."),
    Correction(2, lambda plan: _has_method(plan, "uncertainty-weighted"), "In format 1 the losses' units mattered."),
    Correction(
        5,
        lambda plan: _has_method(plan, "mixed-model"),
        "In format 4 effects could be biased, and intervals too narrow.",
    ),
    Correction(
        FIRST_FORMAT_WITH_TUNING_FOLDS,
        lambda plan: plan.config.tune and _has_method(plan, "frank-wolfe"),
        "Trials could end far from the minimum. New trials are longer, so repeat the run to compare all values alike.",
    ),
    Correction(FIRST_FORMAT_WITH_FILLED_PLACES, _is_screened, "Any missing or invalid message weakened the screen."),
    Correction(
        FIRST_FORMAT_WITH_BOUNDED_SLOPES,
        lambda plan: _has_method(plan, "mixed-model"),
        "The mixed model could give extreme slopes to long-tailed columns and rare categories.",
    ),
    Correction(
        FIRST_FORMAT_WITH_BOUNDED_SLOPES,
        lambda plan: plan.config.personalise and _is_logistic_or_large(plan),
        "The last step now personalises logistic and very large models in another way.",
    ),
    Correction(
        FIRST_FORMAT_WITH_FULL_FORWARDING,
        lambda plan: _is_wrapped(plan) and _is_screened(plan) and plan.algorithm.divides_rows,
        "A screen that uses rows now judges each component on its own rows.",
    ),
    Correction(
        FIRST_FORMAT_WITH_FULL_FORWARDING,
        lambda plan: _is_wrapped(plan) and plan.algorithm.renormalises,
        "The weight of a missing message is now spread over all others.",
    ),
    Correction(
        FIRST_FORMAT_WITH_FULL_FORWARDING,
        lambda plan: plan.config.stop and _is_screened(plan),
        "A screen's random draws and schedules now skip the tests of convergence.",
    ),
    Correction(
        FIRST_FORMAT_WITH_FULL_FORWARDING,
        lambda plan: plan.config.personalise and _has_misread_messages(plan),
        "The last step now ignores messages that are not models.",
    ),
    Correction(FIRST_FORMAT_WITH_KEPT_VOTES, lambda plan: _has_checked_pull(plan.config.algorithm), _LOST_VOTES),
    Correction(
        FIRST_FORMAT_WITH_KEPT_VOTES,
        lambda plan: _has_method(plan, "empirical-bayes"),
        "Distrusted neighbours could hand the vote on hyperparameters to a minority.",
    ),
    Correction(
        FIRST_FORMAT_WITH_RENEWED_SCALES,
        lambda plan: has_auto_strength(plan.method),
        "Gossip with strength=auto now learns in its first rounds which features matter.",
    ),
    Correction(
        FIRST_FORMAT_WITH_RENEWED_SCALES,
        lambda plan: _has_loss(plan, "logistic", "softmax") and _has_local_fits(plan),
        "The local classifiers weigh their features now, so a gain over a stored baseline may be too large.",
    ),
    Correction(
        FIRST_FORMAT_WITH_SCALED_GROUPS,
        lambda plan: (
            has_auto_strength(plan.method)
            and has_local_start(plan.config, plan.method, plan.screen)
            and _has_loss(plan, "least-squares")
        ),
        "The last step could lose the gain of the rounds if the tasks differed in few slopes.",
    ),
    Correction(
        17,
        lambda plan: has_auto_strength(plan.method) and plan.screen._selects_neighbours,
        "Behind a screen that drops neighbours, gossip took a rank's cluster for an echo of its own rows.",
    ),
    Correction(
        FIRST_FORMAT_WITH_AWAITED_NEWS,
        lambda plan: (
            plan.config.asynchronous and (_has_method(plan, "empirical-bayes") or has_auto_strength(plan.method))
        ),
        "Asynchronous ranks could spend their rounds on a few old messages, and now wait for new ones.",
    ),
    Correction(
        FIRST_FORMAT_WITH_REVISED_SCALES,
        _is_hedged_bayes,
        "The prior now weighs the features in another way, which it learns in the first round.",
    ),
    Correction(
        FIRST_FORMAT_WITH_REVISED_SCALES,
        lambda plan: count_repeated_rounds(plan.method, plan.compressor),
        "A compressed first message could take the gain over learning alone. Only a new run recovers it.",
    ),
    Correction(
        FIRST_FORMAT_WITH_WHOLE_LIES,
        lambda plan: (
            _has_method(plan, "mixed-model")
            and any(attack and can_seal_lie(attack, plan.method, plan.config) for attack, _ in plan.byzantine.values())
        ),
        "A simulated attacker's summary kept a part of its true model. Only a new run tests the whole attack.",
    ),
    Correction(FIRST_FORMAT_WITH_INHERITED_RULES, _inherits_rules, "A subclass now follows the rules of its parent."),
    Correction(
        FIRST_FORMAT_WITH_LIMITED_WORK,
        _is_hedged_bayes,
        "A neighbour that kept pushing could take the gain, and a task with little noise could be harmed.",
    ),
    Correction(
        FIRST_FORMAT_WITH_LIMITED_WORK,
        lambda plan: _has_method(plan, "empirical-bayes") and plan.config.algorithm.get("sealed"),
        "The model of a task with few distinct rows could explode.",
    ),
    Correction(
        FIRST_FORMAT_WITH_WEIGHED_NOISE,
        lambda plan: (
            _has_method(plan, "mixed-model")
            and plan.config.algorithm.get("robust", True)
            and _has_loss(plan, "least-squares")
        ),
        "The mixed model could take a gross misfit for noise.",
    ),
    Correction(
        FIRST_FORMAT_WITH_STREAM_LEVELS,
        lambda plan: has_stream_filters(plan.method, plan.config),
        "A stream could forget the level of its targets, and its last messages could spoil its final model.",
    ),
    Correction(
        FIRST_FORMAT_WITH_MOVING_LEVELS,
        lambda plan: has_stream_filters(plan.method, plan.config) and not _has_loss(plan, "logistic", "softmax"),
        "The level of a stream now follows its recent targets, so that false ones are forgotten.",
    ),
    Correction(
        FIRST_FORMAT_WITH_SUPPORTED_FORCES,
        lambda plan: _is_hedged_bayes(plan) and get_true_format(plan.config) == FIRST_FORMAT_WITH_LIMITED_WORK,
        "Large sites among small ones were weakened as if they attacked.",
    ),
    Correction(
        16,
        lambda plan: _has_loss(plan, "poisson", "negative-binomial") and (plan.config.task or {}).get("limited", True),
        "The limit on predicted counts could follow a long-tailed column, which inflated test errors.",
    ),
    Correction(
        16,
        lambda plan: (
            _has_checked_pull(plan.config.algorithm) and plan.config.algorithm.get("trust_majority") is not None
        ),
        "A negated neural network could pass the test of its predictions.",
    ),
    Correction(
        17,
        lambda plan: plan.screen._follows_steps,
        "Step clipping could leave an honest rank behind, and clipped gradients as if they were models.",
    ),
    Correction(
        18,
        lambda plan: any(spec["name"] == "step-clipping" and spec["tolerance"] < np.inf for spec in plan.config.screen),
        "The tolerance could weaken a large site, and let negated models hold the training near zero.",
    ),
    Correction(
        18,
        lambda plan: plan.screen._follows_steps and _has_trackers(plan) and get_true_format(plan.config) == 17,
        "Step clipping let false trackers pass.",
    ),
    Correction(
        18,
        lambda plan: _has_method(plan, "ifca") and len(_get_own_task(plan).layers) > 1,
        "'ifca' could train a single neural network for tasks that conflict.",
    ),
    Correction(
        18,
        lambda plan: _has_method(plan, "resilient-mtl") and getattr(plan.method, "probation", 0),
        "After a short warm-up a rank could follow the models of unrelated tasks.",
    ),
    Correction(
        FIRST_FORMAT_WITH_EMBEDDINGS,
        _has_wide_fits,
        "With few rows of many columns, a chance feature could decide a model, and forgers could erase the gain.",
    ),
    Correction(
        FIRST_FORMAT_WITH_CLASS_ECHO,
        lambda plan: has_auto_strength(plan.method) and _has_loss(plan, "logistic", "softmax"),
        "A classifier could borrow from unlike neighbours. Only round 1 checks them, so repeat a run that is past it.",
    ),
    Correction(
        21,  # Runs of format 20 store whether they began with this step.
        _began_without_wider_priors,
        "A classifier now takes a last step, in which its own rows may choose a wider prior.",
    ),
)
