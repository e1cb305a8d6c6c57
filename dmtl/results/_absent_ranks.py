"""The ranks of which a run folder has no current events, because each host may write to a disk of its own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from dmtl._inputs.text import list_some
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.results.files import Log, list_ranks, read_config, run_size

__all__ = ["COPY_ADVICE", "describe_absent_ranks", "find_absent_ranks"]


def find_absent_ranks(folder: Path, logs: Mapping[int, Log] | None = None) -> list[int]:
    """Return the ranks without events of the run's latest start here. The ``logs`` are read unless they are given.

    A copy of another host's files is outdated once the job has resumed. Ranks that may join at any time do not count.
    """
    from dmtl.network.conditions import ANY_TIME  # Most predictions need not load it.

    config = read_config(folder)
    if not config:
        return []
    logs = list_ranks(folder) if logs is None else logs
    starting = run_size(config, logs) - str(config.get("join", "")).count(ANY_TIME)
    return [rank for rank in range(starting) if rank not in logs]


def describe_absent_ranks(ranks: Sequence[int]) -> str:
    """Return a clause that names these ranks."""
    return f"this folder has no current files of {'rank' if len(ranks) == 1 else 'ranks'} {list_some(ranks, 4)}"
