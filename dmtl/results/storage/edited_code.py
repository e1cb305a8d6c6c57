"""Tells an edit of the user's code from a change of data or graph, when a run resumes.

``Plan.data_identity`` hashes them together. So the 'start' events of a run that names Python files also have the hash
of each file, and that of the other inputs. Runs of formats before 12 lack these, and their cause stays unknown.
"""

from __future__ import annotations

import hashlib
from os.path import realpath, relpath
from pathlib import Path
from typing import Any

import msgspec

from dmtl.core.errors import ResultsError
from dmtl.formats._run_files import ChosenFiles
from dmtl.inputs.own_code import follow_imports, locate_code
from dmtl.inputs.text import join_first_items
from dmtl.planner.checked_run import hash_data_without_code
from dmtl.planner.plan import Plan
from dmtl.results.storage.checkpoints import check_same_inputs
from dmtl.settings.stored_code import list_import_paths
from dmtl.settings.user_code import list_source_files

_EARLIER_MODELS = "The run goes on from models that the earlier files gave."


def describe_code(plan: Plan) -> dict[str, Any]:
    """Return the fields of a 'start' event that ``check_inputs_and_code`` reads. A run without code has none."""
    hashes, imported_hashes = _hash_source_files(plan), _hash_imported_files(plan)
    fields = {"code_hashes": imported_hashes | hashes} if hashes or imported_hashes else {}
    return {**fields, "data_hash": hash_data_without_code(plan)} if hashes else fields


def check_inputs_and_code(files: ChosenFiles, plan: Plan, is_forced: bool) -> list[str]:
    """Raise ResultsError if data, graph or code have changed. If ``is_forced``, return a warning for edited code.

    The code is compared with that of the latest start, so each edit needs consent once. An edit of an imported file
    only warns. Such a file is recognised by its name, since the project may have moved.
    """
    hashes, stored_hashes = _hash_source_files(plan), files.latest_hashes[1]
    names = {Path(path).name for path in stored_hashes}
    warnings = [
        f"the imported code in {path} has changed. {_EARLIER_MODELS}"
        for path, digest in _hash_imported_files(plan).items()
        if Path(path).name in names and digest not in stored_hashes.values()
    ]
    if not hashes:
        check_same_inputs(files.folder, plan, files)
        return warnings
    change = _describe_change(files, plan, hashes)
    if change and not is_forced:
        raise ResultsError(
            f"--resume {files.folder}: {change}. Bring back the files that the run read, or add --force to go on from "
            f"its models with the present ones."
        )
    return [f"{change}. {_EARLIER_MODELS}"] * bool(change) + warnings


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
        check_same_inputs(files.folder, plan, files)  # It also knows the digests of earlier formats.
    edited_files = [path for path, digest in hashes.items() if stored_hashes.get(path) != digest]
    return f"the code in {join_first_items(edited_files, 4)} has changed" if edited_files else ""


def _hash_source_files(plan: Plan) -> dict[str, str]:
    paths = list_source_files(msgspec.to_builtins(plan.config))
    return {path: hashlib.sha256(Path(path).read_bytes()).hexdigest() for path in paths}


def _hash_imported_files(plan: Plan) -> dict[str, str]:
    locations = {path.rpartition(":")[0] for path in list_import_paths(msgspec.to_builtins(plan.config))}
    code = follow_imports(file for location in locations for file in locate_code(location))
    named_files = {realpath(location) for location in locations}
    return {relpath(file): hashlib.sha256(code[file]).hexdigest() for file in sorted(code.keys() - named_files)}
