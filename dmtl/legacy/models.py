"""The trained models of format 1, which stored final states and no model files.

A state lacks the scale of the features and their names. So the plan of the run is made again, from its data.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError, ResultsError
from dmtl.experiment._stored_code import ConsentError, admit_stored_code
from dmtl.experiment.config import load
from dmtl.experiment.plan import Plan, plan
from dmtl.formats._run_files import choose_files
from dmtl.formats.host_files import Place
from dmtl.formats.settings import format_of
from dmtl.places import checked
from dmtl.results._model.model_file import pack_predictors
from dmtl.results.checkpoints import Saved
from dmtl.results.earlier.digests import has_data
from dmtl.results.files import first_start, read_arrays, read_config

__all__ = ["model_files"]


def model_files(folder: Path, rank: int | None = None) -> Mapping[int, bytes]:
    """Return the model file of each rank that has ended, or of one; none unless the folder has format 1.

    Raises ResultsError if the data of the run are missing or have changed.
    """
    stored = read_config(folder)
    if not stored or format_of(stored) != 1 or stored.get("shift"):
        return {}
    files = choose_files(folder).members
    ranks = range(min(stored.get("ranks", 0), 10 * len(files))) if rank is None else (rank,)
    ended = {one: files[name] for one in ranks if (name := f"rank-{one:04d}.npz") in files}
    if not ended:
        return {}
    with checked(partial(admit_stored_code, settings_file=folder / "config.toml")):
        return _plan_model_files(folder, stored, ended)


def _plan_model_files(folder: Path, stored: Mapping[str, Any], ended: Mapping[int, Place]) -> Mapping[int, bytes]:
    needs = f"{folder} has format 1, whose models need the data of the run for the scale of their features"
    try:
        planned = plan(load({**stored, "force": True}))
    except ConsentError:
        raise
    except ConfigError as error:
        raise ResultsError(f"{needs}: start in the folder in which it was started ({error})") from error
    if (digest := first_start(folder).get("identity")) and not has_data(planned, digest, folder):
        raise ResultsError(f"{needs}, and these have changed. Bring back the files that it read.")
    return {one: _model_file(planned, Saved(folder), one, member) for one, member in ended.items()}


def _model_file(planned: Plan, saved: Saved, rank: int, member: Place) -> bytes:
    node, arrays = planned.node(rank), read_arrays(member)
    if "model.x" not in arrays or "round" not in arrays or arrays["round"].tolist() not in saved.rounds(rank):
        raise ResultsError(f"{member} is damaged. Bring back the file of rank {rank}.")
    models, shares = node.algorithm.predictors(saved.load(node, int(arrays["round"]), planned).model)
    # A method that has started anew may have left the stored model.
    return pack_predictors(planned, node, models if len(models) > 1 else np.array([arrays["model.x"]]), shares)
