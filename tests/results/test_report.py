"""``dmtl report`` on real small runs: tables, JSON, and the page with its figures."""

from __future__ import annotations

import base64
import csv
import importlib.util
import json
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path

import numpy as np
import pytest

from dmtl.cli import report as command
from dmtl.results.report import page as pages
from dmtl.results.scores.formatting import abbreviate_spec, compute_error_quartiles, format_number
from tests.support.commands import Done, dmtl
from tests.support.runs import summary_of, unpacked

pytest.importorskip("matplotlib")
pytest.importorskip("jinja2")

COMMON = ("--data", "synthetic:rows=30,features=4", "--topology", "ring", "--ranks", "5", "--rounds", "12", "-q")
ATTACK = ("--byzantine", "3,", "--attack", "sign-flip")
FIGURES = [
    *("trust-2-attacked.png", "errors.png", "gain-2-attacked.png", "curves.png"),
    *("history-2-attacked.png", "matrix-2-attacked.png"),  # the baseline has no messages to judge
]


def report(*arguments: str) -> Done:
    done = dmtl("report", "--all", *arguments)
    assert done.code == 0, done.stderr
    return done


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    """A local baseline and an attacked run."""
    folder = tmp_path_factory.mktemp("runs")
    screen = (*ATTACK, "--algorithm", "diffusion", "--screen", "self-centred-clipping:b=1")
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(sys.modules, "mpi4py.MPI", raising=False)  # another test of this process may have loaded it
        for name, options in (("baseline", ("--algorithm", "local")), ("attacked", screen)):
            assert dmtl("run", *COMMON, *options, "--name", name, "--out", str(folder / name)).code == 0
            unpacked(folder / name)
    return str(folder / "baseline"), str(folder / "attacked")


class Elements(HTMLParser):
    """All start tags with their attributes, and the elements that are open at the end."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.open: list[str] = []
        self.feed(text)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag not in ("meta", "img", "br"):
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def all(self, tag: str) -> list[dict[str, str | None]]:
        return [attributes for name, attributes in self.elements if name == tag]


def test_the_json_has_the_last_evaluations_of_the_ranks(runs: tuple[str, str]) -> None:
    document = json.loads(report(*runs, "--json").stdout)
    assert list(document) == ["version", "warnings", "runs", "grid"]
    baseline, run = document["runs"]
    assert (baseline["name"], baseline["byzantine"], baseline["baseline"]) == ("baseline", 0, None)
    assert (run["name"], run["byzantine"], run["baseline"]) == ("attacked", 1, "baseline")
    errors, gains = [], []
    for rank in (0, 1, 2, 4):
        before, after = (
            json.loads((Path(folder) / f"rank-{rank:04d}.jsonl").read_text().splitlines()[-2])["test_rmse"]
            for folder in runs
        )
        errors.append(after)
        gains.append(before - after)
    assert run["error"] == pytest.approx(np.mean(errors), rel=1e-12)
    assert run["worst"] == max(errors)
    assert run["gain"] == pytest.approx(np.mean(gains), rel=1e-12)
    assert (run["improved"], run["worsened"]) == (sum(g > 0 for g in gains), sum(g < 0 for g in gains))
    assert run["trust_byzantine"] < run["trust_honest"]
    assert run["bytes_per_link"] == 5 * 8  # four features and the bias
    assert run["bytes_per_rank"] == 12 * 2 * 5 * 8


def test_tables_have_a_row_per_run_and_per_task_and_fit_a_batch_log(runs: tuple[str, str], tmp_path: Path) -> None:
    longer = tmp_path / "longer"
    shutil.copytree(runs[1], longer)
    config = (longer / "config.toml").read_text()
    (longer / "config.toml").write_text(config.replace('"attacked"', '"a-run-with-a-long-name"'))
    lines = report(*runs, *[str(longer)] * 6).stdout.splitlines()
    assert max(map(len, lines)) <= 80
    first = lines[: lines.index("")]  # what does not fit is in a second table
    assert [line.split()[0] for line in first if line.startswith(("baseline ", "attacked "))] == [
        "baseline",
        "attacked",
    ]
    tasks = [line for line in lines if line.startswith("rank ")]
    assert len(tasks) == 2 * 5  # eight runs are two tables
    assert tasks[3].split()[-1] == "Byzantine"


def test_of_many_runs_only_the_table_of_screens_and_attacks_is_shown(
    runs: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    average = str(tmp_path / "average")
    assert dmtl("run", *COMMON, *ATTACK, "--force", "--name", "average", "--out", average).code == 0
    monkeypatch.setattr(command, "MANY_RUNS", 2)
    monkeypatch.setattr(pages, "MANY_RUNS", 2)
    lines = report(*runs, average, "--html", "--out", str(tmp_path / "page")).stdout.splitlines()
    assert lines[0].startswith("error with")
    assert not [line for line in lines if line.startswith("rank ")]
    assert [file.name for file in (tmp_path / "page").glob("*.png")] == ["heat.png"]
    page = Elements((tmp_path / "page" / "report.html").read_text("utf-8"))
    assert page.open == []
    assert len(page.all("img")) == 1


def test_the_page_contains_its_figures_and_needs_no_other_file(runs: tuple[str, str], tmp_path: Path) -> None:
    shutil.copytree(runs[0], tmp_path / "run")
    file = tmp_path / "run" / "rank-0000.jsonl"
    file.write_text(file.read_text().replace('"rank 0"', '"<script>alert($1^$)</script>"'))
    done = report(str(tmp_path / "run"), runs[1], "--html", "--json")  # into the folder of the first run
    assert str(tmp_path / "run" / "report.html") in done.stderr
    text = (tmp_path / "run" / "report.html").read_text("utf-8")
    html = Elements(text)
    assert html.open == []
    assert not {"script", "link", "iframe", "object"} & {tag for tag, _ in html.elements}
    assert "&lt;script&gt;alert(" in text
    for outside in ("http:", "https:", "url(", "@import"):
        assert outside not in text
    images = html.all("img")
    contents = [base64.b64decode((image["src"] or "").partition("base64,")[2]) for image in images]
    for_papers = ["gap.png", "relations.png", "features.png"]
    files = {(tmp_path / "run" / name).read_bytes(): name for name in (*FIGURES, *for_papers)}
    shown = [files.get(content, "another image") for content in contents]
    assert (shown[0], sorted(shown)) == ("errors.png", sorted([*FIGURES, *for_papers]))
    assert all(content.startswith(b"\x89PNG") and len(content) > 10_000 for content in contents)
    # readable by a screen reader
    assert html.all("html")[0]["lang"] == "en"
    assert all(len(image["alt"] or "") > 20 for image in images)
    assert all(head.get("scope") in ("col", "row") for head in html.all("th"))
    assert all("aria-label" in region for region in html.all("div") if region.get("role") == "region")
    # what is needed to repeat the runs
    assert "name = &#34;self-centred-clipping&#34;" in text
    assert "simulated in one process" in text
    assert '<th scope="row">job</th><td class="text">none</td>' in text
    assert "dmtl run --config" in text


def test_warnings_are_on_standard_error_and_in_the_json(runs: tuple[str, str], tmp_path: Path) -> None:
    shutil.copytree(runs[1], tmp_path / "run")
    (tmp_path / "run" / "rank-0004.jsonl").unlink()
    done = report(str(tmp_path / "run"), "--json")
    assert "no file of rank 4" in done.stderr
    assert "no file of rank 4" in json.loads(done.stdout)["warnings"][0]


def test_tables_need_no_matplotlib_and_figures_name_the_missing_package(
    runs: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    real = importlib.util.find_spec
    monkeypatch.setattr(pages, "find_spec", lambda name: None if name == "matplotlib" else real(name))
    assert report(*runs).stderr == ""
    done = dmtl("report", *runs, "--html")
    assert done.code == 2
    assert "pip install 'dmtl[report]'" in done.stderr


def test_tables_load_no_large_package_and_figures_no_pyplot(runs: tuple[str, str], tmp_path: Path) -> None:
    code = (
        "import sys; from dmtl.cli.report import print_report; run, out = sys.argv[1:]\n"
        "print_report((run,), False, False, None)\n"
        "assert not {'matplotlib', 'jinja2', 'mpi4py', 'scipy.optimize'} & set(sys.modules)\n"
        "print_report((run,), False, True, out)\n"
        "assert 'matplotlib.pyplot' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code, runs[0], str(tmp_path)], check=True, capture_output=True)


@pytest.mark.parametrize("ranks", [1, 30])
def test_diverged_runs_and_missing_values_can_be_drawn(ranks: int) -> None:
    from dmtl.results.report._canvas import render_png
    from dmtl.results.report.figures import plot_errors, plot_learning_curves

    whole = summary_of([0.5] * ranks, "baseline")
    diverged = summary_of([1e200] * ranks, "diverged", "baseline")
    unknown = summary_of([None] * ranks, "unknown")
    for figure in (plot_errors([whole, diverged, unknown]), plot_learning_curves([whole, diverged, unknown])):
        assert len(render_png(figure)) > 4000


def test_the_axis_of_errors_is_logarithmic_if_one_is_far_above_the_median() -> None:
    from dmtl.results.report.figures import name_metric_for_axis, plot_errors

    for highest, scale in ((10.0, "linear"), (100.0, "log")):
        (axes,) = plot_errors([summary_of([0.5, 0.5, highest])]).axes
        assert axes.get_yscale() == scale
        assert axes.get_ylabel().startswith("test RMSE")
    assert name_metric_for_axis("") == "test error"


def test_numbers_quartiles_and_names_are_short() -> None:
    texts = {None: "-", 0.0: "0", 0.12345: "0.123", 1.0: "1.00", 12.34: "12.3", 123456.0: "1e+05", 1e-9: "1e-09"}
    assert [format_number(value) for value in texts] == list(texts.values())
    assert (format_number(0.5, sign=True), format_number(-0.5, sign=True)) == ("+0.500", "-0.500")
    assert compute_error_quartiles(summary_of([float(value) for value in range(101)])) == [0, 25, 50, 75, 100]
    assert compute_error_quartiles(summary_of([None, None])) == [None] * 5
    assert (abbreviate_spec("nnm:f=1+trimmed-mean:b=0"), abbreviate_spec("")) == ("nnm+trimmed-mean", "-")


def test_a_curve_ends_at_the_error_of_the_table(runs, tmp_path):
    errors = {run["name"]: run["error"] for run in json.loads(report("--json", *runs).stdout)["runs"]}
    printed = report(*runs, "--figure", str(tmp_path / "curves.svg")).stdout
    assert "on the 4 of 5 ranks" in " ".join(printed.split())
    points = csv.DictReader((tmp_path / "curves.csv").read_text().splitlines())
    last_values = {point["line"]: float(point["mean"]) for point in points}
    assert {name: last_values[name] for name in errors} == pytest.approx(errors)


def test_a_page_names_its_data_and_graph_and_draws_the_errors_of_its_table(tmp_path):
    options = ("--data", "digits", "--ranks", "3", "--topology", "ring", "--rounds", "2", "--name", "short")
    assert dmtl("run", *options, "--out", str(tmp_path)).code == 0
    runs = [command.read_run(tmp_path)]
    summaries, _ = command.compare_runs(runs)
    page = pages.write_page(runs, summaries, None, [], tmp_path).read_text()
    assert "<h1>short: data digits, graph ring</h1>" in page
    assert f"Means: short {format_number(summaries[0].error)} " in page
