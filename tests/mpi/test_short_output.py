"""An ordinary attacked run prints at most twelve lines and 120 words, in one process and on MPI ranks."""

import re

import pytest

from tests.support.commands import dmtl

SCHOOLS = "--data exam --tasks 0-9 --ranks 10 --test 0.8 --topology random-regular:d=6 --byzantine 20%"
RUNS = [
    f"{SCHOOLS} --algorithm auto --attack forge",
    f"{SCHOOLS} --algorithm laplacian:strength=auto --screen median",
    f"{SCHOOLS} --algorithm primal-dual --screen auto --attack alie --rounds 30",
    f"{SCHOOLS} --rounds 30",
    f"{SCHOOLS} --algorithm dmtc --stream 2",
    "--ranks 8 --topology erdos-renyi:p=0.6 --byzantine 1 --attack alie --screen trimmed-mean --rounds 100",
    "--data digits --ranks 4 --topology complete --loss mlp --algorithm auto --byzantine 1 --rounds 6",
]


@pytest.mark.parametrize("options", RUNS, ids=range(len(RUNS)))
def test_an_attacked_run_is_brief(options, shared_job, tmp_path):
    command = "run", *options.split(), "--out"
    for done in (dmtl(*command, str(tmp_path / "one")), shared_job(2, *command, str(tmp_path / "mpi"))):
        text = re.sub(r";\s+see:", "; see:", done.stdout + done.stderr)  # The path of this folder is long.
        lines = [line for line in text.splitlines() if not re.match(r"dmtl: (round \d|personalis)", line)]
        assert len(lines) <= 12, text
        assert len(" ".join(lines).split()) <= 120, text
        assert len(re.findall("guarantee|not bounded", text)) <= 1, text
        for opening in ("method", "mean test", "with the attackers silent:", "the attack '", "results are in"):
            assert text.count(f"dmtl: {opening}") == 1, text
