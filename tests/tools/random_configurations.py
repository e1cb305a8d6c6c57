"""Random configurations: each must run or be refused in one sentence, within 1 GB and 10 seconds.

    python tests/tools/random_configurations.py --count 20000 --seed 1

Components and their settings are drawn from the registry, and the other settings from ``Config``, so new ones are
covered without a change here. Values are sensible, extreme or of the wrong type. A run has a few rounds on a few rows.
A failure is an exception that is no ``DmtlError``, a warning of numpy, too much time or too much memory. Each distinct
one is printed with its number and the smallest command found that reproduces it.
"""

from __future__ import annotations

import argparse
import faulthandler
import io
import json
import multiprocessing
import os
import resource
import shutil
import signal
import sys
import tempfile
import time
import traceback
import typing
import warnings
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import redirect_stderr, redirect_stdout
from copy import deepcopy
from dataclasses import MISSING, fields, is_dataclass
from datetime import date
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1")

import numpy as np

from dmtl.cli.check import print_check
from dmtl.cli.start import start_run
from dmtl.core.errors import DivergedError, DmtlError
from dmtl.results import recorder
from dmtl.settings.config import Config
from dmtl.settings.registry import BUILTIN, find_component, list_component_names
from dmtl.settings.specs import NESTED_KINDS, get_setting_types, make_from_spec

Settings = dict[str, Any]

SECONDS, MEMORY = 10, 2**30
"""what a configuration may take"""
CHECKED = 20
"""one of so many configurations is given to ``dmtl check``"""
SMALL: Mapping[str, Settings] = {
    "synthetic": {"rows": 12, "features": 3},
    "mixture": {"features": 4, "test_rows": 9},
    "localisation": {"rows": 12},
    "rbf": {"count": 9},
    "gp-features": {"count": 9},
    "stumps": {"per_column": 2},
}
"""settings for few rows and features"""
SCHEDULES = ("0.1/t", "0.1/sqrt(t)", "0.1*0.9^t", "0.1/x")
STRENGTHS = ("10%", "0%", "300%", "x%")
STRANGE = (-1, 0, 10**10, 10**30, -0.5, 1e300, 1e-300, float("nan"), float("inf"), True, "x", "", "1,2", "0-3")
WRONG = ([], {}, [1], ["x"], {"name": 5}, {"name": "x"}, {"x": 1}, date(2000, 1, 1), [[]], 5, 0.5)
"""values that few settings take, and values of a wrong type"""
LEFT_OUT = {"out", "trace", "on_failure", "checkpoint_every", "rounds", "overwrite"}


class Draw:
    """Random settings of one configuration."""

    def __init__(self, seed: int, number: int) -> None:
        self.rng = np.random.default_rng([seed, number])
        self.ranks = int(self.rng.integers(1, 13))
        self.strange = float(self.rng.choice([0.0, 0.03, 0.1, 0.3]))
        """share of strange values: with many of them, most configurations are refused for the first one"""

    def chance(self, share: float) -> bool:
        """Return True with this probability."""
        return bool(self.rng.random() < share)

    def one_of(self, options: Any) -> Any:
        """Return one of the options."""
        return options[int(self.rng.integers(len(options)))]

    def value(self, hint: Any) -> Any:
        """Return a value for a setting with this type."""
        if self.chance(self.strange):
            return self.one_of(STRANGE if self.chance(0.7) else WRONG)
        if hint in NESTED_KINDS:
            return self.draw_component(NESTED_KINDS[hint])
        options = typing.get_args(hint) or (hint,)
        if typing.get_origin(hint) is typing.Literal:
            return self.one_of(options)
        kind = self.one_of([option for option in options if option is not type(None)])
        if kind is bool:
            return self.chance(0.5)
        if kind is int:
            return int(self.one_of([0, 1, 1, 2, 2, 3, 4, 5, 10]))
        if kind is float:
            return float(self.one_of([0.0, 0.01, 0.1, 0.1, 0.3, 0.5, 0.9, 1.0, 2.0, 10.0]))
        return self.one_of([*SCHEDULES, *STRENGTHS, "2", "0.1", "2x2", "3x2"])

    def draw_component(self, kind: str) -> Settings:
        """Return the spec of a component; one that is wrong by itself is mostly drawn again."""
        spec = self._draw_component(kind)
        for _ in range(9):
            try:
                made = make_from_spec(kind, spec)
                if kind == "topology":
                    made.graph(self.ranks, 0)
                break
            except Exception:  # the run will show it
                if self.chance(self.strange):
                    break
                spec = self._draw_component(kind)
        return spec

    def _draw_component(self, kind: str) -> Settings:
        name = self.one_of(list_component_names(kind))
        if (name == "torch" or (kind == "data" and name not in SMALL)) and not self.chance(0.003):  # they take long
            name = "synthetic" if kind == "data" else list_component_names(kind)[-2]
        spec: Settings = {"name": name, **SMALL.get(name, {})}
        component = find_component(kind, name)
        given = fields(component) if is_dataclass(component) else ()
        needed = {field.name for field in given if field.default is field.default_factory is MISSING}
        for key, hint in get_setting_types(kind, name).items():
            if key in needed or self.chance(0.15):
                spec[key] = self.value(hint)
        return spec

    def ranks_of(self, count: int) -> list[int]:
        """Return some ranks, now and then one that does not exist."""
        return [int(rank) for rank in self.rng.integers(0, self.ranks + self.chance(0.05), count)]

    def byzantine(self) -> list[Settings]:
        """Return groups of Byzantine ranks."""
        groups = []
        for _ in range(self.one_of([1, 1, 2])):
            placed = {"ranks": self.ranks_of(1)} if self.chance(0.3) else {"count": self.one_of([1, 1, 2, 3])}
            kinds = self.one_of([["attack"], ["attack"], ["poison"], ["attack", "poison"]])
            components = {kind: self.draw_component(kind) for kind in kinds}
            groups.append({**placed, **components})
        return groups

    def forms(self) -> Settings:
        """Return values for the settings that have a form of their own."""
        a, b = self.ranks_of(2)
        cut, last = min(a, self.ranks - 2), self.ranks - 1
        return {
            "link": self.one_of(["drop=0.3", "age=2,drop=0.2", "delay=0.1,jitter=0.2", "age=1", "delay=9"]),
            "splits": [f"0-{cut}|{cut + 1}-{last}@1-2"],
            "join": f"{a}@{b}",
            "slow": f"{a}:{b + 1}x",
            "stop": self.one_of(["gap=1e-3", "gap=1e9", "settled=1%", "stalled=1", "test_error=0.5"]),
            "tune": self.one_of(["auto", "l2", "strength=0.1:1"]),
            "private": self.one_of(["head", "hidden1", "hidden1,head"]),
            "tasks": f"0-{self.ranks - 1}",
            "weights": self.one_of(list_component_names("weights")),
            "name": "run",
            "transport": self.one_of(["simulated", "simulated-async", "simulated-async"]),
            "test": self.one_of([0.1, 0.3, 0.9]),
            "held_out": self.one_of([0.0, 0.3, 0.9]),
        }

    def configuration(self) -> Settings:
        """Return the settings of a run."""
        given: Settings = {
            "rounds": self.one_of([1, 2, 2, 3, 3, 3, 3, 12]),
            "data": self.draw_component("data"),
            "ranks": self.ranks,
        }
        given |= {
            "topology": self.draw_component("topology"),
            "algorithm": self.draw_component("algorithm"),
            "force": self.chance(0.8),
        }
        if given["data"]["name"] == "synthetic":
            given["data"].setdefault("classes", self.one_of([0, 0, 2]))
        if self.chance(0.2):
            given["task"] = self.draw_component("task")
        if self.chance(0.6):
            given["screen"] = [self.draw_component("pre-screen") for _ in range(self.one_of([0, 0, 1, 2]))]
            given["screen"].append(self.draw_component("screen") if self.chance(0.95) else {"name": "auto"})
        if self.chance(0.5):
            given["byzantine"] = self.byzantine()
        forms = self.forms()
        for key, hint in typing.get_type_hints(Config).items():
            if key in (*given, *LEFT_OUT, "screen", "byzantine") or not self.chance(0.05):
                continue
            kind = key.replace("_", "-")
            given[key] = (
                forms[key] if key in forms else self.draw_component(kind) if kind in BUILTIN else self.value(hint)
            )
        for key in given:
            if self.chance(self.strange / 10):
                given[key] = self.one_of(WRONG + STRANGE)
        if given["rounds"] in (0, "0"):  # as many as it takes
            given["rounds"] = 1
        return given


class Outcome(NamedTuple):
    """What became of a configuration."""

    kind: str
    """ran, refused, diverged or failed"""
    failures: tuple[str, ...] = ()
    """exception and place of each failure"""


def _expired(*_: object) -> None:
    raise TimeoutError


def outcome(given: Settings, check: bool = False) -> Outcome:
    """Run a configuration in this process, in the present folder, or check it as ``dmtl check``."""
    # Reading the versions of all libraries would take as long as everything else.
    versions = patch.object(recorder, "describe_environment", return_value={})
    with (
        versions,
        warnings.catch_warnings(record=True) as said,
        redirect_stderr(io.StringIO()),
        redirect_stdout(io.StringIO()),
    ):
        warnings.simplefilter("always")
        warnings.filterwarnings("ignore", "invalid value encountered in matmul", RuntimeWarning)  # as ``dmtl`` does
        signal.signal(signal.SIGPROF, _expired)
        signal.setitimer(signal.ITIMER_PROF, SECONDS)
        try:
            if check:
                print_check(given, as_json=True)
            else:
                start_run(lambda: given)
            kind, failures = "ran", []
        except DmtlError as error:
            kind, failures = "diverged" if isinstance(error, DivergedError) else "refused", []
            if "\n" in str(error):
                failures = [f"{_place(error)}: {type(error).__name__} of several lines"]
        except Exception as error:
            kind, failures = "failed", [f"{_place(error)}: {type(error).__name__}"]
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            shutil.rmtree("runs", ignore_errors=True)
    for warning in said:
        location = f"{Path(warning.filename).parent.name}/{Path(warning.filename).name}:{warning.lineno}"
        failures.append(f"{location}: {warning.category.__name__} {str(warning.message)[:60]}")
    return Outcome(kind, tuple(dict.fromkeys(failures)))


def _place(error: BaseException) -> str:
    """Return the last line of the package that an exception has passed."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if "/dmtl/" in frame.filename] or frames
    return f"{Path(own[-1].filename).parent.name}/{Path(own[-1].filename).name}:{own[-1].lineno}"


def smallest(given: Settings, check: bool, failure: str) -> Settings:
    """Return the settings without those that the failure does not need."""
    for path in [] if "TimeoutError" in failure else list(_paths(given)):
        shorter = deepcopy(given)
        inner = shorter
        for key in path[:-1]:
            inner = inner[key]
        del inner[path[-1]]
        if failure in outcome(shorter, check).failures:
            return smallest(shorter, check, failure)
    return given


def _paths(value: Any, before: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the places of all settings in nested tables and lists."""
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, part in inner:
        if key not in ("name", "rounds"):
            yield (*before, key)
        yield from _paths(part, (*before, key))


def inline(value: Any) -> str:
    """Return a value as TOML on one line."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {inline(part)}" for key, part in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(inline, value)) + "]"
    return json.dumps(value) if isinstance(value, str | bool) else str(value)


def command(given: Settings, check: bool) -> str:
    """Return the command line of a configuration."""
    return f"dmtl {'check' if check else 'run'} " + " ".join(f"--set '{key}={inline(v)}'" for key, v in given.items())


def work(numbers: range, seed: int, pipe: Connection) -> None:
    """Try configurations in a folder of their own and in limited memory, and send what became of each."""
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    resource.setrlimit(resource.RLIMIT_AS, (pages * resource.getpagesize() + MEMORY, resource.RLIM_INFINITY))
    known: set[str] = set()
    with tempfile.TemporaryDirectory(dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as folder:
        os.chdir(folder)
        for number in numbers:
            given, check = Draw(seed, number).configuration(), number % CHECKED == 0
            faulthandler.dump_traceback_later(9 * SECONDS, exit=True, file=sys.__stderr__)  # where no alarm is heard
            result = outcome(given, check)
            faulthandler.cancel_dump_traceback_later()
            new = set(result.failures) - known
            known |= new
            pipe.send((*result, {failure: command(smallest(given, check, failure), check) for failure in new}))
        os.chdir("/")


class Survey(NamedTuple):
    """What became of all configurations."""

    kinds: Counter[str]
    failures: Counter[str]
    examples: dict[str, str]
    """failure -> the shortest command found that reproduces it"""


def survey(count: int, seed: int, workers: int = 1) -> Survey:
    """Try configurations in several processes; one that dies is replaced."""
    for kind in BUILTIN:  # imported once, before the processes are copied
        for name in list_component_names(kind):
            get_setting_types(kind, name)
    context, result = multiprocessing.get_context("fork"), Survey(Counter(), Counter(), {})
    running: dict[Any, tuple[Any, range]] = {}

    def begin(numbers: range) -> None:
        ours, theirs = context.Pipe(duplex=False)
        process = context.Process(target=work, args=(numbers, seed, theirs))
        process.start()
        theirs.close()
        running[ours] = process, numbers

    for first in range(workers):
        begin(range(first, count, workers))
    while running:
        for pipe in wait(list(running)):
            process, numbers = running[pipe]
            try:
                kind, failures, examples = pipe.recv()
                reported = Outcome(kind, failures)
            except EOFError:
                del running[pipe]
                process.join()
                if not numbers:
                    continue
                reported = Outcome("failed", (f"process ended with {process.exitcode}",))
                given = command(Draw(seed, numbers[0]).configuration(), numbers[0] % CHECKED == 0)
                examples = {reported.failures[0]: given}
                begin(numbers[1:])
            else:
                running[pipe] = process, numbers[1:]
            result.kinds[reported.kind] += 1
            result.failures.update(reported.failures)
            for failure, example in examples.items():
                result.examples[failure] = min(result.examples.get(failure, example), example, key=len)
    return result


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--workers", type=int, default=len(os.sched_getaffinity(0)))
    options = parser.parse_args()
    began = time.perf_counter()
    result = survey(options.count, options.seed, options.workers)
    each = 1000 * options.workers * (time.perf_counter() - began) / options.count
    print(f"{options.count} configurations: {dict(result.kinds)}; {each:.1f} ms each on one core")
    for failure, count in result.failures.most_common():
        print(f"\n{count} x {failure}\n    {result.examples[failure]}")
    sys.exit(1 if result.failures else 0)


if __name__ == "__main__":
    main()
