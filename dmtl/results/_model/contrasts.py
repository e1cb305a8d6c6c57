"""From the standardised parameters of a linear model to effects in the user's names and units.

A model has an indicator for every level of a categorical column, and a softmax model a score for every class, so only
differences between them are determined. Effects are therefore linear combinations of parameters: categories against
their first level, classes against the first class.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed.coding import Coding
from dmtl.core.arrays import Mat, Vec
from dmtl.experiment._stored_inference import describe_coding
from dmtl.experiment.saved_models import Facts, Model

__all__ = [
    "INTERCEPT",
    "Contrasts",
    "centre_contrasts",
    "columns_of_features",
    "compute_effects",
    "effect_contrasts",
    "layout",
    "name_columns",
    "variances",
]

INTERCEPT = "intercept"


class Contrasts(NamedTuple):
    """Quantities ``matrix @ parameters + offsets``."""

    names: tuple[str, ...]
    matrix: Mat
    """(k, d)"""
    offsets: Vec
    """(k,)"""


def layout(model: Model) -> tuple[bool, int]:
    """Return whether a linear model has intercepts, and its number of scores."""
    facts = model.facts
    return bool(facts.task.get("bias", True)), facts.classes if facts.task.get("name") == "softmax" else 1


def columns_of_features(facts: Facts) -> dict[str, list[int]]:
    """Return the features of each column of the user's table: one, or one for each level.

    The features of a formula are coded already, so each stands for itself.
    """
    if not (facts.schema and facts.schema.columns) or facts.schema.formula:
        return {name: [feature] for feature, name in enumerate(name_columns(facts))}
    return {name: [*features] for name, features in facts.schema.locate_terms().items()}


def effect_contrasts(model: Model) -> Contrasts:
    """Return the intercept, at zero and at the first levels, and the effect of each column and further level."""
    coding = describe_coding(model.facts.schema, model.mean, model.deviation)
    return _by_class(model, _name_effects(model.facts, coding), coding.list_effects(layout(model)[0]))


def compute_effects(model: Model) -> tuple[tuple[str, ...], Vec]:
    """Return the names and the values of these effects, without a matrix of all pairs of features."""
    facts = model.facts
    coding = describe_coding(facts.schema, model.mean, model.deviation)
    weights = (model.shares @ model.models).reshape(-1, layout(model)[1])
    slopes = weights[: facts.columns] / model.deviation[:, None]
    first_levels = [levels[0] for levels in coding.levels]
    intercepts = weights[facts.columns :].sum(axis=0) + slopes[first_levels].sum(axis=0) - model.mean @ slopes
    for first, *others in coding.levels:
        slopes[others] -= slopes[first]
    by_score = np.vstack((intercepts, np.delete(slopes, first_levels, axis=0)))
    names = _name_effects(facts, coding)
    if weights.shape[1] > 1:
        return _name_by_class(model, names), (by_score[:, 1:] - by_score[:, :1]).T.ravel()
    return names, facts.unit * by_score[:, 0] + facts.level * (np.arange(len(names)) == 0)


def _name_effects(facts: Facts, coding: Coding) -> tuple[str, ...]:
    first_levels = {levels[0] for levels in coding.levels}
    names = [name for feature, name in enumerate(name_columns(facts)) if feature not in first_levels]
    intercept = f"({INTERCEPT})" if INTERCEPT in names else INTERCEPT
    return (intercept, *names)


def centre_contrasts(model: Model) -> Contrasts:
    """Return the score of a typical row: numbers at their centre, and the levels of a column by their shares."""
    facts = model.facts
    centre = model.mean.copy()
    for column, features in columns_of_features(facts).items():
        if facts.schema and column in facts.schema.categories and not facts.schema.formula:
            total = centre[features].sum()
            centre[features] = centre[features] / total if total > 0 else 1 / len(features)
    return _by_class(model, ("level",), _standardise(model, centre)[None])


def variances(matrix: Mat, covariance: Mat) -> Vec:
    """Return the variance (k,) of each combination of parameters in ``matrix`` (k, d)."""
    result: Vec = np.maximum(((matrix @ covariance) * matrix).sum(axis=1), 0.0)
    return result


def _standardise(model: Model, row: Vec) -> Vec:
    """Return a row of features as the model multiplies it."""
    has_intercept, _ = layout(model)
    scaled: Vec = (row - model.mean) / model.deviation
    return np.append(scaled, 1.0) if has_intercept else scaled


def _by_class(model: Model, names: tuple[str, ...], matrix: Mat) -> Contrasts:
    """Return combinations of features, of which the first is a whole score, as combinations of parameters."""
    facts = model.facts
    _, scores = layout(model)
    if scores == 1:
        offsets = np.zeros(len(names))
        offsets[0] = facts.level
        return Contrasts(names, facts.unit * matrix, offsets)
    against_first = np.eye(scores)[1:] - np.eye(scores)[0]
    blocks = [np.kron(matrix, difference) for difference in against_first]
    by_class = _name_by_class(model, names)
    return Contrasts(by_class, np.concatenate(blocks), np.zeros(len(by_class)))


def _name_by_class(model: Model, names: tuple[str, ...]) -> tuple[str, ...]:
    classes = model.facts.kinds or tuple(map(str, range(layout(model)[1])))
    return tuple(f"{name} ({label})" for label in classes[1:] for name in names)


def name_columns(facts: Facts) -> tuple[str, ...]:
    """Return the name of each feature."""
    return facts.features or tuple(f"x{column}" for column in range(facts.columns))
