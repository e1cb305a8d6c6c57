"""Generators of networkx by their names. networkx itself is the oracle."""

import json

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.network.generators import Networkx
from dmtl.settings.specs import make_from_spec, parse_spec
from dmtl.study.grid import parse_over
from tests.releases.store import models
from tests.support import commands


def make_grid(periodic):
    return nx.convert_node_labels_to_integers(nx.grid_2d_graph(3, 4, periodic))


def generate(text, ranks=None, seed=0):
    return make_from_spec("topology", parse_spec(text, "topology")).graph(ranks, seed)


@pytest.mark.parametrize(
    ("text", "ranks", "expected"),
    [
        ("wheel_graph", 9, nx.wheel_graph(9)),
        ("star_graph", 30, nx.star_graph(29)),
        ("ladder_graph", 42, nx.ladder_graph(21)),
        ("hypercube_graph", 64, nx.convert_node_labels_to_integers(nx.hypercube_graph(6))),
        ("binomial_tree", 16, nx.binomial_tree(4)),
        ("watts_strogatz_graph:k=4,p=0.3", 9, nx.watts_strogatz_graph(9, 4, 0.3, seed=7)),
        ("grid_2d_graph,m=3,n=4,periodic=no", 12, make_grid(periodic=False)),
        ("grid_2d_graph,m=3,n=4,periodic=(True,False)", 12, make_grid(periodic=(True, False))),
        ("paley_graph,p=13,create_using=Graph", 13, nx.Graph(nx.paley_graph(13))),
        ("balanced_tree,r=2,h=3", None, nx.balanced_tree(2, 3)),
        ("circulant_graph,offsets=[1,3]", 9, nx.circulant_graph(9, [1, 3])),
        ("complete_multipartite_graph,subset_sizes=(2,3)", 5, nx.complete_multipartite_graph(2, 3)),
        ("cycle_graph,create_using=DiGraph", 5, nx.cycle_graph(5, nx.DiGraph)),
        ("random_regular_graph,d=3", 12, nx.random_regular_graph(3, 12, seed=7)),
        ("gnp_random_graph,p=0.5,seed=1,directed=false", 9, nx.gnp_random_graph(9, 0.5, seed=1)),
    ],
)
def test_the_graph_is_that_of_networkx(text, ranks, expected):
    assert generate(f"networkx:{text}", ranks, seed=7).adj == expected.adj


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("wheel", "networkx:wheel_graph"),
        ("caveman", "networkx:connected_caveman_graph"),
        ("rnig", "'ring'"),
        ("networkx:weel", "networkx:wheel_graph"),
        ("networkx:read_gml,path=x", "no graph generator"),
        ("networkx:nonisomorphic_trees,order=3", "one graph"),
        ("networkx:wheel_graph,size=3", "keyword.*'size'.*Allowed: create_using, n"),
        ("networkx:balanced_tree,r=2", "needs h"),
        ("networkx:balanced_tree,r=10,h=9", "too large"),
        ("networkx:empty_graph,n=100001", "too large"),
        ("networkx:random_regular_graph,d=3", "must be even"),
        ("networkx:grid_2d_graph,m=3,n=3,periodic=never", "no truth value"),
        ("networkx:scale_free_graph", "undirected generator"),
        ("networkx:ladder_graph", "10 nodes, and there are 9 ranks"),
        ("networkx:caveman_graph,l=3,k=3", "caveman_graph' is not connected"),
    ],
)
def test_a_mistake_is_refused(text, message):
    with pytest.raises(dmtl.ConfigError, match=message):
        dmtl.plan(dmtl.load({"topology": text, "ranks": 9}))


def test_a_generator_that_never_ends_for_a_small_n_gets_the_number_of_ranks():
    text = "networkx:LFR_benchmark_graph,tau1=3,tau2=1.5,mu=0.1,average_degree=5,min_community=20,seed=10"
    assert generate(text, 250).adj == generate(f"{text},n=250").adj


def test_a_list_stays_in_its_value_of_a_study():
    values = [
        "networkx:circulant_graph,offsets=[1,2],n=8",
        "ring",
        "networkx:balanced_tree,r=2,h=3",
        "networkx:a:b=1,c=2",
    ]
    assert parse_over(["topology=" + ",".join(values)]) == {"topology": values}


@pytest.mark.parametrize("directed", ["true", "false"])
def test_a_stored_run_keeps_its_graph_when_networkx_changes(tmp_path, monkeypatch, directed):
    def run(words):
        done = commands.dmtl("run", *words.split())
        assert done.code == 0, done.stderr

    monkeypatch.chdir(tmp_path)
    settings = f"--topology networkx:gnp_random_graph,p=0.7,directed={directed} --ranks 7"
    run(f"{settings} --rounds 3 --out resumed")
    run(f"{settings} --rounds 6 --out whole")
    monkeypatch.setattr(Networkx, "graph", lambda *_: nx.path_graph(7))
    run("--resume resumed --rounds 6")
    run("--config whole/config.toml --out repeated")
    for folder in ("resumed", "repeated"):
        np.testing.assert_array_equal(models(tmp_path / folder), models(tmp_path / "whole"))
    run("--config whole/config.toml --seed 1 --out other")
    assert len(json.loads((tmp_path / "other/graph.json").read_text())["edges"]) == 6
