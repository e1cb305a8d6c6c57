"""Stored settings in today's terms, and today's settings in the terms of the digests that are stored.

A stored configuration names every setting that its release had. What was added later is completed from ``table``, so
that no later default reaches it. Digests go the other way: they leave out an added setting while it has its earlier
value, so that the names of folders, the origins of checkpoints and the keys of studies outlast the addition.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from dmtl.formats.numbers import checked
from dmtl.formats.table import FORMAT, SETTINGS

__all__ = ["UNSTORED", "completed", "format_of", "is_dump", "map_specs", "numbered", "resumed", "without_additions"]

Change = Callable[[str, dict[str, Any]], dict[str, Any]]
"""kind and spec of a component -> its new spec"""

DIGESTS = 2
"""the format whose settings are in every digest"""
UNSTORED = {"format": 3, "preprocessing": "robust"}
"""The mark of new settings. ``Config.format`` keeps its released default 3, but no run of format 3 has this pair."""
_KINDS = {
    **{kind: kind for kind in ("data", "shift", "features", "task", "partition", "topology", "algorithm")},
    "compressor": "compressor",
    "time_varying": "time-varying",
    "attack": "attack",
    "poison": "poison",
}
_SPEC_KEYS = (*_KINDS, "screen", "byzantine")
_ALWAYS = frozenset(
    "name data tasks test held_out standardise stream private topology weights algorithm screen byzantine rounds stop "  # noqa: SIM905
    "eval_every seed dtype ranks link splits join slow pace max_age seconds transport force on_failure patience "
    "checkpoint_every out overwrite stall_warn trace".split()
)
"""the settings in each configuration that format 1 or 2 has written"""
_EDITED = 5
"""how many of them a user may have deleted from such a file"""


def is_dump(raw: Mapping[str, Any]) -> bool:
    """Return whether nearly all settings are named, as in a file that dmtl has written."""
    return len(_ALWAYS - raw.keys()) <= _EDITED


def format_of(raw: Mapping[str, Any], where: object = "the configuration") -> int:
    """Return the format of settings: by their number, else by their shape. Those written by hand have today's."""
    if "format" in raw:
        number = checked(raw["format"], where)
        return FORMAT if all(raw.get(key) == value for key, value in UNSTORED.items()) else number
    if not is_dump(raw) or any(value is None for value in raw.values()):  # TOML has no None
        return FORMAT
    return 2 if raw.keys() & {"tune", "start_from", "place", "timeline"} else 1


def numbered(raw: Mapping[str, Any], where: object = "the configuration") -> dict[str, Any]:
    """Return settings with the number of their format, which overriding some of them no longer hides.

    Raises ResultsError for a newer format.
    """
    number = {"format": format_of(raw, where)}
    return {**number, **raw, **number}  # The number is the first key.


def completed(raw: Mapping[str, Any], number: int) -> dict[str, Any]:
    """Return settings of that format with all that it did not have."""
    settings = map_specs(raw, _of_format_1) if number == 1 else dict(raw)
    for later in range(number + 1, FORMAT + 1):
        added = SETTINGS.get(later, {})
        settings = map_specs({**added.get("config", {}), **settings}, partial(_complete_spec, added))
    return settings


def resumed(stored: Mapping[str, Any], before: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return what replaces the ``stored`` settings of an earlier format when its run resumes; None: they stay.

    ``before`` are the same in today's terms, and ``now`` those of the resumed run. Only what the user has changed, such
    as the number of rounds, is written, so the file keeps its format.
    """
    unwritten = (*_SPEC_KEYS, "out", "planning")
    changed = {key: value for key, value in now.items() if value != before[key] and key not in unwritten}
    return {**numbered(stored), **changed} if changed else None


def _of_format_1(kind: str, spec: dict[str, Any]) -> dict[str, Any]:
    """Return a component with what a row of the table cannot say."""
    if kind == "screen" and spec["name"] in ("balance", "sketch-guard"):
        return {"stop" if key == "horizon" else key: value for key, value in spec.items()}
    if (kind, spec["name"], spec.get("form")) == ("algorithm", "mgda", "neighbourhood"):
        return {"tolerance": 0.1, **spec}  # this form has no use for it, and refuses any other
    return spec


def _complete_spec(added: Mapping[str, Mapping[str, Any]], kind: str, spec: dict[str, Any]) -> dict[str, Any]:
    return spec | {key: value for key, value in added.get(f"{kind} {spec['name']}", {}).items() if key not in spec}


def without_additions(plain: Mapping[str, Any]) -> dict[str, Any]:
    """Return today's settings without the added ones that have their earlier values."""
    settings = dict(plain)
    for later in range(DIGESTS + 1, FORMAT + 1):
        added = SETTINGS.get(later, {})
        settings = map_specs(_without(added.get("config", {}), settings), partial(_component_without, added))
    return settings


def _component_without(added: Mapping[str, Mapping[str, Any]], kind: str, spec: dict[str, Any]) -> dict[str, Any]:
    return _without(added.get(f"{kind} {spec['name']}", {}), spec)


def _without(earlier: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out what has its earlier value. What is not given has today's default, and is marked by None."""
    whole = {**dict.fromkeys(earlier), **given}
    return {key: value for key, value in whole.items() if key not in earlier or value != earlier[key]}


def map_specs(raw: Mapping[str, Any], change: Change) -> dict[str, Any]:
    """Return settings in which each component that is a table is changed, also those inside other components."""
    settings = {key: _change(_KINDS[key], value, change) if key in _KINDS else value for key, value in raw.items()}
    if isinstance(chain := raw.get("screen"), list | tuple):
        kinds = ["pre-screen"] * (len(chain) - 1) + ["screen"]
        settings["screen"] = [_change(kind, spec, change) for kind, spec in zip(kinds, chain, strict=False)]
    if isinstance(groups := raw.get("byzantine"), list | tuple):
        settings["byzantine"] = [map_specs(group, change) if isinstance(group, Mapping) else group for group in groups]
    return settings


def _change(kind: str, spec: Any, change: Change) -> Any:
    if not (isinstance(spec, Mapping) and isinstance(spec.get("name"), str)):
        return spec
    inner = "attack" if kind == "attack" else "penalty"
    return change(kind, {key: _change(inner, value, change) for key, value in spec.items()})
