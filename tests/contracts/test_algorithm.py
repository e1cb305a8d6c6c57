"""What every registered method promises, whatever it computes."""

from __future__ import annotations

from dataclasses import replace
from io import BytesIO

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.penalties import LowRank
from dmtl.core.loop import run
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Inbox, Outbox
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint, unflatten_from_arrays
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.networks import GRAPHS, network, quadratics

VARIANTS = (
    *("collaborative:gossip=true", "dadmm:penalty=(l21:strength=0)", "diffusion:momentum=0.5"),
    *("drom:sums=gossip,g=0.1,rounds=2,history=3", "drom:sums=local,g=0.1,clip=1", "extra:penalty=(mean:strength=0.3)"),
    *("fedem:one=true", "fedem:components=6,sparse=0.2", "fedspd:local_steps=0", "gradient-tracking:leak=0.1,cap=1"),
    *("laplacian-diffusion:polynomial=0.2 0 0.1", "mgda:form=neighbourhood", "mgda:form=sketch,m=2"),
    *("nids:penalty=(squared-nuclear:strength=0)", "pdmm:cap=0.3", "private-coordinate-descent:wake=0.5"),
    *("pg-extra:penalty=(robust-features:features=0,outliers=0)", "relationship:form=lifted"),
    *("relationship-network:period=1", "resilient-mtl:score=held-out", "resilient-mtl:score=paper"),
    *("resilient-mtl:rule=distance-f", "trace-norm:form=factorised", "uncertainty-weighted:learn=gradient"),
    *("joint-sparse:form=asynchronous", "trace-norm:form=asynchronous"),
)
"""settings with code of their own, in other methods' states or steps"""


def made(spec: str):
    chosen = parse_spec(spec, "--algorithm")
    return make_from_spec("algorithm", {**find_component("algorithm", chosen["name"]).example, **chosen})


ALGORITHMS = [*(name for name in list_component_names("algorithm") if name != "hedged-stream"), *VARIANTS]
"""'hedged-stream' needs a stream of rows, and has these tests in algorithms/online/test_hedged_stream.py."""

_BY_STRENGTH = (
    "clustered",
    "dmtrl",
    "joint-sparse",
    "mocha",
    "pmtl",
    "relationship",
    "relationship-network",
    "trace-norm",
)
_BY_PENALTY = ("central-fista", "central-ista", "central-pnopt", "central-sparsa", "smtl")
UNPENALISED = {
    **{name: {"strength": 0.0} for name in _BY_STRENGTH},
    **{name: {"penalty": LowRank(0.0)} for name in _BY_PENALTY},
    "dinuzzo": {"share": 1.0, "strength": 1e-10},
    "dirty": {"shared": 0.0, "own": 0.0},
    "dmtc": {"step_size": 0.3},
    "dmtc-joint": {"step_size": 0.3},
    "dsml": {"threshold": 0.0},
    "fedspd": {"components": 1},
    "hierarchical": {"own": 1e-12, "common": 1e-12},
    "rmtfl": {"features": 0.0},
    "robust-mtl": {"low_rank": 0.0},
}
"""Settings that remove a method's penalties, so that a rank without neighbours minimises its own loss."""
SUBLINEAR = ("drom", "frank-wolfe")
"""Methods whose error falls only as a power of the number of rounds."""
USE_RANK_NUMBERS = (
    *("auto", "empirical-bayes", "many-task-hierarchy", "mocha", "pairwise-gossip"),
    *("collaborative:gossip=true", "private-coordinate-descent:wake=0.5"),
)
"""Methods that draw or order by rank, so that renumbering the ranks changes their models."""


def name_of(spec: str) -> str:
    return spec.partition(":")[0]


def posted(box, outbox: Outbox) -> None:
    box.clear()
    box.post(outbox)


class ByHand:
    """A transport through the public half of a node."""

    def __init__(self, nodes) -> None:
        self.nodes = nodes
        self.states = [node.start() for node in nodes]
        self.boxes = [node.mailbox() for node in nodes]

    def rounds(self, count: int) -> None:
        for _ in range(count):
            sent = [node.send(state, state.inbox)[0] for node, state in zip(self.nodes, self.states, strict=True)]
            for node, box, outbox in zip(self.nodes, self.boxes, sent, strict=True):
                posted(box, outbox)
                for row, source in enumerate(node.view.sources):
                    index = self.nodes[source].view.targets.index(node.view.rank)
                    common, edges = sent[source]
                    box.received[row] = np.reshape(common, node.message_format[0]) if edges is None else edges[index]
            trio = zip(self.nodes, self.states, self.boxes, strict=True)
            self.states = [node.step(state, box.open()) for node, state, box in trio]

    def save_and_restore(self) -> None:
        """Write all states as arrays, as a checkpoint does, and read them back."""
        for rank, state in enumerate(self.states):
            saved, file = make_checkpoint(state), BytesIO()
            np.savez(file, **flatten_to_arrays(saved))
            file.seek(0)
            back = unflatten_from_arrays(
                make_checkpoint(self.nodes[rank].start()), dict(np.load(file, allow_pickle=False))
            )
            assert type(back.model) is type(state.model)
            view = state.view._replace(round=back.round, trust=back.trust)
            self.states[rank] = state._replace(view=view, model=back.model, memory=back.memory)


@pytest.mark.parametrize("spec", ALGORITHMS)
@pytest.mark.quick
def test_a_run_that_is_saved_and_resumed_ends_like_a_whole_one(spec):
    tasks = quadratics(8)
    whole = run_nodes(network(GRAPHS["ring"], made(spec), tasks, stochastic=True), 9)
    parts = ByHand(network(GRAPHS["ring"], made(spec), tasks, stochastic=True))
    parts.rounds(4)
    parts.save_and_restore()
    parts.rounds(5)
    for ours, theirs in zip(parts.states, whole, strict=True):
        assert np.array_equal(ours.x, theirs.x)
        assert ours.x.shape == (4,)


@pytest.mark.parametrize("spec", ALGORITHMS)
def test_messages_have_the_announced_shape_and_no_function_writes_to_its_input_or_keeps_a_buffer(spec):
    (node, *_) = network(GRAPHS["random"], made(spec), quadratics(8))
    node.channel = None  # These are the vectors before a method's own encoding.
    state = node.start()
    for value in flatten_to_arrays(state.model).values():
        value.flags.writeable = False
    (f, d), box = node.message_shape, node.mailbox()
    outbox, _ = node.send(state, state.inbox)
    if outbox.edges is None:
        assert [row.shape for row in outbox.common] == [(d,)] * f
    else:
        assert outbox.edges.shape == (len(node.view.targets), f, d)
    posted(box, outbox)
    box.received[:] = np.random.default_rng(1).standard_normal(box.received.shape)
    after = node.step(state, box.open())
    before = {key: value.copy() for key, value in flatten_to_arrays(after.model).items()}
    box.received[:] = np.nan
    box.sent[:] = np.nan
    assert all(np.array_equal(value, before[key]) for key, value in flatten_to_arrays(after.model).items())


@pytest.mark.parametrize("spec", [spec for spec in ALGORITHMS if name_of(spec) not in SUBLINEAR])
def test_a_rank_without_neighbours_minimises_its_own_loss(spec):
    task = quadratics(1)
    method = replace(made(spec), **UNPENALISED.get(name_of(spec), {}))
    (state,) = run_nodes(network(GRAPHS["alone"], method, task), 400)
    assert np.allclose(state.x, task[0].b, atol=1e-8)


@pytest.mark.parametrize("spec", [spec for spec in ALGORITHMS if spec not in USE_RANK_NUMBERS])
def test_renumbering_the_ranks_renumbers_the_models(spec):
    tasks, order = quadratics(8), [3, 6, 0, 7, 1, 4, 2, 5]
    renumbered = nx.Graph()
    renumbered.add_nodes_from(range(8))
    renumbered.add_edges_from((order[i], order[j]) for i, j in GRAPHS["random"].edges)
    plain = run_nodes(network(GRAPHS["random"], made(spec), tasks), 20)
    other = run_nodes(network(renumbered, made(spec), [tasks[order.index(rank)] for rank in range(8)]), 20)
    for old, new in enumerate(order):
        assert np.allclose(plain[old].x, other[new].x, atol=1e-12)


@pytest.mark.parametrize("spec", ALGORITHMS)
def test_invalid_messages_never_reach_the_model(spec):
    (node, *_) = network(GRAPHS["ring"], made(spec), quadratics(8), Median())
    node.channel = None  # These are the vectors after a method's own encoding.
    state, box = node.start(), node.mailbox()
    for bad in (make_silence_marker(np.float64), np.nan, np.inf, 1e300):
        for _ in range(3):
            posted(box, node.send(state, state.inbox)[0])
            box.received[0] = bad
            box.received[1] = 0.1
            state = node.step(state, box.open())
    assert np.linalg.norm(state.x) < 10


def test_the_loop_of_a_rank_and_the_simulator_end_in_the_same_state():
    """Without neighbours any exchange will do."""
    nodes = network(GRAPHS["alone"], made("gradient-tracking"), quadratics(1))

    class Empty:
        stale = False

        def send(self, outbox: Outbox) -> None:
            self.box = nodes[0].mailbox()
            self.box.post(outbox)

        def receive(self) -> Inbox:
            return self.box.open()

        def close(self) -> None: ...

    assert np.array_equal(run(nodes[0], Empty(), 7).x, run_nodes(nodes, 7)[0].x)
