"""How the command line shows warnings of the former interface."""

from __future__ import annotations

import sys
import warnings
from typing import Any

import click

from dmtl.legacy import FormerInterfaceWarning

__all__ = ["show_warnings"]


def show_warnings() -> None:
    """Print each warning of the former interface once, on the first rank; Python would hide them in a command.

    Filters that the user has set, by -W or PYTHONWARNINGS, take precedence.
    """
    if sys.warnoptions:
        return
    others = warnings.showwarning
    seen = set()

    def show(message: Any, category: type[Warning], *origin: Any, **more: Any) -> None:
        if not issubclass(category, FormerInterfaceWarning):
            others(message, category, *origin, **more)
        elif str(message) not in seen:
            from dmtl.runtime.mpi.world import launcher

            seen.add(str(message))
            context = click.get_current_context(silent=True)
            if launcher().rank == 0 and not (context and context.params.get("quiet")):
                print(f"dmtl: warning: {message}", file=sys.stderr, flush=True)

    warnings.filterwarnings("default", category=FormerInterfaceWarning)
    warnings.showwarning = show
