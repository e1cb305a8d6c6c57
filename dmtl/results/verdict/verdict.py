"""The verdict on an attack. Its effect is measured on the models, and the guarantee comes from the plan.

The influence on an honest rank is the change of its model and error from the twin, which is the same run with honest
ranks in place of the Byzantine ones. The weight of a rank is the share of its messages that honest ranks used.

``judge_attack`` decides from four facts: whether the attack acted, whose messages were used, the error of the twin, and
that of learning alone. No screen can restore the rows of the attackers, so an attack counts as stopped if none of its
messages was used and no harm is shown. Beside a silent twin, which lacks these rows too, it counts as stopped if the
models are the twin's. A stream is judged by its online error. If classes are rare, the gain is judged by the AUC, which
the twin lacks.

The effect is not measured after a lost rank or in asynchronous runs. Nor is it on real ranks with privacy noise, an
attack on the transport, or an attack that makes ranks stop in different rounds. The use of messages is known only for
the logged rounds, which are 20 to 60 unless ``--eval-every`` is given.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import nan
from typing import Any, NamedTuple

from dmtl.results.scores.defence_table import NEGLIGIBLE_WEIGHT, UNSCREENED, Defence, Influence, RankWeight, name_ranks
from dmtl.results.scores.formatting import format_number, name_metric
from dmtl.results.scores.metric import (
    ALONE_ONLINE_ERROR,
    AUC,
    ONLINE_ERROR,
    WORSE_THAN_ALONE_RATIO,
    get_online_error_alone,
)
from dmtl.results.verdict.harm import Harm, assess_harm, average_backdoor_rates, average_influences

NO_MESSAGE_USED = "honest messages went unused too"
_NEGLIGIBLE_CHANGE = 0.01
"""The largest relative change of a model or an error that counts as none."""
_DOUBLING = 1 - 1e-9
"""The relative rise of a doubled error, less what rounding may take from a ratio of counts."""
_WITHDRAWN_GUARANTEES = ("in benchmarks the honest ranks' mean test error", "personalising moves predictions by")
"""The beginnings of the guarantees that release 0.9.0 has stored with its runs, and that do not hold."""


class Threat(NamedTuple):
    """The facts about an attack that do not depend on its effect."""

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
    is_late: bool = False
    """Whether the attack begins after the last round, so that the Byzantine ranks have sent honest messages."""
    follows_streams: bool = False
    """Whether the attack begins after the last row of every honest stream, when no model changes any more."""
    is_relayed: bool = False
    """Whether honest ranks pass on and use sealed or signed records, whatever weight their sender has."""
    is_unjudged: bool = False
    """Whether the screen reports no trust, so that a missing weight does not mean a missing message."""
    has_valid_messages: bool = False
    """Whether a logged message of a Byzantine rank was valid, so that a weight of 0 is the work of a defence."""
    has_few_logs: bool = False
    """Whether too few rounds were logged to conclude that a message was never used."""
    has_poison: bool = False
    has_silent_twin: bool = False
    """Whether the Byzantine ranks of the twin send nothing. Otherwise they are honest."""
    is_twin_off: bool = False


def judge_attack(
    threat: Threat,
    screen: str,
    ranks: tuple[RankWeight, ...],
    baselines: Mapping[int, Mapping[str, Any]],
    aucs: Mapping[int, float],
) -> Defence:
    """Return the verdict on an attack, given each rank's weight, the influence on it, and its metrics alone."""
    attack = f"the attack {threat.name!r}"
    attackers = {entry.rank for entry in ranks if entry.byzantine}
    attacker_weights = [entry.weight for entry in ranks if entry.byzantine and entry.weight is not None]
    honest_weights = [entry.weight for entry in ranks if not entry.byzantine and entry.weight is not None]
    influences = {rank: _select_judged(influence) for rank, influence in list_influences(ranks).items()}
    harm = assess_harm(influences) if influences else None
    twin = next((influence.twin for influence in list_influences(ranks).values()), "")
    is_twin_silent = twin == "silent" if twin else threat.has_silent_twin
    threat = threat._replace(has_silent_twin=is_twin_silent)
    is_rejected = {*attacker_weights} == {0} and not threat.is_relayed and (is_twin_silent or not threat.has_few_logs)
    # Even an attack without a way to act may withhold rows, or claim false scales.
    may_be_inert = is_twin_silent or not (harm and (harm.level == "harmful" or harm.mean.rise >= _DOUBLING))
    if may_be_inert and (reason := _explain_inaction(threat, screen, attacker_weights, honest_weights, influences)):
        opening = f"{attack} had no way to act, and tested no defence"
        sentence = f"{opening}: {reason}"
        outcome = opening if reason == threat.powerless else sentence  # The run has warned of that reason.
        return Defence(
            screen, "no way to act", sentence, ranks, harm="none", outcome=outcome, twin=twin, rejected=is_rejected
        )

    defender = "the check of messages" if screen in UNSCREENED else f"the {screen} screen"
    guarantee = _describe_guarantee(threat, defender)
    may_be_stopped = harm and harm.level == "none" and screen not in UNSCREENED
    if harm is None:
        verdict = "unknown"
        outcome = f"the harm of {attack} was not measured"
        twin_run = "with silent attackers" if is_twin_silent else "without attack"
        obstacle = "--no-twin or twin = false has left out" if threat.is_twin_off else ""
        evidence = f"that needs the same run {twin_run}, which {obstacle or 'must be synchronous and lose no rank'}"
    elif may_be_stopped and is_twin_silent and _is_like_silent_run(influences):
        verdict = "stopped"
        outcome = f"{attack} was stopped: it could not get past {defender}"
        evidence = f"each honest model stayed within {_NEGLIGIBLE_CHANGE * 100:.0f} % of that with these ranks silent"
    else:
        is_stopped = may_be_stopped and is_rejected and not (is_twin_silent or threat.is_silence)
        verdict = "stopped" if is_stopped else "harmful" if harm.level == "harmful" else "bounded"
        labels = {entry.rank: entry.task for entry in ranks}
        if is_stopped:
            outcome = f"{attack} was stopped"
        elif harm.level == "none":
            outcome = f"{attack} {_describe_small_effect(harm, is_twin_silent, is_rejected)}"
        else:
            outcome = f"{attack} {_describe_harm(harm, influences, labels, is_twin_silent)}"
        sources = threat.sources[harm.worst_rank]
        evidence = _describe_errors(harm, influences, sources, attackers, labels, is_twin_silent)
    if harm and harm.level == "none":
        outcome += _describe_lost_gain(influences, baselines, harm.mean.metric, aucs, is_twin_silent)
    if harm and not is_twin_silent and (is_rejected or threat.is_silence):
        outcome += _describe_rejection(harm, threat.is_silence)
        if harm.level != "none" and not threat.is_silence:
            evidence += "; a rejected message can still shift some screens, such as a median"
    if threat.weakness and verdict != "stopped":
        is_unchecked = screen in UNSCREENED and min(attacker_weights, default=0) > 1 - NEGLIGIBLE_WEIGHT
        verdict = "undefended" if is_unchecked else "not bounded"
    sentence = f"{outcome} ({evidence}); {guarantee}"
    defence = Defence(
        screen, verdict, sentence, ranks, outcome=outcome, guarantee=guarantee, twin=twin, rejected=is_rejected
    )
    if harm is None:
        return defence
    backdoor_rates = average_backdoor_rates(influences.values())
    return replace(defence, harm=harm.level, worst_rank=harm.worst_rank, backdoor_rates=backdoor_rates)


def list_influences(ranks: Sequence[RankWeight]) -> dict[int, Influence]:
    """Return the influence on each honest rank, or nothing unless it is known for all of them."""
    is_complete = all(entry.byzantine or entry.influence for entry in ranks)
    return {entry.rank: entry.influence for entry in ranks if is_complete and entry.influence}


def _select_judged(influence: Influence) -> Influence:
    """Return the influence by which a rank is judged. That of a stream has its online error, and any backdoor."""
    if influence.online is None:
        return influence
    return replace(influence.online, backdoor_rates=influence.backdoor_rates, backdoor_rows=influence.backdoor_rows)


def _is_like_silent_run(influences: Mapping[int, Influence]) -> bool:
    """Return whether every honest model and error is nearly the same as in the run with silent attackers."""
    return bool(influences) and all(
        max(influence.shift, abs(influence.rise)) <= _NEGLIGIBLE_CHANGE for influence in influences.values()
    )


def _explain_inaction(
    threat: Threat,
    screen: str,
    attacker_weights: Sequence[float],
    honest_weights: Sequence[float],
    influences: Mapping[int, Influence],
) -> str:
    """Return the reason why an attack could not affect the run, or an empty string if it could."""
    has_moved = any(influence.shift for influence in influences.values())
    is_unheard = influences and not (attacker_weights or threat.is_unjudged)
    if threat.has_silent_twin:
        is_idle = not has_moved and (threat.powerless or threat.is_silence or is_unheard)
        may_be_unused = _is_like_silent_run(influences)
    else:  # False scales and missing rows move the models too.
        is_idle = (threat.powerless or (is_unheard and not threat.has_few_logs)) and not (
            threat.has_poison and has_moved
        )
        is_idle = is_idle and not (threat.is_silence and influences)
        may_be_unused = (
            bool(influences) and not threat.has_few_logs and max(attacker_weights, default=0) < NEGLIGIBLE_WEIGHT
        )
    if is_idle:
        return threat.powerless or "no message of a Byzantine rank reached an honest one"
    if threat.is_late:
        return "it never began"
    if threat.follows_streams:
        return "it began after the last row of every stream"
    if may_be_unused:
        if max(honest_weights, default=1) < NEGLIGIBLE_WEIGHT:
            return NO_MESSAGE_USED
        is_invalid = max(attacker_weights, default=0) < NEGLIGIBLE_WEIGHT and not threat.has_valid_messages
        if screen in UNSCREENED and is_invalid and not threat.is_silence:
            return "its messages were invalid, which is the same as silence"
    return ""


def _describe_lost_gain(
    influences: Mapping[int, Influence],
    baselines: Mapping[int, Mapping[str, Any]],
    metric: str,
    aucs: Mapping[int, float],
    is_twin_silent: bool,
) -> str:
    """Return a clause to append if the ranks with a baseline have not clearly beaten it, or an empty string."""
    errors = []
    for rank, influence in influences.items():
        reported = influence.as_reported()
        baseline = baselines.get(rank, {})
        stream = {"online_rows": influence.test_rows, ALONE_ONLINE_ERROR: influence.alone_online_error}
        alone = get_online_error_alone(baseline, stream.get) if metric == ONLINE_ERROR else baseline.get(metric)
        if aucs and metric != ONLINE_ERROR:
            if rank in aucs and isinstance(baseline.get(AUC), float):
                errors.append((1 - aucs[rank], nan, 1 - baseline[AUC]))
        elif isinstance(alone, float) and reported.metric == metric:
            errors.append((reported.error, reported.silent_error, alone))
    if not errors:
        return ""
    error, silent_error, alone_error = map(sum, zip(*errors, strict=True))
    if not WORSE_THAN_ALONE_RATIO * error >= alone_error:
        return ""
    if WORSE_THAN_ALONE_RATIO * silent_error >= alone_error:
        twin = "silence leaves" if is_twin_silent else "without it there is"
        return f", but even {twin} {'no' if silent_error >= alone_error else 'little'} gain"
    return f", and left {'no' if error >= alone_error else 'little'} gain"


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


def _describe_harm(
    harm: Harm, influences: Mapping[int, Influence], labels: Mapping[int, str], is_twin_silent: bool
) -> str:
    """Return the words that follow "the attack ..." if there is or may be harm, with the rank that has lost most.

    They are "did harm" only if the mean error has risen or a backdoor works.
    """
    if harm.is_backdoor:
        return "did harm: its trigger works" if harm.level == "harmful" else "may have done harm: its trigger may work"
    rank = harm.worst_rank
    worst_case = influences[rank].as_reported()
    if harm.is_hidden or not worst_case.rise > 0:  # The loss of a classifier has risen, or its AUC has fallen.
        rank = max(influences, key=lambda rank: influences[rank].rise)
        worst_case = influences[rank]
    victim = name_ranks([rank], labels)
    change = f"from {format_number(worst_case.silent_error)} to {format_number(worst_case.error)}"
    if worst_case.metric not in ("test_error", "test_rmse"):
        change += f" in {name_metric(worst_case.metric)}"
    has_mean_risen = harm.mean.rise >= _NEGLIGIBLE_CHANGE
    if harm.level == "harmful":
        if harm.is_hidden:
            return f"raised the loss, but not clearly the error rate; it hurt {victim} most, {change}"
        return f"did harm, most to {victim}, {change}" if has_mean_risen else f"hurt {victim} most, {change}"
    if harm.mean.rise >= _DOUBLING and not is_twin_silent:
        return f"at least doubled the mean {_name_measure(harm)}, on few test rows"
    if not worst_case.rise > 0:
        return "may have done harm"
    return f"may have done harm, most to {victim}, {change}" if has_mean_risen else f"may have hurt {victim}, {change}"


def _name_measure(harm: Harm) -> str:
    return name_metric(harm.mean.metric) if harm.mean.metric.endswith(("loss", ONLINE_ERROR)) else "error"


def _describe_small_effect(harm: Harm, is_twin_silent: bool, is_rejected: bool) -> str:
    """Return the words that follow "the attack ..." if no harm is shown.

    Rejected messages can still change the models, because they affect which honest messages a screen prefers.
    """
    rise = harm.mean.rise
    measure = _name_measure(harm)
    if rise >= _NEGLIGIBLE_CHANGE:
        effect = f"raised the mean {measure} by {100 * rise:.0f} %"
    elif is_twin_silent:
        effect = f"did {'little' if rise > 0 else 'no'} more harm than silence"
    else:
        effect = f"{'hardly raised' if rise > 0 else 'did not raise'} the mean {measure}"
    return f"was rejected in every logged round, and {effect}" if is_rejected and is_twin_silent else effect


def _describe_rejection(harm: Harm, is_silence: bool) -> str:
    """Return the clause that no false message was used, with what explains a remaining rise of the error."""
    clause = "; no false message was sent" if is_silence else "; no logged round used a false message"
    if harm.level == "none" and harm.mean.rise < _NEGLIGIBLE_CHANGE:
        return clause
    return f"{clause}, but the attackers' rows {'and messages ' * is_silence}are missing"


def _describe_errors(
    harm: Harm,
    influences: Mapping[int, Influence],
    sources: Sequence[int],
    attackers: set[int],
    labels: Mapping[int, str],
    is_twin_silent: bool,
) -> str:
    """Return clauses on the errors with and without the attack; ``sources`` are the neighbours of the worst rank."""
    mean = harm.mean
    worst_case = influences[harm.worst_rank].as_reported()
    unit = " (error rate)" if influences[harm.worst_rank].error_rates else " (MSE)"
    measure = name_metric(mean.metric) + (unit if mean.metric == ONLINE_ERROR else "")
    without_attack = "with the Byzantine ranks silent" if is_twin_silent else "without attack"
    clauses = [
        f"the honest ranks' mean {measure} is {format_number(mean.error)}, "
        f"and {format_number(mean.silent_error)} {without_attack}"
    ]
    if rates := average_backdoor_rates(influences.values()):
        clauses.append(f"the success of the backdoor is {rates[0]:.1%}, against {rates[1]:.1%} {without_attack}")
    if worst_case.rise > 0:
        twin = "silent run" if is_twin_silent else "run"
        clauses.append(
            f"compared with that {twin}, worst off is {name_ranks([harm.worst_rank], labels)}, "
            f"with {len(attackers.intersection(sources))} of {len(sources)} neighbours Byzantine: "
            f"{_describe_comparison(worst_case)}"
        )
    if harm.level == "uncertain":
        clauses.append("the test rows are too few to tell")
    if harm.is_hidden:
        rank = max(influences, key=lambda rank: influences[rank].rise)
        clauses.append(f"mean {_describe_comparison(average_influences(influences.values()))}")
        clauses.append(f"{name_ranks([rank], labels)} has {_describe_comparison(influences[rank])}")
    return "; ".join(clauses)


def _describe_comparison(influence: Influence) -> str:
    return (
        f"{name_metric(influence.metric)} {format_number(influence.error)} against "
        f"{format_number(influence.silent_error)}"
    )
