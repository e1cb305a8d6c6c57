"""What does `auto` gain where classes are nearly separable, on sensors that differ and on tasks that are equal?

    python benchmarks/accuracy/separable_classes.py wisdm digits --attacks none forge

The set `har` needs --har FILE, an npz file with the arrays X, y and task of the six activities of UCI HAR. Each seed
draws 60 of its features. `digits` has five classes and 24 pixels, split at random. In `near-digits` each task also
scales its pixels by about a tenth. `mixed-wisdm` splits the rows of all people at random.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
from sklearn.datasets import load_digits

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table

TASKS = {"wisdm": 36, "mixed-wisdm": 15, "har": 15, "digits": 10, "near-digits": 10}


def draw_data(name: str, seed: int, path: Path, har: Path | None) -> dict[str, Any]:
    """Return the settings of a draw, whose rows are written to ``path`` unless dmtl knows the set."""
    rng = np.random.default_rng(seed)
    if name == "wisdm":
        return {"data": name, "test": 0.8}
    if name == "mixed-wisdm":
        return {"data": "wisdm", "partition": "iid", "ranks": TASKS[name], "test": 0.9}
    if name == "har" and har:
        arrays = np.load(har)
        is_kept = np.isin(arrays["task"], rng.permutation(np.unique(arrays["task"]))[: TASKS[name]])
        x = arrays["X"][is_kept].astype(float)
        columns = rng.permutation(np.flatnonzero(np.isfinite(x).all(axis=0)))[:60]
        np.savez(path, X=x[:, columns], y=arrays["y"][is_kept], task=arrays["task"][is_kept])
        return {"data": str(path), "test": 0.8}
    x, y = load_digits(return_X_y=True)
    is_kept = np.isin(y, rng.permutation(10)[:5])
    x = x[is_kept][:, rng.permutation(np.flatnonzero(x.std(axis=0) > 2))[:24]]
    task = rng.permutation(len(x)) % TASKS[name]
    if name == "near-digits":
        x *= rng.lognormal(sigma=0.1, size=(TASKS[name], x.shape[1]))[task]
    np.savez(path, X=x, y=np.unique(y[is_kept], return_inverse=True)[1], task=task)
    return {"data": str(path), "test": 0.7}


def measure_errors(name: str, seed: int, method: str, attack: str, har: Path | None) -> np.ndarray:
    """Return the mean error rate and log loss of the tasks that are honest under attack."""
    attackers = sorted(np.random.default_rng(seed).permutation(TASKS[name])[: TASKS[name] // 5].tolist())
    with tempfile.TemporaryDirectory() as folder:
        settings = draw_data(name, seed, Path(folder, "rows.npz"), har)
        if attack != "none":
            settings |= {"byzantine": attackers, "attack": attack, "truthful_scales": False}
        result = dmtl.simulate(
            "random-regular:d=6", algorithm=method, seed=seed, every=10**6, twin=False, baseline=False, **settings
        )
    return np.delete(result.summary()[["test_error", "log_loss"]].to_numpy(), attackers, axis=0).mean(axis=0)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("sets", nargs="+", choices=TASKS)
    flags.add_argument("--attacks", nargs="+", default=["none"])
    flags.add_argument("--seeds", type=int, nargs="+", default=range(901, 906))
    flags.add_argument("--har", type=Path)
    options = flags.parse_args()
    if "har" in options.sets and not options.har:
        flags.error("the set 'har' needs --har FILE.")
    warnings.simplefilter("ignore")
    runs = [("local:best=true", "none"), *product(["auto"], options.attacks)]
    rows = []
    for name, run in product(options.sets, runs):
        errors = np.mean([measure_errors(name, seed, *run, options.har) for seed in options.seeds], axis=0)
        rows.append([name, *run, *(f"{error:.4f}" for error in errors)])
    print(table(["set", "method", "attack", "error rate", "log loss"], rows))


if __name__ == "__main__":
    main()
