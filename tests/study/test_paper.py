"""The table of several studies, and the figures along a setting, along seconds, of tasks and of trust."""

import json
import re
from itertools import groupby

import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.results.report._canvas import make_empty_figure
from dmtl.study._figures import compose_caption, make_figure
from dmtl.study._joint_table import join_studies
from dmtl.study._outputs import make_table
from dmtl.study._plots import drawing
from dmtl.study._plots._charts import Sweep, make_chart
from dmtl.study._plots.course import Course, Member
from dmtl.study._results import Grid, Result
from dmtl.study.statistics import Layout
from dmtl.study.tables import FORMATS, format_table, list_cells
from tests.study.test_breakdown import make_sweep
from tests.support.commands import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
SMALL = {"data": "synthetic:features=3", "ranks": 4, "topology": "complete", "rounds": 8, "seeds": 2}


def make_two_studies(**fields):
    return {
        "schools": make_sweep(
            lambda screen, count, rank: 1 + rank + (screen == "b"), counts=(0, 2), alone=50, **fields
        ),
        "mines": make_sweep(
            lambda screen, count, rank: 0.7 + 0.1 * (screen == "b"),
            counts=(0, 2, 6),
            metric="test_auc",
            alone=0.6,
            minority_share=0.1,
            **fields,
        ),
    }


def test_each_study_keeps_its_metric_stars_and_ranks():
    studies = make_two_studies()
    table = join_studies(studies, Layout(()))
    for name, study in studies.items():
        for ((screen,), count), cell in make_table(*study, Layout(())).cells.items():
            joint_cell = table.cells[(count, screen), name]
            assert (joint_cell.mean, joint_cell.best) == (cell.mean, cell.best)
    stars = {(cell["study"], cell["metric"], cell["screen"]) for cell in list_cells(table) if cell["best"]}
    assert stars == {("schools", "test_rmse", "a"), ("mines", "test_auc", "b")}
    for form in FORMATS:
        assert re.search("mines: (The|Only the) 6 of 12 ranks", " ".join(format_table(table, form).split()))


def test_fewer_seeds_of_one_study_are_no_shortfall():
    studies = make_two_studies()
    grid, results = studies["mines"]
    table = join_studies(studies | {"mines": (grid, [run for run in results if run.seed < 2])}, Layout(()))
    for text in (" ".join(format_table(table, "text").split()), compose_caption(table)):
        assert "over 2 or 3 seeds" in text
        assert "2 of 3" not in text


@pytest.mark.parametrize(
    ("screens", "layout", "message"),
    [
        ("cd", {}, "no rows in common: schools has byzantine=0, screen=a; other has byzantine=0, screen=c"),
        ("ab", {"where": {"screen": ["z"]}}, "no study has screen=z"),
        ("ab", {"columns": "screen"}, "Give screen to --rows"),
    ],
)
def test_studies_that_do_not_fit_together_are_refused(screens, layout, message):
    studies = {"schools": make_two_studies()["schools"], "other": make_sweep(lambda *_: 1, screens=screens)}
    with pytest.raises(package.ConfigError, match=message):
        join_studies(studies, Layout((), **layout))


def test_latex_has_its_notes_outside_the_tabular_and_a_common_mark_once():
    body, notes = format_table(join_studies(make_two_studies(beyond=True), Layout(())), "latex").split(r"\end{tabular}")
    body = body.partition("\n")[2]
    assert {line.count("&") for line in body.splitlines() if line.endswith(r"\\")} == {3}
    assert r"\dag" not in body + notes
    assert "All cells but learning alone are beyond the guarantee" in notes
    assert notes.count("{") == notes.count("}")
    assert not re.search(r"(?<!\\)[_%&#]|\\\\", notes)


@pytest.fixture(scope="module")
def studies(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paper")
    methods = [f"laplacian:strength={strength},solver=gradient" for strength in (0.01, 0.1, 1)]
    over = {"algorithm": [*methods, "diffusion", "local:best=true"]}
    first = package.run_study(over, out=folder / "first", **SMALL)
    options = SMALL | {"data": "exam", "tasks": "0-3", "seeds": 1}
    return folder, first, package.run_study({"algorithm": over["algorithm"][2:]}, out=folder / "second", **options)


def test_the_command_and_python_make_the_same_table_of_several_studies(studies):
    folder, first, second = studies
    options = ["--where", "algorithm=diffusion,local:best=true", "--label", "second=Exam", "--label", "diffusion=D"]
    cells = json.loads(dmtl("report", str(folder / "first"), str(folder / "second"), "--json", *options).stdout)[
        "cells"
    ]
    frame = first.summary(beside=[second], where={"algorithm": ["diffusion", "local:best=true"]})
    assert [(cell["algorithm"], cell["study"]) for cell in cells[:2]] == [("D", "first"), ("D", "Exam")]
    assert frame["study"].tolist() == ["synthetic", "exam"] * 2
    assert frame["mean"].tolist() == [cell["mean"] for cell in cells]


def test_a_metric_is_drawn_along_a_component_s_setting(studies):
    folder, first, _ = studies
    assert not dmtl("report", str(folder / "first"), "--along", "strength").code
    points = pd.read_csv(folder / "first/along.csv").set_index("line")
    means = first.summary()["mean"].tolist()
    assert points.loc["laplacian:solver=gradient", "value"].tolist() == [0.01, 0.1, 1]
    assert points["mean"].tolist() == pytest.approx([*means[:3], *np.repeat(means[3:], 3)])
    assert first.plot(along="strength").axes[0].get_xscale() == "log"
    assert "does not vary" in dmtl("report", str(folder / "first"), "--along", "sigma").stderr


@pytest.mark.parametrize(
    ("labels", "scale"),
    [("4 8 16 32", "log"), ("1 2 3 4 5 6 7 8 9", "linear"), ("0 0.01 0.1 1", "symlog"), ("0 10% 20%", "linear")],
)
def test_an_axis_is_logarithmic_where_that_suits(labels, scale):
    results = [Result({"test": label}, 0, {0: {"test_rmse": 1.0}}, {}, 0.0) for label in labels.split()]
    chart = make_chart("along", Sweep(Grid({"test": labels.split()}, {}, {}), results, Layout(()), along="test"))
    assert chart.figure.axes[0].get_xscale() == scale
    assert [record["value"] for record in chart.records] == [float(label.rstrip("%")) for label in labels.split()]


@pytest.mark.parametrize("labels", [["2", "20%"], ["ring", "star"], ["3"], ["a:p=1", "b:p=2"]])
def test_an_axis_needs_numbers_of_one_kind(labels):
    with pytest.raises(package.ConfigError, match="differ only in one number"):
        make_chart("along", Sweep(Grid({"test": labels}, {}, {}), [], Layout(()), along="test"))


def test_each_task_has_its_gain_over_learning_alone(studies):
    _, first, _ = studies
    errors = first.runs.pivot_table("test_rmse", "task", "algorithm")
    gains = first.summary(kind="tasks").pivot_table("gain", "task", "line")
    assert gains.shape == (4, 4)
    np.testing.assert_allclose(gains, errors[gains.columns].rsub(errors["local:best=true"], axis=0))


def test_curves_run_along_seconds(studies):
    folder, first, _ = studies
    assert not dmtl("report", str(folder / "first"), "--along", "seconds").code
    seconds = pd.read_csv(folder / "first/convergence.csv").query("line == 'diffusion'")["seconds"]
    assert seconds.is_monotonic_increasing
    assert 0 < seconds.iloc[-1] <= first.runs.query("algorithm == 'diffusion'")["seconds"].mean()


def test_a_single_run_is_drawn_along_seconds_beside_learning_alone(tmp_path):
    dmtl("run", "--ranks=4", "--algorithm=diffusion", "--rounds=5", f"--out={tmp_path}/run")
    assert not dmtl("report", f"{tmp_path}/run", "--along=seconds").code
    ends = pd.read_csv(tmp_path / "run/convergence.csv").groupby("line")["seconds"].max()
    assert ends["run"] > ends["learning alone"] == 0


@pytest.mark.parametrize(
    ("ends", "is_cut"), [((0.5, 0.52), True), ((0.5, 0.9), False), ((0.5, 0.5), False), ((0.5,), False)]
)
def test_the_ends_of_curves_can_be_told_apart(ends, is_cut):
    axes = make_empty_figure(3, 3).add_subplot()
    for end in ends:
        axes.plot([0, 1], [1.2, end], label="method")
    assert drawing._spread_ends(axes, is_rising=False) == is_cut
    low, high = axes.get_ylim()
    assert low < ends[0] <= ends[-1] < high
    assert ends[0] == ends[-1] or ends[1] - ends[0] > 0.15 * (high - low)


def test_one_count_of_attackers_gives_no_axis_and_no_axis_has_a_rate_above_1():
    grid, results = make_sweep(lambda screen, count, rank: 0.1 + count * 0.148, metric="test_error", alone=0)
    (axes,) = make_figure(make_table(grid, results, Layout((), where={"byzantine": ["6"]})), 1, results).axes
    assert (axes.get_xlabel(), axes.get_xlim()[1]) == ("test error", 1)
    assert make_figure(make_table(grid, results, Layout(())), 1, results).axes[0].get_ylim()[1] == 1
    assert make_chart("breakdown", Sweep(grid, results, Layout(()))).figure.axes[0].get_ylim()[1] == 1


def make_course(size, contrast):
    """Return a course whose tasks belong to three clusters in turn, and trust only their own."""
    is_alike = np.equal.outer(np.arange(size) % 3, np.arange(size) % 3)
    members = [
        Member(
            rank,
            f"site{rank}",
            False,
            range(size),
            (contrast * row).tolist(),
            None,
            np.where(row, 1, 1 - contrast).tolist(),
        )
        for rank, row in enumerate(is_alike)
    ]
    return Course({}, members, topology={"name": "complete"})


def test_matrices_of_trust_and_relations_share_their_order_labels_and_scale():
    courses = {("", "flat"): [make_course(15, 0.0)], ("", "sharp"): [make_course(15, 0.5)]}
    orders = set()
    for kind, limits in (("trust", (0, 0.5)), ("relations", (0.5, 1))):
        for axes in drawing._draw_learned_structure(kind, courses, set(), 6.9)[0].axes:
            orders.add(tuple(label.get_text() for label in axes.get_xticklabels()))
            assert axes.images[0].get_clim() == limits
    (order,) = orders
    assert len([*groupby(int(name.removeprefix("site")) % 3 for name in order)]) == 3


def test_twelve_ranks_are_a_graph_with_the_names_of_their_tasks():
    axes = drawing._draw_learned_structure("trust", {("", ""): [make_course(12, 1.0)]}, set(), 3.3)[0].axes[0]
    assert not axes.images
    assert {text.get_text() for text in axes.texts} == {f"site{rank}" for rank in range(12)}


def test_runs_without_attackers_have_one_panel(tmp_path):
    over = {"algorithm": ["diffusion", "pdmm"], "byzantine": [0, 1], "attack": ["ipm", "sign-flip"]}
    study = package.run_study(over, out=tmp_path, **SMALL | {"rounds": 2, "seeds": 1})
    panels = ["byzantine 0", "byzantine 1, attack ipm", "byzantine 1, attack sign-flip"]
    assert study.summary(kind="tasks")["panel"].unique().tolist() == panels
    assert len({axes.get_ylim() for axes in study.plot(kind="tasks").axes if axes.get_title()}) == 1
    assert not dmtl("report", str(tmp_path), "--plot", "convergence").code
    assert pd.read_csv(tmp_path / "convergence.csv")["panel"].nunique() == len(panels)
