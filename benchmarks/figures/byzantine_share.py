"""The figure of README.md with the error by the share of Byzantine ranks: runs the study of that page.

python benchmarks/figures/byzantine_share.py [--out docs/images/byzantine-share.png]

It takes two minutes of processor time, and also prints the figure's numbers.
"""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[2]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=ROOT / "docs/images/byzantine-share.png")
    parser.add_argument("--jobs", default="0", help="runs side by side; by default one for each core")
    parser.add_argument("--keep", metavar="FOLDER", help="keep the runs there, and use those that it has")
    given = parser.parse_args()
    readme = (ROOT / "README.md").read_text("utf-8").replace("\\\n", "")
    (command,) = re.findall(r"^dmtl (study .*)", readme, re.MULTILINE)
    study = shlex.split(command)
    dmtl = [sys.executable, "-m", "dmtl"]
    with TemporaryDirectory() as temporary:
        folder = given.keep or temporary
        subprocess.run([*dmtl, *study, "--jobs", given.jobs, "--out", folder], check=True)
        shutil.copy(Path(folder, "figure.png"), given.out)
        report = [*dmtl, "report", folder, "--format", "markdown"]
        table = subprocess.run(report, check=True, capture_output=True, text=True).stdout
    print(table)


if __name__ == "__main__":
    main()
