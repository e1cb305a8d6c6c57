"""Lets a command go on if its standard output or error cannot be written, as when its log is on a full disk."""

from __future__ import annotations

import io
import sys
from typing import Any

__all__ = ["guard_stream"]


def guard_stream(name: str) -> set[str]:
    """Let "stdout" or "stderr" of ``sys`` drop what it cannot write, and return the set that collects the reasons."""
    buffer = getattr(getattr(sys, name), "buffer", None)
    file = getattr(buffer, "raw", buffer)
    reasons = set[str]()

    def write(content: Any) -> Any:
        try:
            return type(file).write(file, content) if content else 0
        except OSError as error:
            if name == "stdout" and isinstance(error, BrokenPipeError):  # This ends 'dmtl watch | head'.
                raise
            reasons.add(str(error.strerror))
            return len(content)

    if isinstance(file, io.FileIO):
        vars(file)["write"] = write  # This also reaches the handlers and libraries that hold the stream already.
    return reasons
