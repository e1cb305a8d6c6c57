"""Batch scripts for Slurm, PBS and LSF: what they ask for, what they do when they run, and which jobs are refused."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmtl.cli._schedulers import SCHEDULERS, Job, parse_time_limit
from dmtl.cli._time_limit import RANK_WRAPPER as WATCHED
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.runtime.runner import Runner
from tests.support.commands import dmtl
from tests.support.waiting import TIMEOUT

SIZE = ("--nodes", "2", "--ranks", "4", "--time", "10")
DATA = ("--data", "synthetic:rows=20,features=4")
STUDY = """
data = "synthetic:rows=20,tasks=3"
rounds = 3
seeds = 3
[over]
algorithm = ["local", "diffusion"]
"""


def script(*options: str, run: tuple[str, ...] = DATA, scheduler: str = "slurm") -> str:
    done = dmtl(scheduler, *SIZE, *options, "--", *run)
    assert done.code == 0, done.stderr
    return done.stdout


def directives(text: str) -> list[str]:
    return re.findall(r"^#(?:SBATCH --|PBS -|BSUB -)(.*)", text, re.MULTILINE)


def results(folder: str) -> list[str]:
    """The table of a study without its last column, which the clock decides."""
    return [line.rpartition(",")[0] for line in Path(folder, "results.csv").read_text().splitlines()]


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_quote(tmp_path, monkeypatch):
    folder = tmp_path / "a folder's name"
    folder.mkdir()
    monkeypatch.chdir(folder)
    Path("study.toml").write_text(STUDY)
    Path("dmtl.sif").touch()


ASKED = {
    "slurm": [
        *("job-name=ring", "time=1-12", "partition=long", "account=a1", "constraint=a100", "nodes=2"),
        *("ntasks-per-node=2", "cpus-per-task=4", "gpus-per-node=3", "mem=8G", "output=%x-%j.out"),
        *("signal=B:USR1@180", "open-mode=append", "requeue"),
    ],
    "pbs": [
        *("N ring", "q long", "A a1", "l walltime=36:00:00", "j oe", "r y"),
        *("l select=2:ncpus=8:mpiprocs=2:ngpus=3:mem=8gb:a100=True", "l place=scatter"),
    ],
    "lsf": [
        *("J ring", "W 36:00", "q long", "P a1", "n 16", 'gpu "num=3"', "o ring-%J.out", "Q 99"),
        *('R "select[a100]"', 'R "rusage[mem=8GB/host]"', 'R "span[ptile=8]"', "r"),
    ],
}


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_each_scheduler_is_asked_for_the_same_in_its_own_words(scheduler):
    names = ("--time", "1-12", "--queue", "long", "--account", "a1", "--module", "mpi/5", "--job-name", "ring")
    size = ("--cores", "9", "--gpus", "3", "--memory", "8G", "--constraint", "a100")  # four cores for each rank
    text = script(*names, *size, scheduler=scheduler)
    assert directives(text) == ASKED[scheduler]
    assert text.startswith("#!/bin/bash -l\n")
    assert text.index("module load mpi/5 || exit") > text.index(ASKED[scheduler][-1])
    assert "OMP_NUM_THREADS=4 " in text
    assert "module" not in script(scheduler=scheduler)


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_bash_parses_every_script_and_shellcheck_accepts_it(scheduler, tmp_path):
    run, study = (*DATA, "--name", "it's here *"), ("study", "study.toml")
    jobs = [
        (("--module", "mpi"), run),
        (("--cores", "1"), run),
        (("--cores", "8", "--container", "dmtl.sif", "--gpus", "1"), run),
        (("--nodes", "1", "--container", "dmtl.sif"), run),
        (("--array", "2", "--ranks", "2"), study),
        (("--module", "mpi"), ("python", "-c", "print('it is')")),
        (("--array", "3"), ("python", "-c", "pass")),
        (("--nodes", "1", "--ranks", "1", "--array", "2"), study),
    ]
    paths = [tmp_path / f"{number}.sh" for number in range(len(jobs))]
    for path, (options, command) in zip(paths, jobs, strict=True):
        path.write_text(script(*options, run=command, scheduler=scheduler))
        assert max(map(len, path.read_text().splitlines())) < 250
        subprocess.run(["bash", "-n", str(path)], check=True)
    if shutil.which("shellcheck"):
        done = subprocess.run(["shellcheck", *map(str, paths)], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout


def test_the_script_can_be_written_into_a_file(tmp_path):
    assert script("--out", str(tmp_path / "job.sh")) == ""
    assert (tmp_path / "job.sh").read_text() == script()


def test_there_is_a_rank_for_each_task_and_there_are_twenty_checkpoints_by_default():
    text = dmtl("slurm", "--", "run", "--data", "synthetic:rows=20,tasks=5", "--rounds", "1000").stdout
    assert directives(text)[1:3] == ["nodes=1", "ntasks-per-node=5"]
    assert "mpirun -n 5 " in text
    assert "--checkpoint-every 50\n" in text
    assert "--checkpoint-every 1\n" in script(run=(*DATA, "--rounds", "7"))
    assert script(run=(*DATA, "--checkpoint-every", "3")).count("--checkpoint-every") == 1


def test_the_folder_is_that_of_the_run_and_may_hold_its_results_but_no_others():
    run = (*DATA, "--seed", "3")
    assert dmtl("run", "--ranks", "4", "-q", *run).code == 0
    (folder,) = Path("runs").iterdir()
    first, second = script(run=run), script(run=(*run, "--out", "mine"))
    assert f"out={folder}\n" in first
    assert f"--out {folder} " in first
    assert "out=mine\n" in second
    assert second.count("--out ") == 1
    other = dmtl("slurm", *SIZE, "--", *DATA, "--seed", "1", "--out", str(folder))
    assert other.code == 5
    assert f"{folder} has results of another experiment" in other.stderr


LAUNCHER = """\
#!/bin/bash
# Like Intel's mpirun it passes no signal on, and like Open MPI's by ssh no variable.
echo "$1 $2" > {folder}/ranks
env -u OMP_NUM_THREADS "${{@:3}}"
"""
RANK = """\
#!/bin/bash
printf '%s\\n' "$PWD" "$OMP_NUM_THREADS" "$@" >> {folder}/launched
mkdir -p "out dir"
touch "out dir/config.toml"
stop() {{ kill "$!"; touch "out dir/node.1.{round}.tar"; exit 143; }}
trap stop USR1
{action}
"""
WAIT = "sleep 600 > /dev/null & echo begun; wait"
ENDED = """printf '{"event": "end", "round": 9}\\n' > "out dir/node.1.jsonl\""""


def write(path: Path, text: str) -> None:
    path.parent.mkdir(exist_ok=True, parents=True)
    path.write_text(text)
    path.chmod(0o755)


class Cluster:
    """Runs a script with a launcher and scheduler's commands that log their arguments."""

    def __init__(self, folder: Path, scheduler: str, *run: str, options=(), command=()) -> None:
        self.folder, self.scheduler, self.out, self.codes = folder, scheduler, Path("out dir"), list[int]()
        self.program, self.job = folder / "my env" / "bin" / "dmtl", folder / "job 42.SC"
        for name in ("scontrol", "qsub"):
            write(folder / "bin" / name, f'#!/bin/bash\necho "{name} $*" >> {folder}/requeued')
        write(folder / "bin" / "qstat", f"#!/bin/bash\ncat {folder}/status")
        write(folder / "my launcher", LAUNCHER.format(folder=folder))
        write(self.program, "")
        self.text = script(
            *("--launcher", shlex.quote(str(folder / "my launcher")), "--env", str(folder / "my env"), *options),
            run=command or (*DATA, "--out", str(self.out), *run),
            scheduler=scheduler,
        )
        write(self.job, self.text)

    def submit(self, action: str, stop: signal.Signals | None = None, round: int = 5, to_all: bool = False) -> int:
        """Run the script, signal it or all its processes once the rank has started, and return its exit code."""
        write(self.program, RANK.format(folder=shlex.quote(str(self.folder)), round=round, action=action))
        environment = {**os.environ, "PATH": f"{self.folder}/bin:{os.environ['PATH']}", "SLURM_JOB_ID": "42"}
        pipe = {"stdout": subprocess.PIPE, "text": True, "start_new_session": True}
        with subprocess.Popen([str(self.job)], env=environment, **pipe) as process:
            try:
                if stop:
                    assert process.stdout.readline() == "begun\n"
                    (os.killpg if to_all else os.kill)(process.pid, stop)
                self.codes.append(process.wait(TIMEOUT))
                assert not list(Path().glob(".dmtl-stop.*"))
                return self.codes[-1]
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def launched(self) -> list[str]:
        return (self.folder / "launched").read_text().splitlines()

    def queued_again(self) -> int:
        """How often the job was queued again."""
        if self.scheduler == "lsf":
            return self.codes.count(99)
        path = self.folder / "requeued"
        lines = path.read_text().splitlines() if path.exists() else []
        assert set(lines) <= {"scontrol requeue 42" if self.scheduler == "slurm" else f"qsub {self.job}"}
        return len(lines)


@pytest.fixture(params=SCHEDULERS)
def cluster(request, tmp_path) -> Cluster:
    return Cluster(tmp_path, request.param)


def test_arguments_reach_the_ranks_unchanged_and_a_finished_run_is_not_queued_again(tmp_path):
    name = 'it\'s $HOME * \\ "here"\n#SBATCH --nodes=9'
    method = ("--algorithm", "diffusion")
    cluster = Cluster(tmp_path, "slurm", *method, "--name", name)
    assert cluster.submit(ENDED) == 0
    assert cluster.queued_again() == 0
    folder, threads, *rest = cluster.launched()
    arguments = [*DATA, "--out", "out dir", *method, "--name", *name.splitlines(), "--checkpoint-every", "500"]
    assert (folder, threads, rest) == (str(Path.cwd()), "1", ["run", *arguments])
    assert (tmp_path / "ranks").read_text() == "-n 4\n"
    assert "nodes=9" not in directives(cluster.text.split("\ncd ")[0])


@pytest.fixture
def fit():
    """The command that fits a table of twelve tasks."""
    pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
    rows = [f"s{row % 12},{row * 7 % 11},{row * 5 % 13 + row / 7}" for row in range(120)]
    Path("table.csv").write_text("\n".join(["site,x,y", *rows]))
    return "fit", "table.csv", "--target", "y", "--task", "site"


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_a_fit_is_queued_again_resumes_and_prints_its_summary(tmp_path, scheduler, fit):
    cluster = Cluster(tmp_path, scheduler, command=(*fit, "--out", "out dir"))
    assert cluster.submit(WAIT, signal.SIGUSR1) in (143, 99)
    assert cluster.launched()[2:] == [*fit, "--out", "out dir", "--checkpoint-every", "10"]
    assert cluster.submit(ENDED) == 0
    assert cluster.launched()[-7:] == ["run", "--resume", "out dir", str(Path.cwd()), "1", "summary", "out dir"]
    assert cluster.queued_again() == 1
    if shutil.which("shellcheck"):
        subprocess.run(["shellcheck", str(cluster.job)], check=True)


def test_a_resumed_fit_without_folds_keeps_its_notes_and_its_calibration(fit, monkeypatch):
    def crash(*_):
        raise ResultsError("the node is lost")

    fit = (*fit, "--folds", "0", "--calibration", "0.3", "--checkpoint-every", "1")
    assert dmtl(*fit, "--out", "whole").code == 0
    with monkeypatch.context() as patch:
        patch.setattr(Runner, "finish", crash)
        assert dmtl(*fit, "--out", "resumed").code == 5
    assert dmtl("run", "--resume", "resumed").code == 0
    resumed, whole = (json.loads(Path(name, "fit-0000.json").read_text()) for name in ("resumed", "whole"))
    assert (resumed["tasks"], resumed["notes"][0]) == (whole["tasks"], whole["notes"][0])
    assert resumed["tasks"]["s0"]["calibration"]


def test_a_fit_has_its_own_folder_and_no_more_processes_than_cores_or_tasks(fit):
    assert dmtl(*fit, "-q").code == 0
    (folder,) = Path("runs").iterdir()
    for options, processes in [((), 8), (("--cores", "3"), 3), (("--nodes", "2"), 12)]:
        done = dmtl("slurm", *options, "--", *fit)
        assert (done.code, done.stderr) == (0, "")
        assert f"mpirun -n {processes} " in done.stdout
        assert f"out={folder}\n" in done.stdout
    assert "no cross-validated error" in dmtl("slurm", "--", *fit, "--algorithm", "local").stderr


@pytest.mark.parametrize(
    ("options", "more", "text"),
    [
        (("--ranks", "13"), (), "the table has only 12 tasks"),
        (("--array", "2"), (), "--array divides a study"),
        ((), ("--overwrite",), "--overwrite would remove"),
        ((), ("--from", "model"), "Run it directly"),
        ((), ("--target", "z"), "has no column 'z'"),
    ],
)
def test_impossible_fits_are_refused_before_they_are_queued(fit, options, more, text):
    done = dmtl("slurm", *options, "--", *fit, *more)
    assert (done.code, done.stdout) == (2, "")
    assert text in done.stderr


def test_a_job_at_its_time_limit_is_queued_again_and_resumes(cluster):
    assert cluster.submit(WAIT, signal.SIGUSR1) in (143, 99)
    assert cluster.queued_again() == 1
    assert cluster.submit(ENDED) == 0
    assert cluster.launched()[-3:] == ["run", "--resume", "out dir"]
    assert cluster.queued_again() == 1


@pytest.mark.parametrize("warning", [signal.SIGUSR2, signal.SIGXCPU], ids=["USR2", "XCPU"])
@pytest.mark.every_case
def test_a_job_that_is_warned_of_another_limit_saves_and_is_queued_again(tmp_path, warning):
    cluster = Cluster(tmp_path, "lsf")
    assert cluster.submit(WAIT, warning, to_all=True) == 99
    assert (cluster.out / "node.1.5.tar").exists()


def test_a_cancelled_job_writes_a_checkpoint_and_is_not_queued_again(cluster):
    assert cluster.submit(WAIT, signal.SIGTERM) == 143
    assert (cluster.out / "node.1.5.tar").exists()
    assert cluster.queued_again() == 0


def test_a_launcher_that_returns_0_before_the_end_of_the_run_has_failed(cluster):
    assert cluster.submit('touch "out dir/node.1.7.tar"; exit 0') in (1, 99)
    assert cluster.queued_again() == 1


def test_a_job_is_queued_again_only_after_a_new_checkpoint(tmp_path):
    cluster = Cluster(tmp_path, "slurm")
    assert cluster.submit("exit 3") == 3
    assert cluster.queued_again() == 0
    for round, times in ((5, 1), (5, 1), (6, 2)):
        assert cluster.submit(WAIT, signal.SIGUSR1, round) == 143
        assert cluster.queued_again() == times


def test_a_job_that_is_killed_before_a_checkpoint_is_queued_again_but_not_for_ever(cluster):
    lost, saved = "kill -KILL $$", 'touch "out dir/node.1.7.tar"; exit 1'
    for action, times in ((lost, 1), (saved, 2), (lost, 3), ("exit 0", 4), (lost, 4), ("exit 2", 4), ("exit 5", 4)):
        assert cluster.submit(action)
        assert cluster.queued_again() == times
    assert not list(Path().glob(".dmtl-*"))


@pytest.mark.parametrize("code", [2, 3, 5])
def test_an_error_that_would_recur_is_not_queued_again_although_other_ranks_have_saved(cluster, code):
    assert cluster.submit(f'touch "out dir/node.1.000008.tar"; exit {code}') == code
    assert cluster.queued_again() == 0


def test_after_a_failure_only_a_checkpoint_of_a_later_round_is_progress(tmp_path):
    cluster = Cluster(tmp_path, "slurm")
    for round, times in ((9, 1), (8, 2), (7, 3), (6, 3), (10, 4)):
        assert cluster.submit(f'touch "out dir/node.1.{round:06d}.tar"; exit 137') == 137
        assert cluster.queued_again() == times


def test_an_installation_for_the_user_needs_no_env(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "system"))
    monkeypatch.setattr("site.ENABLE_USER_SITE", True)
    monkeypatch.setitem(sysconfig.get_config_vars(), "userbase", str(tmp_path / "user"))
    assert "Give the environment of dmtl" in dmtl("slurm", *SIZE, "--", *DATA).stderr
    write(tmp_path / "user" / "bin" / "dmtl", "")
    assert str(tmp_path / "user" / "bin" / "dmtl") in script()


def run_script(text: str, **variables: str) -> str:
    """Return what a script prints, in an environment without settings of Open MPI."""
    environment = {key: value for key, value in os.environ.items() if "_MCA_" not in key} | variables
    environment |= {f"{name}_ALLOW_RUN_AS_ROOT{end}": "1" for name in ("OMPI", "PRTE") for end in ("", "_CONFIRM")}
    done = subprocess.run(["bash", "-c", text], env=environment, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.mpi
@pytest.mark.parametrize(("scheduler", "cores"), [("slurm", 2), ("slurm", 1), ("pbs", 1), ("lsf", 1)])
def test_two_ranks_run_on_the_hardware_threads_of_one_core_and_stay_bound_on_two_cores(scheduler, cores):
    if not Path(sys.prefix, "bin", "prterun").exists() or not os.sched_getaffinity(0) >= {0, 1}:
        pytest.skip("it needs Open MPI 5 beside this Python, and the first two processors")
    host = socket.gethostname().partition(".")[0]
    Path("hosts").write_text(f"{host}\n{host}\n")
    allocation = {
        "slurm": {"SLURM_JOBID": "1", "SLURM_NODELIST": host, "SLURM_TASKS_PER_NODE": "2", "PRTE_MCA_plm": "ssh"},
        "pbs": {"PBS_ENVIRONMENT": "PBS_BATCH", "PBS_JOBID": "1", "PBS_NODEFILE": str(Path("hosts").resolve())},
        "lsf": {},
    }[scheduler]
    command = ("grep", "Cpus_allowed_list", "/proc/self/status")
    text = script("--nodes", "1", "--ranks", "2", run=command, scheduler=scheduler)
    topology = {"HWLOC_SYNTHETIC": f"package:1 core:{cores} pu:{2 // cores}", "HWLOC_THISSYSTEM": "1"}
    agent = {"PRTE_MCA_plm_ssh_agent": "false"}  # It must exist, which ssh need not, and one host never calls it.
    processors = sorted(run_script(text, **allocation, **topology, **agent).split()[1::2])
    assert processors == ["0", "1"] if cores == 2 else len(processors) == 2


def test_a_job_passes_on_its_environment_but_not_the_step_from_which_it_was_submitted():
    inherited = dict.fromkeys(("SLURM_STEP_NUM_TASKS", "SLURM_CPU_BIND", "PMI_RANK", "PMI_SIZE", "PMIX_RANK"), "4")
    text = script("--launcher", "nice", run=("printenv",))
    lines = run_script(text, **inherited, SLURM_EXPORT_ENV="NONE", PMI_NO_FORK="1").splitlines()
    assert {"SLURM_EXPORT_ENV=ALL", "PMI_NO_FORK=1"} <= set(lines)
    assert not inherited.keys() & {line.partition("=")[0] for line in lines}


@pytest.mark.parametrize(
    ("options", "given", "kept"),
    [(("--memory", "1G"), "CPU GPU NODE", ["NODE"]), ((), "CPU NODE", []), ((), "CPU", ["CPU"])],
)
def test_a_job_drops_only_the_variables_of_memory_that_may_conflict_with_its_request(options, given, kept):
    text = script("--launcher", "nice", *options, run=("printenv",))
    lines = run_script(text, **{f"SLURM_MEM_PER_{kind}": "1024" for kind in given.split()}).splitlines()
    assert [line for line in lines if "SLURM_MEM" in line] == [f"SLURM_MEM_PER_{kind}=1024" for kind in kept]


def test_a_part_that_leaves_runs_undone_says_how_to_get_them(monkeypatch):
    study = ("study", "study.toml", "--out", "shared", "--jobs", "1")
    said = " ".join(dmtl(*study, "--part", "1/6").stderr.split())
    assert re.search("lacks 5 of 6 runs.*as a whole, without --part", said)
    monkeypatch.setenv("SLURM_PROCID", "0")
    monkeypatch.setenv("SLURM_STEP_NUM_TASKS", "3")
    assert re.search("lacks 4 of 6 runs.*as a single process", " ".join(dmtl(*study).stderr.split()))


def test_pbs_stops_by_the_time_that_qsub_was_given_and_gives_qsub_its_options_again(tmp_path):
    cluster = Cluster(tmp_path, "pbs")
    (tmp_path / "status").write_text(
        "Job Id: 42.head\n    Resource_List.walltime = 00:03:01\n"
        "    Submit_arguments = -A acc -h -l walltime=00:03:01,storage=gdata/ab+scr\n\tatch/ab -V -W depend=afterok:7 "
        "-Pp1 job.sh\n    project = p1\n"
    )
    assert cluster.submit(WAIT) == 143
    again = f"qsub -A acc -l walltime=00:03:01,storage=gdata/ab+scratch/ab -V -P p1 {cluster.job}\n"
    assert (tmp_path / "requeued").read_text() == again


def test_lsf_stops_by_its_own_clock(tmp_path):
    cluster = Cluster(tmp_path, "lsf", options=("--time", "3:01"))
    assert cluster.submit(WAIT) == 99
    assert (cluster.out / "node.1.5.tar").exists()


@pytest.mark.parametrize("scheduler", ["slurm", "lsf"])
def test_a_command_is_queued_again_only_at_its_time_limit_and_not_for_ever(tmp_path, scheduler):
    """It is in a shell of the user's, which would die of the signal, and is found in the environment."""
    command = ("sh", "-c", 'dmtl "$@"; exit 0', "sh", "it's $HOME", "")
    cluster = Cluster(tmp_path, scheduler, options=("--restarts", "1"), command=command)
    assert [cluster.submit("exit 0"), cluster.queued_again()] == [0, 0]
    assert cluster.launched() == [str(Path.cwd()), "1", "it's $HOME", ""]
    assert cluster.submit(WAIT, signal.SIGUSR1) in (1, 99)
    assert (cluster.out / "node.1.5.tar").exists()
    assert cluster.queued_again() == 1
    assert [cluster.submit(WAIT, signal.SIGUSR1), cluster.queued_again()] == [1, 1]
    assert not list(Path().glob(".dmtl-*"))


def test_a_command_that_fails_or_is_cancelled_is_not_queued_again(tmp_path):
    cluster = Cluster(tmp_path, "slurm", command=("dmtl", "train"))
    assert [cluster.submit("exit 3"), cluster.submit(WAIT, signal.SIGTERM), cluster.queued_again()] == [3, 143, 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "end"),
    [
        ("echo begun; exec sleep 600", signal.SIGUSR1),
        ("trap : USR1; echo begun; while :; do sleep 1; done", signal.SIGKILL),
    ],
    ids=["no handler", "one that does nothing"],
)
def test_a_command_that_does_not_stop_is_ended_in_time_and_queued_again(tmp_path, action, end):
    cluster = Cluster(tmp_path, "slurm", options=("--warn-before", "12"), command=("dmtl", "train"))
    assert cluster.submit(action, signal.SIGUSR1) == 128 + end
    assert cluster.queued_again() == 1


@pytest.mark.parametrize("run", [("--data", "synthetic:rows=20,tasks=9"), (*DATA, "--ranks", "9")])
def test_fewer_processes_share_the_tasks_in_the_folder_of_that_run(run):
    text, each = script(run=run), dmtl("slurm", "--", "dmtl", "run", *run).stdout
    assert ("mpirun -n 4 " in text, "mpirun -n 9 " in each) == (True, True)
    assert re.findall("^out=.*", text, re.MULTILINE) == re.findall("^out=.*", each, re.MULTILINE)


@pytest.mark.parametrize(
    ("scheduler", "array"), [("slurm", "array=1-1000%50"), ("pbs", "J 1-1000%50"), ("lsf", 'J "dmtl[1-1000]%50"')]
)
def test_an_array_beyond_the_limit_does_every_index_once_and_further_directives_come_last(scheduler, array):
    index = SCHEDULERS[scheduler].index
    options = ("--array", "2500", "--throttle", "50", "--directive=-x 'a b'")
    text = script(*options, "--launcher", "nice", run=("printenv", index), scheduler=scheduler)
    assert array in directives(text)
    assert f"\n{SCHEDULERS[scheduler].prefix} -x 'a b'\n\ncd " in text
    for job, indices in {"1": "1 1001 2001", "500": "500 1500 2500", "1000": "1000 2000"}.items():
        done = subprocess.run(["bash", "-c", text], env={**os.environ, index: job}, capture_output=True, text=True)
        assert (done.returncode, done.stdout.split()) == (0, indices.split())


def test_a_study_is_divided_among_the_jobs_that_the_cluster_allows():
    done = dmtl("slurm", "--array", "5", "--array-limit", "3", "--", "study", "study.toml")
    assert "array=1-3" in directives(done.stdout)
    assert '--part "$SLURM_ARRAY_TASK_ID/3"' in done.stdout
    assert "each does up to 2 of the 5 parts" in done.stderr


def test_srun_is_told_the_cores_of_a_rank_unless_the_user_has():
    assert "\nsrun --mpi=pmix -c 4 -n 4 " in script("--cores", "8", "--launcher", "srun --mpi=pmix")
    assert "\nsrun -c2 -n 4 " in script("--cores", "8", "--launcher", "srun -c2")


@pytest.mark.parametrize(("module", "expected"), [("mpi", "mpi mpi/bin/../lib/libmpi.so.12"), ("cuda", "env")])
def test_the_mpi_of_a_module_has_precedence_over_that_of_the_environment(tmp_path, module, expected):
    for name in ("env", "mpi"):
        write(tmp_path / name / "bin" / "mpirun", f"#!/bin/sh\necho {name} ${{MPI4PY_LIBMPI#{tmp_path}/}}")
    for name in ("env/bin/dmtl", "mpi/lib/libmpi.so.12"):
        write(tmp_path / name, "")
    text = script("--env", str(tmp_path / "env"), "--module", module, run=("true",))
    load = f"module() {{ PATH={tmp_path}/env/bin:{tmp_path}/$2/bin:/usr/bin:/bin; }}\n"
    assert subprocess.run(["bash", "-c", load + text], capture_output=True, text=True).stdout == f"{expected}\n"


@pytest.mark.study_figure
def test_jobs_of_an_array_write_one_table_at_the_same_time_under_each_scheduler():
    jobs = []
    for number, (name, scheduler) in enumerate(SCHEDULERS.items(), 1):
        options = ("--array", "3", "--nodes", "1", "--ranks", "1")
        text = script(*options, run=("study", "study.toml", "--out", "shared"), scheduler=name)
        jobs.append(subprocess.Popen(["bash", "-c", text], env={**os.environ, scheduler.index: str(number)}))
    assert [job.wait(TIMEOUT) for job in jobs] == [0, 0, 0]
    assert dmtl("study", "study.toml", "--out", "alone", "--jobs", "1").code == 0
    assert results("shared") == results("alone")
    written = {path.name for path in Path("shared").iterdir()}
    assert written == {
        *("figure.pdf", "figure.png", "figure.txt"),
        "curves",
        "results.csv",
        "study.json",
        "table.csv",
        "table.tex",
        "table-notes.txt",
        "runs-1.jsonl",
        "runs-2.jsonl",
        "runs-3.jsonl",
    }


@pytest.mark.parametrize(
    ("options", "start"),
    [
        ((), "mpirun -n 4 apptainer exec {image} dmtl"),
        (("--gpus", "2"), "mpirun -n 4 apptainer exec --nv {image} dmtl"),
        (("--nodes", "1"), "apptainer exec {image} mpirun -n 4 dmtl"),
        (("--nodes", "1", "--launcher", "srun --mpi=pmix"), "srun --mpi=pmix -n 4 apptainer exec {image} dmtl"),
    ],
)
def test_a_container_has_its_own_mpi_on_one_node_and_that_of_the_cluster_on_several(options, start):
    text = script("--container", "dmtl.sif", *options)
    assert f"\n{start.format(image=shlex.quote(str(Path('dmtl.sif').resolve())))} " in text.replace(f" {WATCHED}", "")
    assert "\n    set -- run " in text
    assert ("unset SLURM_JOBID" in text) == ("} mpirun" in start)


@pytest.mark.parametrize(
    ("options", "run", "text"),
    [
        (("--ranks", "5", "--nodes", "4"), (), "--nodes 4 is too many: 5 ranks fill 3 with 2 on each."),
        (("--nodes", "0"), (), "--nodes is 0."),
        (("--gpus", "0"), (), "--gpus is 0."),
        (("--memory", "8 GB"), (), "--memory is '8 GB'."),
        (("--time", "2 hours"), (), "--time is '2 hours'."),
        (("--time", "3"), (), "--time 3 is not longer than --warn-before 180"),
        (("--job-name", "a b"), (), "--job-name is 'a b'."),
        (("--module", "mpi; rm"), (), "--module is 'mpi; rm'."),
        (("--constraint", "a b"), (), "--constraint is 'a b'."),
        (("--env", "nowhere"), (), "nowhere/bin/dmtl"),
        (("--container", "no.sif"), (), "there is no no.sif. Build it: apptainer build no.sif containers/dmtl.def."),
        (("--container", "dmtl.sif", "--env", "."), (), "Leave out --env."),
        (("--launcher", "srun '"), (), """--launcher is "srun '": no closing quotation"""),
        (("--out", "/dev/null/job.sh"), (), "cannot write to /dev/null/job.sh"),
        (("--array", "4"), (), "--array divides a study"),
        ((), ("--ranks", "3"), "--ranks is 4, and the run has only 3."),
        ((), ("--ranks", "8", "--transport", "async"), "needs a process for each rank"),
        (("--throttle", "2"), (), "Give --array"),
        (("--restarts", "2"), (), "--restarts is for other commands"),
        (("--directive", "exclusive"), (), "--directive is 'exclusive'."),
        (("--directive", "-H\nls"), (), "Write one line"),
        (("--directive", "-H --array=1-9"), (), "Give --array."),
        ((), ("--transport", "simulated"), "--transport"),
        ((), ("--overwrite",), "--overwrite"),
        ((), ("--resume", "x"), "--resume"),
        ((), ("--topology", "ring", "--screen", "trimmed-mean:b=2"), "rank 0 has 2 in ring"),
        ((), ("--round", "3"), "No such option '--round'"),
        ((), ("report", "x"), "'report' is neither"),
        (("--array", "1"), ("study", "study.toml"), "--array is 1. It must be at least 2."),
        (("--array", "9"), ("study", "study.toml"), "the study has 6 runs, too few for 36 parts."),
        ((), ("study", "study.toml", "--part", "1/2"), "Leave out --part"),
        ((), ("study", "study.toml", "--topology", "none"), "unknown topology 'none'"),
    ],
)
def test_impossible_jobs_are_refused(options, run, text):
    done = dmtl("slurm", *SIZE, *options, "--", *(run if run and run[0] in ("study", "report") else (*DATA, *run)))
    assert done.code in (2, 5)
    assert text in done.stderr
    assert "Traceback" not in done.stderr
    assert done.stdout == ""


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("--ranks 2 -- train.py", "such as: python train.py"),
        ("--ranks 2 -- python other.py", "there is no other.py"),
        ("--ranks 2 -- mpirun python train.py", "the job starts the ranks itself"),
        ("--ranks 2 --time 1 -- python train.py", "is not longer than --warn-before"),
        ("-- python train.py", "Give --ranks."),
    ],
)
def test_commands_that_would_fail_after_their_time_in_the_queue_are_refused(arguments, text):
    Path("train.py").touch()
    done = dmtl("slurm", *arguments.split())
    assert (done.code, done.stdout) == (2, "")
    assert text in done.stderr


def test_the_documented_commands_write_scripts():
    pages = Path(__file__).parents[2] / "docs"
    blocks = re.findall(r"^```toml\n(seeds.*?)^```", (pages / "experiments.md").read_text(), re.DOTALL | re.MULTILINE)
    Path("compare.toml").write_text(blocks[0])
    Path("train.py").touch()
    rows = (f"c{row % 8},{row},{row * 7 % 13}" for row in range(80))
    Path("clinics.csv").write_text("\n".join(["clinic,age,dose", *rows]))
    commands = re.findall(
        r"^dmtl ((?:slurm|pbs|lsf) .*?)(?: \||  +#|$)", (pages / "clusters.md").read_text(), re.MULTILINE
    )
    assert len(commands) >= 5
    for command in commands:
        done = dmtl(*shlex.split(command))
        assert done.stdout.startswith("#!/bin/bash"), (command, done.stderr)


def test_a_run_needs_a_time_where_the_scheduler_does_not_warn_it():
    done = dmtl("pbs", "--", *DATA)
    assert done.code == 2
    assert "Give --time" in done.stderr
    assert dmtl("pbs", "--time", "2", "--", "study", "study.toml").code == 0


@given(st.integers(0, 9), st.integers(0, 23), st.integers(0, 59), st.integers(0, 59))
def test_times_mean_what_slurm_says(d, h, m, s):
    assert parse_time_limit(f"{d}-{h}:{m:02}:{s:02}") == ((d * 24 + h) * 60 + m) * 60 + s
    assert parse_time_limit(f"{d}-{h}:{m:02}") == ((d * 24 + h) * 60 + m) * 60
    assert parse_time_limit(f"{d}-{h}") == (d * 24 + h) * 3600
    assert parse_time_limit(f"{h}:{m:02}:{s:02}") == (h * 60 + m) * 60 + s
    assert parse_time_limit(f"{m}:{s:02}") == m * 60 + s
    assert parse_time_limit(f"{m}") == m * 60


@given(st.integers(1, 400), st.integers(1, 40), st.none() | st.integers(1, 200))
def test_every_rank_has_a_place_and_no_node_is_idle(ranks, nodes, cores):
    try:
        job = Job(ranks, nodes, cores)
    except ConfigError as error:
        possible = int(re.search(r"fill (\d+)", str(error))[1])
        assert possible < nodes
        assert Job(ranks, possible, cores).nodes == possible
    else:
        assert job.ranks_per_node * (nodes - 1) < ranks <= job.ranks_per_node * nodes
        assert job.slots * job.threads <= (cores or job.ranks_per_node)
        assert job.slots == job.ranks_per_node or job.threads == 1


@pytest.mark.parametrize(
    ("scheduler", "time", "minutes"),
    [("lsf", "12:00", 12), ("pbs", "3600", 3600), ("lsf", "720", 0), ("pbs", "12:00", 0), ("slurm", "12:00", 0)],
)
def test_a_time_that_the_scheduler_would_read_otherwise_is_explained(scheduler, time, minutes):
    done = dmtl(scheduler, "--ranks", "2", "--time", time, "--", "python", "-V")
    assert done.code == 0
    assert re.findall(r"read as (\d+) minutes", done.stderr) == [str(minutes)] * bool(minutes)
