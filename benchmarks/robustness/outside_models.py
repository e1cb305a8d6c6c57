"""scikit-learn's linear models, fitted to each task alone. They check that dmtl's own baseline is not weak."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from sklearn.base import BaseEstimator, clone
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.linear_model import ARDRegression, BayesianRidge, LogisticRegression, RidgeCV

from dmtl.data import Dataset

REGRESSORS = {
    "scikit-learn/RidgeCV": RidgeCV(alphas=np.logspace(-3, 4, 15)),
    "scikit-learn/BayesianRidge": BayesianRidge(),
    "scikit-learn/ARDRegression": ARDRegression(max_iter=50),
}
CLASSIFIERS = {
    "scikit-learn/LogisticRegression": LogisticRegression(),
    "scikit-learn/LinearDiscriminantAnalysis": LinearDiscriminantAnalysis(solver="lsqr", shrinkage="auto"),
}


def fit_task(estimator: BaseEstimator, data: Dataset) -> np.ndarray:
    """Return the model (features + 1, scores), intercepts last. It never predicts a class that the task lacks."""
    if not data.classes:
        fitted = clone(estimator).fit(data.x, data.y)
        return np.append(fitted.coef_, fitted.intercept_)[:, None]
    seen_classes = np.unique(data.y).astype(int)
    model = np.zeros((data.x.shape[1] + 1, data.classes))
    model[-1] = -np.inf
    model[-1, seen_classes] = 0
    if 1 < len(seen_classes) < len(data.y):
        fitted = clone(estimator).fit(data.x, data.y)
        # Of two classes, only the second has coefficients.
        model[:, seen_classes[-len(fitted.coef_) :]] = np.vstack((fitted.coef_.T, fitted.intercept_))
    return model if data.classes > 2 else np.diff(model)


def fit_each_task(estimator: BaseEstimator, tasks: Sequence[Dataset]) -> np.ndarray:
    return np.array([fit_task(estimator, data) for data in tasks])
