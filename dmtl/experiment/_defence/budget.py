"""The budget of a screen, ``b`` or ``f``, where the user has left it open.

A screen of the user's has a budget too, if one of its integer settings has such a name.

The budget becomes the largest number of Byzantine neighbours of an honest rank, and at least 1. It is lower if the
screen could not work with that budget on some rank's neighbours; the run is then beyond the screen's guarantee.

Most screens declare the default 1. That stays wherever it is accepted as it is: if it suffices, under ``--force``, and
with a method that bounds each edge by itself or asks no screen. A study sets the budget in these cases too.
"""

from __future__ import annotations

from contextlib import suppress

from dmtl.algorithms.common.forces import BoundedForce
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core._decision import Notice
from dmtl.core.errors import ConfigError
from dmtl.core.types import Method, Needs
from dmtl.experiment._defence.bounds import exposed
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment.specs import BUDGETS, Given, Spec, describe_screen, make_screen
from dmtl.experiment.specs import settings as list_settings
from dmtl.experiment.stages.network import Network

__all__ = [
    "bind_screened",
    "choose_budget",
    "decide_budgets",
    "find_screened_needs",
    "list_open_budgets",
    "with_budget",
]


def list_open_budgets(chain: list[Spec]) -> list[str]:
    """Return for each part of a screen the name of its budget if that is not given, and otherwise an empty string."""
    letters = []
    for position, spec in enumerate(chain, 1):
        kind = "screen" if position == len(chain) else "pre-screen"
        types = {} if isinstance(spec, Given) or spec["name"] == "auto" else list_settings(kind, spec["name"])
        given = {*spec, *([*types][:1] if "" in spec else ())}
        counts = [letter for letter in BUDGETS if types.get(letter) in (int, int | None)]
        letters.append(counts[0] if counts and given.isdisjoint(BUDGETS) else "")
    return letters


def with_budget(chain: list[Spec], budget: int = 1) -> list[Spec]:
    """Return a screen with this number for each budget that is open."""
    letters = list_open_budgets(chain)
    return [spec | {letter: budget} if letter else spec for spec, letter in zip(chain, letters, strict=True)]


def choose_budget(chain: list[Spec], network: Network) -> int:
    """Return the budget that the Byzantine ranks call for, as far as the graph allows it."""
    topology = network.topology
    degrees = [len(topology.sources(rank)) for rank in range(topology.size) if rank not in network.byzantine]
    for budget in range(max(exposed(topology, network.byzantine).values(), default=1), 1, -1):
        with suppress(ConfigError):  # Another setting of the screen may rule this budget out.
            screen = make_screen(with_budget(chain, budget))
            if screen.least_neighbours() <= min(degrees) and max(degrees) <= screen.most_neighbours():
                return budget
    return 1


def decide_budgets(settings: Settings, method: Method, network: Network, info: GraphInfo) -> Settings:
    """Fill in the open budgets of the screen."""
    chain = settings.config.screen
    letters = list_open_budgets(chain)
    if not any(letters):
        return settings

    def spell(specs: list[Spec]) -> str:
        parts = zip(specs, letters, strict=True)
        return " and ".join(f"{spec['name']}:{letter}={spec.get(letter)}" for spec, letter in parts if letter)

    attackers = exposed(network.topology, network.byzantine)
    most = max(attackers.values(), default=0)
    threat = f"an honest rank has up to {most} Byzantine neighbour{'s' * (most != 1)}"
    is_auto = chain[-1] == {"name": "auto"}
    named_parts = [*chain[:-1], {"name": "average"}] if is_auto else chain
    with suppress(ConfigError):  # The budget may have no default.
        default = make_screen(named_parts)
        suffices = all(default.capacity(len(network.topology.sources(rank))) >= attackers[rank] for rank in attackers)
        needs = find_screened_needs(method, info)
        if suffices or is_auto or Needs.UNSCREENED in needs:
            return settings
        if settings.config.force or Needs.EDGEWISE in needs:
            sentence = f"the screen keeps its default, {spell(describe_screen(default))}, although {threat}."
            return settings.decide("screen.budget", None, sentence, Notice.LOG) if most > 1 else settings
    budget = choose_budget(named_parts, network)
    reason = threat if most else "that is the smallest budget, and no rank has a Byzantine neighbour"
    if budget < most:
        reason = f"this graph allows no more, although {threat}"
    filled = with_budget(chain, budget)
    sentence = f"the screen is {spell(filled)}, because {reason}."
    return settings.decide("screen.budget", budget, sentence, Notice.LOG).spell_out(screen=filled)


def find_screened_needs(method: Method, info: GraphInfo) -> Needs:
    """Return what a method needs in a run that has a screen."""
    return bind_screened(method, info).needs


def bind_screened(method: Method, info: GraphInfo) -> Method:
    """Return a method on its graph, with the defaults that it takes in a run that has a screen."""
    if isinstance(method, BoundedForce):
        method = method.defended(True, 0)
    if not info.topology.directed:
        method = method._bind_to_graph(info)
    return method
