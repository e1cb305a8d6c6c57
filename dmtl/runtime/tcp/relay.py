"""How the ranks of ``dmtl launch`` ask each other: by way of their hosts and the launcher.

Theory of operation
-------------------
A rank writes a ``Question`` to its host, which passes it on. Once every living rank has asked, the launcher sends all
of them the ``Answers``. It reads no data and plans nothing.

Before round 0 a rank that has an error, or has ended, makes the launcher report that once and hang up, and the other
ranks leave in silence. The last such question is ``BEGIN``. From then on ranks need no launcher: they ask it only for a
common round after a signal, and wait ``VOTING`` seconds at most. They tell it that they are alive, and at their end
what has become of their edges and their model.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from socket import MSG_DONTWAIT, socket
from time import monotonic

import msgspec

from dmtl.core.errors import DmtlError, TransportError
from dmtl.data.collective import Collective
from dmtl.results._sites import Site
from dmtl.runtime._site_log import text_for_others
from dmtl.runtime.backend import AgreedError
from dmtl.runtime.tcp.host import ALIVE, BEGIN, KEYS, PULSE, SITE, STOP, Answers, Question

__all__ = ["Relay"]

VOTING = 3.0


class Relay(Collective):
    """The connection of one rank to the launcher."""

    def __init__(self, rank: int, size: int, descriptor: int) -> None:
        """``descriptor`` is that of the socket to the host's process."""
        super().__init__(rank, size)
        self._socket = socket(fileno=descriptor)
        self._socket.set_inheritable(False)
        self._lines = self._socket.makefile("rb")
        self._begun = False
        self._next_pulse = 0.0

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the facts of all ranks; raise AgreedError if the launcher has hung up."""
        self._say(Question(topic, fact))
        if len(facts := self._answers()) != self.size:
            raise AgreedError("", TransportError.exit_code)
        return facts

    def keys(self, neighbours: Sequence[int]) -> dict[int, bytes]:
        """Return the key of the edge to each neighbour; raise as ``exchange`` does."""
        self._say(Question(KEYS, msgspec.json.encode(neighbours)))
        if len(keys := self._answers()) != len(neighbours):
            raise AgreedError("", TransportError.exit_code)
        return dict(zip(neighbours, keys, strict=True))

    def fail(self, error: DmtlError) -> AgreedError:
        """Leave an error to the launcher, and return what this rank raises."""
        if not isinstance(error, AgreedError):
            self._say(Question("", text_for_others(error, self.rank).encode(errors="replace"), error.exit_code))
        return AgreedError("", error.exit_code)

    def begin(self, fact: bytes) -> None:
        """Ask the last question before round 0, unless that has been done."""
        if not self._begun:
            self._begun = True
            self.exchange(BEGIN, fact)

    def show_life(self) -> None:
        """Tell the launcher now and then that this rank plays rounds, or waits for its neighbours; never waits."""
        if (now := monotonic()) > self._next_pulse:
            self._next_pulse = now + PULSE
            with suppress(OSError):
                self._socket.send(msgspec.json.encode(Question(ALIVE, b"")) + b"\n", MSG_DONTWAIT)

    def report(self, site: Site) -> None:
        """Tell the launcher what has become of this rank."""
        self._say(Question(SITE, msgspec.json.encode(site)))

    def vote(self, round: int) -> None:
        """Say before which round this rank can stop; a signal handler may call it."""
        self._say(Question(STOP, str(round).encode()))

    def votes(self) -> list[int]:
        """Return the votes of all living ranks; none if they do not come in time."""
        self._socket.settimeout(VOTING)
        return [int(fact) for fact in self._answers() if fact.isdigit() and len(fact) < 19]

    def _say(self, question: Question) -> None:
        with suppress(OSError):  # The answer will show it.
            self._socket.sendall(msgspec.json.encode(question) + b"\n")

    def _answers(self) -> list[bytes]:
        try:
            return msgspec.json.decode(self._lines.readline(), type=Answers).facts
        except (OSError, msgspec.DecodeError):
            return []
