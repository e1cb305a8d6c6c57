"""Learning alone for neural networks, beside the run that it is compared with.

A neural network is only as good as its training, so its baseline takes the run's own steps without any message. It
follows the run round by round and is saved with its checkpoints. No rank then keeps its neighbours waiting for a whole
training, and a job that is often resumed still advances.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
import numpy as np

from dmtl.core.device.node import DeviceNode, move_to_host
from dmtl.core.errors import DivergedError, ResultsError
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Algorithm
from dmtl.formats._run_files import ChosenFiles
from dmtl.planner.methods.alone import sample_honest_ranks
from dmtl.planner.plan import Plan
from dmtl.results.recorder import measure_auc
from dmtl.results.scores.baseline import choose_baseline, is_learning_alone
from dmtl.results.storage.checkpoints import Origin, Saved, make_checkpoint, pack_state
from dmtl.results.storage.folder import locate_run_folder
from dmtl.runtime._node_batches import get_round
from dmtl.screens.average import Average
from dmtl.settings.specs import make_from_spec
from dmtl.tasks.rows import NetworkTask

_INFIX = ".alone"
"""The part of a file name that marks a saved state of the baseline."""


def _choose_method(plan: Plan) -> Algorithm[Any] | None:
    """Return the method of the baseline, or None if the run has none or the same steps would be no fair one.

    They are not if the baseline would have to tune itself, stop by its own held-out rows, or choose a step size.
    """
    settings = msgspec.to_builtins(plan.config, enc_hook=repr)
    if is_learning_alone(settings) or plan.config.stream:
        return None
    recipe = choose_baseline(settings)
    if recipe.keys() & {"tune", "held_out"} or recipe["algorithm"].keys() == {"name"}:
        return None
    method: Algorithm[Any] = make_from_spec("algorithm", recipe["algorithm"])
    return method


def _isolate(node: Node, method: Algorithm[Any]) -> Node:
    """Return a node with the same task, start and random numbers, which has this method and no neighbours."""
    own_weight = np.ones(1)
    view = node.view._replace(
        sources=(), targets=(), weights=own_weight, out_weights=own_weight, couplings=np.zeros(0), colluders=()
    )
    lone_node = Node(view, node.task, method, Average(), dtype=node.dtype)
    lone_node.first = node.first
    return DeviceNode(lone_node, node.device) if isinstance(node, DeviceNode) else lone_node


class NeuralBaseline:
    """The ranks of one process that also learn alone. A large run has a sample, as it has for linear tasks."""

    def __init__(self, plan: Plan, nodes: Sequence[Node], round: int, files: ChosenFiles | None) -> None:
        """Prepare the baseline of a run that begins at ``round``. ``files`` are those from which it resumes."""
        self._plan = plan
        self._nodes: dict[int, Node] = {}
        if method := _choose_method(plan):
            sampled_ranks = set(sample_honest_ranks(plan))
            self._nodes = {
                node.view.rank: _isolate(node, method)
                for node in nodes
                if node.view.rank in sampled_ranks
                and isinstance(node.task, NetworkTask)
                and len(node.task.parts.test.y)
            }
        self._states: dict[int, NodeState] = {}
        if round and files and self._nodes:
            self._load(Saved(locate_run_folder(plan.config), _INFIX, files), round)

    def _load(self, checkpoints: Saved, round: int) -> None:
        """Load each rank's latest state up to ``round``. A rank without one repeats its rounds."""
        for rank, node in self._nodes.items():
            if saved_round := max((saved for saved in checkpoints.list_rounds(rank) if saved <= round), default=0):
                with suppress(ResultsError):
                    self._states[rank] = checkpoints.load(node, saved_round, self._plan)

    def follow(self, run_states: Sequence[NodeState]) -> None:
        """Advance each rank to the round that it has reached in the run. One that diverges alone has no baseline."""
        for run_state in run_states:
            if (node := self._nodes.get(rank := run_state.view.rank)) is None:
                continue
            try:
                with np.errstate(all="ignore"):
                    self._states[rank] = _run_alone(node, self._states.get(rank), run_state.view.round)
            except DivergedError:
                del self._nodes[rank]
                self._states.pop(rank, None)

    def pack(self, run_states: Sequence[NodeState]) -> Iterator[tuple[str, bytes]]:
        """Yield the names and contents of the files that belong to a checkpoint of the run."""
        for rank, state in self._states.items():
            content = pack_state(make_checkpoint(state), Origin(self._plan.run_identity, rank))
            yield f"rank-{rank:04d}{_INFIX}.ckpt-{get_round(run_states):06d}.npz", content

    def score(self, run_states: Sequence[NodeState]) -> dict[int, Mapping[str, float]]:
        """Return the test metrics of learning alone by rank, after as many rounds as the run has had."""
        self.follow(run_states)
        scores: dict[int, Mapping[str, float]] = {}
        for rank, state in self._states.items():
            task = self._nodes[rank].task
            model = move_to_host(state).x
            metrics = {**task.evaluate(model), **measure_auc(self._plan, task, model)}
            scores[rank] = {name: value for name, value in metrics.items() if name.startswith("test_")}
        return scores


def _run_alone(node: Node, state: NodeState | None, round: int) -> NodeState:
    """Return the state of a node without neighbours at ``round``, from an earlier ``state`` or from its start."""
    state = state or node.start()
    while state.view.round < round:
        outbox, state = node.send(state)
        mailbox = node.mailbox()
        mailbox.post(outbox)
        state = node.step(state, mailbox.open())
    return state
