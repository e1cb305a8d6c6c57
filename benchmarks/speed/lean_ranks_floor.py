"""The least that one rank of screened gossip costs in numpy and mpi4py: a process of ``lean_ranks.py``.

It reads its prepared rows and neighbours from FOLDER, takes gradient steps that are pulled towards the trimmed mean of
its neighbours' models, and checks nothing. It imports nothing of dmtl.
"""

import json
import sys
from pathlib import Path
from time import process_time

import numpy as np

ROUNDS = 100
STEP_SIZE = 0.01


def main(folder: Path) -> None:
    """Play the rounds, and write the processor seconds of the job and of its median round."""
    start_seconds = process_time()
    from mpi4py import MPI  # Its start is a wait for the other ranks.

    world = MPI.COMM_WORLD
    with np.load(folder / f"input-{world.rank}.npz") as prepared:
        resumed = process_time()
        features, targets, neighbours = (prepared[name] for name in ("features", "targets", "neighbours"))
    hessian = features.T @ features / len(targets)
    offset = features.T @ targets / len(targets)
    models = np.zeros((1 + len(neighbours), len(offset)))
    own_model = models[0]
    requests = [world.Send_init(own_model, int(rank)) for rank in neighbours]
    requests += [world.Recv_init(row, int(rank)) for row, rank in zip(models[1:], neighbours, strict=True)]
    start_seconds += process_time() - resumed

    round_seconds = []
    for _ in range(ROUNDS):
        began = process_time()
        MPI.Prequest.Startall(requests)
        sent = process_time()
        MPI.Request.Waitall(requests)
        received = process_time()
        centre = np.sort(models, axis=0)[1:-1].mean(axis=0)
        own_model -= STEP_SIZE * (hessian @ own_model - offset + own_model - centre)
        round_seconds.append(sent - began + process_time() - received)
    costs = {"job": start_seconds + sum(round_seconds), "round": sorted(round_seconds)[ROUNDS // 2]}
    (folder / f"floor-{world.rank}.json").write_text(json.dumps(costs))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
