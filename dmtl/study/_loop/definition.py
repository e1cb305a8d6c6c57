"""The script or function that a study runs, and the arguments that it takes.

A run of a loop has the settings of any other run, but its ``data`` name the loop and its arguments. An *own setting* is
an argument that only the loop gets. It keeps its name, even if that is an option of dmtl or a synonym of one.
"""

from __future__ import annotations

import inspect
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.inputs.own_code import follow_imports, locate_code
from dmtl.peer.options import OPTIONS_FLAG

LOOP_DATA = "own-loop"
"""The name of the ``data`` of such a run."""
LOOP = "loop"
"""The entry of a run's setup that names its loop."""
LOOP_ARGUMENTS = "loop_arguments"
"""The entry of a run's setup with the varied arguments of its loop."""
UNSEEDED = "loop_without_seed"
"""The entry that a run's setup has if its loop takes no seed."""
NETWORK_SETTINGS = ("seed", "ranks", "algorithm", "screen", "topology", "byzantine", "attack")
"""The settings that ``join`` gets from the study, even if the loop takes them too."""
EXAMPLE = "--script 'train.py --seed {seed}'"
_PLACEHOLDER = re.compile(r"\{([A-Za-z_][\w-]*)\}")


class StudiedLoop(NamedTuple):
    """A script or a function that calls ``dmtl.join``."""

    text: str
    """The script with its arguments and placeholders, or the name of the function."""
    parameters: tuple[str, ...]
    """The names of its placeholders or parameters."""
    function: Callable[..., Any] | None = None
    values: Mapping[str, Mapping[str, Any]] = MappingProxyType({})
    """For each parameter that the study fills, except the seed, its values by their labels."""
    seconds: float = 0.0
    """The time limit of each run of a script, or 0."""

    @property
    def path(self) -> str:
        """The file of a script, or an empty string for a function."""
        return "" if self.function else shlex.split(self.text)[0]

    @property
    def label(self) -> str:
        """The name of the loop's own method in a table."""
        return self.text if self.function else Path(self.path).name

    @property
    def own_names(self) -> tuple[str, ...]:
        """The names that stand for own settings."""
        return tuple(name for name in self.parameters if name not in NETWORK_SETTINGS)

    def make_data_spec(self, labels: Mapping[str, Any]) -> dict[str, Any]:
        """Return the setting ``data`` of the run with these labels. A script's arguments are texts, others labels."""
        arguments = {name: labels.get(name, next(iter(values))) for name, values in self.values.items()}
        spec = {"name": LOOP_DATA, "text": self.text, "is_seeded": "seed" in self.parameters}
        if self.function:
            return spec | {"arguments": arguments}
        texts = {name: str(self.values[name][label]) for name, label in arguments.items()}
        return spec | {"arguments": texts, "path": self.path}

    def list_words(self, raw_config: Mapping[str, Any]) -> list[str]:
        """Return the file and the arguments of a run's script. A value stays one word, whatever it contains."""
        texts = {**raw_config["data"]["arguments"], "seed": str(raw_config["seed"])}
        return [
            _PLACEHOLDER.sub(lambda match: texts[normalise_name(match[1])], word) for word in shlex.split(self.text)
        ]

    def make_keywords(self, raw_config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments of a run's function."""
        keywords = {name: self.values[name][label] for name, label in raw_config["data"]["arguments"].items()}
        return keywords | ({"seed": raw_config["seed"]} if "seed" in self.parameters else {})


def normalise_name(name: str) -> str:
    """Return the name of an option with underscores for its hyphens."""
    return name.strip().replace("-", "_")


def read_script(text: Any) -> StudiedLoop:
    """Return the loop of a script with its arguments, or raise ConfigError if it cannot be started."""
    try:
        path, *arguments = shlex.split(text) if isinstance(text, str) else []
    except ValueError:
        raise ConfigError(f"the script is {text!r}. Give one text with balanced quotes, as in {EXAMPLE}.") from None
    if not path.endswith(".py"):
        raise ConfigError(f"the script begins with {path!r}. Begin with its Python file, as in {EXAMPLE}.")
    if not Path(path).is_file():
        raise ConfigError(f"there is no script {path!r} in {Path.cwd()}. Give its path from here.")
    if OPTIONS_FLAG in arguments:
        raise ConfigError(f"the script has {OPTIONS_FLAG}. Give the options after it to the study.")
    return StudiedLoop(text, tuple(dict.fromkeys(map(normalise_name, _PLACEHOLDER.findall(text)))))


def read_function(train: Any) -> StudiedLoop:
    """Return the loop of a function, or raise ConfigError if it is none."""
    if not callable(train):
        raise ConfigError(f"train is of type {type(train).__name__}. Give a function, or a script as a text.")
    parameters = inspect.signature(train).parameters.values()
    names = [entry.name for entry in parameters if entry.kind in (entry.POSITIONAL_OR_KEYWORD, entry.KEYWORD_ONLY)]
    name = getattr(getattr(train, "func", train), "__name__", "")
    return StudiedLoop(name if name.isidentifier() else "train", tuple(names), train)


def is_loop(settings: Mapping[str, Any]) -> bool:
    """Return whether the settings or the setup of a run are those of a loop."""
    data = settings.get("data")
    return LOOP in settings or (isinstance(data, Mapping) and data.get("name") == LOOP_DATA)


def list_own_names(runs: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the names of the own settings of all runs with these settings."""
    return {name for run in runs if is_loop(run) for name in run["data"]["arguments"]}.difference(NETWORK_SETTINGS)


def list_script_files(settings: Mapping[str, Any]) -> list[str]:
    """Return the script of a run and the user's files that it imports, or no files if the run has no script."""
    if not (is_loop(settings) and (path := settings["data"].get("path"))):
        return []
    sys.path.insert(0, os.path.dirname(os.path.realpath(path)))  # As in the ranks, which run the script.
    try:
        return [*follow_imports(locate_code(path))]
    finally:
        del sys.path[0]
