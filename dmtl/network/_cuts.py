"""Sets of ranks without which a graph falls apart.

Every rank searches for parts and for the worst cut before round 0, and must get the same result. So these searches use
no eigenvectors, and on an undirected graph they do not load networkx.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Sequence
from itertools import chain, islice

import numpy as np

from dmtl.network.weights import Links, linked

__all__ = ["find_parts", "find_small_cut", "find_worst_cut"]

Neighbours = Sequence[Sequence[int]]

SWEEP_WORK = 20_000
"""Links that the sweeps of one part may visit in all, which lets them start from every rank of a small graph."""
EXACT_RANKS = 64
"""Up to so many ranks, the smallest cut is computed by flows, which takes a tenth of a second."""


def find_parts(links: Links, removed: Collection[int]) -> list[list[int]]:
    """Return the groups of ranks that still reach each other without the ``removed`` ones, the largest first."""
    remaining = set(range(links.size)).difference(removed)
    if not links.directed:
        return sorted(_split(_list_neighbours(links), remaining), key=len, reverse=True)
    import networkx as nx

    graph = nx.DiGraph(pair for pair in links.pairs.tolist() if remaining.issuperset(pair))
    graph.add_nodes_from(remaining)
    return sorted(sorted(map(sorted, nx.strongly_connected_components(graph))), key=len, reverse=True)


def find_small_cut(links: Links) -> list[int]:
    """Return one or two ranks that cut a connected graph, or none. In a large graph a pair may be missed."""
    import networkx as nx

    if 2 * min(links.degree.min(), links.reversed().degree.min()) > links.size:  # Any two share three neighbours.
        return []
    graph = (nx.DiGraph if links.directed else nx.Graph)(links.pairs.tolist())
    if len(graph) < max(links.size, 3) or len(find_parts(links, ())) > 1:
        return []
    if links.size <= EXACT_RANKS:
        cuts = [nx.minimum_node_cut(graph)]
    else:
        joints = [[rank] for rank in islice(nx.articulation_points(graph.to_undirected(as_view=True)), 1)]
        cuts = joints or [find_worst_cut(links, 2, range(links.size))]
    return next((sorted(cut) for cut in cuts if len(cut) <= 2 and len(find_parts(links, cut)) > 1), [])


def find_worst_cut(links: Links, count: int, free: Sequence[int]) -> list[int]:
    """Return ``count`` of the ``free`` ranks whose removal leaves small parts. The order of ``free`` breaks ties.

    The best choice is NP-hard, so the largest part is cut again and again where a sweep finds it narrowest. Ranks that
    are too few for a further cut surround the rank with the fewest neighbours, whose screen they are likeliest to beat.
    Where the hubs hold the graph together, as in a scale-free one, they are taken instead.
    """
    neighbours = _list_neighbours(links)
    hubs = sorted(free, key=lambda rank: -len(neighbours[rank]))[:count]
    priority = {rank: index for index, rank in enumerate(free)}
    parts = sorted((-len(part), part) for part in _split(neighbours, set(free)))
    chosen: list[int] = []
    while len(chosen) < count:
        part = set(heapq.heappop(parts)[1])
        starts = sorted(part, key=lambda rank: (len(part.intersection(neighbours[rank])), priority[rank]))
        cut = _find_narrowest(neighbours, starts, count - len(chosen))
        cut = cut or sorted(part.intersection(neighbours[starts[0]]))[: count - len(chosen)] or starts
        chosen += cut
        for connected_component in _split(neighbours, part.difference(cut)):
            heapq.heappush(parts, (-len(connected_component), connected_component))
    return min(chosen, hubs, key=lambda cut: max(map(len, _split(neighbours, set(free).difference(cut))), default=0))


def _list_neighbours(links: Links) -> Neighbours:
    """Return the neighbours of each rank, whichever way their links go."""
    if links.directed:
        links = linked(links.pairs, links.size, directed=False)
    sources = links.source.tolist()
    return [sources[start:end] for start, end in zip(links.start[:-1].tolist(), links.start[1:].tolist(), strict=True)]


def _visit(neighbours: Neighbours, start: int, unvisited: set[int]) -> list[int]:
    """Return the ranks in breadth-first order from ``start``, and take them out of ``unvisited``."""
    order = [start]
    unvisited.remove(start)
    for rank in order:
        for other in neighbours[rank]:
            if other in unvisited:
                unvisited.remove(other)
                order.append(other)
    return order


def _split(neighbours: Neighbours, ranks: set[int]) -> list[list[int]]:
    unvisited = set(ranks)
    return [sorted(_visit(neighbours, rank, unvisited)) for rank in sorted(ranks) if rank in unvisited]


def _find_narrowest(neighbours: Neighbours, part: Sequence[int], most: int) -> list[int]:
    """Return at most ``most`` ranks that divide a connected part evenly for their number; none if no sweep finds any.

    A sweep takes the ranks in breadth-first order, or in its reverse. The later neighbours of the first t are a cut.
    """
    size = len(part)
    sources = np.repeat(part, [len(neighbours[rank]) for rank in part])
    targets = np.fromiter(chain.from_iterable(neighbours[rank] for rank in part), np.int64)
    starts = [*part[: max(SWEEP_WORK // max(len(targets), 1), 1)], _visit(neighbours, part[0], set(part))[-1]]
    orders = [np.array(_visit(neighbours, start, set(part))) for start in starts]
    best_score = 0.0
    best_cut: list[int] = []
    steps = np.arange(size)
    position = np.full(len(neighbours), size)
    for order in (*orders, *(order[::-1] for order in orders)):
        position[order] = steps
        first_neighbour = steps.copy()
        np.minimum.at(first_neighbour, position[sources], position[targets])
        widths = np.cumsum(np.bincount(first_neighbour, minlength=size) - 1)
        smaller_sides = np.minimum(steps + 1, size - steps - 1 - widths)
        # With the square, one large cut is preferred to many small ones, each of which would cost a search.
        scores = np.where(widths <= most, smaller_sides**2 / np.maximum(widths, 1), 0.0)
        step = int(scores.argmax())
        if scores[step] > best_score:
            best_score = scores[step]
            best_cut = order[(first_neighbour <= step) & (steps > step)].tolist()
    return best_cut
