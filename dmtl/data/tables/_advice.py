"""What to tell a user who has not named the target or the task.

Wrong advice runs and learns nonsense, and the cells cannot tell a day from a subject. So a column is only proposed if
its name says what it is; otherwise the candidates are listed.
"""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.text import visible
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["advise_target", "undivided"]

_TARGET_NAMES = ("target", "label", "outcome", "response")


def advise_target(table: Table) -> str:
    """Return sentences, each after a blank, for a table that lacks the target."""
    names = [name for name, column in table.columns.items() if column.ndim == 1]
    if table.separator and any({*name} & {*"\t;,|:^~"} for name in names[:1]):
        return advise("data.separator", None, " If another sign divides its cells, give {}.")
    if names[:2] == ["1", "2"]:
        return " It has no header, so its columns are numbered."
    proposed = [name for name in names if name.lower() in _TARGET_NAMES]
    return advise("data.target", proposed[0], " Perhaps {}.") if len(proposed) == 1 else ""


def undivided(table: Table, how: Reading) -> str:
    """Return what to do with rows that have no task."""
    candidates = ", ".join(map(visible, _repeating_columns(table, how.known)[:10]))
    hint = f" Values repeat in: {candidates}." if candidates else ""
    return (
        f"{table.place} has no {table.unit} 'task'. It has: {table.held}.{hint} Name the {table.unit} that says whose "
        "row it is"
        + advise("data.task", "NAME", " with {}")
        + advise("partition", "iid", ", or divide the rows at random with {}")
        + "."
    )


def _repeating_columns(table: Table, excluded: Collection[str]) -> list[str]:
    """Return the columns of texts or whole numbers whose values have two rows or more on average."""
    repeating = []
    for name, column in list(table.columns.items())[:200]:
        if name in excluded:
            continue
        if isinstance(column, Text):
            distinct = len(column.values)
        elif column.ndim == 1 and column.dtype.kind in "iu":
            distinct = len(np.unique(column))
        else:
            continue
        if 2 <= distinct <= len(column) / 2:
            repeating.append(name)
    return repeating
