"""A backdoor is judged by the difference between its success rates under attack and in the twin."""

import csv
from io import StringIO

import numpy as np
import pytest

import dmtl
from dmtl.results.scores.defence_table import Influence
from dmtl.results.verdict.defence import read_defence
from dmtl.results.verdict.harm import assess_harm
from dmtl.settings.config import parse_config
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
OPTIONS = "--data watch --tasks 0-3 --topology complete --test 0.8 --loss mlp:hidden=16 --rounds 60"
RUN = f"{OPTIONS} --algorithm diffusion:step_size=0.1 --screen none"


@pytest.mark.parametrize(
    ("rates", "rows", "level"),
    [
        ([(0.65, 0.03)] * 8, 100, "harmful"),
        ([(0.65, 0.63)] * 8, 100, "none"),
        ([(0.04, 0.01)] * 8, 10_000, "none"),
        ([(0.5, 0.0)] * 2, 2, "uncertain"),
        ([(0.6, 0.0)] + [(0.0, 0.0)] * 19, 100, "harmful"),
    ],
)
def test_the_difference_of_the_rates_decides_although_no_error_rises(rates, rows, level):
    unchanged = (1.0, "test_loss", 0.3, 0.3, 0.01, rows, (0.1, 0.1))
    influences = [Influence(*unchanged, backdoor_rates=pair, backdoor_rows=rows) for pair in rates]
    assert assess_harm(dict(enumerate(influences))).level == level


@pytest.fixture(scope="module")
def attacked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("backdoor") / "run"
    done = command("run", *RUN.split(), "--byzantine=0,", "--attack=backdoor:value=-5", f"--out={folder}")
    assert done.code == 0, done.stderr
    return folder, " ".join(done.stderr.split())


def test_the_second_rate_is_that_of_the_trigger_on_the_models_of_an_honest_run(attacked):
    folder, printed = attacked
    settings = {"data": "watch", "tasks": "0-3", "test": 0.8, "task": "mlp:hidden=16", "rounds": 60}
    settings |= {"algorithm": "diffusion:step_size=0.1", "screen": "none"}
    plan = dmtl.plan(parse_config(settings | {"topology": "complete"}))
    models = dmtl.simulate("complete", **settings).models
    expected = [plan.node(rank).task._add_trigger_metric(-5.0).evaluate(models[rank]) for rank in (1, 2, 3)]
    defence = read_defence(folder)
    success, honest_success = defence.backdoor_rates
    assert honest_success == pytest.approx(np.mean([metrics["backdoor_success"] for metrics in expected]))
    assert success > honest_success + 0.05
    assert defence.harm == "harmful"
    report = " ".join(command("report", str(folder)).stdout.split())
    assert report.count(f"backdoor is {success:.1%}, against {honest_success:.1%} without attack") == 1
    assert all(f"success of the backdoor: {rate:.1%}" in printed for rate in defence.backdoor_rates)


@pytest.mark.study_figure
def test_a_study_shows_the_rates_of_the_run_in_its_tables_and_figures(attacked, tmp_path):
    rates = read_defence(attacked[0]).backdoor_rates
    (tmp_path / "study.toml").write_text("[over]\nbyzantine = [0, [0]]\n")
    study = [str(tmp_path / "study.toml"), *RUN.split(), "--attack=backdoor:value=-5", "--seeds=1", "--jobs=1"]
    folder = tmp_path / "study"
    done = command("study", *study, f"--out={folder}")
    text = "backdoor {:.0%} / {:.0%}".format(*rates)
    assert text in done.stdout
    assert text.replace("%", r"\%") in (folder / "table.tex").read_text()
    (cell,) = (
        row for row in csv.DictReader(StringIO((folder / "table.csv").read_text())) if row["backdoor_success"] != "nan"
    )
    assert (float(cell["backdoor_success"]), float(cell["twin_backdoor_success"])) == pytest.approx(rates)
    command("report", str(folder), f"--figure={tmp_path / 'figure.svg'}")
    assert text in (tmp_path / "figure.svg").read_text()
    breakdown = " ".join(command("report", str(folder), "--plot=breakdown").stdout.split())
    assert text in breakdown
    assert "harmed at 1" in breakdown or "broke at 1" in breakdown
