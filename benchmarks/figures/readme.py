"""Draw the README's figures by the commands above them, and repeat its first run on five seeds.

python benchmarks/figures/readme.py [--parts breakdown spectral-gap first-run] [--out docs/images]

It writes breakdown.png and spectral-gap.png.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from time import perf_counter

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import _AS_ROOT, ONE_THREAD, ROOT, load, parser

README = (ROOT / "README.md").read_text("utf-8").replace("\\\n", "")
FIGURES = {name: text for text, name in re.findall(r"```\n([^`]*)```\n\n!\[.*\]\(docs/images/(\S+)\.png\)", README)}
"""figure -> the commands that draw it"""
SEEDS = 5


def run_commands(commands: str, folder: str) -> str:
    """Run commands as a reader does who has activated this environment, and return what they print."""
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    environment = {**os.environ, **_AS_ROOT, **ONE_THREAD, "PATH": path}
    command = ["bash", "-ec", f"exec 2>&1\n{commands}"]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True, timeout=900)


def measure_first_run(folder: str) -> dict[str, float]:
    """Return the errors of both methods of the first run and of learning alone, and the megabytes that a rank sends."""
    ranks, options = re.findall(r"(?m)^mpirun .*-n (\d+) dmtl (run .*)", README)[0]
    (primal_dual,) = re.findall(r"add `(.*?)`, which gives", README)
    options += f" --ranks {ranks}"
    errors = {}
    for method in ("", primal_dual):
        run = f"dmtl {options} {method} --set twin=false --seed $seed --out run --overwrite; dmtl report run --json"
        printed = run_commands(f"for seed in $(seq 0 {SEEDS - 1}); do {run}; done", folder)
        name = method or "default"
        seed_errors = [*map(float, re.findall(r"honest ranks: ([\d.]+)", printed))]
        errors[f"{name}, first seed"] = seed_errors[0]
        errors[name] = fmean(seed_errors)
        errors[f"{name}, MB"] = fmean(map(float, re.findall(r'"bytes_per_rank": ([\d.]+)', printed))) / 1e6
    return errors | {"alone": fmean(map(float, re.findall(r"learning alone: ([\d.]+)", printed)))}


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--parts", nargs="+", choices=[*FIGURES, "first-run"], default=[*FIGURES, "first-run"])
    flags.add_argument("--out", type=Path, default=ROOT / "docs/images")
    options = flags.parse_args()
    for part in options.parts:
        start_time = perf_counter()
        with TemporaryDirectory() as folder:
            if part in FIGURES:
                print(run_commands(FIGURES[part], folder))
                shutil.copy(next(Path(folder).rglob(f"{part}.png")), options.out)
            else:
                print(*(f"{name}: {error:.3f}" for name, error in measure_first_run(folder).items()), sep="\n")
        print(f"{part} took {perf_counter() - start_time:.0f} s at a load of {load()}.", flush=True)


if __name__ == "__main__":
    main()
