"""Exchanges between MPI ranks. Only this folder imports mpi4py."""

import os

# All windows are of shared memory. Open MPI's UCX component does not support those, and where it finds no suitable
# network it prints an error for each window. It has to be switched off before MPI is loaded.
os.environ.setdefault("OMPI_MCA_osc", "^ucx")
