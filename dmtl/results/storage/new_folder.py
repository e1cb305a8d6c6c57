"""Chooses a new, numbered run folder when a command is repeated without ``--out``."""

from __future__ import annotations

import atexit
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from glob import escape
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from dmtl.formats.durable import make_folder, sync_path
from dmtl.planner.checked_run import Plan, copy_plan
from dmtl.results.storage.folder import locate_run_folder


def assign_new_folder(plan: Plan, gather: Callable[[Sequence[int]], list[list[int]]], is_first: bool) -> Plan:
    """Return the plan with a numbered folder if its default folder exists, unless --out or --overwrite is set.

    Hosts with disks of their own have different earlier runs, so the processes agree on the number by ``gather``. The
    first process then creates the folder, so that an equal job that starts at the same time takes the next one.
    """
    folder = locate_run_folder(plan.config)
    is_folder_fixed = plan.config.out or plan.config.overwrite

    def agree_on_number(own_number: int) -> int:
        return max([1, *(number for answer in gather([own_number]) for number in answer)])

    number = agree_on_number(1 if is_folder_fixed or not folder.is_dir() else 1 + _find_last_number(folder))
    number = agree_on_number(_reserve_folder(folder, number) if is_first and not is_folder_fixed else number)
    if is_folder_fixed or number == 1:
        return plan
    return copy_plan(plan, config=replace(plan.config, out=f"{folder}-{number}"))


def _reserve_folder(folder: Path, number: int) -> int:
    """Create the first of FOLDER, FOLDER-2 and so on, from this number on, that does not exist; return its number."""
    with suppress(OSError):  # The run reports what is wrong with its folder.
        make_folder(folder.parent)
        while True:
            path = folder if number == 1 else Path(f"{folder}-{number}")
            with suppress(FileExistsError):
                path.mkdir()
                sync_path(folder.parent)
                atexit.register(_remove_if_empty, path.absolute())
                break
            number += 1
    return number


def _remove_if_empty(folder: Path) -> None:
    """Give back the folder of a run that was refused."""
    with suppress(OSError):
        folder.rmdir()


def _find_last_number(folder: Path) -> int:
    """Return the largest N for which FOLDER-N exists, or else 1."""
    suffixes = (path.name.removeprefix(f"{folder.name}-") for path in folder.parent.glob(f"{escape(folder.name)}-*"))
    return max([1, *(int(suffix) for suffix in suffixes if re.fullmatch(r"\d{1,9}", suffix))])


def find_free_folder(folder: Path) -> Path:
    """Return the first of FOLDER-2, FOLDER-3 and so on that does not exist."""
    candidates = (Path(f"{folder}-{number}") for number in count(2))
    return next(path for path in candidates if not path.exists())
