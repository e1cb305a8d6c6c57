"""Processor time and peak memory of studies of an MLP on MNIST, beside another version of dmtl and beside ByzFL.

    python benchmarks/speed/whole_study.py MEASUREMENT --data FOLDER [--other PYTHON] [--turns 1]

study    two screens, the standard attacks and two graphs, on a third of the images with a third of the hidden units
part     one part of an array for 170 cells on all images, with one run and with ten
memory   a study of short runs with one seed and with ten, and one such run
rewind   30 MLPs under sign-flip, rewind and forge
byzfl    one run in dmtl and in ByzFL, which 'make build/byzfl' installs

FOLDER holds mnist.npz, with the arrays X, y and is_test. PYTHON is the interpreter of an environment with the other
version. The script needs Linux. The other version may need 10 GB of memory.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

BYZFL = harness.ROOT / "build/byzfl"
PROBE = str(Path(__file__).with_name("whole_study_probe.py"))
RIVAL = str(Path(__file__).with_name("whole_study_rival.py"))
FULL = "--data mnist.npz --loss mlp:hidden=100,batch=32 --algorithm diffusion --lr 0.1"
THIRD = "--data third.npz --loss mlp:hidden=33,batch=32 --algorithm diffusion --lr 0.1"
RANKS = "--ranks 10 --byzantine 2"
SUITE = f"{RANKS} --rounds 100 --over attack=standard --over topology=complete,random-regular:d=6 --seeds 1 --jobs 1"
ARRAY = f"study {FULL} {SUITE} --over screen=trimmed-mean,auto,median,krum,faba"
SHORT = f"{THIRD} {RANKS} --rounds 3 --topology complete"
SHORT_STUDY = f"study {SHORT} --over screen=trimmed-mean,auto --over attack=rewind,noise-features --jobs 1"
CROWD = f"run {FULL} --ranks 30 --byzantine 6 --rounds 20 --topology complete --screen auto --no-twin"
SINGLE = f"run {FULL} {RANKS} --rounds 100 --topology complete --screen trimmed-mean:b=2 --attack sign-flip:of=mean"
JOBS = {
    "study": {"the study": f"study {THIRD} {SUITE} --over screen=trimmed-mean,auto"},
    "part": {"one run": f"{ARRAY} --part 12/200", "ten runs": f"{ARRAY} --part 1/16"},
    "memory": {
        "one run": f"run {SHORT} --screen auto --attack rewind --no-twin",
        "5 runs": f"{SHORT_STUDY} --seeds 1",
        "50 runs": f"{SHORT_STUDY} --seeds 10",
    },
    "rewind": {attack: f"{CROWD} --attack {attack}" for attack in ("sign-flip", "rewind", "forge")},
    "byzfl": {"defaults": SINGLE, "float32 without twin": f"{SINGLE} --dtype float32 --no-twin"},
}


class Cost(NamedTuple):
    """What a whole process has used. The plans include reading and scaling the rows, and making the nodes."""

    seconds: float
    megabytes: float
    plan_seconds: float


def measure_process(command: Sequence[str], data_folder: Path, copy: Path | None) -> Cost:
    """Run a command with one thread, in a new folder with links to the data, and return its cost.

    Its results are copied to the folder ``copy``, if one is given.
    """
    with TemporaryDirectory() as folder:
        for path in data_folder.iterdir():
            Path(folder, path.name).symlink_to(path)
        environment = os.environ | harness.ONE_THREAD | {"PYTHONPATH": ""}  # Each environment must use its own version.
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=sys.stderr)
        _, status, usage = os.wait4(process.pid, 0)
        if status:
            raise SystemExit(f"{' '.join(command)} has failed")
        plans = Path(folder, "plan-seconds.txt")
        plan_seconds = float(plans.read_text(encoding="utf-8")) if plans.exists() else np.nan
        if copy and plans.exists():
            shutil.copytree(Path(folder, "out"), copy, dirs_exist_ok=True)
    return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6, plan_seconds)


def write_data(mnist: Path, folder: Path) -> None:
    """Write all images and every third one, in a process of its own, since its peak memory would be inherited."""
    code = (
        "import sys, numpy as np; arrays = np.load(sys.argv[1])\n"
        "for name, step in ('mnist', 1), ('third', 3):\n"
        "    np.savez_compressed(name, **{key: arrays[key][::step] for key in ('X', 'y', 'is_test')})"
    )
    subprocess.run([sys.executable, "-c", code, str(mnist.absolute())], cwd=folder, check=True)


def list_commands(measurement: str, other: str | None) -> dict[tuple[str, str], list[str]]:
    """Return the commands of one turn, by the name of the job and of the program."""
    versions = {"this version": sys.executable} | ({"other version": str(Path(other).absolute())} if other else {})
    commands = {
        (job, version): [python, PROBE, *options.split(), "--quiet", "--out", "out"]
        for job, options in JOBS[measurement].items()
        for version, python in versions.items()
    }
    for mode in ("each", "once") if measurement == "byzfl" else ():
        commands[f"trimmed mean: {mode}", "ByzFL"] = [sys.executable, RIVAL, str(BYZFL), "mnist.npz", mode]
    return commands


def main() -> None:
    flags = harness.parser(__doc__, data=True)
    flags.add_argument("measurement", choices=JOBS)
    flags.add_argument("--other", metavar="PYTHON")
    flags.add_argument("--turns", type=int, default=1)
    flags.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the results of dmtl, to compare them")
    given = flags.parse_args()
    harness.require_data(flags, given)
    if given.measurement == "byzfl" and not BYZFL.exists():
        flags.error(f"ByzFL is not in {BYZFL}. Install it with 'make build/byzfl'.")
    commands = list_commands(given.measurement, given.other)
    costs: dict[tuple[str, str], list[Cost]] = {names: [] for names in commands}
    machine = harness.computer(harness.load())
    with TemporaryDirectory() as folder:
        write_data(harness.mnist(given.data), Path(folder))
        for turn in range(given.turns):
            for names in reversed(commands) if turn % 2 else commands:
                copy = given.keep and given.keep.joinpath(*names)
                costs[names].append(measure_process(commands[names], Path(folder), copy))
                harness.say(f"{', '.join(names)}: {costs[names][-1]}")
    rows = [
        [*names, *(f"{median(values):.1f}" for values in zip(*turns, strict=True))] for names, turns in costs.items()
    ]
    print(harness.table(("job", "program", "processor seconds", "peak MB", "seconds of plans"), rows))
    print(f"\nMedians of {given.turns} turns on {machine}")


if __name__ == "__main__":
    main()
