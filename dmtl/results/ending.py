"""What a run has reached, in a sentence or two for the end of its output."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from math import inf, isfinite
from pathlib import Path
from typing import Any, NamedTuple

from dmtl._inputs.files import open_regular
from dmtl.core.errors import ResultsError
from dmtl.experiment._planner.rank_order import has_former_order
from dmtl.experiment.termination import NOT_CONVERGED, describe_change, describe_unconverged, find_trend, measure_change
from dmtl.formats._run_files import LARGEST_EVENTS, choose_files
from dmtl.formats.numbers import NewerFormatError
from dmtl.results._absent_ranks import COPY_ADVICE, describe_absent_ranks, find_absent_ranks
from dmtl.results._advice import advise_on_loss, advise_on_network, advise_on_strength
from dmtl.results._defence_table import UNSCREENED
from dmtl.results._following import describe_following
from dmtl.results._limited_counts import LIMITED_SHARE, describe_limited_tests
from dmtl.results._model.class_scores import PROBABILISTIC_LOSSES
from dmtl.results._sites import has_ended, site_warnings
from dmtl.results.baseline import better_baseline, learns_alone
from dmtl.results.files import first_start, owner, parse_event, read_settings
from dmtl.results.report.formatting import name_metric, number
from dmtl.results.report.metrics import METRICS, TEST_SETTINGS, describe_rise, get_test_setting
from dmtl.results.report.reader import read_alone

__all__ = ["Ending", "describe_errors", "describe_folder", "judge_losses", "read_ending"]

MOST = 2**24
"""bytes at either end of a file of events in which evaluations are looked for: those of some 20,000 ranks"""
MOST_FOLDERS = 100
"""folders beside that of the run in which a run without cooperation is looked for"""
_LOST = 1.02
"""times the error of learning alone above which a run has lost to it"""

Losses = Mapping[int, Any]
"""honest rank -> its training loss"""


class _Errors(NamedTuple):
    metric: str
    values: list[float]

    def __str__(self) -> str:
        return number(sum(self.values) / len(self.values))


class Ending(NamedTuple):
    """Sentences on the honest ranks, each of which may be empty."""

    error: str = ""
    """their mean test error"""
    risen: str = ""
    """a warning if their training loss has risen much"""
    unconverged: str = ""
    """a warning if it has still changed in the last third"""
    sites: tuple[str, ...] = ()
    """warnings on sites that were cut off or misled, or could not write their models"""
    alone: str = ""
    """the error of their recorded baseline"""
    following: str = ""
    """how far their networks followed the neighbours"""
    advice: str = ""
    """what may help, if the run has not converged or has lost to learning alone"""
    unpersonalised: str = ""
    """the error of the method's own models, in a run that has personalised them"""
    may_be_isolated: bool = False
    """whether a rank has rejected all messages of its last round, so that it may have learnt alone"""
    falling: str = ""
    """that the training losses were still falling, where that is no reason for a warning"""
    absent: str = ""
    """that these sentences leave out the ranks of other hosts"""
    log_loss: str = ""
    """the same comparison for predicted probabilities, since error rates hardly differ if a class is rare"""

    def list_figures(self) -> list[str]:
        """Return the lines with the errors of the run and of what it is compared with."""
        return [text for text in (self.error, self.unpersonalised, self.alone, self.log_loss, self.absent) if text]

    def lines(self) -> list[tuple[str, bool]]:
        """Return the closing lines of a run, each with whether it is a warning."""
        warnings = [(text, True) for text in (self.risen or self.unconverged, *self.sites)]
        results = [(text, False) for text in (*self.list_figures(), self.following, self.advice)]
        return [(text, warning) for text, warning in results + warnings if text]


def describe_folder(folder: Path) -> str:
    """Return the last line of ``dmtl run``."""
    return f"results are in {folder}; see: dmtl report {folder}"


def read_ending(
    folder: Path, ranks: int, byzantine: Collection[int], last_third: int = 0, judged: bool = True
) -> Ending:
    """Return what the files of a run say; losses should have converged from round ``last_third`` on, unless that is 0.

    ``judged``: whether the method lowers the training loss, so that its course may be a reason for a warning.
    """
    config = read_settings(folder)
    absent = find_absent_ranks(folder)
    dead = _find_unfinished(folder, ranks).union(absent)
    first, last = (_read_honest(folder, ranks, {*byzantine, *dead}, final) for final in (False, True))
    # A method that has ended by itself says how near it came.
    whole = any(line.get("round") == config.get("rounds") for line in last.values())
    before = _read_honest(folder, ranks, byzantine, True, last_third or 2 * config["rounds"] // 3) if whole else {}
    since = max((line["round"] for line in before.values() if isinstance(line.get("round"), int)), default=0)
    losses = [{rank: line.get("loss") for rank, line in each.items()} for each in (first, before, last)]
    alone, has_lost = _compare_with_alone(first, last)
    ending = Ending()
    if judged:
        ending = judge_losses(config, losses[0], losses[1], losses[2], whole and bool(last_third), since)
    advice = ending.falling
    if has_lost:
        start = first_start(folder)
        is_screened = start.get("defence") not in UNSCREENED
        is_directed = set(start.get("sources", ())) != set(start.get("targets", ()))
        # Nothing can be said against a method that has not converged, but no number of rounds replaces a defence.
        if (byzantine and not is_screened) or not (ending.falling or ending.unconverged):
            advice = advise_on_loss(config, bool(byzantine), is_screened, is_directed) or advice
        elif not is_directed:  # That setting also converges in far fewer rounds.
            advice = f"{advice} {advise_on_strength(config)}".strip()
    others = [] if alone else _find_baselines(folder, config)
    error, has_lost_to_other = _describe_error(_collect_errors(last), others, config, ranks, byzantine, dead)
    if has_lost_to_other:
        advice = f"{advice} {advise_on_network(config)}".strip()
    if successes := [line["backdoor_success"] for line in last.values() if "backdoor_success" in line]:
        error += f"; success of the backdoor: {sum(successes) / len(successes):.1%}"
    sites = site_warnings(folder, with_dead=False)  # The job itself has named the dead ranks.
    following, doubt = describe_following(line.get for line in last.values())
    limited = describe_limited_tests(line.get(LIMITED_SHARE) for line in last.values())
    return ending._replace(
        error=error,
        absent=_describe_absent(absent) if error or judged else "",
        sites=tuple(filter(None, [*sites, doubt, limited])),
        alone=alone,
        following=following,
        advice=advice,
        unpersonalised=_describe_unpersonalised(last),
        log_loss=_describe_log_loss(config, first, last),
        may_be_isolated=any(map(_has_rejected_all, last.values())),
    )


def describe_errors(
    config: Mapping[str, Any], ranks: int, byzantine: Collection[int], last: Mapping[int, Mapping[str, Any]]
) -> list[str]:
    """Return the lines with the test errors in the ``last`` evaluations of the honest ranks, without a folder."""
    error, _ = _describe_error(_collect_errors(last), (), config, ranks, byzantine, set())
    return Ending(error, unpersonalised=_describe_unpersonalised(last)).list_figures()


def _describe_absent(ranks: list[int]) -> str:
    return f"{describe_absent_ranks(ranks)}, which these lines leave out; for all ranks, {COPY_ADVICE}" if ranks else ""


def _has_rejected_all(evaluation: Mapping[str, Any]) -> bool:
    statuses = evaluation.get("status")
    return isinstance(statuses, list) and bool(statuses) and all("rejected" in str(status) for status in statuses)


def _describe_unpersonalised(last: Mapping[int, Mapping[str, Any]]) -> str:
    metric = _collect_errors(last).metric
    key = f"method_{metric}"
    errors = _collect_errors({rank: {metric: line[key]} for rank, line in last.items() if key in line})
    return f"before personalising: {errors}" if errors.values else ""


def _describe_log_loss(config: Mapping[str, Any], first: Mapping[int, Any], last: Mapping[int, Any]) -> str:
    """Return a classifier's log loss, and those to compare it with that are known for the same ranks."""
    if (config.get("task") or {}).get("name") not in PROBABILISTIC_LOSSES:
        return ""
    tested = {rank: line for rank, line in last.items() if "test_error" in line}
    losses: dict[str, list[Any]] = {
        "test log loss: {}": [line.get("test_loss") for line in tested.values()],
        "; {} without personalising": [line.get("method_test_loss") for line in tested.values()],
        "; {} alone": [read_alone(first.get(rank, {})).get("test_loss") for rank in tested],
    }
    parts = [
        phrase.format(_Errors("test_loss", values)) if values and all(isinstance(one, float) for one in values) else ""
        for phrase, values in losses.items()
    ]
    return "".join(parts) if parts[0] else ""


def judge_losses(
    config: Mapping[str, Any], first: Losses, before: Losses, last: Losses, should_converge: bool, since: int = 0
) -> Ending:
    """Return the warnings on losses at the start, before the last third and at the end.

    ``should_converge``: whether they should have converged in the last third, because dmtl has chosen the length of
    the run. ``since`` is the round of the losses ``before``, or 0 if the run has not reached its last round.
    """
    if risen := describe_rise(config, _align_losses(first, last)):
        return Ending(risen=risen)
    losses = _align_losses(first, before, last)
    is_judged = should_converge and not config.get("personalise")
    if is_judged and (unconverged := describe_unconverged(config["rounds"], losses)):
        return Ending(unconverged=unconverged)
    # A stopping criterion speaks for itself, and the losses of streams and of trials are not comparable.
    is_comparable = should_converge or not any(map(config.get, ("stop", "stream", "tune")))
    if not (since and is_comparable and find_trend(losses) < 0):
        return Ending()
    models = "before personalising, the models had" if config.get("personalise") else "the models have"
    change = describe_change(measure_change(losses))
    falling = f"{models} {NOT_CONVERGED}: the losses {change} after round {since}. Try more --rounds."
    return Ending(falling=falling)


def _find_unfinished(folder: Path, ranks: int) -> set[int]:
    """Return the ranks without a final state, in a run that has lost one: their last evaluation is no result."""
    try:
        files = choose_files(folder)
        if not files.has_lost_rank:
            return set()
        finished = files.results
    except (OSError, ResultsError):
        return set()
    return {rank for rank in range(ranks) if f"rank-{rank:04d}.npz" not in finished}


def _align_losses(*evaluations: Losses) -> list[Any]:
    """Return the losses in some evaluations, of each rank that has all."""
    by_rank = [tuple(each.get(rank) for each in evaluations) for rank in evaluations[0]]
    return [losses for losses in by_rank if all(isinstance(loss, float) and isfinite(loss) for loss in losses)]


def _compare_with_alone(first: Mapping[int, Any], last: Mapping[int, Any]) -> tuple[str, bool]:
    """Return a line with the error of the baseline that the ranks have recorded, and whether the run has lost to it."""
    recorded = {rank: alone for rank in last if (alone := read_alone(first.get(rank, {})))}
    theirs = _collect_errors(recorded)
    ours = _collect_errors({rank: last[rank] for rank in recorded})
    if not theirs.values or (ours.metric, len(ours.values)) != (theirs.metric, len(theirs.values)):
        return "", False
    text = f"learning alone: {theirs}"
    if len(recorded) < len(_collect_errors(last).values):
        text += f", on {len(recorded)} of these ranks, where this run has {ours}"
    if sum(ours.values) <= _LOST * sum(theirs.values):
        return text, False
    return f"{text}; this run is worse than that.", True


def _describe_error(
    ours: _Errors,
    others: Iterable[Path],
    config: Mapping[str, Any],
    ranks: int,
    byzantine: Collection[int],
    dead: set[int],
) -> tuple[str, bool]:
    """Return the mean test error of the honest ranks, empty if it is not known, and whether it loses to another run.

    With it comes what they reach alone, if there are ``others``: folders of such runs on the same data.
    """
    if not ours.values:
        return "", False
    honest = ranks - len(byzantine)
    # Of very many ranks a part is read, and other machines may have disks of their own.
    known = f"{len(ours.values)} of " if len(ours.values) < honest else ""
    noun = "ranks" if honest > 1 else "rank"
    who = f"{known}{honest} honest {noun}" if byzantine else f"{known}{honest} {noun}"
    text = f"mean {name_metric(ours.metric)} of {who}"
    if config.get("test_set") == "common":
        text += " on the common test set"
    if learns_alone(config):
        return f"{text}, each alone: {ours}", False
    text += f": {ours}"
    for other in sorted(others, key=lambda path: better_baseline(read_settings(path), config)):
        last = _read_honest(other, ranks, {*byzantine, *dead}, final=True)
        theirs = _collect_errors(last)
        if (theirs.metric, len(theirs.values)) == (ours.metric, len(ours.values)) and has_ended(other, last):
            better = better_baseline(read_settings(other), config)
            text += f"; each alone: {theirs} ({other})"
            has_lost = sum(ours.values) > _LOST * sum(theirs.values)
            return f"{text}; a fairer baseline is {better}" if better else text, has_lost
    return text, False


def _find_baselines(folder: Path, config: Mapping[str, Any]) -> Iterator[Path]:
    """Yield the folders of runs without cooperation beside ``folder``, on the same test rows."""
    for path in sorted(folder.parent.glob("*/config.toml"))[:MOST_FOLDERS]:
        try:
            settings = read_settings(path.parent)
        except NewerFormatError:  # A folder beside this one is no reason to fail.
            continue
        same = all(get_test_setting(settings, key) == get_test_setting(config, key) for key in TEST_SETTINGS)
        if same and learns_alone(settings) and _identify_order(settings) == _identify_order(config):
            yield path.parent


def _identify_order(config: Mapping[str, Any]) -> object:
    """Return a value that is equal for runs on the same data in which each task has the same rank and test rows."""
    if has_former_order(config) or config.get("rank_order") == "nodes":
        return has_former_order(config), config.get("topology")
    return None


def _collect_errors(evaluations: Mapping[int, Mapping[str, Any]]) -> _Errors:
    """Return the test errors in these evaluations, one of each rank."""
    lines = evaluations.values()
    metric = next((name for name in METRICS if any(name in line for line in lines)), "")
    values = [line[metric] for line in lines if metric in line]
    return _Errors(metric, [float("nan") if value is None else float(value) for value in values])


def _read_honest(
    folder: Path, ranks: int, byzantine: Collection[int], final: bool, until: float = inf
) -> dict[int, dict[str, Any]]:
    """Return the ``final`` evaluation of each honest rank ``until`` a round, or that of round 0; none on errors."""
    evaluations: dict[int, dict[str, Any]] = {}
    try:
        for path, rank in choose_files(folder).events.items():
            for whose, line in _read_evaluations(path, rank, ranks, final, until).items():
                # A rank that has resumed on another host has evaluations in several files.
                is_latest = (line.get("time") or 0) >= (evaluations.get(whose, {}).get("time") or 0)
                if is_latest and (final or line.get("round") == 0):
                    evaluations[whose] = line
    except (OSError, ResultsError):
        return {}
    return {rank: line for rank, line in sorted(evaluations.items()) if rank not in byzantine}


def _read_evaluations(path: Path, rank: int, ranks: int, final: bool, until: float) -> dict[int, dict[str, Any]]:
    """Return the ``final`` or else the first evaluation of each rank in the file of one ``rank``, or of a host: -1.

    The first comes with the baseline of the rank's start.
    """
    with open_regular(path, LARGEST_EVENTS) as file:
        file.seek(max(0, file.seek(0, 2) - MOST) if final else 0)
        lines = file.read(MOST).split(b"\n")
    evaluations: dict[int, dict[str, Any]] = {}
    baselines = {}
    for line in reversed(lines) if final else lines:
        if len(evaluations) == (ranks if rank < 0 else 1):
            break
        whose = owner(line) if rank < 0 else rank
        if not final and b'"alone": ' in line and (start := parse_event(line)):
            baselines[whose] = start.get("alone")
        if whose not in evaluations and whose >= 0 and b'"event": "round"' in line and (event := parse_event(line)):
            round = event.get("round")
            if not (isinstance(round, int) and round > until):
                evaluations[whose] = event | {"alone": baselines.get(whose, {})}
    return evaluations
