"""Decide whether a method may use its accelerated solver, or must take plain gradient steps.

Momentum multiplies any persistent error in the messages by up to 1 / (1 - beta): the bias of a screen, the pull of an
attacker, the noise of compression or of mini-batches. With late messages or changing links it can diverge. The other
fast solvers assume a loss that stays the same from step to step. So they are used only if every message is honest,
exact and on time. Exact averages need every message too, so a method with an asynchronous form takes that otherwise.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TypeVar

from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Curved, Proximable, Task
from dmtl.core.types import Method, Screen
from dmtl.experiment.config import Config
from dmtl.network.conditions import Conditions, parse_link
from dmtl.network.topology import Topology

__all__ = ["allows_fast_solver", "explain_solver", "has_batches", "is_slowed", "with_solver"]

M = TypeVar("M", bound=Method)


def with_solver(
    method: M,
    screen: Screen,
    topology: Topology,
    byzantine: Collection[int],
    config: Config,
    tasks: Sequence[Task] = (),
) -> M:
    """Return the method with its fast solver if that is safe, and with ``solver="gradient"`` otherwise.

    ``tasks`` are those that the user has passed in. They may be of different kinds, but all ranks need the same solver.
    Raises CompatibilityError if the links call for an asynchronous form, and its records would be compressed.
    """
    threatened = bool(byzantine) or not screen.linear
    lossy = Conditions(config.seed, parse_link(config.link)).unreliable or config.asynchronous
    changing = config.time_varying or config.splits or config.join
    if lossy or changing:
        method = method._for_incomplete_rounds()
    if method._is_asynchronous and config.compressor:
        raise CompatibilityError(
            f"the asynchronous form of {config.algorithm['name']!r} compares the versions of the records in its "
            f"messages, and {config.compressor['name']!r} would change them. Leave out --compress."
        )
    imperfect = lossy or changing or config.compressor or topology.directed
    return method._choose_solver(not (threatened or imperfect or _needs_gradients(config, tasks)))


def allows_fast_solver(method: Method) -> bool:
    """Return whether a method has a fast solver, and none of its own settings rules that out."""
    return method._choose_solver(True)._is_accelerated


def is_slowed(given: Method, planned: Method) -> bool:
    """Return whether the circumstances of a run have taken from a method the fast solver that its settings allow."""
    is_plain = not (planned._is_accelerated or planned._sharing is Sharing.SIGNED_MODELS)
    return is_plain and allows_fast_solver(given)


def explain_solver(given: Method, planned: Method, config: Config, tasks: Sequence[Task]) -> list[str]:
    """Return a sentence if the messages of a run rule out the fast solver. Mini-batches ask for gradients anyway."""
    if not is_slowed(given, planned) or _needs_gradients(config, tasks):
        return []
    form = ", in its asynchronous form" if planned._is_asynchronous else ""
    return [
        f"{config.algorithm['name']!r} takes solver=gradient{form}, which needs more rounds. Its fast solver is unsafe "
        f"with a screen, Byzantine ranks or imperfect links."
    ]


def has_batches(config: Config, tasks: Sequence[Task]) -> bool:
    """Return whether the loss of a run, or one of the ``tasks`` that the user has passed in, draws mini-batches."""
    return bool((config.task or {}).get("batch")) or any(task.batches > 1 for task in tasks)


def _needs_gradients(config: Config, tasks: Sequence[Task]) -> bool:
    """Return whether the losses rule out the fast solvers, whatever the messages are."""
    mixed = len({(isinstance(task, Proximable), isinstance(task, Curved)) for task in tasks}) > 1
    return bool(has_batches(config, tasks) or mixed or config.stream or config.private)
