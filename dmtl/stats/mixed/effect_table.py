"""The table of the effects that the user asks for, with their standard errors, certified intervals and caveats.

An effect is a linear combination of the population's mean parameters. A certified interval is valid whatever a given
number of Byzantine tasks have sent. A flagged task is one that does not fit the population.
"""

from __future__ import annotations

from contextlib import suppress
from math import ceil, sqrt

import numpy as np

from dmtl.core._inference import Certification, EffectRow
from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.certificate import certify_effects
from dmtl.stats.mixed.effects import Errors, Regression
from dmtl.stats.mixed.findings import Findings
from dmtl.stats.mixed.flags import FALSE_ALARM_RATE
from dmtl.stats.mixed.likelihoods import make_class_contrasts
from dmtl.stats.mixed.summary import Design
from dmtl.stats.mixed.variances import UNDETERMINED

MAX_CERTIFIED_PARAMETERS = 64
"""With more parameters the certified intervals, whose cost grows with the third power, would take longer than the fit.
"""
SAMPLE_MARGIN = 3.0
"""The standard deviations by which a random sample is assumed to exceed its expected number of Byzantine tasks."""
NEGLIGIBLE_INFORMATION = 0.1
"""Flagged tasks do not matter to an effect if they have less than this share of a typical task's information on it."""
SEPARATED_SCATTER = 0.1
"""Scores that scatter less than this share of their expectation suggest separation, if the effect is also large."""
SEPARATED_SIZE = 1.5
"""The least size of a separated effect, in log odds or log rate per two standard deviations of its column.

That is about the step of an indicator.
"""
MIN_SCATTERING_TASKS, ABSURD_SIZE, SCARCE_EVENTS = 8, 5.0, 2.0
"""The scores of fewer tasks agree by chance. An effect must then also exceed this size per step of an indicator or per
standard deviation, or have less information than this many events give.
"""
MAX_EVENT_VARIANCE = 5.0
"""The most variance of a log odds or log rate that rests on any event. One event and one other row give about 2."""


def tabulate_effects(findings: Findings, missing_count: int = 0) -> Mat:
    """Return a matrix with one row for each effect, whose columns are the fields of ``EffectRow``.

    It has no rows if the design has no ``coding``.

    ``missing_count`` is the number of announced summaries that have not arrived.
    """
    fit = findings.fit
    design = fit.design
    if design.coding is None:
        return np.zeros((0, len(EffectRow._fields)))
    effect_matrix = design.coding.list_effects(design.has_intercept)
    if design.family == "categorical":
        effect_matrix = np.concatenate([np.kron(effect_matrix, score) for score in _list_reported_scores(design)])
    offsets = effect_matrix @ fit.origin
    offsets[0] += design.coding.target_offset
    combinations = effect_matrix @ fit.to_model

    regression = findings.regression
    estimates = combinations @ regression.basis @ regression.coefficients + offsets
    errors = regression.measure(combinations)
    is_determined = regression.can_determine(combinations)
    steps = 2 / (np.abs(effect_matrix).max(axis=1) + screen.TINY)
    within_effects, between_effects = np.full((2, len(estimates)), np.inf)
    if (
        design.parameters <= MAX_CERTIFIED_PARAMETERS
        and design.scores == 1
        and design.has_intercept
        and design.features > 1
    ):
        within_effects, between_effects = _compare_within_and_between(regression, combinations)
    is_suspect = (errors.scatter < SEPARATED_SCATTER) & (np.abs(estimates) * steps > SEPARATED_SIZE)
    is_suspect &= not design.has_noise
    # Whether such scores agree by chance or by separation, their scatter is no measure of the error.
    variances = np.where(is_suspect, errors.model_variances, errors.variances)
    variances = variances * findings.correct_for_groups(effect_matrix)
    is_separated = _confirm_separation(is_suspect, design, np.abs(estimates), steps, errors)
    if not design.has_noise and design.has_intercept and design.features > 1:
        lacks_events = _find_effects_without_events(regression, fit.to_model)
        if design.has_rare_outcomes:  # The events may be hidden, so the outcomes need not be separated.
            is_determined &= is_separated | ~lacks_events
        else:
            is_separated |= lacks_events
    columns = {
        "estimate": estimates,
        "error": np.where(is_determined, np.sqrt(variances), np.inf),
        "dof": errors.dof,
        "is_separated": is_determined & is_separated,
        "within": within_effects,
        "between": between_effects,
        **_compute_certificate_columns(findings, combinations, offsets, missing_count),
    }
    all_task_estimates = _estimate_with_all_tasks(findings, combinations) + offsets
    columns["with_all_tasks"] = np.where(
        np.abs(all_task_estimates - estimates) > columns["error"], all_task_estimates, np.inf
    )
    return np.column_stack([columns[name] for name in EffectRow._fields])


def _list_reported_scores(design: Design) -> Mat:
    """Return the combinations (c, c) of a model's scores whose effects are listed: each class against the first."""
    if design.family != "categorical":
        return np.eye(1)
    contrasts = make_class_contrasts(design.scores + 1)
    differences: Mat = contrasts[1:] - contrasts[0]
    return differences


def _estimate_with_all_tasks(findings: Findings, combinations: Mat) -> Vec:
    """Return the effects (m,) with no task left out, or infinity if all are included anyway or the fit fails."""
    fit = findings.fit
    if not findings.included.all():
        with suppress(np.linalg.LinAlgError), np.errstate(all="ignore"):  # Hostile numbers can break the arithmetic.
            full_regression = Regression(fit.tasks, fit.estimate, fit.design, np.ones_like(fit.used))
            estimates: Vec = combinations @ full_regression.basis @ full_regression.coefficients
            return estimates
    return np.full(len(combinations), np.inf)


def _compute_certificate_columns(
    findings: Findings, combinations: Mat, offsets: Vec, missing_count: int
) -> dict[str, Vec]:
    """Return the columns (m,) of the table that concern the certified intervals, by the names of their fields.

    An effect that cannot be certified gets infinite ends, and the first reason that applies as its ``certification``.
    """
    fit = findings.fit
    design = fit.design
    effect_count = len(offsets)
    byzantine_count = design.certify or len(fit.used) // 5
    expected_in_sample = byzantine_count * design.sampled_share
    sample_budget = min(byzantine_count, ceil(expected_in_sample + SAMPLE_MARGIN * sqrt(expected_in_sample)))
    deciding_counts = np.tile(design.deciding_tasks, design.scores) if design.deciding_tasks else np.zeros(effect_count)
    harmless_counts = np.where(deciding_counts > 0, deciding_counts - 1, np.inf)
    obstacles: dict[Certification, Mask | bool] = {
        Certification.FILLED_GAPS: design.has_filled_gaps,
        Certification.TOO_MANY_PARAMETERS: design.parameters > MAX_CERTIFIED_PARAMETERS,
        Certification.NO_LIARS: not byzantine_count,
        # Honest summaries are then among the missing ones, and the Byzantine tasks may have seen them before dropping
        # them.
        Certification.MISSING_SUMMARIES: missing_count > sample_budget,
        Certification.MOVABLE_MEANING: harmless_counts < byzantine_count,
        Certification.TOO_FEW_TASKS: ~findings.regression.can_determine(combinations)
        | (2 * sample_budget >= len(fit.used)),
        Certification.OUTVOTED: design.parameters <= MAX_CERTIFIED_PARAMETERS
        and _find_outvoted_effects(findings, combinations, sample_budget),
    }
    kinds = np.select(
        [np.broadcast_to(is_obstacle, effect_count) for is_obstacle in obstacles.values()], [*obstacles], -1.0
    )
    low = np.full(effect_count, -np.inf)
    high, sign_survives = np.full((2, effect_count), np.inf)
    if (is_certifiable := kinds < 0).any():
        distrust = 1 - fit.expand_to_all_tasks(fit.estimate.weights, 0.0)[findings.included]
        certificates = certify_effects(
            findings.regression, combinations[is_certifiable], offsets[is_certifiable], sample_budget, distrust
        )
        low[is_certifiable] = certificates.low
        high[is_certifiable] = certificates.high
        safe_counts = certificates.sign_survives
        safe_counts = np.where(safe_counts >= sample_budget, np.maximum(safe_counts, byzantine_count), safe_counts)
        sign_survives[is_certifiable] = np.minimum(safe_counts, harmless_counts[is_certifiable])
        method = Certification.ENUMERATED if certificates.is_enumerated else Certification.SEARCHED
        kinds[is_certifiable] = np.where(np.isfinite(certificates.low), method, Certification.TOO_FEW_TASKS)
    counts = np.full(effect_count, float(byzantine_count))
    return {"byzantine": counts, "low": low, "high": high, "sign_survives": sign_survives, "certification": kinds}


def _find_outvoted_effects(findings: Findings, combinations: Mat, byzantine_count: int) -> Mask:
    """Return a mask (m,) of the effects for which a Byzantine majority may have caused honest tasks to be flagged.

    A fifth of all tasks can be most of those that have a rare treatment. So the part of an effect that the flagged
    tasks inform is taken, and each task has a vote by its information about that part, up to that of a flagged task. An
    effect is marked if ``byzantine_count`` unflagged tasks can hold more than half of the votes.
    """
    fit = findings.fit
    is_flagged = ~findings.included[fit.used]
    if not is_flagged.any():
        return np.zeros(len(combinations), np.bool_)
    full_regression = Regression(fit.tasks, fit.estimate, fit.design, fit.used, fit.strata)
    directions = combinations @ full_regression.basis
    flagged_rows = full_regression.x[is_flagged].reshape(-1, full_regression.x.shape[2])
    parts = directions @ flagged_rows.T @ flagged_rows
    information = np.square(full_regression.x @ parts.T).sum(axis=1)
    votes = np.minimum(information, np.median(information[is_flagged], axis=0))
    byzantine_votes = np.sort(votes[~is_flagged], axis=0)[::-1][:byzantine_count].sum(axis=0)
    is_informed = len(full_regression.x) * np.vecdot(parts, directions) > NEGLIGIBLE_INFORMATION * np.vecdot(
        directions, directions
    )
    is_outvoted: Mask = is_informed & (2 * byzantine_votes > votes.sum(axis=0))
    return is_outvoted


def _compare_within_and_between(regression: Regression, combinations: Mat) -> tuple[Vec, Vec]:
    """Return the effects (m,) within and between tasks where these clearly differ, and infinity elsewhere."""
    from scipy.special import stdtrit

    extended_regression = regression.add_task_means()
    slopes = combinations[:, :-1]
    row_combinations = np.column_stack((combinations, np.zeros_like(slopes)))
    mean_combinations = np.column_stack((np.zeros_like(combinations), slopes))
    within_effects = row_combinations @ extended_regression.basis @ extended_regression.coefficients
    differences = mean_combinations @ extended_regression.basis @ extended_regression.coefficients
    is_tested = extended_regression.can_determine(row_combinations) & extended_regression.can_determine(
        mean_combinations
    )
    is_tested[0] = False  # the intercept
    difference_errors = extended_regression.measure(mean_combinations)
    limits = -stdtrit(difference_errors.dof, FALSE_ALARM_RATE / 2 / max(is_tested.sum(), 1))
    is_different = is_tested & (differences**2 > limits**2 * difference_errors.variances)
    if not regression.design.has_noise:
        # The means of the columns are weighted by the fitted rates, so with few rows they follow the tasks' intercepts.
        columns = screen.describe_columns(regression.tasks, regression.design)
        chance_variances = np.mean(
            columns.variances / np.minimum(columns.information, regression.tasks.rows)[:, None], axis=0
        )
        is_different &= slopes**2 @ columns.means.var(axis=0) > slopes**2 @ chance_variances
    return np.where(is_different, within_effects, np.inf), np.where(is_different, within_effects + differences, np.inf)


def _confirm_separation(is_suspect: Mask, design: Design, sizes: Vec, steps: Vec, errors: Errors) -> Mask:
    """Return a mask (m,) of the suspect effects without a finite estimate, such as that of a group without any event.

    Where outcomes are separated, the gradients of all tasks point the same way, so these scores hardly scatter. A
    single exception raises the scatter to about its expectation.
    """
    assert design.coding is not None
    is_indicator = np.tile(design.coding.find_indicators(), design.scores)
    has_many_tasks = errors.hidden_shares * MIN_SCATTERING_TASKS < 1
    is_absurd = sizes * np.where(is_indicator, 1.0, steps / 2) > ABSURD_SIZE
    lacks_events = errors.model_variances * np.where(is_indicator, 1.0, steps) ** 2 > 1 / SCARCE_EVENTS
    is_separated: Mask = is_suspect & (has_many_tasks | is_absurd | lacks_events)
    if design.has_intercept:  # That of a rare outcome is large anyway.
        by_class = is_separated.reshape(design.scores, -1)
        by_class[:, 0] &= by_class[:, 1:].any(axis=1) | (has_many_tasks[0] and not design.has_rare_outcomes)
    return is_separated


def _find_effects_without_events(regression: Regression, to_model: Mat) -> Mask:
    """Return a mask (m,) of the effects that compare with rows which all have the same outcome, however few tasks do.

    The scores of a single task have no scatter. But the fit drives such rows to a certain outcome, where their loss is
    flat, so the column has less information than one event would give it. Only the intercepts are projected out, so
    columns that are nearly collinear do not count. The step of a column is that of an indicator, or its deviation.
    """
    design = regression.design
    coding = design.coding
    assert coding is not None
    x = regression.tasks.x.reshape(-1, design.parameters) @ np.linalg.inv(to_model)
    slopes, intercepts = x[:, design.is_slope], x[:, ~design.is_slope]
    means = np.linalg.lstsq(intercepts, slopes)[0]
    slopes = (slopes - intercepts @ means).reshape(len(x), -1, design.scores)
    information = np.einsum("rpc,rpe->pce", slopes, slopes)
    # The common scale is that of a typical task, at which a rare indicator is constant.
    shares = coding.means + coding.deviations * means[0, :: design.scores]
    variances = information[:, 0, 0] * np.square(coding.deviations) / np.square(intercepts[:, 0]).sum()
    is_indicator = coding.find_indicator_features() | np.isclose(variances, shares * (1 - shares), 0.1, 0.0)
    information *= np.square(np.where(is_indicator, coding.deviations, 1.0))[:, None, None]
    scores = _list_reported_scores(design)
    covariances = np.linalg.inv(information + np.eye(design.scores) / UNDETERMINED)
    lacks_events = np.einsum("kc,pce,ke->kp", scores, covariances, scores) > MAX_EVENT_VARIANCE
    is_involved = coding.list_effects(has_intercept=False) != 0
    is_involved[0] = np.isin(np.arange(len(information)), [level[0] for level in coding.levels])
    is_affected: Mask = (lacks_events @ is_involved.T).ravel()
    return is_affected
