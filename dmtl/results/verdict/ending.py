"""Summarises the result of a run in a few sentences for the end of its output.

An evaluation is the 'round' event in which a rank logs its loss and metrics. Evaluations are passed by rank.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from math import inf, isfinite
from pathlib import Path
from shlex import quote
from statistics import fmean
from typing import Any, NamedTuple

from dmtl.core.errors import ResultsError
from dmtl.formats._reading import UnreadableError
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.formats.numbers import NewerFormatError
from dmtl.planner.choices.rank_order import has_former_order
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.common.termination import (
    NOT_CONVERGED,
    advise_on_rounds,
    describe_change,
    describe_unconverged,
    find_trend,
    has_active_attack,
    is_late_enough,
    measure_change,
)
from dmtl.results.scores.baseline import is_learning_alone, suggest_fairer_baseline
from dmtl.results.scores.caveats import (
    HINDSIGHT_RATIO,
    LIMITED_SHARE,
    describe_forgetting,
    describe_limited_predictions,
    name_online_unit,
)
from dmtl.results.scores.class_scores import PROBABILISTIC_LOSSES
from dmtl.results.scores.defence_table import UNSCREENED
from dmtl.results.scores.following import describe_following
from dmtl.results.scores.formatting import format_number, name_metric
from dmtl.results.scores.metric import (
    AUC,
    ONLINE_ERROR,
    WORSE_THAN_ALONE_RATIO,
    choose_default_metric,
    compute_minority_share,
    describe_rarity,
    get_online_error_alone,
)
from dmtl.results.scores.ranking import read_ranking, select_deciding_aucs
from dmtl.results.scores.reader import choose_baseline_metrics, read_baseline_metrics, read_iterates
from dmtl.results.storage.files import (
    Log,
    has_recorded_weakness,
    parse_event,
    parse_heading,
    read_first_start,
    read_rank_logs,
    read_settings,
)
from dmtl.results.storage.sites import (
    describe_absent_ranks,
    find_absent_ranks,
    find_end_event,
    has_ended,
    list_site_warnings,
    name_sites,
)
from dmtl.results.verdict.advice import advise_if_unconverged, advise_if_worse_than_alone, advise_on_neural_network
from dmtl.results.verdict.method_advice import advise_on_clusters, advise_on_disagreement, advise_on_overfitting
from dmtl.results.verdict.metrics import TEST_SETTINGS, describe_loss_rise, get_test_setting

MAX_FOLDERS = 100
"""The largest number of sibling folders that are searched for a run in which each rank learns alone."""
_GAINS = {
    "test_error": ("misclassifies fewer rows", "misclassify fewer rows"),
    AUC: ("has a higher AUC", "have a higher AUC"),
    ONLINE_ERROR: ("has a lower online error", "have a lower online error"),
}
"""The words for a gain in a metric, of one rank and of several."""

Losses = Mapping[int, Any]
"""Maps each honest rank to its training loss."""


class _Errors(NamedTuple):
    """The test errors of some ranks in one metric. Their text form is their mean."""

    metric: str
    values: list[float]

    def __str__(self) -> str:
        return format_number(sum(self.values) / len(self.values))


class _Comparison(NamedTuple):
    """The comparison of a run with learning alone in one metric."""

    line: str = ""
    """The line with the mean values, which is empty if the metric does not apply."""
    is_worse: bool = False
    """Whether the mean is clearly worse than that of learning alone."""
    finding: str = ""
    """A clause on how many ranks do better than alone."""


class Ending(NamedTuple):
    """The closing sentences on the honest ranks of a run, each of which may be empty."""

    error: str = ""
    """The line with the mean test error."""
    risen: str = ""
    """A warning if the training loss has risen much."""
    unconverged: str = ""
    """A warning if the training loss was still changing in the last third of the rounds."""
    sites: tuple[str, ...] = ()
    """Warnings on sites that were cut off or misled, or could not write their models."""
    alone: str = ""
    """The line with the error of learning alone, which the ranks have recorded."""
    following: str = ""
    """A clause on how far the ranks' neural networks followed their neighbours."""
    advice: str = ""
    """The options that may help if the run has not converged or is worse than learning alone."""
    unpersonalised: str = ""
    """The line with the error of the method's own models before personalising, in a run that has no report."""
    may_be_isolated: bool = False
    """Whether a rank has rejected all messages of its last round, so that it may have learnt alone."""
    falling: str = ""
    """A note that the training losses were still falling, where that is no reason for a warning."""
    absent: str = ""
    """A note that these sentences leave out the ranks of other hosts, or those without their last events."""
    log_loss: str = ""
    """The line that compares a classifier's log losses, since error rates hardly differ if a class is rare."""
    auc: str = ""
    """The line that compares the AUC, if classes are rare."""
    online: str = ""
    """The line with the online error of a stream, and that of learning alone."""
    disagreement: str = ""
    """A note that the ranks' models differ much, although the method is to learn one model."""
    gains: str = ""
    """A clause on how many ranks do better than alone, which also says if the run as a whole does worse."""

    def list_error_lines(self, twin: str = "") -> list[str]:
        """Return the lines with the errors of the run and of its baselines, such as that of the ``twin``."""
        lines = self.online, self.error, self.unpersonalised, self.alone, twin, self.log_loss, self.auc
        return [*filter(None, lines)]

    def list_lines(self) -> list[tuple[str, bool]]:
        """Return the closing lines of a run, each paired with a flag that is true for a warning."""
        warnings = [(text, True) for text in (self.risen or self.unconverged, *self.sites)]
        notes = self.gains, self.absent, self.disagreement, self.following, self.advice
        results = [(text, False) for text in (*self.list_error_lines(), *notes)]
        return [(text, is_warning) for text, is_warning in results + warnings if text]


def describe_folder(folder: Path) -> str:
    """Return the last line of ``dmtl run``."""
    return f"results are in {folder}; see: dmtl report {quote(str(folder))}"


def read_ending(
    folder: Path, ranks: int, byzantine: Collection[int], last_third: int = 0, should_judge_losses: bool = True
) -> Ending:
    """Return the closing sentences of a run, from the files in its folder.

    The losses should have converged from round ``last_third`` on, unless that is 0. ``should_judge_losses`` says
    whether the method lowers the training loss; only then can the course of the loss cause a warning.
    """
    config = read_settings(folder)
    logs = _read_available_logs(folder)
    absent_ranks = find_absent_ranks(folder, logs or None)  # Unreadable files raise an error, and are not absent.
    # Such a rank has died, still runs, or has events that the disk does not show yet. Its evaluations are no results.
    unended_ranks = [rank for rank, log in logs.items() if rank not in byzantine and not find_end_event(log)]
    unfinished_ranks = {*unended_ranks, *absent_ranks}
    honest_logs = {rank: log for rank, log in logs.items() if rank not in byzantine and rank not in unfinished_ranks}
    first_evaluations = _read_first_evaluations(honest_logs)
    last_evaluations = _read_last_evaluations(honest_logs)
    for rank in first_evaluations.keys() & last_evaluations.keys():
        last_evaluation = last_evaluations[rank]
        first_evaluations[rank]["alone"] = choose_baseline_metrics(
            first_evaluations[rank], last_evaluation, last_evaluation
        )
    # A method that has stopped early by itself reports how close it came to convergence.
    has_run_all_rounds = any(event.get("round") == config.get("rounds") for event in last_evaluations.values())
    earlier_evaluations = (
        _read_last_evaluations(honest_logs, last_third or 2 * config["rounds"] // 3) if has_run_all_rounds else {}
    )
    earlier_round = max(
        (event["round"] for event in earlier_evaluations.values() if isinstance(event.get("round"), int)), default=0
    )
    losses = [
        {rank: event.get("loss") for rank, event in evaluations.items()}
        for evaluations in (first_evaluations, earlier_evaluations, last_evaluations)
    ]
    aucs = _compare_aucs(first_evaluations, last_evaluations)
    errors = _compare_with_alone(first_evaluations, last_evaluations, bool(aucs.line))
    online = _compare_online_errors(config, first_evaluations, last_evaluations)
    is_worse_than_alone = online.is_worse if online.line else aucs.is_worse or errors.is_worse
    ending = Ending()
    if should_judge_losses:
        is_unbounded = has_active_attack(config) and has_recorded_weakness(folder)
        ending = judge_losses(
            config,
            losses[0],
            losses[1],
            losses[2],
            has_run_all_rounds and bool(last_third),
            earlier_round,
            is_unbounded,
        )
    # Under attack, a note on the models before personalising is left to the report, unless the run loses.
    advice = "" if byzantine and config.get("personalise") and not is_worse_than_alone else ending.falling
    if is_worse_than_alone:
        start = read_first_start(folder)
        is_screened = start.get("defence") not in UNSCREENED
        is_directed = set(start.get("sources", ())) != set(start.get("targets", ()))
        # A method that has not converged cannot be blamed yet, but no number of rounds replaces a defence.
        if (byzantine and not is_screened) or not (ending.falling or ending.unconverged):
            advice = advise_if_worse_than_alone(config, bool(byzantine), is_screened, is_directed) or advice
        elif not byzantine:
            advice = f"{advice} {advise_if_unconverged(config, is_directed)}".strip()
    if is_complete := len(last_evaluations) == ranks:
        evaluations = list(last_evaluations.values())
        baselines = [read_baseline_metrics(first_evaluations.get(rank, {})) for rank in last_evaluations]
        if finding := advise_on_clusters(config, evaluations) or advise_on_overfitting(config, evaluations, baselines):
            # More rounds mend neither a missing split nor overfitting, but the models of 'ifca' may still need them.
            advice = advice if config["algorithm"]["name"] == "ifca" else advice.removeprefix(ending.falling).strip()
            advice = f"{finding} {advice}".strip()
    baseline_folders = [] if errors.line else _find_baselines(folder, config)
    error_line, is_worse_than_baseline = _describe_mean_error(
        _collect_errors(last_evaluations), baseline_folders, config, ranks, byzantine, unfinished_ranks
    )
    is_judged = should_judge_losses and has_run_all_rounds and not any(map(config.get, ("stop", "stream", "tune")))
    if (
        is_judged
        and not ending.unconverged
        and 0 < (interval := 2 * config["rounds"] // 3) < config.get("eval_every", 0)
    ):
        advice = f"convergence was not judged, which needs --eval-every {interval} or less. {advice}".strip()
    if is_worse_than_baseline:
        advice = f"{advice} {advise_on_neural_network(config)}".strip()
    if successes := [event["backdoor_success"] for event in last_evaluations.values() if "backdoor_success" in event]:
        error_line += f"; success of the backdoor: {sum(successes) / len(successes):.1%}"
    site_sentences = list_site_warnings(folder, with_dead=False)  # The job itself has named the dead ranks.
    following_clause, majority_warning = describe_following(
        (event.get for event in last_evaluations.values()), is_attacked=bool(byzantine)
    )
    order_warning = describe_forgetting(event.get(HINDSIGHT_RATIO) for event in last_evaluations.values())
    limit_warning = describe_limited_predictions(event.get(LIMITED_SHARE) for event in last_evaluations.values())
    return ending._replace(
        error=error_line,
        absent=_describe_left_out(absent_ranks if error_line or should_judge_losses else [], unended_ranks),
        sites=tuple(filter(None, [*site_sentences, majority_warning, limit_warning, order_warning])),
        alone=errors.line,
        following=following_clause,
        advice=advice,
        log_loss=_describe_log_loss(config, first_evaluations, last_evaluations),
        auc=aucs.line,
        online=online.line,
        gains=_describe_gains(online, aucs, errors),
        disagreement=advise_on_disagreement(config, read_iterates(folder, ranks)) if is_complete else "",
        may_be_isolated=any(map(_has_rejected_all, last_evaluations.values())),
    )


def describe_errors(
    config: Mapping[str, Any], ranks: int, byzantine: Collection[int], last_evaluations: Mapping[int, Mapping[str, Any]]
) -> list[str]:
    """Return the lines with the test errors in the last evaluations of the honest ranks, for a run without files."""
    error_line, _ = _describe_mean_error(_collect_errors(last_evaluations), (), config, ranks, byzantine, set())
    online = _compare_online_errors(config, {}, last_evaluations).line
    return Ending(
        error_line, unpersonalised=_describe_unpersonalised(last_evaluations), online=online
    ).list_error_lines()


def _describe_left_out(absent_ranks: list[int], unended_ranks: list[int]) -> str:
    """Return a note that the closing lines leave out these ranks, or an empty string if there are none."""
    clauses = []
    if unended_ranks:
        clauses.append(f"these lines leave out {name_sites(unended_ranks, {})}, whose last events are missing")
    if absent_ranks:
        clauses += [
            f"{describe_absent_ranks(absent_ranks)}, which these lines leave out",
            f"for all ranks, {COPY_ADVICE}",
        ]
    return "; ".join(clauses)


def _has_rejected_all(evaluation: Mapping[str, Any]) -> bool:
    """Return whether a rank had messages in the evaluated round, and rejected all of them."""
    statuses = evaluation.get("status")
    return isinstance(statuses, list) and bool(statuses) and all("rejected" in str(status) for status in statuses)


def _describe_unpersonalised(last_evaluations: Mapping[int, Mapping[str, Any]]) -> str:
    """Return the line with the mean test error before personalising, or an empty string if none was recorded."""
    metric = _collect_errors(last_evaluations).metric
    key = f"method_{metric}"
    errors = _collect_errors({rank: {metric: event[key]} for rank, event in last_evaluations.items() if key in event})
    return f"before personalising: {errors}" if errors.values else ""


def _describe_log_loss(
    config: Mapping[str, Any], first_evaluations: Mapping[int, Any], last_evaluations: Mapping[int, Any]
) -> str:
    """Return a line with a classifier's mean test log loss, or an empty string if it is unknown.

    The line adds the loss of learning alone, if all ranks have recorded it.
    """
    if (config.get("task") or {}).get("name") not in PROBABILISTIC_LOSSES:
        return ""
    test_evaluations = {rank: event for rank, event in last_evaluations.items() if "test_error" in event}
    losses: dict[str, list[Any]] = {
        "test log loss: {}": [event.get("test_loss") for event in test_evaluations.values()],
        "; {} alone": [
            read_baseline_metrics(first_evaluations.get(rank, {})).get("test_loss") for rank in test_evaluations
        ],
    }
    parts = [
        phrase.format(_Errors("test_loss", values))
        if values and all(isinstance(loss, float) for loss in values)
        else ""
        for phrase, values in losses.items()
    ]
    return "".join(parts) if parts[0] else ""


def judge_losses(
    config: Mapping[str, Any],
    first_losses: Losses,
    earlier_losses: Losses,
    last_losses: Losses,
    should_converge: bool,
    earlier_round: int = 0,
    is_unbounded: bool = False,
) -> Ending:
    """Return an ``Ending`` with at most one sentence: that the losses rose, did not converge, or were still falling.

    The training losses are those at the start, before the last third of the rounds, and at the end.

    ``should_converge`` says whether the losses should have converged in the last third, because dmtl has chosen the
    length of the run. ``earlier_round`` is the round of the ``earlier_losses``, or 0 if the run has not reached its
    last round. ``is_unbounded`` says whether the run has an attack that its defence does not bound.
    """
    if rise_warning := describe_loss_rise(config, _align_losses(first_losses, last_losses)):
        return Ending(risen=rise_warning)
    losses = _align_losses(first_losses, earlier_losses, last_losses)
    is_attacked = bool(config.get("byzantine"))
    is_private = has_epsilon(config.get("algorithm", {}))
    is_late = is_late_enough(earlier_round, config.get("rounds", 0))
    should_warn = should_converge and is_late and not config.get("personalise")
    length = config.get("planning", {}).get("trial_rounds") or config.get("rounds", 0)
    if should_warn and (
        convergence_warning := describe_unconverged(length, losses, is_attacked, is_unbounded, is_private)
    ):
        return Ending(unconverged=convergence_warning)
    # A stopping criterion reports on convergence itself, and the losses of streams and of trials are not comparable.
    is_comparable = should_converge or not any(map(config.get, ("stop", "stream", "tune")))
    if not (earlier_round and is_comparable and find_trend(losses) < 0):
        return Ending()
    models = "before personalising, the models had" if config.get("personalise") else "the models have"
    finding = f"{models} {NOT_CONVERGED}" if is_late else "the models may not have converged"
    change = measure_change(losses)
    evidence = "" if is_unbounded else f": the losses {describe_change(change)} after round {earlier_round}"
    advice = advise_on_rounds(change, is_attacked, is_unbounded=is_unbounded, is_private=is_private)
    return Ending(falling=f"{finding}{evidence}. {advice}")


def _align_losses(*evaluations: Losses) -> list[Any]:
    """Return a tuple with the losses in all ``evaluations`` for each rank that has a finite loss in all of them."""
    losses_by_rank = [tuple(evaluation.get(rank) for evaluation in evaluations) for rank in evaluations[0]]
    return [losses for losses in losses_by_rank if all(isinstance(loss, float) and isfinite(loss) for loss in losses)]


def _describe_gains(online: _Comparison, aucs: _Comparison, errors: _Comparison) -> str:
    """Return the finding in the metric that judges the run. A test error that is worse than alone is never left out."""
    deciding = online if online.line else aucs if aucs.line else errors
    if errors.is_worse and not deciding.is_worse:
        return "; ".join(filter(None, (deciding.finding, "the test error is worse than alone")))
    return deciding.finding


def _count_gains(errors: Sequence[float], alone_errors: Sequence[float], is_worse: bool, metric: str) -> str:
    """Return a clause on how many ranks have a lower error than alone, after one that says if the mean ``is_worse``."""
    total = len(errors)
    if not total:
        return ""
    count = sum(error < alone for error, alone in zip(errors, alone_errors, strict=True))
    if count == 0:
        subject = "no rank"
    elif count < total or total < 3:
        subject = f"{count:,} of {total:,} {'rank' if total == 1 else 'ranks'}"
    else:
        subject = f"all {total:,} ranks"
    singular, plural = _GAINS.get(metric, ("has a lower error", "have a lower error"))
    clause = f"{subject} {singular if count < 2 else plural}"
    return f"on average this run is worse than alone; {clause}" if is_worse else f"{clause} than alone"


def _compare_aucs(first_evaluations: Mapping[int, Any], last_evaluations: Mapping[int, Any]) -> _Comparison:
    """Return the comparison of the AUC with that of learning alone, if classes are rare."""
    rankings = {rank: read_ranking(event) for rank, event in last_evaluations.items()}
    aucs = select_deciding_aucs(rankings)
    share = compute_minority_share(ranking.counts for ranking in rankings.values())
    if not (aucs and share):
        return _Comparison()
    baselines = {rank: read_baseline_metrics(first_evaluations.get(rank, {})) for rank in aucs}
    alone = {rank: metrics[AUC] for rank, metrics in baselines.items() if AUC in metrics}
    is_worse = sum(1 - aucs[rank] for rank in alone) > WORSE_THAN_ALONE_RATIO * sum(1 - auc for auc in alone.values())
    count = _count_gains([1 - aucs[rank] for rank in alone], [1 - auc for auc in alone.values()], is_worse, AUC)
    finding = "; ".join(filter(None, (count, f"compare the AUC, since {describe_rarity(share)}")))
    return _Comparison(f"test AUC: {_format_comparison(aucs, alone)}", is_worse, finding)


def _compare_online_errors(
    config: Mapping[str, Any], first_evaluations: Mapping[int, Any], last_evaluations: Mapping[int, Any]
) -> _Comparison:
    """Return the comparison of a stream's online error with that of learning alone."""
    events = {rank: event for rank, event in last_evaluations.items() if ONLINE_ERROR in event}
    if not events:
        return _Comparison()
    errors = {rank: inf if event[ONLINE_ERROR] is None else event[ONLINE_ERROR] for rank, event in events.items()}
    alone = {}
    for rank, event in events.items():
        baseline = read_baseline_metrics(first_evaluations.get(rank, {}))
        if (error := get_online_error_alone(baseline, event.get)) is not None:
            alone[rank] = error
    unit = name_online_unit(config, next(iter(events.values())))
    is_worse = sum(errors[rank] for rank in alone) > WORSE_THAN_ALONE_RATIO * sum(alone.values())
    finding = _count_gains([errors[rank] for rank in alone], [*alone.values()], is_worse, ONLINE_ERROR)
    return _Comparison(f"mean online error ({unit}): {_format_comparison(errors, alone)}", is_worse, finding)


def _format_comparison(values: Mapping[int, float], alone: Mapping[int, float]) -> str:
    """Return the mean of a metric beside that of learning alone, which only some of the ranks may have recorded."""
    text = format_number(fmean(values.values()))
    if alone:
        text += f"; {format_number(fmean(alone.values()))} alone"
    if 0 < len(alone) < len(values):
        text += f" on {len(alone)} ranks, where this run has {format_number(fmean(values[rank] for rank in alone))}"
    return text


def _compare_with_alone(
    first_evaluations: Mapping[int, Any], last_evaluations: Mapping[int, Any], has_rare_classes: bool
) -> _Comparison:
    """Return the comparison of the test error with that of learning alone, which the ranks have recorded.

    It is empty if no comparable error was recorded. With rare classes, a higher error rate counts only if the
    log loss is higher too.
    """
    baselines = {
        rank: baseline
        for rank in last_evaluations
        if (baseline := read_baseline_metrics(first_evaluations.get(rank, {})))
    }
    baseline_errors = _collect_errors(baselines)
    run_errors = _collect_errors({rank: last_evaluations[rank] for rank in baselines})
    if not baseline_errors.values or (run_errors.metric, len(run_errors.values)) != (
        baseline_errors.metric,
        len(baseline_errors.values),
    ):
        return _Comparison()
    text = f"learning alone: {baseline_errors}"
    if len(baselines) < len(_collect_errors(last_evaluations).values):
        text += f", on {len(baselines)} of these ranks, where this run has {run_errors}"
    is_worse = not sum(run_errors.values) <= WORSE_THAN_ALONE_RATIO * sum(baseline_errors.values)
    if is_worse and has_rare_classes:
        run_loss = sum(last_evaluations[rank].get("test_loss") or inf for rank in baselines)
        is_worse = not run_loss <= sum(baseline.get("test_loss", 0) for baseline in baselines.values())
    finding = _count_gains(run_errors.values, baseline_errors.values, is_worse, run_errors.metric)
    return _Comparison(text, is_worse, finding)


def _describe_mean_error(
    run_errors: _Errors,
    baseline_folders: Iterable[Path],
    config: Mapping[str, Any],
    ranks: int,
    byzantine: Collection[int],
    unfinished_ranks: set[int],
) -> tuple[str, bool]:
    """Return a line with the honest ranks' mean test error, and whether the run is worse than a baseline run.

    The line is empty if the error is unknown. ``baseline_folders`` are folders of runs on the same data in which each
    rank learns alone. The line includes the error of the first comparable one, and fair baselines come first.
    """
    if not run_errors.values:
        return "", False
    honest_count = ranks - len(byzantine)
    # Errors may be missing: only a part of very many ranks is read, and other machines may have their own disks.
    count_prefix = f"{len(run_errors.values)} of " if len(run_errors.values) < honest_count else ""
    noun = "ranks" if honest_count > 1 else "rank"
    subject = f"{count_prefix}{honest_count} honest {noun}" if byzantine else f"{count_prefix}{honest_count} {noun}"
    text = f"mean {name_metric(run_errors.metric)} of {subject}"
    if config.get("test_set") == "common":
        text += " on the common test set"
    if is_learning_alone(config):
        return f"{text}, each alone: {run_errors}", False
    text += f": {run_errors}"
    for folder in sorted(baseline_folders, key=lambda path: suggest_fairer_baseline(read_settings(path), config)):
        logs = _read_available_logs(folder)
        last_evaluations = _read_last_evaluations(
            {rank: log for rank, log in logs.items() if rank not in byzantine and rank not in unfinished_ranks}
        )
        baseline_errors = _collect_errors(last_evaluations)
        if (baseline_errors.metric, len(baseline_errors.values)) == (
            run_errors.metric,
            len(run_errors.values),
        ) and has_ended(folder, last_evaluations):
            fairer_options = suggest_fairer_baseline(read_settings(folder), config)
            text += f"; each alone: {baseline_errors} ({folder})"
            is_worse = sum(run_errors.values) > WORSE_THAN_ALONE_RATIO * sum(baseline_errors.values)
            return f"{text}; a fairer baseline is {fairer_options}" if fairer_options else text, is_worse
    return text, False


def _find_baselines(folder: Path, config: Mapping[str, Any]) -> Iterator[Path]:
    """Yield the sibling folders of ``folder`` with runs in which each rank learns alone, on the same test rows."""
    for path in sorted(folder.parent.glob("*/config.toml"))[:MAX_FOLDERS]:
        try:
            settings = read_settings(path.parent)
        except (NewerFormatError, UnreadableError):  # A folder beside this one is no reason to fail.
            continue
        has_same_test_rows = all(
            get_test_setting(settings, key) == get_test_setting(config, key) for key in TEST_SETTINGS
        )
        if (
            has_same_test_rows
            and is_learning_alone(settings)
            and _identify_rank_order(settings) == _identify_rank_order(config)
        ):
            yield path.parent


def _identify_rank_order(config: Mapping[str, Any]) -> object:
    """Return a value that is equal for runs on the same data in which each task has the same rank and test rows."""
    if has_former_order(config) or config.get("rank_order") == "nodes":
        return has_former_order(config), config.get("topology")
    return None


def _collect_errors(evaluations: Mapping[int, Mapping[str, Any]]) -> _Errors:
    """Return each rank's test error in the first of ``METRICS`` that any evaluation has; null becomes NaN."""
    events = evaluations.values()
    metric = choose_default_metric({name for event in events for name in event})
    values = [event[metric] for event in events if metric in event]
    return _Errors(metric, [float("nan") if value is None else float(value) for value in values])


def _read_available_logs(folder: Path) -> dict[int, Log]:
    """Return the log of each rank, or an empty dictionary if the files cannot be read."""
    try:
        return read_rank_logs(folder)
    except (OSError, ResultsError):
        return {}


def _find_evaluation(lines: Iterable[bytes], max_round: float = inf) -> dict[str, Any]:
    """Return the first of the evaluations in these lines that is not after ``max_round``, or an empty dictionary."""
    for line in lines:
        heading = parse_heading(line)
        if heading.event == "round" and (heading.round or 0) <= max_round and (evaluation := parse_event(line)):
            return evaluation
    return {}


def _read_first_evaluations(logs: Mapping[int, Log]) -> dict[int, dict[str, Any]]:
    """Return each rank's evaluation of round 0, with the latest baseline of its 'start' events under 'alone'."""
    evaluations = {}
    for rank, log in logs.items():
        if evaluation := _find_evaluation(log.lines, 0):
            events = (parse_event(line) for line in reversed(log.lines) if parse_heading(line).event == "start")
            start = next((event for event in events if event and "alone" in event), {})
            evaluations[rank] = evaluation | {"alone": start.get("alone", {})}
    return evaluations


def _read_last_evaluations(logs: Mapping[int, Log], max_round: float = inf) -> dict[int, dict[str, Any]]:
    """Return each rank's last evaluation up to ``max_round``, with 'alone' and 'test_ranking' of its 'end' event."""
    evaluations = {}
    for rank, log in logs.items():
        if evaluation := _find_evaluation(reversed(log.lines), max_round):
            end = find_end_event(log)
            evaluations[rank] = evaluation | {"alone": end.get("alone", {}), "test_ranking": end.get("test_ranking")}
    return evaluations
