"""Jobs on a real Slurm: submitted, spread over nodes, requeued when their time is over or a node is lost."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import dmtl
from dmtl.results.storage.files import read_rank_logs
from tests.api.test_complete_rows import confounded
from tests.api.test_every_way import check_same
from tests.mpi.jobs import events
from tests.mpi.slurm_cluster import Cluster, ended, missing, sbatch, slurm_cluster
from tests.support.runs import final
from tests.support.waiting import TIMEOUT

REASON = missing()

pytestmark = [pytest.mark.mpi, pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

ROOT = Path(__file__).parent.parent.parent
BIN = Path(sys.prefix, "bin")
DATA = ("--data", "synthetic:rows=20,features=4", "--algorithm", "diffusion", "--topology", "ring")
LONG = (*DATA, "--rounds", "2000", "--eval-every", "100")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if not (BIN / "mpirun").exists():
        pytest.skip("there is no mpirun beside this Python: pip install 'dmtl[mpi]'")
    with slurm_cluster(tmp_path_factory.mktemp("slurm")) as running:
        running.environment["PYTHONPATH"] = str(ROOT)
        yield running


@pytest.fixture
def gate(gate, cluster, monkeypatch):
    """Jobs crawl once they have ``begun``, so that they still run when they are interrupted."""
    monkeypatch.setitem(cluster.environment, "GATE", os.environ["GATE"])
    monkeypatch.setitem(cluster.environment, "PYTHONPATH", f"{os.environ['PYTHONPATH']}{os.pathsep}{ROOT}")
    gate.slow_down(250)
    return gate


def program(folder: Path, name: str, before: str = ":") -> None:
    """Put a program of this Python's environment into another folder, preceded by a shell command."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_text(f'#!/bin/sh\n{before}\nexec {BIN / name} "$@"\n')
    (folder / name).chmod(0o755)


def submit(cluster: Cluster, folder: Path, *run: str) -> str:
    """Submit the script that dmtl writes for six ranks on three nodes; return the job's number."""
    program(folder / "env" / "bin", "dmtl", f'echo "$SLURMD_NODENAME" >> {folder}/nodes')
    size = ("--nodes", "3", "--ranks", "6", "--time", "10")
    where = ("--launcher", str(BIN / "mpirun"), "--env", str(folder / "env"))
    return sbatch(cluster, folder, *size, *where, "--", "run", "--out", "out", "--checkpoint-every", "50", *run)


def begun(cluster: Cluster, folder: Path) -> None:
    """Wait until the run is past its first checkpoints."""
    cluster.until(lambda: any(event.get("round", 0) >= 200 for event in events(folder / "out", 5)))


def check_as_in_one_process(cluster: Cluster, folder: Path, *run: str) -> None:
    """All ranks have ended, with the models of an uninterrupted run in one process."""
    command = [sys.executable, "-m", "dmtl", "run", "-q", "--ranks", "6", "--out", "alone", *run]
    subprocess.run(command, check=True, cwd=folder, env=cluster.environment, timeout=TIMEOUT)
    for rank in range(6):
        assert events(folder / "out", rank)[-1]["event"] == "end"
        got, expected = (final(folder / name, rank)["model.x"] for name in ("out", "alone"))
        assert got.tobytes() == expected.tobytes()


def check_requeued(cluster, gate, tmp_path, number):
    """The job is requeued once and ends like an uninterrupted run in one process."""
    cluster.until(lambda: cluster.job(number)["Restarts"] == "1")
    gate.open()
    job = ended(cluster, number)
    printed = (tmp_path / "printed").read_text()
    assert (job["JobState"], job["ExitCode"], job["Restarts"]) == ("COMPLETED", "0:0", "1"), printed
    check_as_in_one_process(cluster, tmp_path, *LONG)


def test_a_job_runs_on_all_nodes_with_the_results_of_one_process(cluster, tmp_path):
    job = ended(cluster, submit(cluster, tmp_path, *DATA))
    printed = (tmp_path / "printed").read_text()
    assert (job["JobState"], job["ExitCode"], job["Restarts"]) == ("COMPLETED", "0:0", "0"), printed
    assert sorted((tmp_path / "nodes").read_text().split()) == ["n1", "n1", "n2", "n2", "n3", "n3"]
    check_as_in_one_process(cluster, tmp_path, *DATA)


def test_a_job_whose_time_is_over_is_requeued_and_ends_like_an_uninterrupted_one(cluster, gate, tmp_path):
    number = submit(cluster, tmp_path, *LONG)
    begun(cluster, tmp_path)
    cluster.ask("scancel", "--batch", "--signal=USR1", number)  # as Slurm does --warn-before the limit
    check_requeued(cluster, gate, tmp_path, number)


def test_a_job_that_loses_a_node_is_requeued_and_ends_like_an_uninterrupted_one(cluster, gate, tmp_path):
    number = submit(cluster, tmp_path, *LONG)
    begun(cluster, tmp_path)
    cluster.kill("n2")
    check_requeued(cluster, gate, tmp_path, number)


def test_a_job_that_loses_a_node_before_its_first_checkpoint_is_requeued(cluster, gate, tmp_path):
    gate.slow_down(1)
    number = submit(cluster, tmp_path, *LONG, "--checkpoint-every", "1900")
    cluster.until(lambda: events(tmp_path / "out", 5))
    cluster.kill("n2")
    assert not list(tmp_path.glob("out/*.tar"))
    check_requeued(cluster, gate, tmp_path, number)


@pytest.mark.parametrize("ranks", ["2", "4"])
def test_a_job_that_diverges_is_not_requeued(cluster, tmp_path, ranks):
    run = ("run", *DATA, "--topology", "complete", "--algorithm", "diffusion:step_size=20", "--rounds", "3000")
    number = sbatch(cluster, tmp_path, "--nodes", "2", "--ranks", ranks, "--", *run, "--checkpoint-every", "10")
    cluster.until(lambda: cluster.job(number)["Restarts"] != "0" or cluster.job(number)["JobState"] == "FAILED")
    job = cluster.job(number)
    cluster.ask("scancel", number)
    assert (job["ExitCode"], job["Restarts"]) == ("3:0", "0"), (tmp_path / "printed").read_text()
    assert list(tmp_path.glob("runs/*/*.*.*.tar"))


@pytest.mark.parametrize("launcher", [str(BIN / "mpirun"), "srun"])
def test_a_job_from_a_job_with_another_kind_of_request_for_memory_starts(cluster, tmp_path, launcher, monkeypatch):
    monkeypatch.setitem(cluster.environment, "SLURM_MEM_PER_CPU", "100")
    size = ("--nodes", "2", "--ranks", "2", "--memory", "500M", "--launcher", launcher)
    job = ended(cluster, sbatch(cluster, tmp_path, *size, "--", "printenv", "SLURMD_NODENAME"))
    printed = (tmp_path / "printed").read_text()
    assert (job["JobState"], len(set(printed.split()))) == ("COMPLETED", 2), printed


def test_a_study_is_whole_if_typed_in_or_submitted_from_the_shell_of_srun_and_divided_by_srun(cluster, tmp_path):
    study = f"study --data {DATA[1]},tasks=3 --rounds 3 --seeds 2 --over algorithm=local,diffusion --jobs 1 --out"
    lines = [
        f"{BIN}/dmtl {study} typed",
        f"srun --overlap -n 2 {BIN}/dmtl {study} divided < /dev/null",
        f"{BIN}/dmtl slurm -- {study} submitted | sbatch",
        f"{BIN}/dmtl slurm --nodes 2 --ranks 2 -- {study} spread | sbatch",
    ]
    controller, terminal = os.openpty()
    os.write(controller, f"({'; '.join(lines)}) &> printed; exit\n".encode())
    try:
        shell = ["srun", "-n", "2", "--pty", "bash", "--norc"]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
        subprocess.run(shell, cwd=tmp_path, env=cluster.environment, check=True, timeout=TIMEOUT, **streams)
    finally:
        os.close(controller)
        os.close(terminal)
    cluster.until(lambda: not cluster.ask("squeue", "--noheader"))
    for name, parts in {"typed": [4], "divided": [2, 2], "submitted": [4], "spread": [2, 2]}.items():
        assert (tmp_path / name / "results.csv").exists(), (name, (tmp_path / "printed").read_text())
        assert [len(path.read_text().splitlines()) for path in tmp_path.glob(f"{name}/runs*.jsonl")] == parts


def test_a_job_on_two_nodes_starts_without_the_environment_of_its_submission(cluster, tmp_path):
    names = ",".join(name for name in cluster.environment if name.startswith(("OMPI_", "PRTE_", "PYTHONPATH")))
    size = ("--nodes", "2", "--ranks", "2", f"--directive=--export={names}")  # Root needs these, so it is not NONE.
    job = ended(cluster, sbatch(cluster, tmp_path, *size, "--", "run", *DATA, "--rounds", "3"))
    assert job["JobState"] == "COMPLETED", (tmp_path / "printed").read_text()


def test_a_run_under_plain_srun_is_refused_with_the_option_that_it_lacks(cluster, tmp_path):
    command = ["srun", "-n", "2", str(BIN / "dmtl"), "run", *DATA]
    done = subprocess.run(command, cwd=tmp_path, env=cluster.environment, capture_output=True, timeout=TIMEOUT)
    assert (done.returncode, b"srun --mpi=pmix" in done.stderr) == (4, True), done.stderr


def test_fewer_processes_than_tasks_are_requeued_and_end_like_one_process(cluster, gate, tmp_path):
    size = ("--nodes", "2", "--ranks", "2", "--time", "10", "--directive=--comment='two words'")
    number = sbatch(cluster, tmp_path, *size, "--", "run", "--out", "out", "--ranks", "6", *LONG)
    assert cluster.ask("squeue", "--noheader", "--job", number, "--format=%k") == "two words"
    begun(cluster, tmp_path)
    cluster.ask("scancel", "--batch", "--signal=USR1", number)
    check_requeued(cluster, gate, tmp_path, number)


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_a_fit_is_requeued_and_has_the_effects_and_errors_of_an_uninterrupted_one(cluster, gate, tmp_path):
    table = tmp_path / "table.csv"
    confounded("least-squares", 6).to_csv(table, index=False)
    fit = ("fit", "table.csv", "--target", "y", "--task", "site", "--rounds", "1000", "--set", "eval_every=100")
    number = sbatch(cluster, tmp_path, "--ranks", "2", "--time", "30", "--", *fit, "--out", "out")
    begun(cluster, tmp_path)
    cluster.ask("scancel", "--batch", "--signal=USR1", number)
    cluster.until(lambda: cluster.job(number)["Restarts"] == "1")
    gate.open()
    job = ended(cluster, number)
    printed = (tmp_path / "printed").read_text()
    assert (job["JobState"], job["ExitCode"], job["Restarts"]) == ("COMPLETED", "0:0", "1"), printed
    assert ("goes on from round" in printed, printed.count("Population effects")) == (True, 1), printed
    check_same(dmtl.load(tmp_path / "out").summary(), dmtl.fit(table, "y", "site").summary())


TRAINING = """
import os, signal, time
from pathlib import Path

saved = Path("saved-" + os.environ.get("OMPI_COMM_WORLD_RANK", os.environ["SLURM_PROCID"]))
if saved.exists():
    saved.write_text(saved.read_text() + " resumed")
else:
    signal.signal(signal.SIGUSR1, lambda *_: saved.write_text(os.environ["SLURM_CPUS_PER_TASK"]))
    saved.with_suffix(".begun").touch()
    while not saved.exists():
        time.sleep(0.1)
"""


@pytest.mark.parametrize("launcher", [str(BIN / "mpirun"), "srun"])
def test_a_script_of_the_user_is_warned_by_slurms_clock_and_goes_on_in_the_next_job(cluster, tmp_path, launcher):
    (tmp_path / "train.py").write_text(TRAINING)
    size = ("--nodes", "2", "--cores", "2", "--time", "2", "--warn-before", "80", "--launcher", launcher)
    number = sbatch(cluster, tmp_path, *size, "--", "python", "train.py")
    cluster.until(lambda: len(list(tmp_path.glob("*.begun"))) == 2)
    if launcher == "srun":
        assert "CPUs=4 " in cluster.ask("scontrol", "show", "step", number + ".0")
    cluster.until(lambda: cluster.job(number)["Restarts"] == "1")
    job = ended(cluster, number)
    assert (job["JobState"], job["Restarts"]) == ("COMPLETED", "1"), (tmp_path / "printed").read_text()
    assert [(tmp_path / f"saved-{rank}").read_text() for rank in range(2)] == ["2 resumed"] * 2
    assert not list(tmp_path.glob(".dmtl-*"))


def test_slurm_takes_an_array_beyond_its_limit_with_a_throttle(cluster, tmp_path):
    size = ("--ranks", "1", "--array", "5000", "--throttle", "7", "--directive=--hold")
    number = sbatch(cluster, tmp_path, *size, "--", "true")
    job = cluster.job(number)
    cluster.ask("scancel", number)
    assert (job["ArrayTaskId"], job["ArrayTaskThrottle"]) == ("1-1000%7", "7")


@pytest.mark.usefixtures("gate")
def test_a_cancelled_job_is_not_requeued(cluster, tmp_path):
    number = submit(cluster, tmp_path, *LONG)
    begun(cluster, tmp_path)
    cluster.ask("scancel", number)
    job = ended(cluster, number)
    cluster.until(lambda: not cluster.ask("squeue", "--noheader"))
    assert (job["JobState"], job["Restarts"]) == ("CANCELLED", "0")


@pytest.mark.parametrize("launcher", [str(BIN / "mpirun"), "srun"])
def test_an_array_of_jobs_with_several_ranks_on_each_core_shares_a_study(cluster, tmp_path, launcher):
    (tmp_path / "own.toml").write_text(
        "data = 'synthetic:rows=20,tasks=3'\nrounds = 3\nseeds = 4\n[over]\nalgorithm = ['local', 'diffusion']"
    )
    size = ("--array", "2", "--nodes", "2", "--ranks", "4", "--cores", "1", "--memory", "500M")
    study = ("study", "own.toml", "--out")
    sbatch(cluster, tmp_path, *size, "--launcher", launcher, "--", *study, "shared")
    cluster.until(lambda: not cluster.ask("squeue", "--noheader"))
    assert (tmp_path / "shared" / "results.csv").exists(), (tmp_path / "printed").read_text()
    assert [len(path.read_text().splitlines()) for path in tmp_path.glob("shared/runs-*.jsonl")] == [1] * 8
    command = [sys.executable, "-m", "dmtl", *study, "alone"]
    subprocess.run(command, check=True, cwd=tmp_path, env=cluster.environment, timeout=TIMEOUT)
    tables = [(tmp_path / name / "results.csv").read_text().splitlines() for name in ("shared", "alone")]
    assert [line.rpartition(",")[0] for line in tables[0]] == [line.rpartition(",")[0] for line in tables[1]]


@pytest.mark.parametrize("work", [("run", *DATA), ("study", "--over", "algorithm=local,diffusion", *DATA[:2])])
def test_slurm_reads_in_a_script_for_pbs_what_it_reads_in_its_own(cluster, tmp_path, work):
    size = ("--nodes", "2", "--ranks", "2", "--cores", "2", "--memory", "500M", "--time", "10", "--job-name", "ring")
    array = ("--array", "2") if work[0] == "study" else ()
    asked = []
    for scheduler in ("slurm", "pbs"):
        command = [
            sys.executable,
            "-m",
            "dmtl",
            scheduler,
            "--out",
            str(tmp_path / "job.sh"),
            *size,
            *array,
            "--",
            *work,
        ]
        subprocess.run(command, check=True, cwd=tmp_path, env=cluster.environment, timeout=TIMEOUT)
        number = cluster.ask("sbatch", "--parsable", "--hold", str(tmp_path / "job.sh"))
        job = cluster.job(number)
        names = ("JobName", "NumNodes", "NumCPUs", "TimeLimit", "MinMemoryNode", "Requeue")
        asked.append([job.get(name) for name in (*names, "ArrayTaskId")])
        cluster.ask("scancel", number)
    assert asked[0] == asked[1] == ["ring", "2-2", "4", "00:10:00", "500M", "1", "1-2" if array else None]


def test_run_mpi_in_an_allocation_starts_one_rank_per_task_and_oversubscribes_only_on_request(cluster, tmp_path):
    for name in ("run_mpi.sh", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    for name in ("python", "dmtl"):
        program(tmp_path / ".venv" / "bin", name)
    total = subprocess.run("cksum < pyproject.toml", shell=True, capture_output=True, text=True, cwd=tmp_path)
    (tmp_path / ".venv" / f".dmtl-{total.stdout.split()[0]}-data,report").touch()  # Nothing is to be installed.
    flags = " ".join((*DATA, "--quiet"))
    # The script takes the first mpirun on the PATH, which may otherwise be that of an activated environment.
    for name in ("mpirun", "ompi_info"):
        program(tmp_path / "bin", name, f'echo "{name} $*" >> {tmp_path}/called')
    runs = f"./run_mpi.sh {flags} --out plain && ./run_mpi.sh -n 8 {flags} --out crowded"
    job = f"cd {tmp_path} && PATH={tmp_path}/bin:$PATH && {runs}"
    size = ("--nodes=3", "--ntasks-per-node=2")
    number = cluster.ask("sbatch", "--parsable", *size, f"--output={tmp_path}/printed", f"--wrap={job}")
    assert ended(cluster, number)["ExitCode"] == "0:0", (tmp_path / "printed").read_text()
    assert len(read_rank_logs(tmp_path / "plain")) == 6
    assert len(read_rank_logs(tmp_path / "crowded")) == 8
    started = [line for line in (tmp_path / "called").read_text().splitlines() if "/dmtl run " in line]
    assert ["--oversubscribe" in line for line in started] == [False, True]


def test_no_process_of_a_cluster_is_left_after_a_failed_test(tmp_path):
    with pytest.raises(KeyError, match="failed"), slurm_cluster(tmp_path, nodes=2) as cluster:  # noqa: PT012
        number = cluster.ask(
            "sbatch", "--parsable", f"--output={tmp_path}/printed", "--nodes=2", "--wrap=srun sleep 600"
        )
        cluster.until(lambda: len(cluster.processes()) >= 8)
        assert cluster.job(number)["JobState"] == "RUNNING"
        raise KeyError("failed")
    assert cluster.processes() == []
