"""Decide whether ``laplacian`` learns its strength, or keeps a fixed one."""

from __future__ import annotations

from dmtl.algorithms.coupled.laplacian import Laplacian, learns_strength
from dmtl.core._decision import METHOD, Decision, Notice
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Method
from dmtl.experiment._defence.auto_screen import is_auto
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment._planner.personalising import MOST_FEATURES
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.solvers import has_batches
from dmtl.experiment.specs import describe
from dmtl.experiment.termination import FIXED, unreliable
from dmtl.formats.table import FIRST_FORMAT_WITH_LEARNT_STRENGTH

__all__ = ["ADAPTIVE_LOSSES", "decide_strength"]

ADAPTIVE_LOSSES = ("least-squares", "logistic", "softmax")
"""The losses with which the strength can be learnt. On counts that has not beaten a fixed strength."""
_STRENGTH = METHOD + "strength"


def decide_strength(settings: Settings, method: Method, situation: Situation) -> tuple[Settings, Method]:
    """Let ``--screen auto`` choose ``strength=auto``, and replace that value where the run cannot serve it."""
    if not isinstance(method, Laplacian):
        return settings, method
    if learns_strength(method):
        if obstacle := _find_obstacle(settings.config, situation):
            reason = f"'laplacian' takes strength=1 in place of auto, which {obstacle}."
            return settings.change_method(method, [Decision(_STRENGTH, 1.0, reason, Notice.WARNING)])
    elif _is_left_to_auto(settings, method, situation):
        reason = "--screen auto lets 'laplacian' learn its strength; laplacian:strength=1 keeps it fixed."
        settings, method = settings.change_method(method, [Decision(_STRENGTH, "auto", reason, Notice.LOG)])
    else:
        return settings, method

    settings = settings.spell_out(algorithm=describe("algorithm", method))
    config = settings.config
    if config.tune:
        settings = settings.decide("tune", "", "strength=auto learns both the strength and the ridge.")
    if not (config.rounds or config.stop) and (config.asynchronous or unreliable(situation.network.conditions, config)):
        settings = settings.decide("rounds", FIXED, "ranks need more rounds if some messages do not arrive.")
    return settings, method


def _is_left_to_auto(settings: Settings, method: Laplacian, situation: Situation) -> bool:
    """Return whether the user has asked for ``--screen auto``, and for nothing that refers to a fixed strength."""
    config = settings.config
    if not (is_auto(config) and config.personalise and true_format(config) >= FIRST_FORMAT_WITH_LEARNT_STRENGTH):
        return False
    if method != Laplacian() or settings.find_stated(_STRENGTH) is not None or config.tune or config.stop:
        return False
    topology = situation.network.topology
    if all(len(topology.sources(rank)) <= 2 for rank in range(topology.size)):
        return False  # The median of three proposals is a poor centre, and a fixed strength does better on a ring.
    return not (has_batches(config, situation.tasks) or _find_obstacle(config, situation))


def _find_obstacle(config: Config, situation: Situation) -> str:
    """Return a clause that says why a run cannot learn its strength, or an empty string."""
    is_served = (config.task or {}).get("name") in ADAPTIVE_LOSSES
    features = situation.features
    if situation.tasks:
        tasks = situation.tasks
        rows = [task._observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks]
        is_served = all(table is not None and table.family != "poisson" for table in rows)
        features = rows[0].x.shape[1] if rows[0] else 0
    obstacles = {
        f"needs one of the losses {', '.join(ADAPTIVE_LOSSES)}": not is_served,
        "needs all rows at once, whereas --stream shows only the newest": config.stream,
        "needs whole models, whereas --private withholds layers": config.private,
        f"takes at most {MOST_FEATURES:,} features": features > MOST_FEATURES,
    }
    return next((text for text, is_present in obstacles.items() if is_present), "")
