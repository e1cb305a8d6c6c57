"""Components in the user's code, given by their path: with and without a base class, described, and refused by name."""

from __future__ import annotations

import sys

import msgspec
import numpy as np
import pytest

from dmtl.cli.start import start_run
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Algorithm
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.specs import describe_as_spec, make_from_spec, parse_spec
from dmtl.settings.user_code import import_component, list_source_files

TASK = '''
import numpy as np
class Mean:
    """The mean of the targets."""
    dim = 1
    def __init__(self, data, pull: float = 0.0, batch=0):
        self.data, self.pull, self.batch = data, pull, batch
    def loss(self, w, rng=None):
        return float(np.mean((self.data.y - w) ** 2) / 2)
    def grad(self, w, rng=None):
        return w - self.data.y.mean(keepdims=True)
    def evaluate(self, w):
        return {"test_loss": self.loss(w)}
'''
ALGORITHM = """
from __future__ import annotations
from dataclasses import dataclass
from typing import NamedTuple
from dmtl.core.types import Algorithm
from beside import SHARE

class State(NamedTuple):
    x: object

@dataclass(frozen=True)
class Halfway:
    'Go halfway to the average, and take a step.'
    share: float = SHARE
    parts: int = 3

    def init(self, x0, task, view):
        return State(x0)

    def step(self, state, inbox, mix, task, view):
        return State(state.x + self.share * (mix() - state.x) - 0.1 / self.parts * task.grad(state.x))
"""


@pytest.fixture
def write_code(tmp_path, monkeypatch):
    """``write_code(text)`` writes a file of code and returns its path; its module is forgotten after the test."""
    monkeypatch.setattr(sys, "path", list(sys.path))

    def write(text, name="own.py"):
        (tmp_path / name).write_text(text)
        return str(tmp_path / name)

    write("SHARE = 0.25", "beside.py")
    yield write
    for name in [name for name in sys.modules if name.startswith(str(tmp_path)) or name == "beside"]:
        del sys.modules[name]


def test_a_plain_class_is_a_task_and_the_parameters_of_its_constructor_are_settings(write_code):
    name = f"{write_code(TASK)}:Mean"
    spec = parse_spec(f"{name}:pull=2,batch=3", "task")
    assert spec == {"name": name, "pull": "2", "batch": "3"}
    settings = make_from_spec("task", spec)
    assert (settings.pull, settings.batch) == (2.0, 3)
    assert settings == make_from_spec("task", describe_as_spec("task", settings))
    planned = plan(
        parse_config({"data": "synthetic", "task": f"{name}:pull=2", "algorithm": "local:step_size=1", "ranks": 3})
    )
    assert planned.config.task == {"name": name, "pull": 2.0, "batch": 0}
    nodes = [planned.node(rank) for rank in range(3)]
    for node, state in zip(nodes, run_nodes(nodes, 1), strict=True):
        assert state.x == pytest.approx(node.task.task.data.y.mean())
    assert plan(parse_config(msgspec.to_builtins(planned.config))).config == planned.config


@pytest.mark.parametrize("base", ["", "(Algorithm[State])"])
def test_a_dataclass_is_an_algorithm_with_and_without_the_base_class(write_code, base):
    name = f"{write_code(ALGORITHM.replace('class Halfway', f'class Halfway{base}'))}:Halfway"
    planned = plan(parse_config({"data": "synthetic", "algorithm": f"{name}:share=0.5", "ranks": 4}))
    assert planned.config.algorithm == {"name": name, "share": 0.5, "parts": 3}
    assert isinstance(planned.algorithm, Algorithm)
    assert planned.algorithm == make_from_spec("algorithm", planned.config.algorithm)
    assert make_from_spec("algorithm", parse_spec(name, "algorithm")).share == 0.25
    nodes = [planned.node(rank) for rank in range(4)]
    start, end = (np.array([state.x for state in run_nodes(nodes, rounds)]) for rounds in (0, 20))
    losses = [[node.task.loss(x) for node, x in zip(nodes, models, strict=True)] for models in (start, end)]
    assert np.mean(losses[1]) < np.mean(losses[0])
    assert "Go halfway to the average" in import_component("algorithm", name).__doc__


def test_a_setting_may_not_hide_a_method_of_the_base_class(write_code):
    hiding = ALGORITHM.replace("parts", "send")
    for text in (hiding, hiding.replace("class Halfway", "class Halfway(Algorithm)")):
        with pytest.raises(ConfigError, match="Halfway has a setting 'send', and Algorithm"):
            import_component("algorithm", f"{write_code(text)}:Halfway")


def test_a_place_may_be_a_module_or_name_a_function_for_weights():
    assert (
        describe_as_spec("task", make_from_spec("task", parse_spec("dmtl.tasks.mlp:MLP:hidden=3", "task")))["name"]
        == "mlp"
    )
    assert import_component("weights", "dmtl.network.weights:uniform")


def test_the_code_is_part_of_the_identity_of_a_run(write_code):
    raw = {"data": "synthetic", "task": f"{write_code(TASK)}:Mean", "algorithm": "local:step_size=1", "ranks": 2}
    before = plan(parse_config(raw)).data_identity
    assert plan(parse_config(raw)).data_identity == before
    write_code(TASK + "\n# another comment\n")
    assert plan(parse_config(raw)).data_identity != before


def test_files_of_code_are_found_anywhere_in_a_configuration():
    raw = {"task": {"name": "torch", "module": "b/net.py:Net"}, "screen": [{"name": "a.py:Own"}], "data": "file:x.csv"}
    assert list_source_files(raw) == ["a.py", "b/net.py"]
    assert list_source_files({"data": {"name": "synthetic"}, "seed": 3}) == []


@pytest.mark.parametrize(
    ("text", "name", "named"),
    [
        ("", "own.py:Mean", "'Mean'. Allowed: none"),
        (TASK, "own.py:Maen", r"'Maen'\. Did you mean 'Mean'"),
        (TASK, "own.py", "own.py:'"),
        (TASK, "other.py:Mean", "other.py'"),
        (TASK, "own.py:Mean:bacth=3", "'bacth'.*'batch'"),
        (TASK, "own.py:Mean:batch=x", "batch='x'"),
        ("a = 1\nb = a / 0", "own.py:Mean", r"own.py' .* ZeroDivisionError: .*, in line 2\."),
        ("class A:\n def f(:\n", "own.py:A", "SyntaxError"),
        ("def Mean(data): pass", "own.py:Mean", "own.py:Mean' is no class"),
        (TASK.replace("grad", "gard"), "own.py:Mean", r"lacks 'build' or 'grad'\."),
        (TASK.replace("batch=0", "batch=None"), "own.py:Mean", "'batch'"),
        (TASK.replace("pull: float", "pull: 'flaot'"), "own.py:Mean", "flaot"),
        ("class Mean:\n def build(self, data): pass", "own.py:Mean", "@dataclass"),
        ("", "no.such.module:Mean", "'no.such.module' .* ModuleNotFoundError"),
        (TASK.replace("dim = 1", ""), "own.py:Mean", "lacks dim"),
        (TASK.replace("return w -", "return np.ones((1, 1)) * w -"), "own.py:Mean", r"gradient of shape \(1, 1\)"),
        (TASK.replace("float(np.mean(", "(("), "own.py:Mean", r"loss of shape \("),
    ],
)
def test_faults_in_a_task_are_named(write_code, tmp_path, text, name, named):
    write_code(text)
    name = name if name.startswith("no.") else str(tmp_path / name)
    raw = {"data": "synthetic", "task": name, "algorithm": "local:step_size=1", "ranks": 2}
    with pytest.raises(ConfigError, match=named):
        plan(parse_config(raw)).node(0)


def test_a_missing_method_is_named(write_code):
    name = f"{write_code(ALGORITHM.replace('def step', 'def stop'))}:Halfway"
    with pytest.raises(ConfigError, match=r"Halfway' lacks 'step'\. dmtl.core.algorithm.Algorithm"):
        import_component("algorithm", name)


def test_ranks_with_different_numbers_of_parameters_are_refused_before_round_0(write_code, tmp_path):
    uneven = TASK.replace("self.data, self.pull,", "self.dim = 1 + (abs(data.y[0]) < 0.5); self.data, self.pull,")
    uneven = uneven.replace("w - self.data.y.mean(keepdims=True)", "0 * w").replace("self.data.y - w)", "w[0])")
    raw = {"data": "synthetic", "task": f"{write_code(uneven)}:Mean", "algorithm": "diffusion:step_size=1", "ranks": 8}
    planned = plan(parse_config(raw))
    dims = [planned.node(rank).task.dim for rank in range(8)]
    odd = next(rank for rank in range(8) if dims[rank] != dims[0])
    with pytest.raises(CompatibilityError, match=f"rank {odd} .*{dims[odd]} .* rank 0"):
        start_run(lambda: {**raw, "out": str(tmp_path / "out")}, quiet=True)
    assert not (tmp_path / "out").exists()
