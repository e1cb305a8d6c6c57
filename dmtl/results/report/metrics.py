"""Computes the results of runs from the files of their ranks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf, isnan
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import visible
from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.experiment._planner.rank_order import has_former_order
from dmtl.experiment.config import OPEN_END, Config
from dmtl.experiment.registry import BUILTIN, find
from dmtl.experiment.termination import describe_change, find_trend, measure_change
from dmtl.results._defence import read_defence, read_screen
from dmtl.results._following import describe_following
from dmtl.results._limited_counts import LIMITED_SHARE, describe_limited_tests
from dmtl.results._model.class_scores import PROBABILISTIC_LOSSES, pool_calibration
from dmtl.results._sampled_rows import SAMPLED_ROWS
from dmtl.results._sites import site_warnings
from dmtl.results.baseline import better_baseline, learns_alone
from dmtl.results.report.formatting import join_names
from dmtl.results.report.message_status import count_status
from dmtl.results.report.reader import Column, RankRun, Run, spec_text
from dmtl.results.report.stream import online
from dmtl.results.report.summary import Classes, Outcome, RunReport, Series, difference, identify_tasks, mean

__all__ = ["METRICS", "compare", "compute_series", "describe_rise", "measure_unconverged", "metric", "summarise"]

METRICS = ("test_deviance", "test_error", "test_rmse", "test_loss")
"""the error of a run is the first of these that its ranks report"""

_RISEN = 2.0
"""times the first mean loss above which a run gets a warning; a smaller rise may be the noise of mini-batches"""
TEST_SETTINGS = ("data", "tasks", "partition", "shift", "test", "test_set", "seed", "ranks", "shared_rows")
"""settings that two runs must share, or their errors are not of the same tasks and test rows"""
TRAINING_SETTINGS = ("held_out", "standardise")
"""settings that change what a rank learns from, and not what it is tested on"""
_ORDER = "the order of their tasks"
_READING_RULES = ("by_codes", "guessed", "labelled", "min_count", "min_groups", "named_task", "revised")


def compare(runs: Sequence[Run], names: Sequence[str] = ()) -> tuple[list[RunReport], list[str]]:
    """Return the results of all runs, each compared with the local baseline that fits it best, and all warnings."""
    warnings = [warning for run in runs for warning in run.warnings]
    warnings += [f"{run.folder}: {sentence}" for run in runs for sentence in site_warnings(run.folder)]
    names = names or _name_runs(runs)
    baselines = [number for number, run in enumerate(runs) if learns_alone(run.config) and not _has_failed(run)]
    summaries = []
    others: dict[str, list[str]] = {}  # These runs are tested on other rows than their baselines.
    for number, run in enumerate(runs):
        chosen = min((_distance(runs[other], run), other) for other in baselines)[1] if baselines else 0
        if differ := _find_test_differences(runs[chosen], run):
            others[names[number]] = differ
        reference = runs[chosen] if baselines and number not in baselines else None
        summary = summarise(run, reference)
        if summary.online and summary.online.no_regret:
            warnings.append(f"{names[number]}: the regret is unknown, because {summary.online.no_regret}.")
        summaries.append(
            replace(summary, name=names[number], baseline=names[chosen] if reference else summary.baseline)
        )
    named = dict(zip(names, runs, strict=True))
    risen = {name: text for name, run in named.items() if (text := describe_rise(run.config, _losses(run)))}
    warnings += [f"{name}: {text}" for name, text in risen.items()]
    doubts = {name: describe_following(rank.last for rank in run.honest)[1] for name, run in named.items()}
    warnings += [f"{name}: {text}" for name, text in doubts.items() if text]
    for name, run in named.items():
        if limited := describe_limited_tests(rank.last(LIMITED_SHARE) for rank in run.honest):
            warnings.append(f"{name}: {limited}")
        if sampled := sum((rank.last(SAMPLED_ROWS) or 0) > 0 for rank in run.honest):
            warnings.append(
                f"{name}: the errors of {sampled} of {len(run.honest)} honest ranks are scored on samples of the test "
                "rows, because they have not reached the last round."
            )
    ended = {name: run for name, run in named.items() if name not in risen and run.config.get("rounds") != OPEN_END}
    moving = {name: share for name, run in ended.items() if (share := measure_unconverged(run))}
    if moving:
        farthest = max(moving, key=lambda name: abs(moving[name]))
        losses = f"the training losses of {farthest}" if len(moving) > 1 else "the training losses"
        stage = " before personalising" if any(named[name].config.get("personalise") for name in moving) else ""
        warnings.append(
            f"{join_names(list(moving))} had not converged{stage}: {losses} {describe_change(moving[farthest])} "
            f"in the last third. Try more --rounds."
        )
    if others:
        settings = ", ".join(
            key for key in (*TEST_SETTINGS, _ORDER) if any(key in differ for differ in others.values())
        )
        compared = join_names([*others, names[baselines[0] if baselines else 0]])
        warnings.append(
            f"{compared} differ in {settings}: they are not tested on the same rows, so comparing their errors says "
            f"little about the methods."
        )
    return summaries, warnings


def summarise(run: Run, baseline: Run | None = None) -> RunReport:
    """Return the results of one run; gains are against ``baseline``, a run without messages, or the recorded one."""
    outcomes = _outcomes(run, baseline)
    honest = [outcome for outcome in outcomes if not outcome.byzantine]
    measured = [outcome for outcome in honest if outcome.error is not None]
    worst = max(measured, key=_badness, default=None)
    gains = [outcome.gain for outcome in honest if outcome.gain is not None]
    series = compute_series(run)
    unpersonalised_metric = f"method_{metric(run)}"
    return RunReport(
        name=visible(run.folder.name),
        folder=str(run.folder),
        algorithm=spec_text(run.config.get("algorithm")),
        features=spec_text(run.config.get("features")),
        screen=_name_screens(run),
        attack=_name_attacks(run),
        byzantine=len(run.byzantine),
        ranks=run.size,
        missing=run.size - len(run.ranks),
        rounds=run.config.get("rounds"),
        held_out=run.config.get("held_out"),
        test_set=get_test_setting(run.config, "test_set"),
        reached=min(rank.round for rank in run.ranks),
        metric=metric(run),
        error=mean(outcome.error for outcome in measured),
        worst=worst.error if worst else None,
        worst_rank=worst.rank if worst else None,
        loss=mean(outcome.loss for outcome in honest),
        baseline=baseline.folder.name if baseline else "learning alone" if gains else None,
        gain=mean(gains),
        improved=sum(gain > 0 for gain in gains) if gains else None,
        worsened=sum(not gain >= 0 for gain in gains) if gains else None,  # A diverged rank has the gain NaN.
        disagreement=next((value for value in reversed(series.disagreement) if not isnan(value)), None),
        consensus_error=_consensus_error(run),
        trust_honest=_mean_trust(run, byzantine=False),
        trust_byzantine=_mean_trust(run, byzantine=True),
        message_status=count_status(run),
        rejected=int(sum(np.nansum(rank.table.get("rejected", ())) for rank in run.honest)),
        bytes_per_rank=mean(rank.last("bytes") for rank in run.honest),
        bytes_per_link=_bytes_per_link(run),
        seconds=max(rank.seconds for rank in run.ranks),
        outcomes=outcomes,
        series=series,
        online=online(run),
        classes=_summarise_classes(run, honest),
        defence=read_defence(run.folder),
        following=describe_following(rank.last for rank in run.honest)[0],
        unpersonalised_error=mean(rank.last(unpersonalised_metric) for rank in run.honest),
        backdoor_success=mean(rank.last("backdoor_success") for rank in run.honest),
    )


def metric(run: Run) -> str:
    """Return the first of METRICS that an honest rank reports; empty if there is none."""
    return next((name for name in METRICS if any(name in rank.table for rank in run.honest)), "")


def describe_rise(config: Mapping[str, Any], losses: Sequence[tuple[float, float]]) -> str:
    """Return a warning if training has made the models much worse; else nothing.

    ``losses`` are the first and the last training loss of each honest rank. The first says nothing where the rows are a
    stream, or where the run starts from trained models: it may have good reason to leave them. The last is not that of
    the final models where these are personalised.
    """
    if not losses or any(map(config.get, ("stream", "start_from", "personalise"))) or not _minimises(config):
        return ""
    first, last = (sum(each) / len(losses) for each in zip(*losses, strict=True))
    if not 0 < _RISEN * first < last:
        return ""
    return (
        f"the mean training loss rose from {first:.3g} to {last:.3g}, so the models are worse than untrained ones. "
        f"Lower the step size, the momentum or the strength; against an attack give a --screen."
    )


def _has_failed(run: Run) -> bool:
    return all(rank.failed for rank in run.ranks)


def _minimises(config: Mapping[str, Any]) -> bool:
    """Return whether the method of a run lowers the training loss; one that takes a posterior mean does not."""
    spec = config.get("algorithm")
    name = spec.get("name") if isinstance(spec, Mapping) else None
    if name == "laplacian" and config["algorithm"].get("strength") == "auto":
        return False
    known = isinstance(name, str) and name in BUILTIN["algorithm"]  # A report imports nobody's code.
    method = find("algorithm", str(name)) if known else object
    if issubclass(method, Screenable):
        return not config["algorithm"].get("screened")
    return getattr(method, "planned_rounds", 0) == 0


def _losses(run: Run) -> list[tuple[float, float]]:
    """Return the first and the last training loss of the honest ranks that were evaluated before round 0."""
    tables = [rank.table for rank in run.honest if len(rank.table.get("loss", ())) and rank.round > 0]
    return [(float(table["loss"][0]), float(table["loss"][-1])) for table in tables if table["round"][0] == 0]


def measure_unconverged(run: Run) -> float:
    """Return the relative change of the honest ranks' losses in the last third, or 0 if they have converged.

    It is also 0 for streams, and where settings were chosen: the last third has other ones.
    """
    if run.config.get("stream") or run.config.get("tune") or not _minimises(run.config):
        return 0.0
    losses = list[list[float]]()
    for rank in run.honest:
        rounds = rank.table.get("round", np.zeros(0))
        loss = rank.table.get("loss", np.zeros(0))
        if len(rounds) == len(loss) > 1:
            curve = loss[[0, np.searchsorted(rounds, rounds[-1] * 2 / 3, side="right") - 1, -1]]
            if np.isfinite(curve).all():
                losses.append(curve.tolist())
    trend = find_trend(losses)
    if run.config.get("personalise") and trend > 0:  # The last step does not follow a model that drifts away.
        return 0.0
    return measure_change(losses) if trend else 0.0


def _name_runs(runs: Sequence[Run]) -> list[str]:
    """Return the names of the runs: those of their folders where they have none or share one, or else the paths."""
    given = [str(run.config.get("name") or "") for run in runs]
    names = [
        run.folder.name if name in ("", Config().name, "fit") else name for run, name in zip(runs, given, strict=True)
    ]
    for other in (lambda run: run.folder.name, lambda run: str(run.folder)):
        count = Counter(names)
        names = [other(run) if count[name] > 1 else name for run, name in zip(runs, names, strict=True)]
    return names


def _find_differences(one: Run, other: Run, keys: Sequence[str]) -> list[str]:
    """Return which of the settings ``keys`` differ; none if a configuration is missing."""
    both = one.config and other.config
    return [key for key in keys if _setting(one, key) != _setting(other, key)] if both else []


def _find_test_differences(one: Run, other: Run) -> list[str]:
    """Return why two runs are not tested on the same rows."""
    if "nodes" in (one.config.get("rank_order"), other.config.get("rank_order")):  # Such a run does not draw by rank.
        is_reordered = has_former_order(one.config) or has_former_order(other.config)
    else:
        is_reordered = any(rank != match for rank, match in _match_ranks(one, other).items())
    return _find_differences(one, other, TEST_SETTINGS) or [_ORDER] * is_reordered


def _match_ranks(one: Run, other: Run) -> dict[int, int]:
    """Map the ranks of one run to those of the same tasks in the other."""
    keys, other_keys = (identify_tasks({rank.rank: rank.label for rank in run.ranks}) for run in (one, other))
    other_ranks = {key: rank for rank, key in other_keys.items()}
    return {rank: other_ranks[key] for rank, key in keys.items() if key in other_ranks}


def get_test_setting(config: Mapping[str, Any], key: str) -> Any:
    """Return a stored setting. Runs from before the choice of a test set were scored on each rank's own."""
    return config.get(key, "own" if key == "test_set" else None)


def _setting(run: Run, key: str) -> Any:
    """Return a setting without empty values and rules of reading, which change no row of a clean table."""
    value = get_test_setting(run.config, key)
    if not isinstance(value, Mapping):
        return value
    return {name: one for name, one in value.items() if name not in _READING_RULES and one != ""}


def _distance(baseline: Run, run: Run) -> tuple[bool, ...]:
    """Return a key that is least for the baseline that fits a run best: same test rows and features, then strongest."""
    if _find_test_differences(baseline, run):
        return (True,)
    features, training = (bool(_find_differences(baseline, run, keys)) for keys in (("features",), TRAINING_SETTINGS))
    return False, features, bool(better_baseline(baseline.config, run.config)), training


def _name_screens(run: Run) -> str:
    """Return the screens that have run, with their settings."""
    specs = [spec_text(spec) for spec in run.config.get("screen", [])]
    names = "+".join(spec["name"] for spec in run.config.get("screen", []))
    used = visible(read_screen(run.config, run.ranks[0].start))
    return used.removesuffix(names) + "+".join(specs) if used.endswith(names) else used


def _name_attacks(run: Run) -> str:
    groups = run.config.get("byzantine", [])
    attacks = [spec_text(group.get(kind)) for group in groups for kind in ("attack", "poison")]
    return " ".join(dict.fromkeys(filter(None, attacks)))


def _badness(outcome: Outcome) -> float:
    """Return a key that orders errors, NaN as the highest."""
    return inf if outcome.error is None or isnan(outcome.error) else outcome.error


def _outcomes(run: Run, baseline: Run | None) -> tuple[Outcome, ...]:
    name = metric(run)
    before = {rank.rank: rank.alone.get(name) for rank in run.honest}
    log_losses_before = {rank.rank: rank.alone.get("test_loss") for rank in run.honest}
    if baseline:
        matches = _match_ranks(baseline, run)
        alone = {matches[rank.rank]: rank for rank in baseline.honest if rank.rank in matches}
        before = {number: rank.last(name) for number, rank in alone.items()}
        log_losses_before = {number: _log_loss(baseline, rank) for number, rank in alone.items()}

    def outcome(rank: RankRun) -> Outcome:
        byzantine = rank.rank in run.byzantine
        if rank.rank in run.dead:
            return Outcome(rank.rank, rank.label, byzantine, None, None, None, dead=True)
        error = rank.last(name)
        log_loss = _log_loss(run, rank)
        return Outcome(
            rank.rank,
            rank.label,
            byzantine,
            error,
            rank.last("loss"),
            gain=None if byzantine else difference(before.get(rank.rank), error),
            log_loss=log_loss,
            log_loss_gain=None if byzantine else difference(log_losses_before.get(rank.rank), log_loss),
            auc=rank.class_scores.auc if rank.class_scores else None,
        )

    return tuple(outcome(rank) for rank in run.ranks)


def _log_loss(run: Run, rank: RankRun) -> float | None:
    """Return a rank's log loss on its test rows; None unless it predicts the probabilities of classes."""
    loss = (run.config.get("task") or {}).get("name")
    return rank.last("test_loss") if loss in PROBABILISTIC_LOSSES and "test_error" in rank.table else None


def _summarise_classes(run: Run, honest: Sequence[Outcome]) -> Classes | None:
    log_loss = mean(outcome.log_loss for outcome in honest)
    if log_loss is None:
        return None
    gains = [outcome.log_loss_gain for outcome in honest if outcome.log_loss_gain is not None]
    parts = [rank.class_scores.calibration for rank in run.honest if rank.class_scores]
    calibration = pool_calibration(parts) if parts else None
    return Classes(
        log_loss=log_loss,
        gain=mean(gains),
        improved=sum(gain > 0 for gain in gains) if gains else None,
        worsened=sum(not gain >= 0 for gain in gains) if gains else None,
        auc=mean(outcome.auc for outcome in honest),
        calibration_error=calibration.error if calibration else None,
        calibration=calibration.curve if calibration else (),
    )


def _links(run: Run, rank: RankRun, byzantine: bool) -> NDArray[np.bool_]:
    """Return which of a rank's in-neighbours are Byzantine, or are honest, (k,); dead ones are neither."""
    kinds = [(source in run.byzantine) is byzantine and source not in run.dead for source in rank.sources]
    return np.array(kinds, dtype=bool)


def _mean_trust(run: Run, byzantine: bool) -> float | None:
    """Return the mean trust of honest ranks in Byzantine or honest neighbours; None before the first messages."""
    ranks = [rank for rank in run.honest if rank.communicates and rank.round > 0]
    trust = [value for rank in ranks for value in rank.trust[_links(run, rank, byzantine)] if np.isfinite(value)]
    return mean(map(float, trust))


def _consensus_error(run: Run) -> float | None:
    """Return the root mean square distance of honest models to their mean; None if sizes differ or none is saved."""
    models = [rank.model for rank in run.honest if rank.model is not None]
    if not models or len({model.shape for model in models}) > 1:
        return None
    matrix = np.stack(models)
    with np.errstate(all="ignore"):  # A diverged model may overflow.
        return float(np.sqrt(np.mean(np.sum((matrix - matrix.mean(axis=0)) ** 2, axis=1))))


def _bytes_per_link(run: Run) -> float | None:
    """Return the mean bytes on a link of an honest rank in a round: those of one message if the graph is fixed."""
    messages = sum(len(rank.targets) * max(rank.round, 0) for rank in run.honest)
    return sum(rank.last("bytes") or 0.0 for rank in run.honest) / messages if messages else None


def compute_series(run: Run) -> Series:
    """Return the loss, the error and the disagreement of the honest ranks by round."""
    name = metric(run)
    rounds = sorted({int(number) for rank in run.honest for number in rank.table.get("round", ())})
    squares = [_square_distances(run, rank) for rank in run.honest]
    columns = [_mean_by_round(run, rounds, [rank.table.get(key) for rank in run.honest]) for key in ("loss", name)]
    disagreement = np.sqrt(_mean_by_round(run, rounds, squares))
    loss, error, distance = (tuple(column.tolist()) for column in (*columns, disagreement))
    sizes = np.nan_to_num(_mean_by_round(run, rounds, [rank.table.get(SAMPLED_ROWS) for rank in run.honest]))
    return Series(tuple(rounds), loss, error, distance, tuple(sizes.tolist()))


def _square_distances(run: Run, rank: RankRun) -> Column | None:
    """Return squared distances to the honest neighbours (e, k'); NaN where no message was received."""
    if not {"distance", "age"} <= rank.table.keys():
        return None
    received = rank.table["age"] >= 0
    with np.errstate(over="ignore"):  # The means leave infinity out.
        squares = np.where(received, rank.table["distance"] ** 2, np.nan)
    return squares[:, _links(run, rank, byzantine=False)]


def _mean_by_round(run: Run, rounds: Sequence[int], columns: Sequence[Column | None]) -> Column:
    """Return the mean per round over the finite entries of all honest ranks; NaN where there are none."""
    row_of = {number: row for row, number in enumerate(rounds)}
    total = np.zeros(len(rounds))
    count = np.zeros(len(rounds))
    for rank, column in zip(run.honest, columns, strict=True):
        if column is None:
            continue
        rows = [row_of[int(number)] for number in rank.table["round"]]
        wide = column.reshape(len(column), -1) if column.size else np.empty((len(column), 0))
        finite = np.isfinite(wide)
        total[rows] += np.where(finite, wide, 0).sum(axis=1)
        count[rows] += finite.sum(axis=1)
    mean: Column = np.divide(total, count, out=np.full(len(rounds), np.nan), where=count > 0)
    return mean
