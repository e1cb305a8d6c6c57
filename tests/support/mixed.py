"""Drawn tasks of a mixed model, and runs of 'mixed-model' on them."""

from __future__ import annotations

import warnings
from dataclasses import dataclass

import numpy as np

import dmtl
from dmtl.attacks.common.wrapping import Wrapping
from dmtl.data import Dataset
from dmtl.settings.specs import make_from_spec

LOSSES = {"least-squares": 0, "logistic": 2, "softmax": 3, "poisson": 0}


@dataclass(frozen=True, slots=True)
class Tampering(Wrapping):
    """An attacker that seals its true record, and lets the inner attack alter all that it sends or relays."""

    inner: dmtl.Attack

    _falsifies_first_model = False

    def __call__(self, outbox, inbox, memory, task, view):
        return self.inner(outbox, inbox, memory, task, view)


def draw_rows(count=12, rows=20, features=4, spread=0.3, loss="least-squares", seed=0):
    """Return data sets whose slopes are common ones plus ``spread`` times a normal vector; the noise is 1."""
    rng = np.random.default_rng(seed)
    scores = 3 if loss == "softmax" else 1
    common = rng.normal(size=(features, scores)) * (0.3 if loss == "poisson" else 1.0)
    datasets = []
    for _ in range(count):
        x = rng.normal(size=(rows + 200, features))
        z = x @ (common + spread * rng.normal(size=common.shape)) + 0.5 * rng.normal(size=scores)
        y = {
            "least-squares": z[:, 0] + rng.normal(size=len(z)),
            "logistic": z[:, 0] + rng.logistic(size=len(z)) > 0,
            "softmax": (z + rng.gumbel(size=z.shape)).argmax(axis=1),
            "poisson": rng.poisson(np.exp(np.minimum(z[:, 0], 5))),
        }[loss].astype(float)
        datasets.append(Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], LOSSES[loss]))
    return datasets


def build(datasets, loss="least-squares"):
    return [make_from_spec("task", {"name": loss, "l2": "auto"}).build(data) for data in datasets]


def run(tasks, graph="ring", method="mixed-model", **settings):
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "the attack has no way to act")  # Tests of the seals use such attacks.
        return dmtl.simulate(graph, tasks, method, curves=False, **settings)


def inference_of(result, rank=0):
    return result.states[rank].model.inference


def measure_error(tasks, models, ranks=None):
    """Return the mean squared error or the mean loss on the test rows."""
    metrics = [tasks[rank].evaluate(models[rank]) for rank in ranks or range(len(tasks))]
    return float(np.mean([one["test_loss"] if "test_loss" in one else one["test_rmse"] ** 2 for one in metrics]))


def measure_error_alone(tasks, ranks=None):
    return measure_error(tasks, [task.alone()[0] for task in tasks], ranks)
