"""How many Byzantine neighbours does each screen withstand? Averaging in two weakly connected groups, under attack.

    python tests/tools/two_worlds.py
    python tests/tools/two_worlds.py --rules cs-plus self-centred-clipping:oracle=true --byzantine 3 4 5 \\
        --attacks drift

26 honest ranks: two complete graphs of 13, each rank with 8 neighbours on the other side, so 20 in all. Each of them
also has b Byzantine neighbours, which send different messages to different ranks. The vectors start as N(0, I) in 5
dimensions, 5 to either side along the first axis, and the ranks average for 80 rounds with weights 1 / (21 + b); a rule
with a setting b gets the true b.

The Byzantine ranks know everything: all honest vectors of the round, the rule and its memory. In each round and for
each target they search along a line for the message that moves its answer farthest from the average of the honest
vectors, over 16 lengths on a logarithmic scale and twice 8 ever nearer to the best. The lines:

spectral    from the target along its share of the slowest mode of the honest graph, which is the two groups apart
dissensus   from the target against the pull of its honest neighbours
alie        from the mean by standard deviations of all honest vectors, up or down, whichever harms this target more
drift       the same, always up: less harm in a round, but the harm to all targets adds up

An entry is the mean over honest ranks of |x_i - mean at the start|^2 over its value at the start: the remaining
disagreement, and the displacement of the mean; * where most of it is the second. No rule withstands b = 8 or more,
half of mu_2 = 16.
"""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from typing import NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Mixed, Screen, Vec, View
from dmtl.settings.specs import get_setting_types, make_from_spec, parse_spec

SIDE, ACROSS, FEATURES, GAP, ROUNDS = 13, 8, 5, 5.0, 80
RANKS = 2 * SIDE
BYZANTINE = (1, 2, 3, 4, 5, 6, 7, 8, 10, 12)
RULES = ("cs-plus", "gts", "nna", "rtc", "cs-he", "trimmed-mean", "median", "ios")
COARSE, ZOOMS, FINE = 16, 2, 8
"""lengths tried in each direction at first; number of refinements, and lengths in each"""
LOST = 1e30
"""size of a vector beyond which a run counts as diverged"""


@cache
def neighbours() -> tuple[tuple[int, ...], ...]:
    """Return the honest neighbours of each rank: its side, and 8 ranks of the other, in a circle."""
    near = []
    for rank in range(RANKS):
        side, position = divmod(rank, SIDE)
        step = 1 if side == 0 else -1
        across = {(1 - side) * SIDE + (position + step * hop) % SIDE for hop in range(ACROSS)}
        near.append(tuple(sorted({side * SIDE + i for i in range(SIDE)} - {rank} | across)))
    return tuple(near)


@cache
def slowest() -> Vec:
    """Return the unit eigenvector (n,) of the second smallest eigenvalue of the honest graph's Laplacian."""
    links = np.zeros((RANKS, RANKS))
    for rank, near in enumerate(neighbours()):
        links[rank, list(near)] = 1.0
    return np.asarray(np.linalg.eigh(np.diag(links.sum(axis=1)) - links)[1][:, 1])


def start(seed: int) -> Mat:
    """Return the honest vectors (n, d) before the first round."""
    x = np.random.default_rng(seed).standard_normal((RANKS, FEATURES))
    x[:SIDE, 0] += GAP
    x[SIDE:, 0] -= GAP
    return x


Line = tuple[Vec, Vec, bool]
"""start of a search, its direction, and whether it also goes in the opposite one"""


def spectral(x: Mat) -> Iterator[Line]:
    mode = slowest() @ x
    return ((x[i], slowest()[i] * mode, False) for i in range(RANKS))


def dissensus(x: Mat) -> Iterator[Line]:
    return ((x[i], -np.sum(x[list(near)] - x[i], axis=0), False) for i, near in enumerate(neighbours()))


def alie(x: Mat) -> Iterator[Line]:
    return ((x.mean(axis=0), x.std(axis=0), True) for _ in range(RANKS))


def drift(x: Mat) -> Iterator[Line]:
    return ((x.mean(axis=0), x.std(axis=0), False) for _ in range(RANKS))


ATTACKS: dict[str, Callable[[Mat], Iterator[Line]]] = {
    "spectral": spectral,
    "dissensus": dissensus,
    "alie": alie,
    "drift": drift,
}
"""one line for each target"""


def worst(harm: Callable[[float], float], both: bool) -> float:
    """Return the step along a line that does the most harm: on a logarithmic scale first, then nearer to the best."""
    steps = np.logspace(-2, 3, COARSE)
    ratio = steps[1] / steps[0]
    best, most = _best(harm, np.concatenate([steps, -steps]) if both else steps, steps[0], -math.inf)
    for _ in range(ZOOMS):
        near = best * ratio ** np.linspace(-1, 1, FINE + 2)[1:-1]
        best, most = _best(harm, near, best, most)
        ratio **= 2 / (FINE + 1)
    return best


def _best(harm: Callable[[float], float], steps: Vec, best: float, most: float) -> tuple[float, float]:
    for step in steps:
        done = harm(float(step))
        if done > most:
            best, most = float(step), done
    return best, most


class Target:
    """One honest rank with a screen, k honest neighbours and b Byzantine ones, which send it equal messages."""

    def __init__(self, rank: int, screen: Screen, byzantine: int) -> None:
        self.rank, self.screen, self.byzantine, self.near = rank, screen, byzantine, list(neighbours()[rank])
        k = len(self.near) + byzantine
        self.weights = np.full(1 + k, 1 / (1 + k))
        sources = (*self.near, *range(RANKS, RANKS + byzantine))
        ones = np.ones(k)
        self.view = View(
            rank, sources, sources, self.weights, self.weights, ones, 0, False, sources[len(self.near) :], ones, 0
        )
        self.memory = screen.init(Points(), self.view)

    def attacked(self, x: Mat, line: Line) -> Vec:
        """Return its next vector, after the worst messages on the line."""
        origin, direction, both = line
        rows = np.concatenate([x[[self.rank, *self.near]], np.tile(x[self.rank], (self.byzantine, 1))])
        honest = self.weights @ rows
        malicious = rows[1 + len(self.near) :]

        def harm(step: float) -> float:
            malicious[:] = origin + step * direction
            return float(np.linalg.norm(self.answer(rows).value - honest))

        malicious[:] = origin + worst(harm, both) * direction
        mixed = self.answer(rows)
        self.memory = mixed.memory
        self.view = self.view._replace(round=self.view.round + 1)
        return mixed.value

    def answer(self, rows: Mat) -> Mixed:
        return self.screen(rows, self.weights, self.memory, Points(), self.view)


class Points:
    """A task for screens that need its dimension."""

    dim = FEATURES


class Outcome(NamedTuple):
    """The result of a run, over the disagreement at the start."""

    left: float
    """remaining disagreement"""
    moved: float
    """squared displacement of the mean"""

    def __str__(self) -> str:
        whole = self.left + self.moved
        return f"{whole:.1e}{'*' if self.moved > self.left else ''}" if whole < math.inf else "inf"


def average(attack: str, screen: Screen, byzantine: int, seed: int = 0, rounds: int = ROUNDS) -> Outcome:
    """Run one cell of the table."""
    x = start(seed)
    mean, before = x.mean(axis=0), x.var(axis=0).sum()
    targets = [Target(rank, screen, byzantine) for rank in range(RANKS)]
    for _ in range(rounds):
        lines = ATTACKS[attack](x)
        x = np.array([target.attacked(x, line) for target, line in zip(targets, lines, strict=True)])
        if not np.abs(x).max() < LOST:
            return Outcome(math.inf, math.inf)
    return Outcome(x.var(axis=0).sum() / before, np.sum((x.mean(axis=0) - mean) ** 2) / before)


def ready(rule: str, byzantine: int) -> Screen:
    """Return a screen by its spec, with the true b where it has such a setting and none is given."""
    spec = parse_spec(rule, "--rules")
    if "b" in get_setting_types("screen", spec["name"]) and "b" not in spec:
        spec["b"] = byzantine
    screen: Screen = make_from_spec("screen", spec)
    if screen.needs_held_out:
        raise ConfigError(f"{rule!r} judges by data, and there are none here.")
    return screen


def cell(asked: tuple[str, str, int, int, int]) -> str:
    """Return the entry of one run."""
    attack, rule, byzantine, seed, rounds = asked
    return str(average(attack, ready(rule, byzantine), byzantine, seed, rounds))


def usable(rules: list[str]) -> list[str]:
    """Return the rules that can be made; the others are reported and left out."""
    kept = []
    for rule in rules:
        try:
            ready(rule, 1)
        except ConfigError as error:
            print(f"left out: {error}", file=sys.stderr)
        else:
            kept.append(rule)
    return kept


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rules", nargs="+", default=RULES)
    parser.add_argument("--attacks", nargs="+", default=list(ATTACKS), choices=ATTACKS)
    parser.add_argument("--byzantine", nargs="+", type=int, default=BYZANTINE)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=1)
    asked = parser.parse_args()
    with ProcessPoolExecutor(asked.jobs) as pool:
        for attack in asked.attacks:
            print(f"\n| {attack} | " + " | ".join(f"b={b}" for b in asked.byzantine) + " |")
            print("|---|" + "---|" * len(asked.byzantine), flush=True)
            for rule in usable(asked.rules):
                todo = [(attack, rule, b, asked.seed, asked.rounds) for b in asked.byzantine]
                print(f"| {rule} | " + " | ".join(pool.map(cell, todo)) + " |", flush=True)


if __name__ == "__main__":
    main()
