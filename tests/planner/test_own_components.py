"""The user's components get what built-in ones get, or the plan says that they do not."""

from __future__ import annotations

from pathlib import Path

import pytest

from dmtl.planner.plan import plan
from dmtl.planner.stages.network import build_network
from dmtl.settings.config import parse_config
from dmtl.study._references import fill_screen_budgets

CODE = """
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

import dmtl
from dmtl.algorithms import Diffusion


class State(NamedTuple):
    x: np.ndarray


def descend(x, task, here):
    return x - 0.1 * task.grad(x, here.batch())


@dataclass(frozen=True)
class AllRows(dmtl.Algorithm[State]):
    def init(self, x0, task, view):
        return State(x0)

    def step(self, state, inbox, mix, task, view):
        return State(mix() - 0.1 * np.clip(task.grad(state.x), -1, 1))


class Batches(AllRows):
    def step(self, state, inbox, mix, task, view):
        return State(mix() - 0.1 * task.grad(state.x, view.batch()))


class ByHelper(AllRows):
    def step(self, state, inbox, mix, task, view):
        return State(descend(mix(), task, view))


class ByParent(Diffusion):
    def step(self, state, inbox, mix, task, view):
        return super().step(state, inbox, mix, task, view)


@dataclass(frozen=True)
class Trim(dmtl.Screen):
    b: int = 2

    def capacity(self, neighbours):
        return min(self.b, neighbours // 2)

    def __call__(self, rows, weights, memory, task, view):
        return dmtl.Mixed(np.sort(rows, axis=0)[self.b : len(rows) - self.b].mean(axis=0), np.ones(len(rows) - 1))


@dataclass(frozen=True)
class Scale(Trim):
    b: float = 0.5


@dataclass(frozen=True)
class Blind(dmtl.Attack):
    def __call__(self, outbox, inbox, memory, task, view):
        return -outbox, memory


class Late(Blind):
    def __call__(self, outbox, received, memory, task, view):
        return outbox - received.messages.mean(axis=0), memory


class Rushing(Late):
    rushing = True


class LateOnPurpose(Late):
    rushing = False
"""
RUN = {
    "data": "synthetic:rows=20,features=3",
    "ranks": 10,
    "topology": "complete",
    "rounds": 2,
    "algorithm": "diffusion",
}


@pytest.fixture(autouse=True)
def _write_the_components(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(CODE)


@pytest.mark.parametrize("method", ["AllRows", "Batches", "ByHelper", "ByParent"])
def test_plan_warns_exactly_where_the_batch_size_changes_nothing(method):
    from dmtl.runtime.runner import Runner

    algorithm = f"mine.py:{method}" + ":step_size=0.1" * (method == "ByParent")
    plans = [
        plan(parse_config({**RUN, "algorithm": algorithm, "task": f"least-squares:batch={size}"})) for size in (0, 1)
    ]
    all_rows, one_row = (Runner(one, progress=False).run().states[0].x for one in plans)
    warned = [any("batch size has no effect" in warning for warning in one.warnings) for one in plans]
    assert warned == [False, bool((all_rows == one_row).all())]
    assert warned[1] == (method == "AllRows")


@pytest.mark.parametrize(
    ("screen", "byzantine", "in_run", "in_study"),
    [("Trim", 3, 3, 3), ("Trim", 1, 2, 1), ("Trim:1", 3, 1, 1), ("Scale", 3, 0.5, 0.5)],
)
def test_own_screen_gets_the_budget(screen, byzantine, in_run, in_study):
    raw = {**RUN, "screen": f"mine.py:{screen}", "byzantine": byzantine, "attack": "gaussian"}
    assert plan(parse_config(raw)).screen.b == in_run
    assert plan(parse_config(fill_screen_budgets(raw, build_network(parse_config(raw), 10)))).screen.b == in_study


@pytest.mark.parametrize(
    "attack", ["mine.py:Blind", "mine.py:Late", "mine.py:Rushing", "mine.py:LateOnPurpose", "alie"]
)
def test_plan_says_that_own_attack_reads_old_messages(attack):
    sentences = plan(parse_config({**RUN, "byzantine": 2, "attack": attack})).inferences
    assert ["previous round" in sentence for sentence in sentences] == [True] * (attack == "mine.py:Late")


@pytest.mark.parametrize(
    ("settings", "is_said"),
    [
        ({}, False),
        ({"screen": "median"}, True),
        ({"byzantine": 1, "attack": "gaussian"}, True),
        ({"link": "drop=0.1"}, True),
        ({"link": "drop=0.1", "algorithm": "trace-norm"}, True),
        ({"screen": "median", "algorithm": "laplacian:solver=fast"}, True),
        ({"screen": "median", "algorithm": "laplacian:solver=gradient"}, False),
        ({"screen": "median", "algorithm": "laplacian:step_size=0.1"}, False),
    ],
)
def test_plan_says_when_messages_decide_the_solver(settings, is_said):
    run = plan(parse_config({**RUN, "algorithm": "laplacian:strength=1", **settings}))
    assert any("takes solver=gradient" in sentence for sentence in (*run.inferences, *run.warnings)) == is_said
    assert (run.config.algorithm["solver"] == "gradient") == bool(settings)
