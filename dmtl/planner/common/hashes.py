"""The hashes by which processes, checkpoints and resumed runs recognise that they belong to the same run.

Run folders store these hashes, so the bytes that go into them must not change.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from dmtl.formats.migration import migrate_settings
from dmtl.settings.config import Config, hash_settings, parse_config, select_result_settings
from dmtl.settings.user_code import list_source_files


def hash_inputs(config: Config, graph: str, rows: str, with_code: bool = True) -> str:
    """Hash the graph and the rows, both given as text, with the graph's schedule file and the user's source files."""
    digest = hashlib.sha256((graph + rows).encode())
    if schedule := (config.time_varying or {}).get("path"):
        digest.update(Path(schedule).read_bytes())
    for path in list_source_files(msgspec.to_builtins(config)) if with_code else ():
        digest.update(Path(path).read_bytes())
    return digest.hexdigest()


def hash_run(config: Config, ranks: int, inputs_hash: str) -> str:
    """Hash everything that affects a node's state. A resumed run may change its length and evaluation interval."""
    settings = {**select_result_settings(config), "rounds": 0, "eval_every": 0, "ranks": ranks}
    return hash_settings((settings, inputs_hash))


def hash_stored_run(settings: Mapping[str, Any], inputs_hash: str) -> str:
    """Return ``hash_run`` for the settings in a run folder, without reading data or importing code."""
    config = parse_config(migrate_settings(settings))
    return hash_run(config, config.ranks, inputs_hash)


def hash_job(config: Config, inputs_hash: str) -> str:
    """Hash the settings and inputs that all processes of a job must share.

    With ``--out`` the path of the data is left out, so that each process may read its own copy from another path.
    """
    settings = select_result_settings(config)
    # Without --out the name of the run folder is derived from the data path, so the paths must be equal.
    if config.out and "path" in settings["data"]:
        settings["data"] = {**settings["data"], "path": ""}
    return hash_settings((settings, inputs_hash))
