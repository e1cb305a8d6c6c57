"""A table in LaTeX has few words and few marks, cells name their methods, and figures keep their labels and bars."""

import re

import numpy as np
import pytest

import dmtl
from dmtl.study._comparison import Note
from dmtl.study._figures import make_figure
from dmtl.study._joint_table import join_studies
from dmtl.study._outputs import make_table
from dmtl.study._plots._charts import Sweep, make_chart
from dmtl.study.statistics import Layout
from dmtl.study.tables import format_table, list_cells
from tests.study.test_breakdown import make_sweep
from tests.study.test_paper import make_two_studies

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def split_latex(table):
    comment, _, rest = format_table(table, "latex").partition("\n")
    body, _, notes = rest.partition(r"\raggedright")
    return comment, body, notes.removesuffix("}\n")


def test_the_notes_have_at_most_80_words_and_the_rest_is_a_comment():
    table = join_studies(make_two_studies(unconverged=True), Layout(()))
    caveats = [
        Note(f"Caveat {index} has these six words. Give --more.", paper=f"Caveat {index} has these six words.")
        for index in range(20)
    ]
    table = table._replace(notes=caveats)
    comment, _, notes = split_latex(table)
    assert 74 < len(notes.split()) <= 80
    assert all((comment + notes).count(note.paper) == 1 for note in caveats)
    assert "more" not in comment + notes
    assert "--more" in format_table(table, "text")


def test_a_tuned_study_gives_no_advice_and_no_options_of_tuning_to_a_paper():
    over = {"algorithm": ["li2020", "diffusion", "empirical-bayes"]}
    study = dmtl.run_study(over, data="synthetic:rows=20,features=3", ranks=3, rounds=3, seeds=1, tune="auto")
    latex = study.table(format="latex")
    assert "tuned on held-out rows" in latex
    assert not re.search(r"-\{\}-|--|@\d|chose", latex)
    assert "--tune" in study.table()


def test_the_guarantee_of_all_attacked_cells_is_one_sentence():
    grid, results = make_sweep(lambda screen, count, rank: 1 + count)
    table = make_table(grid, [run._replace(beyond=bool(run.share)) for run in results], Layout(()))
    _, body, notes = split_latex(table)
    assert r"\dag" not in body + notes
    assert "All attacked cells are beyond the guarantee" in notes


def test_a_row_or_a_cell_names_the_method_that_dmtl_has_chosen():
    options = {"data": "synthetic:rows=20,features=3", "ranks": 4, "topology": "complete", "rounds": 4, "seeds": 1}
    study = dmtl.run_study({"algorithm": ["default", "gossip", "diffusion"]}, **options)
    for form in ("text", "markdown", "latex"):
        rows = re.findall(r"(?m)^\W*(default|gossip|diffusion)(?: \(([\w\\-]+)\))?", study.table(format=form))
        names = [(label, method.replace("\\", "")) for label, method in rows]
        assert names == [("default", "empirical-bayes"), ("gossip", "adaptive-gossip"), ("diffusion", "")]
    grid, results = make_sweep(lambda *_: 1.0, counts=(0, 2), screens=("a",), setup={"data": "exam"})
    methods = {"0": "pdmm", "2": "diffusion"}
    for run in results:
        run.taken[""]["algorithm"] = methods[run.settings["byzantine"]]
    table = make_table(grid, results, Layout(()))
    assert re.search(r"\(pdmm\).*\(diffusion\)", format_table(table, "text"))
    assert [cell["chosen_method"] for cell in list_cells(table)][:2] == ["pdmm", "diffusion"]


def test_several_studies_get_a_row_of_panels_each_with_whole_labels_and_their_direction():
    screens = ("nnm:f=2+trimmed-mean:b=2,and-a-further-long-setting=1", "b")
    studies = {
        "schools": make_sweep(lambda screen, count, rank: 1 + count + (screen == "b"), counts=(0, 2), screens=screens),
        "mines": make_sweep(lambda *_: 0.7, screens=screens, metric="test_auc", alone=0.6, minority_share=0.1),
    }
    table = join_studies(studies, Layout(()))
    figure = make_figure(table, 2)
    assert [part.get_suptitle() for part in figure.subfigs] == ["schools", "mines"]
    assert ["higher is better" in part.get_supxlabel() for part in figure.subfigs] == [False, True]
    panels = figure.subfigs[0].axes
    assert [axes.get_title() for axes in panels] == ["0 Byzantine", "2 Byzantine", "6 Byzantine"]
    assert [label.get_text().replace("\n", "") for label in panels[0].get_yticklabels()] == [*screens, "alone"]
    expected = [table.cells[("2", screen), "schools"].mean for screen in (*screens, "alone")]
    np.testing.assert_array_equal(panels[1].lines[0].get_xdata(), expected)


def make_noisy_sweep(seeds):
    """The order of the tasks' gains is reversed under attack, and the seeds scatter widely."""
    grid, results = make_sweep(lambda screen, count, rank: 1 + 0.01 * (rank if count else -rank), counts=(0, 2))
    for run in results:
        for metrics in run.ranks.values():
            metrics["test_rmse"] *= 1 + 0.2 * run.seed
    tasks = tuple((rank, f"t{rank}") for rank in range(12))
    return grid, [run._replace(tasks=tasks) for run in results if run.seed < seeds]


@pytest.mark.parametrize("seeds", [2, 3])
@pytest.mark.parametrize("kind", ["curves", "points", "tasks", "breakdown"])
def test_no_bar_leaves_its_frame(kind, seeds):
    grid, results = make_noisy_sweep(seeds)
    if kind in ("curves", "points"):
        layout = Layout(("byzantine",), "screen") if kind == "points" else Layout(())
        figure = make_figure(make_table(grid._replace(has_baseline=False), results, layout), 1, results)
    else:
        figure = make_chart(kind, Sweep(grid, results, Layout(()))).figure
    count = 0
    for axes in figure.axes:
        low, high = axes.get_xlim() if kind == "points" else axes.get_ylim()
        segments = (segment for bars in axes.collections for segment in getattr(bars, "get_segments", list)())
        ends = [end[int(kind != "points")] for segment in segments for end in segment]
        assert all(low <= end <= high for end in ends)
        count += len(ends)
    assert count or (kind, seeds) == ("tasks", 2)


def test_the_panels_of_gains_order_their_tasks_alike():
    figure = make_chart("tasks", Sweep(*make_noisy_sweep(3), Layout(()))).figure
    first, second = ([label.get_text() for label in axes.get_xticklabels()] for axes in figure.axes)
    assert first == second
    assert len(first) == 12
