"""Read a table, and fit each site's classifier by Newton's method in numpy: a process of ``large_classes.py``."""

import sys

import numpy as np
from pyarrow.parquet import read_table

MIN_DECREASE = 1e-6


def fit_by_newton(x: np.ndarray, labels: np.ndarray) -> np.ndarray:
    """Return the model with a unit ridge. The one-hot ``labels`` omit the first class, whose score is zero."""
    classes = range(labels.shape[1])
    model = np.zeros((len(classes), x.shape[1]))
    while True:
        odds = np.exp(model @ x.T)
        shares = odds / (1 + odds.sum(axis=0))
        gradient = ((shares - labels.T) @ x + model).ravel()
        hessian = np.block([[(x.T * (shares[i] * ((i == j) - shares[j]))) @ x for j in classes] for i in classes])
        step = np.linalg.solve(hessian + np.eye(model.size), gradient)
        model -= step.reshape(model.shape)
        if not gradient @ step > MIN_DECREASE:
            return model


def main(path: str) -> None:
    *features, y, sites = (column.to_numpy() for column in read_table(path).columns)
    for site in np.unique(sites):
        rows = np.flatnonzero(sites == site)
        x = np.column_stack([*(column[rows] for column in features), np.ones(len(rows))])
        fit_by_newton(x, y[rows, None] == np.arange(1, y.max() + 1))


if __name__ == "__main__":
    main(sys.argv[1])
