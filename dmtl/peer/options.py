"""Settings of a user's script from outside it: the variable ``DMTL_OPTIONS``, and what follows ``--dmtl``.

``import dmtl`` loads this module if the mark is there, so it imports nothing that takes time.
"""

from __future__ import annotations

import os
import shlex
import sys
from typing import Any

from dmtl.core.errors import ConfigError

__all__ = ["MARK", "VARIABLE", "read_options", "take_from_command_line"]

MARK = "--dmtl"
"""what follows it on the command line are options of ``dmtl run``, and ``--method``"""
VARIABLE = "DMTL_OPTIONS"
"""the environment variable with such options"""

_taken: list[str] = []


def take_from_command_line() -> None:
    """Take the mark and what follows it out of ``sys.argv``, so that the script's own parser does not see them."""
    # While "python -m NAME" looks for its module, the name is in the original arguments only.
    program = sys.orig_argv[-len(sys.argv)].removeprefix("-m") if sys.argv[0] == "-m" else sys.argv[0]
    if os.path.basename(program) != "dmtl":  # whose commands pass the options on to a script
        index = sys.argv.index(MARK)
        _taken[:] = sys.argv[index + 1 :]
        del sys.argv[index:]


def read_options() -> list[dict[str, Any]]:
    """Return the options of the environment and those of the command line by their names; the later ones override."""
    try:
        environment = shlex.split(os.environ.get(VARIABLE, ""))
    except ValueError as error:
        raise ConfigError(f"{VARIABLE}: {error}. Write options as on a command line: '--screen median'.") from None
    command_line = sys.argv[sys.argv.index(MARK) + 1 :] if MARK in sys.argv else _taken
    return [_parse(words, where) for words, where in ((environment, f"{VARIABLE}="), (command_line, MARK)) if words]


def _parse(words: list[str], where: str) -> dict[str, Any]:
    from dmtl.experiment.options import parsed

    run_options = []
    method = {}
    remaining = iter(words)
    for word in remaining:
        name, equals, value = word.partition("=")
        if name != "--method":
            run_options.append(word)
        elif text := value if equals else next(remaining, ""):
            method = {"method": text}
        else:
            raise ConfigError(f"after {where}: --method needs a name, as in --method auto.")
    return parsed(run_options, where) | method
