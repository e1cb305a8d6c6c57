"""Chooses a new, numbered run folder when a command is repeated without ``--out``."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from glob import escape
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from dmtl.planner.checked_run import Plan, copy_plan
from dmtl.results.storage.folder import locate_run_folder


def assign_new_folder(plan: Plan, gather: Callable[[Sequence[int]], list[list[int]]]) -> Plan:
    """Return the plan with a numbered folder if its default folder is not empty, unless --out or --overwrite is set.

    Hosts with disks of their own have different earlier runs, so the processes agree on the number by ``gather``.
    """
    folder = locate_run_folder(plan.config)
    is_folder_fixed = plan.config.out or plan.config.overwrite
    last_number = 0 if is_folder_fixed else _find_last_number(folder)
    is_taken = not is_folder_fixed and folder.is_dir() and any(folder.iterdir())
    answers = [answer for answer in gather([int(is_taken), last_number]) if len(answer) == 2]
    if is_folder_fixed or not any(has_results for has_results, _ in answers):
        return plan
    return copy_plan(plan, config=replace(plan.config, out=f"{folder}-{1 + max(number for _, number in answers)}"))


def _find_last_number(folder: Path) -> int:
    """Return the largest N for which FOLDER-N exists, or else 1."""
    suffixes = (path.name.removeprefix(f"{folder.name}-") for path in folder.parent.glob(f"{escape(folder.name)}-*"))
    return max([1, *(int(suffix) for suffix in suffixes if re.fullmatch(r"\d{1,9}", suffix))])


def find_free_folder(folder: Path) -> Path:
    """Return the first of FOLDER-2, FOLDER-3 and so on that does not exist."""
    candidates = (Path(f"{folder}-{number}") for number in count(2))
    return next(path for path in candidates if not path.exists())
