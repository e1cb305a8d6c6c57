"""The least that a round of gossip costs in numpy and mpi4py: its arithmetic and its messages, without any check.

    python benchmarks/speed/gossip_floor.py LINKS.npz --trimmed --byzantine 0.2
    mpirun -n 2 python benchmarks/speed/gossip_floor.py LINKS.npz --batch 8 --drop 0.01

LINKS.npz has the undirected links as `pairs` (m, 2), and may have the `process` of each task. The update is that of
'laplacian:solver=gradient' on ridge regressions of the size of dmtl's synthetic tasks. This file imports nothing of
dmtl. Its trimmed mean subtracts the extremes from a sum, which is quick, but no defence against huge values.
"""

from __future__ import annotations

import argparse
from time import process_time
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

TRAINING_ROWS = 42
PARAMETERS = 21
L2 = 1e-3

Indices = NDArray[np.intp]
Numbers = NDArray[np.float64]


class Options(NamedTuple):
    """What a round has beyond plain gossip."""

    trimmed: bool = False
    """Whether the largest and the smallest received value of each parameter are left out."""
    byzantine: float = 0.0
    """The share of tasks that flip the signs of their messages."""
    batch: int = 0
    """The rows of a mini-batch; 0 for all rows."""
    drop: float = 0.0
    """The probability that a message is lost."""


class Regressions:
    """The losses of the tasks of one process."""

    def __init__(self, count: int, rng: np.random.Generator) -> None:
        self.features = rng.standard_normal((count, TRAINING_ROWS, PARAMETERS))
        self.targets = self.features.mean(axis=2) + 0.3 * rng.standard_normal((count, TRAINING_ROWS))
        self._gram = self.features.mT @ self.features / TRAINING_ROWS + L2 * np.eye(PARAMETERS)
        self._correlation = (self.targets[:, None] @ self.features)[:, 0] / TRAINING_ROWS
        self.step_sizes = 1 / (2 + np.linalg.eigvalsh(self._gram).max(axis=1, keepdims=True))
        self._rng = rng

    def compute_gradients(self, models: Numbers, batch: int) -> Numbers:
        if not batch:
            return (self._gram @ models[..., None])[..., 0] - self._correlation
        # Sorting random keys whose last bits are the number of the row draws without replacement.
        keys = self._rng.integers(2**25, size=self.targets.shape, dtype=np.int32) << 6
        keys |= np.arange(TRAINING_ROWS, dtype=np.int32)
        keys.sort()
        rows = (keys[:, :batch] & 63) + np.arange(0, self.targets.size, TRAINING_ROWS)[:, None]
        features = self.features.reshape(-1, PARAMETERS).take(rows, axis=0)
        errors = features @ models[..., None] - self.targets.take(rows)[..., None]
        return (errors.mT @ features)[:, 0] / batch + L2 * models


class Gossip:
    """The tasks of one process, in the order of their degrees. Every task needs a neighbour."""

    def __init__(self, pairs: Indices, options: Options, process: Indices | None = None, comm: Any = None) -> None:
        here = comm.rank if comm else 0
        receivers, senders = np.unique(np.vstack((pairs, np.fliplr(pairs))), axis=0).T
        degrees = np.bincount(receivers)
        process = np.zeros_like(degrees) if process is None else process
        by_degree = np.argsort(degrees, kind="stable")
        self.tasks = by_degree[process[by_degree] == here]
        self.models = np.zeros((len(self.tasks), PARAMETERS))
        self._options = options
        self._comm = comm
        self._rng = np.random.default_rng(here)
        self.losses = Regressions(len(self.tasks), self._rng)
        is_byzantine = np.random.default_rng(0).permutation(len(degrees)) < options.byzantine * len(degrees)
        self.attackers = np.flatnonzero(is_byzantine[self.tasks])

        row_of = np.full(len(degrees), -1)
        row_of[self.tasks] = np.arange(len(self.tasks))
        self._borders: list[tuple[int, Indices, slice]] = []
        """Another process, the rows of the board that it gets, and those that it fills."""
        is_received = process[receivers] == here
        for other in sorted(set(process[senders[is_received]].tolist()) - {here}):
            crosses = is_received & (process[senders] == other)
            theirs = np.unique(senders[crosses])
            rows = slice(row_of.max() + 1, row_of.max() + 1 + len(theirs))
            row_of[theirs] = np.r_[rows]
            self._borders.append((other, row_of[np.unique(receivers[crosses])], rows))
        self._board = np.zeros((row_of.max() + 1, PARAMETERS))

        self._groups: list[tuple[slice, Indices, Numbers]] = []
        """Tasks of one degree k, the rows (1 + k, n) of themselves and their neighbours, and Metropolis weights."""
        first_links = np.cumsum(degrees) - degrees
        for degree, start, count in zip(*np.unique(degrees[self.tasks], True, return_counts=True), strict=True):
            members = slice(start, start + count)
            neighbours = senders[first_links[self.tasks[members]] + np.arange(degree)[:, None]]
            weights = 1 / (1 + np.maximum(degree, degrees[neighbours]))
            weights = np.vstack((1 - weights.sum(axis=0), weights))
            self._groups.append((members, row_of[np.vstack((self.tasks[members], neighbours))], weights))

    def play(self) -> None:
        """Play one round."""
        self._board[: len(self.models)] = self.models
        self._board[self.attackers] = -self.models[self.attackers]
        transfers = [self._comm.Irecv(self._board[rows], other) for other, _, rows in self._borders]
        transfers += [self._comm.Isend(self._board[rows], other) for other, rows, _ in self._borders]
        directions = self.losses.compute_gradients(self.models, self._options.batch)
        directions += self.models
        for transfer in transfers:
            transfer.Wait()
        for members, rows, weights in self._groups:
            directions[members] -= self._average(self.models[members], rows, weights)
        directions *= self.losses.step_sizes
        self.models -= directions

    def _average(self, own: Numbers, rows: Indices, weights: Numbers) -> Numbers:
        if self._options.trimmed and len(rows) <= 3:
            return own
        if self._options.drop:  # A task hears itself in place of a lost message.
            rows = np.where(self._rng.random(rows.shape) < self._options.drop, rows[0], rows)
        values = self._board.take(rows, axis=0)
        values[0] = own
        if not self._options.trimmed:
            return np.einsum("kn,knd->nd", weights, values)
        return (values.sum(axis=0) - values[1:].max(axis=0) - values[1:].min(axis=0)) / (len(rows) - 2)


def _play(gossip: Gossip, rounds: int) -> float:
    bytes(2**24)  # Freeing this raises the size from which glibc maps new pages for each intermediate result.
    began = process_time()
    for _ in range(rounds):
        gossip.play()
    return process_time() - began


def main() -> None:
    from mpi4py import MPI

    flags = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    flags.add_argument("links")
    flags.add_argument("--rounds", type=int, default=1000)
    flags.add_argument("--trimmed", action="store_true")
    flags.add_argument("--byzantine", type=float, default=0.0)
    flags.add_argument("--batch", type=int, default=0)
    flags.add_argument("--drop", type=float, default=0.0)
    given = flags.parse_args()
    comm = MPI.COMM_WORLD
    links = np.load(given.links)
    count = links["pairs"].max() + 1
    process = links.get("process", np.arange(count) * comm.size // count)
    options = Options(given.trimmed, given.byzantine, given.batch, given.drop)
    seconds = _play(Gossip(links["pairs"], options, process, comm), given.rounds)
    print(f"process {comm.rank}: {1e3 * seconds / given.rounds:.3f} ms of processor time a round")


if __name__ == "__main__":
    main()
