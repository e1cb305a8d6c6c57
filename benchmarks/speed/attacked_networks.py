"""Time and memory of attacked runs of neural networks on MNIST, beside a plain loop.

The ranks of a complete graph have uneven shares of the digits, and a fifth of them flips the sign of its models. dmtl
runs in one process with --screen auto and all other defaults, so it also runs the twin, evaluates and writes
files. The plain loop takes the same steps in single precision, averages the models that lie near the others, and scores
each honest model once. The jobs of three rounds show the memory. Each measurement is a fresh process with one thread.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

STEP_SIZE = 0.1


class Job(NamedTuple):
    """The settings in which the runs differ."""

    loss: str
    batch: int
    ranks: int
    rounds: int
    test_set: str


JOBS = {
    "mlp": Job("mlp:hidden=100,", 32, 10, 100, "common"),
    "cnn": Job("cnn:", 64, 8, 100, "common"),
    **{f"mlp-{ranks}": Job("mlp:hidden=100,", 32, ranks, 3, "own") for ranks in (10, 40, 100)},
}
Model = tuple[Any, Callable[..., Any], Callable[..., Any]]
"""The initial parameters, and the functions that compute the scores and the gradient."""


def make_perceptron() -> Model:
    """Return a network 784-100-10 in numpy, whose biases are the last rows of its two matrices."""
    import numpy as np

    def forward(w: Any, x: Any) -> tuple[Any, Any, Any]:
        body = w[:78500].reshape(785, 100)
        head = w[78500:].reshape(101, 10)
        hidden = (x @ body[:-1] + body[-1]).clip(0)
        return hidden @ head[:-1] + head[-1], hidden, head

    def compute_gradient(w: Any, x: Any, y: Any) -> Any:
        scores, hidden, head = forward(w, x)
        powers = np.exp(scores - scores.max(axis=1)[:, None])
        delta = (powers / powers.sum(axis=1)[:, None] - np.eye(10, dtype=np.float32)[y]) / len(y)
        hidden_delta = (hidden > 0) * (delta @ head[:-1].T)
        parts = x.T @ hidden_delta, hidden_delta.sum(axis=0), hidden.T @ delta, delta.sum(axis=0)
        return np.concatenate(parts, axis=None)

    start = np.random.default_rng(0).normal(0, (2 / 784) ** 0.5, 79510).astype(np.float32)
    return start, lambda w, x: forward(w, x)[0], compute_gradient


def make_convolutional_network() -> Model:
    """Return the layers of the loss ``cnn`` in PyTorch, in the memory format that dmtl uses."""
    import torch
    from torch import nn

    torch.manual_seed(0)
    network = nn.Sequential(
        *(nn.Conv2d(1, 8, 5), nn.MaxPool2d(2), nn.ReLU(), nn.Conv2d(8, 16, 5), nn.MaxPool2d(2), nn.ReLU()),
        *(nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10)),
    )
    parameters = list(network.parameters())

    def load_images(w: Any, x: Any) -> Any:
        nn.utils.vector_to_parameters(torch.from_numpy(w), parameters)
        return torch.from_numpy(x).view(-1, 28, 28, 1).permute(0, 3, 1, 2)

    def compute_scores(w: Any, x: Any) -> Any:
        with torch.no_grad():
            return torch.cat([network(chunk) for chunk in load_images(w, x).split(256)]).numpy()

    def compute_gradient(w: Any, x: Any, y: Any) -> Any:
        loss = nn.functional.cross_entropy(network(load_images(w, x)), torch.tensor(y, dtype=torch.long))
        return torch.cat([part.flatten() for part in torch.autograd.grad(loss, parameters)]).numpy()

    return nn.utils.parameters_to_vector(parameters).detach().numpy(), compute_scores, compute_gradient


def run_plain_loop(job: Job, path: Path) -> None:
    """Train without dmtl, and print the mean test error of the honest ranks."""
    import numpy as np

    with np.load(path) as file:
        x, test_x = (
            file[name].reshape(-1, 784) / np.float32(78.6) - np.float32(0.424) for name in ("x_train", "x_test")
        )
        y = file["y_train"]
        test_y = file["y_test"]
    rng = np.random.default_rng(0)
    cumulative_shares = rng.dirichlet(np.full(job.ranks, 0.5), 10).cumsum(axis=1)
    owners = (rng.random(len(y))[:, None] > cumulative_shares[y]).sum(axis=1)
    own_rows = [np.flatnonzero(owners == rank) for rank in range(job.ranks)]
    start, compute_scores, compute_gradient = make_convolutional_network() if job.loss == "cnn:" else make_perceptron()
    models = np.repeat(start[None], job.ranks, axis=0)
    honest_count = job.ranks - round(job.ranks / 5)
    for _ in range(job.rounds):
        for rank, rows in enumerate(own_rows):
            batch = rng.choice(rows, job.batch)
            models[rank] -= STEP_SIZE * compute_gradient(models[rank], x[batch], y[batch])
        models[honest_count:] *= -1
        products = models @ models.T
        squared_distances = np.add.outer(products.diagonal(), products.diagonal()) - 2 * products
        is_near = (squared_distances < 10 * np.median(squared_distances, axis=1)[:, None]).astype(np.float32)
        is_near[honest_count:] = is_near[0]  # The attackers follow the honest ranks.
        models = (is_near / is_near.sum(axis=1)[:, None]) @ models
    tested = slice(None if job.test_set == "common" else len(test_y) // job.ranks)
    errors = [compute_scores(w, test_x[tested]).argmax(axis=1) != test_y[tested] for w in models[:honest_count]]
    print(np.mean(errors))


def measure_process(*arguments: str) -> tuple[float, float, str]:
    """Return the processor seconds, the peak megabytes and the output of a Python process."""
    variables = os.environ | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    with subprocess.Popen([sys.executable, *arguments], env=variables, stdout=subprocess.PIPE, text=True) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"python {' '.join(arguments)} has failed.")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6, output


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, required=True, help="the file mnist.npz of Keras")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--dtype", choices=["float64", "float32"], default="float32")
    parser.add_argument("--plain", choices=JOBS, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.plain:
        run_plain_loop(JOBS[given.plain], given.data)
        return
    print("| network | ranks | rounds | plain loop, s | dmtl, s | plain loop, MB | dmtl, MB | `dmtl check`, MB |")
    print("|---|---|---|---|---|---|---|---|")
    for name in given.jobs:
        job = JOBS[name]
        options = [f"--data={given.data}", f"--loss={job.loss}batch={job.batch}", f"--lr={STEP_SIZE}"]
        options += [f"--ranks={job.ranks}", f"--byzantine={round(job.ranks / 5)}", f"--rounds={job.rounds}"]
        options += [f"--test-set={job.test_set}", f"--dtype={given.dtype}", "--partition=dirichlet:alpha=0.5"]
        options += ["--topology=complete", "--screen=auto"]
        plain_seconds, plain_memory, _ = measure_process(__file__, f"--data={given.data}", f"--plain={name}")
        with tempfile.TemporaryDirectory() as folder:
            seconds, memory, _ = measure_process("-m", "dmtl", "run", *options, "--quiet", f"--out={folder}/run")
        report = json.loads(measure_process("-m", "dmtl", "check", *options, "--json")[2])
        estimate = report["memory per rank (estimate, without Python and its libraries)"]["all_ranks_in_one_process"]
        print(
            f"| {job.loss.partition(':')[0]} | {job.ranks} | {job.rounds} | {plain_seconds:.1f} | {seconds:.1f} | "
            f"{plain_memory:,.0f} | {memory:,.0f} | {estimate / 1e6:,.0f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
