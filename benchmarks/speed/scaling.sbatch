#!/bin/bash
# Strong and weak scaling by the clock, on 1, 2, 4 .. processes with a core each. In the repository:
#     sbatch --nodes 2 --ntasks-per-node 64 benchmarks/speed/scaling.sbatch
# The results are in build/scaling-JOB. Further arguments go to scaling.py, and LAUNCHER='srun --mpi=pmix' starts the
# processes by Slurm instead of mpirun. The jobs grow with each 32 processes, and one process then needs 2 GB more.
#SBATCH --job-name=dmtl-scaling
#SBATCH --time=02:00:00
#SBATCH --output=scaling-%j.txt
export PYTHONPATH=$PWD
out=$PWD/build/scaling-$SLURM_JOB_ID
counts=(2)
while ((2 * counts[-1] <= SLURM_NTASKS)); do
    counts+=($((2 * counts[-1])))
done
most=${counts[-1]}
"${PYTHON:-.venv/bin/python}" benchmarks/speed/scaling.py --out "$out" --scratch "$out" --minutes 115 \
    --processes "${counts[@]}" --weak "$most" --scale $(((most + 31) / 32)) "$@"
