"""The runs of a cell do not depend on the order in which a study lists its settings and their values."""

from __future__ import annotations

from itertools import permutations

import pytest

from dmtl.study import _shared_solver
from dmtl.study._api import _build_study, _read_options
from dmtl.study._planning import plan_study

NUMBERS = "synthetic:rows=20,features=3,tasks=6"
FIXED = {"data": NUMBERS, "algorithm": "laplacian:strength=0.01", "topology": "complete", "rounds": 20}
SCREENS = {"screen": ["average", "auto"]}


def list_run_keys(over):
    """Return the digests of all settings of each cell's run and baseline. Equal digests mean equal results."""
    study = _build_study(over, 1, {name: value for name, value in FIXED.items() if name not in over})
    grid = plan_study(study, _read_options).grid
    keys = {frozenset(labels.items()): name.partition("#")[0] for name, labels in grid.runs.items()}
    return {cell: (key, grid.references.get(key)) for cell, key in keys.items()}


@pytest.mark.parametrize(
    "over",
    [
        {"data": [NUMBERS, f"{NUMBERS},classes=2"], **SCREENS},
        {"tasks": ["0-2", "0-5"], **SCREENS},
        {"loss": ["least-squares", "least-squares:l2=auto"], **SCREENS},
        {"algorithm": ["laplacian", "laplacian:strength=0", "laplacian:strength=3"], **SCREENS},
        {"algorithm": ["trace-norm", "trace-norm:form=lifted"], "link": ["none", "drop=0.1"]},
        {"topology": ["ring", "complete"], "byzantine": [0, 1], "screen": ["trimmed-mean"]},
    ],
    ids="-".join,
)
def test_every_order_gives_the_same_runs(over):
    expected = list_run_keys(over)
    assert list_run_keys(dict(reversed(over.items()))) == expected
    for name, values in over.items():
        for order in list(permutations(values))[1:]:
            assert list_run_keys(over | {name: list(order)}) == expected, order


def test_the_data_set_that_needs_the_slowest_solver_decides():
    cells = [FIXED | {"data": data, "screen": "auto"} for data in (NUMBERS, f"{NUMBERS},classes=2")]
    assert _shared_solver.choose_solvers([cells[0]] * 2) == {"laplacian": {"solver": "proximal"}}
    assert _shared_solver.choose_solvers(cells) == {"laplacian": {"solver": "gradient"}}


def test_a_range_of_strengths_is_planned_once(monkeypatch):
    planned = []
    plan = _shared_solver.plan_connected_draw
    monkeypatch.setattr(_shared_solver, "plan_connected_draw", lambda config: planned.append(config) or plan(config))
    _shared_solver.choose_solvers(FIXED | {"algorithm": f"laplacian:strength={strength}"} for strength in (0.1, 1, 10))
    assert len(planned) == 1
