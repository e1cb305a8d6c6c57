from tests.mpi.conftest import mpirun, ulfm

__all__ = ["mpirun", "ulfm"]
