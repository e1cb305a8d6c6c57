"""The figure of docs/start.md: runs the commands of that page and keeps one figure of their report.

python benchmarks/figures/start_figure.py [--out docs/images/start.png]
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[2]


def commands(page: str = "docs/start.md") -> list[list[str]]:
    """Return the arguments of every ``dmtl`` of the page that reads no table from a file."""
    text = (ROOT / page).read_text("utf-8").replace("\\\n", "")
    lines = re.findall(r"^dmtl (.*)", text, re.MULTILINE)
    return [shlex.split(line) for line in lines if ".csv" not in line]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=ROOT / "docs/images/start.png")
    out = parser.parse_args().out.resolve()
    with TemporaryDirectory() as folder:
        for arguments in commands():
            subprocess.run([sys.executable, "-m", "dmtl", *arguments], cwd=folder, env=os.environ, check=True)
        shutil.copy(Path(folder, "report/errors.png"), out)


if __name__ == "__main__":
    main()
