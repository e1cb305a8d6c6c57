"""Binomial totals: a row with k successes in n trials is a success of weight k and a failure of weight n - k.

That has the binomial likelihood, so every method for two classes fits it. The two rows stay in one fold.
"""

from __future__ import annotations

from dataclasses import replace

import msgspec
import numpy as np

from dmtl._inputs.advice import advise
from dmtl.core.types import Vec
from dmtl.data._disclosure import SharedError, TableError
from dmtl.data.pool import Pool
from dmtl.data.tables._sources import Sources
from dmtl.data.tables.columns import as_numbers
from dmtl.data.tables.survey import Agreed
from dmtl.data.tables.table import Reading, Table
from dmtl.data.tables.targets import Asked, Targets, targets

__all__ = ["has_totals", "read_shares", "split_outcomes"]

_ROUNDING = 1e-6
"""By so much a count that was computed from a share may differ from a whole number."""


def has_totals(sources: Sources, agreement: Agreed, how: Reading, asked: Asked) -> bool:
    """Return whether the rows have trials, or classes are asked of weighted shares. All ranks call it."""
    if how.trials or how.stored:
        return bool(how.trials or (how.stored and how.stored.has_totals))
    target, *others = how.targets
    if others or not (asked.named and how.row_weights) or agreement.counts[target].texts:
        return False
    return any(
        sources.ask("shares", agreement.tables, lambda one: bool((as_numbers(one, target, how) % 1 > 0).any()), bool)
    )


def read_shares(sources: Sources, agreement: Agreed, how: Reading, asked: Asked) -> Targets:
    """Return the share of successes in each row; raise ConfigError for an impossible one. All ranks call it."""
    if asked.numbers or len(how.targets) > 1:
        raise SharedError(
            f"{asked.place} has trials, which are for the successes of one target under the logistic loss. Leave out "
            f"the trials, or the other loss."
        )
    y = targets(sources, agreement, how, asked._replace(kind="numbers", stored=()))
    shares = [[_divide(table, column, how)] for table, (column,) in zip(agreement.tables, y.y, strict=True)]
    note = f"{how.targets[0]!r} is binomial: a row with both outcomes counts as two, its successes and its failures"
    return Targets(shares, ("failure", "success"), [*y.notes[:-1], note], are_shares=True)


def _divide(table: Table, successes: Vec, how: Reading) -> Vec:
    """Return the shares (m,); NaN for a row without a target or without a trial."""
    trials = as_numbers(table, how.trials, how) if how.trials else np.ones(len(successes))
    is_valid = (successes >= 0) & (successes <= trials) & np.isfinite(trials)
    rule = "is no share from 0 to 1. Correct it" + advise("data.trials", "COLUMN", ", or give counts and {}") + "."
    if how.trials:
        is_valid &= np.abs(successes - np.rint(successes)) < _ROUNDING
        as_weights = advise("data.row_weights", how.trials, "; the total of a share is its weight: {}")
        rule = f"is no whole number from 0 to the row's {how.trials!r}. Correct it" + as_weights + "."
    if (invalid := ~(is_valid | np.isnan(successes))).any():
        raise TableError(f"{table.at(how.targets[0], int(invalid.argmax()))} " + rule)
    shares: Vec = successes / np.where(trials > 0, trials, np.nan)
    return shares


def split_outcomes(pool: Pool, trials: Vec | float) -> Pool:
    """Return a pool whose targets are shares of so many ``trials`` as one of two weighted classes."""
    totals = trials * (np.ones(len(pool.y)) if pool.weights is None else pool.weights)
    shares = np.column_stack((1 - pool.y, pool.y))
    rows, outcomes = np.nonzero(shares)
    schema = pool.schema and msgspec.structs.replace(pool.schema, has_totals=True)
    weights = totals[rows] * shares[rows, outcomes]
    return replace(pool.take_rows(rows), y=outcomes.astype(np.float64), weights=weights, schema=schema)
