"""The effects of the population and of each task in the user's names and units, and the notes on them.

The *population* is a mixed model's estimate of what the tasks have in common, and a *contrast* is a linear combination
of parameters. A *certified* interval holds even if a stated number of tasks are Byzantine.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import compress, repeat
from math import inf, isfinite, sqrt

import numpy as np
from msgspec.structs import astuple, replace
from scipy.special import fdtrc, ndtri, stdtr, stdtrit

from dmtl.core._inference import Certification, EffectRow
from dmtl.core.arrays import Mat
from dmtl.data.tables.schema import Schema
from dmtl.inputs.text import join_first_items
from dmtl.planner.common.saved_models import Facts, Model
from dmtl.planner.common.stored_inference import Population
from dmtl.results.models.contrasts import Contrasts, compute_contrast_variances, group_features_by_column
from dmtl.results.models.summary import Certified, Effect, PopulationEffect, TermTest
from dmtl.stats.mixed.effects import MIN_SCATTER_DOF, UNLIMITED_DOF

NOT_CONVERGED_NOTE = (
    "The estimate of the variances between tasks has not converged, so they and the standard errors may be wrong. "
    "Try fewer random effects."
)
_UNCERTIFIED_REASONS = {
    Certification.TOO_MANY_PARAMETERS: "the model has too many parameters",
    Certification.NO_LIARS: "a fifth of so few tasks is less than one",
    Certification.TOO_FEW_TASKS: "too few tasks would be left to say anything if {count} of them lied",
    Certification.FILLED_GAPS: "the effects rest on filled gaps, which can bias them",
    Certification.MISSING_SUMMARIES: "many summaries never arrived, and lying tasks may have chosen which",
    Certification.OUTVOTED: "{count} lying tasks could outvote the others that inform it, and have them flagged",
    Certification.MOVABLE_MEANING: (
        "{count} of the tasks could change its meaning, through the loss or the centre, unit or knots of a transform. "
        "Name the loss, or write these numbers into the formula"
    ),
}
_UPPER_QUANTILE = 0.975
"""The upper end of a 95 % interval."""
_MAX_DETERMINED_VARIANCE = 1e3
"""The data do not determine a unit-length combination of standardised parameters whose variance is above this."""


def estimate_effects(contrasts: Contrasts, population: Population) -> tuple[Effect, ...]:
    """Return the estimate and interval of each contrast of the population's parameters, from their covariance.

    An effect that the data do not determine has only its name.
    """
    estimates = contrasts.matrix @ population.effects + contrasts.offsets
    effect_variances = compute_contrast_variances(contrasts.matrix, population.effects_covariance)
    effects = []
    for name, row, estimate, variance in zip(
        contrasts.names, contrasts.matrix, estimates, effect_variances, strict=True
    ):
        if not row.any() or variance > _MAX_DETERMINED_VARIANCE * (row @ row):
            effects.append(Effect(name))
            continue
        dof = population.effects_freedom[row != 0].min()
        effects.append(_make_effect(name, float(estimate), sqrt(variance), float(stdtrit(dof, _UPPER_QUANTILE))))
    return tuple(effects)


def list_population_effects(
    contrasts: Contrasts, population: Population, unit: float
) -> tuple[tuple[PopulationEffect, ...], list[str]]:
    """Return the population effects with their tests and certified intervals, and the notes on them.

    ``unit`` is the size of a model score of 1 in the user's units.
    """
    rows = population.list_effect_rows()
    estimates = (contrasts.matrix @ population.effects + contrasts.offsets) / unit
    if len(rows) == len(estimates) and np.allclose(estimates, [row.estimate for row in rows], 1e-4, 1e-6):
        effects = tuple(_convert_effect_row(name, row, unit) for name, row in zip(contrasts.names, rows, strict=True))
    else:  # The run is from an earlier release, or its ranks have standardised their columns differently.
        rows = []
        effects = tuple(PopulationEffect(*astuple(effect)) for effect in estimate_effects(contrasts, population))
    dofs = [row.dof for row in rows] or [
        population.effects_freedom[row != 0].min(initial=inf) for row in contrasts.matrix
    ]
    effects = tuple(map(_add_t_test, effects, dofs))
    notes = [*_list_effect_notes(effects, rows, unit)]
    return effects, notes if population.converged else [NOT_CONVERGED_NOTE, *notes]


def _add_t_test(effect: PopulationEffect, dof: float) -> PopulationEffect:
    """Return the effect with the two-sided p-value of Student's t test, if it has a standard error."""
    if effect.estimate is None or not effect.se:
        return effect
    dof = min(float(dof), UNLIMITED_DOF)
    return replace(effect, p=2 * float(stdtr(dof, -abs(effect.estimate) / effect.se)), dof=dof)


def _convert_effect_row(name: str, row: EffectRow, unit: float) -> PopulationEffect:
    """Return a stored row of the effect table as an effect in the user's units.

    The effect has a certified interval or the reason why there is none. If its standard error is not finite, or the
    outcomes are separated, it has no figures.
    """
    if not isfinite(row.error):
        return PopulationEffect(name)
    if row.is_separated:
        return PopulationEffect(name, not_certified="the outcomes are separated")
    effect = _make_effect(name, unit * row.estimate, unit * row.error, float(stdtrit(row.dof, _UPPER_QUANTILE)))
    population_effect = PopulationEffect(*astuple(effect))
    certification = Certification(int(row.certification))
    if certification in _UNCERTIFIED_REASONS:
        return replace(
            population_effect, not_certified=_UNCERTIFIED_REASONS[certification].format(count=f"{row.byzantine:,.0f}")
        )
    tolerated_count = int(row.sign_survives) if 0 <= row.sign_survives < inf else None
    is_enumerated = certification == Certification.ENUMERATED
    certified_interval = Certified(unit * row.low, unit * row.high, int(row.byzantine), tolerated_count, is_enumerated)
    return replace(population_effect, certified=certified_interval)


def _list_effect_notes(effects: Sequence[PopulationEffect], rows: Sequence[EffectRow], unit: float) -> Iterator[str]:
    """Yield notes on effects that are undetermined, separated, confounded, moved by flagged tasks or uncertified."""
    separated_names = [effect.name for effect, row in zip(effects, rows, strict=False) if row.is_separated]
    undetermined_names = [effect.name for effect in effects if effect.estimate is None]
    if undetermined_names := [name for name in undetermined_names if name not in separated_names]:
        yield (
            f"The data do not determine {join_first_items(undetermined_names, 8)}: a column is constant, follows from "
            "other columns, or on separate sites has values that are too rare to leave any of them."
        )
    if separated_names:
        yield (
            f"The outcomes seem to be separated by {join_first_items(separated_names, 8)}, as they are when a group "
            "has no event. The size of such an effect is arbitrary, so it has no estimate. "
            "Merge rare levels, or leave the column out."
        )
    estimated_rows = [pair for pair in zip(effects, rows, strict=False) if pair[0].estimate is not None]
    for effect, row in estimated_rows:
        if isfinite(row.within):
            yield (
                f"The effect of {effect.name} is {unit * row.within:.3g} within tasks and {unit * row.between:.3g} "
                f"between them, and the estimate mixes the two. To separate them, add each task's mean as a column."
            )
    if shift_clauses := [
        f"{effect.name} would be {unit * row.with_all_tasks:.3g} in place of {unit * row.estimate:.3g}"
        for effect, row in estimated_rows
        if isfinite(row.with_all_tasks)
    ]:
        yield f"The effects leave out the tasks that do not fit. With all tasks, {join_first_items(shift_clauses, 8)}."
    names_by_reason: dict[str, list[str]] = {}
    for effect in effects:
        if effect.not_certified and effect.se is not None:
            names_by_reason.setdefault(effect.not_certified, []).append(effect.name)
    for reason, names in names_by_reason.items():
        opening = "No effect has a" if len(names) == len(effects) else f"For {join_first_items(names, 8)} there is no"
        yield f"{opening} certified interval: {reason}."


def list_task_effects(
    contrasts: Contrasts, population: Population, models: Mapping[str, Model]
) -> dict[str, tuple[Effect, ...]]:
    """Return the effects of each task that has an honest model in ``models``, or valid statistics in the population.

    The population stores the standard error of each parameter of a task, but not their covariances. So the standard
    error of a combination of several parameters needs the task's own model. That model is shrunk for prediction, so its
    estimates are used only for a task that the population lacks, and in runs of earlier releases.
    """
    matrix = contrasts.matrix
    errors = population.task_errors @ np.abs(matrix.T)
    errors[:, np.count_nonzero(matrix, axis=1) > 1] = np.nan
    parameters_and_errors = dict(
        compress(zip(population.names, zip(population.task_models, errors, strict=True), strict=True), population.rows)
    )
    for name, model in models.items():
        if model.own and not model.facts.byzantine:
            parameters = model.shares @ model.models if model.own.model is None else model.own.model
            parameters = (
                parameters_and_errors[name][0]
                if name in parameters_and_errors and len(population.effect_table)
                else parameters
            )
            parameters_and_errors[name] = parameters, np.sqrt(compute_contrast_variances(matrix, model.own.covariance))
    quantiles = repeat(float(ndtri(_UPPER_QUANTILE)))
    return {
        name: tuple(
            map(
                _make_effect,
                contrasts.names,
                (matrix @ parameters + contrasts.offsets).tolist(),
                errors.tolist(),
                quantiles,
            )
        )
        for name, (parameters, errors) in parameters_and_errors.items()
    }


def _make_effect(name: str, estimate: float, error: float, quantile: float) -> Effect:
    """Return an effect with an interval of ``quantile`` standard errors each way, unless ``error`` is NaN."""
    if error != error:
        return Effect(name, estimate)
    return Effect(name, estimate, error, estimate - quantile * error, estimate + quantile * error)


def list_term_tests(
    facts: Facts, contrasts: Contrasts, effects: Sequence[PopulationEffect], population: Population
) -> tuple[TermTest, ...]:
    """Return the joint test of each term that has several of these ``effects``, over all classes together.

    Interactions are such terms too. As in R, the test leaves out the effects that the data do not determine.
    """
    schema = facts.schema or Schema()
    terms = schema.locate_terms() or group_features_by_column(facts)
    sizes = [len(features) - (name in schema.categories and not schema.formula) for name, features in terms.items()]
    # Each class has an intercept, and then the effects of all terms.
    term_of_effect = np.tile(np.repeat(range(-1, len(sizes)), [1, *sizes]), len(effects) // (1 + sum(sizes)))
    tests = []
    for term_index, name in enumerate(terms):
        effect_indices = np.flatnonzero(term_of_effect == term_index).tolist()
        if len(effect_indices) > 1:
            effect_indices = [index for index in effect_indices if effects[index].se] or effect_indices
            test = _test_term(
                name, [effects[index] for index in effect_indices], contrasts.matrix[effect_indices], population
            )
            tests.append(replace(test, at=_list_conditions(schema, term_index)))
    return tuple(tests)


def _list_conditions(schema: Schema, term_index: int) -> tuple[str, ...]:
    """Return the conditions at which the effects of a term are measured, such as ``age=0`` or ``arm=placebo``.

    Each variable with which the term interacts is at its reference level, or at zero.
    """
    if not schema.formula:
        return ()
    factors = [dict.fromkeys(part.text for parts in term.products for part in parts) for term in schema.formula.terms]
    term_factors = factors[term_index].keys()
    interacting_factors = dict.fromkeys(
        text for texts in factors if term_factors < texts.keys() for text in texts if text not in term_factors
    )
    return tuple(f"{text.strip('`')}={schema.categories.get(text, [0])[0]}" for text in interacting_factors)


def _test_term(name: str, effects: Sequence[PopulationEffect], matrix: Mat, population: Population) -> TermTest:
    """Return the F test that all these ``effects`` are zero. ``matrix`` has their contrasts as its rows.

    If an effect has no standard error, the result has only its name and the number of effects.
    """
    count = len(effects)
    dof = min(effect.dof or 0.0 for effect in effects)
    # A covariance that is estimated from the scatter of the tasks is Wishart distributed, so the statistic is
    # Hotelling's. A part of it comes from the model, so it keeps its full rank however few the tasks are.
    denominator_dof = max(dof - (count - 1) * population.is_sandwich, min(dof, MIN_SCATTER_DOF))
    if dof <= 0:
        return TermTest(name, count)
    errors = np.array([effect.se for effect in effects])
    z_scores = np.array([effect.estimate for effect in effects]) / errors
    correlations = matrix @ population.effects_covariance @ matrix.T / np.outer(errors, errors)
    statistic = float(z_scores @ np.linalg.pinv(correlations, hermitian=True) @ z_scores) / count
    statistic *= denominator_dof / dof
    return TermTest(name, count, denominator_dof, statistic, float(fdtrc(count, denominator_dof, max(statistic, 0.0))))
