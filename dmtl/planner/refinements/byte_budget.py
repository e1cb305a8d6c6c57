"""Turn ``--stop bytes=29kB`` into a number of rounds.

The size of a message and the links of each round are known before round 0. So every process can compute the last
round within the budget, no rank has to ask another, and the run is one of a fixed length in every respect.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from math import isfinite, nan

import msgspec

from dmtl.core._decision import Notice
from dmtl.core.errors import ConfigError
from dmtl.planner.checked_run import Plan, apply_decisions, get_decision_log
from dmtl.settings.config import Config
from dmtl.settings.translation import is_method_open

_UNITS = {"kB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12, "B": 1}
_MAX_ROUNDS = 2**31
_MIN_BAYES_ROUNDS = 20
"""With fewer rounds, 'empirical-bayes' was behind gossip on school, economic and synthetic data."""


def plan_within_bytes(request: Config, make_plan: Callable[[Config, bool], Plan]) -> Plan:
    """Return the plan of the longest run in which the mean of the bytes that a rank sends stays within its budget.

    Stated rounds are a further limit. A method that never sends so much keeps its usual length. The call is collective.
    The second argument of ``make_plan`` says whether the budget is too small for 'empirical-bayes'.
    Raises ConfigError if the first round exceeds the budget.
    """
    budget = parse_bytes(request.stop)
    request = msgspec.structs.replace(request, stop="")
    run = make_plan(request, False)
    rounds = _count_rounds(run, budget, request.rounds)
    is_chosen_bayes = is_method_open(request.algorithm) and run.config.algorithm["name"] == "empirical-bayes"
    is_small = is_chosen_bayes and rounds is not None and rounds < _MIN_BAYES_ROUNDS
    if is_small:
        run = make_plan(request, True)
        rounds = _count_rounds(run, budget, request.rounds)
    fewer_rounds = rounds
    while fewer_rounds is not None:  # The length may change the planner's choices, and so the size of a message.
        rounds = fewer_rounds
        if not rounds:
            raise ConfigError(
                f"--stop allows {budget:,} bytes, and the first round of {run.config.algorithm['name']!r} sends "
                f"{_count_bytes(run)(1):,.0f}. Raise the budget, compress the messages, or use a sparser graph."
            )
        run = make_plan(msgspec.structs.replace(request, rounds=rounds), is_small)
        fewer_rounds = _count_rounds(run, budget, rounds)
    if rounds:
        note = f"--stop bytes gives {rounds:,} rounds, in which a rank sends {_count_bytes(run)(rounds):,.0f} bytes."
        if run.config.planning.trial_rounds:
            note += " Each trial of --tune may send as much again."
    else:
        limit = f"the {request.rounds:,} rounds that are set end" if request.rounds else "the method ends"
        note = f"--stop bytes has no effect: {limit} within {budget:,} bytes a rank."
    log = get_decision_log(run).decide("bytes", budget, note, Notice.LOG)
    return apply_decisions(run, log, notes=(*run.notes, note), inferences=(*run.inferences, note))


def parse_bytes(stop: str) -> int:
    """Return the budget of a criterion such as ``bytes=29kB``."""
    text = stop.partition("=")[2].strip()
    unit = next((unit for unit in _UNITS if text.endswith(unit)), "")
    try:
        budget = float(text.removesuffix(unit)) * _UNITS.get(unit, 1)
    except ValueError:
        budget = nan
    if not (isfinite(budget) and budget >= 1):
        raise ConfigError(f"stop is {stop!r}. Write at least 1 byte, in B, kB, MB, GB or TB, as bytes=29kB.")
    return round(budget)


def _count_bytes(run: Plan) -> Callable[[int], float]:
    """Return the function from a number of rounds to the mean of the bytes that a rank sends in them."""
    run.agree()
    node = run.node(run.held[0])
    ranks = range(run.topology.size)
    link_count = len(run.topology.mixing.links.source)

    def count_mean(rounds: int) -> float:
        if run.changing and node.message_bytes:
            return node.message_bytes * sum(run.changing.messages(rank, rounds) for rank in ranks) / len(ranks)
        return node.message_bytes * link_count * node.algorithm._count_messages(rounds) / len(ranks)

    return count_mean


def _count_rounds(run: Plan, budget: float, stated_rounds: int) -> int | None:
    """Return the most rounds within the budget, or None if the ``stated_rounds`` or the method's own stay within it."""
    count_mean = _count_bytes(run)
    has_own_length = run.setup or run.config.stream or run.method.planned_rounds
    own_rounds = run.config.planning.trial_rounds or run.config.rounds
    max_rounds = stated_rounds or (own_rounds if has_own_length else _MAX_ROUNDS)
    limit = 1
    while limit < max_rounds and count_mean(limit) <= budget:  # On changing links, counting takes a step per round.
        limit = min(2 * limit, max_rounds)
    return bisect_right(range(1, limit + 1), budget, key=count_mean) if count_mean(limit) > budget else None
