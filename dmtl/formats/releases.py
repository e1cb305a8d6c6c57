"""The release that wrote a stored file. Several releases may share a format, so only the version tells them apart."""

from __future__ import annotations

import re

import dmtl


def is_other_release(stored_version: object) -> bool:
    """Return whether a file with this version of dmtl is from another release. So is a file without a version."""
    return stored_version != dmtl.__version__


def name_release(stored_version: object) -> str:
    """Return a phrase such as "an earlier release (dmtl 0.22.0)". The version may come from an untrusted file."""
    if not (isinstance(stored_version, str) and re.fullmatch(r"[0-9][0-9a-z.+]{0,30}", stored_version)):
        return "an earlier release"
    is_later = _parse_version(stored_version) > _parse_version(dmtl.__version__)
    return f"{'a later' if is_later else 'an earlier'} release (dmtl {stored_version})"


def _parse_version(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]+", version)[:3]]
