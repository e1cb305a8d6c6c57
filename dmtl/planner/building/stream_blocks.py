"""Make the messages of a stream change only after whole blocks of rows, at sites with a minimum count."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from dmtl.algorithms.wrappers.blocked_stream import BlockedStream
from dmtl.algorithms.wrappers.streamed import Serving, Streamed
from dmtl.core._needs import Payload
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Needs
from dmtl.data.pool import RowValues
from dmtl.disclosure.exposure import code_targets
from dmtl.disclosure.stream_blocks import describe_block, divide_into_blocks
from dmtl.inputs.advice import advise
from dmtl.network.topology import Topology
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.checks.payload import find_payload
from dmtl.tasks.linear import LinearTask

_EXACT_NEEDS = Needs.FRESH | Needs.STATIC | Needs.DOUBLY_STOCHASTIC
"""The needs of methods that keep a sum over all ranks, which a second copy of the method would break."""


def send_whole_blocks(method: Streamed, rank: int, tasks: RankTasks, topology: Topology) -> Streamed:
    """Return a rank's method, changed to send only what it has learnt from whole blocks.

    Raises CompatibilityError if the method cannot do that, unless the run is forced.
    """
    config = tasks.config
    min_count = tasks.data.pool.min_count
    inner: Any = method._unwrap()
    sends_plain_models = find_payload(inner, topology) is Payload.MODELS and not inner.alternates
    if not sends_plain_models or isinstance(inner, Serving) or inner.needs & _EXACT_NEEDS:
        if config.force:
            return method
        raise CompatibilityError(
            f"{config.algorithm['name']!r} changes its message after each row of a stream, which shows that row to the "
            f"neighbours, and the sites have min_count={min_count}. Use 'auto', which sends whole blocks of rows"
            + advise("data.min_count", 1, "; {} lifts this protection")
            + "."
        )
    data = tasks.data.prepare_dataset(rank)
    # A poison that adds rows leaves the groups as they are.
    groups = None if data.stated_groups is None else np.resize(data.stated_groups, len(data.y))
    blocks = divide_into_blocks(data.x, code_targets(data.y, data.classes), groups, min_count, config.stream)
    if not (blocks.rounds + 1 < config.rounds).any():  # A block is sent in the round after its last row.
        tasks.data.stream_notes[rank] = (
            f"sends no model, since its stream completes no block before the last round. "
            f"{describe_block(min_count, groups is not None)} It still learns from the others."
        )
    if not len(blocks.order):
        return BlockedStream(method.inner, method.rows, blocks, None, None, min_count, False)

    def reorder(values: RowValues | None) -> RowValues | None:
        return values and values._replace(train=values.train[blocks.order])

    sender_data = replace(
        data,
        x=data.x[blocks.order],
        y=data.y[blocks.order],
        half=None,
        origin=None,
        weights=reorder(data.weights),
        exposure=reorder(data.exposure),
        groups=None,
        split_groups=None,
    )
    task = tasks.settings.build(sender_data)
    groups = None if groups is None else groups[blocks.order]
    return BlockedStream(method.inner, method.rows, blocks, task, groups, min_count, isinstance(task, LinearTask))
