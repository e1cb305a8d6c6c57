"""One measured process of scaling_jobs.py: scaling_process.py FOLDER PROCESSES ARGUMENT...

It runs dmtl or a script in a child, whose peak memory begins at that of this small parent, and writes its costs into
the folder.
"""

from __future__ import annotations

import json
import mmap
import os
import sys
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from types import SimpleNamespace
from typing import Any


def count_persistent_sends(sent_bytes: memoryview, module: str, *_: object) -> None:
    """Count the bytes of persistent requests, which Open MPI's monitoring omits, once dmtl loads its exchange."""
    if module != "dmtl.mpi.sync":
        return
    from dmtl.mpi import requests

    make_send = requests._make_send
    start = requests.start_requests
    sizes = {}

    def note_send(comm: Any, row: Any, target: int, tag: int) -> Any:
        request = make_send(comm, row, target, tag)
        sizes[id(request)] = row.nbytes
        return request

    def note_start(started: list[Any]) -> None:
        sent_bytes[0] += sum(sizes.get(id(request), 0) for request in started)
        start(started)

    requests._make_send = note_send
    requests.start_requests = note_start


def main() -> None:
    folder = sys.argv.pop(1)
    is_alone = sys.argv.pop(1) == "1"
    sent_bytes = memoryview(mmap.mmap(-1, 8)).cast("q")
    if not (child := os.fork()):
        if is_alone:  # 'dmtl run' would use all cores.
            os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
        else:
            sys.meta_path.insert(0, SimpleNamespace(find_spec=partial(count_persistent_sends, sent_bytes)))
        if sys.argv[1].endswith(".py"):
            os.execv(sys.executable, [sys.executable, "-P", *sys.argv[1:]])
        from dmtl.__main__ import main as run_dmtl

        run_dmtl()
    _, status, usage = os.wait4(child, 0)
    read_bytes = int(Path("/proc/self/io").read_text("ascii").split()[1])
    with NamedTemporaryFile("w", encoding="ascii", suffix=".usage", dir=folder, delete=False) as file:
        json.dump([usage.ru_utime + usage.ru_stime, 1024 * usage.ru_maxrss, read_bytes, sent_bytes[0]], file)
    sys.exit(os.waitstatus_to_exitcode(status))


if __name__ == "__main__":
    main()
