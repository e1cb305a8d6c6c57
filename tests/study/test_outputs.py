"""The files of a study belong to it alone, and say what was run."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from dmtl import run_study
from dmtl.core.errors import ConfigError
from dmtl.study import _results
from dmtl.study.runs import run_once
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
SMALL = {"ranks": 4, "rounds": 3, "seeds": 1}


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(command):
    done = dmtl(*command.split())
    assert done.code == 0, done.stderr
    return done


def study(options):
    return run(f"study --ranks 4 --topology complete --rounds 3 --seeds 1 --jobs 1 {options}")


def read_files(folder):
    return {path.name: path.read_bytes() for path in Path(folder).iterdir() if path.is_file()}


@pytest.mark.study_figure
def test_an_extended_study_stays_in_its_folder_and_another_gets_a_new_one():
    study("--algorithm laplacian:strength=1 --over screen=none")
    study(
        "--algorithm laplacian:strength=1 --over screen=none,median --seeds 2"
    )  # This changes the solver of the first run.
    assert [path.name for path in Path("runs").iterdir()] == ["study"]
    first = read_files("runs/study")
    for options, folders in (("--seeds 2 --test 0.5", 2), ("--seeds 3 --test 0.5", 2), ("--seeds 1", 3)):
        study(f"--algorithm laplacian:strength=1 --over screen=none,median {options}")
        assert len([*Path("runs").glob("*/results.csv")]) == folders
    assert read_files("runs/study") == first


def test_a_study_without_digests_of_its_cells_is_recognised_by_its_runs():
    study("--over test=0.3")
    path = Path("runs/study/study.json")
    path.write_text(json.dumps({key: value for key, value in json.loads(path.read_text()).items() if key != "cells"}))
    assert "4 runs, 2 of them done" in study("--over test=0.3,0.5").stderr


@pytest.mark.study_figure
def test_a_page_replaces_no_figure_and_no_output_outlives_its_study():
    study("--over byzantine=0,1 --out s")
    run("report s --plot convergence --where byzantine=0")
    Path("s/trust.png").write_text("the user's own")
    before = read_files("s")
    run("report s --html")
    after = read_files("s")
    assert after.pop("study.html").count(b"<img") == 2
    assert after == before
    study("--over byzantine=0,1 --out s")
    assert read_files("s").keys() == {*before, "study.html"}
    assert "held another study" in study("--over test=0.3,0.5 --out s").stderr
    outputs = read_files("s").keys()
    assert outputs == {name for name in before if not name.startswith("convergence")}
    assert read_files("s")["figure.png"] != before["figure.png"]


@pytest.mark.study_figure
def test_tables_and_captions_say_what_was_run():
    study("--algorithm laplacian:strength=auto --screen median --attack ipm:eps=2 --over byzantine=0,1 --out s")
    run("report s --plot convergence")
    setup = (
        "Data: synthetic, test share 0.3. Graph: complete, 4 ranks. Method: laplacian:strength=auto. Screen: median. "
        "Attack: ipm:eps=2. Options: rounds=3."
    )
    for name in ("table.tex", "table.csv", "figure.txt", "convergence.txt"):
        assert setup in Path("s", name).read_text(), name
    assert {*pd.read_csv("s/table.csv")["algorithm"]} == {"laplacian:strength=auto", "alone"}
    assert "\nOurs " in run("report s --where algorithm=laplacian --label laplacian=Ours").stdout


def test_no_share_of_test_rows_is_claimed_if_the_data_mark_them():
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(80, 2)), columns=["x", "y"])
    rows.assign(task=np.repeat([*"ABCD"], 20), test=[0, 1] * 40).to_csv("rows.csv", index=False)
    study("--data rows.csv,target=y --over algorithm=pdmm --out s")
    assert "test share as marked in the data" in Path("s/table-notes.txt").read_text()


@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs LaTeX")
def test_the_latex_table_compiles_and_fits_a_page():
    over = {"byzantine": [0, "25%", "50%"], "screen": ["median", "auto"]}
    table = run_study(over, algorithm="laplacian:strength=auto", **SMALL | {"seeds": 2}).table(format="latex")
    Path("main.tex").write_text(
        rf"\documentclass{{article}}\usepackage{{booktabs}}\begin{{document}}\noindent\small{table}\end{{document}}"
    )
    done = subprocess.run(["pdflatex", "-halt-on-error", "main"], capture_output=True, check=True, timeout=120)
    assert b"Overfull" not in done.stdout


def test_learning_alone_is_in_the_table_whatever_its_rows():
    result = run_study({"topology": ["ring", "complete"], "test": [0.3, 0.6]}, **SMALL)
    alone = run_study({"test": [0.3, 0.6]}, algorithm="local:best=true", **SMALL).summary()["mean"].tolist()
    assert result.summary().query("topology == 'alone'")["mean"].tolist() == pytest.approx(alone)
    ring = {"rows": "test", "where": {"topology": "ring"}}
    means = result.summary(**ring).set_index("test")["mean"]
    assert means[["alone (0.3)", "alone (0.6)"]].tolist() == pytest.approx(alone)
    gains = result.summary(**ring, against={"algorithm": "alone"})["mean"]
    assert gains.tolist() == pytest.approx((means[["0.3", "0.6"]] - alone).tolist())
    attacked = run_study({"screen": ["none", "median"], "byzantine": [0, 1]}, **SMALL)
    screens = attacked.summary(rows="screen", where={"byzantine": 0}).set_index("screen")["mean"]
    assert screens["alone"] == pytest.approx(alone[0])


def test_placements_are_drawn_by_name():
    placements = ["1", "1@hubs", "1@cut"]
    result = run_study({"byzantine": placements}, **SMALL)
    (axes,) = result.plot().axes
    assert [label.get_text() for label in axes.get_xticklabels()] == placements
    means = result.summary()["mean"].to_numpy()
    np.testing.assert_allclose(axes.lines[0].get_xydata().T, [axes.get_xticks(), means[:3] / means[3:]])


def test_each_data_set_has_its_own_metric():
    rng = np.random.default_rng(0)
    rows = pd.DataFrame(rng.normal(size=(400, 3)), columns=[*"uvw"]).assign(site=np.repeat([*"ABCD"], 100))
    risk = rows["u"] + rng.normal(size=400)
    data = {"numbers": rows.assign(y=risk), "events": rows.assign(y=np.where(risk > 1.6, "yes", "no"))}
    result = run_study({"data": data, "algorithm": ["diffusion", "laplacian"]}, target="y", task="site", **SMALL)
    cells = result.summary().set_index(["data", "algorithm"])
    for name, metric in (("numbers", "test_rmse"), ("events", "test_auc")):
        expected = result.runs[result.runs["data"] == name].groupby("algorithm")[metric].mean()
        assert {*cells.loc[name, "metric"]} == {metric}
        assert cells.loc[name, "mean"].drop("alone").to_dict() == pytest.approx(expected.to_dict())
    places = (cells.loc["numbers", "mean"].rank() + cells.loc["events", "mean"].rank(ascending=False)) / 2
    assert all(f"{name} {place:.2f}" in " ".join(result.notes) for name, place in places.items())
    assert ["AUC" in axes.get_xlabel() for axes in result.plot(rows="data").axes] == [False, True]


def test_a_study_says_that_a_default_strength_meets_auto():
    methods = ["auto", "trace-norm", "trace-norm:strength=3", "mocha", "laplacian", "diffusion"]
    notes = " ".join(run_study({"algorithm": methods}, **SMALL).notes)
    assert "For trace-norm, the strength is an untuned default" in notes
    assert "The method auto chose" in notes
    assert "differ in algorithm" not in notes
    assert "--tune" not in run_study({"algorithm": ["trace-norm", "diffusion"]}, **SMALL).table()


def test_an_estimated_strength_counts_as_taken_from_the_data():
    notes = " ".join(run_study({"algorithm": ["mocha", "trace-norm"]}, **SMALL).notes)
    assert "For trace-norm, the strength is an untuned default" in notes


def test_laplacian_learns_its_strength_in_a_study_as_in_a_single_run():
    study = run_study({"algorithm": ["laplacian", "laplacian:strength=auto"], "screen": ["none", "median"]}, **SMALL)
    errors = study.runs.groupby("algorithm")["test_rmse"].apply(list)
    assert errors["laplacian"] == errors["laplacian:strength=auto"]


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(("test_sets", "label"), [(["own"], "empirical-bayes"), (["own", "common"], "default")])
def test_the_row_of_an_unnamed_method_names_it_if_all_cells_have_the_same(test_sets, label):
    study = run_study({"byzantine": [0, 1], "test_set": test_sets}, **SMALL)
    assert set(study.runs["algorithm"]) == {label}


@pytest.mark.parametrize(("link", "advice"), [(None, "add --tune"), ("drop=0.3", "list several strengths")])
def test_tuning_is_advised_only_where_it_can_run(link, advice):
    study = run_study({"algorithm": ["joint-sparse", "laplacian:strength=auto"]}, link=link, **SMALL)
    assert advice in " ".join(study.notes)


def test_tuning_passes_over_methods_that_have_nothing_to_tune():
    over = {"algorithm": ["auto", "diffusion", "laplacian"]}
    options = SMALL | {"rounds": 60}
    plain, tuned = (run_study(over, tune=tune, **options) for tune in (None, "strength=20:50"))
    assert (plain.summary()["mean"] == tuned.summary()["mean"]).tolist() == [True, True, False, True]
    assert "For auto and diffusion, --tune found nothing to tune." in tuned.notes
    with pytest.raises(ConfigError, match="strenght"):
        run_study(over, tune="strenght", **options)


@pytest.mark.study_figure
def test_a_narrowed_study_copies_its_runs_and_their_curves(monkeypatch):
    study("--over algorithm=laplacian,diffusion,pdmm")
    monkeypatch.setattr("dmtl.cli.study.run_once", lambda *_, **__: pytest.fail("a run was computed again"))
    assert "3 runs, 3 of them done" in study("--over algorithm=laplacian,pdmm").stderr
    (folder,) = Path("runs").glob("study-*")
    assert len([*folder.glob("curves/*")]) == 3
    assert "pdmm" in run(f"report {folder}").stdout
    assert (folder / "figure.pdf").exists()


def test_the_graphs_of_one_method_compete_and_programs_still_find_a_baseline_for_each():
    over = {"topology": ["path", "complete"], "byzantine": [0, 1]}
    result = run_study(over, data="synthetic:clusters=1,spread=0,rows=10", ranks=12, rounds=5, attack="silent")
    assert [line.split()[0] for line in result.table().splitlines()[2:5]] == ["path", "complete", "alone"]
    assert len(result.plot().axes) == 1
    assert not result.summary("bytes")["best"].any()  # Equal rounds are no common goal.
    assert result.summary().query("algorithm == 'alone'")["topology"].tolist() == ["path"] * 2 + ["complete"] * 2


def test_graphs_of_one_size_share_the_baseline_that_each_would_have():
    result = run_study({"topology": ["ring", "torus:2x4", "file:abilene"], "byzantine": [0]}, rounds=1, seeds=1)
    assert len({*result._grid.references.values()}) == 2
    assert len(result.plot().axes) == 1  # One count of attackers gives no curves.
    for topology, rows in result.runs.groupby("topology"):
        alone = run_once("", {"topology": topology, "algorithm": "local:best=true"})
        assert rows["alone_test_rmse"].tolist() == [row["test_rmse"] for row in alone.rows]


def test_a_part_knows_the_baselines_of_graphs_of_different_sizes():
    run("study --over topology=file:abilene,ring --rounds 1 --seeds 1 --jobs 1 --part 1/4 --out part")
    grid = _results.read_grid(Path("part"))
    assert [grid.settings[key]["ranks"] for key in grid.references.values()] == [11, 8]


def test_a_study_that_loses_to_learning_alone_gives_the_advice_of_a_single_run():
    advice = "'diffusion' fits one model to"
    assert advice in " ".join(study("--algorithm diffusion --over test=0.3 --rounds 40 --out lost").stderr.split())
    assert advice in " ".join(run("report lost").stderr.split())
    assert "is better" not in study("--over test=0.8 --data synthetic:clusters=1,spread=0 --rounds 40").stderr


def test_a_long_spec_does_not_widen_the_latex_table():
    data = "synthetic:shape=clustered,clusters=1,spread=0.4,rows=30,features=10,tasks=4"
    latex = run_study({"test": [0.3]}, data=data, **SMALL).table(format="latex").partition("\n")[2]
    tabular, notes = latex.split(r"\end{tabular}")
    assert "clusters" not in tabular
    assert data.replace(",", r",\allowbreak{}") in notes


def test_each_number_of_ranks_has_its_own_runs():
    rows = run_study({"ranks": [3, 5]}, rounds=1, seeds=1).runs
    assert rows.groupby("ranks")["alone_test_rmse"].count().tolist() == [3, 5]
