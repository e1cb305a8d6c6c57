"""The stored files of a study. Each names the release that wrote it, except those of releases up to 0.22.0."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from dmtl.formats.migration import drop_retired_settings
from dmtl.formats.numbers import check_format_number
from dmtl.formats.table import FORMAT

GRID_FILE = "study.json"
"""The file that says what a study compares."""
ALL_RANKS = "all ranks"
"""The trait of a study whose stored cells score all honest ranks of each run, and not the same ones."""
SEPARATE_GRAPHS = "separate graphs"
"""The trait of a study whose stored cells are not narrowed to the ranks that are honest on every graph."""
UNRECORDED_SPLIT = "unrecorded split"
"""The trait of a study that has not recorded whether its data bring their own test rows."""
_LAST_FORMAT_BY_TRAIT = {ALL_RANKS: 8, SEPARATE_GRAPHS: 12, UNRECORDED_SPLIT: 11}


def is_study(folder: str) -> bool:
    """Return whether a folder has the results of a study."""
    return Path(folder, GRID_FILE).is_file()


def encode_grid(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of a study's list of runs."""
    return {"format": FORMAT} | {name: value for name, value in fields.items() if name != "traits"}


def migrate_grid(content: Mapping[str, Any], source: object) -> dict[str, Any]:
    """Return the fields of a stored list of runs as today's. Raise ResultsError if its format cannot be read."""
    number = check_format_number(content.get("format", 2), source)
    traits = [trait for trait, last_format in _LAST_FORMAT_BY_TRAIT.items() if number <= last_format]
    settings = {key: _migrate_run_settings(run, number) for key, run in content.get("settings", {}).items()}
    return {"release": None, "references": {}, **content, "settings": settings, "traits": traits}


def _migrate_run_settings(stored: Mapping[str, Any], number: int) -> dict[str, Any]:
    """Return the stated settings of a stored run, with the method and the graph that it had by default."""
    settings = drop_retired_settings(stored)
    if number >= 21:
        return settings
    method = settings.get("algorithm", "diffusion")
    word, colon, arguments = str(method["name"] if isinstance(method, Mapping) else method).partition(":")
    name = {"gossip": "diffusion", "primal-dual": "pdmm"}.get(word, word) + colon + arguments
    return {
        "topology": "ring",
        **settings,
        "algorithm": {**method, "name": name} if isinstance(method, Mapping) else name,
    }


def migrate_study_run(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored run of a study as today's."""
    fields: dict[str, Any] = {"release": None, **record}
    fields.pop("is_judged_whole", None)
    if fields["release"] is None:  # A run on MPI ranks may have the date of its last event as 'time'.
        fields["rows"] = [
            {name: value for name, value in dict(row).items() if not (name == "time" and (value or 0) > 1e9)}
            for row in record["rows"]
        ]
    if key := next((str(key) for key in fields.get("taken", ()) if str(key).startswith("capacity ")), ""):
        fields["capacity"] = key.removeprefix("capacity ")
        fields["taken"] = {owner: settings for owner, settings in dict(fields["taken"]).items() if owner != key}
    return fields
