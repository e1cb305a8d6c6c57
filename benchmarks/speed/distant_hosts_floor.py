"""One rank of gossip in plain mpi4py, which logs like dmtl, for distant_hosts.py: distant_hosts_floor.py FOLDER."""

import json
import sys
from pathlib import Path
from time import time

import numpy as np


def main(folder: str) -> None:
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    neighbours = [rank for rank in range(world.size) if rank != world.rank]
    models = np.zeros((world.size, 21))
    events = []
    for round in range(61):  # The first exchange opens the connections, and counts as the start.
        requests = [world.Irecv(models[rank], rank) for rank in neighbours]
        MPI.Request.Waitall(requests + [world.Isend(models[world.rank], rank) for rank in neighbours])
        models[world.rank] = models.mean(axis=0)
        events.append({"rank": world.rank, "event": "round", "round": round, "time": time()})
    Path(folder).mkdir(exist_ok=True)
    Path(folder, f"{world.rank}.jsonl").write_text("\n".join(map(json.dumps, events)))


if __name__ == "__main__":
    main(*sys.argv[1:])
