"""What the test of convergence and the trials of ``--tune`` need to know of a method."""

from __future__ import annotations

from typing import Any, NamedTuple

__all__ = ["Convergence"]


class Convergence(NamedTuple):
    """How a method approaches its limit. The defaults suit gradient steps.

    Two public members of a method belong with it: ``restless`` says whether a small change of the loss is mere noise,
    and ``least_rounds`` when the first test may be made.
    """

    ends_by_scores: bool = False
    """Whether steady scores show that it has learnt with the hinge loss, which itself changes for much longer."""
    cross_validates: bool = False
    """Whether it minimises a convex penalty, so that ``--tune`` uses folds."""
    settles_abruptly: bool = False
    """Whether the last third of a few steps removes most of the remaining distance, so that a trial may end early."""
    averages_per_step: int = 1
    """The exact averages in one step, by which tuning raises the limit on its rounds."""
    usual_steps: int = 0
    """The steps below which its cross-validation usually stays; 0 if that is as for other methods."""
    trial_solver: Any = None
    """A faster ``Algorithm`` with the same minimiser, for the trials of cross-validation; None if there is none."""
