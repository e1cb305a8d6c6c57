"""The rows on which ``resilient-mtl`` scores models in a run without a stream.

Its paper scores on fresh rows. In a fixed table the rank's own model has been fitted to every batch, so it beats all
neighbours and the rank learns alone. Held-out rows are the only ones that are new to all models.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from dmtl.algorithms.online.resilient_mtl import ResilientMTL
from dmtl.core.types import Method, Task
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.specs import Given
from dmtl.formats.table import FIRST_FORMAT_WITH_HELD_OUT_SCORES

__all__ = ["choose_scores"]

_HELD_OUT_NOTE = (
    "'resilient-mtl' scores its neighbours on held-out rows (score=held-out), because only a stream has the fresh rows "
    "that its paper uses."
)
_FITTED_NOTE = (
    "'resilient-mtl' scores its neighbours on rows that it has trained on, so it may never cooperate. Use "
    "score=held-out with tasks that hold out rows, or a stream."
)


def choose_scores(method: Method, config: Config, tasks: Sequence[Task]) -> tuple[Method, list[str]]:
    """Return the method with the scores that suit a run, and the sentences that say so.

    ``tasks`` are those that the user has passed in, if any. One without a table of rows may draw fresh ones.
    """
    if not isinstance(method, ResilientMTL) or config.stream or method.rule != "loss" or method.score == "paper":
        return method, []
    notes = []
    if method.score == "next-batch":
        # The spec of an object names every setting, so there the default counts as left open.
        is_open = "score" not in config.algorithm or isinstance(config.algorithm, Given)
        can_hold_out = all(task.held_out_rows for task in tasks)
        if not (is_open and can_hold_out and true_format(config) >= FIRST_FORMAT_WITH_HELD_OUT_SCORES):
            return method, [_FITTED_NOTE] if all(task.training_rows for task in tasks) else []
        method = replace(method, score="held-out")
        notes.append(_HELD_OUT_NOTE)
    if 0 < config.rounds <= (warm_up := method.least_rounds // 3):
        notes.append(f"'resilient-mtl' learns alone for at least {warm_up} rounds. Lower warm_up, or run longer.")
    return method, notes
