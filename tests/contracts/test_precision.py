"""Every method computes in the precision of the run."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.registry import find_component, list_component_names


@pytest.mark.parametrize("name", list_component_names("algorithm"))
def test_models_and_messages_stay_in_single_precision(name):
    raw = {"data": "synthetic:rows=12,features=3", "topology": "ring", "ranks": 4, "held_out": 0.25}
    algorithm = {"name": name, **find_component("algorithm", name).example}
    raw["stream"] = int(name == "hedged-stream")
    made = plan(parse_config({**raw, "algorithm": algorithm, "dtype": "float32"}))
    nodes = [made.node(rank) for rank in range(4)]
    for node, state in zip(nodes, run_nodes(nodes, 6), strict=True):
        outbox, _ = node.send(state, state.inbox)
        if node.channel and node.channel.compressor:  # The method has an encoding of its own.
            outbox = outbox._replace(common=node.algorithm.send(state.model, state.view))
        assert {part.dtype.name for part in (state.x, *outbox.common)} == {"float32"}
        assert outbox.edges is None or outbox.edges.dtype == np.float32
