"""``dmtl run`` names its method."""

import sys
from contextlib import redirect_stderr
from pathlib import Path

import numpy as np
import pytest

from dmtl.cli.main import cli
from tests.support.commands import dmtl


@pytest.fixture(autouse=True)
def _table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    np.savez("rows.npz", x=rng.normal(size=(40, 2)), y=rng.normal(size=40), task=np.arange(40) % 4)
    (tmp_path / "chosen.toml").write_text('algorithm = "diffusion"\n')


@pytest.mark.parametrize(
    ("options", "method"),
    [
        ("", "empirical-bayes, because the tasks may differ; it has a screen of its own"),
        ("--algorithm diffusion --topology ring", "diffusion; it has no screen"),
        ("--config chosen.toml", "diffusion; it has no screen"),
    ],
)
def test_the_second_line_names_the_method(options, method):
    done = dmtl("run", "--data", "rows.npz", *options.split(), "--rounds", "2")
    assert done.code == 0
    assert done.stderr.splitlines()[1] == f"dmtl: the method is {method}"


def test_auto_says_what_it_has_chosen():
    lines = dmtl("run", "--data", "rows.npz", "--algorithm", "auto").stderr.splitlines()
    assert lines[1].startswith("dmtl: the method is mixed-model; ")
    assert lines[2].startswith("dmtl: 'auto' chose 'mixed-model'")


def test_a_plain_fit_says_three_lines_at_most_before_its_result_and_loses_none(capsys):
    rng = np.random.default_rng(0)
    rows = [f"{row},{row % 4},{'ab'[row % 3 % 2]},{rng.poisson(0.7)}\n" for row in range(60)]
    Path("t.csv").write_text("".join(["row,site,ward,y\n", *rows]))
    with redirect_stderr(sys.stdout):
        cli.main(["fit", "t.csv", "--target", "y", "--task", "site", "--folds", "0"], standalone_mode=False)
    before, _, after = capsys.readouterr().out.partition("y by site: ")
    assert len(before.splitlines()) <= 3
    assert "the loss is softmax" in before
    assert "a screen of its own" in before
    for text in ("--drop row", "columns of categories", "give --loss poisson", "'auto' chose"):
        assert " ".join(after.split()).count(text) == 1


def test_the_report_names_the_screen_of_a_robust_method_alone():
    for robust, screen in (("true", "built-in"), ("false", "none")):
        dmtl("run", "--data", "rows.npz", "--algorithm", f"mixed-model:robust={robust}", "--out", robust)
        assert screen in dmtl("report", robust, "--all").stdout


def test_a_quiet_run_and_a_refused_one_say_neither():
    assert dmtl("run", "--data", "rows.npz", "--rounds", "2", "--out", "run", "--quiet").stderr == ""
    assert dmtl("run", "--data", "rows.npz", "--rounds", "2", "--out", "run").stderr.startswith("dmtl: error: ")
