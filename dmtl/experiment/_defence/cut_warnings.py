"""Warnings about a graph that the Byzantine ranks cut, or that one or two ranks could cut."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from dmtl._inputs.text import list_some
from dmtl.core._needs import Sharing
from dmtl.core.errors import ConfigError
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import make
from dmtl.network._cuts import find_parts, find_small_cut
from dmtl.network.weights import links_of

__all__ = ["find_cut_off", "warn_of_cuts"]

_MOST_NAMES = 12
_MOST_TRIED = 1000
"""Up to so many ranks, a graph is generated and tested before it is recommended."""
_SAFE_DEGREE = 4
"""From this degree on, a random regular graph has practically never a cut of two ranks, and is not searched."""


def find_cut_off(plan: Plan) -> list[int]:
    """Return the honest ranks that reach the largest group of honest ranks only through Byzantine ones."""
    if not plan.byzantine or plan.method._sharing is Sharing.NOTHING:
        return []
    return sorted(rank for part in find_parts(plan.topology.mixing.links, plan.byzantine)[1:] for rank in part)


def warn_of_cuts(plan: Plan) -> list[str]:
    """Return at most one warning. A run that has neither a Byzantine rank nor a screen gets none."""
    if cut_off := find_cut_off(plan):
        return [
            f"the Byzantine ranks cut the graph: honest {_name(cut_off)} can reach the largest group only through "
            f"them. {_recommend_graph(plan, plan.byzantine)}"
        ]
    links = plan.topology.mixing.links
    graph = plan.config.topology["name"]
    expects_attack = plan.byzantine or not plan.screen.linear
    is_expander = graph == "random-regular" and links.degree.min() >= _SAFE_DEGREE
    is_alone = plan.method._sharing is Sharing.NOTHING
    if not expects_attack or is_expander or is_alone or not (cut := find_small_cut(links)):
        return []
    cut_off = sorted(rank for part in find_parts(links, cut)[1:] for rank in part)
    return [
        f"if {_name(cut)} were Byzantine, {_name(cut_off)} would be cut off from the largest group. "
        f"{_recommend_graph(plan, {*cut, *plan.byzantine})}"
    ]


def _name(ranks: Sequence[int]) -> str:
    return f"{'rank' if len(ranks) == 1 else 'ranks'} {list_some(ranks, _MOST_NAMES)}"


def _recommend_graph(plan: Plan, removed: Collection[int]) -> str:
    """Name a graph of the same mean degree, or else of the next one, that these ranks and any two leave connected."""
    size = plan.topology.size
    own_degree = round(float(plan.topology.mixing.links.degree.mean()))
    for degree in range(max(own_degree, 3), size - 1):  # Two ranks cut any graph of a lower degree.
        surrounded = size * (len(removed) / size) ** degree  # The expected number of ranks without an honest neighbour.
        if size * degree % 2 or surrounded > (0.01 if size > _MOST_TRIED else 2.0):
            continue
        spec = {"name": "random-regular", "d": degree}
        try:
            if size <= _MOST_TRIED:
                links = links_of(make("topology", spec).graph(size, plan.config.seed))
                if len(find_parts(links, removed)) > 1 or find_small_cut(links):
                    continue
        except ConfigError:
            continue
        stays = "stays" if size <= _MOST_TRIED else "very likely stays"
        which = "the same degree" if degree == own_degree else f"degree {degree} instead of {own_degree}"
        return f"The topology random-regular:d={degree}, with {which}, {stays} connected without these ranks."
    return "The topology 'complete' cannot be cut."
