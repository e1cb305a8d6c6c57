"""Every method with every compressor: does it end where it ends without compression?

    python tests/tools/compressed_methods.py [--methods laplacian pdmm] [--graphs ring star] [--rounds 1000]
        [--jobs 2]

Least squares in the simulator: 10 ranks in two clusters, 14 rows and 20 features each, so a share of 0.05 is one number
a message. A cell has the largest distance, over the graphs, from the final models of the same run without compression,
relative to their norm. 'moved' is that distance between the models of half the rounds and the final ones, without
compression: smaller distances mean nothing. 'refused': the combination is refused before round 0.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np

from dmtl.algorithms import COMPONENTS
from dmtl.core.errors import CompatibilityError, ConfigError, DivergedError
from dmtl.core.types import Mat
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned, say, table

COMPRESSORS = (
    *("bfloat16", "quantise:bits=4", "quantise:bits=2", "quantise:bits=1", "top-k:share=0.5", "top-k:share=0.1"),
    *("top-k:share=0.05", "random-k:share=0.5", "random-k:share=0.1", "random-k:share=0.05"),
)
MORE = ("laplacian:strength=10", "laplacian:strength=100", "laplacian-diffusion:polynomial=0 1", "fedem:one=true")
DATA = {"ranks": 10, "data": "synthetic:rows=14,features=20,clusters=2", "standardise": "own"}


def models(method: str, graph: str, compressor: str | None, rounds: int) -> Mat:
    """Return the final models (n, d); infinite ones if the run diverges."""
    _, nodes = planned({**DATA, "algorithm": method, "topology": graph, "compressor": compressor})
    try:
        return np.array([state.x for state in run_nodes(nodes, rounds)])
    except DivergedError:
        return np.full((len(nodes), nodes[0].task.dim), np.inf)


def distance(actual: Mat, expected: Mat) -> float:
    """Return the distance relative to the norm of ``expected``."""
    return float(np.linalg.norm(actual - expected) / np.linalg.norm(expected))


def row(method: str, graphs: Sequence[str], compressors: Sequence[str], rounds: int) -> list[str]:
    """Return the cells of one method."""
    plain = {graph: models(method, graph, None, rounds) for graph in graphs}
    cells = [f"{max(distance(models(method, graph, None, rounds // 2), plain[graph]) for graph in graphs):.0e}"]
    for compressor in compressors:
        try:
            far = max(distance(models(method, graph, compressor, rounds), plain[graph]) for graph in graphs)
            cells.append(f"{far:.0e}" if far < np.inf else "diverges")
        except CompatibilityError:
            cells.append("refused")
    say(f"{method}: {' '.join(cells)}")
    return [method, *cells]


def sends_vectors(method: str) -> bool:
    """Return whether compression has an effect on a method, and is not refused for all of its forms."""
    try:
        return planned({**DATA, "algorithm": method, "compressor": "bfloat16"})[1][0].channel.compressor is not None
    except (CompatibilityError, ConfigError):
        return False


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--methods", nargs="+", help="by default all whose messages can be compressed")
    flags.add_argument("--graphs", nargs="+", default=["complete", "ring", "star", "erdos-renyi:p=0.4,seed=1"])
    flags.add_argument("--compressors", nargs="+", default=COMPRESSORS)
    flags.add_argument("--rounds", type=int, default=1000)
    flags.add_argument("--jobs", type=int, default=1)
    given = flags.parse_args()
    names = given.methods or [*filter(sends_vectors, COMPONENTS["algorithm"]), *MORE]
    one = partial(row, graphs=given.graphs, compressors=given.compressors, rounds=given.rounds)
    with ProcessPoolExecutor(given.jobs) as pool:
        rows = list(pool.map(one, names))
    print(table(["method", "moved", *given.compressors], rows))


if __name__ == "__main__":
    main()
