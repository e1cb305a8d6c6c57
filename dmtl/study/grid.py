"""What a study compares: settings that vary, and those that do not."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import product
from types import MappingProxyType
from typing import Any, NamedTuple

from dmtl._inputs.files import read_input
from dmtl.core.errors import ConfigError
from dmtl.experiment.options import SYNONYMS, experiment

__all__ = ["Study", "combinations", "name_setting", "parse_over", "read_study"]

_REFUSED = ("out", "name", "overwrite", "resume", "seed", "checkpoint_every", "trace")
"""settings that are up to the study"""


class Study(NamedTuple):
    """A comparison."""

    fixed: Mapping[str, Any]
    """options of ``dmtl run`` by their names"""
    over: Mapping[str, Sequence[str]]
    """option -> the values to compare"""
    seeds: int
    labelled: Mapping[str, Mapping[str, Any]] = MappingProxyType({})
    """For some options, the value for which each of their texts in ``over`` stands."""

    def get_value(self, option: str, label: Any) -> Any:
        """Return the value of an option that has this label."""
        return self.labelled.get(option, {}).get(label, label)


def read_study(path: str, fixed: Mapping[str, Any], over: Mapping[str, Sequence[str]], seeds: int | None) -> Study:
    """Return the study of a TOML file (``path`` may be empty), overridden by options.

    The file has options of ``dmtl run``, a table ``over`` with lists of values, and ``seeds``.
    """
    file: dict[str, Any] = {}
    if path:
        try:
            file = tomllib.loads(read_input(path))
        except OSError as error:
            raise ConfigError(f"study {path!r}: {error.strerror or error}. Give the path of a TOML file.") from None
        except ConfigError:
            raise
        except ValueError as error:
            raise ConfigError(f"study {path!r} is not TOML: {error}.") from None
    varied, count = file.pop("over", {}), file.pop("seeds", 5)
    if not isinstance(varied, dict) or not all(isinstance(values, list) and values for values in varied.values()):
        raise ConfigError(
            f"study {path!r} has no table 'over' of lists. Write [over] and algorithm = ['local', 'mocha']."
        )
    known = {name_setting(key): value for key, value in file.items()} | dict(fixed)
    chosen = {name_setting(key): [str(value) for value in values] for key, values in varied.items()} | dict(over)
    if not chosen:
        raise ConfigError("the study compares nothing. Write --over algorithm=local,laplacian.")
    if wrong := next((key for key in _REFUSED if key in known or key in chosen), ""):
        raise ConfigError(f"{wrong} is up to the study. Leave it out; --seeds and --out are options of the study.")
    count = count if seeds is None else seeds
    if not (isinstance(count, int) and count >= 1):
        raise ConfigError(f"seeds is {count!r}. It is a number of at least 1.")
    # Assignments that vary come after those that do not, and replace none.
    return Study(
        {key: value for key, value in known.items() if key not in chosen.keys() - {"assignments"}}, chosen, count
    )


def parse_over(texts: Sequence[str], option: str = "--over") -> dict[str, list[str]]:
    """Return the values in texts such as ``algorithm=local,laplacian:strength=0.1,l2=2``.

    A comma ends a value, unless what follows is a further setting of the same component. ``option`` is named in errors.
    """
    by_key: dict[str, list[str]] = {}
    for text in texts:
        key, equals, values = text.partition("=")
        if not (equals and values):
            raise ConfigError(f"{option} {text!r} has no values. Write {option} algorithm=local,laplacian.")
        name = name_setting(key)
        first, *rest = values.split(",")
        parts = [first.strip()]
        for part in rest:
            if _continues(name, parts[-1], part):
                parts[-1] += f",{part}"
            else:
                parts.append(part.strip())
        by_key.setdefault(name, []).extend(parts)
    return by_key


def combinations(study: Study) -> Iterator[dict[str, Any]]:
    """Yield the chosen values of each run, with its seed."""
    for values in product(*study.over.values()):
        for seed in range(study.seeds):
            yield {**dict(zip(study.over, values, strict=True)), "seed": seed}


def name_setting(option: str) -> str:
    """Return the name of the setting of an option of ``dmtl run``, such as ``task`` for ``loss``."""
    flag = "--" + option.strip().replace("_", "-")
    name = SYNONYMS.get(flag, flag).removeprefix("--").replace("-", "_")
    return _list_options().get(name, name)


@cache
def _list_options() -> dict[str, str]:
    options = vars(experiment(lambda: None))["__click_params__"]
    return {flag.removeprefix("--").replace("-", "_"): option.name for option in options for flag in option.opts}


def _continues(setting: str, value: str, part: str) -> bool:
    """Return whether the ``part`` after a comma is a further setting of the same ``value``."""
    head, assigned, _ = part.strip().partition("=")
    if setting in ("stop", "assignments") or not assigned or ":" in head:
        return False
    return setting not in ("link", "tune") or (value != "none" and f",{head}=" not in f",{value}")
