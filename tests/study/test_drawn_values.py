"""A study's figure shows the values of its table on request, and the disagreement of the user's own components."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.study import _figures
from tests.support.commands import dmtl

JOB = {"ranks": 5, "topology": "complete", "rounds": 6, "seeds": 1}
OPTIONS = [*(f"--{name}={value}" for name, value in JOB.items()), "--jobs=1", "--out=study"]
ROWS = ["synthetic:features=3,rows=8", "synthetic:features=3,rows=40"]
SWEEP = [f"--over=data={','.join(ROWS)}", "--over=screen=median,average", "--over=rounds=3,6", *OPTIONS]
SWEEP.remove("--rounds=6")
OWN_CODE = """
import pathlib
import numpy as np

pathlib.Path("imported").touch()

def middle(rows):
    return np.median(rows, axis=0)

def negate(rows):
    return -0.1 * rows.mean(axis=0)
"""

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def call(*arguments):
    done = dmtl(*arguments)
    assert done.code == 0, done.stderr
    return done.stdout


def list_points(figure):
    series = [line for line in figure.axes[0].lines if line.get_linestyle() == "None"]
    return sorted(line.get_xdata()[row] for line in series for row in range(2))


@pytest.mark.parametrize("methods", [{"screen": ["median", "average"]}, {"algorithm": ["local", "diffusion"]}])
def test_without_a_baseline_the_figure_has_the_values_of_the_table(methods):
    over = {**methods, "test": [0.2, 0.8]}
    ratios, values = (package.run_study(over, baseline=baseline, **JOB) for baseline in (True, False))
    assert "--no-baseline" in str(ratios)
    assert "--no-baseline" not in str(values)
    means = {*values.summary()["mean"][:4]}
    assert means <= {*list_points(values.plot())}
    assert means.isdisjoint(list_points(ratios.plot()))
    pd.testing.assert_frame_equal(values.summary(), ratios.summary())


def test_cells_with_one_baseline_get_no_note():
    study = package.run_study({"screen": ["median", "average"], "attack": ["ipm", "alie"]}, byzantine=1, **JOB)
    assert "alone" in study.summary()["screen"].tolist()
    assert "--no-baseline" not in " ".join(study.notes)


def test_a_report_without_the_baseline_equals_a_study_without_it(monkeypatch):
    figures = []
    make_figure = _figures.make_figure
    monkeypatch.setattr(_figures, "make_figure", lambda *table: figures.append(make_figure(*table)) or figures[-1])
    call("study", *SWEEP)
    call("report", "study", "--figure=ratios.svg")
    assert "--no-baseline" in Path("ratios.txt").read_text()
    assert "ratio" in figures[-1].axes[0].get_xlabel()
    reported = dmtl("report", "study", "--no-baseline", "--format=csv", "--figure=values.svg")
    assert "ratio" not in figures[-1].axes[0].get_xlabel()
    assert "--no-baseline" not in Path("values.txt").read_text()
    assert "12 runs, 12 of them done" in dmtl("study", *SWEEP, "--no-baseline").stderr
    assert call("report", "study", "--format=csv").replace("Options: baseline=false. ", "") == reported.stdout


def test_the_curves_of_a_run_can_leave_out_the_baseline():
    call("run", "--rounds=3", "--out=run")
    for options, has_baseline in (([], True), (["--no-baseline"], False)):
        call("report", "run", "--figure=curves.svg", *options)
        assert ("learning alone" in Path("curves.csv").read_text()) == has_baseline


@pytest.mark.parametrize(
    "options",
    [
        ["--over=screen=median,mine.py:middle", "--attack=ipm"],
        ["--over=attack=ipm,mine.py:negate", "--screen=median"],
    ],
)
def test_a_copy_of_a_component_has_the_disagreement_of_the_original_and_is_not_run_again(options):
    Path("mine.py").write_text(OWN_CODE)
    call("study", *options, "--byzantine=1", *OPTIONS)
    Path("imported").unlink()
    Path("mine.py").write_text(OWN_CODE + "# changed\n")
    rows = options[0].split("=")[1]
    call("report", "study", "--plot=convergence", "--metric=disagreement", f"--rows={rows}", "--figure=curves.svg")
    original, copy = (line["mean"].dropna() for _, line in pd.read_csv("curves.csv").groupby("line"))
    assert len(original) == 6
    np.testing.assert_allclose(copy, original, rtol=1e-12)
    assert not Path("imported").exists()


def test_a_study_that_has_not_recorded_the_disagreement_runs_no_code_for_it():
    Path("mine.py").write_text(OWN_CODE)
    call("study", "--over=screen=mine.py:middle", *OPTIONS)
    for path in Path("study/curves").iterdir():
        course = json.loads(path.read_text())
        course["curves"].pop("disagreement", None)
        path.write_text(json.dumps(course))
    refusal = dmtl("report", "study", "--metric=disagreement").stderr
    assert "a report runs no code" in " ".join(refusal.split())
    call("study", "--over=screen=mine.py:middle", *OPTIONS, "--out=again")
    call("report", "again", "--metric=disagreement", "--figure=curves.svg")
