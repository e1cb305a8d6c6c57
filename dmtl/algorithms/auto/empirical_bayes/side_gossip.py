"""The gossip that large classifiers run beside the relay of sealed records.

Records are regressions on the labels, and make poor classifiers if the classes are nearly separable. The gossip of
``adaptive-gossip`` fits the true likelihood, but knows only one centre, and nothing protects its evidence. So
the sealed records decide what share its model gets; see ``Judge.assess_common_mean``.
"""

from __future__ import annotations

import numpy as np

from dmtl.algorithms._alone import MAX_FEATURES, MAX_MIXED_PARAMETERS
from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip, State
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Block, Mask, Task, Vec
from dmtl.stats.linear.numerics import compute_median

GOSSIP_VECTORS = 2
"""The number of vectors, a proposal and the votes, with which a message then begins."""
_MAX_ENTRIES = 2**21
"""The largest number of rows times features. Gossip decomposes a dense copy of the rows."""


def is_large_classifier(task: Task) -> bool:
    """Return whether a task is a classifier too large for the mixed model, but not for gossip. All ranks agree."""
    rows = task._get_observations(keeps_sparse=True) if isinstance(task, Likelihood) else None
    if rows is None or rows.family not in ("bernoulli", "categorical"):
        return False
    columns = int(rows.x.shape[1])
    return task.dim - columns * (rows.family == "categorical") > MAX_MIXED_PARAMETERS and columns <= MAX_FEATURES


def can_afford_gossip(rows: int, features: int) -> bool:
    """Return whether a rank takes part in the gossip. Otherwise it proposes the model that it has."""
    return rows * features <= _MAX_ENTRIES


def discount_model(gossip: AdaptiveGossip, state: State, sealed_model: Vec, task: Task) -> Vec:
    """Return gossip's model (d,), moved towards the ``sealed_model`` by the leverage of a row on gossip's centre.

    A centre that has absorbed the rank's rows cannot be calibrated on them, whereas sealed records can.
    """
    leverage = gossip.get_posterior(task, np.ones_like(state.scales)).leverage
    return state.x + leverage * (sealed_model - state.x)


def step_behind_median(gossip: AdaptiveGossip, state: State, messages: Block, is_accepted: Mask, task: Task) -> State:
    """Return the state after an update around the median of the proposals, or as it is if most are missing.

    The rank's own proposal takes the slot of each missing one, so that lost messages give false ones no majority.
    """
    if 2 * is_accepted.sum() <= len(is_accepted):
        return state
    proposals = np.where(is_accepted[:, None], messages[:, 0], state.proposal)
    centre = compute_median(np.vstack((state.proposal, proposals)))
    return gossip.update(state, centre, messages[:, :GOSSIP_VECTORS], is_accepted, task)
