"""Short forms of what tests often ask of the package."""

from __future__ import annotations

from pathlib import Path

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.data.split import divide_rows, draw_parts
from dmtl.formats._run_files import choose_files
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis


def make_graph_info(graph, mixing=None, changes=False):
    """Return the ``GraphInfo`` of a connected graph with the nodes 0 to n - 1, by default with 'metropolis' weights."""
    return GraphInfo(Topology(graph, metropolis.on(graph) if mixing is None else mixing), changes)


def draw_dataset(pool, rows, test, held_out, seed, rank):
    """Split one rank's ``rows`` at random, and return its ``Dataset``."""
    return divide_rows(pool, rows, draw_parts(pool, rows, test, held_out, seed, rank))


def find_run_members(folder):
    """Return the locations of the states and models of all starts of the folder's run, by name."""
    return choose_files(folder).members


def read_rank_states(folder):
    """Return the states of all ranks of a run, as 'dmtl watch' shows them."""
    from dmtl.cli.watch import Watcher

    return Watcher(Path(folder)).poll_states()
