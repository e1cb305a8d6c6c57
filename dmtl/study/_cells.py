"""The settings of one cell of a study, and the check that they contain its labels."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.peer.join import AVERAGE
from dmtl.planner.methods.default_method import choose_study_method
from dmtl.settings.config import Config
from dmtl.settings.registry import list_component_names, look_up_alias
from dmtl.settings.settings import CONFIG, VARIED, Entry, Resolution, describe_override, list_entries, read_spec
from dmtl.settings.shorthands import SHORTHANDS, make_unknown_setting_error
from dmtl.study._loop.cells import adapt_to_loop
from dmtl.study._stated import format_setting
from dmtl.study.grid import Study

NONE = "none"
"""The value that leaves an option out. With the attack 'none', no rank is Byzantine."""
_OPTIONAL_SETTINGS = (
    *("attack", "poison", "compressor", "features", "shift", "time_varying", "private", "tune", "stop", "start_from"),
    *("link", "splits", "join", "slow"),
)
"""The settings that are removed if their value is 'none', because they have no other value that switches them off."""
THREATS = ("attack", "poison")
SCALING_ADVICE = (
    "Start a job for each number, and compare them: for n in 1 2 4; do mpirun -n $n dmtl run --ranks 8 --timeline "
    "--out p$n; done; dmtl report p1 p2 p4 --plot scaling"
)

Reader = Callable[[Sequence[Entry]], Resolution]
"""A function that merges the entries of a run into its settings."""


def read_cell(
    study: Study, labels: Mapping[str, Any], read_options: Reader, notes: list[str] | None = None
) -> dict[str, Any]:
    """Return the raw configuration of the run that has these ``labels``, or raise ConfigError if one would be false.

    A sentence is added to ``notes`` for each other value that the user has given and the run does not have.
    """
    all_labels = labels
    if study.loop:
        labels = {name: label for name, label in labels.items() if name not in study.loop.own_names}
    entries = _list_cell_entries(study, labels)
    settings, overrides = read_options(entries)
    counting = {entry.key: entry for entry in sorted(entries, key=lambda entry: entry.priority)}
    varied_keys = {entry.key for entry in entries if entry.priority == VARIED and entry.value is not None}
    lost_origins = {entry.origin for entry, _ in overrides}
    omitted = {
        key: entry for key, entry in counting.items() if entry.value is None and entry.origin not in lost_origins
    }
    if "attack" in omitted and "poison" not in {*varied_keys, *omitted}:
        omitted["poison"] = omitted["attack"]._replace(origin="the attack 'none'")
        overrides += [(counting["poison"], omitted["poison"])] if "poison" in counting else []
    if absent_threats := dict.fromkeys(omitted.keys() & THREATS):
        groups = [group | absent_threats for group in settings.pop("byzantine", ())]
        if active_groups := [group for group in groups if any(map(group.get, THREATS))]:
            settings["byzantine"] = active_groups
        elif groups and labels.keys().isdisjoint(absent_threats):
            overrides.append((counting["byzantine"], omitted[min(absent_threats)]._replace(key="byzantine")))
    is_control = varied_keys & {*THREATS} and not (settings.get("byzantine") or varied_keys & {"byzantine", "config"})
    if is_control and notes is not None:
        notes.append(f"no rank is Byzantine, so the varied {min(varied_keys & {*THREATS})} does not act.")
    for entry, later in overrides:
        if entry.priority == VARIED:
            raise ConfigError(
                f"{later.origin} is {format_setting(later.value) or NONE}, so a run would not have {entry.origin}, "
                f"{format_setting(entry.value) or NONE}. Leave out one of the two."
            )
        if notes is not None:
            notes.append(describe_override(entry, later, settings))
    method = read_spec(settings, "algorithm")["name"]
    if "screen" in varied_keys and (alias := look_up_alias("algorithm", method)) and alias.screen:
        raise ConfigError(f"the algorithm {method!r} includes its screen. Compare screens with {alias.component!r}.")
    settings = {key: value for key, value in settings.items() if key not in (*omitted, "config")}
    if study.loop:
        return adapt_to_loop(settings, study.loop, all_labels, omitted)
    return settings | choose_study_method(settings, varied_keys)


def _list_cell_entries(study: Study, labels: Mapping[str, Any]) -> list[Entry]:
    """Return the entries of all sources for one run. METHOD/SCREEN is split, and an optional 'none' becomes None."""
    varied_entries = list_entries({name: study.get_value(name, label) for name, label in labels.items()}, VARIED)
    config_entries = study.configs.get(labels.get("config") or next(iter(study.configs), ""), ())
    allowed_keys = {*Config.__struct_fields__, *THREATS, *SHORTHANDS}
    entries = []
    for entry in (*config_entries, *study.fixed, *varied_entries):
        word = entry.value if isinstance(entry.value, str) and not entry.is_assignment else ""
        is_shared = not (
            entry.is_assignment or entry.key in labels or (entry.priority == CONFIG and "config" in labels)
        )
        if (is_shared and entry.key in ("over", "seeds")) or (entry.key == "attack" and word == "standard"):
            continue
        key = entry.path[0] if entry.is_assignment else entry.key
        if key not in allowed_keys and not (key == "config" and word and entry.priority > CONFIG):
            if key == "processes":
                raise ConfigError(f"a study does not choose the number of processes. {SCALING_ADVICE}")
            example = " A component's setting varies with its name: partition=dirichlet:alpha=0.1,dirichlet:alpha=1."
            raise make_unknown_setting_error(key, allowed_keys, example * (key in labels))
        entries.append(entry._replace(value=None) if word == NONE and key in _OPTIONAL_SETTINGS else entry)
    options = {entry.key: entry for entry in entries if not entry.is_assignment}
    if (stated := options.get("algorithm")) and isinstance(stated.value, str):
        method, screen = split_method_and_screen(stated.value)
        if screen and "screen" in options and options["screen"].priority > CONFIG:
            raise ConfigError(f"the algorithm {stated.value!r} names its screen. Leave out the setting 'screen'.")
        entries = [entry._replace(value=method) if entry is stated else entry for entry in entries]
        entries += [Entry(stated.priority, f"the screen of {stated.origin}", "screen", screen)] * bool(screen)
    return entries


def split_method_and_screen(text: str) -> tuple[str, str]:
    """Split METHOD/SCREEN into its parts. The screen is empty if every slash belongs to a path or a setting."""
    screens = {"auto", *list_component_names("screen"), *list_component_names("pre-screen")}
    for slash in re.finditer(r"/(?!t/)", text):  # A step size may be 3/t.
        method = text[: slash.start()]
        screen = text[slash.end() :]
        is_method = ":" in method or (
            method in (*list_component_names("algorithm"), AVERAGE) and not Path(text.partition(":")[0]).is_file()
        )
        is_user_screen = is_method and method.count("(") == method.count(")") and re.match(r"[^:,=()]+:[^\W\d]", screen)
        name = re.split("[:+]", screen)[0]
        is_alias = look_up_alias("screen", name) or look_up_alias("pre-screen", name)
        if method and (name in screens or is_alias or is_user_screen):
            return method, screen
    return text, ""
