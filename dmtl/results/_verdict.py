"""The verdict on an attack. Its effect is measured on the models, and the guarantee comes from the plan.

The influence on an honest rank is the change of its model and error from the silent run, which is the same run with
Byzantine ranks that send nothing. The weight of a rank is the share of its messages that honest ranks used.

The effect is not measured after a lost rank, in asynchronous runs or under ``dmtl launch``. Nor is it under ``mpirun``
with privacy noise, an attack on the transport, or an attack that makes ranks stop in different rounds. The use of
messages is known only for the logged rounds, which are about 50 unless ``--eval-every`` is given.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from dmtl.results._defence_table import NEGLIGIBLE_WEIGHT, UNSCREENED, Defence, Influence, RankWeight, name_tasks
from dmtl.results._harm import Harm, assess_harm, average_influences
from dmtl.results.report.formatting import format_number, name_metric

__all__ = ["Threat", "judge_attack"]

_NEGLIGIBLE_CHANGE = 0.01
"""The largest relative change of any honest model or error with which an attack counts as stopped."""
_WITHDRAWN_GUARANTEES = ("in benchmarks the honest ranks' mean test error", "personalising moves predictions by")
"""The beginnings of the guarantees that release 0.9.0 has stored with its runs, and that do not hold."""
_UNMEASURED_REASON = "that needs the same run with silent attackers, which must be synchronous and lose no rank"


class Threat(NamedTuple):
    """The facts about an attack that are known before the first round."""

    name: str
    weakness: str | None
    """The reason why its influence has no bound. It is empty if there is a bound, and None if it was not recorded."""
    powerless: str
    """The reason why no attacker can affect the run, or an empty string if one can."""
    guarantee: str
    """A clause on the bound of its influence over the whole run. Releases up to 0.7.0 checked only single rounds."""
    is_silence: bool
    sources: Mapping[int, Sequence[int]]
    """The neighbours from which each rank receives."""


def judge_attack(threat: Threat, screen: str, ranks: tuple[RankWeight, ...]) -> Defence:
    """Return the verdict on an attack, given the weight of each rank and the influence on the honest ones."""
    attack = f"the attack {threat.name!r}"
    attackers = {entry.rank for entry in ranks if entry.byzantine}
    attacker_weights = [entry.weight for entry in ranks if entry.byzantine and entry.weight is not None]
    influences = {entry.rank: entry.influence for entry in ranks if entry.influence}
    if len(influences) + len(attackers) < len(ranks):
        influences = {}
    if reason := _explain_inaction(threat, screen, attacker_weights, influences):
        outcome = f"{attack} had no way to act, and tested no defence: {reason}"
        return Defence(screen, "no way to act", outcome, ranks, harm="none", outcome=outcome)

    defender = "the check of messages" if screen in UNSCREENED else f"the {screen} screen"
    guarantee = _describe_guarantee(threat, defender)
    harm = assess_harm(influences) if influences else None
    if harm is None:
        verdict = "unknown"
        outcome = f"the harm of {attack} was not measured"
        evidence = _UNMEASURED_REASON
    elif screen not in UNSCREENED and harm.level == "none" and _is_like_silent_run(influences):
        verdict = "stopped"
        outcome = f"{attack} was stopped: it could not get past {defender}"
        evidence = f"each honest model stayed within {_NEGLIGIBLE_CHANGE * 100:.0f} % of that with these ranks silent"
    else:
        verdict = "harmful" if harm.level == "harmful" else "bounded"
        outcome = f"{attack} {_describe_harm(harm, is_rejected=bool(attacker_weights) and not any(attacker_weights))}"
        labels = {entry.rank: entry.task for entry in ranks}
        evidence = _describe_errors(harm, influences, threat.sources[harm.worst_rank], attackers, labels)
    if threat.weakness and verdict != "stopped":
        is_unchecked = screen in UNSCREENED and min(attacker_weights, default=0) > 1 - NEGLIGIBLE_WEIGHT
        verdict = "undefended" if is_unchecked else "not bounded"
    sentence = f"{outcome} ({evidence}); {guarantee}"
    defence = Defence(screen, verdict, sentence, ranks, outcome=outcome, guarantee=guarantee)
    return replace(defence, harm=harm.level, worst_rank=harm.worst_rank) if harm else defence


def _is_like_silent_run(influences: Mapping[int, Influence]) -> bool:
    """Return whether every honest model and error is nearly the same as in the run with silent attackers."""
    return bool(influences) and all(
        max(influence.shift, abs(influence.rise)) <= _NEGLIGIBLE_CHANGE for influence in influences.values()
    )


def _explain_inaction(
    threat: Threat, screen: str, attacker_weights: Sequence[float], influences: Mapping[int, Influence]
) -> str:
    """Return the reason why an attack could not affect the run, or an empty string if it could."""
    has_moved = any(influence.shift for influence in influences.values())
    if not has_moved and (threat.powerless or threat.is_silence or (influences and not attacker_weights)):
        return threat.powerless or "no message of a Byzantine rank reached an honest one"
    if (
        screen in UNSCREENED
        and _is_like_silent_run(influences)
        and max(attacker_weights, default=0) < NEGLIGIBLE_WEIGHT
    ):
        return "its messages were invalid, which is the same as silence"
    return ""


def _describe_guarantee(threat: Threat, defender: str) -> str:
    """Return a clause on the bound of the attack's influence, or on why there is none or none was recorded."""
    if threat.weakness is None:
        return "this earlier run does not record a guarantee"
    if threat.weakness:
        return f"its influence was not bounded: {threat.weakness}"
    if threat.guarantee.startswith(_WITHDRAWN_GUARANTEES):
        return "the guarantee that an earlier release stated for this run can be exceeded on new rows"
    if threat.guarantee:
        return f"guarantee: {threat.guarantee}"
    return f"an earlier release found that {defender} limits its influence in single rounds"


def _describe_harm(harm: Harm, is_rejected: bool) -> str:
    """Return the words that follow "the attack ..." in the verdict, such as "did harm".

    Rejected messages can still change the models, because they affect which honest messages a screen prefers.
    """
    rise = harm.mean.rise
    measure = name_metric(harm.mean.metric) if harm.mean.metric.endswith("loss") else "error"
    if harm.level == "harmful":
        effect = "did harm: it raised the loss, but not clearly the error rate" if harm.is_hidden else "did harm"
    elif harm.level == "uncertain":
        effect = "may have done harm, but the test rows are too few to tell"
    elif rise >= _NEGLIGIBLE_CHANGE:
        effect = f"raised the mean {measure} by {100 * rise:.0f} %"
    else:
        effect = f"{'hardly raised' if rise > 0 else 'did not raise'} the mean {measure}"
    return f"was rejected in every logged round, and {effect}" if is_rejected else effect


def _describe_errors(
    harm: Harm,
    influences: Mapping[int, Influence],
    sources: Sequence[int],
    attackers: set[int],
    labels: Mapping[int, str],
) -> str:
    """Return clauses on the errors with and without the attack; ``sources`` are the neighbours of the worst rank."""
    mean = harm.mean
    worst_case = influences[harm.worst_rank].as_reported()
    clauses = [
        f"the honest ranks' mean {name_metric(mean.metric)} is {format_number(mean.error)}, "
        f"and {format_number(mean.silent_error)} with the Byzantine ranks silent"
    ]
    if worst_case.rise > 0:
        clauses.append(
            f"compared with that silent run, worst off is {name_tasks([harm.worst_rank], labels)}, "
            f"with {len(attackers.intersection(sources))} of {len(sources)} neighbours Byzantine: "
            f"{_describe_comparison(worst_case)}"
        )
    if harm.is_hidden:
        rank = max(influences, key=lambda rank: influences[rank].rise)
        clauses.append(f"mean {_describe_comparison(average_influences(influences.values()))}")
        clauses.append(f"{name_tasks([rank], labels)} has {_describe_comparison(influences[rank])}")
    return "; ".join(clauses)


def _describe_comparison(influence: Influence) -> str:
    return (
        f"{name_metric(influence.metric)} {format_number(influence.error)} against "
        f"{format_number(influence.silent_error)}"
    )
