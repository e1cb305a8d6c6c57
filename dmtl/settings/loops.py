"""The marks by which the settings of a run show that the user's own loop has trained it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

LOOP_MODEL = "dmtl.peer.pieces:OwnModel"
"""The task of a run that ``dmtl.join`` has planned."""
LONE_LOOP = "dmtl.peer.pieces:Alone"
"""The method of such a run if its ranks learn alone."""


def is_loop_run(config: Mapping[str, Any]) -> bool:
    """Return whether the stored settings of a run are those of a user's loop."""
    task = config.get("task")
    return isinstance(task, Mapping) and task.get("name") == LOOP_MODEL
