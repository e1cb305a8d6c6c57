"""Which screens bring the honest ranks of this graph to agreement: the tables of ``dmtl check`` about it.

They are about mixing alone, without gradient steps. Agreement is the aim where all ranks have the same task. Where
their tasks differ, what counts is that the influence of Byzantine ranks is bounded: ``_resilience`` reports it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.cli._console import Line, plural
from dmtl.core.errors import ConfigError
from dmtl.core.types import Needs, Screen
from dmtl.experiment.plan import Plan
from dmtl.experiment.registry import names
from dmtl.experiment.specs import Spec, make, settings
from dmtl.network.guarantees import HonestGraph
from dmtl.network.robustness import connectivity, joint_robustness
from dmtl.network.spectrum import DENSE
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.weights import adjacency

__all__ = [
    "WINDOW",
    "WORDS",
    "ScreenVerdict",
    "agreement_sections",
    "consensus_words",
    "judge_screen",
    "make_honest_graph",
]

WINDOW = 200
"""rounds whose links are taken together where the graph changes"""
WORDS = ("guaranteed", "possible", "impossible", "not sought", "not proven")
"""what is known of agreement"""


class ScreenVerdict(NamedTuple):
    """What is known of one registered screen on one graph."""

    word: str
    """one of ``WORDS``"""
    why: str
    bounded: bool
    """whether it bounds the influence of b Byzantine neighbours at every honest rank"""
    least_neighbours: int | None
    """fewest neighbours it works with at that b; None if it cannot be made: a setting or a package is missing"""


def agreement_sections(plan: Plan, b: int | None = None) -> dict[str, list[Line]]:
    """Return the sections of ``dmtl check`` about agreement; ``b`` None: as many as --byzantine puts next to a rank."""
    if plan.topology.size > DENSE:
        unexamined = Line("b", None, f"not examined above {DENSE:,} ranks; check a smaller graph of this kind")
        return {"agreement of honest ranks": [_aim_line(plan), unexamined], "agreement, screen by screen": []}
    graph = make_honest_graph(plan, b)
    known = [Line("b", None, "no rank is honest")] if graph is None else [_aim_line(plan), *_graph_lines(plan, graph)]
    return {
        "agreement of honest ranks": known,
        "agreement, screen by screen": [] if graph is None else _screen_lines(graph, plan.config.screen[-1]),
    }


def _aim_line(plan: Plan) -> Line:
    """Return whether agreement is the aim at all; what follows is true in either case."""
    unscreened = Needs.UNSCREENED in plan.algorithm.needs
    words = "yes: all ranks have the same task"
    if unscreened:
        words = f"no: {plan.config.algorithm['name']!r} asks no screen"
    elif plan.several_tasks:
        words = "no: ranks have different tasks, so bounded influence is what counts"
    sought = not (unscreened or plan.several_tasks)
    return Line("sought", sought, f"{words}\nwhat follows is about averaging alone, without gradient steps")


def _graph_lines(plan: Plan, graph: HonestGraph) -> list[Line]:
    where = "as they are placed" if graph.placed else "wherever they are"
    lines = [Line("b", graph.b, f"at most {plural(graph.b, 'Byzantine neighbour')} of an honest rank, {where}")]
    if plan.changing:
        rounds = _count_window(plan)
        lines.append(Line("window", rounds, f"all links that work in the first {plural(rounds, 'round')}"))
    reason = graph.hopeless()
    joint = joint_robustness(graph.links, graph.b + 1)
    return [
        *lines,
        Line("least_neighbours", int(graph.neighbours.min()), _degree_words(graph)),
        Line("robustness", graph.robust._asdict(), _robust_words(graph)),
        Line("joint_robustness", joint, _joint_words(graph.b, joint)),
        _connectivity_line(graph),
        _mu_line(graph),
        Line("hopeless", reason, reason),
    ]


def _screen_lines(graph: HonestGraph, given: Spec) -> list[Line]:
    """Return a line for each registered screen, and lists of those of which the same holds."""
    verdicts = {name: judge_screen(name, graph, given) for name in names("screen")}
    made = {name: verdict for name, verdict in verdicts.items() if verdict.least_neighbours is not None}
    reason = graph.hopeless()
    lines = [
        Line(name, verdict._asdict(), "" if verdict.why in ("", reason) else f"{word}: {verdict.why}")
        for word in WORDS
        for name, verdict in verdicts.items()
        if verdict.word == word
    ]
    if reason:
        lines.append(_list_line("impossible", [name for name in made if made[name].why == reason], reason))
    not_proven = [name for name in made if not made[name].why]
    bounded = [name for name in made if graph.b and made[name].bounded]
    not_judged = [name for name in verdicts if name not in made]
    budget = plural(graph.b, "Byzantine neighbour")
    return [
        *lines,
        _list_line("not_proven", not_proven, "no theorem on agreement is known"),
        _list_line("influence_bounded", bounded, f"at every honest rank, by a screen made for {budget}"),
        _list_line("not_judged", not_judged, "a setting or a package is missing: --screen NAME:KEY=VALUE"),
    ]


def make_honest_graph(plan: Plan, b: int | None) -> HonestGraph | None:
    """Return the graph of the honest ranks; None if no rank is honest.

    Without ``b`` it is the graph between the placed Byzantine ranks, and b the most of them next to an honest rank.
    With ``b``, or if none are placed, any b neighbours of a rank may be Byzantine.
    """
    byzantine = np.array(sorted(plan.byzantine) if b is None else [], dtype=np.int64)
    links = _unite_links(plan.changing, _count_window(plan)) if plan.changing else adjacency(plan.topology.graph)
    honest = np.array([rank for rank in range(plan.topology.size) if rank not in byzantine], dtype=np.int64)
    if not len(honest):
        return None
    most = int(links[np.ix_(honest, byzantine)].sum(axis=1).max()) if len(byzantine) else 1
    matrix = plan.topology.matrix
    used = np.where(links, matrix, 0.0)[honest]
    return HonestGraph(
        b=most if b is None else b,
        placed=len(byzantine) > 0,
        static=plan.changing is None,
        links=links[np.ix_(honest, honest)],
        neighbours=links[honest].sum(axis=1),
        weights=matrix[np.ix_(honest, honest)],
        heaviest=used.max(axis=1),
        even=bool(np.isclose(used, used.max(axis=1, keepdims=True), rtol=1e-9)[links[honest]].all()),
    )


def judge_screen(name: str, graph: HonestGraph, given: Spec | None = None) -> ScreenVerdict:
    """Return what is known of one registered screen with the b of the graph; ``given`` are settings of one of them."""
    screen = _make_screen(name, graph.b, given if given and given["name"] == name else {})
    if screen is None:
        return ScreenVerdict(WORDS[-1], "", False, None)
    verdict = graph.judge(screen) or (WORDS[-1], "")
    capacities = [screen.capacity(int(k)) for k in graph.neighbours]
    return ScreenVerdict(*verdict, bool((capacities >= graph.byzantine).all()), screen.least_neighbours())


def consensus_words(b: int, mu: float) -> str:
    """Return what is known for all graphs with that mu_2 and b Byzantine neighbours, of rules with equal weights.

    CS+ guarantees agreement if 4b < mu_2, and no rule does on all of them if 2b >= mu_2: Gaucher et al., 2025.
    """
    if b < mu / 4:
        return "guaranteed"
    return "impossible" if b >= mu / 2 else "possible"


def _make_screen(name: str, b: int, given: Spec) -> Screen | None:
    """Return a screen with the budget b, which is its setting b or f; None if it cannot be made."""
    try:
        key = next((key for key in ("b", "f") if key in settings("screen", name)), None)
        screen: Screen = make("screen", {**given, "name": name, **({key: b} if key else {})})
    except ConfigError:  # A package is not installed, or a setting has no default.
        return None
    return screen


def _count_window(plan: Plan) -> int:
    return max(1, min(plan.config.rounds, WINDOW))


def _unite_links(changing: ChangingGraph, rounds: int) -> NDArray[np.bool_]:
    """Return (n, n) whether rank i receives from rank j in some round of the window."""
    used = np.zeros(len(changing.links), np.bool_)
    for round in range(rounds):
        used |= changing.active(round)
    links = np.zeros((changing.size, changing.size), np.bool_)
    source, target = changing.links[used].T
    links[target, source] = True
    return links if changing.directed else links | links.T


def _degree_words(graph: HonestGraph) -> str:
    least = int(graph.neighbours.min())
    b = graph.b
    needed = {"2b + 1": 2 * b + 1, "2b + 3": 2 * b + 3, "4b + 3": 4 * b + 3}
    met = [text for text, number in needed.items() if least >= number]
    return f"{least}, enough for rules that need {', '.join(met)}" if met else f"{least} < 2b + 1 = {2 * b + 1}"


def _robust_words(graph: HonestGraph) -> str:
    b = graph.b
    if graph.placed:
        return f"{graph.robust}; b + 1 = {b + 1} between honest ranks is needed, and is enough for trimming"
    enough = f"2b + 1 = {2 * b + 1} is enough for trimming wherever the Byzantine ranks are"
    return f"{graph.robust}; b + 1 = {b + 1} is needed, {enough}"


def _joint_words(b: int, joint: int | None) -> str:
    if joint is None:
        return "not computed above 20 ranks"
    if not b:
        return ""
    enough = "enough" if joint > b else "not enough"
    ranks = f"{plural(b, 'Byzantine rank')} in all, {'which sends' if b == 1 else 'each of which sends'}"
    return f"({b + 1}, {joint}): {enough} for w-msr against {ranks} the same message to all neighbours"


def _connectivity_line(graph: HonestGraph) -> Line:
    """Return the connectivity, and what remains of it after the worst loss of b ranks."""
    number = graph.connectivity
    b = graph.b
    if number is None:
        return Line("connectivity", None, "not computed above 200 ranks")
    if graph.placed:
        return Line("connectivity", {"honest": number}, f"{number} between honest ranks")
    if not b:
        return Line("connectivity", {"all": number, "after_b": number}, str(number))
    left = connectivity(graph.links, b)
    after = "the others stay connected" if left else "the others may fall apart"
    text = f"{number}, and {left} after the worst loss of {plural(b, 'rank')}: {after}"
    return Line("connectivity", {"all": number, "after_b": left}, text)


def _mu_line(graph: HonestGraph) -> Line:
    b = graph.b
    mu = graph.mu
    word = consensus_words(b, mu)
    why = {
        "guaranteed": f"4b = {4 * b} < {mu:.3g}: enough for cs-plus with equal weights",
        "possible": f"2b = {2 * b} < {mu:.3g} <= 4b = {4 * b}: mu_2 alone is not known to be enough for any rule",
        "impossible": f"2b = {2 * b} >= {mu:.3g}: mu_2 alone is not enough for any rule",
    }[word]
    which = "of the honest ranks" if graph.placed else "of the honest ranks at least"
    return Line("consensus", {"b": b, "mu_2": mu, "verdict": word}, f"mu_2 = {mu:.3g} {which}\n{why}")


def _list_line(key: str, screens: Sequence[str], what: str) -> Line:
    return Line(key, list(screens), f"{', '.join(screens)}\n{what}" if screens else "")
