"""The finished runs of a long measurement, which outlast an interruption and a change of other code."""

from __future__ import annotations

import json
import re
from argparse import ArgumentParser
from collections.abc import Collection
from itertools import chain
from pathlib import Path

from benchmarks.runner.results import digest_sources, read_result

Run = tuple[str, int, str, str]
"""The data, the seed, the defence and the attack. A run's row begins with these."""


def add_changed_flag(flags: ArgumentParser) -> None:
    text = "in the ranking and the five sets, keep the stored runs that have none of these screens, methods or attacks"
    flags.add_argument("--changed", nargs="*", metavar="NAME", help=text)


def list_names(row: list[str]) -> set[str]:
    """Return a run's defence and attack, and each of their parts with and without its settings."""
    parts = [part for spec in row[2:4] for part in re.split("[+/]", spec)]
    return {*row[2:4], *parts, *(part.partition(":")[0] for part in parts)}


class Journal:
    """The rows that the present code has measured, and with a list of ``changed`` names also the other stored rows."""

    def __init__(self, root: Path, measurement: str, changed: Collection[str] | None) -> None:
        self.path = root / ".cache" / f"{measurement}-{digest_sources(root)}.jsonl"
        self.path.parent.mkdir(exist_ok=True)
        self.path.touch()
        rows = []
        if changed is not None:
            stored_rows = [row for table in read_result(root, measurement).tables for row in table[1:]]
            if unknown := set(changed).difference(*map(list_names, stored_rows)):
                raise SystemExit(f"No stored run of {measurement} has {min(unknown)!r}. Leave new names out.")
            rows = [row for row in stored_rows if list_names(row).isdisjoint(changed)]
        whole_lines = (line for line in self.path.read_text("utf-8").splitlines() if line.endswith("]"))
        self.rows = {(row[0], int(row[1]), row[2], row[3]): row for row in chain(rows, map(json.loads, whole_lines))}

    def add(self, run: Run, row: list[str]) -> None:
        self.rows[run] = row
        with self.path.open("a", encoding="utf-8") as file:
            file.write("\n" + json.dumps(row))  # An interruption may have cut the last line.
