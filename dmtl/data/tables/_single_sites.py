"""What one site alone must not decide for all: the kind of the target, a reference level, or the size of the model.

The columns are read from the union of all cells, so one cell could turn a logistic model into a linear one, or become
the level against which all effects are measured. Here a value counts by the sites that have it. Each answer is about
whole sites, so it does not matter how these are divided among tables and processes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.text import folded
from dmtl.core.types import Mask
from dmtl.data.tables._categories import CODES
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import as_names, as_numbers
from dmtl.data.tables.survey import Agreed
from dmtl.data.tables.table import Reading, Table, Text, shown

__all__ = ["outvote"]

FEWEST_SITES = 5
"""Among fewer sites, one is more than the fifth that may be wrong."""


def outvote(sources: Sources, agreement: Agreed, how: Reading, decides_kind: bool) -> Agreed:
    """Return the agreement without what a single site has brought about, with notes. All ranks call it."""
    sites = sources.ask("sites", agreement.tables, lambda table: _sites(table, how).values[:FEWEST_SITES], list[str])
    if len({site for names in sites for site in names}) < FEWEST_SITES:
        return agreement
    for name in agreement.schema.categories:
        agreement = _outvote_levels(sources, agreement, how, name)
    cells = agreement.counts[how.targets[0]]
    is_mixed = cells.texts and cells.numbers  # The reader of targets refuses that, and names the cell.
    is_plain = (
        len(how.targets) == 1 and not how.trials and (not how.formula or how.formula.response.name in how.targets)
    )
    if decides_kind and how.fill and is_plain and not is_mixed:
        agreement = _keep_two_classes(sources, agreement, how)
    return agreement


def _outvote_levels(sources: Sources, agreement: Agreed, how: Reading, name: str) -> Agreed:
    """Begin the levels of a column with one that two sites have, and leave out a flood of levels from one site."""
    levels = agreement.schema.categories[name]

    def list_holders(table: Table) -> dict[str, list[str]]:
        column = as_names(table, name, how)
        sites = _sites(table, how)
        first, last = _find_ranges(column.codes, sites.codes, len(column.values))
        codes = sources.gate.select_frequent(range(len(column.values)), np.bincount(column.codes).tolist())
        return {column.values[code]: [sites.values[int(first[code])], sites.values[int(last[code])]] for code in codes}

    holders: dict[str, set[str]] = {level: set() for level in levels}
    for answer in sources.ask(f"sites of the levels of {name}", agreement.tables, list_holders, dict[str, list[str]]):
        for level in answer.keys() & holders.keys():
            holders[level].update(answer[level])
    owners = {level: min(sites) for level, sites in holders.items() if len(sites) == 1}
    notes = []
    for site, count in Counter(owners.values()).most_common(1):
        if count > max(CODES, len(levels) - count):
            levels = tuple(level for level in levels if owners.get(level) != site)
            notes.append(f"{shown(site)} alone has {count:,} of the levels of {name!r}, which get no effects")
    reference = next((level for level in levels if level not in owners), None)
    if reference is not None and reference != levels[0]:
        owner = shown(owners[levels[0]])
        notes.append(f"{owner} alone has the level {shown(levels[0])} of {name!r}, so {shown(reference)} comes first")
        levels = (reference, *(level for level in levels if level != reference))
    schema = msgspec.structs.replace(agreement.schema, categories={**agreement.schema.categories, name: levels})
    return agreement._replace(schema=schema, notes=[*agreement.notes, *notes])


def _keep_two_classes(sources: Sources, agreement: Agreed, how: Reading) -> Agreed:
    """Leave out the targets of a single site that are neither of the two values of all other sites."""
    name = how.targets[0]
    is_text = bool(agreement.counts[name].texts)

    def read(table: Table) -> tuple[NDArray[Any], Mapping[float, str]]:
        """Return the targets as numbers, NaN for none, and the text that each number stands for."""
        if not is_text:
            numbers = as_numbers(table, name, how)
            return np.where(np.isinf(numbers), np.nan, numbers), {}
        column = as_names(table, name, how).mapped(folded)  # Other spellings of a class are refused later.
        return np.where(column.where(bool), column.codes, np.nan), dict(enumerate(column.values))

    def vote(table: Table) -> dict[str, int]:
        """Return, for each value, the number of sites that have it and at most one other."""
        targets, texts = read(table)
        sites = _sites(table, how)
        lowest, highest = _find_ranges(sites.codes, targets, len(sites.values))
        votes = Counter[str]()
        is_between = (lowest[sites.codes] < targets) & (targets < highest[sites.codes])
        is_binary = np.bincount(sites.codes, is_between) == 0
        for ends, may_vote in ((lowest, is_binary), (highest, is_binary & (lowest < highest))):
            may_vote = may_vote & (np.bincount(sites.codes, targets == ends[sites.codes]) >= sources.gate.min_count)
            votes.update(texts.get(value, str(value + 0.0)) for value in ends[may_vote].tolist())
        return votes

    votes = sum(map(Counter, sources.ask("sites with two targets", agreement.tables, vote, dict[str, int])), Counter())
    pair = [value for value, count in votes.items() if count > 1]
    if len(pair) != 2:
        return agreement

    def find_strays(table: Table) -> Mask:
        targets, texts = read(table)
        usual = [code for code, text in texts.items() if text in pair] if is_text else np.array(pair, np.float64)
        strays: Mask = ~(np.isin(targets, usual) | np.isnan(targets))
        return strays

    def name_sites(table: Table) -> list[str]:
        return _sites(table, how)[find_strays(table)].values[:2]

    answers = sources.ask("sites with other targets", agreement.tables, name_sites, list[str])
    odd_sites = {site for names in answers for site in names}
    if len(odd_sites) != 1:
        return agreement
    tables = [_without_cells(table, name, find_strays(table)) for table in agreement.tables]
    note = (
        f"{shown(odd_sites.pop())} alone has other values of {name!r} than the two of all other tasks, so these rows "
        "count as without a target" + advise("loss", "softmax" if is_text else "least-squares", "; {} keeps them")
    )
    return agreement._replace(tables=tables, notes=[*agreement.notes, note])


def _sites(table: Table, how: Reading) -> Text:
    if how.task in table.columns:
        return table.text(how.task)
    return Text.repeated(table.name, len(table.columns[how.targets[0]]))


def _find_ranges(groups: NDArray[np.int64], values: NDArray[Any], count: int) -> NDArray[np.float64]:
    """Return (2, count) the least and the greatest of the values in each group; NaN does not count."""
    ranges = np.full((2, count), np.nan)
    np.fmin.at(ranges[0], groups, values.astype(np.float64, copy=False))
    np.fmax.at(ranges[1], groups, values.astype(np.float64, copy=False))
    return ranges


def _without_cells(table: Table, name: str, rows: Mask) -> Table:
    if not rows.any():
        return table
    column = table.columns[name]
    if isinstance(column, Text):
        column = Text([*column.values, ""], np.where(rows, len(column.values), column.codes))
    else:
        column = np.where(rows, np.nan, column)
    return table._replace(columns={**table.columns, name: column})
