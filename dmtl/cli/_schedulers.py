"""What a job asks of a cluster, and how to ask Slurm, PBS and LSF for it."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from dmtl.core.errors import ConfigError

__all__ = ["SCHEDULERS", "Job", "Scheduler", "seconds"]

_NAME = re.compile(r"[\w.+:/@=,-]+")
_CONSTRAINT = re.compile(r"[\w.+:/@=,<>!&|*()\[\]-]+")
_REQUEUE = 99
"""exit code after which LSF queues a job again"""
_PBS_PRELUDE = r"""# Options that were given to qsub itself count, too.
attribute() { qstat -f "$PBS_JOBID" 2> /dev/null | sed -z 's/\n\t//g' | sed -n "s/^ *$1 = //p"; }
IFS=: read -r hours minutes rest < <(attribute Resource_List.walltime) &&
    limit=$((10#$hours * 3600 + 10#$minutes * 60 + 10#$rest))
read -ra submitted < <(attribute Submit_arguments)
submit_again() {
    local options=() name OPTIND=1
    while getopts :a:A:c:C:e:fhj:k:l:m:M:N:o:p:P:q:r:R:S:u:v:VW:z name "${submitted[@]}" -; do
        case $name:${OPTARG-} in
            [ah:?]:* | W:*depend=* | W:block=*) ;; # these concern the first start only
            *) options+=("-$name" ${OPTARG+"$OPTARG"}) ;;
        esac
    done
    ((OPTIND >= ${#submitted[@]})) || echo "dmtl: warning: qsub does not get again: ${submitted[*]:OPTIND-1}" >&2
    (cd "${PBS_O_WORKDIR:-.}" && qsub "${options[@]}" "$0")
}
"""


@dataclass(frozen=True)
class Job:
    """The job to submit; raises ConfigError for impossible values."""

    ranks: int
    nodes: int = 1
    cores: int | None = None
    """of each node; None: one for each rank"""
    gpus: int | None = None
    """of each node"""
    memory: str | None = None
    """of each node, such as 8G"""
    time: str | None = None
    """None: the limit of the queue"""
    queue: str | None = None
    account: str | None = None
    qos: str | None = None
    constraint: str | None = None
    """property that the nodes must have"""
    array: int | None = None
    """number of jobs that share a study"""
    modules: tuple[str, ...] = ()
    env: str | None = None
    """environment of venv or conda with dmtl; None: the present one"""
    container: str | None = None
    """Apptainer image with dmtl, in place of an environment"""
    launcher: str | None = None
    """command that starts the ranks; None: the mpirun of a module, else that beside dmtl, else that on PATH"""
    job_name: str = "dmtl"
    warn_before: int = 180
    """seconds between the signal and the time limit; Slurm may send it a minute early"""
    directives: tuple[str, ...] = ()
    """further options of the scheduler, as they follow its prefix"""
    array_limit: int = 1000
    """most jobs of an array; by default Slurm and LSF allow no more"""
    throttle: int | None = None
    """most jobs of an array that run at a time"""
    restarts: int | None = None
    """how often the job of a command is queued again"""

    def __post_init__(self) -> None:
        counts = dict.fromkeys(("nodes", "ranks", "cores", "gpus", "warn_before", "throttle"), 1)
        for key, least in (counts | {"array": 2, "array_limit": 2, "restarts": 0}).items():
            value = getattr(self, key)
            if value is not None and value < least:
                raise ConfigError(f"--{key.replace('_', '-')} is {value}. It must be at least {least}.")
        if self.nodes > (needed := -(-self.ranks // self.each)):
            raise ConfigError(
                f"--nodes {self.nodes} is too many: {self.ranks} ranks fill {needed} with {self.each} on each."
            )
        if self.memory is not None and not re.fullmatch(r"[1-9]\d*[MGT]", self.memory):
            raise ConfigError(f"--memory is {self.memory!r}. Write megabytes, gigabytes or terabytes: 500M, 8G or 1T.")
        names = {"job-name": self.job_name, "queue": self.queue, "account": self.account, "qos": self.qos}
        for key, name in [*names.items(), *(("module", module) for module in self.modules)]:
            if name is not None and not _NAME.fullmatch(name):
                raise ConfigError(f"--{key} is {name!r}. It may have letters, digits and any of . + : / @ = , _ -")
        if self.constraint is not None and not _CONSTRAINT.fullmatch(self.constraint):
            raise ConfigError(f"--constraint is {self.constraint!r}. It may have no blanks, quotes or dollar signs.")
        for text in self.directives:
            if not (text.startswith("-") and text.isprintable()):
                raise ConfigError(
                    f"--directive is {text!r}. Write one line that begins with -: --directive=--exclusive."
                )
        if self.throttle and not self.array:
            raise ConfigError("--throttle limits the jobs of an array. Give --array, or leave it out.")
        seconds(self.time or "0")
        if self.container is None:
            if not self.program.exists():
                raise ConfigError(f"there is no {self.program}. Give the environment of dmtl: --env DIR.")
        elif self.env is not None:
            raise ConfigError("--container has an environment of its own. Leave out --env.")
        elif not Path(self.container).exists():
            raise ConfigError(
                f"there is no {self.container}. Build it: apptainer build {self.container} containers/dmtl.def."
            )

    @property
    def each(self) -> int:
        """Return the number of ranks on a node; the last node may have fewer."""
        return -(-self.ranks // self.nodes)

    @property
    def slots(self) -> int:
        """Return the number of ranks on a node for which there are cores."""
        return min(self.each, self.cores or self.each)

    @property
    def threads(self) -> int:
        """Return the number of cores for each rank; 1 if ranks share them."""
        return (self.cores or self.each) // self.slots

    @property
    def program(self) -> Path:
        """Return the path of the dmtl that the job runs."""
        return Path(self.env or sys.prefix).absolute() / "bin" / "dmtl"

    @property
    def jobs(self) -> int:
        """Return the number of jobs in the array; 1 without one."""
        return min(self.array or 1, self.array_limit)

    @property
    def indices(self) -> str | None:
        """Return the indices of the array with its throttle, as Slurm and PBS write them."""
        return f"1-{self.jobs}{f'%{self.throttle}' if self.throttle else ''}" if self.array else None

    def start(self, command: Sequence[str] = (), around: str = "", alone: bool = False) -> str:
        """Return the line that starts a ``command`` on all ranks, by default dmtl; ``alone``: one process without MPI.

        ``around`` stands between the launcher and the command.
        """
        if self.container is None:
            box = ""
            environment = f'env PATH={shlex.quote(str(self.program.parent))}:"$PATH" '
            words = environment + shlex.join(command) if command else shlex.quote(str(self.program))
        else:
            options = ["--nv"] if self.gpus else []
            box = shlex.join(["apptainer", "exec", *options, str(Path(self.container).resolve())])
            words = shlex.join(command or ["dmtl"])
        ranks = f"-n {self.ranks}"
        parts = [box, "mpirun", ranks, around] if self.inside else [self._launcher, ranks, around, box]
        return " ".join(filter(None, [*([box] if alone else parts), words]))

    @property
    def chooses_mpi(self) -> bool:
        """Return whether only the job can know its mpirun: the environment has one, and a module may have another."""
        return bool(self.modules) and not (self.launcher or self.container) and self._beside.exists()

    @property
    def _beside(self) -> Path:
        return self.program.with_name("mpirun")

    @property
    def inside(self) -> bool:
        """Return whether the mpirun of the image starts the ranks: on one node it needs no other MPI."""
        return self.container is not None and self.nodes == 1 and self.launcher is None

    @property
    def _launcher(self) -> str:
        if self.chooses_mpi:
            return '"$mpirun"'
        if not (self.launcher or "").strip():
            return shlex.quote(str(self._beside)) if self._beside.exists() and not self.container else "mpirun"
        try:
            words = shlex.split(self.launcher or "")
        except ValueError as error:
            raise ConfigError(
                f"--launcher is {self.launcher!r}: {str(error).lower()}. A shell cannot read it."
            ) from None
        # Since Slurm 22.05 srun need not inherit the cores of a task from the job.
        has_cores = any(word.startswith(("-c", "--cpus-per-task")) for word in words)
        if Path(words[0]).name == "srun" and self.threads > 1 and not has_cores:
            words += ["-c", str(self.threads)]
        return shlex.join(words)


@dataclass(frozen=True)
class Scheduler:
    """How a scheduler is asked for a job."""

    name: str
    submit: str
    """command that submits a script"""
    index: str
    """variable with the number of a job of an array, from 1"""
    again: str
    """command of a script that queues its job again"""
    warns: bool
    """whether it sends USR1 before the time limit"""
    directives: Callable[[Job, bool], list[str]]
    """the first lines of a script; the flag says whether the job resumes by itself"""
    prefix: str
    """of a directive"""
    reserved: Mapping[str, str]
    """pattern of a directive on which the script depends -> the option of dmtl that writes it"""
    shares: bool = True
    """whether a job may see cores of a node that belong to others"""
    hosts: str = ""
    """variable with a file of the job's nodes, if many builds of Open MPI do not know the scheduler"""
    prelude: str = ""
    """lines that ``again`` needs; they may correct ``$limit``, the seconds of the job"""

    def further(self, job: Job) -> list[str]:
        """Return the directives of the user; raise ConfigError for one that would break the script."""
        for text in job.directives:
            for pattern, option in self.reserved.items():
                if re.search(rf"(?:^|\s)(?:{pattern})", text):
                    raise ConfigError(f"--directive is {text!r}, and the script depends on that. Give {option}.")
        return [f"{self.prefix} {text}" for text in job.directives]


def seconds(time: str) -> int:
    """Return the seconds of a time in Slurm's notation: M, M:S, H:M:S, D-H, D-H:M or D-H:M:S; raise ConfigError."""
    match = re.fullmatch(r"(?:(\d+)-)?(\d+)(?::(\d+))?(?::(\d+))?", time)
    if not match:
        raise ConfigError(f"--time is {time!r}. Write hours:minutes:seconds, 02:00:00, or days-hours, 1-12.")
    days, *parts = match.groups()
    given = [int(part) for part in parts if part]
    units = (3600, 60, 1) if days or len(given) == 3 else (60, 1)
    return int(days or 0) * 86400 + sum(part * unit for part, unit in zip(given, units, strict=False))


def _slurm(job: Job, resumes: bool) -> list[str]:
    asked = {
        "job-name": job.job_name,
        "time": job.time,
        "partition": job.queue,
        "account": job.account,
        "qos": job.qos,
        "constraint": job.constraint,
        "nodes": job.nodes,
        "ntasks-per-node": job.slots,
        "cpus-per-task": job.threads,
        "gpus-per-node": job.gpus,
        "mem": job.memory,
        "array": job.indices,
        "output": "%x-%A-%a.out" if job.array else "%x-%j.out",
        "signal": f"B:USR1@{job.warn_before}" if resumes else None,
    }
    given = [f"#SBATCH --{key}={value}" for key, value in asked.items() if value is not None]
    return [*given, "#SBATCH --open-mode=append", "#SBATCH --requeue"]


def _pbs(job: Job, resumes: bool) -> list[str]:
    node = {"ngpus": job.gpus, "mem": job.memory and f"{job.memory.lower()}b"}
    chunk = [f"select={job.nodes}:ncpus={job.slots * job.threads}:mpiprocs={job.slots}"]
    chunk += [f"{key}={value}" for key, value in node.items() if value is not None]
    if job.constraint:
        chunk.append(job.constraint if "=" in job.constraint else f"{job.constraint}=True")
    minutes, rest = divmod(seconds(job.time or "0"), 60)
    asked = {
        "N": job.job_name,
        "q": job.queue,
        "A": job.account,
        "J": job.indices,
        "l": job.time and f"walltime={minutes // 60}:{minutes % 60:02}:{rest:02}",
        "j": "oe",
        "r": "y",
    }
    given = [f"#PBS -{key} {value}" for key, value in asked.items() if value is not None]
    given.append(f"#PBS -l {':'.join(chunk)}")
    return [*given, "#PBS -l place=scatter"] if job.nodes > 1 else given


def _lsf(job: Job, resumes: bool) -> list[str]:
    minutes = -(-seconds(job.time or "0") // 60)
    each = job.slots * job.threads
    throttle = f"%{job.throttle}" if job.throttle else ""
    asked = {
        "J": f'"{job.job_name}[1-{job.jobs}]{throttle}"' if job.array else job.job_name,
        "W": job.time and f"{minutes // 60}:{minutes % 60:02}",
        "q": job.queue,
        "P": job.account,
        "n": each * job.nodes,
        "gpu": job.gpus and f'"num={job.gpus}"',
        "o": f"{job.job_name}-%J{'-%I' if job.array else ''}.out",
        "Q": _REQUEUE if resumes else None,
    }
    needs = {
        "select": job.constraint,
        "rusage": job.memory and f"mem={job.memory}B/host",
        "span": f"ptile={each}",
    }
    given = [f"#BSUB -{key} {value}" for key, value in asked.items() if value is not None]
    return [*given, *(f'#BSUB -R "{key}[{value}]"' for key, value in needs.items() if value is not None), "#BSUB -r"]


SCHEDULERS = {
    "slurm": Scheduler(
        *("Slurm", "sbatch", "SLURM_ARRAY_TASK_ID", 'scontrol requeue "$SLURM_JOB_ID"', True, _slurm, "#SBATCH"),
        reserved={"-a|--array": "--array", "--signal": "--warn-before"},
        shares=False,
    ),
    # qrerun is for operators only. $0 is the copy of the script that PBS keeps.
    "pbs": Scheduler(
        *("PBS", "qsub", "PBS_ARRAY_INDEX", "submit_again", False, _pbs, "#PBS"),
        reserved={"-J": "--array"},
        prelude=_PBS_PRELUDE,
    ),
    "lsf": Scheduler(
        *("LSF", "bsub <", "LSB_JOBINDEX", f"exit {_REQUEUE}", False, _lsf, "#BSUB"),
        reserved={"-J": "--job-name and --array", r"-W(?!e)": "--time", "-Q": "the other directives only"},
        hosts="LSB_DJOB_HOSTFILE",
    ),
}
"""command of dmtl -> the scheduler"""
