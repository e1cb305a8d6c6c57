"""An average inside a loop of the user's own, beside PyTorch's gloo and beside bare MPI, in turns on the same ranks.

    python benchmarks/speed/own_loop.py [--ranks 4] [--sizes 100000 1000000 10000000]

A ring of ranks averages float32 tensors. ``neighbours`` is gloo's ``batch_isend_irecv`` with the same two neighbours
and weights, ``all_reduce`` its mean over all ranks, ``MPI`` the same exchange by persistent requests of mpi4py with the
same weighted sum, from and into the same tensor. Each cell is the median time of an average on the slowest rank; the
ratios are those of dmtl.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from time import perf_counter

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ROOT, mpi_job, parser, table

REPEATS = 7
"""turns, in each of which every way has its time"""


def rank_of(sizes: list[int]) -> None:
    """Measure on one rank; rank 0 prints the table."""
    import numpy as np
    import torch
    import torch.distributed as dist
    from mpi4py import MPI

    import dmtl

    torch.set_num_threads(1)
    comm = MPI.COMM_WORLD
    os.environ |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "29511"}
    dist.init_process_group("gloo", rank=comm.rank, world_size=comm.size)
    sides = [(comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size]
    rows = []
    for size in sizes:
        tensor, got = torch.ones(size), torch.zeros(2, size)
        third = torch.tensor(1 / 3)
        raw = np.ones((3, size), np.float32)
        weights = np.full(3, 1 / 3, np.float32)
        requests = [comm.Recv_init(raw[1 + at], side, 7) for at, side in enumerate(sides)]
        requests += [comm.Send_init(raw[0], side, 7) for side in sides]

        def neighbours(tensor=tensor, got=got, third=third) -> None:
            work = [dist.P2POp(dist.isend, tensor, side) for side in sides]
            work += [dist.P2POp(dist.irecv, got[at], side) for at, side in enumerate(sides)]
            for request in dist.batch_isend_irecv(work):
                request.wait()
            tensor.add_(got[0]).add_(got[1]).mul_(third)

        def all_reduce(tensor=tensor) -> None:
            dist.all_reduce(tensor)
            tensor.div_(comm.size)

        own = tensor.numpy()

        def bare(requests=requests, raw=raw, weights=weights, own=own) -> None:
            raw[0] = own
            MPI.Prequest.Startall(requests)
            MPI.Request.Waitall(requests)
            np.matmul(weights, raw, out=own)

        with dmtl.join(topology="ring", out=f"runs/own-loop-{size}", overwrite=True) as peer:
            ways = {
                "dmtl": lambda peer=peer, tensor=tensor: peer.average(tensor),
                "neighbours": neighbours,
                "all_reduce": all_reduce,
                "MPI": bare,
            }
            count, times = max(3, 10_000_000 // size), {name: [] for name in ways}
            for _ in range(REPEATS):
                for name, way in ways.items():
                    way()
                    comm.Barrier()
                    start = perf_counter()
                    for _ in range(min(count, 100)):
                        way()
                    times[name].append(comm.allreduce((perf_counter() - start) / min(count, 100), MPI.MAX))
        medians = {name: median(each) for name, each in times.items()}
        cells = [f"{1e3 * medians[name]:.2f} ms" for name in ways]
        rows.append([f"{size:,}", *cells, *(f"{medians[name] / medians['dmtl']:.2f}" for name in list(ways)[1:])])
    if comm.rank == 0:
        names = ("neighbours", "all_reduce", "MPI")
        print(table(["numbers", "dmtl", *names, *(f"{name} / dmtl" for name in names)], rows), flush=True)
        print("\n" + hidden_share(comm, MPI.MAX), flush=True)
    else:
        hidden_share(comm, MPI.MAX)
    dist.destroy_process_group()


def hidden_share(comm, largest) -> str:
    """Return which share of an exchange a training step hides, by ``begin`` and ``finish``; all ranks call it."""
    import torch

    import dmtl

    model = torch.nn.Sequential(
        *(torch.nn.Conv2d(3, 32, 3, padding=1), torch.nn.ReLU(), torch.nn.MaxPool2d(4), torch.nn.Flatten()),
        *(torch.nn.Linear(2048, 480), torch.nn.ReLU(), torch.nn.Linear(480, 10)),
    )
    images = torch.ones(16, 3, 32, 32)

    def train() -> None:
        model.zero_grad()
        model(images).square().mean().backward()

    with dmtl.join(topology="ring", out="runs/own-loop-hidden", overwrite=True) as peer:

        def after() -> None:
            train()
            peer.average(model)

        def beside() -> None:
            peer.begin(model)
            train()
            peer.finish(model)

        ways, times = {"train": train, "after": after, "beside": beside}, {"train": [], "after": [], "beside": []}
        for _ in range(REPEATS):
            for name, way in ways.items():
                way()
                comm.Barrier()
                start = perf_counter()
                for _ in range(30):
                    way()
                times[name].append(comm.allreduce((perf_counter() - start) / 30, largest))
    alone, then, meanwhile = (median(each) for each in times.values())
    size = sum(part.numel() for part in model.parameters())
    cells = [f"{1e3 * each:.1f} ms" for each in (alone, then, meanwhile)]
    hidden = f"{100 * (then - meanwhile) / (then - alone):.0f} %"
    return table([f"CNN, {size:,} parameters", "average after", "beside", "hidden"], [[*cells, hidden]])


def main() -> None:
    if "--worker" in sys.argv:
        rank_of([int(size) for size in sys.argv[sys.argv.index("--worker") + 1 :]])
        return
    flags = parser(__doc__)
    flags.add_argument("--ranks", type=int, default=4)
    flags.add_argument("--sizes", type=int, nargs="+", default=[10**5, 10**6, 10**7])
    given = flags.parse_args()
    command = mpi_job(given.ranks, sys.executable, [__file__, "--worker", *map(str, given.sizes)])
    subprocess.run(command, check=True, timeout=900, cwd=ROOT)


if __name__ == "__main__":
    main()
