"""Which ranks the cells of a comparison score.

A Byzantine rank has no error, and tasks differ in how hard they are. So a mean over the honest ranks of each run would
change with the number of attackers, even for a method that ignores all messages. One seed draws the same attackers
first whatever their number. The ranks that are honest beside most attackers are then honest in all runs, and only they
are scored. Placements that follow the graph are nested only within one graph, and worst cuts need not be nested at all.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence

from dmtl.study._comparison import Note
from dmtl.study._results import Ranks, Result

__all__ = ["count_scored_ranks", "describe_scored_ranks", "score_common_ranks"]

_PLACING = ("byzantine", "attack", "poison", "algorithm", "screen")
"""The settings within which ranks are matched, if the placements of the whole comparison are not nested."""


def score_common_ranks(results: Sequence[Result]) -> list[Result]:
    """Return the results with only the ranks that are honest in all runs of their seed, where placements are nested."""
    matched = list(results)
    for on_same_tasks in _group(results, range(len(results)), _identify_tasks):
        groups = [on_same_tasks]
        if not _find_common(results, on_same_tasks):
            groups = _group(results, on_same_tasks, _identify_network)
        for group in groups:
            if common := _find_common(results, group):
                for index in group:
                    result = results[index]
                    matched[index] = result._replace(
                        ranks=_keep(result.ranks, common), alone=_keep(result.alone, common)
                    )
    return matched


def describe_scored_ranks(results: Sequence[Result], scored: Sequence[Result]) -> list[Note]:
    """Return a note if the ``scored`` results leave honest ranks out, or if they differ in their ranks."""
    if _has_unequal_ranks(scored):
        extent = ", as far as they were not matched by leaving honest ranks out" * _is_reduced(results, scored)
        return [Note(f"Cells score different ranks, because other ranks are Byzantine in them{extent}.")]
    if counts := count_scored_ranks(results, scored):
        return [Note(f"All cells score the {counts} ranks that are honest in each of them.", is_essential=False)]
    return []


def count_scored_ranks(results: Sequence[Result], scored: Sequence[Result]) -> str:
    """Return a text such as "8 of 10" if all cells score the same ranks, and leave honest ones out for that."""
    if _has_unequal_ranks(scored) or not _is_reduced(results, scored):
        return ""
    return " or ".join(dict.fromkeys(f"{len(own.ranks)} of {len(own.tasks)}" for own in scored if own.ranks))


def _is_reduced(results: Sequence[Result], scored: Sequence[Result]) -> bool:
    return any(len(own.ranks) < len(result.ranks) for result, own in zip(results, scored, strict=True))


def _has_unequal_ranks(scored: Sequence[Result]) -> bool:
    distinct = {(_identify_tasks(own), frozenset(own.ranks)) for own in scored if own.ranks}
    return len(distinct) > len({tasks for tasks, _ in distinct})


def _identify_tasks(result: Result) -> Hashable:
    return result.seed, result.tasks


def _identify_network(result: Result) -> Hashable:
    return tuple(value for name, value in result.settings.items() if name not in _PLACING)


def _group(
    results: Sequence[Result], indices: Iterable[int], identify: Callable[[Result], Hashable]
) -> list[list[int]]:
    groups = defaultdict[Hashable, list[int]](list)
    for index in indices:
        groups[identify(results[index])].append(index)
    return list(groups.values())


def _find_common(results: Sequence[Result], group: Sequence[int]) -> set[int]:
    """Return the honest ranks of one run if they are honest in all others, and otherwise none."""
    honest = [set(results[index].ranks) for index in group if results[index].ranks]
    fewest = min(honest, key=len, default=set[int]())
    return fewest if all(fewest <= ranks for ranks in honest) else set()


def _keep(ranks: Ranks, common: set[int]) -> Ranks:
    return {rank: metrics for rank, metrics in ranks.items() if rank in common}
