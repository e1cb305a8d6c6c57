"""Processor seconds of starting a finished study of 3,000 runs again, in another version and in this one.

    python benchmarks/speed/study_restart.py PYTHON [--seeds 104]

PYTHON is the interpreter of an environment with the other version, which makes the folder. It computes a single run,
whose result is stored under all keys. Neither version may then compute a run.
"""

from __future__ import annotations

import json
import resource
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

STUDY = (
    *("study", "--data", "synthetic:rows=20,features=3", "--ranks", "8", "--topology", "complete", "--rounds", "5"),
    *("--byzantine", "1", "--over", "screen=average,median,trimmed-mean,krum", "--jobs", "1", "--quiet"),
    *("--over", "attack=alie,ipm,sign-flip,sign-flip:3,gaussian,gaussian:100,silent", "--out", "study"),
)


def time_study(python: str, folder: Path, *arguments: str) -> float:
    """Start the study in a folder, and return its processor seconds."""
    seconds_before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.run([python, "-m", "dmtl", *STUDY, *arguments], cwd=folder, check=True, timeout=3600)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - seconds_before


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("python")
    parser.add_argument("--seeds", default="104")
    options = parser.parse_args()
    with TemporaryDirectory() as name:
        folder = Path(name)
        time_study(options.python, folder, "--seeds", options.seeds, "--part", "1/999999")
        keys = json.loads((folder / "study/study.json").read_text("utf-8"))["settings"]
        run = json.loads((folder / "study/runs-1.jsonl").read_text("utf-8"))
        (folder / "study/runs-1.jsonl").unlink()
        lines = "".join(json.dumps(run | {"key": key}) + "\n" for key in keys)
        (folder / "study/runs.jsonl").write_text(lines, "utf-8")
        times = [time_study(python, folder, "--seeds", options.seeds) for python in (options.python, sys.executable)]
        if (folder / "study/runs.jsonl").read_text("utf-8") != lines:
            raise AssertionError("a finished run was computed again")
    row = [f"{len(keys):,}", *(f"{seconds:.1f}" for seconds in times)]
    print(harness.table(["runs", "other version", "this version"], [row]))


if __name__ == "__main__":
    main()
