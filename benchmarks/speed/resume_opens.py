"""Files that a process opens in the run folder when an attacked batch job resumes on other hosts.

    python benchmarks/speed/resume_opens.py [--ranks 128 1024] [--ranks-per-process 64]

Each MPI process writes under a host name of its own, and has another one when the job resumes. The count ends with the
first round, and is that of the process with the most opens.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from dmtl.results.storage.submission import EXPERIMENT_VARIABLE, hash_experiment
from dmtl.settings.config import parse_config

PROCESS = """
import os, sys
from pathlib import Path
from unittest.mock import patch
from dmtl.__main__ import main
from dmtl.formats.host_files import get_host_prefix
from dmtl.mpi.launchers import detect_launcher
from dmtl.runtime.runner import Runner

host = f"{sys.argv.pop(1)}{detect_launcher().rank:05d}"
with patch("socket.gethostname", lambda: host):
    get_host_prefix()  # It keeps its first result.
opens = []
sys.addaudithook(lambda event, arguments: event == "open" and opens.append(str(arguments[0])))
advance = Runner.advance

def count_and_advance(*arguments):
    Path(f"{host}.opens").write_text(str(sum(path.startswith("run/") for path in opens)))
    advance(*arguments)

Runner.advance = count_and_advance
main()
"""
RUN = (
    *("--data", "synthetic:rows=10,features=2", "--algorithm", "laplacian:strength=1", "--topology", "ring"),
    *("--byzantine", "1", "--attack", "sign-flip", "--screen", "median", "--checkpoint-every", "2"),
)


def count_opens(folder: Path, ranks: int, processes: int) -> int:
    """Run a job in ``folder``, resume it, and return the largest number of opens of a process."""

    def run_job(host: str, *arguments: str, **variables: str) -> None:
        command = harness.mpi_job(processes, sys.executable, ["-c", PROCESS, host, "run", "--quiet", *arguments])
        subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, timeout=1200)

    run_job("old", *RUN, "--ranks", str(ranks), "--rounds", "3", "--out", "run")
    config = parse_config(tomllib.loads((folder / "run" / "config.toml").read_text("utf-8")))
    run_job("new", "--resume", "run", "--rounds", "4", **{EXPERIMENT_VARIABLE: hash_experiment(config)})
    return max(int(path.read_text("utf-8")) for path in folder.glob("new*.opens"))


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--ranks", type=int, nargs="+", default=[128, 1024])
    parser.add_argument("--ranks-per-process", type=int, default=64)
    options = parser.parse_args()
    rows = []
    for ranks in options.ranks:
        hosts = ranks // options.ranks_per_process
        with TemporaryDirectory() as folder:
            rows.append([f"{ranks:,}", str(hosts), str(count_opens(Path(folder), ranks, hosts))])
    print(harness.table(["ranks", "hosts", "opens of a process"], rows))


if __name__ == "__main__":
    main()
