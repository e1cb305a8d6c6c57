"""Prints the last lines of ``dmtl run`` and ``dmtl launch``, wrapped to 100 columns, and the next command to try."""

from __future__ import annotations

from pathlib import Path

from dmtl.cli._console import print_notice, wrap_text
from dmtl.results._closing import list_closing_lines
from dmtl.results._defence import read_defence
from dmtl.results._model.flagged import describe_flagged, read_model_summary
from dmtl.results.ending import Ending, describe_folder

__all__ = ["print_closing_lines"]

_MAX_COLUMNS = 100
_INDENT = " " * len("dmtl: ")


def print_closing_lines(folder: Path, method: str, ending: Ending, quiet: bool) -> None:
    """Print the warnings about single sites and tasks, and then, unless ``quiet``, the closing lines of the run."""
    summary = read_model_summary(folder, method)
    for warning in (*ending.sites, *describe_flagged(summary)):
        print_notice(warning, warning=True)
    if quiet:
        return
    width = _MAX_COLUMNS - len(_INDENT)
    for text in list_closing_lines(folder, ending, read_defence(folder, summary)):
        print_notice(f"\n{_INDENT}".join(wrap_text(text, width)))
    location = describe_folder(folder)
    if len(location) > width:  # The suggested command must not be split across lines.
        location = location.replace("; see: ", f";\n{_INDENT}see: ")
    print_notice(location)
