"""The definition of a study, with the settings that vary and those that are fixed."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import product
from types import MappingProxyType
from typing import Any, NamedTuple

from dmtl._inputs.files import read_input
from dmtl.core.errors import ConfigError
from dmtl.experiment.options import SYNONYMS, add_experiment_options

__all__ = ["Study", "generate_combinations", "name_setting", "parse_over", "read_study"]

_RESERVED_SETTINGS = ("out", "name", "overwrite", "resume", "seed", "checkpoint_every", "trace")
"""The settings that the study chooses itself, and that the user must not give."""


class Study(NamedTuple):
    """A comparison of all combinations of some settings, each with several seeds."""

    fixed: Mapping[str, Any]
    """The options of ``dmtl run`` that all runs share, keyed by their names."""
    over: Mapping[str, Sequence[str]]
    """The values to compare for each option that varies."""
    seeds: int
    labelled: Mapping[str, Mapping[str, Any]] = MappingProxyType({})
    """For some options, the value that each of their labels in ``over`` stands for."""
    has_suite: bool = False

    def get_value(self, option: str, label: Any) -> Any:
        """Return the value of an option that has this label."""
        return self.labelled.get(option, {}).get(label, label)


def read_study(path: str, fixed: Mapping[str, Any], over: Mapping[str, Sequence[str]], seeds: int | None) -> Study:
    """Return the study of a TOML file (``path`` may be empty), overridden by options.

    The file has options of ``dmtl run``, a table ``over`` with lists of values, and ``seeds``.
    """
    content: dict[str, Any] = {}
    if path:
        try:
            content = tomllib.loads(read_input(path))
        except OSError as error:
            raise ConfigError(f"study {path!r}: {error.strerror or error}. Give the path of a TOML file.") from None
        except ConfigError:
            raise
        except ValueError as error:
            raise ConfigError(f"study {path!r} is not TOML: {error}.") from None
    file_grid, seed_count = content.pop("over", {}), content.pop("seeds", 5)
    if not isinstance(file_grid, dict) or not all(isinstance(values, list) and values for values in file_grid.values()):
        raise ConfigError(
            f"study {path!r} has no table 'over' of lists. Write [over] and algorithm = ['local', 'mocha']."
        )
    fixed_options = {name_setting(key): value for key, value in content.items()} | dict(fixed)
    varied_options = {name_setting(key): [str(value) for value in values] for key, values in file_grid.items()} | dict(
        over
    )
    if fixed_options.get("attack") == "standard":
        varied_options.setdefault("attack", ["standard"])
    if not varied_options:
        raise ConfigError("the study compares nothing. Write --over algorithm=local,laplacian.")
    if reserved_key := next((key for key in _RESERVED_SETTINGS if key in fixed_options or key in varied_options), ""):
        raise ConfigError(
            f"{reserved_key} is up to the study. Leave it out; --seeds and --out are options of the study."
        )
    seed_count = seed_count if seeds is None else seeds
    if not (isinstance(seed_count, int) and seed_count >= 1):
        raise ConfigError(f"seeds is {seed_count!r}. It is a number of at least 1.")
    # Assignments that vary come after those that do not, and replace none.
    return Study(
        {key: value for key, value in fixed_options.items() if key not in varied_options.keys() - {"assignments"}},
        varied_options,
        seed_count,
    )


def parse_over(texts: Sequence[str], option: str = "--over") -> dict[str, list[str]]:
    """Return the values in texts such as ``algorithm=local,laplacian:strength=0.1,l2=2``.

    A comma ends a value, unless what follows is a further setting of the same component. ``option`` is named in errors.
    """
    values_by_setting: dict[str, list[str]] = {}
    for text in texts:
        key, equals, values = text.partition("=")
        if not (equals and values):
            raise ConfigError(f"{option} {text!r} has no values. Write {option} algorithm=local,laplacian.")
        name = name_setting(key)
        first_part, *later_parts = values.split(",")
        parts = [first_part.strip()]
        for part in later_parts:
            if _is_continuation(name, parts[-1], part):
                parts[-1] += f",{part}"
            else:
                parts.append(part.strip())
        values_by_setting.setdefault(name, []).extend(parts)
    return values_by_setting


def generate_combinations(study: Study) -> Iterator[dict[str, Any]]:
    """Yield the values of the varied settings for each run, together with its seed."""
    for values in product(*study.over.values()):
        for seed in range(study.seeds):
            yield {**dict(zip(study.over, values, strict=True)), "seed": seed}


def name_setting(option: str) -> str:
    """Return the name of the setting of an option of ``dmtl run``, such as ``task`` for ``loss``."""
    flag = "--" + option.strip().replace("_", "-")
    name = SYNONYMS.get(flag, flag).removeprefix("--").replace("-", "_")
    return _map_flags_to_settings().get(name, name)


@cache
def _map_flags_to_settings() -> dict[str, str]:
    """Return the name of the setting for each flag of ``dmtl run``, whose dashes are stripped or become underscores."""
    options = vars(add_experiment_options(lambda: None))["__click_params__"]
    return {flag.removeprefix("--").replace("-", "_"): option.name for option in options for flag in option.opts}


def _is_continuation(setting: str, value: str, part: str) -> bool:
    """Return whether the ``part`` after a comma is a further setting of the same ``value``."""
    if value.startswith("networkx:") and sum(map(value.count, "([")) > sum(map(value.count, ")]")):
        return True
    key, equals_sign, _ = part.strip().partition("=")
    if setting in ("stop", "assignments") or not equals_sign or ":" in key:
        return False
    return setting not in ("link", "tune") or (value != "none" and f",{key}=" not in f",{value}")
