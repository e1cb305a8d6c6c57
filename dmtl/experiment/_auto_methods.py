"""Recognises the methods of ``auto`` without loading them, because most runs use another method."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeGuard

from dmtl.core.lazy import is_instance_of

if TYPE_CHECKING:
    from dmtl.algorithms._auto.mixed.method import MixedModel

__all__ = ["AUTO", "EMPIRICAL_BAYES", "MIXED_MODEL", "is_mixed_model"]

AUTO = "dmtl.algorithms._auto.mixed.method:Auto"
MIXED_MODEL = "dmtl.algorithms._auto.mixed.method:MixedModel"
EMPIRICAL_BAYES = "dmtl.algorithms._auto.wide.empirical_bayes:EmpiricalBayes"


def is_mixed_model(method: object) -> TypeGuard[MixedModel]:
    """Return whether a method is 'mixed-model'."""
    return is_instance_of(method, MIXED_MODEL)
