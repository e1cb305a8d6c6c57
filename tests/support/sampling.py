"""A pytest plug-in that runs a sample of the tests: in an order that a seed chooses, until a time budget is spent."""

from __future__ import annotations

import hashlib
import time

import pytest


def pytest_addoption(parser):
    parser.addoption("--shuffle", metavar="SEED", help="order the tests by a hash of their names and this text")
    parser.addoption("--time-budget", type=float, metavar="SECONDS", help="start no further test after this time")


def pytest_configure(config):
    if (seconds := config.getoption("--time-budget")) is not None:
        config.pluginmanager.register(TimeBudget(seconds))


def pytest_report_header(config):
    return [] if (seed := config.getoption("--shuffle")) is None else [f"order of tests: --shuffle {seed}"]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if (seed := config.getoption("--shuffle")) is not None:
        items.sort(key=lambda item: hashlib.sha256(f"{seed} {item.nodeid}".encode()).digest())


class TimeBudget:
    """Leaves out the remaining tests once the time is spent. The first test always runs."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.deadline: float | None = None
        self.left_out = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self):
        if self.deadline is None:
            self.deadline = time.monotonic() + self.seconds
        elif time.monotonic() >= self.deadline:
            self.left_out += 1
            return True
        return None

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.write_line(f"{self.left_out} tests did not fit into {self.seconds:g} seconds")
