"""No search of a mapped file reads beyond its end, as ``mmap.find`` can before Python 3.11.5."""

import mmap
import os
import subprocess
import sys

import pytest

from dmtl.formats._archives import list_members
from dmtl.formats._run_files import choose_files
from tests.support.commands import dmtl
from tests.support.waiting import TIMEOUT

# The page after each map is given back to the system, so that any read beyond the end crashes.
READER = """
import mmap, sys
from pathlib import Path
from dmtl.formats import _archives, _reading, _run_files

def map_before_a_hole(handle, length, access):
    with mmap.mmap(handle, length, access=access) as original:
        content = mmap.mmap(-1, len(original) + mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
        content.write(original)
        content.resize(len(original))
    content.seek(0)
    return content

_reading.mmap = map_before_a_hole
for path in sys.argv[2:]:
    print(*_archives.list_members(Path(path)))
print(_run_files.choose_files(Path(sys.argv[1])).latest_stamp)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can shrink a map")
def test_files_that_end_at_the_end_of_a_page_are_read(tmp_path):
    folder = tmp_path / "run"
    assert dmtl("run", "--ranks", "3", "--rounds", "2", "--no-baseline", "--out", str(folder)).code == 0
    (archive, *_), (events,) = sorted(folder.glob("*.tar")), folder.glob("*.jsonl")
    names = list(list_members(archive))
    start = choose_files(folder).latest_stamp
    # A search skips up to six bytes at a time, so where it ends depends on the bytes before.
    copies = [tmp_path / f"{shift}.tar" for shift in range(6)]
    for shift, path in enumerate(copies):
        path.write_bytes(bytes(shift) + archive.read_bytes())
        os.truncate(path, (path.stat().st_size // mmap.PAGESIZE + 2) * mmap.PAGESIZE)
    content = events.read_bytes() + b'{"event": "start"'
    events.write_bytes(content + b" " * (-len(content) % mmap.PAGESIZE))
    done = subprocess.run(
        [sys.executable, "-c", READER, folder, *copies], capture_output=True, text=True, timeout=TIMEOUT
    )
    assert names
    assert (done.returncode, done.stdout.splitlines()) == (0, [*[" ".join(names)] * len(copies), str(start)])
