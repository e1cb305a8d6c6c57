"""Install dmtl into an empty environment, and follow the README and the tutorials there.

    python tests/tools/installed_manual.py dist/dmtl-VERSION-py3-none-any.whl
    python tests/tools/installed_manual.py git+file://localhost$PWD --pages start table-of-sites

The environment gets the extras that Start names. A tutorial that imports PyTorch is followed only with --also, which
names what else to install. A tutorial must print what it shows; the commands of the README must succeed.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser
from tests.support.pages import ROOT, TUTORIALS, blocks, differences, follow, save_readme_files, typed

PAGES = {"readme": ROOT / "README.md", **{path.stem: path for path in TUTORIALS}}


def faults(path: Path, folder: Path, installed: Path) -> Iterator[str]:
    """Follow a page in an empty folder, and yield what is not as it says."""
    page = path.read_text("utf-8")
    if path in TUTORIALS:
        for block, printed in follow(page, folder, installed):
            yield from differences(block.text, printed)
        return
    save_readme_files(folder, installed)
    commands = []
    for index, block in enumerate(blocks(page)):
        if block.kind != "python":
            commands += re.findall(
                r"^(?:dmtl|mpirun|\./run_mpi\.sh) [^|\n]*", block.text.replace("\\\n", ""), re.MULTILINE
            )
        elif "import dmtl" in block.text:  # the others are parts of a reader's program
            (folder / f"block{index}.py").write_text(block.text, "utf-8")
            commands.append(f"python block{index}.py")
    for command in commands:
        failed, printed = typed(command, folder, installed)
        if failed:
            yield f"{command}\n{printed}"


def main() -> None:
    """Print a line for each page, and its faults."""
    flags = parser(__doc__)
    flags.add_argument("source", help="a wheel or a git URL")
    flags.add_argument("--pages", nargs="+", choices=PAGES, default=list(PAGES))
    flags.add_argument("--also", nargs="+", default=[], metavar="REQUIREMENT", help="such as torch transformers peft")
    given = flags.parse_args()
    source = given.source if "://" in given.source else Path(given.source).resolve().as_uri()
    fault_count = 0
    with tempfile.TemporaryDirectory() as scratch:
        installed = Path(scratch, "environment")
        subprocess.run([sys.executable, "-m", "venv", installed], check=True)
        install = [installed / "bin/python", "-I", "-m", "pip", "install", "--quiet", "--no-compile"]
        subprocess.run([*install, f"dmtl[mpi,data,report] @ {source}", *given.also], check=True)
        for name in given.pages:
            if "import torch" in PAGES[name].read_text("utf-8") and not given.also:
                print(f"{name}: left out, it needs --also torch")
                continue
            (folder := Path(scratch, name)).mkdir()
            wrong = list(faults(PAGES[name], folder, installed))
            print(f"{name}: {'differs' if wrong else 'holds'}", *wrong, sep="\n", flush=True)
            fault_count += len(wrong)
    sys.exit(bool(fault_count))


if __name__ == "__main__":
    main()
