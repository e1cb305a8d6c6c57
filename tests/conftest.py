"""Settings of all tests."""

import gc
import os

from hypothesis import settings

pytest_plugins = ["tests.support.tiers"]

# One BLAS thread, set before numpy is imported: the simulator and MPI ranks must compute the same products.
for _name in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"):
    os.environ[_name] = "1"
os.environ.pop("COLUMNS", None)  # pytest-xdist's processes have it, and output would fold as on a terminal

# A shared machine may take its time over one example; and CI is to fail for a change, not for a draw.
settings.register_profile("dmtl", deadline=None, derandomize=bool(os.environ.get("CI")))
settings.load_profile("dmtl")


def pytest_collection_finish():
    gc.freeze()  # Otherwise every full collection walks through all tests and all of PyTorch.
