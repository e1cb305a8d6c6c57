"""Running a script, and storing the tables that it prints."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import dmtl
from benchmarks.harness import ONE_THREAD, name_processor, say

Table = list[list[str]]
"""The head, and then the rows."""


class Result(NamedTuple):
    """What one command printed, and where that was measured."""

    command: str
    release: str
    """The version of dmtl, which between two releases is the earlier one."""
    commit: str
    """Empty outside a Git repository."""
    processor: str
    seconds: float
    """The processor time of the script and its children."""
    sources: str
    """A digest of the code, by which an interrupted run recognises finished work."""
    tables: list[Table]


def locate_result(root: Path, name: str) -> Path:
    return root / "benchmarks/results" / f"{name}.json"


def read_result(root: Path, name: str) -> Result:
    return Result(**json.loads(locate_result(root, name).read_text("utf-8")))


def write_result(root: Path, name: str, result: Result) -> None:
    """Store a result with one row on each line, so that a diff shows which rows changed."""
    text = json.dumps(result._asdict(), indent=1, ensure_ascii=False)
    replace_file(locate_result(root, name), re.sub(r"\n {4}|\n {3}(?=\])", " ", text) + "\n")


def replace_file(path: Path, text: str) -> None:
    """Write a file so that an interruption leaves either the old text or the new one."""
    unfinished = path.with_suffix(".unfinished")
    unfinished.write_text(text, "utf-8")
    unfinished.replace(path)


def parse_tables(text: str) -> list[Table]:
    """Return the Markdown tables of a text."""
    tables = []
    for block in re.findall(r"(?:^\|.*\|$\n?){3,}", text, re.MULTILINE):
        head, _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in block.splitlines())
        tables.append([head, *rows])
    return tables


def digest_sources(root: Path) -> str:
    paths = sorted([*root.glob("dmtl/**/*.py"), *root.glob("benchmarks/**/*.py")])
    contents = (path.read_bytes() for path in paths if path.parent != root / "benchmarks/runner")
    return hashlib.sha256(b"".join(contents)).hexdigest()[:16]


def name_commit(root: Path) -> str:
    """Return the current commit, with a note if the code differs from it."""
    if not (root / ".git").exists():
        return ""
    commit = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=root, text=True).strip()
    changes = subprocess.check_output(["git", "status", "--porcelain", "--", "*.py"], cwd=root)
    return f"{commit} with changes" if changes else commit


def measure(root: Path, command: str) -> Result | None:
    """Run a script of ``benchmarks/``; return None if it fails or prints no table."""
    commit = name_commit(root)
    sources = digest_sources(root)
    arguments = [sys.executable, *shlex.split(f"benchmarks/{command}")]
    environment = os.environ | ONE_THREAD | {"PYTHONPATH": str(root)}
    before = os.times()
    process = subprocess.run(arguments, cwd=root, env=environment, stdout=subprocess.PIPE, encoding="utf-8")
    after = os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    say(process.stdout)
    tables = parse_tables(process.stdout)
    if process.returncode or not tables:
        return None
    return Result(command, dmtl.__version__, commit, name_processor(), round(seconds, 1), sources, tables)


def is_current(root: Path, name: str, command: str) -> bool:
    """Return whether the stored result comes from this command, this code and this kind of processor."""
    if not locate_result(root, name).exists():
        return False
    stored = read_result(root, name)
    return (stored.command, stored.sources, stored.processor) == (command, digest_sources(root), name_processor())


def measure_changes(root: Path, name: str, command: str, changed: Sequence[str]) -> Result | None:
    """Measure only the runs that are new or have a ``changed`` name. The result names the origins of all its runs."""
    stored = read_result(root, name)
    if not (result := measure(root, f"{command} --changed {shlex.join(changed)}")):
        return None
    commit, processor = (
        old if new in old.split(" and ") else f"{old} and {new}"
        for old, new in ((stored.commit, result.commit), (stored.processor, result.processor))
    )
    seconds = round(stored.seconds + result.seconds, 1)
    return result._replace(command=command, commit=commit, processor=processor, seconds=seconds)


def renew_results(
    root: Path, commands: Mapping[str, str], again: bool = False, changed: Sequence[str] | None = None
) -> list[str]:
    """Measure and store what is not current. Return the names that failed, whose former results stay."""
    failures = []
    for name, command in commands.items():
        if not again and is_current(root, name, command):
            say(f"{name} is up to date.")
            continue
        say(f"{name}: python benchmarks/{command}")
        if result := (measure(root, command) if changed is None else measure_changes(root, name, command, changed)):
            write_result(root, name, result)
        else:
            failures.append(name)
    return failures
