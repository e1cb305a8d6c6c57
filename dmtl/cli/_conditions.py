"""Describes time-varying links and the conditions imposed on a run: late and lost messages, splits, slow ranks."""

from __future__ import annotations

from typing import Any

from dmtl.cli._console import Line, format_ranks, plural
from dmtl.experiment.plan import Plan
from dmtl.network.conditions import Conditions, Link, Split
from dmtl.network.time_varying.changing_graph import coverage

__all__ = ["condition_lines"]


def condition_lines(plan: Plan) -> list[Line]:
    """Return the section of ``dmtl check`` about time-varying links and imposed conditions."""
    return [*_describe_time_varying(plan), *_describe_imposed(plan.conditions)]


def _describe_time_varying(plan: Plan) -> list[Line]:
    """Describe the graph that changes, and whether it connects all ranks in time."""
    spec = plan.config.time_varying
    if plan.changing is None or spec is None:
        return [Line("time_varying", None, "no: every link is active in every round")]
    reach = coverage(plan.changing)
    connected = f"warning: not within {reach.rounds} rounds, so information may never reach some ranks"
    if reach.connected_after is not None:
        connected = f"{plural(reach.connected_after, 'round')}: the links used until then connect all ranks"
    mixed = "not computed above 200 ranks" if plan.changing.size > 200 else f"not reached in {reach.rounds} rounds"
    if reach.rounds_to_1e6 is not None:
        mixed = f"{reach.rounds_to_1e6} rounds reduce disagreement by a factor of 1e6"
    return [
        Line("time_varying", spec, str(spec["name"])),
        Line("connected_after", reach.connected_after, connected),
        Line("rounds_to_1e6", reach.rounds_to_1e6, mixed),
    ]


def _describe_imposed(imposed: Conditions) -> list[Line]:
    """Return a line for each kind of condition."""
    link = imposed.link
    splits = imposed.splits
    joined = [f"rank {rank} from round {round}" for rank, round in sorted(imposed.joins.items())]
    factors = [f"rank {rank} {factor:g} times" for rank, factor in sorted(imposed.slow.items())]
    return [
        Line("link", {key: getattr(link, key) for key in Link.__slots__}, _link_text(link)),
        Line("splits", [_split_as_json(split) for split in splits], "\n".join(map(_split_text, splits)) or "none"),
        Line("joins", dict(imposed.joins), ", ".join(joined) or "all ranks take part from round 0"),
        Line("slow", dict(imposed.slow), ", ".join(factors) or "none"),
        Line("pace", imposed.pace, f"a round takes at least {imposed.pace:g} s" if imposed.pace else "none"),
    ]


def _link_text(link: Link) -> str:
    parts = [
        f"delay {link.delay:g} s" if link.delay else "",
        f"jitter up to {link.jitter:g} s" if link.jitter else "",
        f"{100 * link.drop:.3g} % of messages lost" if link.drop else "",
        f"messages up to {link.age} rounds late" if link.age else "",
    ]
    return ", ".join(filter(None, parts)) or "no delays, no losses"


def _split_as_json(split: Split) -> dict[str, Any]:
    return {"groups": _list_groups(split), "first": split.first, "end": split.end}


def _list_groups(split: Split) -> list[list[int]]:
    groups: dict[int, list[int]] = {}
    for rank, number in sorted(split.group.items()):
        groups.setdefault(number, []).append(rank)
    return list(groups.values())


def _split_text(split: Split) -> str:
    groups = " | ".join(format_ranks(group) for group in _list_groups(split))
    return f"{groups} in rounds {split.first} .. {split.end - 1}"
