"""Ordinary experiments, whose mean test errors are stored in tests/accuracy.json.

``python -m tests.support.accuracy [WORD...]`` rewrites the rows whose names contain all the words.
"""

import json
import sys
import warnings
from functools import partial
from itertools import product
from pathlib import Path

import networkx as nx
import numpy as np
from sklearn.datasets import load_digits

import dmtl
from tests.support import honest_loops
from tests.support.clustered import CLUSTERED_JOBS

TABLE = Path(__file__).parents[1] / "accuracy.json"
SEEDS = (11, 12, 13)
GRAPH = "random-regular:d=6"
SITES = 12
FEATURES = 30
ATTACKERS = [4, 9]
NOISE = "gaussian:sigma=100"
SHAPES = ("equal-sites", "two-large-sites", "log-normal-sizes", "unequal-noise", "two-groups")
METHODS = {
    "auto": {"algorithm": "auto"},
    "empirical-bayes": {"algorithm": "empirical-bayes"},
    "gossip": {"algorithm": "laplacian:strength=auto", "screen": "auto"},
}
NEURAL_METHODS = {
    "auto": {"algorithm": "auto", "rounds": 30},
    "diffusion": {"algorithm": "diffusion:step_size=0.3", "screen": "auto", "rounds": 100},
}
SCHOOLS = {"data": "exam", "tasks": f"0-{SITES - 1}", "test": 0.8}
DIGITS = {"data": "digits", "ranks": SITES, "partition": "dirichlet:alpha=0.5", "test": 0.7, "loss": "mlp:hidden=16"}


def draw_sites(shape, target, seed):
    """Return the training and test rows of sites with similar linear models."""
    rng = np.random.default_rng(seed)
    sizes = {
        "two-large-sites": [800] * 2 + [20] * (SITES - 2),
        "log-normal-sizes": 10 + rng.lognormal(3.0, 1.2, SITES).astype(int),
    }.get(shape, [30] * SITES)
    noises = np.geomspace(0.3, 3, SITES) if shape == "unequal-noise" else np.ones(SITES)
    centres = 0.5 * rng.normal(size=(2 if shape == "two-groups" else 1, FEATURES))
    sites = []
    for site, (size, noise) in enumerate(zip(sizes, noises, strict=True)):
        x = rng.normal(size=(size + 400, FEATURES))
        y = x @ (centres[site % len(centres)] + 0.05 * rng.normal(size=FEATURES)) + noise * rng.normal(size=len(x))
        y = (y > 0).astype(int) if target == "classes" else y
        sites.append((x[:size], y[:size], x[size:], y[size:]))
    return sites


def measure_job(seed, **job):
    """Return the honest ranks' mean error rate or RMSE."""
    attackers = ATTACKERS if "attack" in job else []
    if "data" in job:
        job |= {"twin": False, "baseline": False}
    result = dmtl.simulate(GRAPH, byzantine=attackers or None, seed=seed, every=10**6, **job)
    summary = result.summary()
    return np.delete(summary["test_error" if "test_error" in summary else "test_rmse"], attackers).mean()


def measure_sites(shape, target, seed, **job):
    return measure_job(seed, tasks=draw_sites(shape, target, seed), **job)


def measure_stream(false_rows, seed):
    """Return the RMSE of a sensor with a drifting model, long after it has reported -9999 in some rows."""
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(1200, 5))
    slopes = rng.normal(size=5) + 0.05 * rng.normal(size=x.shape).cumsum(axis=0)
    y = 15 + (x * slopes).sum(axis=1) + 0.3 * rng.normal(size=len(x))
    reported = y.copy()
    reported[150 : 150 + false_rows] = -9999
    predictions = []
    with dmtl.join() as peer:
        learner = peer.learner(features=5)
        for row, target in zip(x, reported, strict=True):
            predictions.append(learner.predict([row])[0])
            learner.partial_fit([row], [target])
    return np.sqrt(np.square(predictions - y)[700:].mean())


def measure_linked_streams(seed):
    """Return the RMSE of sensors with one model and few rows, beside a sensor that sends noise."""
    slopes = np.random.default_rng(seed).normal(size=20)

    def learn():
        with dmtl.join() as peer:
            rng = np.random.default_rng([seed, peer.rank])
            learner = peer.learner(features=20)
            for row in rng.normal(size=(30, 20)):
                learner.partial_fit([row], [row @ slopes + 2 * rng.normal()])
        x = rng.normal(size=(200, 20))
        return np.sqrt(np.square(learner.predict(x) - x @ slopes).mean() + 4)

    return np.mean(dmtl.spawn(learn, ranks=6, topology="complete", byzantine=[5], attack=NOISE, seed=seed)[:5])


def measure_weak_rows(seed):
    """Return the RMSE under a steady pull along features that hardly vary, which only the limit on work stops."""
    rng = np.random.default_rng(seed)
    sites = []
    for x in rng.normal(size=(SITES, 210, 12)) * np.geomspace(1, 0.1, 12):
        y = x[:, :4].sum(axis=1)
        sites.append((x[:10], y[:10] + rng.normal(size=10), x[10:], y[10:]))
    return measure_job(seed, tasks=sites, algorithm="empirical-bayes", attack="forge:aim=pull")


def measure_outnumbered_rank(seed):
    """Return the error rate of a rank with four Byzantine neighbours and two honest ones."""
    job = DIGITS | NEURAL_METHODS["diffusion"] | {"partition": "iid", "rounds": 50, "twin": False, "baseline": False}
    graph = nx.circulant_graph(SITES, [1, 2, 3])
    result = dmtl.simulate(graph, byzantine=[2, 3, 9, 10], attack="sign-flip", seed=seed, every=10**6, **job)
    return result.summary().test_error.iloc[0]


def measure_neural_clusters(seed):
    """Return the error rate of neural networks in two clusters that name the digits differently."""
    x, y = load_digits(return_X_y=True)
    order = np.random.default_rng(seed).permutation(len(y))
    sites = []
    for site in range(SITES):
        rows, test_rows = order[30 * site :][:30], order[-400:]
        sites.append((x[rows] / 16, (y[rows] + site % 2) % 10, x[test_rows] / 16, (y[test_rows] + site % 2) % 10))
    return measure_job(seed, tasks=sites, loss="mlp:hidden=16", **NEURAL_METHODS["auto"])


def list_experiments():
    """Yield the name of each row, and the function of a seed that gives its error."""
    for name, method in METHODS.items():
        for shape, target in product(SHAPES, ("numbers", "classes")):
            yield f"{name} {target} {shape}", partial(measure_sites, shape, target, **method)
        yield f"{name} schools", partial(measure_job, **SCHOOLS, **method)
        yield f"{name} under-forge", partial(measure_sites, "equal-sites", "numbers", attack="forge:aim=pull", **method)
    yield from ((name, partial(measure_job, **job)) for name, job in CLUSTERED_JOBS.items())
    for name, method in NEURAL_METHODS.items():
        yield f"{name} neural honest", partial(measure_job, **DIGITS, **method)
        yield f"{name} neural under-sign-flip", partial(measure_job, attack="sign-flip", **DIGITS, **method)
    yield "auto neural two-clusters", measure_neural_clusters
    yield "auto under-noise", partial(measure_sites, "equal-sites", "numbers", attack=NOISE, algorithm="auto")
    yield "empirical-bayes weak-rows", measure_weak_rows
    mini_batches = DIGITS | NEURAL_METHODS["diffusion"] | {"loss": "mlp:hidden=16,batch=8", "test_set": "common"}
    yield "diffusion neural under-rewind", partial(measure_job, attack="rewind", **mini_batches)
    yield "diffusion neural outnumbered-rank", measure_outnumbered_rank
    for name, measure_loop in honest_loops.LOOPS.items():
        yield f"loop {name} worst-rank", measure_loop
    yield "stream neighbours", measure_linked_streams
    yield "stream true-targets", partial(measure_stream, 0)
    yield "stream false-targets", partial(measure_stream, 24)


EXPERIMENTS = dict(list_experiments())


def measure_error(name):
    with warnings.catch_warnings(action="ignore"):  # Some attacks are beyond the guarantee.
        return float(np.mean([EXPERIMENTS[name](seed) for seed in SEEDS]))


def read_errors():
    return json.loads(TABLE.read_text("utf-8"))


def rewrite_errors(words):
    errors = {name: error for name, error in read_errors().items() if name in EXPERIMENTS}
    for name in EXPERIMENTS:
        if all(word in name for word in words):
            error = round(measure_error(name), 4)
            print(f"{name}: {errors.get(name)} -> {error}", flush=True)
            errors[name] = error
    TABLE.write_text(json.dumps(errors, indent=1, sort_keys=True) + "\n", "utf-8")


if __name__ == "__main__":
    rewrite_errors(sys.argv[1:])
