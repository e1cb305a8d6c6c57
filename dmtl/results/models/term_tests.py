"""Wald's test that all effects of a term are zero, for terms with several effects, such as categories or splines.

Interactions are such terms too.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from msgspec.structs import replace
from scipy.special import fdtrc

from dmtl.core.arrays import Mat
from dmtl.data.tables.schema import Schema
from dmtl.planner.common.saved_models import Facts
from dmtl.planner.common.stored_inference import Population
from dmtl.results.models.contrasts import Contrasts, group_features_by_column
from dmtl.results.models.summary import PopulationEffect, TermTest


def list_term_tests(
    facts: Facts, contrasts: Contrasts, effects: Sequence[PopulationEffect], population: Population
) -> tuple[TermTest, ...]:
    """Return the joint test of each term that has several of these ``effects``, over all classes together.

    As in R, the test leaves out the effects that the data do not determine.
    """
    schema = facts.schema or Schema()
    terms = schema.locate_terms() or group_features_by_column(facts)
    sizes = [len(features) - (name in schema.categories and not schema.formula) for name, features in terms.items()]
    # Each class has an intercept, and then the effects of all terms.
    term_of_effect = np.tile(np.repeat(range(-1, len(sizes)), [1, *sizes]), len(effects) // (1 + sum(sizes)))
    tests = []
    for term_index, name in enumerate(terms):
        effect_indices = np.flatnonzero(term_of_effect == term_index).tolist()
        if len(effect_indices) > 1:
            effect_indices = [index for index in effect_indices if effects[index].se] or effect_indices
            test = _test_term(
                name, [effects[index] for index in effect_indices], contrasts.matrix[effect_indices], population
            )
            tests.append(replace(test, at=_list_conditions(schema, term_index)))
    return tuple(tests)


def _list_conditions(schema: Schema, term_index: int) -> tuple[str, ...]:
    """Return the conditions at which the effects of a term are measured, such as ``age=0`` or ``arm=placebo``.

    Each variable with which the term interacts is at its reference level, or at zero.
    """
    if not schema.formula:
        return ()
    factors = [dict.fromkeys(part.text for parts in term.products for part in parts) for term in schema.formula.terms]
    term_factors = factors[term_index].keys()
    interacting_factors = dict.fromkeys(
        text for texts in factors if term_factors < texts.keys() for text in texts if text not in term_factors
    )
    return tuple(f"{text.strip('`')}={schema.categories.get(text, [0])[0]}" for text in interacting_factors)


def _test_term(name: str, effects: Sequence[PopulationEffect], matrix: Mat, population: Population) -> TermTest:
    """Return the F test that all these ``effects`` are zero. ``matrix`` has their contrasts as its rows.

    With too few degrees of freedom, the result has only its name and the number of effects.
    """
    count = len(effects)
    dof = min(effect.dof or 0.0 for effect in effects)
    # A covariance that is estimated from the scatter of the tasks is Wishart distributed, so the statistic is
    # Hotelling's.
    denominator_dof = dof - (count - 1) * population.is_sandwich
    if min(dof, denominator_dof) <= 0:
        return TermTest(name, count)
    errors = np.array([effect.se for effect in effects])
    z_scores = np.array([effect.estimate for effect in effects]) / errors
    correlations = matrix @ population.effects_covariance @ matrix.T / np.outer(errors, errors)
    statistic = float(z_scores @ np.linalg.pinv(correlations, hermitian=True) @ z_scores) / count
    statistic *= denominator_dof / dof
    return TermTest(name, count, denominator_dof, statistic, float(fdtrc(count, denominator_dof, max(statistic, 0.0))))
