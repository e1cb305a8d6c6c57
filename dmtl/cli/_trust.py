"""Whose code a run executes.

A configuration may name code, which then has all rights of the user. Code that the user names on the command line is
run. Code that a file names is run if the user wrote that file: a run folder's configuration has this user's signature
(``results.signature``), and any other settings file belongs to this user. Otherwise it needs ``--trust-code``, or a yes
at a terminal. Under MPI nobody is asked, because the other ranks would wait; all ranks compare what they decided.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Collection, Sequence
from pathlib import Path

import click

from dmtl.cli._console import say
from dmtl.core.errors import ConfigError
from dmtl.results.signature import is_signed
from dmtl.runtime.mpi.world import launcher

__all__ = ["Trust"]


class Trust:
    """Called with each place of code before it is run; raises ConfigError to prevent that."""

    def __init__(self, files: Collection[Path], typed: Sequence[str], granted: bool, quiet: bool) -> None:
        """``files`` have the settings, and ``typed`` is what overrides them; ``granted``: --trust-code was given."""
        self._files = files
        self._typed = {part for text in typed for part in re.split(r"[,=+()\s'\"]+", text)}
        self._granted = granted
        self._quiet = quiet
        self._known: set[str] = set()

    def __call__(self, location: str) -> None:
        if location in self._known or any(f"{part}:".startswith(f"{location}:") for part in self._typed):
            return
        module = location.rpartition(":")[0]
        code = f"{module}{_describe_owner(module)}"
        files = " and ".join(map(str, self._files))
        if not (self._granted or all(map(_is_own, self._files)) or _confirm(f"{files} names the code {code}.")):
            raise ConfigError(
                f"{files} names the code {code}, and you may not have written this. It would run with all your rights: "
                f"read it, then add --trust-code."
            )
        self._known.add(location)
        if not self._quiet and launcher().rank == 0:
            say(f"runs the code {code}, which {files} names")


def _is_own(file: Path) -> bool:
    """Return whether this user wrote a settings file."""
    try:
        if file.with_name("graph.json").exists():  # It is in a run folder, which is passed on as a whole.
            return is_signed(file.read_text("utf-8"))
        return file.stat().st_uid == os.getuid()
    except (OSError, UnicodeDecodeError):
        return False


def _describe_owner(module: str) -> str:
    """Return the owner of a file of code, for a message."""
    try:
        return f" of {Path(module).owner()}" if module.endswith(".py") else ""
    except (OSError, KeyError):  # There is no such file, or its user has no name.
        return ""


def _confirm(sentence: str) -> bool:
    """Ask at a terminal."""
    if launcher().parallel or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    return click.confirm(f"dmtl: {sentence} Run it, with all your rights?", err=True)
