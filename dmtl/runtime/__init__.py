"""The execution of a run on MPI ranks or in one process, with signals and checkpoints."""
