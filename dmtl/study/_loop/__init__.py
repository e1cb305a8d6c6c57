"""Studies of a training loop of the user, which is a script on MPI ranks or a function under ``dmtl.spawn``."""
