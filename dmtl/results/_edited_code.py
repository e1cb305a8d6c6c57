"""Tells an edit of the user's code from a change of data or graph, when a run resumes.

``Plan.data_identity`` hashes them together. So the 'start' events of a run that names Python files also have the hash
of each file, and that of the other inputs. Runs of formats before 12 lack these, and their cause stays unknown.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import msgspec

from dmtl._inputs.text import join_first_items
from dmtl.core.errors import ResultsError
from dmtl.experiment._checked_run import hash_data_without_code
from dmtl.experiment.plan import Plan
from dmtl.experiment.user_code import list_source_files
from dmtl.formats._run_files import ChosenFiles
from dmtl.results.checkpoints import check_same_inputs

__all__ = ["check_inputs_and_code", "describe_code"]


def describe_code(plan: Plan) -> dict[str, Any]:
    """Return the fields of a 'start' event that ``check_inputs_and_code`` reads. A run without code has none."""
    hashes = _hash_source_files(plan)
    return {"code_hashes": hashes, "data_hash": hash_data_without_code(plan)} if hashes else {}


def check_inputs_and_code(files: ChosenFiles, plan: Plan, is_forced: bool) -> list[str]:
    """Raise ResultsError if data, graph or code have changed. If ``is_forced``, return a warning for edited code.

    The code is compared with that of the latest start, so each edit needs consent once.
    """
    hashes = _hash_source_files(plan)
    if not hashes:
        check_same_inputs(files.folder, plan, files)
        return []
    change = _describe_change(files, plan, hashes)
    if change and not is_forced:
        raise ResultsError(
            f"--resume {files.folder}: {change}. Bring back the files that the run read, or add --force to go on from "
            f"its models with the present ones."
        )
    return [f"{change}. The run goes on from models that the earlier files gave."] if change else []


def _describe_change(files: ChosenFiles, plan: Plan, hashes: dict[str, str]) -> str:
    """Return a clause that names the edited code, if any. Raises ResultsError if other inputs are known to differ."""
    data_hash, stored_hashes = files.latest_hashes
    if not data_hash:
        try:
            check_same_inputs(files.folder, plan, files)
        except ResultsError:
            return f"the code in {join_first_items([*hashes], 4)}, the data or the graph has changed"
        return ""
    if data_hash != hash_data_without_code(plan):
        raise ResultsError(
            f"--resume {files.folder}: data or graph are not those of that run. Bring back the files it read."
        )
    edited_files = [path for path, digest in hashes.items() if stored_hashes.get(path) != digest]
    return f"the code in {join_first_items(edited_files, 4)} has changed" if edited_files else ""


def _hash_source_files(plan: Plan) -> dict[str, str]:
    paths = list_source_files(msgspec.to_builtins(plan.config))
    return {path: hashlib.sha256(Path(path).read_bytes()).hexdigest() for path in paths}
