"""One large site decides neither the cross-validated error nor the width of the others' conformal intervals."""

import json

import numpy as np
import pandas as pd
import pytest

import dmtl
from tests.support import commands
from tests.support.sites import draw_sites

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    rng = np.random.default_rng(0)
    site = np.repeat(np.arange(16), [20] * 15 + [2000])
    table = pd.DataFrame({"site": site, "y": np.where(site == 15, 0.25, 1.0) * rng.normal(size=len(site))})
    out = tmp_path_factory.mktemp("fit") / "model"
    dmtl.fit(table.assign(x=rng.normal(size=len(site))), "y", "site", folds=2, calibration=0.3, out=out)
    return out


def figures(folder):
    model = dmtl.load(folder)
    bounds = model.predict(pd.DataFrame({"x": [0.0]}), "0", interval=0.9, conformal=True)
    return model.summary(), float((bounds.high - bounds.low).iloc[0]) / 2


def test_the_figures_are_those_of_the_many_small_sites(folder):
    summary, margin = figures(folder)
    assert summary.validation.scores[0].model == pytest.approx(1, abs=0.2)
    assert any("count less than their rows" in note for note in summary.notes)
    assert margin == pytest.approx(1.645, rel=0.2)


def test_a_fit_of_format_4_keeps_the_figures_of_all_rows(folder):
    (path,) = folder.glob("fit-*.json")
    stored = path.read_text()
    record = json.loads(stored)
    path.write_text(json.dumps({**record, "format": 4}))
    summary, margin = figures(folder)
    path.write_text(stored)
    tasks = [record["tasks"][task.name] for task in summary.tasks if not task.flagged]
    squares = np.average([task["scores"][0]["model"] ** 2 for task in tasks], weights=[task["rows"] for task in tasks])
    assert summary.validation.scores[0].model == pytest.approx(squares**0.5)
    scores = sorted(score for task in tasks for score in task["calibration"])
    assert margin == pytest.approx(scores[int(np.ceil(0.9 * (len(scores) + 1))) - 1])


def run_without_reading_models(*arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr("dmtl.cli._fit.Trained")
        return commands.dmtl(*arguments)


@pytest.mark.mpi
def test_processes_print_the_summary_of_one_without_reading_models(tmp_path, shared_job):
    table = draw_sites(10, 30)
    table.loc[table.site == "s9", "dose"] *= 100
    table.loc[::17, "age"] = None
    table.to_csv(tmp_path / "rows.csv", index=False)
    folder = tmp_path / "model"
    fit = ("fit", str(tmp_path / "rows.csv"), "--target", "dose", "--task", "site", "--out", str(folder), "--overwrite")
    alone = commands.dmtl(*fit)
    assert "do not fit: 1 of 10" in alone.stdout
    stale = (folder / "fit-0000.json").read_text().replace('"folds":5', '"folds":3')
    (folder / "fit-0099.json").write_text(stale)
    assert shared_job(2, run_without_reading_models, *fit).stdout == alone.stdout
