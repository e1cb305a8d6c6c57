"""The messages of 'isolation' and 'dissensus', which depend on everything that their target receives.

On a ring or a torus an attacker has no link to the other neighbours of its target. Its message is a function of the
target's inbox, though, so it is computed where that inbox is: at the target's end of the link, like loss and delay. The
attacker thereby knows what its paper assumes, on every transport and without a further message.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

import numpy as np

from dmtl.core.channel import Channel, ChannelState
from dmtl.core.inheritance import find_update_owner
from dmtl.core.lazy import is_instance_of
from dmtl.core.mailbox import load_inbox, make_inbox
from dmtl.core.node import Node
from dmtl.core.types import Attack, Inbox, View


def expose_to_cancelling(node: Node, byzantine: Mapping[int, Attack | None], spared_count: int) -> None:
    """Let the neighbours of an honest node that cancel its honest pull read its inbox.

    ``spared_count`` is the number of vectors at the end of a message that hold records. A method with a separate
    message for each link has no average to cancel, so its node stays as it is.
    """
    attacks = [byzantine.get(source) for source in node.view.sources]
    if not any(_find_strength(attack, None) is not None for attack in attacks):
        return
    if node.send(node.start())[0].edges is not None:
        return
    channel = node.channel or Channel(node.view, node.message_shape, node.dtype)
    node.channel = _CancellingChannel(channel, byzantine, spared_count)


def _find_strength(attack: Any, round: int | None) -> float | None:
    """Return the share eps of the honest pull that an attack cancels in a round, or with None in any round.

    The result is None for an attack of another kind, and for one that sleeps.
    """
    if is_instance_of(attack, "dmtl.attacks.sleeper:Sleeper"):
        return _find_strength(attack.inner, round) if round is None or attack.is_attack_round(round) else None
    attack_class: type = type(attack)
    owner = find_update_owner(attack_class)  # A subclass may send something else.
    kind = f"{owner.__module__}:{owner.__name__}"
    if kind == "dmtl.attacks.dissensus:Dissensus":
        return cast(float, attack.eps)
    return 1.0 if kind == "dmtl.attacks.isolation:Isolation" else None


class _CancellingChannel(Channel):
    """A channel on which attackers' messages arrive as z_i = x_i - eps sum_{j in H_i} w_ij (x_j - x_i) / w_B."""

    __slots__ = ("_attacks", "_is_honest", "_spared_count")

    def __init__(self, channel: Channel, byzantine: Mapping[int, Attack | None], spared_count: int) -> None:
        for name in Channel.__slots__:
            setattr(self, name, getattr(channel, name))
        self._attacks = [byzantine.get(source) for source in channel.view.sources]
        self._is_honest = np.array([source not in byzantine for source in channel.view.sources])
        self._spared_count = spared_count

    def receive(self, inbox: Inbox, state: ChannelState, view: View) -> tuple[Inbox, ChannelState]:
        """Receive as usual, and complete the messages of the attackers that have arrived."""
        inbox, state = super().receive(load_inbox(inbox), state, view)
        strengths = np.array([_find_strength(attack, view.round) for attack in self._attacks], np.float64)
        weights = view.weights[1:].astype(np.float64)
        is_forged = ~np.isnan(strengths) & (inbox.age >= 0) & (weights > 0)
        if not is_forged.any():
            return inbox, state
        block = np.stack(inbox.rows, axis=1)
        vectors = block[:, : block.shape[1] - self._spared_count]
        x = vectors[0].astype(np.float64)
        is_pulling = self._is_honest & inbox.valid
        pull = (weights[is_pulling, None, None] * (vectors[1:][is_pulling] - x)).sum(axis=0)
        vectors[1:][is_forged] = x - strengths[is_forged, None, None] / weights[is_forged].sum() * pull
        return make_inbox(block, inbox.age), state
