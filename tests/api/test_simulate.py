"""The network as a function call: objects and strings in, models and learning curves out."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.alie import ALIE
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.settings.config import parse_config
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.shortcuts import make_graph_info


class Mine:
    """A plain object with the four members of a task; ``start`` and ``layers`` mean something else here."""

    def __init__(self, b):
        self.b, self.dim, self.start, self.layers = b, len(b), 12.5, 3

    def loss(self, w, rng=None):
        return float((w - self.b) @ (w - self.b)) / 2

    def grad(self, w, rng=None):
        return w - self.b

    def evaluate(self, w):
        return {"distance": float(np.linalg.norm(w - self.b))}


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_objects_and_strings_give_the_bits_of_nodes_made_by_hand():
    tasks, attack = quadratics(8), {3: SignFlip()}
    by_hand = run_nodes(network(GRAPHS["ring"], Diffusion(0.1), tasks, Median(), attack), 40)
    objects = dmtl.simulate(nx.cycle_graph(8), tasks, Diffusion(0.1), screen=Median(), byzantine=attack, rounds=40)
    strings = dmtl.simulate("ring", tasks, "diffusion:0.1", screen="median", byzantine={3: "sign-flip"}, rounds=40)
    assert np.array_equal(objects.models, [state.x for state in by_hand])
    assert np.array_equal(strings.models, objects.models)


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_the_result_is_that_of_the_same_run_from_a_configuration():
    raw = {"data": "synthetic:rows=20,features=5", "ranks": 6, "topology": "complete", "rounds": 20, "seed": 3}
    raw |= {"screen": "nnm:f=1+median", "byzantine": [{"ranks": [2], "attack": "alie"}], "compressor": "bfloat16"}
    planned = plan(parse_config({**raw, "algorithm": "diffusion", "link": "age=2,drop=0.1"}))
    nodes = [planned.node(rank) for rank in range(6)]
    run = dmtl.simulate(
        *(planned.topology.graph, [node.task for node in nodes], "diffusion"),
        screen="nnm:f=1+median",
        byzantine={2: ALIE()},
        compressor="bfloat16",
        link="age=2,drop=0.1",
        seed=3,
        rounds=20,
    )
    assert np.array_equal(run.models, [state.x for state in run_nodes(nodes, 20)])


def test_history_has_a_row_per_evaluation_and_a_column_per_rank():
    tasks = [Mine(np.full(2, float(rank))) for rank in range(4)]
    run = dmtl.simulate("ring", tasks, "diffusion:0.1", rounds=10, every=5)
    assert run.models.shape == (4, 2)
    assert run.history["round"].tolist() == [0, 5, 10]
    assert run.history["distance"].shape == (3, 4)
    assert run.history["distance"][-1] == pytest.approx(
        [task.evaluate(x)["distance"] for task, x in zip(tasks, run.models, strict=True)]
    )
    more = dmtl.simulate("ring", tasks, "diffusion:0.1", rounds=10, states=run.states)
    assert np.array_equal(more.models, dmtl.simulate("ring", tasks, "diffusion:0.1", rounds=20).models)


def test_methods_for_one_graph_and_central_ones_work_as_well():
    tasks, graph = quadratics(5), nx.path_graph(5)
    rounds = 300 * len(make_graph_info(graph).roots)
    ours = dmtl.simulate(graph, tasks, "trace-norm:strength=0.1", rounds=rounds)
    theirs = dmtl.simulate(graph, tasks, "central-fista:penalty=(nuclear:strength=0.1)", rounds=300)
    assert np.allclose(ours.models, theirs.models, rtol=0, atol=1e-6)


def test_wrong_input_is_refused_and_objections_can_be_overruled():
    tasks = [Mine(np.zeros(2)) for _ in range(4)]
    with pytest.raises(ConfigError, match="4 tasks"):
        dmtl.simulate(nx.cycle_graph(5), tasks, "diffusion:0.1")
    with pytest.raises(ConfigError, match="rank 4"):
        dmtl.simulate("ring", tasks, "diffusion:0.1", byzantine={4: "silent"})
    with pytest.raises(CompatibilityError, match="Mine"):
        dmtl.simulate("ring", tasks, "diffusion")
    with pytest.raises(CompatibilityError, match="--force"):
        dmtl.simulate("ring", tasks, "diffusion:0.1", screen="krum:f=3")
    with pytest.warns(UserWarning, match="forced") as issued:
        forced = dmtl.simulate("ring", tasks, "diffusion:0.1", screen="krum:f=3", force=True)
    assert forced.warnings == tuple(str(warning.message) for warning in issued)
    assert issued[0].filename == __file__


@pytest.mark.parametrize(
    ("method", "more", "settings"),
    [
        ("trace-norm", {"stop": "gap=1e-3"}, {}),
        ("laplacian", {"screen": "auto"}, {"held_out": 0.3}),
        ("laplacian", {"stop": "held_out_rmse=10"}, {"held_out": 0.3}),
    ],
)
def test_goals_and_the_screen_auto_are_those_of_a_run(method, more, settings):
    planned = plan(
        parse_config({"ranks": 4, "topology": "complete", "algorithm": method, "rounds": 100, **more, **settings})
    )
    nodes = [planned.node(rank) for rank in range(4)]
    states = run_nodes(nodes, 100)
    simulated = dmtl.simulate("complete", [node.task for node in nodes], method, rounds=100, **more)
    assert np.array_equal(simulated.models, [state.x for state in states])
    assert simulated.history["round"][-1] == states[0].view.round
    assert (states[0].view.round < 100) == ("stop" in more)


def test_the_parts_of_a_graph_learn_apart():
    tasks = [Mine(np.full(2, float(rank))) for rank in range(4)]
    run = dmtl.simulate(nx.Graph([(0, 1), (2, 3)]), tasks, "diffusion:0.5", rounds=60, curves=False)
    assert run.models[:, 0] == pytest.approx([0.5, 0.5, 2.5, 2.5])
    assert not run.history
