"""The report answers the user's questions first: flagged tasks, effects, gains; and trust only where it varies."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace as changed

from dmtl.core.errors import ResultsError
from dmtl.results.models.flagged import describe_flagged
from dmtl.results.models.summary import Between, Certified, FitSummary, PopulationEffect, TaskSummary
from dmtl.results.report._forest import forest_plot
from dmtl.results.report._score_figures import plot_gains
from dmtl.results.report.answer import describe_findings
from dmtl.results.scores.formatting import format_number
from dmtl.results.scores.summary import Classes, Outcome, judge_gain
from tests.support.commands import dmtl
from tests.support.runs import summary_of

pytest.importorskip("matplotlib")
pytest.importorskip("jinja2")


def effect(name, estimate, se=0.5):
    certified = Certified(estimate - 4 * se, estimate + 4 * se, 1, 1)
    return PopulationEffect(name, estimate, se, estimate - 2 * se, estimate + 2 * se, certified=certified)


def model_summary(tasks, income=3.0):
    """Return a summary in which the effect of age varies, and the first task is flagged and far from all others."""
    levels = [1e6, *np.linspace(1, -1, tasks - 1)]
    own = [
        TaskSummary(
            f"site {index}",
            flagged=index == 0,
            reason="of its units",
            level=effect("level", level),
            effects=(effect("intercept", 500), effect("age", 2 + index / tasks), effect("income", income, income / 9)),
        )
        for index, level in enumerate(levels)
    ]
    effects = (effect("intercept", 500), effect("age", 2.5), effect("income", income, income / 9))
    return FitSummary(
        target="dose",
        task_column="site",
        method="mixed-model",
        loss="least-squares",
        scale="units of dose",
        effects=(*effects, PopulationEffect("fixed")),
        level=effect("level", 0.0),
        between=Between({"intercept": 1.0, "age": 0.3, "income": 0.0}, (), 1.0, 1.0, 0.5),
        tasks=tuple(own),
    )


def labels(axes):
    return [label.get_text() for label in axes.get_yticklabels()]


def test_the_forest_plot_has_the_intervals_and_keeps_an_outlier_from_flattening_the_tasks(tmp_path):
    figure = forest_plot(model_summary(4))
    population, level, age = figure.axes
    assert labels(population) == ["age", "income"]
    assert population.collections[0].get_segments()[0].tolist() == [[1.5, 0], [3.5, 0]]
    assert population.collections[1].get_segments()[0].tolist() == [[0.5, 0], [4.5, 0]]
    assert (level.get_title(), age.get_title()) == ("level at a typical row", "effect of age")
    assert labels(level) == ["site 3", "site 2", "site 1", "site 0"]
    assert level.get_xlim()[1] < 3
    assert [line.get_ydata().tolist() for line in level.lines if line.get_marker() == ">"] == [[3]]
    figure.savefig(tmp_path / "forest.png")
    assert (tmp_path / "forest.png").read_bytes().startswith(b"\x89PNG")


def test_effects_of_other_sizes_have_their_own_scales_and_many_tasks_no_names():
    population, level, _ = forest_plot(model_summary(200, income=1e-5)).axes
    assert "each row has its own scale" in population.get_xlabel()
    assert population.collections[0].get_segments()[1][1, 0] == pytest.approx(1)
    assert labels(level) == []


def test_a_method_without_effects_has_no_forest_plot():
    with pytest.raises(ResultsError, match=r"no population effects to draw\. Use another"):
        forest_plot(changed(model_summary(4), effects=(), notes=("Use another.",)))


def test_flagged_tasks_are_grouped_by_reason_and_many_do_not_hide_a_rare_one():
    def describe(reasons):
        tasks = [TaskSummary(f"s{index}", flagged=True, reason=reason) for index, reason in enumerate(reasons)]
        return describe_flagged(changed(model_summary(2), tasks=tuple(tasks)))

    assert describe(["it is high"] * 20 + ["it has other units"]) == [
        "task 's20' does not fit the others: it has other units.",
        "tasks 's0', 's1', 's2', 's3', 's4', 's5' and 14 more do not fit the others. For each, it is high.",
    ]
    assert describe("abcdefghij")[8:] == [
        "tasks 's8', 's9' do not fit the others. For each, 'dmtl summary' gives the reason."
    ]


def test_gains_are_sorted_and_those_of_diverged_tasks_left_out():
    (axes,) = plot_gains([("a", -1.0), ("b", float("nan")), ("c", 2.0)], "RMSE").axes
    assert [label.get_text() for label in axes.get_xticklabels()] == ["c", "a"]
    assert [bar.get_height() for bar in axes.patches] == [2, -1]


def test_a_higher_error_rate_is_no_loss_where_the_log_loss_fell():
    assert [judge_gain(-0.1, other) for other in (0.2, -0.2, None)] == ["", "bad", "bad"]
    outcome = Outcome(0, "north", False, 0.3, 0.5, -0.1, log_loss=0.5, log_loss_gain=0.2)
    classes = Classes(0.5, 0.2, 1, 0, None, None, ())
    run = replace(summary_of([0.3], "run", "alone"), outcomes=(outcome,), improved=0, worsened=1, classes=classes)
    assert describe_findings([run]) == [
        "run: in log loss, 1 of 1 rank gains over alone; the error rate is lower for 0 and higher for 1."
    ]


def write_sites():
    """Write a table of ten sites, of which one has its doses in other units."""
    rng = np.random.default_rng(0)
    site = np.arange(200) % 10
    age = rng.normal(60, 10, 200)
    dose = (50 + 0.3 * age + rng.normal(0, 2, 10)[site] + rng.normal(size=200)) * np.where(site == 7, 1000, 1)
    lines = [f"s{one},{years:.1f},{amount:.2f}\n" for one, years, amount in zip(site, age, dose, strict=True)]
    Path("sites.csv").write_text("".join(["site,age,dose\n", *lines]))


def test_a_flagged_task_whose_name_is_a_number_is_called_by_its_rank(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sites()
    Path("sites.csv").write_text(Path("sites.csv").read_text().replace("\ns", "\n1"))
    done = dmtl("run", "--data", "sites.csv,task=site,target=dose", "--algorithm", "auto", "--out", "run")
    assert "warning: rank 7 (task '17') does not fit the others" in done.stderr
    assert "rank 7 (task '17') does not fit the others" in dmtl("report", "run").stdout


def test_a_site_in_other_units_is_named_by_a_quiet_run_and_by_its_report(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sites()
    done = dmtl("run", "--data", "sites.csv,task=site,target=dose", "--algorithm", "auto", "--out", "run", "--quiet")
    (line,) = done.stderr.splitlines()
    assert line.startswith("dmtl: warning: task 's7' does not fit the others: its values of 'dose'")
    assert "run: task 's7' does not fit the others" in dmtl("report", "run").stdout
    (run,) = json.loads(dmtl("report", "run", "--json").stdout)["runs"]
    assert [task["name"] for task in run["flagged"]] == ["s7"]


def test_the_page_of_a_fit_begins_with_flagged_tasks_effects_and_gains(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sites()
    assert dmtl("fit", "sites.csv", "--target", "dose", "--task", "site", "--out", "model").code == 0
    assert dmtl("report", "model", "--html").code == 0
    page = Path("model/report.html").read_text("utf-8")
    age = json.loads(dmtl("summary", "model", "--json").stdout)["effects"][1]
    parts = (
        "the cross-validated RMSE is",
        "that do not fit",
        "Forest plot",
        f"<td>{age['se']:.4g}</td>",
        "The gain of",
    )
    positions = [page.index(part) for part in parts]
    assert positions == sorted(positions)
    assert "Trust" not in page


def test_counts_are_judged_by_their_deviance(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    np.savez("rows.npz", x=rng.normal(size=(60, 1)), y=rng.poisson(3, 60), task=np.arange(60) % 3)
    done = dmtl("run", "--data", "rows.npz", "--task", "poisson", "--algorithm", "local", "--out", "run")
    (run,) = json.loads(dmtl("report", "run", "--json").stdout)["runs"]
    assert run["metric"] == "test_deviance"
    assert f"mean test deviance of 3 ranks, each alone: {format_number(run['error'])}" in done.stderr


def test_a_page_on_classes_has_their_scores_and_no_trust_without_a_screen(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(120, 2))
    np.savez("rows.npz", x=x, y=(x[:, 0] + rng.normal(size=120) > 0).astype(int), task=np.arange(120) % 4)
    for method in ("local", "diffusion"):
        assert dmtl("run", "--data", "rows.npz", "--algorithm", method, "--rounds", "10", "--out", method).code == 0
    done = dmtl("report", "local", "diffusion", "--json", "--out", "page")
    page = (tmp_path / "page" / "report.html").read_text("utf-8")
    assert f"<td>{json.loads(done.stdout)['runs'][1]['classes']['auc']:.3f}</td>" in page
    assert "Trust" not in page
    figures = sorted(file.name for file in (tmp_path / "page").glob("*.png"))
    for_papers = ["features.png", "gap.png", "relations.png"]
    assert figures == sorted(["calibration.png", "curves.png", "errors.png", "gain-2-diffusion.png", *for_papers])


def test_a_column_named_intercept_is_drawn_and_the_intercept_is_not():
    summary = model_summary(6)
    intercept, age, income, *_ = summary.effects
    effects = (changed(intercept, name="(intercept)"), changed(age, name="intercept"), income)
    population = forest_plot(changed(summary, effects=effects)).axes[0]
    assert [label.get_text() for label in population.get_yticklabels()] == ["intercept", "income"]
