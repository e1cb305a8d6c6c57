"""The figures of ``dmtl report`` hold the right numbers, and are written or refused."""

import json
import shlex
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.results.report.figures import plot_errors
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.verdict.metrics import summarise_run
from dmtl.settings.config import parse_config
from dmtl.study._cells import split_method_and_screen
from dmtl.study._plots import drawing
from dmtl.study._plots.sources import arrange_runs
from tests.releases.store import STORED
from tests.support.archives import unpack
from tests.support.commands import dmtl

DATA = "--data synthetic:features=3 --ranks 4"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def call(command: str, code: int = 0) -> str:
    done = dmtl(*shlex.split(command))
    assert done.code == code, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def plot(options: str) -> pd.DataFrame:
    call(f"report {options} --figure figure.svg")
    return pd.read_csv("figure.csv")


def compute_gaps(options: str) -> list[float]:
    call(f"run {DATA} {options} --out run")
    return arrange_runs([read_run("run")], ["run"])[0].get_course("gap").curves["gap"]


@pytest.mark.parametrize(
    "method",
    [
        *("laplacian", "network-lasso", "trace-norm", "joint-sparse", "relationship", "clustered", "hierarchical"),
        *("mean-regularised", "robust-mtl", "rmtfl", "dirty", "mocha", "dmtrl:relations=learned", "nids", "local"),
        "nids:penalty=(l1:strength=0.1),common=true",
    ],
)
@pytest.mark.slow
def test_an_exact_method_closes_the_gap_of_its_objective(method):
    gaps = compute_gaps(f"--algorithm {method} --rounds {2000 if method == 'dirty' else 400} --eval-every 200")
    assert gaps[-1] < 1e-7 * gaps[0]


def test_the_gap_under_attack_is_that_of_the_honest_ranks_linear_system():
    gaps = compute_gaps("--algorithm laplacian:strength=1 --topology ring --rounds 5 --byzantine 1, --attack sign-flip")
    run = read_run("run")
    plan = package.plan(parse_config(run.config))
    tasks = [plan.node(rank).task for rank in (2, 3, 0)]
    path = np.array([[1, -1, 0], [-1, 2, -1], [0, -1, 1]]) / 3

    def compute_gradient(flat):
        models = flat.reshape(3, -1)
        return (np.array([task.grad(model) for task, model in zip(tasks, models, strict=True)]) + path @ models).ravel()

    last = np.concatenate([run.ranks[rank].model for rank in (2, 3, 0)])
    gradient = compute_gradient(last)
    hessian = np.array([compute_gradient(last + unit) - gradient for unit in np.eye(len(last))])
    assert gaps[-1] == pytest.approx(gradient @ np.linalg.solve(hessian, gradient) / 2, rel=1e-8)


def test_a_certificate_is_drawn_where_a_run_has_one():
    call(f"run {DATA} --algorithm mocha --stop gap=1e-6 --out run")
    last = plot("run --plot gap").iloc[-1]
    assert last["metric"] == "bound"
    assert last["mean"] == pytest.approx(read_run("run").ranks[0].get_last("bound"))


@pytest.mark.study_figure
def test_a_study_and_its_single_runs_give_the_same_figures():
    options = f"{DATA} --algorithm laplacian:strength=1 --screen median --byzantine 1 --attack sign-flip --rounds 8"
    call(f"study {options} --over topology=complete --over screen=median --seeds 2 --jobs 1 --out study")
    for seed in (0, 1):
        call(f"run {options} --topology complete --seed {seed} --out complete-{seed}")
    for kind in ("gap", "relations", "features", "trust", "convergence --metric disagreement", "convergence"):
        numbers = plot(f"study --plot {kind}")
        single = plot(f"complete-0 complete-1 --plot {kind}")
        is_alone = numbers["line"] == "learning alone"  # A study's reference is a run of its own, with its own scales.
        pd.testing.assert_frame_equal(numbers[~is_alone], single[~is_alone])
        pd.testing.assert_frame_equal(numbers[is_alone], single[is_alone], rtol=0.01)
    errors = [run["error"] for run in json.loads(dmtl("report", "complete-0", "complete-1", "--json").stdout)["runs"]]
    assert [*numbers.iloc[-1][["low", "mean", "high"]]] == pytest.approx([min(errors), np.mean(errors), max(errors)])


@pytest.mark.study_figure
def test_topologies_get_panels_and_bytes_are_a_metric():
    over = "--over topology=ring,complete --over algorithm=diffusion,laplacian:strength=2"
    call(f"study {DATA} {over} --rounds 10 --seeds 1 --jobs 1 --out study")
    ends = plot("study --along bytes --label 'laplacian:strength=2=s = 2'").query("rounds == 10")
    assert [*ends["panel"]] == ["ring", "ring", "complete", "complete"]
    assert [*ends["line"]] == ["diffusion", "s = 2"] * 2
    assert [*ends["bytes"]] == [10 * neighbours * 4 * 8 for neighbours in (2, 2, 3, 3)]
    assert "ring 640 640 complete 960 960" in call("report study --metric bytes")
    call("report study --html --where topology=ring --where algorithm=diffusion")
    assert Path("study/study.html").read_text().count("data:image/png") == 2


@pytest.mark.study_figure
def test_a_line_ends_where_its_run_diverges():
    call(f"study {DATA} --over algorithm=nids,diffusion:step_size=9 --rounds 300 --seeds 2 --jobs 1 --out study")
    ends = plot("study --plot convergence").dropna(subset="mean").groupby("line")["rounds"].max()
    assert ends["diffusion:step_size=9"] < ends["nids"] == 300
    assert "diverged" in Path("figure.svg").read_text()


def test_the_relations_are_those_that_the_method_has_learned():
    call(f"run {DATA} --algorithm relationship --topology complete --rounds 200 --out run")
    rows = [read_events(log)[0][-2]["relations"] for log in read_rank_logs(Path("run")).values()]
    drawn = plot("run --plot relations").query("rank == 0").sort_values("other_rank")["relation"]
    assert [*drawn] == pytest.approx(rows[0] / np.sqrt([rows[0][0] * row[0] for row in rows]), abs=1e-6)


def test_selected_features_have_their_names_and_changed_data_give_no_gap():
    table = pd.DataFrame(np.random.default_rng(0).normal(size=(200, 3)), columns=["age", "dose", "weight"])
    table = table.assign(task=np.arange(200) % 4, y=table["dose"] + 5)
    table.to_csv("rows.csv", index=False)
    call("run --data rows.csv,target=y --algorithm joint-sparse:strength=30% --rounds 60 --out run")
    assert {*plot("run --plot features").query("size > 0")["feature"]} == {"dose"}
    assert "would replace rows.csv" in call("report run --figure rows.png", 2)
    table[:100].to_csv("rows.csv", index=False)
    assert "other models" in call("report run --plot gap", 2)


@pytest.mark.parametrize(
    ("settings", "options", "reason"),
    [
        ("--loss mlp --algorithm diffusion:step_size=0.1", "--plot gap", "linear model"),
        ("--loss mlp --algorithm diffusion:step_size=0.1", "--plot features", "linear models"),
        ("--algorithm ifca", "--plot gap", "no convex objective"),
        (
            f"--algorithm diffusion --byzantine 1 --attack {Path(__file__).parents[2]}/examples/attacks.py:Amplify",
            "--plot gap",
            "no code",
        ),
        ("--algorithm trace-norm --screen auto", "--plot gap", "posterior mean"),
        ("", "--metric accuracy", "no 'accuracy'"),
        ("", "--label other=A", "NAME=LABEL"),
    ],
    ids=["network", "layers", "method", "code", "screened", "metric", "label"],
)
def test_a_figure_that_cannot_be_drawn_is_refused(settings, options, reason):
    call(f"run {DATA} {settings} --rounds 2 --out run")
    assert reason in call(f"report run {options} --figure figure.png", 2)
    assert not [*Path().glob("figure.*")]


@pytest.mark.parametrize("release", ["71b63e5", "0.6.0"])
@pytest.mark.study_figure
def test_the_folders_of_earlier_releases_give_figures(release):
    unpack(STORED / f"{release}.tar.xz", ".")
    assert plot("finished --plot gap")["mean"].iloc[[0, -1]].is_monotonic_decreasing
    assert len(plot("loop --plot trust")) == 2
    assert "lacks its settings" in call("report study --plot convergence", 2)


def test_auto_is_marked_beyond_its_guarantee_also_without_stored_curves():
    command = (
        f"study {DATA} --topology complete --algorithm auto --attack forge --over byzantine=1,2 --seeds 1 --jobs 1"
    )
    call(f"{command} --out study")
    assert [*pd.read_csv("study/results.csv").groupby("byzantine")["beyond_guarantee"].all()] == [False, True]
    shutil.rmtree("study/curves")
    curves = plot("study --plot convergence").query("rounds > 0")
    assert [*curves.groupby("line")["beyond_guarantee"].all()] == [False, True]


@pytest.mark.parametrize(
    ("method", "screen"),
    [
        ("laplacian", "own.py:Half"),
        ("diffusion:step_size=3/t", "median"),
        ("diffusion:step_size=3/t", "own.py:Half"),
        ("mine/own.py:Descent", "mine/own.py:Half:share=0.5"),
        ("mine/own.py:Descent", ""),
        ("diffusion:step_size=3/t", ""),
    ],
)
def test_a_method_is_told_from_its_screen(method, screen):
    assert split_method_and_screen(f"{method}/{screen}".rstrip("/")) == (method, screen)


def test_each_figure_that_is_asked_for_is_written_or_refused():
    call(f"run {DATA} --algorithm laplacian:strength=1 --rounds 5 --out run")
    call("report run --plot trust --plot convergence --along bytes")
    assert {path.stem for path in Path("run").glob("*.pdf")} == {"trust", "convergence"}
    assert "names one file" in call("report run --plot trust --plot gap --figure one.pdf", 2)


def test_a_page_draws_its_curves_a_second_time_only_for_several_seeds_or_on_request():
    for seed in (0, 1):
        call(f"run {DATA} --algorithm ifca --rounds 2 --seed {seed} --out run{seed}")
    call("report run0 --out single")
    assert "--plot convergence draws it" in Path("single/report.html").read_text("utf-8")
    assert not [*Path("single").glob("convergence.*"), *Path("single").glob("*.pdf")]
    call("report run0 run1 --out seeds")
    assert Path("seeds/convergence.png").exists()


def test_the_bars_of_a_single_run_show_the_baseline_that_it_has_recorded():
    call(f"run {DATA} --algorithm laplacian:strength=1 --rounds 5 --out run")
    call(f"run {DATA} --algorithm local:best=true --out alone")
    (lines,) = plot_errors([summarise_run(read_run("run"))]).axes[0].collections
    expected = [outcome.error for outcome in summarise_run(read_run("alone")).outcomes]
    assert [segment[0, 1] for segment in lines.get_segments()] == pytest.approx(expected)


def test_a_refused_figure_does_not_stop_the_others():
    call(f"run {DATA} --algorithm ifca --rounds 2 --out run")
    assert "no convex objective" in call("report run --plot gap --plot relations", 2)
    assert {path.stem for path in Path("run").glob("*.pdf")} == {"relations"}


def test_a_run_whose_bound_is_void_is_marked_as_in_a_study():
    settings = (
        "--data produc --tasks 0-5 --test 0.7 --algorithm network-lasso:strength=5 --topology complete --rounds 5"
    )
    assert "this run has no guarantee" in call(
        f"run {settings} --byzantine 1 --attack sign-flip --screen cs-plus --out run"
    )
    assert plot("run --plot convergence").query("line == 'run'")["beyond_guarantee"].all()


def test_a_line_that_leaves_the_axes_keeps_its_hollow_marker(monkeypatch):
    rings = []
    monkeypatch.setattr(drawing, "draw_hollow", lambda axes, _, heights, __: rings.append((heights, axes.get_ylim())))
    call(f"run {DATA} --algorithm diffusion --rounds 30 --out honest")
    call(f"run {DATA} --algorithm diffusion --rounds 30 --byzantine 1 --attack sign-flip:30 --out attacked")
    numbers = plot("honest attacked --plot convergence")
    (((height,), (_, top)),) = rings
    assert height <= top < numbers["mean"].max()


def test_the_options_of_a_study_are_not_ignored_in_silence():
    call(f"run {DATA} --rounds 2 --out run")
    varied = "--over topology=ring,star --over algorithm=nids --over test=0.3"
    call(f"study {DATA} --rounds 2 --seeds 1 --jobs 1 {varied} --out study")
    assert "--where had no effect" in call("report run --where topology=ring")
    assert "is a study" in call("report run study", 5)
    latex = call("report study --rows algorithm --columns test --format latex")
    assert "Averaged over topology: ring; star." in latex.partition("footnotesize")[2]


def test_lines_are_named_by_the_settings_in_which_they_differ():
    for options in ("--screen median", "--screen centred-clipping:tau=1", "--screen centred-clipping:tau=2"):
        for seed in (0, 1):
            call(f"run {DATA} --algorithm diffusion --rounds 2 --topology complete {options} --seed {seed}")
    folders = sorted(Path("runs").iterdir())
    numbers = plot(" ".join(map(str, folders)))
    assert {*numbers["line"]} == {"learning alone", "median", "centred-clipping, tau=1.0", "centred-clipping, tau=2.0"}
    assert {*numbers["seeds"]} == {2}
    for name in (folders[0].name, "diffusion"):
        assert {*plot(f"{folders[0]} --label {name}=Ours")["line"]} == {"learning alone", "Ours"}


def test_accuracy_disagreement_and_learning_alone_are_those_of_the_report():
    call("run --data synthetic:features=3,classes=2 --ranks 4 --rounds 5 --out run")
    report = summarise_run(read_run("run"))
    ends = plot("run --metric accuracy").groupby("line")["mean"].last().to_dict()
    assert ends == pytest.approx({"run": 1 - report.error, "learning alone": 1 - report.error - report.gain})
    assert plot("run --metric disagreement")["mean"].iloc[-1] == pytest.approx(report.disagreement)


def test_the_caption_is_a_file_that_replaces_no_text_of_the_user():
    call(f"run {DATA} --rounds 2 --out run")
    plot("run")
    assert "mean over honest ranks" in Path("figure.txt").read_text()
    assert "honest" not in Path("figure.svg").read_text()
    Path("figure.txt").write_text("my notes")
    plot("run")
    assert Path("figure.txt").read_text() == "my notes"
    assert "test RMSE" in Path("figure.caption.txt").read_text()


@pytest.mark.parametrize(("varied", "axes"), [("topology=ring,complete", 1), ("data=synthetic,exam", 2)])
@pytest.mark.study_figure
def test_panels_share_their_axis_unless_the_units_differ(varied, axes, monkeypatch):
    figures = []
    monkeypatch.setattr(drawing, "render_figure", lambda figure, suffix: figures.append(figure) or b"")
    options = "--tasks 0-3 --rounds 10 --seeds 1 --jobs 1"
    call(f"study {options} --over algorithm=laplacian,diffusion --over {varied} --out study")
    plot("study --plot convergence")
    assert len(figures[0].axes) == 2
    assert len({panel.get_ylim() for panel in figures[0].axes}) == axes
