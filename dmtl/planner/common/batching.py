"""Switch batching on or off, and log its failures. Batching computes for many ranks of one process at once.

Batching only saves time. Whenever a batched computation raises an exception, the caller logs it here and repeats the
work rank by rank, where a real error is raised again. The environment variable ``DMTL_BATCHING`` is ``on``, ``off`` or
``verbose``. The logger ``dmtl.batching`` writes at the level INFO, or with ``verbose`` at the level WARNING, which
Python prints without any configuration.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from dmtl.core._batched.task import FALLBACK_LISTENERS
from dmtl.core._batched.values import BatchError
from dmtl.core.errors import make_unknown_name_error

_ENVIRONMENT_VARIABLE = "DMTL_BATCHING"
_MODES = ("on", "off", "verbose")
_logger = logging.getLogger("dmtl.batching")
_fallback_lines: ContextVar[list[str] | None] = ContextVar("collected", default=None)


def _read_mode() -> str:
    mode = os.environ.get(_ENVIRONMENT_VARIABLE) or "on"
    if mode not in _MODES:
        raise make_unknown_name_error(f"value of {_ENVIRONMENT_VARIABLE}", mode, _MODES)
    return mode


def is_batching_enabled() -> bool:
    """Return whether batching is switched on. Raises ConfigError for an invalid ``DMTL_BATCHING``."""
    return _read_mode() != "off"


@contextmanager
def collect_fallbacks() -> Iterator[list[str]]:
    """Yield a list that receives a line for each fallback that is logged inside the ``with`` block."""
    lines: list[str] = []
    token = _fallback_lines.set(lines)
    try:
        yield lines
    finally:
        _fallback_lines.reset(token)


def log_fallback(work: str, reason: Exception | str) -> None:
    """Log that some work is not batched. An exception other than BatchError is unexpected, so its traceback follows."""
    level = logging.WARNING if _read_mode() == "verbose" else logging.INFO
    unexpected_error = reason if isinstance(reason, Exception) and not isinstance(reason, BatchError) else None
    _logger.log(
        level,
        "dmtl: not batching %s: %s",
        work,
        repr(reason) if unexpected_error else reason,
        exc_info=unexpected_error,
    )
    if (lines := _fallback_lines.get()) is not None:
        lines.append(f"{work}: {f'its code cannot run on batched arrays ({reason!r})' if unexpected_error else reason}")


FALLBACK_LISTENERS.append(log_fallback)
