"""The answer of a report in words: which ranks gain by cooperation, and what became of an attack."""

from __future__ import annotations

from collections.abc import Sequence

from dmtl.results._defence_table import Defence
from dmtl.results.baseline import BEST_ALONE, advise_baseline, better_baseline, choose_baseline, learns_alone
from dmtl.results.report.formatting import MANY_RUNS, join_names, number
from dmtl.results.report.reader import Run
from dmtl.results.report.summary import RunReport, mean

__all__ = ["answers", "baseline_advice"]

NAMED = 3
"""most ranks that a sentence names"""


def answers(summaries: Sequence[RunReport]) -> list[str]:
    """Return a text on each run with a baseline or attackers, with a line for each finding; or one on many runs."""
    if len(summaries) > MANY_RUNS:
        gains = [summary.gain for summary in summaries if summary.gain is not None]
        gaining = sum(gain > 0 for gain in gains)
        return [f"{gaining} of {len(gains)} runs have a lower mean error than their local baseline."] if gains else []
    clauses = {summary.name: ".\n".join(filter(None, _list_findings(summary))) for summary in summaries}
    return [f"{name}: {text}." for name, text in clauses.items() if text]


def baseline_advice(runs: Sequence[Run], summaries: Sequence[RunReport]) -> list[str]:
    """Return a sentence if there is no local baseline, or if gains count against one that could be stronger."""
    if not any(summary.metric for summary in summaries):  # Without test rows there are no gains.
        return []
    if not any(learns_alone(run.config) for run in runs):
        lacking = [run.config for run, summary in zip(runs, summaries, strict=True) if not summary.baseline][:1]
        return [f"To see which ranks gain, add a run on the same data with {advise_baseline(one)}." for one in lacking]
    configs = {summary.name: run.config for run, summary in zip(runs, summaries, strict=True)}
    for run, summary in zip(runs, summaries, strict=True):
        if summary.baseline in configs and (options := better_baseline(configs[summary.baseline], run.config)):
            is_linear = choose_baseline(run.config) == BEST_ALONE
            fault = "is not the best that a rank can do alone" if is_linear else f"is not trained as {summary.name} is"
            if is_linear and configs[summary.baseline]["algorithm"].get("best"):
                fault = "does not use all training rows on the common scale"
            best = mean(rank.alone.get(summary.metric) for rank in run.honest)
            recorded = f" That has the error {number(best)}, and counts if you leave out {summary.baseline}."
            return [f"The baseline {fault}; a fairer one is {options}." + recorded * (best is not None)]
    return []


def _list_findings(summary: RunReport) -> list[str]:
    """Return the clauses on the gains of a run, its defence and its backdoor; some may be empty."""
    success = summary.backdoor_success
    backdoor = "" if success is None else f"the success of the backdoor is {success:.1%}"
    return [_describe_gains(summary), summary.following, *_divide_verdict(summary.defence), backdoor]


def _divide_verdict(defence: Defence | None) -> list[str]:
    """Return the outcome of an attack, its evidence, the guarantee and further remarks as separate clauses."""
    if defence is None:
        return []
    if not defence.guarantee:
        return [defence.sentence]
    evidence, _, remarks = defence.sentence.removeprefix(defence.outcome).partition(f"; {defence.guarantee}")
    evidence = evidence.removeprefix(" (").removesuffix(")")
    return [defence.outcome, *evidence.split("; "), defence.guarantee, remarks.removeprefix("; ")]


def _describe_gains(summary: RunReport) -> str:
    """Return how many ranks gain over the baseline; for classes by the log loss first, then by the error rate."""
    if summary.classes is None or summary.classes.gain is None:
        return _count_gains(summary)
    by_error = f"the error rate is lower for {summary.improved} and higher for {summary.worsened}"
    return f"in log loss, {_count_gains(summary.by_log_loss())}; {by_error}"


def _count_gains(summary: RunReport) -> str:
    """Return how many ranks have a lower error than in the baseline, and which have a higher one."""
    compared = [outcome for outcome in summary.outcomes if outcome.gain is not None]
    if not compared:
        return ""
    ranks = "ranks" if len(compared) > 1 else "rank"
    kind = f"honest {ranks}" if summary.byzantine else ranks
    verb = "gains" if summary.improved == 1 else "gain"
    text = f"{summary.improved} of {len(compared)} {kind} {verb} over {summary.baseline}"
    losing = [one.label for one in compared if one.gain is not None and not one.gain >= 0]  # NaN: diverged
    if not losing:
        return text
    if len(losing) > NAMED:
        return f"{text}, and {len(losing)} lose"
    names = [f"task {label}" if label.isdigit() else label for label in losing]  # A number would read as a count.
    return f"{text}, but not {join_names(names)}"
