"""Copies of built-in rules. Studies name them by this file, since a module's name makes them hash all tests."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

import dmtl
from dmtl.screens.centred_clipping import CentredClipping
from dmtl.screens.krum import Krum
from dmtl.screens.median import Median


def median(rows):
    return np.median(rows, axis=0)


def weighted_mean(rows, weights):
    return weights @ rows


def trim(rows, b):
    b = min(b, (len(rows) - 1) // 2)
    return np.vstack([rows[:1], np.sort(rows[1:], axis=0)[b : len(rows) - 1 - b]]).mean(axis=0)


def krum(rows, f=1, scale=1.0):
    return Krum(f)(rows, None, (), None, None).value


class Clipping:
    def __init__(self, tau):
        self.tau = tau
        self.centre = None

    def __call__(self, rows, weights):
        centre = rows[0] if self.centre is None else self.centre
        lengths = np.linalg.norm(rows - centre, axis=1).clip(self.tau)
        self.centre = centre + (weights * self.tau / lengths) @ (rows - centre)
        return self.centre


class SubKrum(Krum):
    pass


class SubClipping(CentredClipping):
    pass


@dataclass(frozen=True)
class TrustingMedian(dmtl.Screen):
    def __call__(self, rows, weights, memory, task, view):
        return Median()(rows, weights, memory, task, view)


def flicker(vectors, round):
    """Send an invalid message in one round in the middle of a run, which no evaluation sees."""
    return vectors[0] * (np.nan if round == 2 else -1)


class State(NamedTuple):
    x: np.ndarray
    adapted: np.ndarray


@dataclass(frozen=True)
class Gossip(dmtl.Algorithm):
    step_size: float | None = None
    is_careless: bool = False

    consensus = True
    common_step = True

    def init(self, x0, task, view):
        return State(x0, x0 - self.step_size * task.grad(x0, view.batch()))

    def send(self, state, view):
        return (state.adapted,)

    def step(self, state, inbox, mix, task, view):
        x = (mix() + inbox.messages[0, 0]) / 2 if self.is_careless else mix()
        return State(x, x - self.step_size * task.grad(x, view.batch(1)))


class UndeclaredGossip(Gossip):
    consensus = False
