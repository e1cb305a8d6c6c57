"""Wald's test that all effects of a term are zero, for terms with several: categories, splines, interactions."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from msgspec.structs import replace
from scipy.special import fdtrc

from dmtl.core.arrays import Mat
from dmtl.data.tables.schema import Schema
from dmtl.experiment._stored_inference import Population
from dmtl.experiment.saved_models import Facts
from dmtl.results._model.contrasts import Contrasts, columns_of_features
from dmtl.results._model.summary import PopulationEffect, TermTest

__all__ = ["list_term_tests"]


def list_term_tests(
    facts: Facts, contrasts: Contrasts, effects: Sequence[PopulationEffect], population: Population
) -> tuple[TermTest, ...]:
    """Return the test of each term that has several of these ``effects``; of all classes together.

    As in R, it leaves out the effects that the data do not determine.
    """
    schema = facts.schema or Schema()
    terms = schema.locate_terms() or columns_of_features(facts)
    sizes = [len(features) - (name in schema.categories and not schema.formula) for name, features in terms.items()]
    # Each class has an intercept, and then the effects of all terms.
    owners = np.tile(np.repeat(range(-1, len(sizes)), [1, *sizes]), len(effects) // (1 + sum(sizes)))
    tests = []
    for number, name in enumerate(terms):
        members = np.flatnonzero(owners == number).tolist()
        if len(members) > 1:
            members = [index for index in members if effects[index].se] or members
            test = _test_term(name, [effects[index] for index in members], contrasts.matrix[members], population)
            tests.append(replace(test, at=_list_conditions(schema, number)))
    return tuple(tests)


def _list_conditions(schema: Schema, number: int) -> tuple[str, ...]:
    """Return where a term's effects are measured: at the reference level or the zero of what it interacts with."""
    if not schema.formula:
        return ()
    factors = [dict.fromkeys(part.text for parts in term.products for part in parts) for term in schema.formula.terms]
    own = factors[number].keys()
    others = dict.fromkeys(text for texts in factors if own < texts.keys() for text in texts if text not in own)
    return tuple(f"{text.strip('`')}={schema.categories.get(text, [0])[0]}" for text in others)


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
