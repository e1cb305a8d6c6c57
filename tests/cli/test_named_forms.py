"""The refusal of a guessed option, setting or metric names the form that works."""

import re
import tomllib
from pathlib import Path

import pytest

from tests.support.commands import dmtl

STUDY = ["--over=screen=median", "--seeds=1", "--jobs=1", "--rounds=2", "--ranks=4", "--out=study"]


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def find_form(pattern, *arguments):
    refused = dmtl(*arguments)
    assert refused.code == 2
    return re.search(pattern, " ".join(refused.stderr.split()))[1]


@pytest.mark.parametrize("guess", ["--momentum 0.9 --batch-size 32", "--batch-size 32", "--batch_size=32"])
def test_momentum_and_batch_size_are_sent_to_the_method_and_the_loss(guess):
    form = find_form(r"as in (--.*?32)\.", "run", *guess.split())
    assert dmtl("run", *form.split(), "--rounds=2", "--out=run").code == 0
    settings = tomllib.loads(Path("run/config.toml").read_text())
    assert (settings["algorithm"]["momentum"], settings["task"]["batch"]) == (0.9, 32)


@pytest.mark.parametrize("command", [["run", "--rounds=2", "--config"], ["study", *STUDY]])
@pytest.mark.parametrize(("line", "setting"), [("batch_size = 32", "batch=32"), ("momentum = 0.9", "momentum=0.9")])
def test_a_file_of_settings_is_sent_there_too(command, line, setting):
    Path("settings.toml").write_text(line)
    form = find_form(r'as in (\w+=".*?")', *command, "settings.toml")
    assert setting in form
    Path("settings.toml").write_text(form)
    assert dmtl(*command, "settings.toml").code == 0


def test_a_report_names_the_worst_rank_and_the_disagreement():
    assert dmtl("study", "--data=digits", *STUDY).code == 0
    form = find_form(r"give (--metric accuracy --worst rank)", "report", "study", "--metric=worst_accuracy")
    assert "accuracy: worst honest rank" in dmtl("report", "study", *form.split()).stdout
    plot = ["report", "study", "--plot=convergence", "--figure=curves.svg", "--metric"]
    assert dmtl(*plot, find_form(r"only .*(disagreement)", *plot, "consensus")).code == 0
