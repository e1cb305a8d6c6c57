"""Studies of the user's script, on real MPI ranks."""

import csv
import json
import os
import runpy
from functools import partial
from pathlib import Path

import pytest

from dmtl import spawn
from tests.support.commands import dmtl

SCRIPT = """
import os, sys, time
import numpy as np
import dmtl
import helper

def train(seed, lr):
    with dmtl.join(seed=seed, screen="average") as peer:
        model = np.zeros(5)
        target = np.random.default_rng([seed, peer.rank]).normal(helper.MEAN, 1, 5)
        print("rank", peer.rank, "trains with", lr)
        for step in range(4):
            model -= lr * (model - target)
            peer.average(model, kind="model")
            if os.path.exists("broken") and peer.neighbours and (peer.rank, step) == (1, 2):
                raise RuntimeError("the batch is empty")
    peer.log(test_mse=np.mean((model - 1) ** 2))
    return np.mean((model - 1) ** 2)

if __name__ == "__main__":
    train(int(sys.argv[1]), float(sys.argv[2]))
"""
STUDY = ("study", "--script", "code/train.py {seed} {lr}", "--over", "lr=0.5", "--ranks", "2", "--seeds", "1")


@pytest.fixture(autouse=True)
def _with_script(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("code").mkdir()
    Path("code/train.py").write_text(SCRIPT)
    Path("code/helper.py").write_text("MEAN = 1\n")


@pytest.mark.mpi
def test_a_crash_fails_one_run_and_keeps_its_output_and_the_resumed_parts_have_the_bits_of_spawn(monkeypatch):
    Path("broken").touch()
    first_parts = [dmtl(*STUDY, "--jobs", "1", "--out", "study", "--part", part) for part in ("1/2", "2/2")]
    assert "RuntimeError: the batch is empty" in first_parts[1].stderr
    outputs = sorted(Path("study/output").glob("*/output.txt"))
    assert str(outputs[0]) in first_parts[1].stderr
    assert "rank 1 trains with 0.5" in outputs[0].read_text()
    Path("broken").unlink()
    done = dmtl(*STUDY, "--jobs", "1", "--out", "study", "--resume")
    assert (done.code, "2 runs, 1 of them done" in done.stderr) == (0, True)
    rows = [*csv.DictReader(Path("study/results.csv").read_text().splitlines())]
    report = dmtl("report", f"study/{rows[0]['folder']}/run", "--json")  # Its score was logged after the block.
    (score,) = json.loads(report.stdout)["runs"][0]["logged_scores"]
    assert (score["mean"], report.stderr) == (pytest.approx(sum(float(row["test_mse"]) for row in rows) / 2), "")
    assert "ended" in dmtl("watch", f"study/{rows[0]['folder']}/run", "--once").stdout
    monkeypatch.syspath_prepend("code")
    train = runpy.run_path("code/train.py")["train"]
    assert [float(row["test_mse"]) for row in rows] == spawn(partial(train, 0, 0.5), ranks=2)
    monkeypatch.setenv("DMTL_OPTIONS", "--method local")
    assert [float(row["alone_test_mse"]) for row in rows] == spawn(partial(train, 0, 0.5), ranks=2)
    monkeypatch.delenv("DMTL_OPTIONS")
    assert "2 runs, 2 of them done" in dmtl(*STUDY, "--out", "study", "--resume").stderr
    Path("code/helper.py").write_text("MEAN = 2\n")
    assert "2 runs, 0 of them done" in dmtl(*STUDY, "--out", "study", "--resume", "--part", "3/3").stderr


@pytest.mark.mpi
def test_seconds_ends_a_script_that_hangs():
    Path("hang.py").write_text("import os, time\nopen(f'pid-{os.getpid()}', 'w')\ntime.sleep(1000)\n")
    done = dmtl(
        "study", "--script", "hang.py", "--over", "algorithm=local", "--ranks", "1", "--seeds", "1", "--seconds", "3"
    )
    assert "stopped after --seconds 3" in done.stderr
    for file in Path().glob("pid-*"):
        status = Path("/proc", file.name.removeprefix("pid-"), "stat")
        assert not status.exists() or ") Z " in status.read_text()


def test_the_script_of_somebody_elses_file_needs_consent(monkeypatch):
    Path("study.toml").write_text('script = "code/train.py {seed} {lr}"\nranks = 2\n[over]\nlr = [0.1, 0.5]\n')
    monkeypatch.setattr("dmtl.cli._trust._is_owned_by_user", lambda file: False)
    refusal = dmtl("study", "study.toml")
    assert (refusal.code, "code/train.py" in refusal.stderr, "--trust-code" in refusal.stderr) == (2, True, True)
    assert not Path("runs").exists()
    assert dmtl("slurm", "--", "study", "study.toml").code == 2
    job = dmtl("slurm", "--array", "4", "--", "study", "study.toml", "--trust-code").stdout
    assert "10 runs of a study in 4 parts" in job


def test_a_batch_job_has_one_process_and_the_cores_of_the_scripts_ranks():
    job = dmtl("slurm", "--", *STUDY).stdout
    assert "--cpus-per-task=2" in job
    command = next(line for line in job.splitlines() if " study --resume " in line)
    assert "mpirun" not in command
    assert command.endswith("--script 'code/train.py {seed} {lr}' --over lr=0.5 --ranks 2 --seeds 1 --jobs 1")
    assert "--array" in dmtl("slurm", "--ranks", "2", "--", *STUDY).stderr


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("python code/train.py", "Begin with its Python file"),
        ("train.py", "there is no script 'train.py'"),
        ("code/train.py 'a", "balanced quotes"),
        ("", "balanced quotes"),
        ("code/train.py {lr} {depth}", "Add --over depth=A,B"),
        ("code/train.py", "step_size is up to your own loop"),
        ("code/train.py {lr} --dmtl --screen median", "Give the options after it to the study"),
    ],
)
def test_a_wrong_script_is_refused_before_any_run(script, message):
    done = dmtl("study", "--script", script, "--over", "lr=1", "--ranks", "2")
    assert (done.code, message in " ".join(done.stderr.split())) == (2, True)
    assert sorted(os.listdir()) == ["code"]


@pytest.mark.parametrize("is_mixed", [True, False])
def test_a_run_that_reads_classes_as_a_regression_points_to_scripts(is_mixed):
    rows = [(task, row, row % 2 if is_mixed and task == "b" else row / 7) for task in "ab" for row in range(30)]
    Path("table.csv").write_text("task,x,y\n" + "".join(f"{task},{x},{y}\n" for task, x, y in rows))
    done = dmtl("run", "--data", "table.csv", "--target", "y", "--task", "task", "--algorithm", "local")
    assert (done.code, "'b' look like classes" in done.stderr, "--script" in done.stderr) == (0, is_mixed, is_mixed)
