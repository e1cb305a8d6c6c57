"""Checks of the format number that a stored file declares, which is the version of its layout."""

from __future__ import annotations

from dmtl.core.errors import ResultsError
from dmtl.formats.table import FORMAT


class NewerFormatError(ResultsError):
    """A file was written by a later release. Readers that skip damaged files do not skip this one."""


def refuse_newer_format(number: object, source: object) -> None:
    """Raise NewerFormatError if ``number`` belongs to a later format. ``source`` names the file in the message."""
    if type(number) is int and number > FORMAT:
        raise NewerFormatError(f"{source} has format {number} and this dmtl reads formats 1 to {FORMAT}: upgrade dmtl.")


def check_format_number(number: object, source: object) -> int:
    """Return the format number that a file declares. Raise ResultsError if this version cannot read that format."""
    refuse_newer_format(number, source)
    if type(number) is not int or number < 1:
        raise ResultsError(f"{source} has format {str(number)[:20]!r}, and a format is a number from 1 to {FORMAT}.")
    return number
