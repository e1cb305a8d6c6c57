"""A study names unequal training, and its counts are those of the gradients that the methods compute."""

from __future__ import annotations

import json
import sys
from collections import Counter

import pytest

from dmtl.cli.main import cli
from dmtl.core.errors import CompatibilityError
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import get_setting_types
from dmtl.study._training import OWN_SOLVER, summarise_training

DATA = "synthetic:rows=20,features=6"
NETWORK = "mlp:hidden=3,batch=5"
GRADIENTS_PER_STEP = {"apfl": 2, "ditto": 2, "fedem": 3, "fedspd": 2}
"""These train several models."""
SOLVERS = """adaptive-gossip auto central-fista central-ista
    central-pnopt central-sparsa clustered collaborative dadmm dgsp dinuzzo
    dmtrl dnsp dsml empirical-bayes frank-wolfe joint-sparse laplacian mean-regularised mixed-model mocha pdmm pmtl
    hedged-stream relationship rmtfl robust-mtl shared-subspace trace-norm"""
"""The only methods whose steps may go uncounted."""
STEPPED = [name for name in BUILTIN["algorithm"] if "step_size" in get_setting_types("algorithm", name)]
VARIANTS = ("laplacian:solver=gradient", "trace-norm:solver=gradient", "pfedme:local_rounds=2", "local:epochs=2")


def observe(monkeypatch, **given):
    """Return the reported training of a run, and how often a rank has called each function for a gradient."""
    monkeypatch.setenv("DMTL_BATCHING", "off")
    plan = plan_for_runner(parse_config({"data": DATA, "ranks": 4, "topology": "ring", **given}))
    task_class = type(plan.node(0).task)
    callers = Counter()

    def count(function):
        def counted(*arguments):
            caller = sys._getframe(1)
            names = {caller.f_code.co_name, caller.f_back.f_code.co_name}
            callers["adam" if names & {"run_adam", "run_steady_adam"} else "other"] += 1 / 4
            return function(*arguments)

        return counted

    runner = Runner(plan, progress=False)
    with monkeypatch.context() as patch:
        for name in ("grad", "weighted_grad"):
            patch.setattr(task_class, name, count(getattr(task_class, name)))
        states = runner.run().states
    return summarise_training(plan, runner.nodes, states), callers


@pytest.mark.parametrize(
    "given",
    [
        *({"algorithm": name} for name in (*BUILTIN["algorithm"], *VARIANTS) if name != "hedged-stream"),
        {"algorithm": "hedged-stream", "stream": 1},
        *({"algorithm": f"{name}:step_size=0.001", "task": NETWORK} for name in STEPPED),
        {"algorithm": "fedavg-gossip:optimizer=adam", "task": NETWORK},
        {"algorithm": "fedavg-gossip:step_size=0.001", "task": NETWORK, "private": "head"},
        {"algorithm": "drom:sums=gossip"},
        {"algorithm": "diffusion", "stop": "stalled=5"},
        {"algorithm": "fedavg-gossip:step_size=0.001", "task": "least-squares:batch=2", "stream": 1},
    ],
    ids=lambda given: " ".join(map(str, given.values())),
)
def test_reported_steps_are_the_gradients_that_were_computed(monkeypatch, given):
    name = given["algorithm"].partition(":")[0]
    try:
        # The difference between two runs leaves out what a method computes to get started.
        short, early = observe(monkeypatch, rounds=6, **given)
    except CompatibilityError:
        assert given.get("task") == NETWORK
        return
    if short.gradient_steps is None:
        assert short.optimiser == OWN_SOLVER
        assert given["algorithm"] in SOLVERS.split()
        return
    long, late = observe(monkeypatch, rounds=30, **given)
    computed = late.total() - early.total() - 24 * (name in ("apfl", "fedala"))  # These also train mixing weights.
    assert (long.gradient_steps - short.gradient_steps) * GRADIENTS_PER_STEP.get(name, 1) == computed
    assert long.gradient_steps <= late.total()
    assert (long.optimiser == "Adam") == bool(late["adam"])
    if "step_size" in given["algorithm"]:
        assert float(long.step_size) == 0.001


@pytest.fixture
def read_legend(tmp_path, capsys):
    def read(options: str) -> str:
        line = f"study --data {DATA} --ranks 4 --seeds 1 --jobs 1 -q --out {tmp_path} {options}"
        cli.main(line.split(), standalone_mode=False)
        cli.main(["report", str(tmp_path), "--json"], standalone_mode=False)
        return json.loads(capsys.readouterr().out)["legend"]

    return read


def test_a_table_names_steps_optimiser_and_step_size(read_legend):
    legend = read_legend(f"--rounds 4 --loss {NETWORK} --over algorithm=local,diffusion:step_size=0.05")
    assert "gradient steps: 40 for algorithm=local; 4 for algorithm=diffusion" in legend
    assert "optimiser: Adam for algorithm=local; gradient descent for algorithm=diffusion" in legend
    assert "step size: 0.007 for algorithm=local." in legend


def test_a_table_names_the_steps_that_a_graph_costs(read_legend):
    legend = read_legend("--rounds 20 --algorithm upgrad --over topology=ring,complete")
    assert "gradient steps: 5 for topology=ring; 10 for topology=complete." in legend


def test_a_table_names_a_warm_start(read_legend):
    legend = read_legend("--rounds 4 --algorithm laplacian --topology complete --over screen=median,auto")
    assert "warm start: from the model of learning alone for screen=auto." in legend


@pytest.mark.parametrize("over", ["rounds=3,5", "algorithm=diffusion,fedavg-gossip --rounds 3"])
def test_a_table_does_not_name_equal_training(read_legend, over):
    assert "differ" not in read_legend(f"--over {over}")
