"""What checkpoints and callbacks need from a ``dmtl.Peer``, and the collectives that they use before training."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from dmtl.core.errors import TransportError

__all__ = ["CheckpointPeer", "allgather_values", "choose_log_folder"]

_NUMBERS = 255
"""numbers of one gather, after the flag that says whether more follow"""
_BYTES = 7
"""bytes that one number carries"""
_MAX_BYTES = 2**16
"""most bytes of one rank's value"""


class CheckpointPeer(Protocol):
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
        """Return the state of the network."""

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Resume from a state."""

    def begin_in(self, folder: str) -> None:
        """Write the log of the run into this folder."""


def allgather_values(peer: CheckpointPeer, value: Any) -> list[Any]:
    """Return the plain value of each rank; all ranks call it, before their first exchange."""
    text = json.dumps(value).encode()
    numbers = [int.from_bytes(text[offset : offset + _BYTES]) for offset in range(0, len(text), _BYTES)]
    texts = [b""] * peer.size
    try:
        for offset in range(0, _MAX_BYTES // _BYTES, _NUMBERS):
            gathered = peer.gather([len(numbers) > offset + _NUMBERS, *numbers[offset : offset + _NUMBERS]])
            for rank, (_, *part) in enumerate(gathered):
                texts[rank] += b"".join(number.to_bytes(_BYTES).lstrip(b"\0") for number in part)
            if not any(has_more for has_more, *_ in gathered):
                break
        return [json.loads(text) for text in texts]
    except (ValueError, OverflowError, RecursionError):
        raise TransportError("the ranks are at different calls of dmtl. Make the same calls on all of them.") from None


def choose_log_folder(peer: CheckpointPeer, averages: int) -> None:
    """Give the log of a resumed run a folder that no earlier start has used; all ranks call it."""
    if not peer.folder:
        return
    matches = (
        re.fullmatch(rf"from-{averages}(?:-(\d+))?", path.name)
        for path in Path(peer.folder).expanduser().glob("from-*")
    )
    last_attempt = max((int(match[1] or 1) for match in matches if match), default=0)
    last_attempt = max(numbers[0] for numbers in peer.gather([last_attempt]))
    suffix = f"-{last_attempt + 1}" if last_attempt else ""
    peer.begin_in(f"{peer.folder}/from-{averages}{suffix}")
