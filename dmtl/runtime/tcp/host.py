"""Starts the ranks of one host for a network without MPI: ``python -m dmtl.runtime.tcp.host``.

It talks to ``dmtl launch`` in lines of JSON on standard input and output: it gets the ranks that it is to start,
answers with a new key for each, gets the keys of all ranks, and starts one process for each of its own. From then on
it passes on questions and exit codes to the launcher, and answers and signals to the ranks; see ``relay``. If the
launcher or its host is gone after round 0 has begun, the ranks go on and nothing is lost but their output.

The question ``KEYS`` it answers itself. A rank gets its own key and those of its own edges only, so that it cannot pass
for another one, and only those that it asks for, so that their number does not grow with the network.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from socket import SHUT_WR, socket, socketpair
from threading import Lock, Thread
from typing import IO

import msgspec

from dmtl.runtime.links.arrivals import SEAT, edge_key
from dmtl.runtime.links.contacts import new_key

__all__ = ["BEGIN", "KEYS", "STOP", "Answers", "Orders", "Ports", "Question", "Report", "main"]

BEGIN, STOP = "begin", "stop"
"""topics of the last question before round 0, and of the only one after it"""
KEYS = "keys"
"""topic of the question for the keys of some ranks"""
LAST_WORDS = 2.0
"""seconds for which the output of a rank that has ended is waited for: a child of it may hold the pipe"""
_SAYING = Lock()


class Orders(msgspec.Struct):
    """First line of the launcher."""

    ranks: list[int]
    size: int
    arguments: list[str]
    """of ``dmtl run``"""
    folder: str
    """where to start the ranks"""
    environment: dict[str, str]


class _Port(msgspec.Struct):
    key: str
    """hexadecimal digits"""


class Ports(msgspec.Struct):
    """The keys to the ports that ranks will open: first line of a host, and second of the launcher, with all hosts."""

    contacts: dict[int, _Port]


class Question(msgspec.Struct):
    """What a rank says to all others."""

    topic: str
    fact: bytes
    exit_code: int = 0
    """above 0: the fact is an error"""


class Answers(msgspec.Struct):
    """A further line of the launcher: the facts of all living ranks, or a signal for them."""

    facts: list[bytes] = []
    signal: int = 0


class Report(msgspec.Struct):
    """A further line of a host: a rank asks, or has ended."""

    rank: int
    question: Question | None = None
    exit_code: int = 0
    """negative for a signal"""


def main() -> None:
    """Start the ranks of this host and wait for them."""
    orders = msgspec.json.decode(sys.stdin.readline(), type=Orders)
    os.chdir(orders.folder)
    os.environ.update(orders.environment)
    _say(Ports({rank: _Port(new_key()) for rank in orders.ranks}))
    if not (line := sys.stdin.readline()):  # another host has failed
        return
    keys = {rank: port.key for rank, port in msgspec.json.decode(line, type=Ports).contacts.items()}
    ranks: list[tuple[subprocess.Popen[bytes], socket]] = []
    for place, rank in enumerate(orders.ranks):
        ours, theirs = socketpair()
        seat = {"rank": rank, "size": orders.size, "place": place, "relay": theirs.fileno()}
        process = subprocess.Popen(
            [sys.executable, "-m", "dmtl", "run", *orders.arguments],
            env={**os.environ, SEAT: msgspec.json.encode(seat).decode()},
            pass_fds=[theirs.fileno()],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            start_new_session=True,  # what ends the connection to the launcher must not end the ranks
        )
        theirs.close()
        ranks.append((process, ours))
    Thread(target=_obey, args=(ranks,), daemon=True).start()
    waiting = [Thread(target=_attend, args=(rank, *one, keys)) for rank, one in zip(orders.ranks, ranks, strict=True)]
    for thread in waiting:
        thread.start()
    for thread in waiting:
        thread.join()
    os._exit(0)  # a thread still reads standard input


def _say(line: Ports | Report) -> None:
    with _SAYING, suppress(OSError):  # the launcher is gone
        sys.stdout.buffer.write(msgspec.json.encode(line) + b"\n")
        sys.stdout.buffer.flush()


def _attend(rank: int, process: subprocess.Popen[bytes], relay: socket, keys: Mapping[int, str]) -> None:
    """Pass on the questions and the output of a rank, and then its exit code."""
    threads = [
        Thread(target=_ask, args=(rank, relay, keys), daemon=True),
        Thread(target=_pass_on, args=(process.stderr,), daemon=True),
    ]
    for thread in threads:
        thread.start()
    code = process.wait()
    for thread in threads:
        thread.join(LAST_WORDS)
    _say(Report(rank, exit_code=code))


def _ask(rank: int, relay: socket, keys: Mapping[int, str]) -> None:
    with suppress(OSError, msgspec.DecodeError):
        for line in relay.makefile("rb"):
            question = msgspec.json.decode(line, type=Question)
            if question.topic != KEYS:
                _say(Report(rank, question))
                continue
            asked = [keys.get(other, "") for other in msgspec.json.decode(question.fact, type=list[int])]
            found = [bytes.fromhex(keys[rank]), *(edge_key(key, rank) for key in asked)]
            relay.sendall(msgspec.json.encode(Answers(found)) + b"\n")


def _pass_on(output: IO[bytes]) -> None:
    """Pass on what a rank prints, for as long as somebody reads it."""
    for line in output:
        with suppress(OSError):
            sys.stderr.buffer.write(line)
            sys.stderr.buffer.flush()


def _obey(ranks: Sequence[tuple[subprocess.Popen[bytes], socket]]) -> None:
    """Send the answers and signals of the launcher to all ranks of this host, and hang up when it does."""
    with suppress(OSError, msgspec.DecodeError):
        for line in sys.stdin:
            number = msgspec.json.decode(line, type=Answers).signal
            for process, relay in ranks:
                with suppress(OSError):  # that rank has ended
                    process.send_signal(number) if number else relay.sendall(line.encode())
    for _, relay in ranks:
        with suppress(OSError):
            relay.shutdown(SHUT_WR)


if __name__ == "__main__":
    main()
