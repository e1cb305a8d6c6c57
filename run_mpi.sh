#!/usr/bin/env bash
# Run dmtl under MPI; see usage below.
[ -n "${BASH_VERSION:-}" ] || exec bash "$0" "$@" # for 'sh run_mpi.sh'
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
venv=$here/.venv
bin=$venv/bin
script=$0
[[ $script = */* ]] || script=./$script
# Compiled packages that only some formats, exports, faster screens and tests need. A new Python may lack their wheels.
DISPENSABLE=deltalake,h5py,hudi,igraph,numba,onnx,onnxruntime,polars,pyiceberg,pyreadstat

say() { printf 'run_mpi.sh: %s\n' "$*" >&2; }

usage() {
    cat <<'END'
Usage: ./run_mpi.sh [-n PROCESSES] [OPTIONS OF 'dmtl run']

Run dmtl under MPI. Only Python 3.11 or later is required: everything else is installed into .venv first.

  ./run_mpi.sh                   the demonstration on ten ranks, with a report
  ./run_mpi.sh OPTIONS           'dmtl run OPTIONS' on MPI ranks
  ./run_mpi.sh COMMAND ...       any other command of dmtl, without MPI: list, report ...
  ./run_mpi.sh study ...         'dmtl study', which compares settings over several seeds
  ./run_mpi.sh leaderboard ...   'dmtl leaderboard', the benchmark of screens against attacks
  ./run_mpi.sh run --help        the options of 'dmtl run'
  ./run_mpi.sh --setup [EXTRA]   install only, with that extra: data, report, mpi or dev

Examples:
  ./run_mpi.sh --data watch --byzantine 2
  ./run_mpi.sh -n 10 --data digits --rounds 300
  ./run_mpi.sh --data exam --tasks 0-9 --algorithm gossip --byzantine 2 --attack alie

Without -n the job decides the number of ranks: --ranks, the graph or the tasks, and otherwise 8.
Each rank is a process, even on fewer cores; more than 32 ranks share one process for each core.
In a Slurm allocation there is one process for each of its tasks.

Environment:
  PYTHON         the interpreter that creates .venv
  DMTL_THREADS   BLAS threads of each process, 1 by default
  SEED           the seed of the demonstration, 0 by default
END
}

find_python() {
    local candidate
    for candidate in "${PYTHON:-}" python3 python3.15 python3.14 python3.13 python3.12 python3.11; do
        [ -n "$candidate" ] || continue
        if "$candidate" -I -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
            echo "$candidate"
            return
        fi
    done
    say "Python 3.11 or later is needed and was not found. Install it, or name it: PYTHON=/path/to/python3 ./run_mpi.sh"
    exit 1
}

# Print the path of the system's mpirun, if there is one. Without it the 'mpi' extra installs Open MPI into .venv.
system_mpirun() {
    local found
    found=$(PATH=${PATH//$bin:/} command -v mpirun || true)
    [ "$found" = "$bin/mpirun" ] || echo "$found"
}

pip_install() { "$bin/python" -P -m pip install --quiet --disable-pip-version-check "$@"; }

# Print the name and the requirement of each package of these extras, and of the extras that they include.
list_requirements() { # EXTRAS
    "$bin/python" -P - "$here/pyproject.toml" "$1" <<'PYTHON'
import re, sys, tomllib
with open(sys.argv[1], "rb") as file:
    table = tomllib.load(file)["project"]["optional-dependencies"]
extras = sys.argv[2].split(",")
for extra in extras:
    for line in table.get(extra, []):
        if line.startswith("dmtl["):
            extras += [name for name in line[5:-1].split(",") if name not in extras]
        else:
            print(re.match(r"[\w.-]+", line)[0], line)
PYTHON
}

# Install dmtl with these extras, but without the dispensable packages that have no wheels. left-out.txt lists those.
install_extras() { # EXTRAS
    local requirements name requirement wanted=() dispensable=() left_out=()
    requirements=$(list_requirements "$1")
    while read -r name requirement; do
        case ,$DISPENSABLE, in
            *,"$name",*) dispensable+=("$requirement") ;;
            *) [ -z "$name" ] || wanted+=("$requirement") ;;
        esac
    done <<<"$requirements"
    if [ ${#dispensable[@]} = 0 ]; then
        pip_install --editable "${here}[$1]"
        return
    fi
    rm -f "$venv/left-out.txt"
    ! pip_install --only-binary "$DISPENSABLE" --editable "${here}[$1]" 2>/dev/null || return 0
    for requirement in "${dispensable[@]}"; do
        if pip_install --dry-run --only-binary :all: "$requirement" &>/dev/null; then
            wanted+=("$requirement")
        else
            left_out+=("$requirement")
        fi
    done
    pip_install --only-binary "$DISPENSABLE" --editable "$here" ${wanted[@]+"${wanted[@]}"}
    for requirement in ${left_out[@]+"${left_out[@]}"}; do
        echo "$requirement" >> "$venv/left-out.txt"
        say "pip found no wheels for $requirement, so it is left out, and its tests are skipped." \
            "To build it, or to try again later: $bin/python -m pip install '$requirement'"
    done
}

set_up() {
    local extras=$1 stamp python
    stamp=$venv/.dmtl-$(cksum < "$here/pyproject.toml" | cut -d ' ' -f 1)-$extras
    [ -e "$stamp" ] && return
    if [ ! -x "$bin/python" ]; then
        python=$(find_python)
        say "creating .venv"
        "$python" -P -m venv "$venv"
    fi
    # 'uv venv' installs no pip.
    if ! "$bin/python" -P -m pip --version &>/dev/null && ! "$bin/python" -P -m ensurepip --default-pip &>/dev/null; then
        say "$venv has no pip, and its Python lacks ensurepip. Install that (on Debian: python3-venv), or delete" \
            "this folder and name another Python: PYTHON=/path/to/python3 ./run_mpi.sh"
        exit 1
    fi
    say "installing dmtl[$extras] into .venv"
    install_extras "$extras"
    # pip compiles no editable package, so each rank would. A read-only source is no reason to stop.
    "$bin/python" -P -m compileall -qq "$here/dmtl" || true
    touch "$stamp"
}

# Set 'launcher', the command that starts ranks, and 'oversubscribe', its flags for more ranks than cores.
use_launcher() { # COMMAND...
    launcher=("$@")
    oversubscribe=()
    [ "$1" != srun ] || oversubscribe=(--overcommit)
    "$1" --version 2>/dev/null | grep -q 'Open MPI' || return 0
    oversubscribe=(--oversubscribe)
    [ "$(id -u)" != 0 ] || allow_root
    # With ULFM the other ranks survive when one dies.
    case $("$(dirname "$1")/ompi_info" 2>/dev/null) in
        *'FT MPI support: yes'*) launcher+=(--with-ft ulfm) ;;
    esac
}

# Check that a launcher and the MPI library of mpi4py belong together. If not, every rank would be rank 0 of 1.
works() { # COMMAND...
    local stamp
    use_launcher "$@"
    stamp=$venv/.launcher-$(printf '%s' "${launcher[*]}" | cksum | cut -d ' ' -f 1)
    [ -e "$stamp" ] && return
    timeout 60 "${launcher[@]}" "${oversubscribe[@]}" -n 2 "$bin/python" -P -c \
        'from mpi4py import MPI; import sys; sys.exit(MPI.COMM_WORLD.size != 2)' >/dev/null 2>&1 && touch "$stamp"
}

# True in an allocation in which ranks can be started. Inside a step with several tasks, each task is a rank already.
in_slurm() { [ -n "${SLURM_JOB_ID:-}" ] && [ "${SLURM_STEP_NUM_TASKS:-1}" = 1 ]; }

srun_works() { in_slurm && [[ $(srun --mpi=list 2>&1) == *pmix* ]] && works srun --mpi=pmix; }

allow_root() { # often the only user of a container
    export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
    export PRTE_ALLOW_RUN_AS_ROOT=1 PRTE_ALLOW_RUN_AS_ROOT_CONFIRM=1
}

if [ "${1:-}" = --setup ]; then
    set_up "${2:-data,report,mpi}"
    exit
fi
case ${1:-} in
    help) usage; exit ;;
    run | -* | '') ;;
    *) set_up data,report; exec "$bin/dmtl" "$@" ;;
esac
given=$#
command=
[ "${1:-}" != run ] || { command=run; shift; }
processes=
only_prints=
hostfile=
options=()
while [ $# -gt 0 ]; do
    case $1 in
        -n | -np)
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || { say "$1 is '${2:-}'. Give a number of processes: $script -n 8"; exit 2; }
            processes=$2
            shift 2
            continue
            ;;
        --hostfile=* | --machinefile=*) set -- --hostfile "${1#*=}" "${@:2}"; continue ;;
        --hostfile | -hostfile | --machinefile | -machinefile)
            [ -n "${2:-}" ] || { say "$1 has no value. Give the file that lists the hosts."; exit 2; }
            hostfile=$2
            shift 2
            continue
            ;;
        -h | --help) [ -n "$command" ] || { usage; exit; }; only_prints=yes ;;
        --help-all | --print-config) only_prints=yes ;;
        --version) set_up data,report; exec "$bin/dmtl" --version ;;
    esac
    options+=("$1")
    shift
done
set -- ${options[@]+"${options[@]}"}
set_up data,report

print_tasks() { # ARGUMENTS...
    "$bin/dmtl" run --print-config "$@" 2>/dev/null | grep '^tasks = "0-' || true
}

run_without_mpi() { # ARGUMENTS...
    # -n counts processes, so it becomes --ranks only if that leaves out no task.
    if [ -n "$processes" ] && [ "$(print_tasks --ranks "$processes" "$@")" = "$(print_tasks "$@")" ]; then
        set -- --ranks "$processes" "$@"
    fi
    exec "$bin/dmtl" run "$@"
}

[ -z "$only_prints" ] || run_without_mpi "$@"
case " $* " in
    *' --transport'[\ =]simulated*) run_without_mpi "$@" ;;
esac

mpirun=$(system_mpirun)
if { [ -n "$hostfile" ] || ! srun_works; } && { [ -z "$mpirun" ] || ! works "$mpirun"; }; then
    [ -z "$mpirun" ] || say "$mpirun does not start the MPI library that mpi4py loads; installing Open MPI from PyPI"
    set_up data,report,mpi
    use_launcher "$bin/mpirun"
fi
if [ -n "$hostfile" ]; then
    [[ $(id -u) != 0 || ${#oversubscribe[@]} = 0 ]] || launcher+=(--allow-run-as-root)
    advice=$(printf ' %q' "${launcher[@]}" "${oversubscribe[@]}" --hostfile "$hostfile" ${processes:+-n "$processes"} \
        "$bin/dmtl" run "$@")
    say "--hostfile is an option of mpirun, which you can call yourself if every host has $here. Try:$advice"
    exit 2
fi
threads=${DMTL_THREADS:-1}
export OMP_NUM_THREADS=$threads OPENBLAS_NUM_THREADS=$threads MKL_NUM_THREADS=$threads
slots=0
if in_slurm; then
    slots=${SLURM_NTASKS:-$SLURM_JOB_NUM_NODES}
    processes=${processes:-$slots}
fi

run() { # RANKS ARGUMENTS...
    local ranks=$1 more=()
    shift
    [ "$ranks" -le "$slots" ] || more=("${oversubscribe[@]}")
    # A fault-tolerant mpirun returns 0 if all ranks were killed. Each rank that leaves in order deletes this file.
    DMTL_ALL_KILLED=$(mktemp)
    export DMTL_ALL_KILLED
    trap 'rm -f "$DMTL_ALL_KILLED"' EXIT
    "${launcher[@]}" "${more[@]}" -n "$ranks" "$bin/dmtl" run "$@"
    if [ -e "$DMTL_ALL_KILLED" ]; then
        in_slurm || { say "all ranks were killed"; exit 137; } # its ranks may run on other machines
    fi
}

if [ "$given" -gt 0 ]; then
    if [ -z "$processes" ]; then
        # One process plans the job, so that a mistake is reported before any rank starts.
        config=$(DMTL_SCRIPT=$script "$bin/dmtl" run --print-config "$@")
        ranks=$(awk '/^ranks = [0-9]+$/ && !seen++ { print $3 }' <<<"$config")
        later=$(awk '/^join = / { count = gsub(/@any/, "") } END { print count + 0 }' <<<"$config")
        processes=$((ranks - later))
        cores=$(getconf _NPROCESSORS_ONLN)
        [ "$cores" -ge 2 ] || cores=2
        # Asynchronous ranks, and those that wait for others to join, each need a process.
        if [ "$ranks" -gt 32 ] && [ "$ranks" -gt "$cores" ] && [ "$later" = 0 ] &&
            [[ $config != *'transport = "async"'* ]]; then
            processes=$cores
            set -- --ranks "$ranks" "$@"
        fi
        [[ $ranks = 1 || " $* " =~ \ (-q|--quiet)\  ]] || say "starting $processes processes for $ranks ranks"
    fi
    run "$processes" "$@"
    exit
fi

# All runs share one job, which therefore is not fault tolerant.
[ "${launcher[1]:-}" != --with-ft ] || launcher=("${launcher[0]}")
[ "$slots" -ge 10 ] || launcher+=("${oversubscribe[@]}")
demonstration=("$bin/python" "$here/benchmarks/suites/demonstration.py" --seed "${SEED:-0}")
say "ten people on ten ranks learn to recognise shoulder exercises: alone, together, attacked and defended"
"${launcher[@]}" -n 10 "${demonstration[@]}" run
"${demonstration[@]}" report
