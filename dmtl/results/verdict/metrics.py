"""Computes the results of runs from the files of their ranks.

A local baseline is a run in which each rank learns alone. The recorded baseline is the error of learning alone that a
run has logged itself. A gain is the baseline's error minus the run's.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf, isnan
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.core.arrays import group_by
from dmtl.inputs.declarations import Changes, list_settings
from dmtl.inputs.kinds import Change, add_remedy
from dmtl.inputs.text import escape_controls
from dmtl.planner.choices.rank_order import has_former_order
from dmtl.planner.common.privacy_budget import describe_budget, has_epsilon
from dmtl.planner.common.termination import (
    advise_on_rounds,
    describe_change,
    find_trend,
    has_active_attack,
    is_late_enough,
    measure_change,
)
from dmtl.results.scores.baseline import is_learning_alone, suggest_fairer_baseline
from dmtl.results.scores.caveats import (
    HINDSIGHT_RATIO,
    LIMITED_SHARE,
    SAMPLED_ROWS,
    describe_forgetting,
    describe_limited_predictions,
)
from dmtl.results.scores.class_scores import PROBABILISTIC_LOSSES, pool_calibration
from dmtl.results.scores.following import describe_following
from dmtl.results.scores.formatting import join_names
from dmtl.results.scores.logged import choose_score, compute_gain
from dmtl.results.scores.message_status import count_status
from dmtl.results.scores.metric import AUC, choose_default_metric, compute_minority_share
from dmtl.results.scores.reader import Column, RankRun, Run, format_spec
from dmtl.results.scores.summary import (
    Classes,
    LoggedScore,
    Outcome,
    RunReport,
    Series,
    average_known,
    identify_tasks,
    subtract_if_known,
)
from dmtl.results.storage.sites import list_site_warnings
from dmtl.results.verdict.advice import SHORTER_STEPS, advise_on_growth
from dmtl.results.verdict.defence import read_defence, read_screen
from dmtl.settings.config import OPEN_END, Config
from dmtl.settings.families import name_graph
from dmtl.settings.loops import is_loop_run
from dmtl.settings.registry import BUILTIN, find_component

_MAX_LOSS_RATIO = 2.0
"""A run gets a warning if its mean loss grows by more than this factor. A smaller rise may be mini-batch noise."""
_MAX_FITTED_LOSS_RATIO = 100.0
"""The same factor for an attacked run that starts at local fits, whose losses rise anyway when the ranks agree."""
TEST_SETTINGS = list_settings(Changes.TEST_ROWS)
"""The settings that two runs must share for their errors to be on the same tasks and test rows."""
TRAINING_SETTINGS = list_settings(Changes.TRAINING_ROWS)
"""The settings that change a rank's training data, but not its test rows."""
_ORDER_DIFFERENCE = "the order of their tasks"
_READING_RULES = ("guessed", "labelled", "min_count", "min_groups", "named_task")


def compare_runs(runs: Sequence[Run], names: Sequence[str] = ()) -> tuple[list[RunReport], list[str]]:
    """Return the results of all runs, each compared with the local baseline that fits it best, and all warnings."""
    runs, warnings = score_same_ranks(runs)
    warnings += [warning for run in runs for warning in run.warnings]
    warnings += [f"{run.folder}: {sentence}" for run in runs for sentence in list_site_warnings(run.folder)]
    names = names or _name_runs(runs)
    baseline_indices = [
        index
        for index, run in enumerate(runs)
        if is_learning_alone(run.config) and not all(rank.failed for rank in run.ranks)
    ]
    summaries = []
    mismatches: dict[str, list[str]] = {}  # The runs that are tested on other rows than their baselines.
    for index, run in enumerate(runs):
        baseline_index = (
            min((_measure_baseline_mismatch(runs[candidate], run), candidate) for candidate in baseline_indices)[1]
            if baseline_indices
            else 0
        )
        if differences := _find_test_differences(runs[baseline_index], run):
            mismatches[names[index]] = differences
        baseline = runs[baseline_index] if baseline_indices and index not in baseline_indices else None
        summary = summarise_run(run, baseline)
        if summary.online and summary.online.no_regret:
            warnings.append(f"{names[index]}: the regret is unknown, because {summary.online.no_regret}.")
        summaries.append(
            replace(summary, name=names[index], baseline=names[baseline_index] if baseline else summary.baseline)
        )
    runs_by_name = dict(zip(names, runs, strict=True))
    rise_warnings = {
        name: text
        for name, run in runs_by_name.items()
        if (text := describe_loss_rise(run.config, _list_first_and_last_losses(run)))
    }
    warnings += [f"{name}: {text}" for name, text in rise_warnings.items()]
    majority_warnings = {
        name: describe_following(rank.get_last for rank in run.honest)[1] for name, run in runs_by_name.items()
    }
    warnings += [f"{name}: {text}" for name, text in majority_warnings.items() if text]
    for name, run in runs_by_name.items():
        if limit_warning := describe_limited_predictions(rank.get_last(LIMITED_SHARE) for rank in run.honest):
            warnings.append(f"{name}: {limit_warning}")
        if order_warning := describe_forgetting(rank.get_last(HINDSIGHT_RATIO) for rank in run.honest):
            warnings.append(f"{name}: {order_warning}")
        if sampled_count := sum((rank.get_last(SAMPLED_ROWS) or 0) > 0 for rank in run.honest):
            warnings.append(
                f"{name}: the errors of {sampled_count} of {len(run.honest)} honest ranks are scored on samples of the "
                "test rows, because they have not reached the last round."
            )
    checked_runs = {
        name: run
        for name, run in runs_by_name.items()
        if name not in rise_warnings and run.config.get("rounds") != OPEN_END
    }
    loss_changes = {name: share for name, run in checked_runs.items() if (share := measure_late_loss_change(run))}
    if loss_changes:
        least_converged = max(loss_changes, key=lambda name: abs(loss_changes[name]))
        losses = f"the training losses of {least_converged}" if len(loss_changes) > 1 else "the training losses"
        stage = (
            " before personalising"
            if any(runs_by_name[name].config.get("personalise") for name in loss_changes)
            else ""
        )
        change = loss_changes[least_converged]
        run = runs_by_name[least_converged]
        is_unbounded = has_active_attack(run.config) and any(rank.is_beyond_guarantee for rank in run.ranks)
        is_private = any(has_epsilon(runs_by_name[name].config.get("algorithm", {})) for name in loss_changes)
        advice = advise_on_rounds(
            change, bool(run.config.get("byzantine")), is_unbounded=is_unbounded, is_private=is_private
        )
        warnings.append(
            f"{join_names(list(loss_changes))} had not converged{stage}: {losses} "
            f"{describe_change(change)} in the last third. {advice}"
        )
    if mismatches:
        settings = ", ".join(
            key
            for key in (*TEST_SETTINGS, _ORDER_DIFFERENCE)
            if any(key in differences for differences in mismatches.values())
        )
        names_text = join_names([*mismatches, names[baseline_indices[0] if baseline_indices else 0]])
        warnings.append(
            f"{names_text} differ in {settings}: they are not tested on the same rows, so comparing their errors says "
            f"little about the methods."
        )
    return summaries, warnings


def score_same_ranks(runs: Sequence[Run]) -> tuple[list[Run], list[str]]:
    """Return the runs, scored on the tasks that are honest in all runs with the same test rows, and warnings.

    Tasks differ in how hard they are, so a run would otherwise seem to gain if its hardest task is Byzantine or dead.
    """
    groups: dict[int, dict[int, dict[str, int]]] = {}
    for index, run in enumerate(runs):
        if run.honest:
            first_index = next((first for first in groups if not _find_test_differences(runs[first], run)), index)
            tasks = identify_tasks({rank.rank: rank.label for rank in run.ranks})
            groups.setdefault(first_index, {})[index] = {tasks[rank.rank]: rank.rank for rank in run.honest}
    scored_runs = list(runs)
    warnings = []
    for group in groups.values():
        if common_tasks := set.intersection(*map(set, group.values())):
            for index, rank_by_task in group.items():
                unscored = frozenset(rank for task, rank in rank_by_task.items() if task not in common_tasks)
                scored_runs[index] = replace(runs[index], unscored=unscored)
        else:
            folders = join_names([str(runs[index].folder) for index in group])
            warnings.append(f"{folders} share no honest rank, so their errors are not comparable. Compare their gains.")
    return scored_runs, warnings


def summarise_run(run: Run, baseline: Run | None = None) -> RunReport:
    """Return the results of one run. Gains are over the run ``baseline``, or else over the recorded baseline."""
    from dmtl.results.scores.stream import summarise_stream  # The end of a run need not load it.

    outcomes = _compute_outcomes(run, baseline)
    honest_outcomes = [outcome for outcome in outcomes if not (outcome.byzantine or outcome.left_out)]
    scored_outcomes = [outcome for outcome in honest_outcomes if outcome.error is not None]
    worst_outcome = max(scored_outcomes, key=_get_sortable_error, default=None)
    gains = [outcome.gain for outcome in honest_outcomes if outcome.gain is not None]
    series = compute_series(run)
    unpersonalised_metric = f"method_{choose_metric(run)}"
    return RunReport(
        name=escape_controls(run.folder.name),
        folder=str(run.folder),
        algorithm=format_spec(run.config.get("algorithm")),
        features=format_spec(run.config.get("features")),
        screen=_name_screens(run),
        attack=_name_attacks(run),
        byzantine=len(run.byzantine),
        graph=name_graph(run.config.get("topology") or {}),
        nodes=run.nodes,
        ranks=run.size,
        missing=run.size - len(run.ranks),
        rounds=run.config.get("rounds"),
        held_out=run.config.get("held_out"),
        test_set=get_test_setting(run.config, "test_set"),
        reached=min(rank.round for rank in run.ranks),
        metric=choose_metric(run),
        error=average_known(outcome.error for outcome in scored_outcomes),
        worst=worst_outcome.error if worst_outcome else None,
        worst_rank=worst_outcome.rank if worst_outcome else None,
        loss=average_known(outcome.loss for outcome in honest_outcomes),
        baseline=baseline.folder.name if baseline else "learning alone" if gains else None,
        gain=average_known(gains),
        improved=sum(gain > 0 for gain in gains) if gains else None,
        worsened=sum(not gain >= 0 for gain in gains) if gains else None,  # A diverged rank has the gain NaN.
        disagreement=next((value for value in reversed(series.disagreement) if not isnan(value)), None),
        consensus_error=_compute_consensus_error(run),
        trust_honest=_compute_mean_trust(run, byzantine=False),
        trust_byzantine=_compute_mean_trust(run, byzantine=True),
        message_status=count_status(run),
        rejected=int(sum(np.nansum(rank.table.get("rejected", ())) for rank in run.honest)),
        bytes_per_rank=average_known(rank.get_last("bytes") for rank in run.honest),
        bytes_per_link=_compute_bytes_per_link(run),
        seconds=max(rank.seconds for rank in run.ranks),
        outcomes=outcomes,
        series=series,
        online=summarise_stream(run),
        classes=_summarise_classes(run, honest_outcomes),
        defence=read_defence(run.folder),
        following=describe_following(rank.get_last for rank in run.honest)[0],
        unpersonalised_error=average_known(rank.get_last(unpersonalised_metric) for rank in run.scored),
        auc=average_known(outcome.auc for outcome in honest_outcomes),
        auc_gain=average_known(outcome.auc_gain for outcome in honest_outcomes),
        minority_share=compute_minority_share(rank.ranking.counts for rank in run.scored),
        privacy=_describe_privacy(run),
        logged_scores=_summarise_logged_scores(run, baseline),
        backdoor_success=average_known(rank.get_last("backdoor_success") for rank in run.scored),
    )


def choose_metric(run: Run) -> str:
    """Return the first of ``METRICS`` that an honest rank reports, or an empty string if there is none."""
    return choose_default_metric({name for rank in run.honest for name in rank.table})


def describe_loss_rise(config: Mapping[str, Any], losses: Sequence[tuple[float, float]]) -> str:
    """Return a warning if training has made the models much worse, or else an empty string.

    ``losses`` are the first and the last training loss of each honest rank. The first loss is no reference if the rows
    are a stream, or if the run starts from trained models, which it may have good reason to leave. The last loss is not
    that of the final models if these are personalised. Such runs get no warning.
    """
    if not losses or any(map(config.get, ("stream", "start_from", "personalise"))) or not _is_minimising_loss(config):
        return ""
    first_loss, last_loss = (sum(column) / len(losses) for column in zip(*losses, strict=True))
    is_fitted = (config.get("algorithm") or {}).get("name") == "pdmm"  # It starts at the fit of each rank's own rows.
    max_ratio = (_MAX_FITTED_LOSS_RATIO if has_active_attack(config) else inf) if is_fitted else _MAX_LOSS_RATIO
    if not 0 < max_ratio * first_loss < last_loss:
        return ""
    rise = f"the mean training loss rose from {first_loss:.3g} to {last_loss:.3g}"
    advice = advise_on_growth(config) or SHORTER_STEPS
    conclusion = "." if is_fitted else ", so the models are worse than untrained ones."
    return add_remedy(rise + conclusion, Change.OTHER, advice)


def _describe_privacy(run: Run) -> str:
    """Return a clause on the total epsilon and its limits, or an empty string for a run without an epsilon."""
    if not has_epsilon(run.config.get("algorithm", {})):
        return ""
    limits = "epsilon covers neither preprocessing, nor this report, nor a simulation without DMTL_SITE_SECRET"
    return f"{describe_budget(run.config)}; {limits}"


def _is_minimising_loss(config: Mapping[str, Any]) -> bool:
    """Return whether the method of a run lowers the training loss.

    One that plans its own rounds does not, as it takes a posterior mean. Nor does a screened variant, or
    'adaptive-gossip', or 'dsml', which starts at a fitted model and then drops features.
    """
    spec = config.get("algorithm")
    name = spec.get("name") if isinstance(spec, Mapping) else None
    if name in ("adaptive-gossip", "dsml"):
        return False
    is_builtin = isinstance(name, str) and name in BUILTIN["algorithm"]  # A report imports no user code.
    method = find_component("algorithm", str(name)) if is_builtin else object
    if issubclass(method, Screenable):
        return not config["algorithm"].get("screened")
    return getattr(method, "planned_rounds", 0) == 0


def _list_first_and_last_losses(run: Run) -> list[tuple[float, float]]:
    """Return the first and the last training loss of the honest ranks that were evaluated before round 0."""
    tables = [rank.table for rank in run.honest if len(rank.table.get("loss", ())) and rank.round > 0]
    return [(float(table["loss"][0]), float(table["loss"][-1])) for table in tables if table["round"][0] == 0]


def measure_late_loss_change(run: Run) -> float:
    """Return the relative change of the honest ranks' losses in the last third, or 0 if they have converged.

    The result is also 0 for streams, for methods that do not lower the loss, for rising losses in a run that
    personalises, for tuned runs, whose last third has other settings, and if evaluations were too rare to tell.
    """
    if run.config.get("stream") or run.config.get("tune") or not _is_minimising_loss(run.config):
        return 0.0
    losses = list[list[float]]()
    for rank in run.honest:
        rounds = rank.table.get("round", np.zeros(0))
        loss = rank.table.get("loss", np.zeros(0))
        if len(rounds) == len(loss) > 1:
            index = np.searchsorted(rounds, rounds[-1] * 2 / 3, side="right") - 1
            curve = loss[[0, index, -1]]
            if np.isfinite(curve).all() and is_late_enough(rounds[index], rounds[-1]):
                losses.append(curve.tolist())
    trend = find_trend(losses)
    if run.config.get("personalise") and trend > 0:  # Personalising ignores a model that drifts away.
        return 0.0
    return measure_change(losses) if trend else 0.0


def _name_runs(runs: Sequence[Run]) -> list[str]:
    """Return each run's name. A missing or shared name gives way to the folder's name, and a shared one to its path."""
    configured_names = [str(run.config.get("name") or "") for run in runs]
    names = [
        run.folder.name if name in ("", Config().name, "fit") else name
        for run, name in zip(runs, configured_names, strict=True)
    ]
    for get_fallback in (lambda run: run.folder.name, lambda run: str(run.folder)):
        counts = Counter(names)
        names = [get_fallback(run) if counts[name] > 1 else name for run, name in zip(runs, names, strict=True)]
    return names


def _find_differences(first_run: Run, second_run: Run, keys: Sequence[str]) -> list[str]:
    """Return the ``keys`` whose settings differ between two runs, or no keys if a configuration is missing."""
    has_both_configs = first_run.config and second_run.config
    return (
        [key for key in keys if _get_comparable_setting(first_run, key) != _get_comparable_setting(second_run, key)]
        if has_both_configs
        else []
    )


def _find_test_differences(first_run: Run, second_run: Run) -> list[str]:
    """Return the differences that give two runs different test rows: names of settings, or the order of the tasks."""
    if "nodes" in (first_run.config.get("rank_order"), second_run.config.get("rank_order")):  # Its draws ignore ranks.
        is_reordered = has_former_order(first_run.config) or has_former_order(second_run.config)
    else:
        is_reordered = any(rank != match for rank, match in _match_ranks(first_run, second_run).items())
    return _find_differences(first_run, second_run, TEST_SETTINGS) or [_ORDER_DIFFERENCE] * is_reordered


def _match_ranks(first_run: Run, second_run: Run) -> dict[int, int]:
    """Map each rank of the first run to the rank that has the same task in the second."""
    first_keys, second_keys = (
        identify_tasks({rank.rank: rank.label for rank in run.ranks}) for run in (first_run, second_run)
    )
    second_ranks = {key: rank for rank, key in second_keys.items()}
    return {rank: second_ranks[key] for rank, key in first_keys.items() if key in second_ranks}


def get_test_setting(config: Mapping[str, Any], key: str) -> Any:
    """Return a stored setting. A run that predates ``test_set`` was scored on each rank's own test rows."""
    return config.get(key, "own" if key == "test_set" else None)


def _get_comparable_setting(run: Run, key: str) -> Any:
    """Return a setting without empty values and without the parsing rules, which change no row of a clean table."""
    value = get_test_setting(run.config, key)
    if not isinstance(value, Mapping):
        return value
    return {name: item for name, item in value.items() if name not in _READING_RULES and item != ""}


def _measure_baseline_mismatch(baseline: Run, run: Run) -> tuple[bool, ...]:
    """Return a sort key that puts the best baseline for a run first.

    The criteria are, in this order: the same test rows, the same features, fair training, and the same training data.
    """
    if _find_test_differences(baseline, run):
        return (True,)
    has_other_features, has_other_training = (
        bool(_find_differences(baseline, run, keys)) for keys in (("features",), TRAINING_SETTINGS)
    )
    return False, has_other_features, bool(suggest_fairer_baseline(baseline.config, run.config)), has_other_training


def _name_screens(run: Run) -> str:
    """Return the screens that have run, with their settings."""
    specs = [format_spec(spec) for spec in run.config.get("screen", [])]
    names = "+".join(spec["name"] for spec in run.config.get("screen", []))
    used_names = escape_controls(read_screen(run.config, run.ranks[0].start))
    return used_names.removesuffix(names) + "+".join(specs) if used_names.endswith(names) else used_names


def _name_attacks(run: Run) -> str:
    """Return the distinct attacks and data poisons of a run with their settings, separated by spaces."""
    groups = run.config.get("byzantine", [])
    attacks = [format_spec(group.get(kind)) for group in groups for kind in ("attack", "poison")]
    return " ".join(dict.fromkeys(filter(None, attacks)))


def _get_sortable_error(outcome: Outcome) -> float:
    """Return the error of an outcome as a sort key, in which a missing error or NaN is the highest."""
    return inf if outcome.error is None or isnan(outcome.error) else outcome.error


def _compute_outcomes(run: Run, baseline: Run | None) -> tuple[Outcome, ...]:
    """Return the result of each rank, with its gain over the run ``baseline`` or else over the recorded baseline."""
    metric_name = choose_metric(run)
    baseline_errors = {rank.rank: rank.alone.get(metric_name) for rank in run.honest}
    baseline_log_losses = {rank.rank: rank.alone.get("test_loss") for rank in run.honest}
    baseline_aucs = {rank.rank: rank.alone.get(AUC) for rank in run.honest}
    if baseline:
        matches = _match_ranks(baseline, run)
        baseline_ranks = {matches[rank.rank]: rank for rank in baseline.honest if rank.rank in matches}
        baseline_errors = {number: rank.get_last(metric_name) for number, rank in baseline_ranks.items()}
        baseline_log_losses = {number: _get_log_loss(baseline, rank) for number, rank in baseline_ranks.items()}
        baseline_aucs = {number: rank.ranking.auc for number, rank in baseline_ranks.items()}

    def make_outcome(rank: RankRun) -> Outcome:
        is_byzantine = rank.rank in run.byzantine
        if rank.rank in run.dead:
            return Outcome(rank.rank, rank.label, is_byzantine, None, None, None, dead=True)
        error = rank.get_last(metric_name)
        log_loss = _get_log_loss(run, rank)
        return Outcome(
            rank.rank,
            rank.label,
            is_byzantine,
            error,
            rank.get_last("loss"),
            gain=None if is_byzantine else subtract_if_known(baseline_errors.get(rank.rank), error),
            log_loss=log_loss,
            log_loss_gain=None if is_byzantine else subtract_if_known(baseline_log_losses.get(rank.rank), log_loss),
            auc=rank.ranking.auc,
            auc_gain=None if is_byzantine else subtract_if_known(rank.ranking.auc, baseline_aucs.get(rank.rank)),
            left_out=rank.rank in run.unscored,
        )

    return tuple(make_outcome(rank) for rank in run.ranks)


def _summarise_logged_scores(run: Run, baseline: Run | None) -> tuple[LoggedScore, ...]:
    """Return the mean of each score that a user's loop has logged. Other runs have none."""
    if not is_loop_run(run.config):
        return ()
    lone_ranks = {rank.rank: rank for rank in baseline.honest} if baseline else {}
    scores = []
    for metric, ranks in group_by(run.scored, _choose_logged_score).items():
        values = [rank.get_last(metric) for rank in ranks]
        lone_values = [lone_ranks[rank.rank].get_last(metric) if rank.rank in lone_ranks else None for rank in ranks]
        gains = [compute_gain(metric, *pair) for pair in zip(values, lone_values, strict=True)]
        gain = None if None in gains else average_known(gains)
        scores.append(LoggedScore(escape_controls(metric), average_known(values), len(ranks), gain))
    return tuple(scores) if any(score.metric for score in scores) else ()


def _choose_logged_score(rank: RankRun) -> str:
    """Return the score of a loop's rank. The training loss is none, since every log has a column for it."""
    return choose_score(name for name in rank.table if name != "loss")


def _get_log_loss(run: Run, rank: RankRun) -> float | None:
    """Return a rank's log loss on its test rows, or None unless it predicts the probabilities of classes."""
    loss = (run.config.get("task") or {}).get("name")
    return rank.get_last("test_loss") if loss in PROBABILISTIC_LOSSES and "test_error" in rank.table else None


def _summarise_classes(run: Run, honest_outcomes: Sequence[Outcome]) -> Classes | None:
    """Return the honest ranks' log loss, AUC and calibration, or None if no rank has a log loss."""
    log_loss = average_known(outcome.log_loss for outcome in honest_outcomes)
    if log_loss is None:
        return None
    gains = [outcome.log_loss_gain for outcome in honest_outcomes if outcome.log_loss_gain is not None]
    calibrations = [rank.class_scores.calibration for rank in run.scored if rank.class_scores]
    calibration = pool_calibration(calibrations) if calibrations else None
    return Classes(
        log_loss=log_loss,
        gain=average_known(gains),
        improved=sum(gain > 0 for gain in gains) if gains else None,
        worsened=sum(not gain >= 0 for gain in gains) if gains else None,
        auc=average_known(outcome.auc for outcome in honest_outcomes),
        calibration_error=calibration.error if calibration else None,
        calibration=calibration.curve if calibration else (),
    )


def _mask_sources(run: Run, rank: RankRun, byzantine: bool) -> NDArray[np.bool_]:
    """Return a (k,) mask of a rank's Byzantine in-neighbours, or of its honest ones; dead ones are in neither."""
    mask = [(source in run.byzantine) is byzantine and source not in run.dead for source in rank.sources]
    return np.array(mask, dtype=bool)


def _compute_mean_trust(run: Run, byzantine: bool) -> float | None:
    """Return the mean of the honest ranks' last trust in Byzantine or in honest in-neighbours, or None."""
    ranks = [rank for rank in run.honest if rank.communicates and rank.round > 0]
    trust = [value for rank in ranks for value in rank.trust[_mask_sources(run, rank, byzantine)] if np.isfinite(value)]
    return average_known(map(float, trust))


def _compute_consensus_error(run: Run) -> float | None:
    """Return the root mean square distance of the honest models to their mean.

    The result is None if the models differ in size, or if none was saved.
    """
    models = [rank.model for rank in run.honest if rank.model is not None]
    if not models or len({model.shape for model in models}) > 1:
        return None
    matrix = np.stack(models)
    with np.errstate(all="ignore"):  # A diverged model may overflow.
        return float(np.sqrt(np.mean(np.sum((matrix - matrix.mean(axis=0)) ** 2, axis=1))))


def _compute_bytes_per_link(run: Run) -> float | None:
    """Return the mean bytes that an honest rank sends per link and round, which is one message on a fixed graph."""
    messages = sum(len(rank.targets) * max(rank.round, 0) for rank in run.honest)
    return sum(rank.get_last("bytes") or 0.0 for rank in run.honest) / messages if messages else None


def compute_series(run: Run) -> Series:
    """Return the loss, the error and the disagreement of the honest ranks by round."""
    name = choose_metric(run)
    rounds = sorted({int(number) for rank in run.honest for number in rank.table.get("round", ())})
    squares = [_get_squared_distances(run, rank) for rank in run.honest]
    tables = [{} if rank.rank in run.unscored else rank.table for rank in run.honest]
    columns = [_average_by_round(run, rounds, [table.get(key) for table in tables]) for key in ("loss", name)]
    disagreement = np.sqrt(_average_by_round(run, rounds, squares))
    loss, error, distance = (tuple(column.tolist()) for column in (*columns, disagreement))
    sizes = np.nan_to_num(_average_by_round(run, rounds, [rank.table.get(SAMPLED_ROWS) for rank in run.honest]))
    return Series(tuple(rounds), loss, error, distance, tuple(sizes.tolist()))


def _get_squared_distances(run: Run, rank: RankRun) -> Column | None:
    """Return a rank's squared distances by evaluation and honest neighbour, (e, k'), with NaN for absent messages."""
    if not {"distance", "age"} <= rank.table.keys():
        return None
    is_received = rank.table["age"] >= 0
    with np.errstate(over="ignore"):  # The means leave infinity out.
        squares = np.where(is_received, rank.table["distance"] ** 2, np.nan)
    return squares[:, _mask_sources(run, rank, byzantine=False)]


def _average_by_round(run: Run, rounds: Sequence[int], columns: Sequence[Column | None]) -> Column:
    """Return the mean of the finite values in each round, or NaN for a round without any.

    ``columns`` has a column or None for each honest rank, with a row for each of that rank's evaluations.
    """
    row_by_round = {number: row for row, number in enumerate(rounds)}
    total = np.zeros(len(rounds))
    count = np.zeros(len(rounds))
    for rank, column in zip(run.honest, columns, strict=True):
        if column is None:
            continue
        rows = [row_by_round[int(number)] for number in rank.table["round"]]
        matrix = column.reshape(len(column), -1) if column.size else np.empty((len(column), 0))
        is_finite = np.isfinite(matrix)
        total[rows] += np.where(is_finite, matrix, 0).sum(axis=1)
        count[rows] += is_finite.sum(axis=1)
    mean: Column = np.divide(total, count, out=np.full(len(rounds), np.nan), where=count > 0)
    return mean
