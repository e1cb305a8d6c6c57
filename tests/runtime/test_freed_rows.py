"""Nothing of a finished run waits for the garbage collector, which large arrays do not prompt."""

import copy
import gc

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.core.task import Task
from dmtl.data.pool import Dataset, Pool
from dmtl.data.tables.table import Table
from dmtl.planner.methods.alone import score_baseline
from dmtl.runtime.runner import Runner

pytestmark = pytest.mark.filterwarnings("ignore")

ATTACK = {"byzantine": 1, "attack": "alie", "screen": "median"}
NEURAL = {"data": "digits", "task": "mlp:hidden=4,batch=8", "algorithm": "diffusion:step_size=0.1"}


def make_frame():
    rng = np.random.default_rng(0)
    frame = pd.DataFrame(rng.normal(size=(120, 2)), columns=["a", "b"]).assign(site=np.arange(120) % 4)
    return frame.assign(y=frame["a"] + rng.normal(size=120))


def simulate(**options):
    return dmtl.simulate("complete", **{"data": "synthetic:rows=12,features=3", "ranks": 4, "rounds": 4} | options)


def diverge():
    with pytest.raises(dmtl.DivergedError):
        simulate(algorithm="diffusion:step_size=1e9", rounds=50)


def fit_estimator():
    frame = make_frame()
    dmtl.MultiTaskRegressor(task="site").fit(frame.drop(columns="y"), frame["y"])


JOBS = {
    "plan": lambda: dmtl.plan(dmtl.Config(rounds=4), ranks=4).node(0),
    "run": simulate,
    "batch": lambda: simulate(ranks=9),
    "batch that falls back": lambda: simulate(ranks=8, algorithm="apfl"),
    "divergence": diverge,
    "twin": lambda: simulate(**ATTACK),
    "twin that runs ahead": lambda: simulate(stop="settled=1%", **ATTACK),
    "personalising": lambda: simulate(personalise=True, **ATTACK),
    "baseline on another scale": lambda: simulate(data="synthetic:features=4", shift="rotation", standardise="own"),
    "poisoned neural network": lambda: simulate(**NEURAL, **ATTACK | {"attack": "label-flip"}),
    "tuning": lambda: simulate(algorithm="laplacian", tune="strength", tune_folds=2, rounds=None),
    "fit": lambda: dmtl.fit(make_frame(), formula="y ~ a + exp(b)", task="site"),
    "fit of classes": lambda: dmtl.fit(make_frame().eval("y = 1 * (y > 0)"), target="y", task="site", folds=2),
    "estimator": fit_estimator,
    "study": lambda: dmtl.run_study({"screen": ["median", "auto"]}, seeds=1, ranks=4, rounds=4, byzantine=1),
}


@pytest.mark.parametrize("name", JOBS)
def test_rows_die_with_their_run_while_the_collector_is_off(name):
    JOBS[name]()  # Some libraries keep the frames from which they were first imported.
    gc.freeze()  # Only newer objects are listed below.
    gc.disable()
    try:
        JOBS[name]()
        holders = Pool, Dataset, Table, Task, dmtl.Node
        survivors = {kind.__name__ for kind in map(type, gc.get_objects()) if issubclass(kind, holders)}
    finally:
        gc.enable()
        gc.unfreeze()
    assert not survivors


def test_a_tuned_node_outlives_the_last_other_reference_to_its_plan():
    config = dmtl.load({"algorithm": "laplacian", "tune": "strength", "rounds": 40})
    node = dmtl.plan(config, ranks=4).node(0)
    assert node.algorithm.choice((1,), False).task.dim == node.task.dim


@pytest.mark.parametrize("make_copy", [copy.copy, copy.deepcopy])
@pytest.mark.parametrize("settings", [{"tune": "strength=0.1:1"}, {"data": "produc", "tasks": "0-3"}], ids=str)
def test_the_copy_of_a_plan_outlives_the_original(make_copy, settings):
    def make_plan():
        plan = dmtl.plan(dmtl.Config(algorithm="laplacian", rounds=12, **settings), ranks=4)
        score_baseline(plan, [plan.node(0)])
        return plan

    plans = make_plan(), make_copy(make_plan())
    gc.collect()
    original, copied = ([state.x for state in Runner(plan, progress=False).run().states] for plan in plans)
    np.testing.assert_array_equal(copied, original)
    assert score_baseline(plans[1], [plans[1].node(1)]) == score_baseline(plans[0], [plans[0].node(1)])
