"""What a defence promises for a whole run."""

from __future__ import annotations

from typing import NamedTuple

__all__ = ["UNHEARD", "Claim"]


class Claim(NamedTuple):
    """A bound on the influence of Byzantine ranks. It always says how wide it is."""

    width: str
    """A clause that says what stays how near to what."""
    conditions: str
    """A clause that names the assumptions."""
    is_proved: bool
    """Whether it follows from the update rule. Otherwise it has only been measured, on other data than the run's."""
    needs_majority: bool = False
    """Whether the honest ranks must be connected, and at least three quarters of all."""

    def describe(self) -> str:
        """Return the claim as one clause."""
        return f"{self.width} ({'proved' if self.is_proved else 'measured, not proved'}; {self.conditions})"


UNHEARD = Claim("no message of a Byzantine rank moves an honest model", "the messages may be anything", is_proved=True)
"""The claim of a run in which no honest rank uses such a message."""
