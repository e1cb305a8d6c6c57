"""One study in each folder: the choice of the folder, and the removal of outputs that no longer show its study.

A study extends another if it has all of its combinations and seeds. Combinations are recognised by their stated
settings, since a further value or a changed file can change the keys of all runs.
"""

from __future__ import annotations

import glob
import hashlib
from collections.abc import Callable, Collection, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from dmtl.core.errors import ResultsError
from dmtl.formats.table import FORMAT
from dmtl.results.folder import translate_write_errors
from dmtl.results.report._canvas import locate_caption
from dmtl.study._cells import Reader
from dmtl.study._files import IMPORTS_SUFFIX
from dmtl.study._outputs import NOTES_FILE, RESULTS_FILE, write_outputs
from dmtl.study._planning import hash_cells, plan_study, read_finished_runs
from dmtl.study._plots.course import load_course
from dmtl.study._results import GRID_FILE, Grid, read_format, read_grid
from dmtl.study._suite import STANDARD_ATTACKS
from dmtl.study.grid import Study
from dmtl.study.runs import RUNS_FILE, Done, read_stored_runs, store_run
from dmtl.study.statistics import Table

__all__ = [
    "PAGE_FILE",
    "adopt_former_runs",
    "choose_folder",
    "copy_run",
    "find_runs_beside",
    "finish_folder",
    "keep_former_keys",
    "prepare_folder",
]

PAGE_FILE = "study.html"
_UNCHECKED_NOTE = (
    "Runs of an earlier release stay, although it did not check the files that your code imports from other folders. "
    "If you have edited these since, repeat the study with another --out."
)
_MAX_TAKEOVERS = 5
_FIGURES = ("figure", "convergence", "gap", "relations", "features", "trust", "breakdown", "spectral-gap")


def choose_folder(first_choice: Path, study: Study, read_options: Reader, mpi: bool) -> Path:
    """Return the folder of a study that this one extends, or else ``first_choice`` if it is free, or a new one.

    The new name follows from the settings, so that the parts of a study agree on it without communication.
    """
    grids = {folder: grid for folder in _list_folders(first_choice) if (grid := _read_grid_if_possible(folder))}
    if not grids:
        return first_choice

    @cache
    def list_cells(format_version: int) -> list[str]:
        return hash_cells(study.for_format(format_version), read_options, mpi)

    @cache
    def list_keys(format_version: int) -> Collection[str]:
        return plan_study(study, format_version, read_options, is_part=True, mpi=mpi).grid.settings.keys()

    for folder in sorted(grids, key=lambda folder: -len(grids[folder].runs)):
        grid = grids[folder]
        version = read_format(folder)
        if _has_all_cells(grid, list_cells(version), study.seeds) or _has_all_runs(grid, list_keys(version)):
            return folder
    folder = first_choice
    while folder in grids:
        digest = hashlib.sha256(repr((folder.name, list_cells(FORMAT), study.seeds)).encode()).hexdigest()
        folder = first_choice.with_name(f"{first_choice.name}-{digest[:8]}")
    return folder


def _list_folders(first_choice: Path) -> list[Path]:
    return [first_choice, *sorted(first_choice.parent.glob(f"{glob.escape(first_choice.name)}-{'[0-9a-f]' * 8}"))]


def find_runs_beside(first_choice: Path, runs: Mapping[str, Any], format_version: int) -> dict[str, tuple[Path, Done]]:
    """Return those ``runs`` that a study of the same format has finished in or beside a folder, with their folder."""
    return {
        key: (folder, run)
        for folder in _list_folders(first_choice)
        if (folder / GRID_FILE).is_file() and read_format(folder) == format_version
        for key, run in read_finished_runs(folder, runs).items()
        if not run.has_failed
    }


def copy_run(found_runs: Mapping[str, tuple[Path, Done]], study: Path, key: str, raw_config: Mapping[str, Any]) -> Done:
    """Return one of the ``found_runs`` instead of computing it, and copy its curves into the folder ``study``."""
    folder, run = found_runs[key]
    if course := load_course(folder, key):
        course.write(study, key)
    return run


def prepare_folder(folder: Path, grid: Grid, format_version: int, has_pending_runs: bool) -> list[str]:
    """Store the grid, and delete the outputs that it outdates. Return a sentence if the study has changed.

    The runs stay, and so do figures to which the user has given a name.
    """
    former = _read_grid_if_possible(folder)
    is_outdated = former is not None and (has_pending_runs or not _has_same_runs(former, grid))
    if is_outdated:
        _delete_outputs(folder)
    grid.write(folder, format_version)
    if is_outdated:  # A study that has just ended may have written them again.
        _delete_outputs(folder)
    seeds = len({labels["seed"] for labels in grid.runs.values()})
    if not former or _has_all_cells(former, grid.cells, seeds) or _has_all_runs(former, grid.settings):
        former_attacks = former.over["attack"] if former and former.has_suite and grid.has_suite else STANDARD_ATTACKS
        new_attacks = ", ".join(name for name in STANDARD_ATTACKS if name not in former_attacks)
        growth = f"the suite 'standard' has grown by {new_attacks} since this study began."
        return [growth] * bool(new_attacks) + [_UNCHECKED_NOTE] * (_UNCHECKED_NOTE in grid.notes)
    return [
        f"{folder} held another study, whose table and figures are replaced. Its runs stay, so starting it again "
        "there restores its table."
    ]


def finish_folder(
    folder: Path, grid: Grid, format_version: int, finished_runs: Mapping[str, Done], has_paper: bool = True
) -> tuple[Table | None, list[str]]:
    """Do the work of ``write_outputs``, and take the folder back from any study that has begun there meanwhile."""
    warnings = []
    for _ in range(_MAX_TAKEOVERS):
        table, run_warnings = write_outputs(folder, grid, finished_runs, has_paper)
        if (present := _read_grid_if_possible(folder)) and _has_same_runs(present, grid):
            break
        prepare_folder(folder, grid, format_version, has_pending_runs=True)
        warnings = [f"another study has used {folder} meanwhile. The folder shows the one that ends last."]
    return table, [*warnings, *run_warnings]


def keep_former_keys(folder: Path, grid: Grid) -> Grid:
    """Return the grid with the keys under which releases up to 0.20.0 have stored its runs in a folder.

    These keys leave out the code that is imported from other folders. Such a run stays until that code is next edited.
    """
    former_keys = {key: IMPORTS_SUFFIX.sub("", key) for key in grid.settings if IMPORTS_SUFFIX.search(key)}
    former = _read_grid_if_possible(folder)
    first_checked = dict((former and former.first_checked) or {})
    whole_keys = former.settings if former and former.first_checked is not None else {}
    stored_runs = read_stored_runs(folder) if former_keys else {}
    kept_keys = {}
    for key, former_key in former_keys.items():
        is_stored = former_key in stored_runs and stored_runs[former_key].is_final and key not in stored_runs
        if is_stored and first_checked.setdefault(former_key, former_key if former_key in whole_keys else key) == key:
            kept_keys[key] = former_key
    notes = [*grid.notes, *[_UNCHECKED_NOTE] * bool(kept_keys)]
    return grid.rename_runs(kept_keys)._replace(first_checked=first_checked, notes=notes)


def adopt_former_runs(
    folder: Path, stored_runs: Mapping[str, Done], keys: Collection[str], notify: Callable[[str], None]
) -> dict[str, Done]:
    """Store a board's runs that lack an ``IMPORTS_SUFFIX`` under those keys that have its folder's first one."""
    first_suffix = next((match[0] for key in stored_runs if (match := IMPORTS_SUFFIX.search(key))), "")
    former_keys = {key: IMPORTS_SUFFIX.sub("", key) for key in keys if first_suffix in key and key not in stored_runs}
    adopted_runs = {
        key: stored_runs[former_key]._replace(key=key)
        for key, former_key in former_keys.items()
        if former_key in stored_runs
    }
    for run in adopted_runs.values():
        store_run(run, folder / RUNS_FILE)
    if adopted_runs:
        notify(_UNCHECKED_NOTE)
    return adopted_runs


def _delete_outputs(folder: Path) -> None:
    paths = [folder / name for name in (RESULTS_FILE, NOTES_FILE, PAGE_FILE, "table.csv", "table.tex")]
    with translate_write_errors(folder):
        for path in (*paths, *(path for name in _FIGURES for path in _list_figure_files(folder / name))):
            path.unlink(missing_ok=True)


def _has_same_runs(former: Grid, grid: Grid) -> bool:
    return (former.runs, former.references) == (grid.runs, grid.references)


def _list_figure_files(stem: Path) -> list[Path]:
    """Return the files of a figure. Without dmtl's caption, files of that name are the user's, and are not listed."""
    try:
        caption = locate_caption(stem)
    except ResultsError:
        if stem.with_suffix(".txt").exists():
            raise
        return []  # Another part of the study has just deleted the figure.
    suffixes = (".png", ".pdf") if stem.name == "figure" else (".png", ".pdf", ".csv")
    return [*map(stem.with_suffix, suffixes), caption] if caption.is_file() else []


def _read_grid_if_possible(folder: Path) -> Grid | None:
    """Return the grid in a folder, or None if it is absent or damaged. Starting a study again repairs its grid."""
    if not (folder / GRID_FILE).is_file():
        return None
    read_format(folder)  # A grid that is newer, or that the system cannot read, is an error.
    try:
        return read_grid(folder)
    except ResultsError:
        return None


def _has_all_cells(former: Grid, cells: Collection[str], seeds: int) -> bool:
    has_all_seeds = all(labels["seed"] < seeds for labels in former.runs.values())
    return bool(former.cells) and has_all_seeds and set(former.cells) <= set(cells)


def _has_all_runs(former: Grid, keys: Collection[str]) -> bool:
    former_keys = {*keys, *(IMPORTS_SUFFIX.sub("", key) for key in keys)}
    return all(name.partition("#")[0] in former_keys for name in former.runs)
