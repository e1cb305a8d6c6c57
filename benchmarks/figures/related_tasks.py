"""Run the README's study of related tasks, and draw its picture.

python benchmarks/figures/related_tasks.py [--out docs/images/related-tasks.png]
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ROOT, parser


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--out", type=Path, default=ROOT / "docs/images/related-tasks.png")
    options = flags.parse_args()
    readme = (ROOT / "README.md").read_text("utf-8").replace("\\\n", "")
    with TemporaryDirectory() as folder:
        Path(folder, "examples").symlink_to(ROOT / "examples")
        for command in re.findall(r"(?m)^dmtl .* related .*", readme):
            subprocess.run([sys.executable, "-m", *shlex.split(command)], cwd=folder, check=True, timeout=900)
        shutil.copy(Path(folder, "related/convergence.png"), options.out)


if __name__ == "__main__":
    main()
