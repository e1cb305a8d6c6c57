"""Memory and bytes of an exchange in a loop of the user's own, as multiples of the shared tensors.

    python benchmarks/speed/own_loop_memory.py [--numbers 10000000] [--screens average median krum]

Four MPI ranks on a complete graph average ten tensors three times, with each screen. A cell is by how much the peak of
the resident memory of rank 0 has grown. A small model is averaged before, so that code and compilers are loaded.
``local-gossip`` runs on two ranks, and is measured beyond the steps of plain AdamW. The last table has the bytes that a
rank gives MPI for one neighbour, greetings included, where only adapters of rank 8 are trained.
"""

from __future__ import annotations

import ctypes
import gc
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any
from unittest.mock import patch

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import mpi_job, parser, table

SCREENS = ("average", "median", "trimmed-mean", "cs-plus", "krum:f=0", "geometric-median", "nnm:f=1+median")
PRECISIONS = ("float32", "bfloat16")


def resident(kind: str) -> int:
    """Return the present or the largest resident bytes of this process."""
    return 1024 * next(int(line.split()[1]) for line in Path("/proc/self/status").open() if line.startswith(kind))


def reset() -> int:
    """Give freed memory back, forget the peak, and return the resident bytes."""
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5")
    return resident("VmRSS")


def copies(numbers: int, **settings: Any) -> float:
    """Return the growth of the peak over the bytes of the model."""
    import torch

    import dmtl

    torch.manual_seed(0)
    model = torch.nn.ParameterList(torch.randn(numbers // 10) for _ in range(10))
    optimizer = torch.optim.AdamW(model.parameters())
    if "method" in settings:
        for part in model:
            part.grad = torch.randn_like(part)
        optimizer.step()
    with dmtl.join(topology="complete", overwrite=True, out="run", **settings) as peer:
        before = reset()
        if "method" in settings:
            peer.optimizer(optimizer, every=1)
        for _ in range(3):
            for part in model:
                part.data[::7] += 0.01 * peer.rank
            optimizer.step() if "method" in settings else peer.average(model)
    return (resident("VmHWM") - before) / (4 * numbers)


def sent(kind: str) -> float:
    """Return the bytes of an exchange with one neighbour over those of the adapters."""
    import torch

    import dmtl
    from dmtl.runtime.mpi.wire import MpiWire

    frozen = [torch.nn.Linear(384, 384).requires_grad_(False) for _ in range(12)]
    adapters = [torch.nn.Linear(*shape, bias=False) for shape in [(384, 8), (8, 384)] * 12]
    model = torch.nn.ModuleList(frozen + adapters).to(getattr(torch, kind))
    with dmtl.join(topology="complete", overwrite=True, out="run") as peer:
        peer.agree(model)
        with patch.object(MpiWire, "post", autospec=True, side_effect=MpiWire.post) as post:
            peer.average(model)
    messages = [call.args[1:] for call in post.call_args_list]
    return sum(len(targets) * message.nbytes for targets, message in messages) / sum(a.weight.nbytes for a in adapters)


def worker(numbers: int, cases: list[dict[str, str]]) -> None:
    """Measure on one rank; rank 0 prints the figures."""
    from mpi4py import MPI

    for case in cases:
        if "precision" not in case:
            copies(2**19 + 10, **case)
        figure = sent(case["precision"]) if "precision" in case else copies(numbers, **case)
        if not MPI.COMM_WORLD.rank:
            print(json.dumps(figure), flush=True)


def measured(ranks: int, numbers: int, cases: list[dict[str, str]]) -> list[float]:
    """Return the figure of each case on that many ranks."""
    command = mpi_job(
        ranks, sys.executable, [str(Path(__file__).resolve()), "--worker", str(numbers), json.dumps(cases)]
    )
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(command, check=True, timeout=1800, cwd=folder, stdout=subprocess.PIPE, text=True)
    return [json.loads(line) for line in done.stdout.splitlines()]


def main() -> None:
    if "--worker" in sys.argv:
        worker(int(sys.argv[-2]), json.loads(sys.argv[-1]))
        return
    flags = parser(__doc__)
    flags.add_argument("--numbers", type=int, default=10**7)
    flags.add_argument("--screens", nargs="+", default=SCREENS)
    given = flags.parse_args()
    figures = measured(4, given.numbers, [{"screen": screen} for screen in given.screens])
    gossip, *ratios = measured(2, given.numbers, [{"method": "local-gossip"}, *({"precision": p} for p in PRECISIONS)])
    lines = [[f"{screen}, three neighbours", f"{one:.2f}"] for screen, one in zip(given.screens, figures, strict=True)]
    print(table(["", "further copies"], [*lines, ["local-gossip, one neighbour", f"{gossip:.2f}"]]), end="\n\n")
    print(
        table(["adapters", "bytes over their size"], [[p, f"{r:.4f}"] for p, r in zip(PRECISIONS, ratios, strict=True)])
    )


if __name__ == "__main__":
    main()
