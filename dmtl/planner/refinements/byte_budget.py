"""Turn ``--stop bytes=29kB`` into a number of rounds.

The size of a message and the links of each round are known before round 0. So every process can compute the round in
which the budget is reached, no rank has to ask another, and the run is one of a fixed length in every respect.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from math import isfinite, nan

import msgspec

from dmtl.core._decision import Notice
from dmtl.core.errors import ConfigError
from dmtl.planner.checked_run import Plan, apply_decisions, get_decision_log
from dmtl.settings.config import Config

_UNITS = {"kB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12, "B": 1}
_MAX_ROUNDS = 2**31


def plan_within_bytes(request: Config, make_plan: Callable[[Config], Plan]) -> Plan:
    """Return the plan of a run that ends once the mean of the bytes that a rank has sent reaches its budget.

    Stated rounds are a further limit. A method that never sends so much keeps its usual length. The call is collective.
    """
    budget = parse_bytes(request.stop)
    request = msgspec.structs.replace(request, stop="")
    run = make_plan(request)
    rounds = 0
    for _ in range(2):  # The length may change the planner's choice of a method, and so the size of a message.
        needed_rounds = _count_rounds(run, budget, request.rounds or _MAX_ROUNDS)
        if needed_rounds is None or needed_rounds == rounds:
            break
        rounds = needed_rounds
        run = make_plan(msgspec.structs.replace(request, rounds=rounds))
    if rounds:
        note = f"--stop bytes gives {rounds:,} rounds, in which a rank sends {_count_bytes(run)(rounds):,.0f} bytes."
    else:
        limit = f"the {request.rounds:,} rounds that are set end" if request.rounds else "the method ends"
        note = f"--stop bytes has no effect: {limit} before a rank has sent {budget:,} bytes."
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


def _count_rounds(run: Plan, budget: float, max_rounds: int) -> int | None:
    """Return the fewest rounds that reach the budget, or None if ``max_rounds`` do not, or the method ends before."""
    count_mean = _count_bytes(run)
    if run.setup or run.config.stream:  # The run is finished once all records are relayed, or all rows are seen.
        max_rounds = min(max_rounds, run.config.rounds)
    max_rounds = min(max_rounds, run.method.planned_rounds or max_rounds)
    limit = 1
    while limit < max_rounds and count_mean(limit) < budget:  # On changing links, counting takes a step per round.
        limit = min(2 * limit, max_rounds)
    return bisect_left(range(limit + 1), budget, key=count_mean) if count_mean(limit) >= budget else None
