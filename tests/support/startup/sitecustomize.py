"""Prepares the Python processes that tests start, which find this folder on PYTHONPATH.

They spend less time on collecting garbage, and write no line after a long silence, which would depend on the load.

This is also the ranks' side of ``tests.support.waiting.Gate``. The variable GATE names a file with a round and a pause.
While that file exists, a rank pauses before each round from that one on.

Nothing of dmtl is imported earlier than it would be anyway, so launchers start as they always do.
"""

import atexit
import gc
import json
import os
import sys
import time
from importlib.machinery import PathFinder
from pathlib import Path

GATE = Path(os.environ.get("GATE", ""))


def pass_gate(round):
    try:
        first, pause = json.loads(GATE.read_text())
    except FileNotFoundError:
        return
    end = time.monotonic() + pause
    while round >= first and GATE.exists() and time.monotonic() < end:
        time.sleep(0.01)


def add_gate(module):
    """Put the gate around the exchange of every backend with several processes."""
    from dmtl.runtime.links.pacing import ExchangeWrapper

    connect = module.Connected.connect

    class GatedExchange(ExchangeWrapper):
        def __init__(self, exchange, stop):
            super().__init__(exchange)
            self._stop = stop

        def send(self, outbox):
            pass_gate(self._stop.state.view.round)
            self._exchange.send(outbox)

        def receive(self):
            return self._exchange.receive()

    def connect_with_gate(backend, *arguments):
        connect(backend, *arguments)
        backend.exchange = GatedExchange(backend.exchange, backend.stop)
        GATE.with_suffix(".used").touch()

    module.Connected.connect = connect_with_gate


def allow_silence(module):
    module.MAX_SILENCE = 3600.0


PATCHES = {"dmtl.runtime._silence": allow_silence}
if "GATE" in os.environ:
    PATCHES["dmtl.runtime.connected"] = add_gate


class PatchingFinder:
    """Applies each of the ``PATCHES`` when its module has been imported."""

    def find_spec(self, name, path, target=None):
        if name not in PATCHES:
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module
        spec.loader.exec_module = lambda module: (execute(module), PATCHES[name](module))
        return spec


sys.meta_path.insert(0, PatchingFinder())
gc.set_threshold(100_000)
atexit.register(gc.freeze)
