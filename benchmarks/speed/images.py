"""A run of the loss ``cnn`` on MNIST against a plain PyTorch loop that trains the same networks on the same graph.

Each is a fresh process, so its processor time includes imports and reading. Both start from the same kind of network,
take the same number of SGD steps, average over a ring, and end by scoring every model on its test images.
"""

from __future__ import annotations

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BATCH = 64
STEP_SIZE = 0.1


def run_plain_loop(given: argparse.Namespace) -> dict[str, float]:
    """Train with nothing but PyTorch and NumPy, in the memory format that dmtl uses."""
    import numpy as np
    import torch
    from torch import nn

    torch.set_num_threads(1)

    def read(part: str) -> tuple[torch.Tensor, torch.Tensor]:
        pixels = np.fromfile(given.data / "raw" / f"{part}-images-idx3-ubyte", np.uint8, offset=16)
        labels = np.fromfile(given.data / "raw" / f"{part}-labels-idx1-ubyte", np.uint8, offset=8)
        images = torch.from_numpy(pixels).view(-1, 28, 28, 1).float().div_(255).sub_(0.1307).div_(0.3081)
        return images, torch.from_numpy(labels).long()

    def make_network() -> nn.Module:
        torch.manual_seed(0)
        return nn.Sequential(
            *(nn.Conv2d(1, 8, 5), nn.MaxPool2d(2), nn.ReLU(), nn.Conv2d(8, 16, 5), nn.MaxPool2d(2), nn.ReLU()),
            *(nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10)),
        )

    x, y = read("train")
    test_x, test_y = read("t10k")
    networks = [make_network() for _ in range(given.ranks)]
    shares = torch.randperm(len(y)).chunk(given.ranks)
    for _ in range(given.rounds):
        for network, share in zip(networks, shares, strict=True):
            rows = share[torch.randint(len(share), (BATCH,))]
            network.zero_grad()
            nn.functional.cross_entropy(network(x[rows].permute(0, 3, 1, 2)), y[rows]).backward()
        with torch.no_grad():
            for copies in zip(*(network.parameters() for network in networks), strict=True):
                adapted = torch.stack([copy - STEP_SIZE * copy.grad for copy in copies])
                for copy, mean in zip(copies, (adapted + adapted.roll(1, 0) + adapted.roll(-1, 0)) / 3, strict=True):
                    copy.copy_(mean)
    every = torch.arange(len(test_y))
    tested = [every] * given.ranks if given.test_set == "common" else every.chunk(given.ranks)
    errors = []
    with torch.no_grad():
        for network, rows in zip(networks, tested, strict=True):
            scores = torch.cat([network(test_x[part].permute(0, 3, 1, 2)) for part in rows.split(256)])
            errors.append(float((scores.argmax(1) != test_y[rows]).float().mean()))
    return {"error": float(np.mean(errors))}


def run_dmtl(given: argparse.Namespace) -> dict[str, float]:
    """Run the command line, and add up the processor time of its evaluations."""
    from dmtl.__main__ import main
    from dmtl.runtime.runner import Runner

    seconds = []
    errors = []
    evaluate = Runner._evaluate

    def timed(runner: Runner, states: list, is_last: bool = False) -> None:
        began = time.process_time()
        evaluate(runner, states, is_last)
        seconds.append(time.process_time() - began)

    Runner._evaluate = timed
    with tempfile.TemporaryDirectory() as folder:
        sys.argv = ["dmtl", "run", "--loss=cnn", "--no-twin", "--no-baseline", "--quiet", f"--out={folder}/run"]
        sys.argv += ["--algorithm=diffusion", "--topology=ring"]
        sys.argv += [f"--{key.replace('_', '-')}={vars(given)[key]}" for key in ("data", "ranks", "rounds", "test_set")]
        try:
            main()
        except SystemExit as ending:
            if ending.code:
                raise
        from dmtl.results.scores.reader import read_run

        errors = [rank.get_last("test_error") for rank in read_run(Path(folder, "run")).honest]
    return {"error": sum(errors) / len(errors), "evaluating": sum(seconds), "evaluations": len(seconds)}


def measure(job: str, test_set: str) -> tuple[float, dict[str, float]]:
    """Return the processor time of a fresh process, and what it has printed."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    command = [sys.executable, *sys.argv, "--job", job, "--test-set", test_set]
    printed = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before, json.loads(printed)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, required=True, help="torchvision's folder MNIST")
    parser.add_argument("--ranks", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--test-set", choices=["own", "common"], help="default: both")
    parser.add_argument("--job", choices=["plain", "dmtl"], help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.job:
        print(json.dumps((run_dmtl if given.job == "dmtl" else run_plain_loop)(given)))
        return
    print("| test set | plain loop, s | dmtl, s | ratio | evaluations | their share | error, plain | error, dmtl |")
    print("|---|---|---|---|---|---|---|---|")
    for test_set in [given.test_set] if given.test_set else ["own", "common"]:
        plain_seconds, plain = measure("plain", test_set)
        seconds, ours = measure("dmtl", test_set)
        print(
            f"| {test_set} | {plain_seconds:.1f} | {seconds:.1f} | {seconds / plain_seconds:.2f} | "
            f"{ours['evaluations']} | {ours['evaluating'] / seconds:.0%} | {plain['error']:.3f} | {ours['error']:.3f} |"
        )


if __name__ == "__main__":
    main()
