"""Whose code a command runs.

A configuration may name code, which then has all rights of the user. Code that the user names on the command line is
run, and so is that of a settings file which belongs to the user and lies in no run folder. What a stored run names
passes through ``admit_stored_code``. All other code needs ``--trust-code``, or a yes at a terminal. Under MPI nobody is
asked, because the other ranks would wait; all ranks compare what they decided.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Collection, Sequence
from pathlib import Path

import click

from dmtl._inputs.text import visible
from dmtl.cli._console import say
from dmtl.experiment._stored_code import ConsentError, admit_stored_code, is_in_run_folder
from dmtl.runtime.mpi.world import launcher

__all__ = ["Trust"]


class Trust:
    """Called with each import path before its code is run; raises ConsentError to prevent that."""

    def __init__(
        self, files: Collection[Path], typed: Sequence[str], granted: bool, quiet: bool, resumed: Path | None = None
    ) -> None:
        """``files`` have the settings, and ``typed`` is what overrides them; ``granted``: --trust-code was given.

        ``resumed`` is the configuration of the run that goes on.
        """
        self._files = [*files, resumed] if resumed else files
        self._resumed = resumed
        self._typed = {part for text in typed for part in re.split(r"[,=+()\s'\"]+", text)}
        self._granted = granted
        self._quiet = quiet
        self._known: set[str] = set()

    def __call__(self, import_path: str) -> None:
        if self._is_accepted(import_path) or not self._files:
            return
        for file in self._files:
            if file == self._resumed or is_in_run_folder(file):
                admit_stored_code(import_path, file)
            elif not _belongs_to_user(file):
                self.ask(import_path, file)
        self._accept(import_path, " and ".join(map(str, self._files)))

    def ask(self, import_path: str, file: Path) -> None:
        """Raise ConsentError unless the user agrees to run the code that somebody else's file or run names."""
        if self._is_accepted(import_path):
            return
        source = str(file if file.exists() else file.parent)
        sentence = f"{source} names the code {_describe_code(import_path)}"
        if not (self._granted or _confirm(f"{sentence}.")):
            raise ConsentError(
                f"{sentence}, and you may not have written this. It would run with all your rights: read it, then add "
                f"--trust-code."
            )
        self._accept(import_path, source)

    def _is_accepted(self, import_path: str) -> bool:
        return import_path in self._known or any(f"{part}:".startswith(f"{import_path}:") for part in self._typed)

    def _accept(self, import_path: str, source: str) -> None:
        if import_path not in self._known and not self._quiet and launcher().rank == 0:
            say(f"runs the code {_describe_code(import_path)}, which {source} names")
        self._known.add(import_path)


def _belongs_to_user(file: Path) -> bool:
    try:
        return file.stat().st_uid == os.getuid()
    except OSError:
        return False


def _describe_code(import_path: str) -> str:
    module = import_path.rpartition(":")[0]
    return visible(f"{module}{_describe_owner(module)}")


def _describe_owner(module: str) -> str:
    """Return the owner of a file of code, for a message."""
    try:
        return f" of {Path(module).owner()}" if module.endswith(".py") else ""
    except (OSError, KeyError, ValueError):  # There is no such file, or its user has no name.
        return ""


def _confirm(sentence: str) -> bool:
    """Ask at a terminal."""
    if launcher().parallel or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    return click.confirm(f"dmtl: {sentence} Run it, with all your rights?", err=True)
