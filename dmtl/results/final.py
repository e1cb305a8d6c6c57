"""The files that each node writes at the end of a run: its final state and its model."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from dmtl.core.node import Node, NodeState
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import Model
from dmtl.results._model.model_file import pack_model
from dmtl.results.checkpoints import Origin, checkpoint, pack_state

__all__ = ["final_members"]


def final_members(
    plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState], models: Mapping[str, Model] | None = None
) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the content of each node's state file and, if it has one, of its model file.

    A fit has described its ``models`` already, by their tasks.
    """
    for node, state in zip(nodes, states, strict=True):
        rank = node.view.rank
        shortened = node.algorithm._shorten_final(state.model)
        if shortened is None:
            continue
        saved = checkpoint(state)._replace(model=shortened)
        yield f"rank-{rank:04d}.npz", pack_state(saved, Origin(plan.run_identity, state.view.rank))
        if model := pack_model(plan, node, state, models.get(plan.label(rank)) if models else None):
            yield f"rank-{rank:04d}.safetensors", model
