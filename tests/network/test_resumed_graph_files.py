"""A resumed run has the graph that it began with, whatever has become of the graph's file."""

import json
from pathlib import Path

import numpy as np
import pytest

from tests.network.test_networkx import models
from tests.support.commands import dmtl

LINKS = "source,target,weight\nd,b,2\nb,a,0.5\na,c,1.5\nc,d,3\nd,a,1\n"
DATA = "--data rows.csv,task=site,target=y"


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = np.random.default_rng(0).normal(size=(40, 2))
    Path("rows.csv").write_text("site,x,y\n" + "".join(f"{'abcd'[i % 4]},{x},{y}\n" for i, (x, y) in enumerate(rows)))
    Path("links.csv").write_text(LINKS)


def run(words):
    done = dmtl("run", *words.split())
    assert done.code == 0, done.stderr


def begin(options):
    for folder, rounds in (("resumed", 3), ("whole", 6)):
        run(f"--topology links.csv --algorithm laplacian:strength=1 {options} --rounds {rounds} --out {folder}")


@pytest.mark.parametrize("options", [DATA, f"{DATA} --set rank_order=nodes", "--data synthetic"])
def test_a_run_resumes_twice_without_its_graph_file(options):
    begin(options)
    Path("links.csv").write_text("a,b\nb,c\nc,d\n")
    run("--resume resumed --rounds 4")
    Path("links.csv").unlink()
    run("--resume resumed --rounds 6")
    np.testing.assert_array_equal(models(Path("resumed")), models(Path("whole")))
    assert "graph.json" not in Path("resumed/config.toml").read_text()


def test_a_run_with_a_random_order_resumes():
    begin(f"{DATA} --set rank_order=random")
    run("--resume resumed --rounds 6")
    np.testing.assert_array_equal(models(Path("resumed")), models(Path("whole")))


def test_an_edited_stored_graph_is_noticed_and_a_damaged_one_is_read_from_the_file():
    begin(DATA)
    stored = Path("resumed/graph.json")
    graph = json.loads(stored.read_text())
    stored.write_text(json.dumps(graph | {"edges": graph["edges"][1:]}))
    assert "graph are not those of that run" in dmtl("run", "--resume", "resumed", "--rounds", "6").stderr
    stored.write_text("{")
    run("--resume resumed --rounds 6")
    np.testing.assert_array_equal(models(Path("resumed")), models(Path("whole")))
