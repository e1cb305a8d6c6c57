"""Random configurations run or are refused: a few of tests/tools/random_configurations.py."""

import importlib.util
from pathlib import Path

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.specs import make_screen, parse_screen_chain
from tests.support.commands import dmtl

spec = importlib.util.spec_from_file_location(
    "random_configurations", Path(__file__).parents[2] / "tests/tools/random_configurations.py"
)
random_configurations = importlib.util.module_from_spec(spec)
spec.loader.exec_module(random_configurations)


def test_no_random_configuration_ends_with_a_traceback():
    survey = random_configurations.survey(300, seed=0)
    assert survey.examples == {}
    assert survey.kinds["ran"] > 60


@pytest.mark.parametrize("screen", ["gate-cap-anchor", "loss-weighted", "self-centred-clipping:oracle=true"])
def test_neighbours_that_are_judged_one_by_one_are_not_merged(screen):
    with pytest.raises(ConfigError, match="merges neighbours"):
        plan(parse_config({"screen": f"bucketing+{screen}", "data": "synthetic:rows=20", "ranks": 6}))


def test_auto_chooses_a_screen_that_takes_merged_neighbours():
    settings = {"screen": "bucketing+auto", "data": "synthetic:rows=20", "ranks": 8, "topology": "complete"}
    assert [spec["name"] for spec in plan(parse_config(settings)).config.screen] == ["bucketing", "anchored-median"]


@pytest.mark.parametrize(
    "setting",
    [
        *(
            "data=5",
            "algorithm=5",
            "task=3",
            "byzantine=99",
            "byzantine=[99]",
            'byzantine=["x"]',
            "screen=[]",
            "screen=5",
        ),
        *("algorithm.name=5", "weights=os.path:join", "ranks=100000000", "topology=torus:100000x100000"),
        *("data=synthetic:tasks=99999999999999999999999999", "screen=smea:f=99999999999999999999"),
        *("data=synthetic:rows=1000000000", "features=rbf:count=1000000000", "screen=smea:f=1000000000"),
    ],
)
def test_a_wrong_value_is_refused_in_one_line(setting, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = dmtl("run", "--set", setting)
    assert done.code == 2
    assert done.stderr.startswith("dmtl: error: ")
    assert done.stderr.count("\n") == 1


@pytest.mark.parametrize("attack", ["hidden", "loss-hugging", "drift", "line-search", "hug", "mirror", "push"])
def test_attacks_on_messages_change_nothing_where_none_are_sent(attack):
    common = {"data": "synthetic:rows=20,features=4", "algorithm": "central-fista", "ranks": 6, "standardise": "own"}
    runs = [plan(parse_config({**common, "byzantine": groups})) for groups in ([], [{"count": 2, "attack": attack}])]
    honest, attacked = (run_nodes([planned.node(rank) for rank in range(6)], 3) for planned in runs)
    for one, other in zip(honest, attacked, strict=True):
        np.testing.assert_array_equal(one.x, other.x)


@pytest.mark.parametrize("attack", ["drift", "loss-hugging", "hug", "push"])
def test_attacks_know_messages_that_are_shorter_than_the_model(attack):
    raw = {"data": "synthetic:rows=20,features=4", "algorithm": "dirty", "ranks": 4, "rounds": 3}
    planned = plan(parse_config({**raw, "byzantine": [{"ranks": [3], "attack": attack}]}))
    run_nodes([planned.node(rank) for rank in range(4)], 3)


def test_a_pre_screen_with_huge_groups_is_judged_at_once():
    assert (
        make_screen(parse_screen_chain("bucketing:s=999999999+krum:f=1", "screen")).least_neighbours()
        == 999999999 * 3 + 1
    )


@pytest.mark.parametrize(
    "algorithm",
    [
        *("central-fista:penalty=(dirty:shared=1e-30)", "central-fista:penalty=(sparse-low-rank:radius=1e-30)"),
        *("resilient-mtl:gamma=1e-30,step_size=0.1", "laplacian:strength=1e30"),
    ],
)
def test_extreme_settings_run_or_diverge(algorithm, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert dmtl("run", "--data", "synthetic:rows=12", "--rounds", "3", "--algorithm", algorithm).code in (0, 3)


def test_a_screen_that_judges_models_refuses_other_vectors():
    settings = {"algorithm": "clustered:form=lifted", "screen": "ubar:held_out=false", "ranks": 4, "force": True}
    with pytest.raises(ConfigError, match="sends other vectors"):
        plan(parse_config({**settings, "data": "synthetic:rows=20"})).node(0)


@pytest.mark.parametrize("algorithm", ["collaborative", "mocha"])
def test_a_byzantine_rank_needs_a_task_for_its_method_too(algorithm):
    settings = {"algorithm": algorithm, "task": "mlp", "ranks": 2, "byzantine": [{"ranks": [0], "attack": "gaussian"}]}
    planned = plan(parse_config({**settings, "data": "synthetic:rows=20", "force": True}))
    with pytest.raises(ConfigError, match="does not support"):
        planned.node(0)
