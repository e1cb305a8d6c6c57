"""Components as one wrote them for the first release: no base classes, and abilities by the names of members."""

from dataclasses import dataclass, replace
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl import Mixed, Needs


class Bare:
    """A built-in task behind the four members of any task."""

    def __init__(self, data):
        from dmtl.tasks import LeastSquares

        self.inner = LeastSquares(bias=False).build(data)
        self.dim = self.inner.dim

    def loss(self, w, rng=None):
        return self.inner.loss(w, rng)

    def grad(self, w, rng=None):
        return self.inner.grad(w, rng)

    def evaluate(self, w):
        return self.inner.evaluate(w)


class Able(Bare):
    """With all other members of the built-in task."""

    def __getattr__(self, name):
        return getattr(self.inner, name)


@dataclass(frozen=True)
class AbleSettings:
    def build(self, data):
        return Able(data)


class Dated(Bare):
    """With members whose names mean something else."""

    layers, shared, smoothness, prox = 3, True, "very", None

    def start(self):
        return "2024-01-01"


class State(NamedTuple):
    x: np.ndarray
    round: int


@dataclass(frozen=True, slots=True)
class Descent:
    needs: ClassVar[Needs] = Needs.NOTHING

    def message_shape(self, task):
        return 1, task.dim

    def init(self, x0, task, view):
        return State(x0, 0)

    def send(self, state, view):
        return (state.x,)

    def step(self, state, inbox, mix, task, view):
        return State(self.average(inbox, mix, view) - 0.1 * task.grad(state.x), state.round + 1)

    def average(self, inbox, mix, view):
        return mix()


@dataclass(frozen=True)
class Refusing(Descent):
    def average(self, inbox, mix, view):
        mix.refuse(np.ones(len(view.sources), bool))
        return mix()


@dataclass(frozen=True)
class Replacing(Descent):
    def average(self, inbox, mix, view):
        mix.instead(inbox.messages, inbox.valid, np.eye(len(view.weights))[0])
        return mix()


@dataclass(frozen=True)
class Short(Descent):
    agrees: ClassVar[bool] = True

    def over(self, state):
        return state.round == 3

    def bound(self, state):
        return 0.25

    def tell(self, state, view):
        return {"counted": state.round}


@dataclass(frozen=True)
class UntilAllHaveHeard(Short):
    chart: Any = None

    def charted(self, chart):
        return replace(self, chart=chart)

    def over(self, state):
        return state.round == self.chart.diameter


@dataclass(frozen=True)
class Deaf:
    linear: ClassVar[bool] = False
    needs_held_out: ClassVar[bool] = False
    needs_liars: ClassVar[bool] = True

    def least_neighbours(self):
        return 0

    def capacity(self, neighbours):
        return neighbours

    def init(self, task, view):
        return ()

    def __call__(self, rows, weights, memory, task, view):
        return Mixed(rows[0].copy(), np.zeros(len(rows) - 1), why=np.full(len(rows) - 1, 4, np.int8))


@dataclass(frozen=True)
class Counting:
    """Sends the number of Byzantine ranks, which it has to be told."""

    number: int = 0
    rushing: ClassVar[bool] = True
    knowledge: ClassVar[str] = "omniscient"

    def informed(self, case):
        return replace(self, number=len(case.liars))

    def init(self, task, view):
        return ()

    def __call__(self, outbox, inbox, memory, task, view):
        return np.full_like(outbox, self.number), ()


@dataclass(frozen=True)
class Twice:
    rushing: ClassVar[bool] = False
    knowledge: ClassVar[str] = "own"
    protocol: ClassVar[str] = "breaks off"

    def wire(self, words):
        yield from (words, words)

    def init(self, task, view):
        return ()

    def __call__(self, outbox, inbox, memory, task, view):
        return outbox, ()
