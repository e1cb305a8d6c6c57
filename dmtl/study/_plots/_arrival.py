"""The rounds and bytes that a run of a study needs to come within a common distance of its minimiser.

Theory of operation
-------------------
The stored rounds do not tell: a run ends when its own models have settled, which happens at unequal distances, and
the test of that takes rounds too. So the run is repeated twice in this process. The first repetition must reproduce
the stored losses, unless another release computed them. It gives the start for the central solver, which thus finds a
nearby minimiser if there are several. The second has no stopping criterion, and is measured after every round.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import ConfigError, DivergedError, ResultsError
from dmtl.core.types import Mat
from dmtl.inputs.files import read_text
from dmtl.network.topology import compute_second_eigenvalue
from dmtl.planner.plan import Plan, plan_for_runner
from dmtl.results.storage.folder import open_atomically, translate_write_errors
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import Observer
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.study._plots.course import CURVES_FOLDER
from dmtl.study._plots.objective import CONVEX_METHODS, Objective, name_base_method
from dmtl.study._plots.sources import WITHOUT_FILES
from dmtl.study._results import Result

MAX_DISTANCE = 1e-4


class Arrival(NamedTuple):
    """The end of a run's approach to its minimiser, whether it has arrived or not."""

    gap: float
    rounds: float
    bytes: float
    distance: float
    """The distance of all honest models from the minimiser, relative to its norm. It is infinite after divergence."""
    is_goal_assumed: bool
    """Whether the method is the user's own, and is taken to seek one common model."""
    is_redrawn: bool = False
    """Whether the repetition differs from the losses that another release stored."""


def load_arrival(study: Path, run: Result) -> Arrival | None:
    """Return the arrival that a report has stored for a run, or None if it is missing or damaged."""
    try:
        return msgspec.convert(json.loads(read_text(_locate_arrival(study, run), 2**10)), Arrival)
    except (OSError, ValueError):
        return None


def store_arrival(arrival: Arrival, study: Path, run: Result) -> None:
    """Store the arrival of a run beside its curves, if the folder can be written."""
    path = _locate_arrival(study, run)
    if not path.parent.is_symlink():
        with suppress(ResultsError), translate_write_errors(study), open_atomically(path) as file:
            file.write(json.dumps(arrival).encode())


def _locate_arrival(study: Path, run: Result) -> Path:
    """Return a file that is named after a run's results too, since edited code computes them again under one key."""
    return study / CURVES_FOLDER / f"{hashlib.sha256(repr((run.key, run.ranks)).encode()).hexdigest()}.arrival"


class _ApproachEndedError(Exception):
    """A run has arrived at its minimiser, or comes no closer."""


class _Approach(Observer):
    """An observer that ends a run at the minimiser, or when doubling its rounds beyond ``min_rounds`` gains nothing."""

    def __init__(self, plan: Plan, minimiser: Mat, min_rounds: float) -> None:
        self._plan = plan
        self._minimiser = minimiser
        self._min_rounds = min_rounds
        self._least_distances = [np.inf]
        self.progress = (0.0, 0.0, np.inf)
        """The rounds, the mean bytes of an honest rank, and the distance."""

    def on_evaluation(self, evaluation: Evaluation) -> None:
        difference = _stack_models(self._plan, evaluation) - self._minimiser
        distance = float(np.linalg.norm(difference) / (np.linalg.norm(self._minimiser) or 1))
        nodes = [node for node in evaluation.nodes if node.view.rank not in self._plan.byzantine]
        self.progress = (evaluation.round, fmean(node.bytes_sent(evaluation.round) for node in nodes), distance)
        least = self._least_distances
        least.append(min(least[-1], distance))
        if distance < MAX_DISTANCE or (len(least) > self._min_rounds and least[-1] > 0.99 * least[len(least) // 2]):
            raise _ApproachEndedError


def measure_arrival(settings: Mapping[str, Any], result: Result, is_from_other_release: bool) -> Arrival:
    """Repeat a run until it is near its minimiser. Raise ConfigError, with a clause that says why, if it has none."""
    if parse_config(settings).asynchronous:
        raise ConfigError("asynchronous ranks have no common rounds")
    plan = plan_for_runner(parse_config({**settings, **WITHOUT_FILES, "transport": "simulated", "on_failure": "abort"}))
    if plan.changing or (eigenvalue := compute_second_eigenvalue(plan.topology)) is None:
        raise ConfigError("no spectral gap is known for a graph that changes, or is large and directed")
    if (method := name_base_method(plan)) and method not in CONVEX_METHODS:
        raise ConfigError(f"no minimiser is known for {method}")
    objective = Objective(plan)
    gap = round(1 - eigenvalue, 12)
    if not result.ranks:
        return Arrival(gap, np.nan, np.nan, np.inf, not method)
    runner = Runner(plan, progress=False)
    states = runner.run(judge=False).states
    end = Evaluation(runner.nodes, states)
    stored_losses = np.array([metrics.get("loss") for metrics in result.ranks.values()], float)
    losses = [end.losses[rank] for rank in result.ranks if rank < plan.topology.size]
    tolerance = np.finfo(plan.config.dtype).eps ** 0.5
    is_redrawn = len(losses) != len(stored_losses) or not np.allclose(losses, stored_losses, tolerance, 1e-14)
    if is_redrawn and not is_from_other_release:
        raise ConfigError("repeating it gives other models, as with changed data or code")
    minimiser = objective.find_minimiser(_stack_models(plan, end), MAX_DISTANCE / 100)
    approach = _Approach(plan, minimiser, 2 * end.round + 100 if plan.config.stop else np.inf)
    plan = replace(plan, config=msgspec.structs.replace(plan.config, stop="", eval_every=1))
    try:
        with suppress(_ApproachEndedError):
            Runner(plan, observers=[approach], progress=False).run(judge=False)
    except DivergedError:
        return Arrival(gap, np.nan, np.nan, np.inf, not method, is_redrawn)
    return Arrival(gap, *approach.progress, not method, is_redrawn)


def _stack_models(plan: Plan, evaluation: Evaluation) -> Mat:
    """Return the models (d, T) of the honest ranks, before any personalising."""
    models = evaluation.map_nodes(lambda node, state: node.algorithm._get_iterate(state.model))
    return np.array([model for rank, model in enumerate(models) if rank not in plan.byzantine], float).T
