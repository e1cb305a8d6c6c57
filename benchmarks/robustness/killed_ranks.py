"""Eight ranks train a character-level transformer; two of them are killed on the way, and the others go on.

    python benchmarks/robustness/killed_ranks.py [--steps 400] [--out docs/images/killed-ranks.png]

The loop is that of a user: ``dmtl.join`` and ``peer.optimizer`` with AdamW, under mpirun with fault tolerance. Ranks 2
and 5 get ``kill -9`` after 30 and 50 % of the steps. The figure has the test loss of each rank by steps, and that of a
run in which nobody is killed; the script prints the final means of the six survivors in both.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from dmtl.results.files import list_ranks, read_events

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import mpi_job, parser

RANKS, EVERY = 8, 20
KILLED = {2: 0.3, 5: 0.5}
"""rank -> share of the steps after which it is killed"""
METHOD = "local-gossip"


def train(out: str, steps: int, killed: bool) -> None:
    """Train as one rank."""
    import torch

    import dmtl
    from dmtl.study.published._character_model import Transformer
    from dmtl.study.published.transformer import LENGTH, rows

    torch.set_num_threads(1)
    torch.manual_seed(0)  # all ranks start alike
    x = torch.from_numpy(rows())
    test, model = x[-256:], Transformer(LENGTH + 1)
    with dmtl.join(topology="complete", method=METHOD, out=out) as peer:
        optimizer = peer.optimizer(torch.optim.AdamW(model.parameters(), lr=0.003), every=EVERY)
        own, batches = peer.shard(x[:-256]), torch.Generator().manual_seed(peer.rank)
        for step in range(steps):
            if killed and step == round(KILLED.get(peer.rank, 2) * steps):
                os.kill(os.getpid(), signal.SIGKILL)
            optimizer.zero_grad()
            loss = model(own[torch.randint(len(own), (8,), generator=batches)]).mean()
            loss.backward()
            if step % EVERY == EVERY - 1:
                with torch.no_grad():
                    peer.log(loss=float(loss), test_loss=float(model(test).mean()))
            optimizer.step()


def curves(folder: Path) -> dict[int, Any]:
    """Return (m, 2) steps and test losses of each rank."""
    by_rank = {}
    for rank, log in list_ranks(folder).items():
        events = [event for event in read_events(log)[0] if "test_loss" in event]
        by_rank[rank] = np.array([(event["round"] * EVERY, event["test_loss"]) for event in events]).reshape(-1, 2)
    return by_rank


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--steps", type=int, default=400)
    flags.add_argument("--out", type=Path)
    flags.add_argument("--train", nargs=2, help=argparse.SUPPRESS)
    given = flags.parse_args()
    if given.train:
        train(given.train[0], given.steps, given.train[1] == "killed")
        return
    runs = {}
    with TemporaryDirectory() as folder:
        for name in ("undisturbed", "killed"):
            arguments = [__file__, "--steps", str(given.steps), "--train", f"{folder}/{name}", name]
            # mpirun reports the deaths by its exit status.
            command = mpi_job(RANKS, sys.executable, arguments, "--with-ft", "ulfm")
            subprocess.run(command, timeout=3600, capture_output=True, check=name == "undisturbed")
            runs[name] = curves(Path(folder, name))
    survivors = [rank for rank in range(RANKS) if rank not in KILLED]
    for name, every in runs.items():
        print(f"{name}: {np.exp(np.mean([every[rank][-1, 1] for rank in survivors])):.2f} perplexity of the survivors")
    if given.out:
        draw(runs, given.out)


def draw(runs: dict[str, dict[int, Any]], out: Path) -> None:
    """Draw the test losses."""
    import matplotlib.pyplot as plt

    figure, axes = plt.subplots(figsize=(6.5, 3), layout="constrained")
    whole = np.mean(list(runs["undisturbed"].values()), axis=0)
    axes.plot(*whole.T, "--", color="#7f8c8d", label="nobody killed, mean")
    for rank, curve in runs["killed"].items():
        colour = "#c0392b" if rank in KILLED else "#2471a3"
        axes.plot(*curve.T, color=colour, linewidth=1)
        if rank in KILLED:
            axes.plot(*curve[-1], "x", color=colour)
            axes.annotate(f"kill -9 rank {rank}", curve[-1], (4, 6), textcoords="offset points", color=colour)
    axes.plot([], color="#2471a3", label="the six others")
    axes.set(xlabel="steps", ylabel="test loss of a character")
    axes.legend(frameon=False)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(out, dpi=120)


if __name__ == "__main__":
    main()
