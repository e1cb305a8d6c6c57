"""Two ordinary PyTorch scripts as masterless networks: alone, honest, and with two Byzantine ranks of eight.

    python benchmarks/robustness/own_training.py [--epochs 6] [--steps 200]

A cell is the mean test error of the honest ranks at the end, read from the files of the run. ``alone`` is the script
without dmtl, which has the rows of all. The screen of the last column is chosen without the test rows: a copy of the
script leaves out the last of its training rows, and the screen with the smallest error on them wins.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ROOT, final_error, mpi_job, parser, table

RANKS, BYZANTINE = 8, (2, 5)
EXAMPLES = ROOT / "examples" / "own_loop"
ATTACKED = ["--byzantine", ",".join(map(str, BYZANTINE)), "--attack", "sign-flip"]
SETTINGS = {"honest": [], "attacked, average": ATTACKED}
SCREENS = ("smea:f=2", "geometric-median", "median", "trimmed-mean:b=2", "cs-plus:b=2")
HELD_OUT = {  # what a copy of the script says instead, so that its "test" rows are the last of the training rows
    "mnist": {"[:4000]": "[:3200]", "[4000:]": "[3200:4000]"},
    "text": {"[:400_000]": "[:380_000]", "[400_000:420_000]": "[380_000:400_000]"},
}


def error_of(script: Path, flags: list[str], options: list[str], folder: str) -> float:
    """Return the mean test error of the honest ranks of a run."""
    command = mpi_job(RANKS, sys.executable, [str(script), *flags, "--dmtl", "--out", folder, *options])
    subprocess.run(command, check=True, timeout=1200, capture_output=True)
    error = final_error(Path(folder))
    if not np.isfinite(error):
        raise SystemExit(f"{' '.join(command)} has logged no test error")
    return error


def choose_screen(name: str, options: list[str], folder: Path) -> str:
    """Return the screen with the smallest error on held-out training rows, and print the errors of all."""
    source = (EXAMPLES / f"{name}.py").read_text()
    for written, instead in HELD_OUT[name].items():
        if written not in source:
            raise SystemExit(f"{name}.py no longer contains {written}: mend HELD_OUT in this file")
        source = source.replace(written, instead)
    script = folder / f"{name}.py"
    script.write_text(source)
    errors = {}
    for screen in SCREENS:
        errors[screen] = error_of(script, options, [*ATTACKED, "--screen", screen], f"{folder}/{screen}")
    print(f"{name}.py, held-out rows: " + ", ".join(f"{key} {100 * error:.1f} %" for key, error in errors.items()))
    return min(errors, key=lambda screen: errors[screen])


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--epochs", default="6")
    flags.add_argument("--steps", default="200")
    given = flags.parse_args()
    rows = []
    for name, options in (("mnist", ["--epochs", given.epochs]), ("text", ["--steps", given.steps])):
        mpi_job(1, sys.executable, [])  # one thread for each process
        alone = [sys.executable, str(EXAMPLES / f"{name}_alone.py"), *options]
        said = subprocess.run(alone, check=True, capture_output=True, text=True, timeout=1200).stdout
        cells = [float(re.findall(r"error ([\d.]+)%", said)[-1]) / 100]
        with tempfile.TemporaryDirectory() as folder:
            screen = choose_screen(name, options, Path(folder))
            for number, setting in enumerate([*SETTINGS.values(), [*ATTACKED, "--screen", screen]]):
                cells.append(error_of(EXAMPLES / f"{name}.py", options, setting, f"{folder}/{number}"))
        rows.append([f"`{name}.py`", *(f"{100 * cell:.1f} %" for cell in cells), f"`{screen}`"])
    print(table(["script", "alone, all rows", *SETTINGS, "attacked, screened", "screen"], rows))


if __name__ == "__main__":
    main()
