"""The digests by which earlier formats recognise their data and their checkpoints, computed from a plan of today."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dmtl.experiment.config import identity, load
from dmtl.experiment.plan import Plan
from dmtl.experiment.user_code import files
from dmtl.network.topology import as_networkx

__all__ = ["has_data", "run_identity_as_stored"]


def has_data(plan: Plan, stored: str) -> bool:
    """Return whether ``stored`` is the digest of a plan's data and graph, in the format of its settings or today's."""
    if stored == plan.data_identity:
        return True
    return stored == plan.exact_identity or (plan.config.format == 1 and stored in _digests_of_format_1(plan))


def _digests_of_format_1(plan: Plan) -> set[str]:
    """Return the hashes of the whole pool, with the groups numbered as they are and without gaps."""
    pool = plan.pool
    digests = set()
    links = repr(sorted(map(repr, as_networkx(plan.topology.given).edges(data=True))))
    schedule = (plan.config.time_varying or {}).get("path")
    for groups in (pool.group, np.unique(pool.group, return_inverse=True)[1]):
        digest = hashlib.sha256(links.encode())
        for array in (pool.x, pool.y, pool.task, groups, pool.test):
            if array is not None:
                digest.update(np.ascontiguousarray(array).data)
        for file in ([schedule] if schedule else []) + files(msgspec.to_builtins(plan.config)):
            digest.update(Path(file).read_bytes())
        digests.add(digest.hexdigest())
    return digests


def run_identity_as_stored(plan: Plan, stored: Mapping[str, Any]) -> str:
    """Return ``Plan.run_identity`` as it was when its components had only the ``stored`` settings."""
    settings = {**identity(load(stored)), "rounds": 0, "eval_every": 0, "ranks": plan.topology.size}
    return hashlib.sha256(msgspec.json.encode((settings, plan.exact_identity), order="deterministic")).hexdigest()
