"""A formula applied to the tables of a run, so that all sites build the same features.

The readers first agree on the columns that the formula names, as they do on any others: their types, categories and
decimal marks. The formula then orders the categories, learns what its functions need, and computes the response.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import prod

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS, kind_of
from dmtl._inputs.text import visible
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data._disclosure import SharedError
from dmtl.data.tables._formula.expressions import Column, Learner, parse_expression, walk
from dmtl.data.tables._formula.sample import AgreedSample
from dmtl.data.tables._formula.syntax import Factor, Formula, parse_formula, plan_coding
from dmtl.data.tables._formula.terms import Part, Term, Terms, name_features
from dmtl.data.tables._notes import list_names
from dmtl.data.tables._row_values import read_exposure
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import Seen, likeness
from dmtl.data.tables.features import read_cells
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.survey import Agreed
from dmtl.data.tables.table import Reading, Table
from dmtl.data.tables.targets import Targets

__all__ = ["adjust_targets", "apply_formula", "read_by_formula", "select_columns"]

_MOST_FEATURES = 5000
"""Of one term. Its features are dense, and no mixed model takes so many."""


def read_by_formula(how: Reading, formula: Formula) -> Reading:
    """Return the settings with which the columns of a formula are read."""
    return how._replace(
        formula=formula,
        targets=(formula.target,),
        group=f"{formula.task}:{formula.level}" if formula.level else how.group,
        names=(*how.names, *formula.declared, *filter(None, [formula.level])),
        onehot=True,
    )


def select_columns(table: Table, how: Reading) -> Table:
    """Return the columns that the formula and the settings name; raise ConfigError if one is missing."""
    formula = how.formula
    if formula is None:
        return table
    if table.unit != "column":
        raise ConfigError(f"{table.place} holds arrays, and a formula needs named columns. Give a table.")
    columns = {name: table.get(name, "") for name in formula.columns}
    roles = (how.task, how.group, how.test, *how.row_values, *how.text, *how.drop)
    others = tuple(name for name in table.columns if name not in (*roles, *how.targets, formula.level))
    in_dot = parse_formula(formula.text, others).predictors if formula.has_dot else ()
    columns |= {name: column for name, column in table.columns.items() if name in (*roles, *in_dot)}
    columns |= {name: table.text(name) for name in formula.declared}
    if formula.level:
        columns[how.group] = table.get(formula.level, "")
    categorical = {*table.categorical, *table.orders, *formula.declared} - {*how.targets}
    return table._replace(columns=columns, categorical=tuple(sorted(categorical)))


def apply_formula(sources: Sources, agreement: Agreed, how: Reading) -> tuple[Agreed, Reading]:
    """Return the schema with the terms, and tables and settings with the response. All ranks call it."""
    assert how.formula
    notes = [*agreement.notes]
    if how.stored:
        schema = replace(agreement.schema, formula=how.stored.formula)
    else:
        schema = _agree_on_terms(sources, agreement, how, notes)
    terms = schema.formula
    assert terms
    response = how.formula.response
    is_computed = response.name != how.formula.target
    computed = how._replace(
        targets=(response.name,),
        trials=f"{response.name} + {response.failures}" if response.failures else how.trials,
        exposure=f"exp({terms.offset})" if terms.offset_is_exposure else how.exposure,
    )

    def add_columns(table: Table) -> Table:
        cells = read_cells(table, schema, how, [])
        columns = dict(table.columns)
        if is_computed:
            columns[response.name] = cells.evaluate(response.expression, terms.learnt)[:, 0]
        if response.failures:
            columns[computed.trials] = cells.evaluate(f"{response.expression} + ({response.failures})", {})[:, 0]
        if terms.offset_is_exposure:
            given = read_exposure(table, how.exposure, how) if how.exposure else 1.0
            columns[computed.exposure] = given * np.exp(cells.evaluate(terms.offset, terms.learnt)[:, 0])
        return table._replace(columns=columns)

    counts = {**agreement.counts, response.name: Seen(numbers=1)} if is_computed else agreement.counts
    return Agreed(schema, [*map(add_columns, agreement.tables)], counts, notes), computed


def adjust_targets(sources: Sources, agreement: Agreed, how: Reading, y: Targets) -> Targets:
    """Return numbers without their offset, and classes in the order that a frame declares. All ranks call it."""
    terms = agreement.schema.formula
    assert terms
    if terms.offset and y.classes:
        raise SharedError(
            f"the formula has an offset, which is for numbers and counts, and {how.targets[0]!r} has classes. Make it "
            f"an ordinary term" + advise("data.target_kind", "numbers", ", or give {}") + "."
        )
    if terms.offset and not terms.offset_is_exposure:
        cells = [read_cells(table, agreement.schema, how, []) for table in agreement.tables]
        offsets = [one.evaluate(terms.offset, terms.learnt)[:, 0] for one in cells]
        return y._replace(y=[[column - offset] for (column,), offset in zip(y.y, offsets, strict=True)])
    if how.stored or y.are_shares or not y.classes:
        return y
    (target,) = how.targets
    declared = _ask_orders(sources, agreement.tables, "classes", {target: y.classes}).get(target, ())
    classes = tuple(dict.fromkeys((*declared, *y.classes)))
    numbers = [*map(classes.index, y.classes)]
    return y._replace(y=[[np.interp(column, range(len(numbers)), numbers)] for (column,) in y.y], classes=classes)


def _agree_on_terms(sources: Sources, agreement: Agreed, how: Reading, notes: list[str]) -> Schema:
    assert how.formula
    schema = agreement.schema
    formula = parse_formula(how.formula.text, schema.columns) if how.formula.has_dot else how.formula
    if formula.level:
        _check_level(sources, agreement.tables, how, formula)
    factors = [*dict.fromkeys(factor for term in formula.terms for factor in term)]
    named = {name: levels for name, levels in schema.categories.items() if name in formula.predictors}
    orders = _ask_orders(sources, agreement.tables, "categories", named)
    categories = {name: _order_levels(name, levels, orders.get(name, ()), factors) for name, levels in named.items()}

    def is_categorical(tree: object) -> bool:
        if not (isinstance(tree, Column) and tree.name in categories):
            return False
        # In C(day) + day:arm the bare name keeps its numbers.
        is_code = tree.name in formula.declared and tree.name not in (*how.text, *orders)
        are_numbers = is_code and all(kind_of(level) in NUMBERS for level in categories[tree.name])
        return tree.first_levels is not None or not are_numbers

    columns = {one: one.tree.name for one in factors if isinstance(one.tree, Column) and is_categorical(one.tree)}
    terms = []
    for term, coding in zip(formula.terms, plan_coding(formula.terms, columns), strict=True):
        products = tuple(
            tuple(Part(columns[one], int(reduced)) if one in columns else Part(one.text) for one, reduced in product)
            for product in coding
        )
        name = ":".join(one.tree.name if isinstance(one.tree, Column) else one.text for one in term)
        if prod(len(categories[columns[one]]) if one in columns else one.width for one in term) > _MOST_FEATURES:
            raise SharedError(visible(f"the term {name} has more than {_MOST_FEATURES:,} features. Leave it out."))
        features = tuple(feature for parts in products for feature in name_features(parts, categories))
        terms.append(Term(name, products, features, term in formula.random))
    schema = replace(schema, columns=formula.predictors, categories=categories)
    texts = [*(factor.text for factor in factors), formula.offset, formula.response.expression]
    learnt = _learn(sources, agreement._replace(schema=schema), how, [*filter(None, texts)], notes)
    is_exposure = bool(formula.offset and (how.has_counts or how.exposure))
    return replace(
        schema, formula=Terms(formula.text, tuple(terms), learnt, formula.offset, is_exposure, formula.level)
    )


def _check_level(sources: Sources, tables: Sequence[Table], how: Reading, formula: Formula) -> None:
    """Raise ConfigError if the groups within the tasks are the rows or the tasks themselves."""

    def answer(table: Table) -> tuple[bool, bool]:
        tasks = _number_tasks(table, how)
        count = len(np.unique(tasks * len(tasks) + table.text(how.group).codes))
        return count < len(tasks), count > len(np.unique(tasks))

    has_repeats, has_several = np.any(sources.ask("level", tables, answer, tuple[bool, bool]), axis=0)
    if not (has_repeats and has_several):
        fault = "is the only one of its task" if has_repeats else "has a single row"
        raise SharedError(
            visible(f"each {formula.level!r} {fault}, so its variance cannot be told from the others. ")
            + visible(f"Leave that level out: (1 | {formula.task}).")
        )


def _number_tasks(table: Table, how: Reading) -> NDArray[np.int64]:
    rows = len(table.columns[how.targets[0]])
    return table.text(how.task).codes if how.task in table.columns else np.zeros(rows, np.int64)


def _ask_orders(
    sources: Sources, tables: Sequence[Table], topic: str, levels: Mapping[str, Sequence[str]]
) -> dict[str, list[str]]:
    """Return the agreed ``levels`` of each column in the order of the first table that declares one."""

    def restrict(orders: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
        return {name: [one for one in orders[name] if one in levels[name]] for name in levels if name in orders}

    answers = sources.ask(f"order of the {topic}", tables, lambda table: restrict(table.orders), dict[str, list[str]])
    return {name: order for answer in reversed(answers) for name, order in restrict(answer).items()}


def _order_levels(
    name: str, levels: Sequence[str], declared: Sequence[str], factors: Sequence[Factor]
) -> tuple[str, ...]:
    """Return the levels of a column: first those that the formula names, then in the order that a frame declares."""
    trees = [factor.tree for factor in factors if isinstance(factor.tree, Column) and factor.tree.name == name]
    asked = [level for tree in trees for level in tree.first_levels or ()]
    by_likeness = {likeness(level): level for level in levels}
    first = [level if level in levels else by_likeness.get(likeness(level), "") for level in asked]
    if "" in first:
        raise SharedError(
            visible(f"the formula names the level {asked[first.index('')]!r} of {name!r}. ")
            + f"That column has: {list_names(levels)}."
        )
    return tuple(dict.fromkeys((*first, *declared, *levels)))


def _learn(
    sources: Sources, agreement: Agreed, how: Reading, texts: Sequence[str], notes: list[str]
) -> dict[str, tuple[float, ...]]:
    """Return what each function in some expressions has learnt, the inner ones first."""
    learnt: dict[str, tuple[float, ...]] = {}
    nodes = [node for text in texts for node in walk(parse_expression(text)[0])]
    for learner in dict.fromkeys(node for node in nodes if isinstance(node, Learner)):

        def divide_values(table: Table, learner: Learner = learner) -> list[Vec]:
            values = read_cells(table, agreement.schema, how, []).evaluate(learner.text, learnt, learner.argument)[:, 0]
            tasks = _number_tasks(table, how)
            known = ~np.isnan(values)
            ordered = values[known][np.argsort(tasks[known], kind="stable")]
            return np.split(ordered, np.cumsum(np.bincount(tasks[known])))

        try:
            learnt[learner.text] = (
                *learner.basis.learn(AgreedSample(sources, agreement.tables, learner.text, divide_values)),
            )
        except ConfigError:
            raise
        except ValueError:
            raise SharedError(
                f"{visible(learner.text)} needs more different values than the data have, or has knots outside their "
                f"range. Lower its degree or df, or change its knots."
            ) from None
        if description := learner.basis.describe(learnt[learner.text]):
            notes.append(visible(f"{learner.text} has {description}"))
    return learnt
