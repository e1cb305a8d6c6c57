"""Stands for ssh on a delayed link, for distant_hosts.py: distant_hosts_agent.py DELAY HOST COMMAND..."""

import os
import subprocess
import sys
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from time import monotonic, sleep

from tests.mpi import hosts


def forward(source: int, target: int, delay: float) -> None:
    """Copy from one file descriptor to another with a delay, and then close the second."""
    in_flight = SimpleQueue()

    def read() -> None:
        while chunk := os.read(source, 2**16):
            if delay and b'"rank":null,"question"' not in chunk:  # Nobody waits for a heartbeat.
                hosts.log_traffic(len(chunk))
            in_flight.put((monotonic() + delay, chunk))
        in_flight.put(None)

    Thread(target=read, daemon=True).start()
    with suppress(BrokenPipeError), open(target, "wb") as stream:
        for arrival_time, chunk in iter(in_flight.get, None):
            sleep(max(0.0, arrival_time - monotonic()))
            stream.write(chunk)
            stream.flush()


def main(delay: str, host: str, *command: str) -> None:
    seconds = 0.0 if host == next(iter(hosts.ADDRESSES)) else float(delay)
    reader, writer = os.pipe()
    arguments = [sys.executable, hosts.__file__, "enter", host, *command]
    process = subprocess.Popen(arguments, stdin=reader, stdout=subprocess.PIPE)
    Thread(target=forward, args=(0, writer, seconds), daemon=True).start()
    forward(process.stdout.fileno(), 1, seconds)
    sys.exit(process.wait())


if __name__ == "__main__":
    main(*sys.argv[1:])
