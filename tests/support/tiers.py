"""A pytest plug-in that gives the markers ``long`` and ``release`` by tests/long.txt, and renews that list.

'make test' leaves these tests out, and 'make test-long' runs them. The list is renewed only for a release, by
'make durations', so 'make test' runs a new test until then. The quickest test of each file stays there too, and so does
every test with the marker ``quick``.

Of a function with several costly cases, CI runs the quickest and the README's. The others get the marker ``release``,
for 'make test-release'. Files that kill a process keep all their cases in CI, as does the marker ``every_case``.

The list also has the processor seconds of its tests, so that the files with the longest ones can start first.
``pytest --store-durations`` adds what it measures to build/durations.json, and ``python -m tests.support.tiers`` renews
the list from that file, which must then cover all tests that are not slow. A test keeps its stored time unless that has
doubled or halved, so that noise moves no test into CI or out of it. ``pytest --half 1`` and ``--half 2`` divide the
files between two machines by these times. ``pytest --passed FILE`` leaves out the tests that the file lists, and adds
those that pass. So CI runs only the remaining tests after it has installed the frameworks.
"""

from __future__ import annotations

import json
import os
import re
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

import pytest

LONG = 0.1
"""Processor seconds above which a test is long. Those of its child processes count."""
COSTLY = 0.2
"""The same for a case that may be left to 'make test-release'."""
LONGEST_KEPT = 8.0
"""The same for the quickest test of a file."""
LONG_TIMEOUT = 900
"""Seconds for a longer test, or one with real ranks, which may first wait ``waiting.TIMEOUT`` for a process."""
SLOW_TIMEOUT = 3600
"""Seconds after which a slow test is taken to hang: it may need minutes of a processor that it has to share."""


def pytest_addoption(parser):
    parser.addoption("--store-durations", action="store_true", help="add the tests' times to build/durations.json")
    parser.addoption("--half", type=int, choices=(1, 2), help="run one of two sets of files that take equally long")
    parser.addoption("--passed", type=Path, help="leave out the tests that this file lists, and add those that pass")


def pytest_configure(config):
    if config.getoption("--store-durations") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Durations(config.rootpath))
    if path := config.getoption("--passed"):
        config.pluginmanager.register(PassedTests(path))


def read_long_tests(root: Path) -> dict[str, float]:
    """Return the seconds of each listed test, or 0 if its line has none."""
    path = root / "tests" / "long.txt"
    lines = path.read_text("utf-8").splitlines() if path.exists() else []
    return {name: float(seconds or 0) for name, _, seconds in (line.partition("\t") for line in lines)}


def write_long_tests(root: Path, seconds: Mapping[str, float]) -> None:
    lines = [f"{name}\t{seconds[name]:.1f}\n" for name in sorted(choose_long_tests(seconds))]
    (root / "tests" / "long.txt").write_text("".join(lines), "utf-8")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    long_tests = read_long_tests(config.rootpath)
    add_markers(items, long_tests)
    yield  # Other plug-ins select the tests by their markers.
    if half := config.getoption("--half"):
        items[:] = select_half(items, long_tests, half)
    longest = defaultdict(float)
    for item in items:
        longest[item.path] = max(longest[item.path], long_tests.get(item.nodeid, 0))
    # The first worker runs the MPI jobs one after another, and the others use the time in which these wait. The tests
    # of a file stay together, because they share fixtures and fits.
    items.sort(key=lambda item: (not item.get_closest_marker("mpi"), -longest[item.path]))


def select_half(items, long_tests: Mapping[str, float], half: int) -> list:
    """Return the tests of one half. Each file, the longest first, goes to the half with fewer seconds so far."""
    seconds = defaultdict(float)
    for item in items:
        seconds[item.path] += long_tests.get(item.nodeid, 0)
    totals = {1: 0.0, 2: 0.0}
    halves = {}
    for path in sorted(sorted(seconds), key=seconds.__getitem__, reverse=True):
        halves[path] = min(totals, key=totals.__getitem__)
        totals[halves[path]] += seconds[path]
    return [item for item in items if halves[item.path] == half]


def keep_stored_seconds(stored: Mapping[str, float], measured: Mapping[str, float]) -> dict[str, float]:
    """Return the measured seconds, but the stored ones where these have neither doubled nor halved.

    A test that is not listed has taken at most ``LONG`` seconds.
    """
    return {
        name: former if (former := stored.get(name, LONG)) / 2 < seconds < 2 * former else seconds
        for name, seconds in measured.items()
    }


def choose_release_tests(long_tests: Mapping[str, float]) -> set[str]:
    cases = defaultdict(list)
    for name in sorted(long_tests, key=long_tests.__getitem__):
        if long_tests[name] > COSTLY:
            cases[name.partition("[")[0]].append(name)
    return {name for names in cases.values() for name in names[1:] if "README.md" not in name}


def must_stay_in_ci(item) -> bool:
    is_marked = item.get_closest_marker("quick") or item.get_closest_marker("every_case")
    return bool(is_marked or re.search(r"SIGKILL|\bkill[(_]", item.path.read_text("utf-8")))


def add_markers(items, long_tests: Mapping[str, float]) -> None:
    release_tests = choose_release_tests({item.nodeid: long_tests.get(item.nodeid, 0) for item in items})
    for item in items:
        if item.nodeid in long_tests and not item.get_closest_marker("quick"):
            item.add_marker(pytest.mark.long)
        if item.nodeid in release_tests and not must_stay_in_ci(item):
            item.add_marker(pytest.mark.release)
        if item.get_closest_marker("timeout"):
            continue
        if item.get_closest_marker("slow"):
            item.add_marker(pytest.mark.timeout(SLOW_TIMEOUT))
        elif item.get_closest_marker("long") or item.get_closest_marker("mpi"):
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    item.began = sum(os.times()[:4])
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "call":  # A test that waits for a time-out is long as well.
        waited = call.duration / 10
        if "shared_job" in item.fixturenames:  # Its processes still run, so their time is not counted yet.
            waited = call.duration
        report.processor_seconds = max(sum(os.times()[:4]) - item.began, waited)
    return report


def choose_long_tests(seconds: Mapping[str, float]) -> set[str]:
    quickest = {}
    for name in sorted(seconds, key=seconds.__getitem__):
        quickest.setdefault(name.partition("::")[0], name)
    kept = {name for name in quickest.values() if seconds[name] <= LONGEST_KEPT}
    return {name for name, own in seconds.items() if own > LONG} - kept


class Durations:
    """Adds the durations of this run to those in build/."""

    def __init__(self, root: Path) -> None:
        self.path = root / "build" / "durations.json"
        self.seconds = json.loads(self.path.read_text("utf-8")) if self.path.exists() else {}

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and report.passed and "slow" not in report.keywords:
            self.seconds[report.nodeid] = report.processor_seconds

    def pytest_sessionfinish(self):
        self.path.parent.mkdir(exist_ok=True)
        self.path.write_text(json.dumps(self.seconds), "utf-8")


class PassedTests:
    """Leaves out the tests that have passed in earlier runs, and records those that pass in this one."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.names = set(path.read_text("utf-8").splitlines() if path.exists() else [])

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if item.nodeid not in self.names]

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and report.passed:
            self.names.add(report.nodeid)

    def pytest_sessionfinish(self, session):
        if not hasattr(session.config, "workerinput"):
            self.path.write_text("".join(f"{name}\n" for name in sorted(self.names)), "utf-8")


if __name__ == "__main__":
    project = Path(__file__).parents[2]
    write_long_tests(project, keep_stored_seconds(read_long_tests(project), Durations(project).seconds))
