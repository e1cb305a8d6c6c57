"""Thirty people, six activities: a linear model for each, alone, together or in between."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.api.simulate import simulate
from dmtl.core.types import Mat, Vec
from dmtl.study.published._activities import ACTIVITIES, PEOPLE
from dmtl.study.published._published import Figure, Published, Rows, dataset
from dmtl.tasks.logistic import Logistic
from dmtl.tasks.softmax import Softmax

__all__ = ["STUDY"]

ROUNDS, QUICK_ROUNDS, DUAL_ROUNDS = 1000, 300, 20
BATCH = 20
TEST, HELD_OUT = 0.25, 0.2
"""shares of a person's rows, and of the others"""
METHODS: Mapping[str, tuple[str, Sequence[float], str]] = {
    "FedU": ("laplacian:step_size=0.03,strength", (0.01, 0.03, 0.1), "99.10"),
    "MOCHA": ("mocha:strength", (0.0003, 0.001, 0.003), "98.79"),
    "one model each": ("local:step_size", (0.01, 0.03, 0.1), "98.29"),
    "one model for all": ("diffusion:step_size", (0.03, 0.1, 0.3), "93.79"),
}
"""row -> our method with the setting that is chosen, its candidates, and the published accuracy"""


def _split_people(path: Path, seed: int) -> list[tuple[Rows, Rows]]:
    """Return the training and the test rows of each person, standardised by the training rows of all."""
    with np.load(path) as file:
        x, y, person = file["x"].astype(np.float32), file["y"], file["task"]
    rng = np.random.default_rng([31, seed])
    shuffled = [rng.permutation(np.flatnonzero(person == number)) for number in range(PEOPLE)]
    parts = [np.split(own, [round(TEST * len(own))]) for own in shuffled]
    known = x[np.concatenate([train for _, train in parts])]
    deviation = known.std(axis=0)
    x = (x - known.mean(axis=0)) / np.where(deviation > 0, deviation, 1)
    return [((x[train], y[train]), (x[test], y[test])) for test, train in parts]


def _scores(train: Sequence[Rows], asked: Sequence[Mat], method: str, rounds: int) -> list[Mat]:
    """Return (m, 6) for each person: how much the trained models are for each activity, on the rows ``asked``."""
    if not method.startswith("mocha"):
        task = Softmax(l2=0, batch=BATCH)
        tasks = [task.build(dataset(rows, 6)) for rows in train]
        return _products(asked, tasks, method, rounds)
    # Its local problems are solved on duals, which a loss of several classes does not have: each against the others.
    columns = []
    duals = Logistic(l2=1e-4)
    for activity in range(6):
        problems = [duals.build(dataset((x, y == activity), 2)) for x, y in train]
        columns.append(_products(asked, problems, method, DUAL_ROUNDS))
    return [np.column_stack(person) for person in zip(*columns, strict=True)]


def _products(asked: Sequence[Mat], tasks: Sequence[Any], method: str, rounds: int) -> list[Mat]:
    """Return the products of rows with the parameters of each activity, after a run."""
    models = simulate("complete", tasks, method, rounds=rounds, curves=False).models
    ones = [np.column_stack([x, np.ones(len(x))]) for x in asked]
    return [x @ model.reshape(x.shape[1], -1) for x, model in zip(ones, models, strict=True)]


def _accuracies(train: Sequence[Rows], asked: Sequence[Rows], method: str, rounds: int) -> Vec:
    """Return the accuracy (n,) in percent of each person's model."""
    scores = _scores(train, [x for x, _ in asked], method, rounds)
    return np.array([100 * (each.argmax(axis=1) == y).mean() for each, (_, y) in zip(scores, asked, strict=True)])


def _run(given: Mapping[str, Any], seed: int, quick: bool, path: Path) -> Mapping[str, float]:
    """Return the accuracy over people, with the setting that is best on held-out rows."""
    people, rounds = _split_people(path, seed), QUICK_ROUNDS if quick else ROUNDS
    train, test = ([each[part] for each in people] for part in (0, 1))
    cuts = [round(HELD_OUT * len(y)) for _, y in train]
    held = [(x[:cut], y[:cut]) for (x, y), cut in zip(train, cuts, strict=True)]
    rest = [(x[cut:], y[cut:]) for (x, y), cut in zip(train, cuts, strict=True)]
    method = max(given["candidates"], key=lambda each: _accuracies(rest, held, each, rounds).mean())
    accuracies = _accuracies(train, test, method, rounds)
    return {"mean": float(accuracies.mean()), "lowest": float(accuracies.min())}


STUDY = Published(
    "Thirty people, six activities, linear models",
    "Dinh, Vu, Tran, Dao and Zhang, A new look and convergence rate of federated multi-task learning with Laplacian "
    "regularization, IEEE TNNLS 2022 (table of the authors' program)",
    "test accuracy in %: mean over people, and the lowest",
    [
        Figure(
            "",
            row,
            column,
            published if column == "mean" else "",
            {"candidates": [f"{setting}={value}" for value in values]},
            column,
        )
        for row, (setting, values, published) in METHODS.items()
        for column in ("mean", "lowest")
    ],
    _run,
    18.0,
    lambda figure: True,
    (
        "Without a server: neighbours on a complete graph.",
        "Features are standardised by the training rows of all people.",
        "Each method has three candidates, strengths or step sizes; held-out rows choose one for each seed.",
        "MOCHA solves six problems, each activity against the others: its duals need a loss of two classes.",
    ),
    ACTIVITIES,
)
