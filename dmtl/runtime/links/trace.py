"""A log of all communication of a rank: every message, and every call on its communicators."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, cast

from dmtl.core.types import Block, Exchange, Inbox, Outbox, View
from dmtl.runtime._frames import trim_message
from dmtl.runtime.links.pacing import ExchangeWrapper

Write = Callable[..., None]
"""A function that logs an event, given its name and its values."""


class TracedComm(NamedTuple):
    """A communicator that logs every method called on it, and on the communicators made from it."""

    comm: Any
    write: Write

    def __getattr__(self, name: str) -> Any:
        """Return the communicator's attribute. A method is wrapped so that each call is logged."""
        attribute = getattr(self.comm, name)
        if not callable(attribute):
            return attribute

        def call_and_log(*args: Any, **kwargs: Any) -> Any:
            self.write("call", name=name)
            result = attribute(*args, **kwargs)
            # The exchange works on a duplicate, which must be logged as well.
            return TracedComm(result, self.write) if name in ("Dup", "Split") else result

        return call_and_log


class TracedExchange(ExchangeWrapper):
    """An exchange that logs every message before it is sent, and the beginning and end of the loop."""

    def __init__(self, exchange: Exchange, view: View, size: int | None, write: Write, optional_words: int = 0) -> None:
        """``size`` is the length of one message in bytes, or None for a ``Group``, whose messages vary in length.

        The last ``optional_words`` of a message for all targets do not travel if they are all 0.
        """
        super().__init__(exchange)
        self._view = view
        self._size = size
        self._optional_words = optional_words
        self._write = write
        self._round = 0

    def send(self, outbox: Outbox) -> None:
        """Log one line per target, then send."""
        # All that is logged between "begins" and "ends" belongs to the loop, where no collective call is allowed.
        if self._round == 0:
            self._write("loop", state="begins")
        omitted_bytes = 0
        if self._optional_words and outbox.edges is None:
            optional_part = outbox.common[0][-self._optional_words :]
            omitted_bytes = 0 if optional_part.any() else optional_part.nbytes
        for row, target in enumerate(self._view.targets if self._size != 0 else ()):
            size = self._size - omitted_bytes if self._size else trim_message(cast(Block, outbox.edges)[row]).nbytes
            self._write("message", round=self._round, source=self._view.rank, target=target, bytes=size)
        self._round += 1
        self._exchange.send(outbox)

    def receive(self) -> Inbox:
        """Receive the messages of a round without logging them."""
        return self._exchange.receive()

    def leave(self) -> None:
        """Log the end of the loop, then leave."""
        self._write("loop", state="ends")
        self._exchange.leave()
