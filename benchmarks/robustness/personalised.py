"""The metrics of the models with which a run ends, which includes a last step that personalises them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import dmtl
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner


def evaluate(settings: dict[str, Any], ignored: Sequence[int]) -> list[dict[str, float]]:
    """Return the final metrics of all ranks but the ignored ones."""
    runner = Runner(plan_for_runner(dmtl.load(settings | {"eval_every": 10**6})), progress=False)
    states = runner.run(judge=False).states
    nodes = (node for node in runner.nodes if node.view.rank not in ignored)
    return [dict(node.algorithm.evaluate(states[node.view.rank].model, node.task)) for node in nodes]
