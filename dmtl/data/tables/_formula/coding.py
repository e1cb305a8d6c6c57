"""From the terms of a formula to features, once it is known which columns hold categories."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import product
from math import prod

from dmtl.data._disclosure import SharedError
from dmtl.data.tables._formula.expressions import Learner, is_logical, parse_expression, strip_line, walk
from dmtl.data.tables._formula.syntax import MOST_FEATURES, Factor, Formula, plan_coding
from dmtl.data.tables._formula.terms import Part, Term, name_features

__all__ = ["code_terms", "count_deciding_tasks"]

_MOST_MARGINS = 2**7
"""The most lower interactions of categories that a term may stand for."""


def code_terms(
    formula: Formula, categories: Mapping[str, Sequence[str]], columns: Mapping[Factor, str], truths: Collection[str]
) -> tuple[Term, ...]:
    """Return the terms with their features; raise ConfigError if these would be too many.

    ``columns`` has the column of each factor with categories, and ``truths`` are the columns of true and false.
    """
    logical = {one for term in formula.terms for one in term if one not in columns and is_logical(one.tree, truths)}
    levels = dict.fromkeys(logical, 2) | {one: len(categories[name]) for one, name in columns.items()}
    labels: dict[Part, str] = {}

    def count_features(factors: Sequence[tuple[Factor, bool]]) -> int:
        return prod(levels[one] - reduced if one in levels else one.width for one, reduced in factors)

    def list_parts(factor: Factor, reduced: bool) -> list[Part]:
        if factor in columns:
            return [Part(columns[factor], int(reduced))]
        if reduced or factor not in logical:
            return [Part(factor.text)]
        indicators = {Part(f"({factor.text}) == {truth}"): f"{factor.name}={truth}" for truth in (False, True)}
        labels.update(indicators)
        return [*indicators]

    # Planning takes long for many terms, and for one whose lower interactions are missing, so bounds come first.
    _check_size(sum(count_features([(one, True) for one in term]) for term in formula.terms))
    if any(2 ** len(levels.keys() & term) > len(formula.terms) + _MOST_MARGINS for term in formula.terms):
        raise SharedError("the formula has a product of too many categorical columns. Combine them into one column.")
    implied = _list_implied_lines(formula)
    codings = plan_coding([*implied, *formula.terms], levels)[len(implied) :]
    _check_size(sum(count_features(factors) for coding in codings for factors in coding))
    terms = []
    for term, coding in zip(formula.terms, codings, strict=True):
        products = tuple(parts for factors in coding for parts in product(*(list_parts(*one) for one in factors)))
        features = tuple(feature for parts in products for feature in name_features(parts, categories, labels))
        name = ":".join(factor.name for factor in term)
        terms.append(Term(name, products, features, term in formula.random, term in formula.random_lines))
    return tuple(terms)


def _list_implied_lines(formula: Formula) -> list[tuple[Factor]]:
    """Return the main effects that the formula has only in another form, as poly(x, 2) + x:arm has that of x."""
    mains = [term[0] for term in formula.terms if len(term) == 1]
    lines = {strip_line(main.tree.argument if isinstance(main.tree, Learner) else main.tree) for main in mains}
    others = dict.fromkeys(one for term in formula.terms for one in term if one.width == 1 and one not in mains)
    return [(one,) for one in others if strip_line(one.tree) in lines]


def _check_size(features: int) -> None:
    if features > MOST_FEATURES:
        raise SharedError(
            f"the formula makes at least {features:,} features, and {MOST_FEATURES:,} are allowed. Name fewer "
            "interactions, or merge some levels."
        )


def count_deciding_tasks(formula: Formula, of_learners: Mapping[Learner, tuple[int, int]]) -> list[int]:
    """Return, for the intercept and each term, the fewest tasks that can change what its effects mean; 0: none can.

    ``of_learners`` has these numbers for the zero and for the shape of each function that learns. A term's effects
    are measured in the shape of its own factors, and at the zero of those with which it interacts.
    """
    counts: dict[frozenset[Factor], list[int]] = {frozenset(term): [] for term in ((), *formula.terms)}
    outer = [
        node for text in (formula.response.expression, formula.offset) if text for node in walk(*parse_expression(text))
    ]
    for learner, (of_zero, of_shape) in of_learners.items():
        holders = {factor for term in formula.terms for factor in term if learner in walk(factor.tree)}
        holding_terms = [term for term in counts if term & holders]
        is_line = all(factor.tree == learner and factor.width == 1 for factor in holders)
        for term, own_counts in counts.items():
            if term & holders or learner in outer:
                own_counts += [of_shape] if is_line and term else [of_zero, of_shape]
            elif any(term < other for other in holding_terms):
                own_counts += [of_zero] if is_line else [of_zero, of_shape]
    return [min(filter(None, own_counts), default=0) for own_counts in counts.values()]
