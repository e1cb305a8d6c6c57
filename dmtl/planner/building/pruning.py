"""Which runs of a perceptron end with the step against backdoors; see ``algorithms.wrappers.pruned``."""

from __future__ import annotations

from typing import Any

from dmtl.algorithms.auto.median_pull.method import MedianPull, gather_borrowed
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.wrappers.pruned import Pruned, Support
from dmtl.core.types import Algorithm, Screen, Task
from dmtl.network.conditions import Conditions
from dmtl.settings.config import Config
from dmtl.tasks.mlp import MLPTask


def add_pruning(
    method: Algorithm[Any], task: Task, screen: Screen, config: Config, conditions: Conditions
) -> Algorithm[Any]:
    """Return the method with the last step against backdoors, or unchanged if that step does not suit the run.

    The step is for classifiers under the default rule of 'median-pull', and under a 'diffusion' that dmtl has chosen.
    A method inside another wrapper has other messages, and a vote needs exact messages of one round from all sides.
    The guarantee of an anchored screen holds for any number of attackers, and the vote would evade it.
    """
    has_plain_rounds = not (config.compressor or config.time_varying or config.asynchronous or conditions.link.age)
    if not (isinstance(task, MLPTask) and task.classes and has_plain_rounds) or screen.anchored:
        return method
    if isinstance(method, MedianPull) and method.trust_majority and method.strength:
        return Pruned(method, config.rounds, Support(task), _has_borrowed)
    if isinstance(method, Diffusion) and config.planning.has_chosen_diffusion:
        return Pruned(method, config.rounds, Support(task), lambda state: True)
    return method


def _has_borrowed(state: Any) -> bool:
    """Return whether a rank of 'median-pull' has taken anything from its neighbours."""
    borrowed = gather_borrowed(state.probes)
    return borrowed is not None and bool(borrowed.any())
