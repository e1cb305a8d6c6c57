"""Pages of the documentation, followed as a reader follows them: save the files, type the commands.

``python -m tests.support.pages docs/tutorials/*.md`` follows tutorials and writes what their commands print and draw
into them. It also copies the blocks of a page that exists in Chinese, for which ``python -m tests.support.pages
README.md`` is enough.

A tutorial has these blocks and no others:

* ``python``, ``toml``: a file; its first line is a comment with its name.
* ``sh``: commands; all blocks of a page run in one folder, which is empty at the beginning.
* ``text``: what the commands above it print.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

__all__ = [
    "CHINESE",
    "MNIST_TUTORIAL",
    "ROOT",
    "TUTORIALS",
    "Block",
    "blocks",
    "copy_run_script",
    "differences",
    "follow",
    "pictures",
    "save_readme_files",
    "typed",
]

ROOT = Path(__file__).parents[2]
MNIST_TUTORIAL = ROOT / "docs/tutorials/mnist.md"
"""It needs MNIST in one of the usual folders, so the tests follow it on made-up images only."""
TUTORIALS = sorted({ROOT / "docs/start.md", *(ROOT / "docs/tutorials").glob("*.md")} - {MNIST_TUTORIAL})
CHINESE = {
    ROOT / page: ROOT / chinese
    for page, chinese in {
        "README.md": "README.zh.md",
        "docs/tutorials/table-of-sites.md": "docs/zh/first-tutorial.md",
    }.items()
}
"""page -> its translation, which has the same blocks"""
_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_NUMBER = re.compile(r"(\d+(?:\.\d+)?(?:e[-+]?\d+)?)")
_PICTURE = re.compile(r"\]\(((?:tutorials/)?images/[^)]+)\)")
_PROGRESS = re.compile(
    r"^dmtl: (round \d+( of \d+)?, loss .+|this run goes on .*|.* has stayed within .*|.* \(\d+ s\))\n", re.MULTILINE
)
"""lines that a log gets every few seconds, and a terminal never"""
_FOLDER_TIME = re.compile(r"-\d{8}-\d{6}-\d{6}")
_TIME = re.compile(r" ?(s|ms|seconds|minutes)\b")


class Block(NamedTuple):
    """A block of code."""

    kind: str
    text: str
    place: tuple[int, int]
    """where its text begins and ends in the page"""


def blocks(page: str) -> list[Block]:
    """All blocks of a page."""
    return [Block(match[1], match[2], match.span(2)) for match in _BLOCK.finditer(page)]


def follow(page: str, folder: Path, installed: Path | None = None) -> Iterator[tuple[Block, str]]:
    """Do in ``folder`` what the page says; yield each block of output with what was really printed.

    ``installed`` is a virtual environment whose dmtl takes the place of this repository's.
    """
    printed = ""
    parsed = blocks(page)
    for block, after in zip(parsed, [*parsed[1:], None], strict=True):
        if block.kind in ("python", "toml"):
            name = re.match(r"# (\S+)\n", block.text)
            assert name, f"the first line of a file is a comment with its name:\n{block.text}"
            (folder / name[1]).write_text(block.text, "utf-8")
        elif block.kind == "sh":
            failed, printed = typed(block.text, folder, installed)
            meant = after and after.kind == "text" and "dmtl: error: " in after.text
            assert failed == bool(meant), f"{block.text}\n{printed}"
        elif block.kind == "text":
            yield block, printed
        else:
            raise AssertionError(f"a block of kind '{block.kind}', which nobody runs:\n{block.text}")


def copy_run_script(folder: Path, installed: Path | None = None) -> None:
    """Give a folder a copy of ``run_mpi.sh`` that installs nothing, and uses the tests' or the ``installed`` dmtl."""
    for name in ("run_mpi.sh", "pyproject.toml"):
        shutil.copy(ROOT / name, folder)
    programs = folder / ".venv" / "bin"
    programs.mkdir(parents=True)
    real_programs = installed / "bin" if installed else Path(sys.executable).parent
    for name in ("python", "dmtl"):
        (programs / name).write_text(f'#!/bin/sh\nexec {real_programs / name} "$@"\n')
        (programs / name).chmod(0o755)
    checksum = subprocess.check_output(["cksum", ROOT / "pyproject.toml"], text=True).split()[0]
    for extras in ("data,report", "data,report,mpi"):
        (folder / ".venv" / f".dmtl-{checksum}-{extras}").touch()


def save_readme_files(folder: Path, installed: Path | None = None) -> None:
    """Give a folder what the README's commands find in a clone, and the screen that its reader saves."""
    copy_run_script(folder, installed)
    (folder / "examples").symlink_to(ROOT / "examples")
    texts = (block.text for block in blocks((ROOT / "README.md").read_text("utf-8")))
    (folder / "mine.py").write_text(next(text for text in texts if text.startswith("# mine.py")), "utf-8")


def pictures(page: str, folder: Path) -> dict[str, Path]:
    """Return the pictures of a page: link -> the file of that name that its commands have drawn in ``folder``."""
    return {link: next(folder.rglob(Path(link).name)) for link in _PICTURE.findall(page)}


def differences(shown: str, printed: str) -> list[str]:
    """Lines of a page that are not what was printed, but for rounding errors and times."""
    ours, theirs = (_without_seconds(_FOLDER_TIME.sub("", text).splitlines()) for text in (shown, printed))
    unequal = [f"{a}\n{b}" for a, b in zip(ours, theirs, strict=False) if not _same(a, b)]
    return unequal + [f"{len(ours)} lines, and {len(theirs)} printed"] * (len(ours) != len(theirs))


def _without_seconds(lines: list[str]) -> list[str]:
    """Return the lines without the last column of tables in which it is called 's'."""
    kept, dropping = [], False
    for line in map(str.split, lines):
        dropping = bool(line) and (dropping or (line[-1] == "s" and not _NUMBER.search(" ".join(line))))
        kept.append(" ".join(line[:-1] if dropping else line))
    return kept


def _same(shown: str, printed: str) -> bool:
    ours, theirs = _NUMBER.split(shown), _NUMBER.split(printed)
    if ours[::2] != theirs[::2]:
        return False
    for number, other, after in zip(ours[1::2], theirs[1::2], ours[2::2], strict=True):
        # Other processors round differently: the last digit may change, and of large counts the last ones.
        last = 10.0 ** -len(number.partition(".")[2]) if "." in number else 0
        if abs(float(number) - float(other)) > 0.02 * float(number) + 1.01 * last and not _TIME.match(after):
            return False
    return True


def typed(commands: str, folder: Path, installed: Path | None = None) -> tuple[bool, str]:
    """Return whether a command failed, and what a terminal of 80 columns shows."""
    python = installed / "bin" if installed else Path(sys.executable).parent
    mpi = {f"{name}_ALLOW_RUN_AS_ROOT{more}": "1" for name in ("OMPI", "PRTE") for more in ("", "_CONFIRM")}
    environment = {
        **os.environ,
        **mpi,
        "COLUMNS": "80",
        "OMP_NUM_THREADS": "1",
        "PATH": os.pathsep.join((str(python), os.environ["PATH"])),
        "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",  # a job's ranks may outnumber the cores here
        "PYTHONPATH": "" if installed else str(ROOT),
        "PYTHONUNBUFFERED": "1",  # errors and results in the order of a terminal
        "XDG_STATE_HOME": str(folder / ".state"),
    }
    done = subprocess.run(
        ["bash", "-ec", commands],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=1800,  # for a machine on which others compute, too
    )
    return done.returncode != 0, _PROGRESS.sub("", done.stdout)


def _write(path: Path, texts: list[str]) -> None:
    """Replace the texts of all blocks of a page."""
    page = path.read_text("utf-8")
    for block, text in reversed(list(zip(blocks(page), texts, strict=True))):
        page = page[: block.place[0]] + text + page[block.place[1] :]
    path.write_text(page, "utf-8")


def _refresh(path: Path) -> None:
    """Follow a tutorial and write into it what it prints and draws."""
    page = path.read_text("utf-8")
    with tempfile.TemporaryDirectory() as folder:
        printed = {
            block: "".join(f"{line.rstrip()}\n" for line in text.splitlines())
            for block, text in follow(page, Path(folder))
        }
        for link, drawn in pictures(page, Path(folder)).items():
            (path.parent / link).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(drawn, path.parent / link)
    _write(path, [printed.get(block, block.text) for block in blocks(page)])


if __name__ == "__main__":
    for path in map(Path.resolve, map(Path, sys.argv[1:])):
        if path in (*TUTORIALS, MNIST_TUTORIAL):
            _refresh(path)
        if path in CHINESE:
            _write(CHINESE[path], [block.text for block in blocks(path.read_text("utf-8"))])
