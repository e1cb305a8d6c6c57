#!/usr/bin/env bash
# Run dmtl under MPI. Only Python is required: everything else is installed into .venv first.
#
#   ./run_mpi.sh                          the demonstration: eight steps on ten ranks, and a report
#   ./run_mpi.sh -n 8 --data digits ...   'dmtl run --data digits ...' on 8 ranks
#   ./run_mpi.sh --setup [EXTRA]          install only, with the packages of that extra (data, report, mpi, dev)
#
# Without -n there is one rank per core. In a Slurm allocation the ranks run on its nodes, one per task.
#
# PYTHON: the interpreter that creates .venv. DMTL_THREADS: BLAS threads per rank, 1 by default.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
venv=$here/.venv
bin=$venv/bin

say() { printf 'run_mpi.sh: %s\n' "$*" >&2; }

find_python() {
    local candidate
    for candidate in "${PYTHON:-}" python3 python3.13 python3.12 python3.11; do
        [ -n "$candidate" ] || continue
        if "$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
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

set_up() {
    local extras=$1 stamp
    stamp=$venv/.dmtl-$(cksum < "$here/pyproject.toml" | cut -d ' ' -f 1)-$extras
    [ -e "$stamp" ] && return
    [ -x "$bin/python" ] || { say "creating .venv"; "$(find_python)" -m venv "$venv"; }
    say "installing dmtl[$extras] into .venv"
    "$bin/python" -m pip install --quiet --disable-pip-version-check --editable "${here}[$extras]"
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
    timeout 60 "${launcher[@]}" "${oversubscribe[@]}" -n 2 "$bin/python" -c \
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
set_up data,report

mpirun=$(system_mpirun)
if ! srun_works && { [ -z "$mpirun" ] || ! works "$mpirun"; }; then
    [ -z "$mpirun" ] || say "$mpirun does not start the MPI library that mpi4py loads; installing Open MPI from PyPI"
    set_up data,report,mpi
    use_launcher "$bin/mpirun"
fi
threads=${DMTL_THREADS:-1}
export OMP_NUM_THREADS=$threads OPENBLAS_NUM_THREADS=$threads MKL_NUM_THREADS=$threads
slots=0
tasks=$(getconf _NPROCESSORS_ONLN)
if in_slurm; then
    tasks=${SLURM_NTASKS:-$SLURM_JOB_NUM_NODES}
    slots=$tasks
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

if [ $# -gt 0 ]; then
    ranks=$tasks
    case $1 in
        -n) ranks=${2:?give a number of ranks after -n}; shift 2 ;;
    esac
    run "$ranks" "$@"
    exit
fi

# All runs share one job, which therefore is not fault tolerant.
[ "${launcher[1]:-}" != --with-ft ] || launcher=("${launcher[0]}")
[ "$slots" -ge 10 ] || launcher+=("${oversubscribe[@]}")
demonstration=("$bin/python" "$here/benchmarks/suites/demonstration.py" --seed "${SEED:-0}")
say "ten states on ten ranks learn their product from five years each; each of eight steps changes one thing"
"${launcher[@]}" -n 10 "${demonstration[@]}" run
"${demonstration[@]}" report
