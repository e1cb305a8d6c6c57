"""Tells a rank that has lost its state from one whose state is on another host.

Theory of operation
-------------------
A process resumes from its own folder, which on a local disk has the ranks that ran on that host. If a process lacks the
round from which the job resumes, all processes report what their folders have of its ranks:

* If another folder has a later state, the hosts come in another order. The job is refused before it writes anything.
* If no folder has even an event of a rank, a host is missing. The job is refused unless the command that resumes it
  has ``--force``.
* Otherwise the rank died before it saved that round, and goes on from what it has.

States are never sent to another host, because they may hold statistics of a site's rows.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from itertools import groupby
from pathlib import Path
from textwrap import shorten

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import visible
from dmtl.core.errors import ResultsError
from dmtl.results._sites import name_sites
from dmtl.results.checkpoints import Saved
from dmtl.results.files import open_run, read_logs
from dmtl.runtime.backend import Backend

__all__ = ["check_hosts"]

_NO_FILES = 0
_ONLY_EVENTS = 1
"""The progress of a rank in a folder is one of these two, or this one plus its last saved round."""
_NUMBERS_AT_ONCE = 256
_LONGEST_ORDER = 600
"""Characters. The processes exchange errors of a bounded length."""
_COPY = "copy the files of all hosts into one folder that all share"


def check_hosts(folder: Path, backend: Backend, lagging: Mapping[int, int], has_saved: bool, is_forced: bool) -> None:
    """Raise ResultsError if ranks would resume without a state that another host has, or may have; collective.

    ``lagging`` maps the ranks that lack the common round to their processes. ``has_saved`` is whether any rank has it.
    """
    ranks = np.array([*lagging])
    owners = np.array([*lagging.values()])
    progress = _gather_progress(folder, backend, [*lagging])
    hosts = [_decode_name(codes) for codes in backend.gather([*socket.gethostname().encode()])]
    best = progress.max(axis=0)
    is_saved = best > _ONLY_EVENTS
    is_complete = (progress == best) | ~is_saved
    misplaced = ranks[~is_complete[owners, np.arange(len(ranks))]].tolist()
    absent = ranks[best == _NO_FILES].tolist() if has_saved or is_saved.any() else []

    def refuse() -> None:
        if absent and not is_forced:
            raise ResultsError(
                f"--resume {folder}: this job finds no files of {name_sites(absent, {})}. Resume on the same hosts as "
                f"before, or {_COPY}. If the files are lost, --force starts these ranks with untrained models."
            )
        if misplaced:
            order = _describe_order(_find_order(is_complete, owners), hosts)
            raise ResultsError(
                f"--resume {folder}: the saved states of {name_sites(misplaced, {})} are in the folders of other "
                f"processes. Nothing was changed. Either {_COPY}, or {order}."
            )

    backend.together(refuse)


def _gather_progress(folder: Path, backend: Backend, ranks: Sequence[int]) -> NDArray[np.int64]:
    """Return (processes, ranks) how far each rank has come according to the folder of each process."""
    saved = Saved(folder)
    started = read_logs(open_run(folder), with_outdated=True)

    def read_progress(rank: int) -> int:
        rounds = saved.rounds(rank)
        return _ONLY_EVENTS + max(rounds, default=0) if rounds or rank in started else _NO_FILES

    blocks = []
    for start in range(0, len(ranks), _NUMBERS_AT_ONCE):
        own = [read_progress(rank) for rank in ranks[start : start + _NUMBERS_AT_ONCE]]
        answers = [answer if len(answer) == len(own) else [_NO_FILES] * len(own) for answer in backend.gather(own)]
        blocks.append(np.array(answers))
    return np.hstack(blocks)


def _decode_name(codes: Sequence[int]) -> str:
    return visible(bytes(code % 256 for code in codes).decode(errors="replace"))


def _find_order(is_complete: NDArray[np.bool_], owners: NDArray[np.int64]) -> list[int]:
    """Return for each process one whose folder has the states of all its ranks; nothing if some are scattered."""
    order = []
    for process in range(len(is_complete)):
        has_all = np.asarray(is_complete[:, owners == process].all(axis=1))
        if not has_all.any():
            return []
        order.append(process if has_all[process] else int(has_all.argmax()))
    return order


def _describe_order(order: Sequence[int], hosts: Sequence[str]) -> str:
    """Return how to start the job, by the names of the hosts if these tell the folders apart."""
    if not order:
        return "start as many processes on each host as before, in the same order"
    if any(holder != process and hosts[holder] == hosts[process] for process, holder in enumerate(order)):
        text = f"reorder the job, so that its folders are those of the present processes {', '.join(map(str, order))}"
    else:
        slots = [f"{host}:{len([*same])}" for host, same in groupby(hosts[holder] for holder in order)]
        text = f"give the hosts in this order, each with its number of processes: {', '.join(slots)}"
    return shorten(text, _LONGEST_ORDER, placeholder=" and so on")
