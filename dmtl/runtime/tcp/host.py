"""Starts the ranks of one host for a network without MPI: ``python -m dmtl.runtime.tcp.host``.

It talks to ``dmtl launch`` in lines of JSON on standard input and output: it gets the ranks that it is to start, and
starts one process for each. From then on it passes on questions and exit codes to the launcher, and answers and signals
to the ranks; see ``relay``. It also says every second that it is there. If the launcher or its host is gone after round
0 has begun, the ranks go on and nothing is lost but their output.

A rank asks for the ``KEYS`` of its own edges, and the answer goes to that rank alone. So a host learns no other keys,
and their number does not grow with the network.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from socket import SHUT_WR, socket, socketpair
from threading import Lock, Thread
from time import sleep
from typing import IO

import msgspec

from dmtl.core.errors import ConfigError
from dmtl.runtime.links.arrivals import RANK_ASSIGNMENT

__all__ = ["ALIVE", "BEGIN", "KEYS", "PULSE", "SITE", "STOP", "Answers", "Orders", "Question", "Report", "main"]

BEGIN = "begin"
STOP = "stop"
"""topics of the last question before round 0, and of the only one after it"""
KEYS = "keys"
"""topic of the question for the keys of a rank's edges"""
ALIVE = "alive"
SITE = "site"
"""topics that need no answer: a rank makes progress, and what has become of it at its end"""
PULSE = 1.0
"""seconds between two signs of life"""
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
    port: int = 0
    """that of the first rank, and the others take the following ones; 0: any"""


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
    rank: int | None = None
    """the only rank that gets this line; None: all get it"""


class Report(msgspec.Struct):
    """A line of a host: a rank asks or has ended, or the host is still there."""

    rank: int | None = None
    """None: a sign of life of the host"""
    question: Question | None = None
    exit_code: int = 0
    """negative for a signal"""
    active: list[int] = []
    """the ranks that have made progress since the last sign of life"""


def main() -> None:
    """Start the ranks of this host and wait for them."""
    orders = msgspec.json.decode(sys.stdin.readline(), type=Orders)
    try:
        os.chdir(os.path.expanduser(orders.folder))
    except OSError as error:
        text = f"cannot work in {orders.folder}: {error.strerror}. Give its folder as --workdir HOST=DIR."
        _say(Report(orders.ranks[0], Question("", text.encode(errors="replace"), ConfigError.exit_code)))
        return
    os.environ.update(orders.environment)
    ranks: dict[int, tuple[subprocess.Popen[bytes], socket]] = {}
    active: set[int] = set()
    Thread(target=_show_life, args=(active,), daemon=True).start()
    for local_rank, rank in enumerate(orders.ranks):
        ours, theirs = socketpair()
        port = orders.port + local_rank if orders.port else 0
        assignment = {"rank": rank, "size": orders.size, "place": local_rank, "relay": theirs.fileno(), "port": port}
        process = subprocess.Popen(
            [sys.executable, "-m", "dmtl", "run", *orders.arguments],
            env={**os.environ, RANK_ASSIGNMENT: msgspec.json.encode(assignment).decode()},
            pass_fds=[theirs.fileno()],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            start_new_session=True,  # What ends the connection to the launcher must not end the ranks.
        )
        theirs.close()
        ranks[rank] = process, ours
    Thread(target=_obey, args=(ranks,), daemon=True).start()
    waiting = [Thread(target=_attend, args=(rank, process, relay, active)) for rank, (process, relay) in ranks.items()]
    for thread in waiting:
        thread.start()
    for thread in waiting:
        thread.join()
    os._exit(0)  # A thread still reads standard input.


def _say(line: Report) -> None:
    with _SAYING, suppress(OSError):  # The launcher is gone.
        sys.stdout.buffer.write(msgspec.json.encode(line) + b"\n")
        sys.stdout.buffer.flush()


def _show_life(active: set[int]) -> None:
    while True:
        _say(Report(active=[active.pop() for _ in range(len(active))]))
        sleep(PULSE)


def _attend(rank: int, process: subprocess.Popen[bytes], relay: socket, active: set[int]) -> None:
    """Pass on the questions and the output of a rank, and then its exit code."""
    threads = [
        Thread(target=_ask, args=(rank, relay, active), daemon=True),
        Thread(target=_pass_on, args=(process.stderr,), daemon=True),
    ]
    for thread in threads:
        thread.start()
    code = process.wait()
    for thread in threads:
        thread.join(LAST_WORDS)
    _say(Report(rank, exit_code=code))


def _ask(rank: int, relay: socket, active: set[int]) -> None:
    with suppress(OSError, msgspec.DecodeError):
        for line in relay.makefile("rb"):
            question = msgspec.json.decode(line, type=Question)
            if question.topic == ALIVE:
                active.add(rank)
            else:
                _say(Report(rank, question))


def _pass_on(output: IO[bytes]) -> None:
    """Pass on what a rank prints, for as long as somebody reads it."""
    for line in output:
        with suppress(OSError):
            sys.stderr.buffer.write(line)
            sys.stderr.buffer.flush()


def _obey(ranks: Mapping[int, tuple[subprocess.Popen[bytes], socket]]) -> None:
    """Send the answers and signals of the launcher to the ranks of this host, and hang up when it does."""
    with suppress(OSError, msgspec.DecodeError):
        for line in sys.stdin:
            answers = msgspec.json.decode(line, type=Answers)
            for process, relay in ranks.values() if answers.rank is None else [ranks[answers.rank]]:
                with suppress(OSError):  # That rank has ended.
                    if answers.signal:
                        process.send_signal(answers.signal)
                    else:
                        relay.sendall(line.encode())
    for _, relay in ranks.values():
        with suppress(OSError):
            relay.shutdown(SHUT_WR)


if __name__ == "__main__":
    main()
