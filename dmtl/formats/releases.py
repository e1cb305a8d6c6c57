"""The release that wrote a stored file. Several releases may share a format, so only the version tells them apart."""

from __future__ import annotations

import dmtl


def is_other_release(stored_version: object) -> bool:
    """Return whether a file with this version of dmtl is from another release. So is a file without a version."""
    return stored_version != dmtl.__version__
