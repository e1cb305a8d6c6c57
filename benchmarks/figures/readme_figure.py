"""The forest plot of README.md: runs the first Python example of that page and keeps its picture.

python benchmarks/figures/readme_figure.py [--out docs/images/sleep.png]
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[2]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=ROOT / "docs/images/sleep.png")
    out = parser.parse_args().out
    page = (ROOT / "README.md").read_text("utf-8")
    example = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)[0]
    with TemporaryDirectory() as folder:
        subprocess.run([sys.executable, "-c", example], cwd=folder, check=True)
        shutil.copy(Path(folder, "sleep.png"), out)


if __name__ == "__main__":
    main()
