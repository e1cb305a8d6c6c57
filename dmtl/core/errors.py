"""What can go wrong, and the exit code that says so.

    DmtlError
      ConfigError(ValueError)         wrong input, found before round 0           exit 2
        CompatibilityError            each piece is fine, not together            exit 2
      DivergedError(ArithmeticError)  a rank's own model grows without bound      exit 3
      TransportError(RuntimeError)    MPI failed, or the ranks disagree           exit 4
        RevokedError                  another rank ends the job                   its exit code
      ResultsError(OSError)           a run folder cannot be used or written      exit 5

A message is one sentence or two: the place, what was got, what is allowed, how to mend it.
What a *neighbour* sends is never an exception: it is refused, counted, and the round goes on.
"""

from __future__ import annotations

from collections.abc import Iterable

__all__ = [
    "CompatibilityError",
    "ConfigError",
    "DivergedError",
    "DmtlError",
    "ResultsError",
    "RevokedError",
    "TransportError",
    "unknown",
]


class DmtlError(Exception):
    """Root of every error that dmtl raises on purpose; ``exit_code`` is what the command line returns."""

    exit_code = 1


# The second bases let code that knows nothing of dmtl catch these errors by their usual names.
class ConfigError(DmtlError, ValueError):
    """Wrong input, found before round 0."""

    exit_code = 2


class CompatibilityError(ConfigError):
    """Pieces that are right one by one and do not work together."""


class DivergedError(DmtlError, ArithmeticError):
    """A rank's own model, or its loss, grows without bound."""

    exit_code = 3


class TransportError(DmtlError, RuntimeError):
    """MPI failed, or the ranks do not agree on what they run."""

    exit_code = 4


class RevokedError(TransportError):
    """Another rank has failed, has printed why, and ends the job: this rank prints nothing."""


class ResultsError(DmtlError, OSError):
    """A run folder is missing, taken, of another configuration, or cannot be written."""

    exit_code = 5


def unknown(what: str, got: str, allowed: Iterable[str]) -> ConfigError:
    """Make the error for an unknown name: what was got, the nearest right one, all that is allowed."""
    # Sorted, so that all ranks make the same text and one of them can print it for all.
    names = sorted(allowed)
    from difflib import get_close_matches  # here, because every rank imports this module

    near = get_close_matches(got, names, n=1)
    hint = f" Did you mean {near[0]!r}?" if near else ""
    return ConfigError(f"unknown {what} {got!r}.{hint} Allowed: {', '.join(names) or 'none'}.")
