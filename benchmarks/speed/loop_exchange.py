"""Memory and time of peer.average under screen="auto", for a large PyTorch model with three neighbours.

    python benchmarks/speed/loop_exchange.py [--parameters 16000000] [--dtypes float32 bfloat16]

Memory is the growth of a rank's resident memory in the first three exchanges, at its peak and in copies of the model.
Measuring it needs Linux. Bare mpi4py keeps a flat float32 model in its send buffer, and averages it without any check,
with one product and one copy. Both run in turns in the same four processes, whose processor times are added up.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import median
from time import process_time
from typing import Any

import numpy as np

import dmtl

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

RANKS = 4
LAYERS = 16


def make_bare_exchange(comm: Any, length: int) -> Callable[[], None]:
    """Return a function that averages a vector with those of all other ranks."""
    from mpi4py import MPI

    rows = np.ones((RANKS, length), np.float32)
    average = np.empty(length, np.float32)
    weights = np.full(RANKS, 1 / RANKS, np.float32)
    neighbours = [rank for rank in range(RANKS) if rank != comm.rank]

    def exchange() -> None:
        requests = [comm.Irecv(row, rank) for row, rank in zip(rows[1:], neighbours, strict=True)]
        MPI.Request.Waitall(requests + [comm.Isend(rows[0], rank) for rank in neighbours])
        rows[0] = np.dot(weights, rows, average)

    return exchange


def read_peak_bytes() -> int:
    """Return the largest resident memory of this process. Buffers that are never touched do not count."""
    return 1024 * int(Path("/proc/self/status").read_text("utf-8").partition("VmHWM:")[2].split()[0])


def measure_dtype(comm: Any, peer: Any, dtype: str, options: argparse.Namespace) -> dict[str, Any]:
    """Return the copies of the model and the processor seconds of each turn. All ranks call this."""
    import torch

    torch.manual_seed(0)
    model = torch.nn.ParameterList(torch.randn(options.parameters).to(getattr(torch, dtype)).chunk(LAYERS))
    torch.manual_seed(1 + comm.rank)
    step = 0.05 * torch.randn_like(model[0])

    def measure_seconds(exchange: Callable[[], object]) -> float:
        for layer in model:
            layer.data += step
        comm.Barrier()
        start = process_time()
        exchange()
        return comm.allreduce(process_time() - start) / RANKS

    Path("/proc/self/clear_refs").write_text("5")  # This lowers the peak to the present size.
    earlier_bytes = read_peak_bytes()
    for _ in range(3):
        measure_seconds(lambda: peer.average(model))
    copies = max(comm.allgather(read_peak_bytes() - earlier_bytes)) / sum(layer.nbytes for layer in model)
    exchange_bare = make_bare_exchange(comm, options.parameters)
    exchange_bare()
    seconds = harness.alternated(
        options.repeats, lambda: measure_seconds(exchange_bare), lambda: measure_seconds(lambda: peer.average(model))
    )
    return {"dtype": dtype, "copies": copies, "seconds": seconds}


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--parameters", type=int, default=16_000_000)
    parser.add_argument("--dtypes", nargs="+", default=["float32", "bfloat16"])
    parser.add_argument("--repeats", type=int, default=7)
    parser.add_argument("--out", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.out:
        from mpi4py import MPI

        comm = MPI.COMM_WORLD.Dup()
        with dmtl.join(topology="complete", screen="auto", out=options.out) as peer:
            peer.average(np.zeros(2))  # This connects the ranks and loads the modules.
            for dtype in options.dtypes:
                harness.line(comm, measure_dtype(comm, peer, dtype, options))
        return
    results = []
    for dtype in options.dtypes:  # In one job, the second model would reuse the buffers of the first.
        with tempfile.TemporaryDirectory() as folder:
            arguments = [__file__, *sys.argv[1:], f"--dtypes={dtype}", f"--out={folder}/run"]
            results += harness.job(RANKS, sys.executable, arguments, timeout=600)
    rows = [
        [
            result["dtype"],
            f"{result['copies']:.1f}",
            *(f"{1000 * median(column):.0f}" for column in zip(*result["seconds"], strict=True)),
            harness.spread([screened / bare for bare, screened in result["seconds"]]),
        ]
        for result in results
    ]
    print(harness.table(["model", "further copies", "mpi4py, ms", "dmtl, ms", "ratio (range)"], rows))


if __name__ == "__main__":
    main()
