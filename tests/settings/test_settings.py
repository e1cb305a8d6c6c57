"""One setting in any spelling gives the same run at every entry point."""

from dataclasses import dataclass
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms import Diffusion
from dmtl.attacks import SignFlip
from dmtl.core.errors import ConfigError
from dmtl.data import LabelFlip
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens import NNM, Median
from dmtl.settings.config import ByzantineGroup, Config, hash_config, parse_config, to_toml
from dmtl.settings.settings import combine_settings, merge_options

SMALL = {"data": "synthetic:rows=8,features=2", "ranks": 5, "rounds": 3, "topology": "complete"}
RANK_3 = [
    {"byzantine": "3,", "attack": "sign-flip"},
    {"byzantine": [3], "attack": SignFlip()},
    {"byzantine": np.array([3]), "attack": {"name": "sign-flip"}},
    {"byzantine": {3: "sign-flip"}},
    {"byzantine": {np.int64(3): SignFlip()}},
    {"byzantine": [{"ranks": [3], "attack": "sign-flip"}]},
    {"byzantine": [ByzantineGroup(ranks=(3,), attack={"name": "sign-flip"})]},
]
COMPONENTS = [{"topology": "complete", "screen": "median"}, {"topology": nx.complete_graph(5), "screen": Median()}]
SPELLINGS = [{**COMPONENTS[number % 2], **ranks} for number, ranks in enumerate(RANK_3)]


def from_load(given):
    planned = plan(parse_config({**SMALL, **given}))
    return [state.x for state in run_nodes([planned.node(rank) for rank in planned.held], 3)]


def from_simulate(given):
    planned, given = plan(parse_config(SMALL)), dict(given)
    tasks = [planned.node(rank).task for rank in planned.held]
    return dmtl.simulate(given.pop("topology"), tasks, Diffusion(), rounds=3, **given).models


def averaged(**given):
    with dmtl.join(**given) as peer:
        w = np.full(2, peer.rank + 1.0)
        peer.average(w)
    return w


def from_join(given):
    return dmtl.spawn(lambda: averaged(**given), 5)


def from_spawn(given):
    return dmtl.spawn(averaged, 5, **given)


def from_estimator(given):
    pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")
    x, given = np.random.default_rng(0).normal(size=(40, 2)), dict(given)
    components = {key: given.pop(key) for key in ("topology", "screen")}
    model = dmtl.MultiTaskRegressor("diffusion", rounds=3, settings=given, **components)
    return model.fit(x, x[:, 0], np.arange(40) % 5).coef_


@pytest.mark.filterwarnings("ignore:the models have not converged", "ignore:beyond the guarantee")
@pytest.mark.parametrize("models", [from_load, from_simulate, from_join, from_spawn, from_estimator])
def test_every_spelling_gives_the_same_models(models):
    first, *others = map(models, SPELLINGS)
    for other in others:
        np.testing.assert_array_equal(other, first)
    assert not np.array_equal(models(COMPONENTS[0]), first)


def test_a_configuration_reads_its_own_arguments_and_stores_objects_as_their_settings():
    texts = Config(algorithm="diffusion:step_size=0.1", screen="nnm:f=1+median", byzantine={1: "sign-flip"}, ranks=8)
    objects = Config(algorithm=Diffusion(0.1), screen=[NNM(f=1), Median()], byzantine={1: SignFlip()}, ranks=8)
    first, second = (
        plan(parse_config({**vars_of(config), "topology": "complete"})).config for config in (texts, objects)
    )
    assert (hash_config(first), to_toml(first)) == (hash_config(second), to_toml(second))
    assert Config(byzantine={2: LabelFlip()}).byzantine[0].poison["name"] == "label-flip"
    assert Config(screen=NNM(f=1)).screen[-1] == {"name": "average"}


def vars_of(config):
    return {key: getattr(config, key) for key in config.__struct_fields__}


def test_an_object_needs_no_name_and_a_plain_dataclass_gets_the_defaults_of_its_kind():
    class Counted(Median):
        pass

    @dataclass(frozen=True)
    class Zeros:
        def __call__(self, outbox, *_):
            return outbox

    screen = Counted()
    planned = plan(parse_config({**SMALL, "screen": screen, "byzantine": {0: Zeros()}}))
    assert planned.screen is screen
    assert isinstance(planned.byzantine[0].attack, dmtl.Attack)


def test_layers_override_each_other_in_any_spelling(tmp_path):
    (tmp_path / "run.toml").write_text('byzantine = 2\nattack = "alie"\ncompress = "bfloat16"\n')
    flags = {"config": tmp_path / "run.toml", "attack": "silent", "out": Path("here"), "split": "0|1@1-2"}
    config = parse_config(merge_options({**flags, "seed": np.int64(4), "screen": None}))
    assert config.byzantine == [ByzantineGroup(2, (), {"name": "silent"})]
    assert (config.compressor, config.out, config.splits, config.seed) == (
        {"name": "bfloat16"},
        "here",
        ("0|1@1-2",),
        4,
    )
    changed = combine_settings({"algorithm": Diffusion(0.1)}, {}, ["algorithm.step_size=0.5"])
    assert plan(parse_config({**SMALL, **changed})).method.step_size == 0.5


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"screen": Median}, r"the class Median.*Median\(\)"),
        ({"algorithm": Median()}, "of the kind 'screen'"),
        ({"topology": None}, "topology is None"),
        ({"topology": nx.cycle_graph(4)}, "4 nodes and there are 5"),
        ({"topology": nx.empty_graph(5)}, "not connected"),
        ({"topology": nx.grid_2d_graph(2, 3)}, "6 nodes and there are 5"),
        ({"byzantine": 1.5}, "byzantine is .1.5"),
        ({"byzantine": True, "attack": "alie"}, "byzantine is True"),
        ({"byzantine": -1, "attack": "alie"}, "byzantine is -1"),
        ({"byzantine": {"count": 1}}, "a list of tables"),
        ({"byzantine": [{"cuont": 1}]}, r"byzantine\[0\].*cuont"),
        ({"attack": "alie"}, "need Byzantine ranks"),
    ],
)
def test_what_is_no_spelling_gets_a_sentence(given, message):
    with pytest.raises(ConfigError, match=message):
        plan(parse_config({**SMALL, **given}))


def test_ranks_that_each_build_the_graph_join_one_network():
    ring = dmtl.spawn(lambda: averaged(topology=nx.cycle_graph(5)), 5)
    np.testing.assert_array_equal(ring, dmtl.spawn(averaged, 5, topology="ring"))
    graphs = [nx.path_graph(3), nx.cycle_graph(3), nx.cycle_graph(3)]
    with pytest.raises(ConfigError, match="different settings"):
        dmtl.spawn(lambda: averaged(topology=graphs.pop()), 3)


def test_a_loop_keeps_its_method_to_itself_and_refuses_unknown_options(monkeypatch):
    with pytest.raises(ConfigError, match="rounds is up to your own loop"):
        dmtl.spawn(averaged, 3, rounds=5)
    with pytest.raises(ConfigError, match="poison is up to your own loop"):
        averaged(byzantine=1, poison="label-flip")
    with pytest.raises(ConfigError, match="test is up to your own loop"):
        averaged(test=0.2)
    monkeypatch.setattr("sys.argv", ["train.py", "--dmtl", "--scren", "median"])
    with pytest.raises(ConfigError, match=r"after --dmtl: .*--scren"):
        averaged()
