"""Compatibility of components: refusals and warnings before round 0, and the components and settings they name."""

from __future__ import annotations

import re
from dataclasses import dataclass

import pytest

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Needs, Screen
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.registry import list_component_names

BASE = {"data": "synthetic:rows=12,features=3", "ranks": 6, "topology": "complete", "algorithm": "diffusion"}
LAYERS = {"data": "digits", "partition": "iid", "task": "mlp:hidden=3", "private": "head"}
LABELS = {"data": "synthetic:classes=2,features=3,rows=12"}


def job(**settings):
    return plan(parse_config({**BASE, **settings}))


REFUSED = [
    # method and graph
    (
        {"algorithm": "laplacian:strength=1", "topology": "exponential:directed=true", "weights": "uniform"},
        "laplacian exponential",
    ),
    ({"algorithm": "gradient-tracking", "topology": "star", "weights": "uniform"}, "uniform star --weights"),
    ({"algorithm": "gradient-tracking", "weights": "uniform", "time_varying": "matching"}, "uniform --weights"),
    # method and links
    ({"algorithm": "pdmm", "link": "age=2"}, "pdmm age=2 without age"),
    ({"algorithm": "pdmm", "transport": "async"}, "pdmm async --transport"),
    ({"algorithm": "smtl", "splits": ["0-2|3-5@1-2"]}, "smtl split diffusion"),
    ({"algorithm": "smtl", "link": "drop=0.1"}, "smtl drop=0.1 diffusion"),
    ({"time_varying": "matching", "link": "age=2"}, "age time-varying"),
    ({"seconds": 3}, "--seconds --transport"),
    ({"transport": "async", "join": "3@5"}, "join --transport"),
    # --private
    ({**LAYERS, "algorithm": "pdmm"}, "pdmm --private diffusion"),
    ({**LAYERS, "algorithm": "drom", "stream": 2}, "drom --stream --private"),
    ({**LAYERS, "algorithm": "drom"}, "drom diffusion:step_size=0.1"),
    ({**LAYERS, "algorithm": "diffusion:0.1", "stop": "gap=1"}, "--stop --private"),
    ({"private": "head", "algorithm": "diffusion:0.1"}, "--private least-squares mlp"),
    ({**LAYERS, "algorithm": "diffusion:0.1", "private": "haed"}, "haed head"),
    ({**LAYERS, "algorithm": "diffusion:0.1", "private": "hidden1,head"}, "--private local"),
    # --stream
    ({"algorithm": "joint-sparse", "stream": 2}, "joint-sparse --stream diffusion"),
    ({"algorithm": "diffusion", "stream": 2}, "--stream diffusion:step_size=0.1"),
    ({"algorithm": "diffusion:0.1", "stream": 2, "stop": "gap=1"}, "--stop --stream"),
    # --stop
    ({"algorithm": "diffusion", "stop": "gap=1"}, "diffusion --stop mocha"),
    ({"algorithm": "mocha", "stop": "gap=1", "link": "drop=0.1"}, "--stop drop=0.1"),
    # --compress
    ({"algorithm": "joint-sparse", "compressor": "top-k"}, "joint-sparse top-k --compress diffusion"),
    ({"algorithm": "laplacian", "compressor": "top-k:gamma=0.5"}, "adaptive-gossip gamma"),
    ({"algorithm": "diffusion", "compressor": "top-k", "link": "drop=0.1"}, "top-k drop=0.1 bfloat16"),
    ({"algorithm": "dada", "compressor": "bfloat16"}, "dada --compress diffusion"),
    # method and task
    ({**LABELS, "algorithm": "pdmm", "task": "hinge"}, "pdmm rank Hinge logistic diffusion"),
    ({**LABELS, "algorithm": "diffusion", "task": "hinge"}, "Hinge diffusion:step_size=0.1"),
    # screen, graph and task
    ({"screen": "trimmed-mean:b=3"}, "trimmed-mean b=3 7 rank 0 5 complete --force"),
    ({"screen": "smea:f=5", "ranks": 30}, "smea f=5 18 29 --force"),
    ({"screen": "ubar", "test": 0.9, "held_out": 0.01}, "ubar --held-out --force"),
    ({"screen": "loss-weighted", "algorithm": "gradient-tracking"}, "loss-weighted gradient-tracking 2 --force"),
    ({**LABELS, "screen": "gate-cap-anchor", "task": "hinge", "algorithm": "diffusion:0.1"}, "gate-cap-anchor Hinge"),
]


@pytest.mark.parametrize(("settings", "named"), REFUSED, ids=[named for _, named in REFUSED])
def test_incompatible_settings_are_refused(settings, named):
    """``named`` has the components, options and numbers of the message in their order."""
    wrong = ConfigError if "haed" in named or named == "--private local" else CompatibilityError
    with pytest.raises(wrong, match=".*".join(map(re.escape, named.split()))) as caught:
        job(**settings).node(0)
    assert type(caught.value) is wrong


WARNED = [
    (
        {"screen": "trimmed-mean:b=1", "byzantine": [{"ranks": [1, 2], "attack": "nan"}]},
        "beyond trimmed-mean rank 0 2",
    ),
    ({"algorithm": "gradient-tracking", "link": "drop=0.1"}, "gradient-tracking"),
    ({"screen": "trimmed-mean:b=1", "time_varying": "matching", "rounds": 100}, "trimmed-mean 3 matching rank 0 1 100"),
    ({"algorithm": "central-fista", "compressor": "top-k"}, "central-fista --compress"),
    ({"algorithm": "local", "screen": "median"}, "local median"),
    ({"screen": "trimmed-mean:b=3", "force": True}, "forced: trimmed-mean 7"),
    ({"algorithm": "mocha", "stop": "gap=1", "byzantine": [{"ranks": [2], "attack": "nan"}]}, "--stop rank 2"),
]


@pytest.mark.parametrize(("settings", "named"), WARNED, ids=[named for _, named in WARNED])
def test_doubtful_settings_give_a_warning(settings, named):
    run = job(**settings)
    run.node(0)
    assert re.search(".*".join(map(re.escape, named.split())), run.warnings[-1])


def test_compatible_settings_give_no_warning():
    assert job(screen="median", byzantine=[{"ranks": [1], "attack": "alie"}], link="age=2").warnings == ()


def test_diffusion_of_private_layers_has_a_default_step_size():
    assert job(**LAYERS).config.algorithm["step_size"] == 0.1


@dataclass(frozen=True)
class Counting:
    """A screen that notes the ranks that use it."""

    screen: Screen
    used: set

    def __getattr__(self, name):
        return getattr(self.screen, name)

    def __call__(self, rows, weights, memory, task, view):
        self.used.add(view.rank)
        return self.screen(rows, weights, memory, task, view)


@pytest.mark.parametrize("name", list_component_names("algorithm"))
def test_with_a_byzantine_rank_every_method_uses_its_screen_or_states_its_exposure(name):
    settings = {"algorithm": name, "screen": "median", "byzantine": [{"ranks": [1], "attack": "sign-flip"}]}
    try:
        run = job(**settings)
    except CompatibilityError:
        return
    if Needs.UNSCREENED in run.algorithm.needs:
        exposure = run.algorithm.exposure()
        assert not exposure or any(warning.startswith(f"'{name}' {exposure}") for warning in run.warnings)
        return
    used, nodes = set(), [run.node(rank) for rank in range(6)]
    for node in nodes:
        node.rule.screen = Counting(node.rule.screen, used)
    run_nodes(nodes, 3)
    assert used >= {0, 2, 3, 4, 5}
