"""One solver for all cells of a method.

The planner takes the fast solver from a run with a screen, attackers or imperfect links. Beside a cell that keeps it,
the difference between the solvers would pass for the cost of the screen or the harm of the attack. So if one cell of a
method loses that solver, all do. They share the local solves of ``--screen auto`` unless some cell needs gradient
steps. A cell whose settings name a solver or a form keeps it if it can. A cell that learns its strength has no
choice of solver, and takes no part in this.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from dmtl.algorithms.common.solvers import allows_fast_solver
from dmtl.core._decision import METHOD
from dmtl.core.errors import CompatibilityError
from dmtl.experiment._defence.auto_screen import is_auto
from dmtl.experiment._defence.bounds import has_learnt_strength
from dmtl.experiment.config import load
from dmtl.experiment.families import is_variant
from dmtl.experiment.plan import Plan, plan
from dmtl.experiment.specs import make, parse

__all__ = ["choose_solvers", "describe_solvers", "has_own_solver", "set_solver"]

Settings = Mapping[str, Any]
Solvers = Mapping[str, Mapping[str, str]]
"""The settings that all cells of a method take, by its name."""

_NO_BEARING = ("algorithm", "data", "tasks", "test", "rounds")
"""Of the cells that differ only in these, one is planned, because each job of an array has to do so."""


def has_own_solver(raw: Settings) -> bool:
    """Return whether a cell has ``laplacian:strength=auto``, by its settings or by the choice of ``--screen auto``."""
    config = load(raw)
    if config.algorithm["name"] == "laplacian" and is_auto(config) and (run := _try_plan(raw)):
        config = run.config
    return has_learnt_strength(config)


def choose_solvers(cells: Iterable[Settings]) -> Solvers:
    """Return the settings that make the solver of each method safe in all its ``cells``, where the fast one is not."""
    by_method = defaultdict[str, list[Settings]](list)
    for raw in cells:
        if name := _name_open_method(raw):
            by_method[name].append(raw)
    return {name: shared for name, own in by_method.items() if len(own) > 1 and (shared := _find_slowest(own))}


def set_solver(raw: Settings, solvers: Solvers) -> dict[str, Any]:
    """Return the settings of a run with the solver that the cells of its method share."""
    if not (solvers and (shared := solvers.get(_name_open_method(raw)))):
        return dict(raw)
    spec = parse(raw["algorithm"], "algorithm")
    if "form" in shared and "form" not in spec:
        changed = {**raw, "algorithm": spec | dict(shared)}
        run = _try_plan(changed | {"seed": 0})
        if run and not is_variant(run.config.algorithm):
            return changed
    return {**raw, "algorithm": spec | {"solver": shared["solver"]}}


def describe_solvers(solvers: Solvers) -> list[str]:
    """Return a sentence for each method whose cells share a solver."""
    return [
        f"Where it was left open, {name} has {' and '.join(map('='.join, shared.items()))}, because its fast "
        f"solver is unsafe in some cells of the study."
        for name, shared in solvers.items()
    ]


def _name_open_method(raw: Settings) -> str:
    """Return the name of the method of a run if it could take a fast solver, and the user has not chosen."""
    spec = load(raw).algorithm
    is_open = spec.get("solver", "auto") == "auto" and allows_fast_solver(make("algorithm", spec))
    return spec["name"] if is_open else ""


def _find_slowest(cells: list[Settings]) -> dict[str, str]:
    shared: dict[str, str] = {}
    seen = set()
    for raw in reversed(cells):  # Users list the plain case first.
        circumstances = repr({key: value for key, value in raw.items() if key not in _NO_BEARING})
        if circumstances in seen or not (run := _try_plan(raw)):
            continue
        seen.add(circumstances)
        decided = {decision.setting.removeprefix(METHOD): decision.value for decision in run.decisions}
        if decided.get("solver") == "proximal":
            shared = {"solver": "proximal"}
        elif decided.get("solver") == "gradient" and not is_variant(run.config.algorithm):
            shared = {name: decided[name] for name in ("solver", "form") if name in decided}
            if "form" in shared or "form" not in run.config.algorithm:
                break
    return shared


def _try_plan(raw: Settings) -> Plan | None:
    try:
        return plan(load(raw))
    except CompatibilityError:  # The study reports that where it runs the cell.
        return None
