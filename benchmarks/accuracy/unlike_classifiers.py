"""What does `laplacian:strength=auto` lose on unlike classifiers, and what does it gain on related ones?

    python benchmarks/accuracy/unlike_classifiers.py [--seeds 21 22 23] [--tables FILE.npz ...]

Eight honest sites have six neighbours each. They share the digits, or the arrays X and y of each further table. In
`permuted`, each site numbers the classes in its own way. A cell is the mean error rate over the seeds.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any

import numpy as np
from sklearn.datasets import load_digits

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table

SITES = 8
TRAINING_ROWS = 30
TEST_ROWS = 150


def write_sites(x: np.ndarray, y: np.ndarray, is_permuted: bool, seed: int, path: Path) -> dict[str, Any]:
    """Write a draw of the sites' rows, and return the settings that read it."""
    rng = np.random.default_rng(seed)
    rows = rng.permutation(len(y))[: SITES * (TRAINING_ROWS + TEST_ROWS)]
    classes, labels = np.unique(y[rows], return_inverse=True)
    site = np.arange(len(rows)) % SITES
    if is_permuted:
        labels = np.array([rng.permutation(len(classes)) for _ in range(SITES)])[site, labels]
    is_test = np.arange(len(rows)) >= SITES * TRAINING_ROWS
    np.savez(path, x=x[rows].reshape(len(rows), -1).astype(float), y=labels, task=site, test=is_test)
    return {"data": str(path)}


def measure_errors(seed: int, **settings: Any) -> np.ndarray:
    """Return the mean error rates of learning alone and of gossip."""
    result = dmtl.simulate(
        "random-regular:d=6", algorithm="laplacian:strength=auto", seed=seed, every=10**6, **settings
    )
    return result.summary()[["alone", "test_error"]].to_numpy().mean(axis=0)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[21, 22, 23])
    flags.add_argument("--tables", type=Path, nargs="+", default=[])
    options = flags.parse_args()
    warnings.simplefilter("ignore")
    sets = {"digits": load_digits(return_X_y=True)}
    sets |= {path.stem: (np.load(path)["X"], np.load(path)["y"]) for path in options.tables}
    rotated = {"data": "digits", "ranks": SITES, "partition": "iid", "shift": "rotation", "test": 0.85}
    errors = {"digits, rotated": [measure_errors(seed, **rotated) for seed in options.seeds]}
    with tempfile.TemporaryDirectory() as folder:
        for name, (x, y) in sets.items():
            for kind in ("permuted", "related"):
                errors[f"{name}, {kind}"] = [
                    measure_errors(seed, **write_sites(x, y, kind == "permuted", seed, Path(folder, "sites.npz")))
                    for seed in options.seeds
                ]
    rows = []
    for name, draws in errors.items():
        alone, gossip = np.transpose(draws)
        rows.append([name, f"{alone.mean():.3f}", f"{gossip.mean():.3f}", f"{(gossip / alone).max():.2f}"])
    print(table(["sites", "alone", "gossip", "ratio in the worst draw"], rows))


if __name__ == "__main__":
    main()
