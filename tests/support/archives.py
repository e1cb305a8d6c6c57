"""Unpack the archives that are stored with the tests."""

import tarfile
from pathlib import Path


def unpack(path: Path, folder: Path | str) -> None:
    """Extract an archive into a folder, with the filter 'data' if this Python has it, which it does from 3.11.4."""
    with tarfile.open(path) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
