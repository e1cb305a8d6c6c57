"""The lines with which one rank ends a user's loop. They need no other rank, and none of its files."""

from __future__ import annotations

from pathlib import Path

from dmtl.planner.choices.inferences import log_inferences
from dmtl.planner.plan import Plan
from dmtl.results.verdict.ending import describe_folder
from dmtl.results.verdict.opening import describe_ranks
from dmtl.settings.loops import LONE_LOOP


def log_closing_lines(plan: Plan, folder: str | Path | None) -> None:
    """Say that the loop has ended, on which ranks, and where its results are if it has written a folder."""
    is_alone = plan.config.algorithm["name"] == LONE_LOOP
    ranks = f"{plan.topology.size:,} ranks, each of which has learnt alone" if is_alone else describe_ranks(plan)
    lines = [f"the loop has ended on {ranks}"]
    if folder:
        lines.append(describe_folder(Path(folder)))
    log_inferences(lines)
