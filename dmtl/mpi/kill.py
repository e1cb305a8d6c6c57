"""Asks the launcher of a fault-tolerant job to kill frozen processes, for which it would otherwise wait for ever.

MPI has no call for that, since its abort ends only the caller in such a job. So this uses the job control of PMIx,
through which Open MPI 5 talks to its launcher.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Collection

from mpi4py import MPI

_BOOL = 1
_PROCESS = 22
"""The numbers by which PMIx names the types of a truth value and of a process."""
_PROCESS_ABORTED = -7
"""The event by which Open MPI learns that a process has died."""
_WHOLE_SESSION = 4
"""The range of an event that reaches all processes of the launcher."""
_ONE = ctypes.c_size_t(1)


class _Process(ctypes.Structure):
    """A ``pmix_proc_t``."""

    _fields_ = (("job", ctypes.c_char * 256), ("rank", ctypes.c_uint32))


def kill_processes(comm: MPI.Intracomm, ranks: Collection[int]) -> None:
    """Ask the launcher to kill these ``ranks`` of ``comm``, and tell all other processes that they are dead.

    The launcher does not report such a death, so a program that finalises MPI would wait for these ranks.
    """
    pmix = ctypes.CDLL(MPI.__file__)
    directive = _make_info(pmix, b"pmix.jctrl.kill", ctypes.c_bool(True), _BOOL)
    results = ctypes.pointer(ctypes.c_void_p())
    result_count = ctypes.pointer(ctypes.c_size_t())
    for rank in comm.group.Translate_ranks(list(ranks), MPI.COMM_WORLD.group):
        process = _Process(os.environb[b"PMIX_NAMESPACE"], rank)
        pmix.PMIx_Job_control(ctypes.byref(process), _ONE, directive, _ONE, results, result_count)
        subject = _make_info(pmix, b"pmix.evproc", process, _PROCESS)
        pmix.PMIx_Notify_event(_PROCESS_ABORTED, None, _WHOLE_SESSION, subject, _ONE, None, None)


def _make_info(pmix: ctypes.CDLL, key: bytes, value: ctypes.c_bool | _Process, value_type: int) -> ctypes.c_void_p:
    """Return a pointer to a new ``pmix_info_t``."""
    pmix.PMIx_Info_create.restype = ctypes.c_void_p
    info = ctypes.c_void_p(pmix.PMIx_Info_create(_ONE))
    pmix.PMIx_Info_load(info, key, ctypes.byref(value), value_type)
    return info
