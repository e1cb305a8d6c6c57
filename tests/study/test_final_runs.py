"""A study tunes every form of step size, extends a grid once, and shows the final run apart from its trials."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms.wrappers.tuned import Path
from dmtl.algorithms.wrappers.voted import search_path
from dmtl.planner.common.tuning import parse_candidates
from dmtl.settings.config import parse_config
from dmtl.study._tuning import equalise_tuning
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
OPTIONS = {"data": "synthetic:rows=40,features=4,clusters=1", "ranks": 4, "topology": "complete"}


def test_every_form_of_a_default_step_is_tuned():
    methods = ["li2020", "dmtc", "drom", "amtl", "gradient-tracking", "diffusion", "diffusion:step_size=0.1/t"]
    runs = equalise_tuning([OPTIONS | {"algorithm": method, "tune": "auto", "rounds": 5} for method in methods])
    for run in runs:
        plan = dmtl.plan(parse_config(run))
        paths = parse_candidates(plan.config.tune, plan.method, plan.task).paths
        assert paths[0].labels[0].startswith("step_size="), run
        assert sum(len(path.labels) - path.before - path.after for path in paths) == 15


def test_a_schedule_keeps_its_form():
    plan = dmtl.plan(parse_config(OPTIONS | {"algorithm": "diffusion:step_size=0.1/sqrt(t)"}))
    (path,) = parse_candidates("step_size@3+", plan.method, plan.task).paths
    assert path.labels == tuple(f"step_size={value}/sqrt(t)" for value in (10, 1, 0.1, 0.01, 0.001))
    assert (path.first, path.before, path.after) == (2, 1, 1)


@pytest.mark.parametrize("loss", ["least-squares", "least-squares:bias=true"])
def test_a_step_that_each_rank_derives_grows_by_the_tried_factor(loss):
    settings = OPTIONS | {"task": loss, "algorithm": "amtl:strength=1e-12", "rounds": 1, "tune": "step_size@3"}
    node = dmtl.plan(parse_config(settings)).node(0)
    state = node.start()
    models = []
    for method, task in (node.algorithm.choice((index,), True) for index in range(3)):
        plain_node = dmtl.Node(node.view, task, method, node.screen)
        models.append(plain_node.step(plain_node.start(), state.inbox).x)
    np.testing.assert_allclose(models, np.outer([10, 1, 0.1], models[1]), rtol=1e-8)
    assert models[1].all()


@pytest.mark.parametrize(
    ("scores", "chosen"),
    [([-2, -1, 0, 1, 2], 0), ([-0.5, -1, 0, 1, 2], 1), ([-9, 1, 0, 1, -9], 2), ([2, 1, 0, -1, -2], 4)],
)
def test_the_value_beyond_an_end_counts_only_if_that_end_wins(scores, chosen):
    path = Path(tuple("abcde"), 2, 1, 1, prefers_first=True)
    assert search_path(path, np.array(scores, float), tries_all=True) == (chosen, True)
    known_scores = np.full(5, np.nan)
    while not (result := search_path(path, known_scores, tries_all=False))[1]:
        known_scores[result[0]] = scores[result[0]]
    assert (result[0], np.isfinite(known_scores).sum()) == (chosen, 3 + (chosen != 2))


def read_curves(folder, *options):
    done = command("report", str(folder), *options, f"--figure={folder / 'curves.svg'}")
    assert done.code == 0, done.stderr
    return pd.read_csv(folder / "curves.csv")


def test_curves_and_costs_are_those_of_the_plain_run_with_the_chosen_values(tmp_path):
    over = {"algorithm": ["diffusion:step_size=0.1"]}
    tuned = dmtl.run_study(over, seeds=1, rounds=12, tune="step_size=0.1:1e-4", out=tmp_path / "tuned", **OPTIONS)
    plain = dmtl.run_study(over, seeds=1, rounds=12, out=tmp_path / "plain", **OPTIONS)
    curves = [
        read_curves(tmp_path / name, "--plot=convergence").query("line != 'learning alone'")
        for name in ("tuned", "plain")
    ]
    columns = ["rounds", "bytes", "mean"]
    np.testing.assert_allclose(curves[0][columns], curves[1][columns], rtol=1e-12)
    assert tuned.runs[["rounds", "bytes"]].equals(plain.runs[["rounds", "bytes"]])
    (tuning_bytes,) = tuned.runs["tuning_bytes"].unique()
    assert tuning_bytes == tuned.runs["tuning_rounds"][0] * plain.runs["bytes"][0] / 12 > 2 * plain.runs["bytes"][0]
    assert f"Tuning took further bytes: {tuning_bytes:,.0f}" in " ".join(tuned.table(metric="bytes").split())


@pytest.mark.parametrize(("share", "options"), [(0.1, ()), (0.5, ("--metric=auc",))])
def test_a_curve_of_the_auc_ends_at_the_value_of_the_table(share, options, tmp_path):
    rng = np.random.default_rng(0)
    rows = pd.DataFrame({"x": rng.normal(size=450), "z": rng.normal(size=450), "task": np.repeat([*"ABC"], 150)})
    score = rows.x + rng.normal(size=450)
    rows.assign(y=1 * (score > score.quantile(1 - share))).to_csv(tmp_path / "rows.csv", index=False)
    data = f"{tmp_path / 'rows.csv'},target=y,task=task"
    study = dmtl.run_study({"algorithm": ["diffusion"]}, data=data, seeds=1, rounds=5, out=tmp_path / "study")
    last = read_curves(tmp_path / "study", "--plot=convergence", *options).iloc[-1]
    assert (last["metric"], last["mean"]) == ("test_auc", pytest.approx(study.runs["test_auc"].mean()))


def test_the_error_is_drawn_against_budgets_in_any_units(tmp_path):
    over = {"stop": ["bytes=500B", "bytes=2kB", "bytes=0.004MB"]}
    study = dmtl.run_study(over, algorithm="diffusion", seeds=1, out=tmp_path, **OPTIONS)
    points = read_curves(tmp_path, "--along=bytes").query("line != 'alone'")
    assert points["value"].tolist() == [0.5, 2, 4]
    assert points["mean"].tolist() == pytest.approx(study.runs.groupby("stop", sort=False)["test_rmse"].mean().tolist())
