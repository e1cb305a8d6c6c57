"""Methods that take many steps between two exchanges."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dmtl.algorithms.local_steps import steps
from dmtl.core.lazy import make_lazy_exports

if not TYPE_CHECKING:  # In the first release, this path was the module ``steps``.
    __getattr__, __dir__, __all__ = make_lazy_exports(__name__, {}, steps=steps.__all__)
