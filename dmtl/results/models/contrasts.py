"""Conversion of the standardised parameters of a linear model to effects in the user's names and units.

A model has an indicator for every level of a categorical column, and a softmax model a score for every class, so only
differences between them are determined. Effects are therefore linear combinations of parameters: categories against
their first level, classes against the first class.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Mat, Vec
from dmtl.planner.common.saved_models import Facts, Model
from dmtl.planner.common.stored_inference import describe_coding
from dmtl.stats.mixed.coding import Coding

INTERCEPT = "intercept"


class Contrasts(NamedTuple):
    """Named linear combinations of a model's parameters, whose values are ``matrix @ parameters + offsets``."""

    names: tuple[str, ...]
    matrix: Mat
    """The weights (k, d) of the d parameters in each of the k combinations."""
    offsets: Vec
    """The constant (k,) that is added to each combination."""


def get_linear_layout(model: Model) -> tuple[bool, int]:
    """Return whether a linear model has intercepts, and its number of scores: one per class for softmax, else 1."""
    facts = model.facts
    return bool(facts.task.get("bias", True)), facts.classes if facts.task.get("name") == "softmax" else 1


def group_features_by_column(facts: Facts) -> dict[str, list[int]]:
    """Return the feature indices of each column of the user's table. A categorical column has one for each level.

    The features of a formula are encoded already, so each of them counts as a column.
    """
    if not (facts.schema and facts.schema.columns) or facts.schema.formula:
        return {name: [feature] for feature, name in enumerate(name_columns(facts))}
    return {name: [*features] for name, features in facts.schema.locate_terms().items()}


def build_effect_contrasts(model: Model) -> Contrasts:
    """Return the contrasts of the intercept, of each numeric column, and of each level of a category but the first.

    The intercept is the score at which all numbers are zero and all categories have their first level.
    """
    coding = describe_coding(model.facts.schema, model.mean, model.deviation)
    return _expand_to_parameters(
        model, _name_effects(model.facts, coding), coding.list_effects(get_linear_layout(model)[0])
    )


def compute_effects(model: Model) -> tuple[tuple[str, ...], Vec]:
    """Return the names and the values of a linear model's effects, as ``build_effect_contrasts`` defines them.

    This avoids the contrast matrix, whose size is quadratic in the number of features.
    """
    facts = model.facts
    coding = describe_coding(facts.schema, model.mean, model.deviation)
    weights = (model.shares @ model.models).reshape(-1, get_linear_layout(model)[1])
    slopes = weights[: facts.columns] / model.deviation[:, None]
    first_levels = [levels[0] for levels in coding.levels]
    intercepts = weights[facts.columns :].sum(axis=0) + slopes[first_levels].sum(axis=0) - model.mean @ slopes
    for first_level, *further_levels in coding.levels:
        slopes[further_levels] -= slopes[first_level]
    effects_by_score = np.vstack((intercepts, np.delete(slopes, first_levels, axis=0)))
    names = _name_effects(facts, coding)
    if weights.shape[1] > 1:
        return _add_class_labels(model, names), (effects_by_score[:, 1:] - effects_by_score[:, :1]).T.ravel()
    return names, facts.unit * effects_by_score[:, 0] + facts.level * (np.arange(len(names)) == 0)


def _name_effects(facts: Facts, coding: Coding) -> tuple[str, ...]:
    """Return the names of the effects: the intercept, and then all features but the first level of each category."""
    first_levels = {levels[0] for levels in coding.levels}
    names = [name for feature, name in enumerate(name_columns(facts)) if feature not in first_levels]
    intercept = f"({INTERCEPT})" if INTERCEPT in names else INTERCEPT
    return (intercept, *names)


def build_centre_contrasts(model: Model) -> Contrasts:
    """Return the contrasts that give the score of a typical row.

    That row has each numeric column at its centre ``model.mean``, and weights the levels of each category by their
    frequencies.
    """
    facts = model.facts
    centre = model.mean.copy()
    for column, features in group_features_by_column(facts).items():
        if facts.schema and column in facts.schema.categories and not facts.schema.formula:
            total = centre[features].sum()
            centre[features] = centre[features] / total if total > 0 else 1 / len(features)
    return _expand_to_parameters(model, ("level",), _standardise_row(model, centre)[None])


def compute_contrast_variances(matrix: Mat, covariance: Mat) -> Vec:
    """Return the variance (k,) of each row of ``matrix`` (k, d) applied to parameters with this ``covariance``."""
    contrast_variances: Vec = np.maximum(((matrix @ covariance) * matrix).sum(axis=1), 0.0)
    return contrast_variances


def _standardise_row(model: Model, row: Vec) -> Vec:
    """Return a row of features on the model's scale, followed by a 1 if the model has an intercept."""
    has_intercept, _ = get_linear_layout(model)
    scaled_row: Vec = (row - model.mean) / model.deviation
    return np.append(scaled_row, 1.0) if has_intercept else scaled_row


def _expand_to_parameters(model: Model, names: tuple[str, ...], matrix: Mat) -> Contrasts:
    """Return contrasts of the model's parameters, from the combinations of features in the rows of ``matrix``.

    The first row is an absolute score, such as the intercept, so it gets the target's centre as its offset. With
    several scores, each combination is repeated for every class but the first, as a difference from the first.
    """
    facts = model.facts
    _, score_count = get_linear_layout(model)
    if score_count == 1:
        offsets = np.zeros(len(names))
        offsets[0] = facts.level
        return Contrasts(names, facts.unit * matrix, offsets)
    class_differences = np.eye(score_count)[1:] - np.eye(score_count)[0]
    blocks = [np.kron(matrix, difference) for difference in class_differences]
    contrast_names = _add_class_labels(model, names)
    return Contrasts(contrast_names, np.concatenate(blocks), np.zeros(len(contrast_names)))


def _add_class_labels(model: Model, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return ``names`` once for each class but the first, with the label of the class in brackets."""
    classes = model.facts.kinds or tuple(map(str, range(get_linear_layout(model)[1])))
    return tuple(f"{name} ({label})" for label in classes[1:] for name in names)


def name_columns(facts: Facts) -> tuple[str, ...]:
    """Return the name of each feature: the stored names, or else x0, x1 and so on."""
    return facts.features or tuple(f"x{column}" for column in range(facts.columns))
