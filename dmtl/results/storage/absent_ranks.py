"""Finds the ranks that have no current events in a run folder, as happens if each host writes to its own disk."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from dmtl.inputs.text import join_first_items
from dmtl.results.storage.files import Log, count_run_ranks, read_config, read_rank_logs


def find_absent_ranks(folder: Path, logs: Mapping[int, Log] | None = None) -> list[int]:
    """Return the ranks that have no events of the run's latest start in this folder.

    The ``logs`` are read from the folder unless they are given. A copy of another host's files is outdated once the job
    has resumed. Ranks that may join at any time are never reported as absent.
    """
    from dmtl.network.conditions import ANY_TIME  # Most predictions do not need this import.

    config = read_config(folder)
    if not config:
        return []
    logs = read_rank_logs(folder) if logs is None else logs
    initial_ranks = count_run_ranks(config, logs) - str(config.get("join", "")).count(ANY_TIME)
    return [rank for rank in range(initial_ranks) if rank not in logs]


def describe_absent_ranks(ranks: Sequence[int]) -> str:
    """Return a clause which says that the folder has no current files of these ranks."""
    return f"this folder has no current files of {'rank' if len(ranks) == 1 else 'ranks'} {join_first_items(ranks, 4)}"
