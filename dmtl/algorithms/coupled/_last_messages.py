"""Common parts of the peer-to-peer methods: last messages, their average by edge weights, confidence in local data."""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from dmtl.algorithms.common._absence import Counts, count_silence, find_absent, start_silence
from dmtl.core.errors import ConfigError
from dmtl.core.types import Block, Inbox, Mask, Mix, Task, Vec, View

__all__ = ["LastMessages", "average", "check_peers", "confidence", "none_received", "updated"]


class LastMessages(NamedTuple):
    """The last valid message of every neighbour, however old."""

    messages: Block
    """(k, f, d) 0 where none was received"""
    received: Mask
    """(k,) whether one was received from a neighbour that is not absent"""
    silence: Counts
    """(k,) the rounds since each neighbour's last message"""


def none_received(shape: tuple[int, int], x0: Vec, view: View) -> LastMessages:
    """Return the state before any message; ``shape`` (f, d) is that of a message."""
    neighbours = len(view.sources)
    return LastMessages(np.zeros((neighbours, *shape), x0.dtype), np.zeros(neighbours, np.bool_), start_silence(view))


def updated(last: LastMessages, inbox: Inbox, view: View) -> LastMessages:
    """Replace old messages by the valid ones of this round."""
    valid = inbox.valid
    silence = count_silence(last.silence, valid)
    is_present = (last.received | valid) & ~find_absent(silence, view)
    return LastMessages(np.where(valid[:, None, None], inbox.messages, last.messages), is_present, silence)


def average(last: LastMessages, mix: Mix, view: View) -> Vec:
    """Return the screen's average (d,) of the neighbours' last messages, with the weights S_kl / D_k of the edges.

    The local vector has the weight of the neighbours from which no message was received, and none otherwise.
    """
    weights = np.concatenate(([0.0], view.couplings / view.couplings.sum())).astype(view.couplings.dtype)
    mix.use(last.messages, last.received, weights)
    return mix()


def confidence(task: Task, full_rows: int) -> float:
    """Return c = min(1, m / ``full_rows``), m the task's rows; 1 if either number is 0."""
    return min(1.0, task.training_rows / full_rows) if full_rows and task.training_rows else 1.0


def check_peers(name: str, strength: float, full_rows: int) -> None:
    """Raise ConfigError for a strength or a number of rows out of range."""
    if not (math.isfinite(strength) and strength >= 0):
        raise ConfigError(f"'{name}' has strength={strength}. It must be a finite number of at least 0.")
    if full_rows < 0:
        raise ConfigError(f"'{name}' has full_rows={full_rows}. It is a number of rows, or 0: full confidence.")
