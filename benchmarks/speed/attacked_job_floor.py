"""Attacked gossip on the complete graph in plain numpy and mpi4py: a process of ``attacked_job.py``.

    mpirun -n 6 python benchmarks/speed/attacked_job_floor.py FOLDER HIDDEN ROUNDS

Rank 0 flips the sign of its messages, and all ranks take the trimmed mean. With HIDDEN 0 the model is linear. The loop
checks nothing, scores its model once, and imports nothing of dmtl.
"""

import json
import sys
from itertools import pairwise
from pathlib import Path
from time import process_time

import numpy as np
from mpi4py import MPI

BATCH = 32
STEP_SIZE = 0.1
TEST_SHARE = 0.3
CLASSES = 10


def compute_layers(x: np.ndarray, matrices: list[np.ndarray]) -> list[np.ndarray]:
    """Return the input of each layer, followed by the scores. The last row of a matrix holds its biases."""
    values = [x]
    for matrix in matrices:
        outputs = values[-1] @ matrix[:-1] + matrix[-1]
        values.append(outputs if matrix is matrices[-1] else np.maximum(outputs, 0))
    return values


def take_step(x: np.ndarray, labels: np.ndarray, matrices: list[np.ndarray]) -> None:
    """Move the ``matrices`` against the gradient of the cross-entropy on some rows."""
    *inputs, scores = compute_layers(x, matrices)
    errors = np.exp(scores - scores.max(axis=1, keepdims=True))
    errors /= errors.sum(axis=1, keepdims=True)
    errors[np.arange(len(labels)), labels] -= 1
    errors *= STEP_SIZE / len(labels)
    for depth in reversed(range(len(matrices))):
        layer_errors = errors
        if depth:
            errors = errors @ matrices[depth][:-1].T * (inputs[depth] > 0)
        matrices[depth][:-1] -= inputs[depth].T @ layer_errors
        matrices[depth][-1] -= layer_errors.sum(axis=0)


def main(folder: Path, hidden: int, rounds: int) -> None:
    """Train, and write the test error and the processor seconds without the waits for other ranks."""
    world = MPI.COMM_WORLD
    with np.load(folder / "rows.npz") as table:
        x, labels = (table[name][world.rank :: world.size].copy() for name in ("x", "y"))
    training_rows = round(len(x) * (1 - TEST_SHARE))
    widths = [x.shape[1], hidden, CLASSES] if hidden else [x.shape[1], CLASSES]
    sizes = [(inputs + 1) * outputs for inputs, outputs in pairwise(widths)]
    model = np.zeros(sum(sizes))
    matrices = [part.reshape(-1, width) for part, width in zip(np.split(model, sizes[:-1]), widths[1:], strict=True)]
    rng = np.random.default_rng(0)
    for matrix in matrices if hidden else ():
        matrix[:-1] = rng.normal(0, (2 / len(matrix)) ** 0.5, matrix[:-1].shape)

    neighbours = [rank for rank in range(world.size) if rank != world.rank]
    message = np.zeros_like(model)
    received = np.zeros((len(neighbours), len(model)))
    requests = [world.Send_init(message, rank) for rank in neighbours]
    requests += [world.Recv_init(row, rank) for row, rank in zip(received, neighbours, strict=True)]
    waiting_seconds = 0.0
    for _ in range(rounds):
        batch = rng.choice(training_rows, BATCH, replace=False)
        take_step(x[batch], labels[batch], matrices)
        np.multiply(model, 1 if world.rank else -1, out=message)
        began = process_time()
        MPI.Prequest.Startall(requests)  # This may already copy messages, which dmtl does only while it waits.
        MPI.Request.Waitall(requests)
        waiting_seconds += process_time() - began
        # New arrays of this size would cost page faults, so the sent message serves as work space.
        model += received.sum(axis=0, out=message)
        model -= received.min(axis=0, out=message)
        model -= received.max(axis=0, out=message)
        model /= len(neighbours) - 1
    error = np.mean(compute_layers(x[training_rows:], matrices)[-1].argmax(axis=1) != labels[training_rows:])
    costs = {"job": process_time() - waiting_seconds, "error": float(error)}
    (folder / f"floor-{world.rank}.json").write_text(json.dumps(costs))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
