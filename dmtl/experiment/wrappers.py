"""Wrap a method for --private (some layers stay local), --stream (rows arrive over time) and --stop (termination).

Each wrapper is an algorithm whose state contains the inner method's, so neither that method nor the node knows of it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeGuard

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.wrappers.certified import CertifiedStop
from dmtl.algorithms.wrappers.personal import Personal, starting
from dmtl.algorithms.wrappers.streamed import Streamed
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Task
from dmtl.core.types import Method
from dmtl.experiment.config import Config
from dmtl.experiment.termination import GAP, parse_stop

if TYPE_CHECKING:
    from dmtl.algorithms._auto.networks._median_pull import MedianPull

__all__ = ["as_shared", "bare", "is_median_pull", "private_layers", "trains_private_layers", "wrapped"]


def wrapped(method: Any, config: Config, info: GraphInfo) -> Any:
    """Apply the wrappers that the configuration asks for, from the inside out: private layers, stream, stop."""
    if trains_private_layers(method) and (method.hold_out or config.private):
        from dmtl.algorithms._auto.networks._validated_pull import ValidatedPull  # Only networks need that package.

        method = ValidatedPull(method, private_layers(config) if config.private else ())
    elif config.private:
        method = Personal(method, private_layers(config))
    if config.stream:
        method = Streamed(method, config.stream)
    if config.stop and (goal := parse_stop(config.stop)).figure == GAP:
        method = CertifiedStop(method, info, goal.limit)
    return method


def is_median_pull(method: object) -> TypeGuard[MedianPull]:
    """Return whether a method is 'median-pull', without loading it."""
    return is_instance_of(method, "dmtl.algorithms._auto.networks._median_pull:MedianPull")


def trains_private_layers(method: object) -> bool:
    """Return whether a method is a 'median-pull' that trains private layers together with the shared ones."""
    return is_median_pull(method) and (method.hold_out > 0 or method.trust_majority is not None)


def bare(algorithm: Method) -> Method:
    """Return the method inside the wrappers for private layers and streams."""
    while isinstance(algorithm, Personal | Streamed):
        algorithm = algorithm.inner
    return algorithm


def private_layers(config: Config) -> tuple[str, ...]:
    """Return the names of the layers that are not shared."""
    return tuple(part.strip() for part in config.private.split(","))


def as_shared(task: Task, config: Config) -> Task:
    """Return a rank's task as a function of the shared parameters, with the private layers at their initial values."""
    return starting(task, private_layers(config), config.seed) if config.private else task
