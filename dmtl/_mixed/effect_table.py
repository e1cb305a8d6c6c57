"""What a fit says about each effect that the user asks for: its errors, its certified interval, and its caveats."""

from __future__ import annotations

import numpy as np

from dmtl._mixed import screen
from dmtl._mixed.certificate import certify
from dmtl._mixed.effects import Errors, Regression
from dmtl._mixed.findings import Findings
from dmtl._mixed.likelihoods import class_contrasts
from dmtl.core._inference import EffectRow
from dmtl.core.arrays import Mask, Mat, Vec

__all__ = ["tabulate_effects"]

MOST_PARAMETERS = 64
"""Beyond this the certified intervals, whose cost grows with the third power, would take longer than the fit."""
CONTEXT_ALARMS = 0.01
"""The probability of a false note that effects within and between tasks differ."""
SEPARATED_SCATTER = 0.1
"""Of its expectation. Few tasks scatter so little by chance, so the effect must also be large."""
SEPARATED_SIZE = 1.5
"""Log odds or log rates for two standard deviations of a column, which is about the step of an indicator."""


def tabulate_effects(findings: Findings) -> Mat:
    """Return an ``EffectRow`` for each effect of the design's coding; none without a coding."""
    fit = findings.fit
    design = fit.design
    if design.coding is None:
        return np.zeros((0, len(EffectRow._fields)))
    in_model = design.coding.list_effects(design.has_intercept)
    if design.family == "categorical":  # each class against the first
        classes = class_contrasts(design.scores + 1)
        in_model = np.concatenate([np.kron(in_model, difference) for difference in classes[1:] - classes[0]])
    offsets = in_model @ fit.origin
    offsets[0] += design.coding.target_offset
    combinations = in_model @ fit.to_model

    regression = findings.regression
    estimates = combinations @ regression.basis @ regression.coefficients + offsets
    errors = regression.measure(combinations)
    is_determined = regression.determines(combinations)
    steps = 2 / (np.abs(in_model).max(axis=1) + screen.TINY)
    byzantine = design.certify or len(fit.used) // 5
    absent = np.full(len(estimates), np.inf)
    within, between, low, high, sign_survives = np.tile(absent, (5, 1))
    if design.parameters <= MOST_PARAMETERS:
        low[:] = -np.inf
        if design.scores == 1 and design.has_intercept and design.features > 1:
            within, between = _compare_strata(regression, combinations)
        if 0 < 2 * byzantine < len(fit.used) and is_determined.any():
            distrust = 1 - fit.spread_over_all(fit.estimate.weights, 0.0)[findings.included]
            certified = certify(regression, combinations[is_determined], offsets[is_determined], byzantine, distrust)
            low[is_determined], high[is_determined], sign_survives[is_determined] = certified
    columns = {
        "estimate": estimates,
        "error": np.where(is_determined, np.sqrt(errors.variances), np.inf),
        "dof": errors.dof,
        "is_separated": is_determined & (not design.has_noise) & _find_separated(np.abs(estimates) * steps, errors),
        "within": within,
        "between": between,
        "byzantine": np.full(len(estimates), byzantine),
        "low": low,
        "high": high,
        "sign_survives": sign_survives,
    }
    return np.column_stack([columns[name] for name in EffectRow._fields])


def _compare_strata(regression: Regression, combinations: Mat) -> tuple[Vec, Vec]:
    """Return the effects (m,) within and between tasks where these clearly differ, and infinity elsewhere."""
    from scipy.special import stdtrit

    wider = regression.add_task_means()
    slopes = combinations[:, :-1]
    of_rows = np.column_stack((combinations, np.zeros_like(slopes)))
    of_means = np.column_stack((np.zeros_like(combinations), slopes))
    within = of_rows @ wider.basis @ wider.coefficients
    differences = of_means @ wider.basis @ wider.coefficients
    is_tested = wider.determines(of_rows) & wider.determines(of_means)
    is_tested[0] = False  # the intercept
    difference_errors = wider.measure(of_means)
    limits = -stdtrit(difference_errors.dof, CONTEXT_ALARMS / 2 / max(is_tested.sum(), 1))
    differs = is_tested & (differences**2 > limits**2 * difference_errors.variances)
    if not regression.design.has_noise:
        # The means of the columns are weighted by the fitted rates, so with few rows they follow the tasks' levels.
        columns = screen.describe_columns(regression.tasks, regression.design)
        chance = np.mean(columns.variances / np.minimum(columns.information, regression.tasks.rows)[:, None], axis=0)
        differs &= slopes**2 @ columns.means.var(axis=0) > slopes**2 @ chance
    return np.where(differs, within, np.inf), np.where(differs, within + differences, np.inf)


def _find_separated(sizes: Vec, errors: Errors) -> Mask:
    """Return which effects (m,) have no finite estimate, as that of a group without any event.

    Where outcomes are separated, all tasks pull the same way and none pulls back, so their scores hardly scatter. A
    single exception raises the scatter to about its expectation.
    """
    is_separated: Mask = (errors.scatter < SEPARATED_SCATTER) & (sizes > SEPARATED_SIZE)
    return is_separated
