"""``dmtl.run_study`` is ``dmtl study``, also for frames, graphs and objects."""

from __future__ import annotations

import csv
import pickle
from dataclasses import dataclass
from io import StringIO

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.screens import Median
from dmtl.study.runs import read_stored_runs
from tests.support import commands
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

SMALL = {"data": "synthetic:rows=20,features=3", "ranks": 5, "algorithm": "laplacian", "rounds": 6}


def make_table(slope):
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"site": np.repeat(list("ABCD"), 15), "x": rng.normal(size=60)})
    return table.assign(y=slope * (table["x"] + rng.normal(size=60)))


@pytest.mark.study_figure
def test_the_function_and_the_command_share_their_runs_their_table_and_their_figure(tmp_path):
    over = {"screen": ["average", "median"], "byzantine": [0, "20%"]}
    study = dmtl.run_study(over, graph="complete", attack="gaussian", seeds=2, out=tmp_path / "python", **SMALL)
    options = [f"--{name}={value}" for name, value in SMALL.items()]
    options += ["--topology=complete", "--attack=gaussian", "--over=screen=average,median", "--over=byzantine=0,20%"]
    assert commands.dmtl("study", *options, "--seeds=2", "--jobs=1", f"--out={tmp_path / 'command'}").code == 0
    assert read_stored_runs(tmp_path / "python").keys() == read_stored_runs(tmp_path / "command").keys()
    for name in ("table.tex", "table-notes.txt", "figure.png"):
        assert (tmp_path / "python" / name).read_bytes() == (tmp_path / "command" / name).read_bytes()
    study = pickle.loads(pickle.dumps(study))
    assert study.table(format="latex") == (tmp_path / "command" / "table.tex").read_text()
    stored = pd.read_csv(tmp_path / "command" / "results.csv")
    np.testing.assert_allclose(study.runs["test_rmse"], stored["test_rmse"])
    means = study.summary().query("screen == 'median'")["mean"].tolist()
    drawn = {line.get_label(): line.get_ydata().tolist() for line in study.plot().axes[0].lines}
    baselines = study.summary().query("algorithm == 'alone'")["mean"]
    np.testing.assert_allclose(drawn["laplacian (adaptive-gossip) + median"], means / baselines)
    flags = ["--rows=screen", "--where=byzantine=0", "--against=screen=average", "--worst=rank", "--metric=loss"]
    report = commands.dmtl("report", str(tmp_path / "command"), *flags, "--format=csv").stdout
    layout = {"rows": "screen", "where": {"byzantine": 0}, "against": {"screen": "average"}, "worst": "rank"}
    assert study.summary("loss", **layout)["mean"].tolist() == [
        float(cell["mean"]) for cell in csv.DictReader(StringIO(report))
    ]


def test_the_example_of_the_manual_runs(capsys):
    page = blocks((ROOT / "docs/python.md").read_text("utf-8"))
    code = next(block.text for block in page if "run_study(" in block.text)
    exec(code.replace("rounds=60, seeds=3", "rounds=3, seeds=1"), {"dmtl": dmtl})
    assert "byzantine=20%" in capsys.readouterr().out


def test_frames_are_told_apart_by_their_cells_also_in_a_folder_that_is_used_again(tmp_path):
    def measure(**frames):
        study = dmtl.run_study({"data": frames}, target="y", task="site", algorithm="local", seeds=1, out=tmp_path)
        return study.summary()["mean"].tolist()

    small, large = measure(first=make_table(1), second=make_table(10))
    assert large == pytest.approx(10 * small, rel=1e-3)
    assert measure(first=make_table(10)) == [large]
    assert len(read_stored_runs(tmp_path)) == 2


def test_graphs_and_components_may_be_objects_also_in_other_processes():
    over = {"graph": {"cycle": nx.cycle_graph(5), "ring": "ring", "all": np.ones((5, 5)) - np.eye(5)}}
    study = dmtl.run_study(over | {"screen": [Median(), "average"]}, byzantine=[1], seeds=1, jobs=2, **SMALL)
    assert "The values cycle and ring of topology are the same graph." in study.notes
    assert study.runs.query("byzantine")["rank"].unique().tolist() == [1]
    assert len(study.summary()) == 9


@dataclass(frozen=True)
class Shrink(dmtl.Screen):
    __module__ = "__main__"  # as in a notebook
    factor = 1.0

    def __call__(self, rows, weights, memory, task, view):
        return dmtl.Mixed(self.factor * weights @ rows, np.ones(len(rows) - 1))


def test_runs_with_an_object_of_ones_own_are_computed_again(tmp_path, monkeypatch):
    def measure():
        study = dmtl.run_study({"screen": {"mine": Shrink()}}, seeds=1, out=tmp_path, **SMALL)
        return study.summary()["mean"][0]

    before = measure()
    monkeypatch.setattr(Shrink, "factor", 0.5)
    assert measure() != before


@pytest.mark.parametrize(
    ("over", "options", "words"),
    [
        ({}, {}, "values to compare"),
        ({"screen": "median"}, {}, "list of values"),
        ({"screen": ["median", "median"]}, {}, "different names"),
        ({"topology": [nx.path_graph(5)]}, {}, "without a name"),
        ({"rounds": [1, 2]}, {}, "in over and as a keyword"),
        ({"sceen": ["median"]}, {}, "Did you mean 'screen'"),
        ({"screen": [Shrink()]}, {"jobs": 2}, "jobs=1"),
        ({"screen": {"first": Shrink(), "second": Shrink()}}, {}, "told apart"),
        ({"screen": ["median"]}, {"seed": 3}, "up to the study"),
    ],
)
def test_a_wrong_call_is_refused(over, options, words):
    with pytest.raises(dmtl.ConfigError, match=words):
        dmtl.run_study(over, **SMALL, **options)
