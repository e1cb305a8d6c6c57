"""Shows the warnings about deprecated interfaces on the command line."""

from __future__ import annotations

import sys
import warnings
from typing import Any

import click

from dmtl.legacy import FormerInterfaceWarning

__all__ = ["show_warnings"]


def show_warnings() -> None:
    """Make each warning about a deprecated interface print once, on rank 0. Python would hide these by default.

    With ``--quiet`` none is printed. Nothing is changed if the user has set filters by -W or PYTHONWARNINGS.
    """
    if sys.warnoptions:
        return
    original_handler = warnings.showwarning
    seen_messages = set()

    def show_warning(message: Any, category: type[Warning], *origin: Any, **keywords: Any) -> None:
        if not issubclass(category, FormerInterfaceWarning):
            original_handler(message, category, *origin, **keywords)
        elif str(message) not in seen_messages:
            from dmtl.runtime.mpi.world import detect_launcher

            seen_messages.add(str(message))
            context = click.get_current_context(silent=True)
            if detect_launcher().rank == 0 and not (context and context.params.get("quiet")):
                print(f"dmtl: warning: {message}", file=sys.stderr, flush=True)

    warnings.filterwarnings("default", category=FormerInterfaceWarning)
    warnings.showwarning = show_warning
