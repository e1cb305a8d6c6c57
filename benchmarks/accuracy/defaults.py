"""Every algorithm with its defaults on six data sets, as `dmtl run --data ... --algorithm NAME`, and with `--tune`.

    python benchmarks/accuracy/defaults.py --data FOLDER [--tune] [--methods trace-norm mocha]
        [--sets exam school] [--jobs 2]

FOLDER has the folder watch, with one .npz file of the arrays X, y, task and recording. Without it that set is left
out, and so are school and landmine unless they have been fetched. There are eight tasks each
on a ring, and nothing else is given. 'small' has tasks of ten rows and ten features. A cell has the mean test error of
the tasks: RMSE, relative to the deviation of the test targets, or the share of wrong classes. * marks a run whose ranks
had not converged, 0 one with a model of zeros, - one that the method refuses, and 'slow' one that took too long.
'excess' is by how much a convex method ends above the minimum of its objective, relative to that, on the worst of the
sets with at most 30 parameters; the minimum is that of central solvers that share no code with the methods.
"""

from __future__ import annotations

import signal
import sys
import tempfile
import warnings
from collections.abc import Callable, Mapping
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import numpy as np

import dmtl
from dmtl.algorithms.wrappers.until import Until
from dmtl.core.errors import DmtlError
from dmtl.data._published import is_fetched
from dmtl.experiment.registry import list_component_names
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, say, table
from tests.tools import exactness

TASKS = 8
ALONE = "alone"
"""stands among the methods for local:best=true, which is never tuned"""
SETS: Mapping[str, Any] = {
    "exam": {"data": "exam", "tasks": f"0-{TASKS - 1}"},
    "school": {},
    "watch": {},
    "land mines": {},
    "synthetic": {"data": "synthetic", "ranks": TASKS},
    "small": {"data": "synthetic:shape=low-rank,rank=2,features=10,rows=14", "ranks": TASKS},
}
EXERCISE = 4
"""which of seven exercises the set 'watch' tells from the others: external rotation"""
MOST = 30
"""parameters of a task for which the minimum is computed"""
PENALTIES: Mapping[str, Callable[[Any], Any]] = {
    "joint-sparse": lambda m: exactness.Rows(m.strength),
    "trace-norm": lambda m: exactness.LowRank(m.strength),
    "robust-mtl": lambda m: exactness.Robust(m.low_rank, m.outliers),
    "rmtfl": lambda m: exactness.RobustFeatures(m.features, m.outliers),
    "clustered": lambda m: exactness.Clustered(m.k, m.strength, m.eta),
    "relationship": lambda m: exactness.Relationship(m.strength, m.ridge),
    "smtl": lambda m: m.penalty,
    "central-fista": lambda m: m.penalty,
    "central-ista": lambda m: m.penalty,
    "central-sparsa": lambda m: m.penalty,
    "mean-regularised": lambda m: exactness.Mean(m.strength),
    "dirty": lambda m: exactness.Dirty(m.shared, m.own),
}
COUPLED: Mapping[str, Any] = {
    "laplacian": lambda topology: (1.0, np.eye(topology.size) - topology.matrix),
    "amtl": lambda topology: (1.0, np.eye(topology.size) - topology.matrix),
    **dict.fromkeys(("mocha", "dmtrl", "pmtl"), exactness.graph_relations),
}
COMMON = ("gradient-tracking", "exact-diffusion", "nids", "extra", "pg-extra", "dadmm", "pdmm")


class Cell(NamedTuple):
    """The result of a run."""

    text: str
    error: float = np.nan
    excess: float = np.nan


def prepared(folder: Path, scratch: Path) -> dict[str, dict[str, Any]]:
    """Return the settings of all data sets that there are; that of the folder becomes a file in ``scratch``."""
    sets = {name: settings for name, settings in SETS.items() if settings}
    for name, source in (("school", "school"), ("land mines", "landmine")):
        if is_fetched(source):
            sets[name] = {"data": source, "tasks": f"0-{TASKS - 1}"}
    if folder.is_dir():
        with np.load(next((folder / "watch").glob("*.npz"))) as file:
            rows = file["task"] < TASKS
            arrays = {"x": file["X"][:, :111].astype(float), "y": 1 * (file["y"] == EXERCISE), "task": file["task"]}
            arrays["group"] = file["recording"]
        np.savez(scratch / "watch.npz", **{key: array[rows] for key, array in arrays.items()})
        sets["watch"] = {"data": {"name": "file", "path": str(scratch / "watch.npz")}}
    return {name: sets[name] for name in SETS if name in sets}


def excess(plan: dmtl.Plan, nodes: list[Any], states: list[Any]) -> float:
    """Return by how much the objective is above its minimum, relative to that; NaN if it is not computed."""
    name, method = plan.config.algorithm["name"], plan.absolute_method
    if nodes[0].task.dim > MOST or not isinstance(nodes[0].algorithm, Until):
        return np.nan
    bare = [SimpleNamespace(task=node.task, algorithm=node.algorithm.inner) for node in nodes]
    inner = [SimpleNamespace(model=state.model.inner, x=state.x) for state in states]
    if name in PENALTIES:
        objective, least = exactness.penalised(PENALTIES[name](method), plan, bare)
    elif name in COUPLED:
        objective, least = exactness.coupled(COUPLED[name], plan, bare)
    elif name in COMMON:
        objective, least = exactness.common(plan, bare)
    else:
        return np.nan
    return (objective(inner) - least) / abs(least)


def measure(seconds: int, tune: bool, job: tuple[str, Mapping[str, Any]]) -> Cell:
    """Run a method on a data set."""
    name, settings = job
    warnings.simplefilter("ignore")
    signal.signal(signal.SIGALRM, _expired)
    signal.alarm(seconds)
    try:
        given = {"algorithm": name, "tune": "auto" if tune else ""}
        if name == ALONE:
            given = {"algorithm": "local:best=true"}
        made = dmtl.plan(dmtl.load({**settings, **given}))
        nodes = [made.node(rank) for rank in range(made.topology.size)]
        states = run_nodes(nodes, made.config.rounds)
        above = np.nan if tune else excess(made, nodes, states)
    except DmtlError:
        return Cell("-")
    except TimeoutError:
        return Cell("slow")
    finally:
        signal.alarm(0)
    errors = []
    for node, state in zip(nodes, states, strict=True):
        metrics = node.algorithm.evaluate(state.model, node.task)
        errors.append(metrics.get("test_error", metrics.get("test_rmse", np.nan)))
    error = float(np.nanmean(errors))
    converged = all(node.algorithm.done(state.model) for node, state in zip(nodes, states, strict=True))
    features = nodes[0].task.dim - nodes[0].task.intercepts
    zero = any(not state.x[:features].any() for state in states)
    return Cell(f"{error:.3f}{'*' * (not converged)}{' 0' * zero}", error, above)


def _expired(*_: object) -> None:
    raise TimeoutError


def main() -> None:
    """Print the table."""
    flags = parser(__doc__)
    flags.add_argument("--data", type=Path, default=Path("none"))
    flags.add_argument("--tune", action="store_true")
    flags.add_argument("--methods", nargs="+", default=[ALONE, *list_component_names("algorithm")])
    flags.add_argument("--sets", nargs="+", default=list(SETS))
    flags.add_argument("--seconds", type=int, default=60, help="time limit of a run")
    flags.add_argument("--jobs", type=int, default=1)
    given = flags.parse_args()
    rows, errors = [], dict[str, list[float]]()
    with tempfile.TemporaryDirectory() as scratch, ProcessPoolExecutor(given.jobs) as pool:
        sets = {name: options for name, options in prepared(given.data, Path(scratch)).items() if name in given.sets}
        jobs = [(method, settings) for method in given.methods for settings in sets.values()]
        cells = list(pool.map(partial(measure, given.seconds, given.tune), jobs))
    for number, method in enumerate(given.methods):
        own = cells[number * len(sets) : (number + 1) * len(sets)]
        above = max((cell.excess for cell in own if np.isfinite(cell.excess)), default=np.nan)
        rows.append([f"`{method}`", *(cell.text for cell in own), f"{above:.0e}" if np.isfinite(above) else ""])
        errors[method] = [cell.error for cell in own]
        say(" ".join(rows[-1]))
    best = np.nanmin(list(errors.values()), axis=0)
    print(table(["method", *sets, "excess"], [*rows, ["best", *(f"{error:.3f}" for error in best), ""]]))


if __name__ == "__main__":
    main()
