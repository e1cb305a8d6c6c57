"""Computing the ``FitSummary`` of stored models.

The *population* is the distribution of the tasks' parameters that a mixed model has estimated. The *record* holds the
cross-validated errors and notes of the fit. A task is *flagged* if it does not fit the others, and a *camp* is a
cluster of tasks with similar slopes or units.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import compress
from math import pi, sqrt

import numpy as np
from msgspec.structs import asdict, replace

from dmtl.core._inference import Caution, Flag
from dmtl.core._observations import COUNT_LOSSES, LINEAR_LOSSES
from dmtl.inputs.advice import format_stored_text, use_entry_point
from dmtl.planner.common.saved_models import Facts, Model
from dmtl.planner.common.stored_inference import Population, Verdict, get_verdict
from dmtl.results.models.contrasts import (
    Contrasts,
    build_centre_contrasts,
    build_effect_contrasts,
    compute_contrast_variances,
    compute_effects,
    get_linear_layout,
    group_features_by_column,
)
from dmtl.results.models.curves import compute_curves, name_mapped_features
from dmtl.results.models.effects import estimate_effects, list_population_effects, list_task_effects, list_term_tests
from dmtl.results.models.feature_ranking import MIN_FEATURES_TO_RANK, rank_features
from dmtl.results.models.fit_record import (
    FitRecord,
    TaskRecord,
    limit_weights,
    pool_class_scores,
    pool_scores,
    restore_stored_effects,
)
from dmtl.results.models.model_choice import list_names
from dmtl.results.models.new_tasks import build_median_model, find_largest_population
from dmtl.results.models.summary import (
    MISSING_REASON,
    Between,
    Curve,
    Effect,
    FitSummary,
    TaskSummary,
    Validation,
    describe_overdispersion,
    describe_unfinished_fit,
)
from dmtl.results.models.summary_display import DisplayedSummary

_TOO_FEW_COMPLETE_ROWS_NOTE = (
    "The effects rest on filled gaps, which can bias them. Too few rows are complete; leave out the columns with the "
    "most gaps."
)
_FLAG_REASONS = {
    Flag.MISSING: MISSING_REASON,
    Flag.IMPOSSIBLE: "its summary was rejected, because no rows can have it",
    Flag.EQUIVOCATING: "its summary was rejected, because it signed two different ones",
    Flag.FEATURE_UNITS: "its values of {first} are of another size than elsewhere, perhaps in other units",
    Flag.TARGET_UNITS: "its values of {target} are of another size or scatter far more, perhaps in other units",
    Flag.SWAPPED_COLUMNS: "it would fit if the columns {first} and {second} were swapped",
    Flag.OUTLYING_LEVEL: "its level of {target} is far from those of the other tasks",
    Flag.OUTLYING_SLOPE: "its effect of {first} is far from those of the other tasks",
    Flag.OUT_OF_RANGE: "its values of {first} lie far outside the range of the other tasks",
    Flag.COLLUDING: "it deviates in the same way as a few other tasks, more closely than chance allows",
}
_CAUTION_PREFIX = "each task follows the others only as far as its own rows confirm, because "
_CAUTION_TEXTS: dict[float, str] = {
    Caution.NONE: "none, because nothing puts the majority of the tasks in doubt",
    Caution.ASKED: _CAUTION_PREFIX + "trust_majority is false",
    Caution.CUT: _CAUTION_PREFIX + "over a fifth of the summaries are missing or invalid",
    Caution.CAMPS: _CAUTION_PREFIX + "no camp has three quarters of the tasks; one with over half trusts itself",
    Caution.REJECTED: _CAUTION_PREFIX + "over a quarter of the summaries were rejected",
    Caution.UNSCREENED: _CAUTION_PREFIX
    + "this method cannot tell which tasks do not fit; it trusts the majority about columns "
    "that are constant in the task",
    Caution.GOSSIP: "each task follows the majority of its neighbours for a limited distance, because its own rows "
    "confirm that the tasks have a common mean",
    Caution.UNSEALED: "none, because nothing was sealed; each task needs an honest majority of neighbours",
}


def summarise_models(models: Mapping[str, Model], record: FitRecord) -> DisplayedSummary:
    """Return the summary of the models of one folder. ``models`` maps the name of each task to its model."""
    facts = next(iter(models.values())).facts
    categories = facts.schema.categories if facts.schema else {}
    summary = FitSummary(
        target=_get_target_name(facts),
        task_column=facts.by,
        method=facts.method,
        loss=str(facts.task.get("name", "")),
        scale=_describe_scale(facts),
        references={column: levels[0] for column, levels in categories.items() if levels},
    )
    model_and_population = find_largest_population(models)
    if not model_and_population:
        return _finish_summary(_add_task_estimates(summary, models), models, record)
    model, population = model_and_population
    summary = replace(summary, caution=_CAUTION_TEXTS.get(population.caution, ""))
    if model.complete_population:
        summary = _add_complete_row_population(summary, models, model, model.complete_population)
    else:
        summary = _add_population(summary, models, model, population)
        if model.facts.has_complete_rows:
            summary = replace(summary, notes=(*summary.notes, _TOO_FEW_COMPLETE_ROWS_NOTE))
    summary = restore_stored_effects(summary, record, model.facts.label)
    if small_tasks := [task.name for task in summary.tasks if task.withheld]:
        note = (
            f"Tasks with too few {'complete ' if model.complete_population else ''}rows, or too few of one kind, to "
            f"send a summary only learn from the others: {list_names(small_tasks, 5)}."
        )
        summary = replace(summary, notes=(*summary.notes, note))
    return _finish_summary(_mark_lacking_tasks(summary, models, population), models, record)


def _mark_lacking_tasks(summary: FitSummary, models: Mapping[str, Model], population: Population) -> FitSummary:
    """Return the summary with a mark on each honest task that has fitted without an honest one of ``population``."""
    byzantine_names = {name for name, model in models.items() if model.facts.byzantine}
    honest_names = {*compress(population.names, population.rows)} - byzantine_names
    tasks = list(summary.tasks)
    for index, task in enumerate(tasks):
        own_fit = models[task.name].population if task.name in models else None
        if own_fit and own_fit is not population and not (task.cut_off or task.name in byzantine_names):
            missing_names = compress(own_fit.names, own_fit.flags == Flag.MISSING)
            tasks[index] = replace(task, lacks_summaries=not honest_names.isdisjoint(missing_names))
    return replace(summary, tasks=tuple(tasks))


def is_summary_complete(models: Mapping[str, Model]) -> bool:
    """Return whether further honest models would add only the standard errors of their own effects to the summary.

    That needs a population with the statistics of every task, and too few features for a ranking.
    """
    model_and_population = find_largest_population(models)
    if not model_and_population:
        return False
    model, population = model_and_population
    flags = (model.complete_population or population).flags
    return len(flags) == model.facts.ranks and Flag.MISSING not in flags and model.facts.columns < MIN_FEATURES_TO_RANK


def _finish_summary(summary: FitSummary, models: Mapping[str, Model], record: FitRecord) -> DisplayedSummary:
    """Return the summary with its ranked features and cross-validated errors, as an object that prints as tables."""
    if all(map(_has_effects, models.values())):
        summary = rank_features(summary, models)
    return DisplayedSummary(**asdict(_add_validation(summary, models, record)))


def _add_complete_row_population(
    summary: FitSummary, models: Mapping[str, Model], model: Model, population: Population
) -> FitSummary:
    """Return the summary with the results of ``population``, which was fitted to the rows without missing values."""
    complete_row_models = {
        name: task_model._replace(own=task_model.complete_own or task_model.own) for name, task_model in models.items()
    }
    summary = _add_population(summary, complete_row_models, model, population)
    row_counts = [task.rows for task in summary.tasks if task.rows]
    note = (
        f"The effects rest on {sum(row_counts):,} complete rows of {len(row_counts):,} tasks, "
        "because filled gaps would bias them. "
        "They assume that gaps do not depend on the target. The models that predict have learnt from all rows."
    )
    return replace(summary, complete_rows=sum(row_counts), notes=(note, *summary.notes))


def _add_validation(summary: FitSummary, models: Mapping[str, Model], record: FitRecord) -> FitSummary:
    """Return the summary with the cross-validated errors, and with the notes of the ``record``.

    One task in other units can dominate the mean error, so it is given both with and without the flagged tasks.
    """
    scored_tasks = {name: task for name, task in record.tasks.items() if task.scores and task.weight > 0}
    # Up to format 4, tasks that were cut off counted as flagged, and a finished fit keeps its figures.
    cut_off_names = {task.name for task in summary.tasks if task.cut_off and not record.limits_task_weights}
    flagged_names = scored_tasks.keys() & {*cut_off_names, *(task.name for task in summary.flagged)}
    honest_tasks = {
        name: task for name, task in scored_tasks.items() if name not in models or not models[name].facts.byzantine
    }
    with use_entry_point("fit"):
        notes = [*summary.notes, *map(format_stored_text, record.notes)]
    validation = _pool_errors([task for name, task in honest_tasks.items() if name not in flagged_names], record)
    if record.limits_task_weights:
        honest_records = [*honest_tasks.values()]
        if flagged_names & honest_tasks.keys() and (overall_validation := _pool_errors(honest_records, record)):
            validation = replace(overall_validation, unflagged=validation)
        if honest_records and limit_weights(honest_records) != honest_records:
            notes.append(
                "Tasks that are far larger than the others count less than their rows in the cross-validated error."
            )
    elif validation and flagged_names:
        cut_off_clause = ", and those that were cut off" if cut_off_names else ""
        notes.append(f"The cross-validated error leaves out the tasks that do not fit{cut_off_clause}.")
    tasks = [
        replace(task, scores=scored_tasks[task.name].scores) if task.name in scored_tasks else task
        for task in summary.tasks
    ]
    return replace(summary, tasks=tuple(tasks), validation=validation, notes=tuple(notes))


def _pool_errors(tasks: Sequence[TaskRecord], record: FitRecord) -> Validation | None:
    """Return the cross-validated errors of these tasks together, or None if there are no tasks."""
    if not tasks:
        return None
    tasks = limit_weights(tasks) if record.limits_task_weights else tasks
    rows = sum(task.rows for task in tasks)
    return Validation(record.folds, len(tasks), rows, pool_scores(tasks), pool_class_scores(tasks))


def _add_task_estimates(summary: FitSummary, models: Mapping[str, Model]) -> FitSummary:
    """Return the summary of models without a population, which has only point estimates, curves and notes."""
    tasks = []
    for name, model in models.items():
        effects: tuple[Effect, ...] = ()
        if _has_effects(model):
            names, estimates = compute_effects(model)
            effects = tuple(map(Effect, names, estimates.tolist()))
        tasks.append(TaskSummary(name, effects=effects))
    if any(model.own for model in models.values()):
        note = (
            "These models lack the population, which the first honest ranks of each process store. In an MPI job, it "
            "may be in a file population-*.safetensors that is missing or damaged."
        )
    else:
        method = f"The method {summary.method}" if summary.method else "The method of this run"
        note = (
            f"{method} gave no population effects, standard errors or deviation between tasks, and cannot tell which "
            f"tasks do not fit. The method mixed-model does, which 'dmtl fit' chooses where it can."
        )
        if summary.method == "private-coordinate-descent":
            note += " It sends exact summaries, and has no differential privacy."
    notes = [note]
    first_model = next(iter(models.values()))
    median_model = build_median_model(models) if first_model.dictionary else None
    curve_model = median_model or (first_model if len(models) == 1 else None)
    curves = _list_curves(curve_model, None) if curve_model else ()
    if curves:
        source = "the median of the tasks' models" if median_model else f"the model of {first_model.facts.label!r}"
        notes.append(f"The curves are those of {source}, and have no band.")
    return replace(summary, curves=curves, tasks=tuple(tasks), notes=tuple(notes), caution=_describe_cautions(models))


def _describe_cautions(models: Mapping[str, Model]) -> str:
    """Return a text on whether and why the honest tasks limit their trust in the others, if each decided for itself."""
    texts = _CAUTION_TEXTS | {
        Caution.CUT: _CAUTION_PREFIX + "over a fifth of the other tasks' models are missing or invalid"
    }
    cautions = [model.facts.caution for model in models.values() if not model.facts.byzantine]
    return "; ".join(
        texts[caution] if count == len(cautions) else f"at {count} of {len(cautions)} tasks, {texts[caution]}"
        for caution, count in sorted(Counter(cautions).items())
        if caution in texts
    )


def _list_curves(model: Model, population: Population | None) -> tuple[Curve, ...]:
    """Return the partial dependence curves of a linear model of ``--features auto``, and none for other models."""
    return compute_curves(model, population) if model.facts.task.get("name") in LINEAR_LOSSES else ()


def _add_population(
    summary: FitSummary, models: Mapping[str, Model], model: Model, population: Population
) -> FitSummary:
    """Return the summary with the results of the ``population``: flags, camps, and either effects or curves.

    ``model`` is the model that stores this population.
    """
    summary = replace(summary, unfinished=population.converged < 0, converged=population.converged >= 0)
    notes = [sentence[0].upper() + sentence[1:] for sentence in describe_unfinished_fit(summary)]
    if len(population.names) < model.facts.ranks and model.facts.has_sample:
        summary = replace(summary, sampled_tasks=len(population.names))
        notes.append("Only the tasks of the sample were compared with the others, so no other task can be flagged.")
    elif len(population.names) < model.facts.ranks:
        notes.append(
            f"The population figures rest on the {len(population.names):,} tasks nearest to {model.facts.label!r}, of "
            f"{model.facts.ranks:,}. The setting 'nearest' of the method raises that number."
        )
    if summary.loss == "negative-binomial" or (summary.loss in COUNT_LOSSES and population.dispersion):
        summary = replace(summary, dispersion=population.dispersion)
        notes += [sentence[0].upper() + sentence[1:] for sentence in describe_overdispersion(summary)]
    summary = replace(summary, camps=_name_camps(population))
    notes += _describe_weak_majority(summary.camps, population)
    tasks = _list_task_summaries(model, population, models)
    if curves := _list_curves(model, population):
        return replace(summary, curves=curves, tasks=tuple(tasks), notes=tuple(notes))
    if not _has_effects(model):
        notes.append("The model is linear in mapped features, so a column has no single effect.")
        return replace(summary, tasks=tuple(tasks), notes=tuple(notes))

    contrasts = build_effect_contrasts(model)
    centre_contrast = build_centre_contrasts(model)
    effects, caveats = list_population_effects(contrasts, population, model.facts.unit)
    has_one_score = len(centre_contrast.names) == 1
    task_effects = list_task_effects(contrasts, population, models)
    task_levels = list_task_effects(centre_contrast, population, models)
    for index, task in enumerate(tasks):
        if task.name in task_effects:
            level = task_levels[task.name][0] if has_one_score else None
            own_effects = tuple(
                Effect(own.name) if effect.estimate is None else own
                for effect, own in zip(effects, task_effects[task.name], strict=True)
            )
            tasks[index] = replace(task, effects=own_effects, level=level)
    return replace(
        summary,
        effects=effects,
        terms=list_term_tests(model.facts, contrasts, effects, population),
        level=estimate_effects(centre_contrast, population)[0] if has_one_score else None,
        between=_compute_between_variation(model.facts, contrasts, centre_contrast, population),
        tasks=tuple(tasks),
        notes=(*notes, *caveats),
        converged=population.converged > 0,
    )


def _name_camps(population: Population) -> tuple[tuple[str, ...], ...]:
    """Return the names of the tasks in each camp, which is a cluster of tasks with similar slopes or units."""
    camps: dict[int, list[str]] = {}
    for name, camp_number in zip(population.names, [] if population.camps is None else population.camps, strict=False):
        camps.setdefault(int(camp_number), []).append(name)
    return tuple(tuple(camps[camp_number]) for camp_number in sorted(camps) if camp_number)


def _describe_weak_majority(camps: Sequence[Sequence[str]], population: Population) -> list[str]:
    """Return a note if more tasks are outside the largest camp than a certified interval allows for by default."""
    task_count = int(np.count_nonzero(population.rows))
    if not camps or 5 * (task_count - len(camps[0])) <= task_count:
        return []
    return [
        f"The largest camp has only {len(camps[0]):,} of {task_count:,} tasks. The population effects, "
        "their intervals, certified or not, and the flags need a large honest majority, so they may describe no camp. "
        "Each task's predictions follow the camp that its own rows support. "
        "For the effects of a camp, fit its tasks alone."
    ]


def _has_effects(model: Model) -> bool:
    """Return whether the model is linear in the features of the data."""
    facts = model.facts
    has_intercept, score_count = get_linear_layout(model)
    has_linear_shape = model.models.shape[1] == (facts.columns + has_intercept) * score_count
    return facts.task.get("name") in LINEAR_LOSSES and not facts.mapping and has_linear_shape


def _compute_between_variation(
    facts: Facts, contrasts: Contrasts, centre: Contrasts, population: Population
) -> Between:
    """Return the standard deviations and correlations of the effects between tasks, and the intraclass correlation.

    ``centre`` holds the contrasts of the score of a typical row.
    """
    covariance = contrasts.matrix @ population.between @ contrasts.matrix.T
    deviations = np.sqrt(np.maximum(np.diag(covariance), 0.0))
    correlation = tuple(
        tuple(
            min(max(value / product, -1.0), 1.0) if product > 0 else None
            for value, product in zip(values, products, strict=True)
        )
        for values, products in zip(covariance.tolist(), np.outer(deviations, deviations).tolist(), strict=True)
    )
    level_variance = float(compute_contrast_variances(centre.matrix, population.between).mean())
    residual_sd = None
    group_sd = None
    icc = None
    if facts.classes:
        icc = level_variance / (level_variance + pi**2 / 3)
    elif facts.task.get("name") not in COUNT_LOSSES:
        residual_sd = facts.unit * sqrt(population.noise)
        if facts.schema and facts.schema.formula and facts.schema.formula.level:
            group_sd = residual_sd * sqrt(population.dispersion)
        total_variance = level_variance + residual_sd**2 * (1 + population.dispersion)
        icc = level_variance / total_variance if total_variance > 0 else None
    if facts.ranks == 1:  # One task says nothing about the variation between tasks.
        return Between({}, (), None, residual_sd, None, group_sd)
    sd = dict(zip(contrasts.names, deviations.tolist(), strict=True))
    return Between(sd, correlation, sqrt(level_variance), residual_sd, icc, group_sd)


def _list_task_summaries(
    population_owner: Model, population: Population, models: Mapping[str, Model]
) -> list[TaskSummary]:
    """Return the row count and flag of each task of the population, and then of the other tasks in ``models``.

    ``population_owner`` is the model that stores the population. The other tasks are new, or too far in the graph from
    its rank; in that case the verdicts of their own ranks are used.
    """
    verdicts: dict[str, Verdict | None] = {
        name: get_verdict(population, index) for index, name in enumerate(population.names)
    }
    verdicts |= {name: model.own.verdict for name, model in models.items() if model.own and name not in verdicts}
    facts = population_owner.facts
    columns = {} if facts.mapping else group_features_by_column(facts)
    column_by_feature = {feature: repr(column) for column, features in columns.items() for feature in features}
    if population_owner.dictionary:
        column_by_feature = {
            feature: repr(column) for feature, column in name_mapped_features(population_owner).items()
        }
    tasks = []
    for name, verdict in verdicts.items():
        if verdict is None:
            tasks.append(TaskSummary(name))
            continue
        if verdict.flag == Flag.WITHHELD:
            tasks.append(
                TaskSummary(
                    name,
                    reason="its rows are too few, or too easy to single out",
                    weight=0.0,
                    withheld=True,
                )
            )
            continue
        posterior = models[name].own if name in models and not models[name].facts.byzantine else None
        if verdict.flag == Flag.MISSING and posterior and posterior.verdict and posterior.verdict.rows:
            tasks.append(TaskSummary(name, reason="cut off: its summary never reached the largest group", cut_off=True))
            continue
        reason = _FLAG_REASONS.get(verdict.flag, "").format(
            first=column_by_feature.get(verdict.first_column, "some columns"),
            second=column_by_feature.get(verdict.second_column, "some columns"),
            target=repr(_get_target_name(facts)),
        )
        tasks.append(TaskSummary(name, verdict.rows or None, bool(verdict.flag), reason, verdict.weight))
    return tasks


def _get_target_name(facts: Facts) -> str:
    return facts.target or "y"


def _describe_scale(facts: Facts) -> str:
    """Return a phrase that names the unit of the model's scores, such as log odds or the units of the target."""
    classes = facts.kinds or tuple(map(str, range(facts.classes)))
    if len(classes) == 2:
        return f"log odds of {classes[1]} against {classes[0]}"
    if classes:
        return f"log odds of each class against {classes[0]}"
    return (
        f"log rate of {_get_target_name(facts)}"
        if facts.task.get("name") in COUNT_LOSSES
        else f"units of {_get_target_name(facts)}"
    )
