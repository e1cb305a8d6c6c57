"""The honest messages that a Byzantine rank receives and their senders, for use by rushing attacks.

A rank's sources are the ranks from which it receives, and its targets those to which it sends. The colluders are the
Byzantine ranks. In a simulation, the arguments may hold the values of a batch of attackers at once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.functions import get_node_rows
from dmtl.core._batched.ragged import Layout, apply_by_length, find_layout, make_rank_array
from dmtl.core._batched.values import Batched, RankSet, count_nodes
from dmtl.core.types import Attack, Block, Inbox, Mask, Mat, Task, Vec, View

Coefficients = Callable[[int, tuple[int, ...]], Vec]
"""A function from a target i and the honest senders j to the coefficients a_ij, one for each sender."""


class Rushing(Attack):
    """An attack that receives the messages of a round before it sends its own."""

    __slots__ = ()

    rushing: ClassVar[bool] = True
    knowledge: ClassVar[str] = "rushing"


def mark_honest_sources(inbox: Inbox, view: View) -> Mask:
    """Return a mask (k_in,) of the sources that are not Byzantine and sent a valid message."""
    return ~mark_colluders(view.sources, view) & inbox.valid


def mark_colluders(ranks: tuple[int, ...], view: View) -> Mask:
    """Return a mask of the Byzantine ranks among ``ranks``, which are a rank's sources or its targets."""
    if not count_nodes(view.rank):
        return np.array([rank in view.colluders for rank in ranks], dtype=np.bool_)
    layout = find_layout(ranks, count_nodes(view.rank))
    is_byzantine: Mask = layout.unflatten(cast(RankSet, view.colluders).mark_members(layout.flatten(ranks)))
    return is_byzantine


def copy_honest_messages(inbox: Inbox, view: View) -> NDArray[np.float64]:
    """Return a copy (h, f, d) of the valid messages from honest sources, in double precision."""
    return inbox.messages[mark_honest_sources(inbox, view)].astype(np.float64, copy=False)


def copy_honest_spread(outbox: Block, inbox: Inbox, view: View) -> NDArray[np.float64]:
    """Return the received honest messages, and the attacker's own honest message if one alone would have no spread."""
    messages = copy_honest_messages(inbox, view)
    return np.concatenate((messages, outbox.mean(axis=0)[None])) if len(messages) == 1 and len(outbox) else messages


def summarise_honest(summarise: Callable[[Block], Any], own_message: Mat, inbox: Inbox, is_honest: Mask) -> Any:
    """Apply ``summarise`` to the block (1 + h, f, d) of ``own_message`` and the h received honest messages.

    In a batch of attackers, those with equally many honest messages are processed together, whatever their degrees.
    """
    node_count = count_nodes(is_honest)
    if not node_count:
        return summarise(np.concatenate([own_message[None], inbox.messages[is_honest]]))
    links = find_layout(is_honest, node_count)
    honest_links = links.flatten(is_honest)
    layout = Layout(1 + np.bincount(links.owners[honest_links], minlength=node_count))
    block = np.empty((layout.total, *own_message.shape), np.result_type(own_message.dtype, inbox.messages.dtype))
    block[layout.starts] = get_node_rows(own_message, node_count)
    block[layout.tail_entries] = links.flatten(inbox.messages)[honest_links]
    return apply_by_length(summarise, layout.unflatten(block))


def compute_honest_moments(own_message: Any, inbox: Inbox, is_honest: Any) -> Any:
    """Return the mean and the standard deviation (f, d) of ``own_message`` and the received honest messages.

    All attackers of a batch are processed together, which saves grouping them by their numbers of honest messages.
    """
    messages: Any = inbox.messages
    if not (
        type(own_message) is type(messages) is type(is_honest) is Batched
        and own_message.size > 1
        and own_message.dtype == np.float64
    ):
        return summarise_honest(lambda block: (block.mean(axis=0), block.std(axis=0)), own_message, inbox, is_honest)
    # Vectors are added one after the other, so zeroing some gives a sum that is bitwise equal to one without them.
    block = np.concatenate((own_message.rows[:, None], messages.rows), axis=1)
    is_counted = np.ones((*block.shape[:2], 1, 1), np.bool_)
    is_counted[:, 1:, 0, 0] = is_honest.rows
    counts = is_counted.sum(axis=1)
    mean = np.where(is_counted, block, 0).sum(axis=1) / counts
    squares = np.square(np.where(is_counted, block - mean[:, None], 0))
    return Batched(mean), Batched(np.sqrt(squares.sum(axis=1) / counts))


def list_honest_senders(inbox: Inbox, view: View) -> tuple[int, ...]:
    """Return the ranks that sent the valid honest messages, in the order of ``copy_honest_messages``."""
    return tuple(view.sources[index] for index in mark_honest_sources(inbox, view).nonzero()[0])


def list_honest_targets(inbox: Inbox, view: View) -> list[tuple[int, int]]:
    """Return a pair of indices for each honest target whose message was received.

    The first is the target's row in the outbox, and the second is its row in the result of ``copy_honest_messages``.
    """
    if count_nodes(view.rank) and len(view.sources) == len(view.targets):
        is_undirected = (make_rank_array(view.sources, view.rank) == make_rank_array(view.targets, view.rank)).all()
        if is_undirected:
            return [(row, index) for index, row in enumerate(np.flatnonzero(mark_honest_sources(inbox, view)).tolist())]
    index_by_rank = {int(rank): index for index, rank in enumerate(list_honest_senders(inbox, view))}
    return [(row, index_by_rank[target]) for row, target in enumerate(view.targets) if target in index_by_rank]


def count_colluders(view: View) -> int:
    """Return the number of Byzantine ranks among the attacker's sources, plus one for itself."""
    count: int = mark_colluders(view.sources, view).sum().tolist()
    return 1 + count


@dataclass(frozen=True, slots=True)
class WeightedDifferences(Rushing):
    """An attack that sends target i the message z_i = x_i + sum_j a_ij (x_j - x_i).

    The sum is over the received honest messages x_j. Colluders, and targets whose message was not received, get the
    attacker's honest message.
    """

    coefficients: Coefficients

    knowledge: ClassVar[str] = "omniscient"
    runs_on_device: ClassVar[bool] = True

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, messages, ranks = outbox.copy(), copy_honest_messages(inbox, view), list_honest_senders(inbox, view)
        # The messages are centred, so that no digits are lost where the honest ranks nearly agree.
        deviations = messages - messages.mean(axis=0) if len(messages) else messages
        for row, index in list_honest_targets(inbox, view):
            a = self.coefficients(view.targets[row], ranks)
            malicious[row] = messages[index] + np.tensordot(a, deviations, 1) - a.sum() * deviations[index]
        return malicious, ()
