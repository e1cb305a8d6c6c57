"""An attack that is aimed at the last step of --screen auto."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from dmtl.algorithms._alone import fit_alone_with_cache
from dmtl.algorithms.wrappers._personalised.nearest_step import compute_echo_limit, compute_misfits
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.attacks import Lure
from dmtl.attacks.push import compute_push


@dataclass(frozen=True, slots=True)
class Disguise(Lure):
    """The target's local model with the vector of 'push', shrunk just so far that it cannot count as an echo."""

    def _make_model(self, task, view):
        own = OwnRows(task, fit_alone_with_cache([task], {})[0])
        push = compute_push(task, view)
        candidates = np.array([factor * own.local.model + push for factor in np.linspace(1, 0, 21)])
        passes = compute_misfits(own, own.posterior.get_slopes(candidates)) > compute_echo_limit(own)
        return candidates[passes.argmax()]
