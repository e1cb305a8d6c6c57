"""The rounds to the minimiser against the spectral gap of a study's graphs."""

from __future__ import annotations

import json
from importlib import import_module
from pathlib import Path

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl as package
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
SMALL = {"data": "synthetic:features=3", "ranks": 4, "seeds": 1}
OWN_CODE = """
from dmtl.algorithms import Laplacian

class OwnLaplacian(Laplacian):
    pass

def weighted_mean(rows, weights):
    return weights @ rows
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_pdmm_needs_89_rounds_on_a_ring_of_16_and_diffusion_never_arrives():
    over = ["--over", "algorithm=pdmm,diffusion", "--over", "topology=ring"]
    assert not dmtl("study", "--ranks", "16", *over, "--seeds", "1", "--jobs", "1", "--out", "study").code
    done = dmtl("report", "study", "--plot", "spectral-gap", "--figure", "figure.svg")
    pdmm, diffusion = pd.read_csv("figure.csv").to_dict("records")
    assert pdmm["spectral_gap"] == pytest.approx(2 / 3 * (1 - np.cos(np.pi / 8)))
    assert (pdmm["mean"], pdmm["arrived"]) == (89, 1)
    assert np.isnan(diffusion["mean"])
    assert diffusion["distance"] == pytest.approx(0.6, abs=0.05)
    assert "not in" in done.stdout


def test_a_coupled_method_of_the_user_arrives_on_own_graphs_behind_an_own_screen(tmp_path, monkeypatch):
    Path("own_gap_rules.py").write_text(OWN_CODE, "utf-8")  # For a class here, the study would hash all tests.
    monkeypatch.syspath_prepend(tmp_path)
    own = import_module("own_gap_rules")
    graphs = {"path": nx.path_graph(4), "star": nx.star_graph(3)}
    options = SMALL | {"algorithm": own.OwnLaplacian(solver="gradient"), "screen": own.weighted_mean, "seeds": 2}
    study = package.run_study({"topology": graphs}, rounds=80, **options)
    table = study.summary("bytes", kind="spectral-gap")
    assert table[["graph", "arrived"]].to_numpy().tolist() == [["path", 2], ["star", 2]]
    assert table["spread"].notna().all()
    rounds = study.summary(kind="spectral-gap")["mean"]
    assert table["mean"].tolist() == (rounds * 1.5 * 4 * 8).tolist()  # A rank sends 4 numbers to 1.5 neighbours.


def test_runs_without_a_minimiser_are_left_out_with_advice():
    study = package.run_study({"topology": ["ring"], "algorithm": ["laplacian:strength=auto", "local"]}, **SMALL)
    notes = " ".join(study.summary(kind="spectral-gap").attrs["notes"])
    assert "no minimiser is known for adaptive-gossip" in notes
    assert "methods such as pdmm" in notes
    assert "A gap or cost of 0 is not drawn" in notes
    with pytest.raises(package.ConfigError, match="would be empty"):
        study.plot(kind="spectral-gap", where={"algorithm": "laplacian:strength=auto"})
    with pytest.raises(package.ConfigError, match="Give rounds or bytes"):
        study.plot("loss", kind="spectral-gap")


def test_a_run_that_cannot_be_repeated_is_not_drawn():
    package.run_study({"topology": ["ring"]}, algorithm="pdmm", rounds=5, out="study", **SMALL)
    runs = [json.loads(line) for line in Path("study/runs.jsonl").read_text("utf-8").splitlines()]
    for run in runs:
        run["rows"][0]["loss"] += 0.01
    Path("study/runs.jsonl").write_text("".join(f"{json.dumps(run)}\n" for run in runs), "utf-8")
    assert "repeating it gives other models" in dmtl("report", "study", "--plot", "spectral-gap").stderr


def test_the_code_that_a_stored_study_names_runs_only_with_consent():
    Path("first.py").write_text("def screen(rows):\n    return rows[0]\n", "utf-8")
    package.run_study(
        {"topology": ["ring"]}, algorithm="diffusion", screen="first.py:screen", rounds=3, out="study", **SMALL
    )
    Path("second.py").write_text("open('ran', 'w').close()\n" + Path("first.py").read_text("utf-8"), "utf-8")
    grid = Path("study/study.json")
    grid.write_text(grid.read_text("utf-8").replace("first.py", "second.py"), "utf-8")
    command = ["report", "study", "--plot", "spectral-gap", "--figure", "figure.svg"]
    assert "add --trust-code" in dmtl(*command).stderr
    assert not Path("ran").exists()
    assert not dmtl(*command, "--trust-code").code
    assert Path("ran").exists()


@pytest.mark.parametrize("is_old", [False, True])
def test_a_report_finds_relative_data_and_stores_what_it_measures_in_this_release_s_study(is_old, monkeypatch):
    x = np.random.default_rng(0).normal(size=(2, 80))
    pd.DataFrame({"site": np.arange(80) % 4, "x": x[0], "y": x.sum(axis=0)}).to_csv("rows.csv", index=False)
    options = "--data rows.csv --target y --task site --algorithm pdmm --over topology=ring,star --seeds 1 --jobs 1"
    assert not dmtl("study", *options.split(), "--out", "runs/study").code
    monkeypatch.chdir("runs")
    if is_old:
        grid = Path("study/study.json")
        grid.write_text(json.dumps(json.loads(grid.read_text()) | {"release": "0.1.0"}))
    first = dmtl("report", "study", "--plot", "spectral-gap", "--figure", "figure.svg")
    assert pd.read_csv("figure.csv")["arrived"].tolist() == [1, 1]
    assert len([*Path("study/curves").glob("*.arrival")]) == (0 if is_old else 2)
    Path("../rows.csv").unlink()  # No run can be repeated now.
    second = dmtl("report", "study", "--plot", "spectral-gap", "--figure", "figure.svg")
    assert (second.stdout == first.stdout) != is_old
