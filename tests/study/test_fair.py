"""Fair comparisons: the baseline, the bounds of screens, the marks of tables, and files that change."""

from __future__ import annotations

import csv
import json
import re
import shlex
import sys
import tomllib
from io import StringIO
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.cli.main import cli
from dmtl.planner.stages.network import build_network
from dmtl.settings.config import parse_config
from dmtl.settings.specs import describe_screen, make_screen
from dmtl.study._references import fill_screen_budgets, make_baseline_config
from dmtl.study._results import Result
from dmtl.study.grid import parse_over
from dmtl.study.runs import compute_run_key, run_once
from dmtl.study.statistics import Layout, summarise_results

NETWORK = {"data": "synthetic:rows=30,features=4", "task": "mlp:hidden=4,batch=8", "ranks": 3, "rounds": 4}


def command(line: str) -> None:
    assert not cli.main(shlex.split(line), standalone_mode=False)


def study(options: str, out: str = "study") -> list[dict[str, str]]:
    command(f"study {options} --seeds 1 --jobs 1 -q --out {out}")
    return list(csv.DictReader(StringIO(Path(out, "results.csv").read_text())))


def errors(raw) -> list[float]:
    done = run_once("", raw)
    assert done.rows, done.why
    return [row.get("test_rmse", row.get("test_loss")) for row in done.rows]


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "method",
    [
        "auto",
        "median-pull:steps=3,step_size=0.01",
        "bounded-pull:step_size=0.05,adapts=false",
        "diffusion:step_size=0.1/sqrt(t)",
        "laplacian:step_size=0.05",
        "fedavg-gossip:step_size=0.05,epochs=2,momentum=0.5,weight_decay=0.01",
        "fedavg-gossip:optimizer=adam,steps=3",
    ],
)
def test_the_baseline_of_a_network_is_its_method_on_a_rank_without_neighbours(method):
    raw = {**NETWORK, "algorithm": method, "ranks": 1, "topology": "complete"}
    assert errors(make_baseline_config(raw)) == pytest.approx(errors(raw), rel=1e-12)


def test_local_without_settings_trains_a_network_as_the_median_pull_does():
    raw = {**NETWORK, "rounds": 0}
    step_size = dmtl.plan(dmtl.load({**raw, "algorithm": "auto"})).method.step_size
    uncoupled = f"median-pull:strength=0,step_size={step_size}"
    assert errors({**raw, "algorithm": "local"}) == errors({**raw, "algorithm": uncoupled})


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "dmtc", "stream": 2},
        {"algorithm": "mocha", "data": "digits-one-vs-rest:rows=30", "ranks": 10, "task": "hinge"},
        {"algorithm": "local-gossip", "task": "mlp:hidden=4"},
        {"algorithm": "laplacian:step_size=0.1", "task": "mlp:hidden=4", "tune": "auto", "rounds": 60},
        {"algorithm": "gt-adam", "task": "mlp:hidden=4"},
        {"algorithm": "diffusion:step_size=0.1", "task": "mlp:hidden=4", "private": "head"},
        {"algorithm": "auto", "task": "gp-features:count=6"},
    ],
)
def test_every_kind_of_run_has_a_baseline_that_no_graph_changes(settings):
    raw = {"data": "synthetic:rows=30,features=4", "ranks": 4, "rounds": 6, **settings}
    reference = make_baseline_config(raw)
    assert errors(reference) == errors({**reference, "topology": "complete"})


def test_the_advice_on_a_network_names_the_baseline_that_a_study_uses(capsys):
    def report(names: str) -> str:
        capsys.readouterr()
        command(f"report {names}")
        return " ".join(capsys.readouterr().out.split())

    data = "--data synthetic:rows=30,features=4 --ranks 3"
    together = f"{data} --loss mlp:hidden=4 --rounds 4 --algorithm fedavg-gossip:step_size=0.1/t,steps=5"
    command(f"run {together} --no-baseline -q --out together")
    command(f"run {data} --loss mlp:hidden=4 --rounds 4 --algorithm local:step_size=0.1/t -q --out weak")
    advice = re.search(r"on the same data with (.*?)\. error", report("together"))[1]
    assert f"not trained as together is; a fairer one is {advice}." in report("weak together")
    command(f"run {data} {advice} -q --out fair")
    final = report("weak fair together")
    assert " over fair" in final
    assert "fairer" not in final
    rows = study(f"{together} --attack sign-flip --over byzantine=0")
    assert [float(row["alone_test_rmse"]) for row in rows] == errors(
        tomllib.loads(Path("fair", "config.toml").read_text())
    )


@pytest.mark.parametrize(
    ("screen", "byzantine", "bounds"),
    [
        ("cs-plus", 3, [3]),
        ("cs-plus:b=1", 3, [1]),
        ("trimmed-mean", 0, [1]),
        ("trimmed-mean", 7, [4]),  # Nine neighbours allow no more.
        ("nnm+trimmed-mean:1", 2, [2, 1]),
    ],
)
def test_an_open_bound_is_the_number_of_byzantine_neighbours(screen, byzantine, bounds):
    raw = {"topology": "complete", "screen": screen, "byzantine": byzantine, "attack": "alie"}
    chain = describe_screen(
        make_screen(parse_config(fill_screen_budgets(raw, build_network(parse_config(raw), 10))).screen)
    )
    assert [spec.get("b", spec.get("f")) for spec in chain] == bounds


@pytest.fixture
def figures(monkeypatch):
    from matplotlib.figure import Figure

    drawn = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, *_, **__: drawn.append(figure))
    return drawn


@pytest.mark.study_figure
def test_every_format_marks_the_cells_beyond_a_guarantee_and_no_others(capsys, figures):
    methods = "algorithm=diffusion/trimmed-mean,diffusion/trimmed-mean:b=1"
    rows = study(f"--ranks 8 --topology complete --rounds 3 --attack alie --over byzantine=0,2 --over {methods}")
    marked = {("diffusion/trimmed-mean:b=1", "2")}

    def report(options: str) -> str:
        capsys.readouterr()
        command(f"report study {options}")
        return capsys.readouterr().out

    def select(records) -> set[tuple[str, str]]:
        return {(one["algorithm"], one["byzantine"]) for one in records if one["beyond_guarantee"] in ("True", "1", 1)}

    assert select(rows) == marked
    assert select(csv.DictReader(StringIO(report("--format csv")))) == marked
    assert select(json.loads(report("--json"))["cells"]) == marked
    for form, mark in (("text", "(!)"), ("markdown", "(!)"), ("latex", r"\dag{}")):
        printed = "\n".join(line for line in report(f"--format {form}").splitlines() if not line.startswith("%"))
        assert printed.count(mark) == 2  # the cell and its explanation
        assert re.search(
            rf"b=1.*\d.*\d(\$\\,| ){re.escape(mark)}( \(u\)|\\,\\ddag{{}})?[ |\\]*$", printed, re.MULTILINE
        )
        assert "beyond the guarantee" in " ".join(printed.split())
    report("--html")
    page = json.loads(re.search(r'json">(.*)</script>', Path("study", "study.html").read_text())[1])
    assert {(run["over"]["algorithm"], run["over"]["byzantine"]) for run in page["runs"] if run["beyond"]} == marked
    report("--rows byzantine --columns algorithm --figure points.png")
    for figure in (figures[0], figures[-1]):
        marks = [part for part in figure.axes[0].collections if type(part).__name__ == "PathCollection"]
        rings, key = [part for part in marks if (part.get_facecolors() == 1).all()]
        assert (len(rings.get_offsets()), key.get_label()) == (1, "no guarantee")


@pytest.mark.study_figure
def test_the_figure_does_not_depend_on_the_order_of_the_attacks(figures):
    for attacks in ("none,sign-flip", "sign-flip,none"):
        study(f"--ranks 5 --rounds 3 --over byzantine=0,40% --over attack={attacks}")
    first, last = ([line.get_xydata().tolist() for line in figure.axes[0].lines] for figure in figures[::2])
    assert first == last
    assert [share for share, _ in first[0]] == [0, 40]


def test_a_table_shows_the_worst_honest_rank_and_the_best_of_the_baselines():
    rng = np.random.default_rng(0)
    together = rng.random((2, 3, 4))
    alone = rng.random((2, 3, 4)) + np.array([0, 1])[:, None, None]

    def by_rank(values):
        return {rank: {"test_error": value} for rank, value in enumerate(values)}

    results = [
        Result({"algorithm": "ab"[method]}, seed, by_rank(together[method, seed]), by_rank(alone[method, seed]), 0.0)
        for method, seed in np.ndindex(2, 3)
    ]
    over = {"algorithm": ["a", "b"]}
    layout = Layout(("algorithm",), worst_rank=True)
    for ordered in (results, results[::-1]):
        table = summarise_results(ordered, over, layout)
        expected = [*together.max(axis=2).mean(axis=1), alone[0].max(axis=1).mean()]
        assert [table.cells[row, ""].mean for row in table.rows] == pytest.approx(expected)
    harm = summarise_results(results, over, layout._replace(against={"algorithm": "alone"}))
    assert [harm.cells[row, ""].mean for row in harm.rows] == pytest.approx((together - alone).max(axis=2).mean(axis=1))


@pytest.mark.study_figure
def test_reports_and_tables_show_the_success_of_a_backdoor(capsys, figures):
    given = "--data digits --ranks 3 --test 0.9 --loss mlp:hidden=4 --rounds 2 --algorithm auto --attack backdoor"
    rows = study(f"{given} --over byzantine=0,1")
    successes = [float(row["backdoor_success"]) for row in rows[3:] if row["is_byzantine"] == "False"]
    for options, expected in (("", np.mean(successes)), ("--worst rank", max(successes))):
        command(f"report study --metric backdoor_success --json {options}")
        (cell,) = json.loads(capsys.readouterr().out)["cells"]
        assert (cell["byzantine"], cell["mean"]) == ("1", pytest.approx(expected))
    command(f"run {given} --byzantine 1 --set truthful_scales=true -q --out run")
    command("report run")
    assert f"success of the backdoor is {np.mean(successes):.1%}" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("settings", "file"),
    [
        ({"data": "sites/a/0.csv,target=y"}, "sites/a/0.csv"),
        ({"data": "file:path=sites/a"}, "sites/a/0.csv"),
        ({"data": "file:sites/{task}/0.csv"}, "sites/a/0.csv"),
        ({"data": "file:~/sites/{host}/{rank}.csv"}, "sites/a/0.csv"),
        ({"data": "own.py:Rows:folder=sites"}, "sites/a/0.csv"),
        ({"topology": "graph.txt"}, "graph.txt"),
        ({"time_varying": "file:graph.txt"}, "graph.txt"),
        ({"start_from": "sites"}, "sites/a/0.csv"),
        ({"screen": "own.py:Screen"}, "own.py"),
        ({"task": "torch:module=own.py:Net"}, "beside.py"),
        ({"algorithm": "parcel.inner:Method"}, "parcel/inner.py"),
        ({"byzantine": 1, "attack": "sleeper:inner=(own.py:Attack:z=1)"}, "parcel/inner.py"),
    ],
)
def test_a_run_is_another_when_a_file_that_it_reads_has_changed(settings, file, tmp_path, monkeypatch):
    def write(name: str, text: str) -> None:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)

    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("sys.path", [*sys.path])  # Running own.py extends it.
    for name in ("beside", "parcel", "parcel.inner"):
        sys.modules.pop(name, None)
    for name in ("sites/a/0.csv", "graph.txt", "parcel/__init__.py", "parcel/inner.py"):
        write(name, "1")
    write("own.py", "import beside")
    write("beside.py", "from parcel import inner")
    before = compute_run_key(settings)
    for name in ("unrelated.py", "sites/.hidden", "sites/a/out/study.json", "sites/a/out/runs.jsonl", file):
        write(name, Path(file).read_text())
    assert compute_run_key(settings) == before
    write(file, "22")
    assert compute_run_key(settings) != before


@pytest.mark.parametrize(
    "over",
    [
        "loss=least-squares,least-squares:l2=auto --algorithm diffusion",
        "algorithm=laplacian,laplacian/auto",
        "compress=none,bfloat16",
        "link=drop=0.1,age=2,drop=0.5",
        "late=none,1@2",
        "stop=settled=50%,settled=0.001% --algorithm diffusion",
        "held-out=0,0.5",
        "set=algorithm.step_size=0.1,algorithm.step_size=0.2",
        "transport=simulated,simulated-async --slow 1:3x",
    ],
)
def test_an_option_varies_under_its_documented_name(over, capsys):
    assert [len(values) for values in parse_over(over.split()[:1]).values()] == [2]
    study(f"--data synthetic:rows=20 --ranks 4 --rounds 60 --set test=0.4 --over {over}")
    command(f"report study --rows {over.partition('=')[0]} --json")
    first, second, *_ = json.loads(capsys.readouterr().out)["cells"]
    assert first["mean"] != second["mean"]
