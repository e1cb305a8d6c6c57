"""The last step of a run that has only the last models of the neighbours, which all have seen the rank's rows.

Theory of operation
-------------------
1. The neighbours' slopes are reduced to one robust centre.
2. They have learnt from this rank, so the centre fits its rows better than it would fit new ones. A step *away* from
   the rows takes that echo out, as a step of Newton's method takes an observation out of a fit.
3. The centre is the mean of a prior whose width the rows choose. The posterior mean and the best local model are
   averaged by their evidence. The level is then weighed against the neighbours' median level in the same way.
4. The move from the local model is cut at a length that depends only on the rank's rows and on the number of models.

An attacker who knows the rows can forge evidence, and rows cannot check what they do not span. So the guarantee rests
on the last point alone, and holds for all messages, any screen and any number of attackers.
"""

from __future__ import annotations

import numpy as np

from dmtl.algorithms._alone import LocalFit
from dmtl.algorithms.wrappers._personalised.geometry import Geometry
from dmtl.algorithms.wrappers._personalised.own_rows import examine_own_rows
from dmtl.algorithms.wrappers._personalised.posterior import RATIOS, Posterior, Quadratic
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec

__all__ = ["personalise"]

_UNRELATED = 0.3
"""The prior probability that the neighbours' slopes say nothing about this task."""
_SPARSE_GAIN = 0.7
"""About what a ridge gains in log evidence by choosing its strength, which ``LocalFit.log_gain`` has subtracted."""
_LONGEST = 2.0
"""The largest variance of a neighbour's scores, in variances of the rank's targets."""
_FACTORS = np.array([0.7, 1.0, 1.4])
_FACTOR_PRIOR = np.array([0.25, 0.6, 0.15])
"""A task's slopes may be a multiple of the centre, which a penalty or too few rounds have also shrunk."""
_TYPICAL_DEVIATION = 0.06
_RELATIVE_DEVIATION = 0.2
"""A related task typically deviates from the centre by these shares of the variances of noise and centre together."""


def _compute_stake(models: int, leverage: float) -> float:
    """Return the largest squared move that so many models justify, in estimated squared errors of learning alone.

    Of two neighbours one attacker is half, so the stake is 6 %. It is 100 % with six neighbours, and at most 200 %.
    From a ``leverage`` of 1 on, a common model can fit all rows exactly, so that they no longer test it.
    """
    return float(min((models / 6) ** 2.5, 2.0) / (1 + (2 * leverage) ** 3))


@np.errstate(all="ignore")  # The scores of a false model of counts may overflow, which then has no evidence.
def personalise(task: Likelihood, local: LocalFit, models: Mat, ranks: int) -> Vec:
    """Return the rank's model (d,), given the finite ``models`` (k, d) of its neighbours among so many ``ranks``."""
    own = examine_own_rows(task, local, len(models))
    if own is None:
        return local.model
    geometry = own.geometry
    models = own.centre_classes(models)
    centre = geometry.find_centre(geometry.get_slopes(models), _LONGEST * own.target_variance)
    leverage = own.estimate_leverage(len(models), ranks)
    centre = centre - own.estimate_echoes(centre[None], leverage)[0]
    related = _fit_related(geometry, own.around_local, centre, own.alone.noise_var)
    return own.conclude(related, _UNRELATED, models, _compute_stake(len(models), leverage), _SPARSE_GAIN)


def _fit_related(geometry: Geometry, around_local: Quadratic, centre: Mat, noise_var: float) -> Posterior:
    """Return the posterior of a task whose slopes lie near the ``centre`` (p, c)."""
    means = _FACTORS[:, None, None] * centre
    signal_ratios = np.fmin(geometry.measure_slopes(means) / noise_var, RATIOS[-1])
    prior = RATIOS / (_TYPICAL_DEVIATION + _RELATIVE_DEVIATION * signal_ratios[:, None] + RATIOS) ** 1.5
    prior *= (_FACTOR_PRIOR / prior.sum(axis=1))[:, None]
    return around_local.average(means, prior)
