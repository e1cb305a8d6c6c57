"""What do sites gain whose features are the embeddings of a pretrained model, with few rows of many columns?

    python benchmarks/accuracy/embeddings.py FOLDER --rows 20 --seeds 1 2 3

Each npz file in FOLDER has the arrays `x` (rows, features) and `y` (classes). If it has an array `task` with at least
eight values, these are the sites. Otherwise its rows are divided at random among fifteen sites. A site has six
neighbours and up to 200 test rows. A run such as `auto/forge` has a Byzantine fifth, and the other sites are always the
ones that are scored. `pooled` is scikit-learn's cross-validated logistic regression on all training rows, and
`scikit-learn` fits each site alone, with the strength that is best on the test rows. The gain lies between the two.
"""

from __future__ import annotations

import sys
import tempfile
import time
import warnings
from pathlib import Path
from typing import Any

import numpy as np
from sklearn.linear_model import LogisticRegression, LogisticRegressionCV

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table

TEST_ROWS = 200
STRENGTHS = np.geomspace(0.1, 1000, 5)
METHODS: dict[str, dict[str, Any]] = {
    "alone": {"algorithm": "local:best=true"},
    "auto": {"algorithm": "auto"},
    "gossip": {"algorithm": "laplacian:strength=auto", "screen": "auto"},
    "empirical-bayes": {"algorithm": "empirical-bayes"},
    "empirical-bayes:directions=0": {"algorithm": "empirical-bayes:directions=0"},
}


def draw_sites(path: Path, training_rows: int, seed: int) -> dict[str, np.ndarray]:
    """Return the arrays x, y, task and test of one draw of the rows."""
    rng = np.random.default_rng(seed)
    arrays = np.load(path)
    y = np.unique(arrays["y"], return_inverse=True)[1]
    names, sites = np.unique(arrays.get("task", []), return_inverse=True)
    if len(names) < 8:
        sites = rng.permutation(len(y)) % 15
    parts = [rng.permutation(np.flatnonzero(sites == site))[: training_rows + TEST_ROWS] for site in np.unique(sites)]
    rows = np.concatenate(parts)
    is_test = np.concatenate([np.arange(len(part)) >= training_rows for part in parts])
    return {"x": arrays["x"][rows].astype(float), "y": y[rows], "task": sites[rows], "test": is_test}


def score_model(model: Any, x: np.ndarray, y: np.ndarray) -> tuple[float, float]:
    """Return the error rate and the log loss of a classifier. A class that it has not seen gets a small probability."""
    probabilities = (model.predict_proba(x) * (model.classes_ == y[:, None])).sum(axis=1)
    return np.mean(model.predict(x) != y), -np.log(np.maximum(probabilities, 1e-4)).mean()


def score_baseline(is_pooled: bool, x: np.ndarray, y: np.ndarray, task: np.ndarray, test: np.ndarray) -> np.ndarray:
    """Return each site's error rate and log loss under scikit-learn's model of all rows, or of its own."""
    x = (x - x[~test].mean(axis=0)) / np.sqrt(x[~test].var(axis=0).sum())
    splits = [((task == site) & ~test, (task == site) & test) for site in np.unique(task)]
    if is_pooled:
        model = LogisticRegressionCV(Cs=STRENGTHS, cv=3, scoring="neg_log_loss").fit(x[~test], y[~test])
        return np.array([score_model(model, x[new], y[new]) for _, new in splits])
    models = [LogisticRegression(C=strength) for strength in STRENGTHS]
    scores = [[score_model(model.fit(x[old], y[old]), x[new], y[new]) for old, new in splits] for model in models]
    return min(np.array(scores), key=lambda site_scores: site_scores[:, 0].mean())


def measure_run(sites: dict[str, np.ndarray], run: str, seed: int) -> tuple[float, float, float]:
    """Return the mean error rate and the worst log loss of the scored sites, and the processor seconds."""
    site_count = sites["task"].max() + 1
    attackers = sorted(np.random.default_rng(seed).permutation(site_count)[: site_count // 5].tolist())
    method, _, attack = run.partition("/")
    start = time.process_time()
    if method not in METHODS:
        scores = score_baseline(method == "pooled", **sites)
    else:
        settings = METHODS[method] | ({"byzantine": attackers, "attack": attack} if attack else {})
        settings["truthful_scales"] = False
        with tempfile.TemporaryDirectory() as folder:
            np.savez(f"{folder}/rows.npz", **sites)
            settings |= {"data": f"{folder}/rows.npz", "every": 10**6, "twin": False, "baseline": False}
            result = dmtl.simulate("random-regular:d=6", seed=seed, **settings)
        scores = result.summary()[["test_error", "log_loss"]].to_numpy()
    errors, losses = np.delete(scores, attackers, axis=0).T
    return errors.mean(), losses.max(), time.process_time() - start


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("folder", type=Path, metavar="FOLDER")
    flags.add_argument("--rows", type=int, default=20, help="the training rows of a site")
    flags.add_argument("--runs", nargs="+", default=["auto", "auto/forge", "gossip"], help=f"of {', '.join(METHODS)}")
    flags.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    options = flags.parse_args()
    paths = [path for path in sorted(options.folder.glob("*.npz")) if {"x", "y"} <= set(np.load(path))]
    if not paths:
        flags.error(f"{options.folder} has no npz file with the arrays x and y.")
    if unknown_runs := [run for run in options.runs if run.partition("/")[0] not in METHODS]:
        flags.error(f"--runs has {unknown_runs[0]!r}. Give one of {', '.join(METHODS)}, perhaps followed by /ATTACK.")
    warnings.simplefilter("ignore")
    rows = []
    for path in paths:
        draws = {seed: draw_sites(path, options.rows, seed) for seed in options.seeds}
        results = {
            run: np.array([measure_run(sites, run, seed) for seed, sites in draws.items()]).T
            for run in ("scikit-learn", "pooled", "alone", *options.runs)
        }
        local_errors = results["scikit-learn"][0]
        pooled_gains = local_errors - results["pooled"][0]
        for run, (errors, losses, seconds) in results.items():
            gains = local_errors - errors
            shares = f"{gains.sum() / pooled_gains.sum():.0%}", f"{min(gains / pooled_gains):.0%}"
            rows.append(
                [path.stem, run, f"{errors.mean():.3f}", *shares, f"{losses.max():.2f}", f"{seconds.mean():.0f}"]
            )
    print(table(["file", "run", "error rate", "gain kept", "worst draw", "worst log loss", "processor seconds"], rows))


if __name__ == "__main__":
    main()
