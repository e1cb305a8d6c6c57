"""A small study of a user's screen, which can cause an accident in the middle of a run.

The screen in mine.py imports ``project.rules`` from src/. If the file ``accident`` exists, it has a number of calls and
a statement. The first process in which the screen is called so often deletes the file and executes the statement.
"""

from __future__ import annotations

import csv
import os
import sys
from pathlib import Path

import numpy as np

__all__ = ["CALLS_PER_RUN", "COMMAND", "STUDY", "Project"]

STUDY = (
    *("study", "--data", "rows.csv", "--target", "y", "--task", "site", "--topology", "complete", "--rounds", "2"),
    *("--algorithm", "diffusion", "--over", "screen=mine.py:screen,median"),
)
CALLS_PER_RUN = 8
_START = """
import os, signal, sys
sys.modules["matplotlib"] = None  # The figure would take longer than the study.
os.environ["STUDY_PID"] = str(os.getpid())
signal.signal(signal.SIGINT, signal.default_int_handler)
from dmtl.__main__ import main
"""
COMMAND = (sys.executable, "-B", "-c", f"{_START}main()")
"""The command ``dmtl``, without figures."""
_SCREEN = """
import os, shutil, signal, sys, time
from pathlib import Path

sys.path.insert(0, os.path.abspath("src"))
from project import rules

calls = 0

def screen(rows):
    global calls
    calls += 1
    try:
        count, statement = Path("accident").read_text().split(" ", 1)
        statement = statement if calls == int(count) and not os.unlink("accident") else ""
    except FileNotFoundError:
        statement = ""
    exec(statement)
    return rules.centre(rows) * {factor}
"""


class Project:
    """The files of the study. Each of mine.py, src/project/rules.py and rows.csv has a version 0 and a version 1."""

    FILES = ("mine.py", "src/project/rules.py", "rows.csv")

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "src/project").mkdir(parents=True)
        (folder / "src/project/__init__.py").touch()
        for version in (0, 1):
            rows = np.random.default_rng(version).normal(size=(40, 2))
            texts = (
                _SCREEN.format(factor=(1, 0.75)[version]),
                f"SHIFT = {(0, 0.25)[version]}\ndef centre(rows): return rows.mean(0) + SHIFT\n",
                "x,y,site\n" + "".join(f"{x},{x + y},s{index % 4}\n" for index, (x, y) in enumerate(rows)),
            )
            for name, text in zip(self.FILES, texts, strict=True):
                (folder / f"{name}.{version}").write_text(text)
        for name in self.FILES:
            self.edit(name, 0)

    def edit(self, name: str, version: int) -> None:
        """Give a file one of its versions."""
        (self.folder / name).write_text((self.folder / f"{name}.{version}").read_text())

    def plan_accident(self, calls: int, statement: str) -> None:
        """Have the screen execute a statement once, in the call with this number."""
        (self.folder / "accident").write_text(f"{calls} {statement}")

    def read_results(self, out: str) -> list[dict[str, str]]:
        """Return the rows of results.csv without their times, and then those of table.csv."""
        rows = []
        for name in ("results.csv", "table.csv"):
            with open(os.path.join(self.folder, out, name)) as file:
                rows += [row | {"seconds": ""} for row in csv.DictReader(file)]
        return rows
