"""A small picture of what a component does, for its page of the reference: exact computations, drawn as SVG.

Methods learn eight small tasks, screens answer one set of messages, attacks send theirs, and graphs are drawn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

import networkx as nx
import numpy as np
from numpy.typing import NDArray

import dmtl
from dmtl.attacks.omniscient import Knowledge, bind_knowledge
from dmtl.core.errors import DmtlError
from dmtl.core.mailbox import make_inbox
from dmtl.core.types import View
from dmtl.data import Dataset
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.settings.registry import find_component
from dmtl.tasks import LeastSquares

__all__ = ["picture"]

Array = NDArray[np.float64]
WIDTH, HEIGHT, MARGIN = 320, 200, 14
ROUNDS = 300


def picture(kind: str, name: str) -> tuple[str, str]:
    """Return an SVG and a sentence that explains it; both are empty where there is nothing to draw."""
    draw: dict[str, Callable[[str], tuple[str, str]]] = {
        "algorithm": _method,
        "screen": _screen,
        "attack": _attack,
        "topology": _topology,
    }
    with suppress(DmtlError):  # a component that needs what this example does not have
        return draw[kind](name) if kind in draw else ("", "")
    return "", ""


class Plane:
    """Points and lines in a window around some points; what is outside is drawn on its edge."""

    def __init__(self, around: Array) -> None:
        low, high = around.min(0), around.max(0)
        self.scale = min((WIDTH - 2 * MARGIN) / (high - low)[0], (HEIGHT - 2 * MARGIN) / (high - low)[1])
        self.middle = (low + high) / 2
        self.parts: list[str] = []

    def at(self, point: Sequence[float]) -> tuple[float, float]:
        """Return where a point is in the picture."""
        x, y = (np.clip(point, -1e9, 1e9) - self.middle) * self.scale
        return (
            round(float(np.clip(WIDTH / 2 + x, 5, WIDTH - 5)), 1),
            round(float(np.clip(HEIGHT / 2 - y, 5, HEIGHT - 5)), 1),
        )

    def dot(self, point: Sequence[float], style: str, radius: float = 4.5, opacity: float = 1.0) -> None:
        """Draw a point."""
        x, y = self.at(point)
        faint = f' opacity="{opacity:.2f}"' if opacity < 1 else ""
        self.parts.append(f'<circle class="{style}" cx="{x}" cy="{y}" r="{radius}"{faint}/>')

    def cross(self, point: Sequence[float], style: str) -> None:
        """Draw a cross."""
        x, y = self.at(point)
        self.parts.append(f'<path class="{style}" d="M{x - 6} {y - 6}l12 12m0 -12l-12 12"/>')

    def line(self, one: Sequence[float], other: Sequence[float], style: str = "link") -> None:
        """Draw a line between two points."""
        (x, y), (u, v) = self.at(one), self.at(other)
        self.parts.append(f'<path class="{style}" d="M{x} {y}L{u} {v}"/>')

    def axes(self) -> None:
        """Draw a line at 0 for each parameter."""
        x, y = self.at([0, 0])
        self.parts.append(f'<path class="axis" d="M0 {y}H{WIDTH}M{x} 0V{HEIGHT}"/>')

    def svg(self) -> str:
        """Return the picture."""
        return f'<svg class="picture" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">{"".join(self.parts)}</svg>'


TRUTH = np.array(
    [[1.0, 0.25], [0.7, 0.45], [0.95, -0.05], [0.8, 0.2], [-0.5, 0.9], [-0.25, 0.75], [-0.6, 0.65], [-0.4, 0.85]]
)


@cache
def _tasks() -> tuple[tuple[Any, ...], Array]:
    """Return eight tasks of two parameters, in two groups, and the models that they learn alone."""
    rng, tasks = np.random.default_rng(3), []
    for w in TRUTH:
        x = rng.normal(size=(20, 2))
        y = x @ w + 0.3 * rng.normal(size=20)
        tasks.append(LeastSquares(bias=False).build(Dataset(x[:12], y[:12], x[12:], y[12:], x[12:], y[12:])))
    return tuple(tasks), dmtl.simulate("ring", tasks, "local", rounds=ROUNDS).models


def _method(name: str) -> tuple[str, str]:
    tasks, alone = _tasks()
    models = dmtl.simulate("ring", tasks, name, rounds=ROUNDS, force=True).models
    plane = Plane(np.concatenate([alone, [[0, 0]]]))
    plane.axes()
    for before, after in zip(alone, models, strict=True):
        plane.line(before, after)
    for style, points in (("alone", alone), ("learnt", models)):
        for rank, point in enumerate(points):
            plane.dot(point, f"{style} {'first' if rank < 4 else 'second'}", 4 if style == "learnt" else 5)
    return plane.svg(), (
        "Eight ranks on a ring, each with a task of two parameters; tasks of one colour are similar. "
        f"Rings: models learnt alone. Dots: models learnt with {name}, after {ROUNDS} rounds."
    )


OWN = np.array([0.15, 0.1])
HONEST = np.array([[0.5, 0.3], [0.1, 0.55], [-0.25, 0.2], [0.35, -0.2], [-0.1, -0.3], [0.7, -0.05]])
MALICIOUS = np.array([[1.5, 0.8]])


def _view(rank: int, others: Iterable[int], colluders: tuple[int, ...], round: int = 0) -> View:
    sources = tuple(others)
    weights, k = np.full(1 + len(sources), 1 / (1 + len(sources))), len(sources)
    return View(rank, sources, sources, weights, weights, np.ones(k), 0, False, colluders, np.ones(k), round)


def _screen(name: str) -> tuple[str, str]:
    component = find_component("screen", name)
    screen = component(**component.example)
    rng = np.random.default_rng(2)
    x = rng.normal(size=(26, 2))
    y = x @ [0.5, 0.1] + 0.5 * rng.normal(size=26)
    task = LeastSquares(bias=False).build(Dataset(x[:6], y[:6], x[6:], y[6:], x[6:], y[6:]))
    rows = np.concatenate([[OWN], HONEST, MALICIOUS])
    view = _view(0, range(1, len(rows)), (7,))
    memory = screen.init(task, view)
    for round in range(20):  # some judge a neighbour for a while before they use it
        answer = screen(rows, view.weights, memory, task, view._replace(round=round))
        memory = answer.memory
    plane = Plane(rows)
    for point, trust, rank in zip(rows[1:], answer.trust, view.sources, strict=True):
        style = "byzantine" if rank in view.colluders else "first"
        plane.dot(point, f"{style} alone", 5)
        plane.dot(point, f"{style} learnt", 5, float(trust))
    plane.dot(OWN, "own", 5)
    plane.cross(answer.value, "answer")
    return plane.svg(), (
        "A rank's own model (black), those of six honest neighbours (blue) and of a Byzantine one (red), filled as far "
        "as their messages are used. The cross is the answer."
    )


def _attack(name: str) -> tuple[str, str]:
    component = find_component("attack", name)
    graph = nx.complete_graph(9)
    honest = np.concatenate([[OWN], HONEST, [[0.0, 0.25], [0.25, 0.05]]])
    tasks = _tasks()[0]
    method, screen = find_component("algorithm", "diffusion")(), find_component("screen", "average")()
    knowledge = Knowledge(2, Topology(graph, metropolis(graph)), method, screen, (7, 8), lambda rank: tasks[rank % 8])
    attack = bind_knowledge(component(**component.example), knowledge)
    drawn, plane = 0, Plane(np.concatenate([honest * 1.8, honest * -1.2]))
    for rank in (7, 8):
        view = _view(rank, (other for other in range(9) if other != rank), (7, 8), 1)
        received = np.concatenate([np.zeros((1, 1, 2)), honest[list(view.sources), None]])
        outbox = np.tile(honest[rank], (len(view.targets), 1, 1))
        inbox = make_inbox(received, np.zeros(len(view.sources), int))
        memory = attack.init(tasks[0], view)
        for round in range(2):
            sent, memory = attack(outbox, inbox, memory, tasks[0], view._replace(round=round))
        different = len({message.tobytes() for message in sent[:7]}) > 1
        for message in sent[: 7 if different else 1, 0]:
            if np.isfinite(message).all():
                plane.line(honest[rank], message)
                plane.dot(message, "byzantine learnt", 4)
                drawn += 1
        plane.dot(honest[rank], "byzantine alone", 5)
    if not drawn:  # it sends nothing, or no numbers
        return "", ""
    for point in honest[:7]:
        plane.dot(point, "first learnt")
    return plane.svg(), (
        "Models of seven honest ranks (blue), and of two Byzantine ranks (red rings) with the messages that they send "
        "(red dots). Messages beyond the picture are on its edge."
    )


CIRCLES = ("ring", "complete", "exponential", "small-world")
"""graphs whose ranks are drawn on a circle"""


def _topology(name: str) -> tuple[str, str]:
    if name == "file":
        return "", ""
    component = find_component("topology", name)
    graph = component(**component.example).graph(16, 0)
    where = nx.circular_layout(graph) if name in CIRCLES else nx.kamada_kawai_layout(nx.Graph(graph))
    plane = Plane(np.array(list(where.values())))
    for one, other in graph.edges:
        plane.line(where[one], where[other])
    for rank in graph:
        plane.dot(where[rank], "first learnt")
    return plane.svg(), f"{len(graph)} ranks and {graph.number_of_edges()} links."
