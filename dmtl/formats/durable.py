"""Names on the disk: after a power cut a file is there only if its folder was written too, whatever the file holds."""

from __future__ import annotations

import errno
import os
from pathlib import Path

__all__ = ["make_folder", "sync", "sync_path"]

_UNSUPPORTED = (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS)
"""what file systems answer that cannot be made to write, as some of FUSE"""


def sync(handle: int) -> None:
    """Wait until an open file is on the disk; raise OSError if it cannot be written."""
    try:
        os.fsync(handle)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise


def sync_path(path: Path) -> None:
    """Wait until a file is on the disk, whoever has written it; of a folder, the names in it."""
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except PermissionError:  # a folder that may be written and not listed
        return
    try:
        sync(handle)
    finally:
        os.close(handle)


def make_folder(folder: Path) -> None:
    """Make a folder and its parents, and wait until their names are on the disk; many processes may do so at once."""
    # The folder itself always: the process that has made it may not have got so far.
    new = [folder, *(parent for parent in folder.parents if not parent.exists())]
    folder.mkdir(parents=True, exist_ok=True)
    for made in new:
        sync_path(made.parent)
