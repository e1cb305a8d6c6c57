"""The findings of a report in words: which ranks gain by cooperation, and the outcome of an attack.

A local baseline is a run in which each rank learns alone. A rank gains if its error is lower than in that run.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean

from dmtl.inputs.text import add_nodes, escape_controls
from dmtl.results.scores.baseline import (
    BEST_ALONE,
    advise_baseline,
    choose_baseline,
    is_learning_alone,
    suggest_fairer_baseline,
)
from dmtl.results.scores.defence_table import Defence
from dmtl.results.scores.formatting import MANY_RUNS, format_number, join_names, name_metric
from dmtl.results.scores.metric import describe_rarity
from dmtl.results.scores.reader import Run
from dmtl.results.scores.summary import Online, RunReport, average_known
from dmtl.results.storage.files import convert_or_default, parse_event, read_rank_logs
from dmtl.results.verdict.harm import average_deciding_aucs
from dmtl.results.verdict.verdict import list_influences

MAX_NAMED_RANKS = 3
"""The largest number of ranks that a sentence names."""


def describe_findings(summaries: Sequence[RunReport]) -> list[str]:
    """Return a text for each run with a baseline or attackers, one finding a line, or one sentence for many runs."""
    if len(summaries) > MANY_RUNS:
        gains = [summary.gain for summary in summaries if summary.gain is not None]
        improved_count = sum(gain > 0 for gain in gains)
        return (
            [f"{improved_count} of {len(gains)} runs have a lower mean error than their local baseline."]
            if gains
            else []
        )
    clauses = {
        summary.name: add_nodes(".\n".join(filter(None, _list_findings(summary))), summary.nodes)
        for summary in summaries
    }
    return [f"{name}: {text}." for name, text in clauses.items() if text]


def describe_personalising(run: Run, summary: RunReport) -> list[str]:
    """Return a sentence with the errors of a run before its models were personalised, if they were."""
    if summary.unpersonalised_error is None:
        return []
    text = f"the mean {name_metric(summary.metric)} was {format_number(summary.unpersonalised_error)}"
    log_loss = average_known(rank.get_last("method_test_loss") for rank in run.scored)
    if summary.classes and log_loss is not None:
        text += f", and the log loss {format_number(log_loss)}"
    return [f"{summary.name}: each rank personalised its model at the end; before that, {text}."]


def describe_setup(run: Run, summary: RunReport) -> str:
    """Return a text with the graph of a run, and a line for each choice that dmtl has made for it."""
    log = read_rank_logs(run.folder).get(0)
    stored = (parse_event(log.lines[0]) or {}).get("choices") if log and log.lines else None
    choices = [escape_controls(text) for text in convert_or_default(stored, list[str], [])]
    return "\n".join([f"{summary.name}: the graph is {summary.graph}.", *choices])


def advise_on_baselines(runs: Sequence[Run], summaries: Sequence[RunReport]) -> list[str]:
    """Return a sentence of advice if there is no local baseline, or if the baseline of the gains could be stronger."""
    if not any(
        summary.metric or summary.logged_scores for summary in summaries
    ):  # Without test rows there are no gains.
        return []
    if not any(is_learning_alone(run.config) for run in runs):
        configs_without_baseline = [
            run.config for run, summary in zip(runs, summaries, strict=True) if not summary.baseline
        ][:1]
        return [
            f"To see which ranks gain, add a run on the same data with {advise_baseline(config)}."
            for config in configs_without_baseline
        ]
    configs = {summary.name: run.config for run, summary in zip(runs, summaries, strict=True)}
    for run, summary in zip(runs, summaries, strict=True):
        if summary.baseline in configs and (options := suggest_fairer_baseline(configs[summary.baseline], run.config)):
            is_linear = choose_baseline(run.config)["algorithm"] == BEST_ALONE["algorithm"]
            fault = "is not the best that a rank can do alone" if is_linear else f"is not trained as {summary.name} is"
            if is_linear and configs[summary.baseline]["algorithm"].get("best"):
                fault = "does not use all training rows on the common scale"
                if run.config.get("stream") or configs[summary.baseline].get("stream"):
                    fault = f"does not see its rows as {summary.name} does"
            alone_error = average_known(rank.alone.get(summary.metric) for rank in run.scored)
            recorded_note = (
                f" That has the error {format_number(alone_error)}, and counts if you leave out {summary.baseline}."
            )
            return [f"The baseline {fault}; a fairer one is {options}." + recorded_note * (alone_error is not None)]
    return []


def _list_findings(summary: RunReport) -> list[str]:
    """Return the clauses on the gains of a run, its defence and its backdoor; some may be empty."""
    success = summary.backdoor_success
    is_in_verdict = summary.defence and summary.defence.backdoor_rates
    backdoor = "" if success is None or is_in_verdict else f"the success of the backdoor is {success:.1%}"
    gains = _describe_logged_scores(summary) if summary.has_other_scores else _describe_gains(summary)
    return [
        _describe_online_error(summary.online) if summary.online else "",
        *_describe_auc(summary),
        f"on test rows, {gains}" if summary.online and gains else gains,
        summary.following,
        *_split_verdict(summary.defence),
        _describe_message_shares(summary.defence) if summary.defence and summary.defence.guarantee else "",
        backdoor,
        summary.privacy,
    ]


def _describe_logged_scores(summary: RunReport) -> str:
    """Return a clause with each score of a loop, its number of ranks, and the gain if there is a baseline."""
    total = sum(score.ranks for score in summary.logged_scores)
    clauses = []
    for score in summary.logged_scores:
        finding = f"{score.metric} is {format_number(score.mean)}" if score.metric else "there is no score"
        clauses.append(f"{finding} on {score.ranks} of {total} ranks")
    if summary.logged_gain is not None:
        clauses.append(f"the mean gain over {summary.baseline} is {format_number(summary.logged_gain, sign=True)} %")
    return "; ".join(clauses)


def _describe_online_error(online: Online) -> str:
    """Return a clause with the online error of a stream, and that of learning alone or the gain over it if known."""
    text = f"the mean online error ({online.unit}) is {format_number(online.error)}"
    if online.alone is not None:
        return f"{text}, against {format_number(online.alone)} alone"
    return text if online.gain is None else f"{text}, with a gain of {format_number(online.gain)} on a sample of ranks"


def _describe_message_shares(defence: Defence) -> str:
    """Return a line with the mean fractions of the honest and of the Byzantine messages that were used, or ''."""
    shares = []
    for kind, is_byzantine in (("honest", False), ("Byzantine", True)):
        if weights := [
            entry.weight for entry in defence.ranks if entry.byzantine == is_byzantine and entry.weight is not None
        ]:
            percent = 100 * fmean(weights)
            shares.append(f"{kind} under 1 %" if 0 < percent < 1 else f"{kind} {percent:.0f} %")
    return f"messages used: {', '.join(shares)}" if shares else ""


def _split_verdict(defence: Defence | None) -> list[str]:
    """Return the outcome of an attack, its evidence, the guarantee and further remarks as separate clauses."""
    if defence is None:
        return []
    if not defence.guarantee:
        return [defence.sentence]
    evidence, _, remarks = defence.sentence.removeprefix(defence.outcome).partition(f"; {defence.guarantee}")
    evidence = evidence.removeprefix(" (").removesuffix(")")
    return [defence.outcome, *evidence.split("; "), defence.guarantee, remarks.removeprefix("; ")]


def _describe_auc(summary: RunReport) -> list[str]:
    """Return clauses on the AUC and on the ranks that gain in it, if classes are rare."""
    if not summary.is_judged_by_auc:
        return []
    reason = (
        f"{describe_rarity(summary.minority_share or 0)}, so compare the AUC, which is {format_number(summary.auc)}"
    )
    if summary.defence and (aucs := average_deciding_aucs(list_influences(summary.defence.ranks).values())):
        twin = "with the attackers silent" if summary.defence.twin == "silent" else "without attack"
        reason += f", and {format_number(aucs[1])} {twin}"
    if summary.auc_gain is None:
        return [reason]
    outcomes = tuple(replace(outcome, gain=outcome.auc_gain) for outcome in summary.scored_outcomes)
    improved = sum((outcome.gain or 0) > 0 for outcome in outcomes)
    counts = _describe_gain_counts(replace(summary, outcomes=outcomes, improved=improved))
    return [reason, f"in AUC, {counts}; the mean gain is {format_number(summary.auc_gain, sign=True)}"]


def _describe_gains(summary: RunReport) -> str:
    """Return a clause on how many ranks gain over the baseline, for a classifier by log loss and by error rate."""
    if summary.classes is None or summary.classes.gain is None:
        return _describe_gain_counts(summary)
    error_rate_clause = f"the error rate is lower for {summary.improved} and higher for {summary.worsened}"
    return f"in log loss, {_describe_gain_counts(summary.to_log_loss_report())}; {error_rate_clause}"


def _describe_gain_counts(summary: RunReport) -> str:
    """Return a clause on how many ranks have a lower error than the baseline, and which have a higher one."""
    outcomes = [outcome for outcome in summary.scored_outcomes if outcome.gain is not None]
    if not outcomes:
        return ""
    noun = "ranks" if len(outcomes) > 1 else "rank"
    kind = f"honest {noun}" if summary.byzantine else noun
    verb = "gains" if summary.improved == 1 else "gain"
    text = f"{summary.improved} of {len(outcomes)} {kind} {verb} over {summary.baseline}"
    # A diverged rank has the gain NaN.
    losers = [outcome for outcome in outcomes if outcome.gain is not None and not outcome.gain >= 0]
    if not losers:
        return text
    if len(losers) > MAX_NAMED_RANKS or not summary.improved:
        return f"{text}, and {len(losers)} {'lose' if len(losers) > 1 else 'loses'}"
    names = [f"rank {loser.rank} (task {loser.label})" if loser.label.isdecimal() else loser.label for loser in losers]
    return f"{text}, but not {join_names(names)}"
