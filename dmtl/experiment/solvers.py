"""Decide whether a method may use its accelerated solver, or must take plain gradient steps.

Momentum multiplies any persistent error in the messages by up to 1 / (1 - beta): the bias of a screen, the pull of an
attacker, the noise of compression or of mini-batches. With late messages or changing links it can diverge. The other
fast solvers assume a loss that stays the same from step to step. So they are used only if every message is honest,
exact and on time. Exact averages need every message too, so a method with an asynchronous form takes that otherwise.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any, TypeVar, cast

from dmtl.algorithms.common.solvers import Accelerable
from dmtl.algorithms.regularised.forms import Formed
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Curved, Proximable, Task
from dmtl.core.types import Method, Screen
from dmtl.experiment.config import Config
from dmtl.network.conditions import Conditions, parse_link
from dmtl.network.topology import Topology

__all__ = ["with_solver"]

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
    """
    method = _with_form(method, config)
    if not isinstance(method, Accelerable) or method.solver == "gradient":
        return method
    fast = replace(cast(Any, method), solver="fast")
    threatened = bool(byzantine) or not screen.linear
    lossy = Conditions(config.seed, parse_link(config.link)).unreliable or config.asynchronous or config.compressor
    changing = topology.directed or config.time_varying or config.splits or config.join
    batches = (config.task or {}).get("batch") or any(task.batches > 1 for task in tasks)
    mixed = len({(isinstance(task, Proximable), isinstance(task, Curved)) for task in tasks}) > 1
    unsound = threatened or lossy or changing or batches or mixed or config.stream or config.private
    return cast(M, fast if fast.accelerated and not unsound else replace(fast, solver="gradient"))


def _with_form(method: M, config: Config) -> M:
    """Return the method in a form that suits the links. Raises CompatibilityError for compressed records."""
    if not isinstance(method, Formed):
        return method
    lossy = Conditions(config.seed, parse_link(config.link)).unreliable or config.asynchronous
    changing = config.time_varying or config.splits or config.join
    suited = method.for_unreliable_links() if lossy or changing else method
    if suited.form == "asynchronous" and config.compressor:
        raise CompatibilityError(
            f"the asynchronous form of {config.algorithm['name']!r} compares the versions of the records in its "
            f"messages, and {config.compressor['name']!r} would change them. Leave out --compress."
        )
    return cast(M, suited)
