"""Each cell is compared with learning alone on its own seeds."""

import numpy as np
import pytest
from matplotlib.figure import Figure
from scipy.stats import t

import dmtl
from dmtl.study._figures import make_figure, write_table_figure
from dmtl.study._results import Result
from dmtl.study._shared_solver import choose_solvers
from dmtl.study.statistics import Layout, summarise_results
from dmtl.study.tables import format_table, list_cells

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
BASELINES = np.array([1.0, 2.0, 6.0])
RATIOS = np.array([0.8, 0.9, 0.85])


def tabulate(setting, has_failed=True):
    """Return the table of two values, of which the second fails or diverges on the hardest seed."""
    results = [
        Result({setting: value}, seed, {0: {"test_rmse": ratio * alone}}, {0: {"test_rmse": alone}}, 0.0)
        for value in "ab"
        for seed, (ratio, alone) in enumerate(zip(RATIOS, BASELINES, strict=True))
    ]
    results[-1] = results[-1]._replace(ranks={}, failed=has_failed)
    return summarise_results(results, {setting: "ab"}, Layout((setting,)))


@pytest.mark.parametrize("setting", ["topology", "algorithm"])
def test_a_lost_seed_changes_the_baseline_of_its_cell_only(setting):
    table = tabulate(setting)
    assert {cell[setting]: cell["alone_mean"] for cell in list_cells(table)} == {"a": 3, "b": 1.5, "alone": 3}
    for form in ("text", "latex"):
        assert "(1 of 3 failed) (alone: 1.5" in format_table(table, form)
    assert tabulate(setting, has_failed=False).cells[("alone",), ""].mean == 3


def test_the_figure_has_paired_ratios_with_their_intervals():
    (axes,) = make_figure(tabulate("topology"), 1).axes
    (intervals,) = axes.collections
    ratio = RATIOS @ BASELINES / BASELINES.sum()
    gradient = np.array([1, -ratio]) / BASELINES.mean()
    error = np.sqrt(gradient @ np.cov(RATIOS * BASELINES, BASELINES) @ gradient / 3)
    np.testing.assert_allclose(intervals.get_segments()[0][:, 0], t.interval(0.95, 2, ratio, error))
    assert axes.lines[0].get_xdata()[0] == pytest.approx(ratio)
    low, high = intervals.get_segments()[0][:, 0]
    assert 0 < axes.get_xlim()[0] < low < high < 1 < axes.get_xlim()[1] < 2


def test_the_method_local_serves_as_the_baseline_of_the_figure_but_costs_have_none():
    study = dmtl.run_study({"algorithm": ["local", "diffusion"]}, seeds=2, ranks=3, rounds=3)
    for metric in ("", "bytes"):
        means = study.summary(metric)["mean"]
        drawn = study.plot(metric).axes[0].lines[0].get_xdata().astype(float)
        np.testing.assert_allclose(drawn, means if metric else means / means[0])


def test_a_figure_is_drawn_once_for_each_file(tmp_path, monkeypatch):
    drawings = []
    draw = Figure.draw
    monkeypatch.setattr(Figure, "draw", lambda figure, renderer: drawings.append(draw(figure, renderer)))
    write_table_figure(tabulate("topology"), tmp_path / "figure.png", 1, has_pdf=True)
    assert len(drawings) == 2


@pytest.mark.parametrize("screen", ["average", "trimmed-mean", "auto"])
def test_a_disconnected_first_draw_fails_only_its_run(screen):
    graph = "erdos-renyi:p=0.5"
    settings = {"algorithm": "laplacian", "screen": screen, "data": "exam", "tasks": "0-5", "rounds": 2}
    study = dmtl.run_study({"topology": ["complete", graph]}, seeds=3, **settings)
    assert study.summary()["seeds"].tolist() == [3, 1 if screen == "trimmed-mean" else 2, 3]  # Seed 1 has a leaf.
    assert any("not connected" in text and "seed 0" in text for text in study.warnings)


def test_a_later_draw_stands_for_a_cell_whose_first_is_disconnected():
    cell = {"topology": "erdos-renyi:p=0.35", "ranks": 6, "algorithm": "laplacian:strength=1"}
    assert choose_solvers([cell, cell | {"screen": "median"}])["laplacian"]["solver"] == "gradient"
