"""Lets a batch job recognise the folder of its own experiment, which another job may have taken while it was queued.

The script exports the hash of the experiment as it was submitted, and the run records the hash in its first events. The
stored settings alone would not do: a file of settings may change in the queue, and the job must still resume its run.
"""

from __future__ import annotations

import os
from pathlib import Path

from dmtl.core.errors import ResultsError
from dmtl.experiment.config import Config, hash_config, parse_config
from dmtl.results.files import read_config, read_first_start

__all__ = ["EXPERIMENT_VARIABLE", "check_experiment", "get_submitted_experiment", "hash_experiment"]

EXPERIMENT_VARIABLE = "DMTL_EXPERIMENT"
"""The environment variable in which a batch script passes the result of ``hash_experiment`` to its ranks."""


def hash_experiment(config: Config) -> str:
    """Return a short name for the effective settings of a run and its number of ranks."""
    return f"{hash_config(config)[:16]}-{config.ranks}"


def get_submitted_experiment() -> str:
    """Return the hash of this batch job's experiment, or an empty string outside such a job."""
    return os.environ.get(EXPERIMENT_VARIABLE, "")


def check_experiment(folder: Path, experiment: str) -> None:
    """Raise ResultsError if the folder has a run of another experiment than the one with this hash."""
    if (
        not (folder / "config.toml").exists()
        or read_first_start(folder).get("job", {}).get(EXPERIMENT_VARIABLE) == experiment
    ):
        return
    if hash_experiment(parse_config(read_config(folder))) != experiment:
        raise ResultsError(
            f"{folder} has results of another experiment, which the job would resume. Give another --out."
        )
