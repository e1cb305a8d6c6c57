"""Read stored files, and tell a file that is absent from one that the system fails to read.

A run folder may lack any file, or hold a pipe or a huge file in its place, and its readers go on with the rest. A file
that cannot be read, for lack of permission or by a fault of the disk, may well be intact. Going on without it would
resume a run from an earlier round, or report on some ranks as if they were all.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dmtl.core.errors import ResultsError

__all__ = ["UnreadableError", "skip_if_absent"]

_NO_FILE_ERRORS = (None, errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENXIO, errno.ENAMETOOLONG)
"""The error numbers which say that no regular file has this path. The refusals of ``open_regular`` have no number."""


class UnreadableError(ResultsError):
    """The system fails to read a stored file, so nothing is known about its content."""


@contextmanager
def skip_if_absent(path: Path) -> Iterator[None]:
    """Leave the block if ``path`` is missing or ``open_regular`` refuses it. Other OSErrors become UnreadableError."""
    try:
        yield
    except ResultsError:
        raise
    except OSError as error:
        is_deleted_by_another_host = error.errno == errno.ESTALE and not os.path.lexists(path)
        if not (error.errno in _NO_FILE_ERRORS or is_deleted_by_another_host):
            raise UnreadableError(
                f"cannot read {path}: {error.strerror}. Make it readable, or move it elsewhere to do without it."
            ) from error
