"""A run that is judged by the AUC gives that of its twin."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from dmtl.results.scores.defence_table import Influence
from dmtl.results.scores.formatting import format_number
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.harm import assess_harm
from tests.support.commands import dmtl


def test_the_twin_has_the_auc_of_the_same_ranks_in_an_honest_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    x = np.random.default_rng(0).normal(size=(3, 1200))
    rows = {"site": np.arange(1200) % 4, "a": x[0], "b": x[1], "y": np.where(x[0] + x[2] > 2, "yes", "no")}
    pd.DataFrame(rows).to_csv("rows.csv", index=False)
    run = (
        "run --data rows.csv --target y --task site --topology complete --algorithm diffusion:step_size=0.5 --rounds 10"
    )
    attacked = dmtl(*run.split(), "--byzantine=3,", "--attack=gaussian:sigma=10", "--out=attacked")
    dmtl(*run.split(), "--out=honest")
    auc = format_number(np.mean([rank.ranking.auc for rank in read_run("honest").ranks[:3]]))
    assert f" alone; {auc} without attack" in " ".join(attacked.stderr.split())
    dmtl("report", "attacked", "--html")
    page = Path("attacked/report.html").read_text()
    assert f"and {auc} without attack" in page
    assert "mean AUC</th>" in page


@pytest.mark.parametrize(("counts", "level"), [((95, 5), "uncertain"), ((50, 50), "none")])
def test_a_fallen_auc_of_rare_classes_is_never_harmless(counts, level):
    influence = Influence(1.0, "test_loss", 1.0, 1.0, 0.1, 100, (0.05, 0.05), aucs=(0.6, 0.8), class_counts=counts)
    assert assess_harm({0: influence}).level == level
