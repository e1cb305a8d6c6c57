"""What checkpoints and callbacks use of a ``dmtl.Peer``, and what its ranks tell each other before they train."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from dmtl.core.errors import TransportError

__all__ = ["Member", "begin_anew", "gather_values"]

_NUMBERS, _BYTES = 255, 7
"""of one gather, beside the count of those to come; and of one number"""
_LONGEST = 2**16
"""bytes that one rank may tell"""


class Member(Protocol):
    """A rank of the network."""

    @property
    def rank(self) -> int:
        """Its number."""

    @property
    def size(self) -> int:
        """The number of ranks."""

    @property
    def averages(self) -> int:
        """How often it has exchanged."""

    @property
    def folder(self) -> str:
        """The setting ``out``; empty: there is none."""

    @property
    def lost(self) -> Collection[int]:
        """The neighbours that it has given up."""

    def gather(self, numbers: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers of each rank; before the first exchange only."""

    def state_dict(self) -> dict[str, Any]:
        """Return all that the network remembers."""

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Go on from a state."""

    def begin_in(self, folder: str) -> None:
        """Write the log of the run into this folder."""


def gather_values(peer: Member, value: Any) -> list[Any]:
    """Return the plain value of each rank; all ranks call it, before their first exchange."""
    text = json.dumps(value).encode()
    numbers = [int.from_bytes(text[at : at + _BYTES]) for at in range(0, len(text), _BYTES)]
    texts = [b""] * peer.size
    try:
        for at in range(0, _LONGEST // _BYTES, _NUMBERS):
            found = peer.gather([len(numbers) > at + _NUMBERS, *numbers[at : at + _NUMBERS]])
            for rank, (_, *part) in enumerate(found):
                texts[rank] += b"".join(number.to_bytes(_BYTES).lstrip(b"\0") for number in part)
            if not any(more for more, *_ in found):
                break
        return [json.loads(text) for text in texts]
    except (ValueError, OverflowError, RecursionError):
        raise TransportError("the ranks are at different calls of dmtl. Make the same calls on all of them.") from None


def begin_anew(peer: Member, averages: int) -> None:
    """Give the log of a run that goes on a folder that no earlier start has used; all ranks call it."""
    if not peer.folder:
        return
    names = (
        re.fullmatch(rf"from-{averages}(?:-(\d+))?", path.name)
        for path in Path(peer.folder).expanduser().glob("from-*")
    )
    last = max((int(name[1] or 1) for name in names if name), default=0)
    last = max(numbers[0] for numbers in peer.gather([last]))
    peer.begin_in(f"{peer.folder}/from-{averages}{f'-{last + 1}' if last else ''}")
