"""Wald's test that all effects of a term are zero, for terms with several: categories, splines, interactions."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from scipy.special import fdtrc

from dmtl.core.arrays import Mat
from dmtl.experiment._stored_inference import Population
from dmtl.experiment.saved_models import Facts
from dmtl.results._model.contrasts import Contrasts, columns_of_features
from dmtl.results._model.summary import PopulationEffect, TermTest

__all__ = ["list_term_tests"]


def list_term_tests(
    facts: Facts, contrasts: Contrasts, effects: Sequence[PopulationEffect], population: Population
) -> tuple[TermTest, ...]:
    """Return the test of each term that has several of these ``effects``; of all classes together."""
    schema = facts.schema
    if schema and schema.formula:
        sizes = [(term.name, len(term.features)) for term in schema.formula.terms]
    else:
        categories = schema.categories if schema else {}
        sizes = [(name, len(own) - (name in categories)) for name, own in columns_of_features(facts).items()]
    # Each class has an intercept, and then the effects of all terms.
    owners = np.resize(np.repeat(range(-1, len(sizes)), [1, *(size for _, size in sizes)]), len(effects))
    tests = []
    for number, (name, _) in enumerate(sizes):
        members = np.flatnonzero(owners == number).tolist()
        if len(members) > 1:
            tests.append(_test_term(name, [effects[index] for index in members], contrasts.matrix[members], population))
    return tuple(tests)


def _test_term(name: str, effects: Sequence[PopulationEffect], matrix: Mat, population: Population) -> TermTest:
    count = len(effects)
    dof = min(effect.dof or 0.0 for effect in effects)
    # A covariance from the scatter of the tasks has a Wishart law, so the statistic is Hotelling's.
    denominator_dof = dof - (count - 1) * population.is_sandwich
    if min(dof, denominator_dof) <= 0:
        return TermTest(name, count)
    errors = np.array([effect.se for effect in effects])
    z_scores = np.array([effect.estimate for effect in effects]) / errors
    correlations = matrix @ population.effects_covariance @ matrix.T / np.outer(errors, errors)
    statistic = float(z_scores @ np.linalg.pinv(correlations, hermitian=True) @ z_scores) / count
    statistic *= denominator_dof / dof
    return TermTest(name, count, denominator_dof, statistic, float(fdtrc(count, denominator_dof, max(statistic, 0.0))))
