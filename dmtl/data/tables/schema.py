"""How the columns of a run's data are read. It is decided once, stored with each model, and used by ``predict``."""

from __future__ import annotations

import msgspec

from dmtl.data.tables._formula.terms import Terms

__all__ = ["Schema"]


class Schema(msgspec.Struct, frozen=True, omit_defaults=True):
    """The columns of all tables of a run."""

    columns: tuple[str, ...] = ()
    """those that become features, in order; empty: the features are an array"""
    categories: dict[str, tuple[str, ...]] = {}
    """column -> its categories, in order; all other columns hold numbers"""
    width: int = 0
    """number of features of an array"""
    sparse: bool = False
    """whether that array has compressed rows"""
    targets: tuple[str, ...] = ()
    group: str = ""
    test: str = ""
    """columns of the groups and of the test rows; empty: none"""
    marks: dict[str, str] = {}
    """separator of files -> their decimal mark; empty if they have both"""
    commas: bool = False
    """whether a number had a comma; else the point of ``marks`` says nothing about 1,234"""
    numbered: int = 0
    """number of columns of tables without a header"""
    drop: tuple[str, ...] = ()
    text: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()
    encoding: str = "utf-8"
    """these four are the settings of ``data.File``"""
    row_weights: str = ""
    exposure: str = ""
    """columns of the weights and of the exposure of the rows; empty: none"""
    trials: str = ""
    """column with the number of trials of each row; empty: none"""
    has_totals: bool = False
    """whether the target is a count or a share of successes, which the run has learnt as two weighted classes"""
    formula: Terms | None = None
    """how the columns become features; None: each is one, or has one for each category"""
