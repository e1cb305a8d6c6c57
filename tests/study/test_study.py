"""Studies: the results of single runs, what is left to do after a kill, and statistics against scipy's."""

from __future__ import annotations

import csv
import gzip
import itertools
import json
import os
import re
import shutil
import subprocess
from importlib import import_module
from io import StringIO
from multiprocessing import active_children
from pathlib import Path

import numpy as np
import pytest
from scipy import stats

from dmtl.cli import leaderboard as command_of
from dmtl.cli.main import cli
from dmtl.core.errors import ConfigError
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.settings.registry import BUILTIN
from dmtl.study import _mpi_run, leaderboard
from dmtl.study import runs as study_runs
from dmtl.study._figures import write_table_figure
from dmtl.study._results import Result
from dmtl.study.grid import parse_over, read_study
from dmtl.study.published import STUDIES, _mnist, find_study, two_domains
from dmtl.study.published.fashion import assign_images_to_ranks
from dmtl.study.runs import Done, compute_and_store_runs
from dmtl.study.statistics import Cell, Layout, Table, compute_mean_places, summarise_results
from dmtl.study.tables import format_table
from tests.releases.documented import list_released_components

STUDY = """
data = "synthetic:rows=20,tasks=4"
rounds = 12
seeds = 2
byzantine = 1
topology = "complete"
[over]
algorithm = ["local", "diffusion"]
attack = ["none", "sign-flip"]
"""


ALONE = """
from dataclasses import dataclass
from dmtl import Mixed, Screen

@dataclass(frozen=True)
class Alone(Screen):
    def __call__(self, rows, weights, memory, task, view):
        return Mixed(rows[0], 0 * weights[1:])
"""


def command(*arguments: str) -> int:
    return cli.main([*arguments], standalone_mode=False) or 0


def table(folder: Path) -> list[dict[str, str]]:
    """The results without what the clock says."""
    with (folder / "results.csv").open() as file:
        return [{key: value for key, value in row.items() if key != "seconds"} for row in csv.DictReader(file)]


def test_a_study_has_the_results_of_its_runs_and_after_a_kill_computes_only_the_rest(tmp_path, capsys):
    (tmp_path / "own.toml").write_text(STUDY)
    whole = tmp_path / "whole"
    assert command("study", str(tmp_path / "own.toml"), "--out", str(whole), "--jobs", "2") == 0
    rows = table(whole)
    assert len(rows) == 2 * 2 * 2 * 4
    settings = ["--data", "synthetic:rows=20,tasks=4", "--rounds", "12", "--topology", "complete", "--byzantine", "1"]
    more = ["--algorithm", "diffusion", "--attack", "sign-flip", "--seed", "1", "--out", str(tmp_path / "run"), "-q"]
    assert command("run", *settings, *more, "--set", "truthful_scales=true") == 0
    alone = [read_events(path)[0] for path in read_rank_logs(tmp_path / "run").values()]
    same = [row for row in rows if (row["algorithm"], row["attack"], row["seed"]) == ("diffusion", "sign-flip", "1")]
    ends = [[event for event in events if event["event"] == "round"][-1]["test_rmse"] for events in alone]
    assert [float(row["test_rmse"]) for row in same] == ends
    assert [row["byzantine"] == "True" for row in same] == [events[0]["byzantine"] for events in alone]
    part = tmp_path / "part"
    part.mkdir()
    lines = (whole / "runs.jsonl").read_text().splitlines(keepends=True)
    (part / "runs.jsonl").write_text("".join(lines[:3]) + lines[3][:50])  # killed in the middle of a line
    capsys.readouterr()
    assert command("study", str(tmp_path / "own.toml"), "--out", str(part), "--jobs", "1") == 0
    assert "8 runs, 3 of them done" in capsys.readouterr().err
    assert table(part) == rows
    for columns in ("attack", "algorithm"):  # the rows are then the other one
        assert command("report", str(part), "--columns", columns, "--format", "csv") == 0
        assert len(list(csv.DictReader(StringIO(capsys.readouterr().out)))) == 4


def results_of(values: np.ndarray) -> list[Result]:
    """Results of a study over methods and graphs, (methods, graphs, seeds, ranks)."""
    return [
        Result(
            {"algorithm": "abc"[m], "topology": "xy"[g]},
            seed,
            {rank: {"test_error": value} for rank, value in enumerate(values[m, g, seed])},
            {},
            0.0,
        )
        for m, g, seed in np.ndindex(values.shape[:3])
    ]


OVER = {"algorithm": ["a", "b", "c"], "topology": ["x", "y"]}


def test_workers_have_ended_when_the_last_run_has(tmp_path):
    """Else they end while Python does, which then complains of a closed pipe now and then."""
    assert {done.key for done in compute_and_store_runs({"a": {}, "b": {}}, tmp_path, 2, run=Done)} == {"a", "b"}
    assert not active_children()


def test_intervals_and_tests_are_those_of_scipy(tmp_path):
    rng = np.random.default_rng(0)
    values = rng.normal(1, 0.1, (3, 2, 5, 4)) + np.array([0, 0.3, 0.4])[:, None, None, None]
    summary = summarise_results(results_of(values), OVER, Layout(("algorithm",)))
    for m, name in enumerate("abc"):
        seeds = values[m].mean(axis=(0, 2))
        low, high = stats.t.interval(0.95, 4, seeds.mean(), stats.sem(seeds))
        cell = summary.cells[(name,), ""]
        assert (cell.mean, cell.spread) == pytest.approx((seeds.mean(), (high - low) / 2))
    assert [name for (name, _), cell in summary.cells.items() if cell.best] == [("a",)]
    assert summary.averaged == {"topology": ["x", "y"]}
    same = summarise_results(results_of(rng.normal(1, 0.1, (3, 2, 5, 4))), OVER, Layout(("algorithm",), "topology"))
    assert not any(cell.best for cell in same.cells.values())
    for form in ("text", "markdown", "latex", "csv"):
        text = format_table(summary, form)
        assert text.count("+- " if form in ("text", "markdown") else r"\pm" if form == "latex" else "\na,") >= 1
        assert "Averaged over topology: x; y." in " ".join(text.split())
    for suffix in ("pdf", "svg", "png"):
        write_table_figure(same, tmp_path / f"figure.{suffix}", 2)
        assert (tmp_path / f"figure.{suffix}").stat().st_size > 1000


@pytest.mark.parametrize(
    "columns", [("",), ("a", "b"), tuple("abcdefghij"), tuple(f"{i}:{20 * 'long,'}" for i in "abcd")]
)
def test_names_in_a_figure_do_not_overlap_and_its_legend_is_whole(tmp_path, monkeypatch, columns):
    figures, rows = [], tuple((str(row),) for row in range(5))
    monkeypatch.setattr("matplotlib.figure.Figure.savefig", lambda figure, *_, **__: figures.append(figure))
    cells = {(row, column): Cell(float(row[0]), 0.1) for row in rows for column in columns}
    write_table_figure(
        Table(Layout(("algorithm",), columns[0][:1], "loss"), rows, columns, cells, {}, 5), tmp_path / "it.png", 1
    )
    figures[0].draw_without_rendering()
    boxes = [label.get_window_extent() for label in figures[0].axes[0].get_yticklabels()]
    assert all(upper.y0 > lower.y1 for upper, lower in itertools.pairwise(boxes))
    for box in (legend.get_window_extent() for legend in figures[0].legends):
        assert 0 <= box.x0 < box.x1 <= figures[0].bbox.width


def test_a_column_compares_only_what_all_its_rows_have():
    values = np.arange(24.0).reshape(3, 2, 2, 2)
    results = [one for one in results_of(values) if (one.settings["algorithm"], one.seed) != ("b", 1)]
    summary = summarise_results(results, OVER, Layout(("algorithm",), "topology"))
    assert summary.partial
    assert [summary.cells[(name,), "x"].mean for name in "abc"] == [0.5, 8.5, 16.5]  # seed 0 alone
    assert format_table(summary, "text").count("(1 of 2 seeds)") == 6


def test_a_diverged_run_is_shown_and_takes_no_seed_from_the_other_rows():
    results = results_of(np.arange(24.0).reshape(3, 2, 2, 2))
    results[5] = results[5]._replace(ranks={})  # b on x with seed 1
    summary = summarise_results(results, OVER, Layout(("algorithm",), "topology"))
    assert [summary.cells[(name,), "x"].mean for name in "abc"] == [1.5, np.inf, 17.5]
    assert re.search(r"^b +diverged", format_table(summary, "text"), re.MULTILINE)


def test_differences_are_paired_by_seed_and_a_cell_can_show_the_worst_value():
    rng = np.random.default_rng(0)
    values = rng.normal(0, 0.1, (3, 2, 5, 4)) + rng.normal(10, 3, (5, 1))  # Seeds differ far more than methods.
    layout = Layout(("topology", "algorithm"), where={"algorithm": ["b"]}, against={"algorithm": "a"})
    summary = summarise_results(results_of(values), OVER, layout)
    assert summary.rows == (("x", "b"), ("y", "b"))
    cell = summary.cells[("y", "b"), ""]
    expected = stats.ttest_rel(values[1, 1].mean(axis=1), values[0, 1].mean(axis=1)).confidence_interval()
    assert (cell.mean - cell.spread, cell.mean + cell.spread) == pytest.approx(expected)
    worst = summarise_results(results_of(values), OVER, Layout(("algorithm",), worst="topology"))
    assert [worst.cells[row, ""].mean for row in worst.rows] == pytest.approx(values.mean(axis=(2, 3)).max(axis=1))


def test_equal_methods_rarely_get_a_star_although_the_ranks_of_a_run_share_their_luck():
    rng = np.random.default_rng(0)
    draws = rng.normal(size=(200, 2, 1, 5, 1)) + rng.normal(0, 0.1, (200, 2, 1, 5, 10))
    tables = [summarise_results(results_of(values), OVER, Layout(("algorithm",))) for values in draws]
    stars = sum(cell.best for table in tables for cell in table.cells.values())
    assert 0 < stars <= stats.binom.ppf(0.99, 200, 0.05)


@pytest.mark.study_figure
def test_a_study_over_byzantine_ranks_writes_the_figure_of_a_paper(tmp_path, capsys, monkeypatch):
    from matplotlib.figure import Figure

    figures, save = [], Figure.savefig
    monkeypatch.setattr(Figure, "savefig", lambda figure, *a, **k: (figures.append(figure), save(figure, *a, **k)))
    data = ["--data", "synthetic:rows=20,tasks=5", "--rounds", "5"]
    over = ["byzantine=0,40%", "attack=sign-flip,alie", "screen=average,median", "topology=ring,complete"]
    given = [*data, "--algorithm", "laplacian", *(f"--over={text}" for text in over), "--seeds", "2", "--jobs", "1"]
    assert command("study", *given, "--out", str(tmp_path)) == 0
    assert "failed" not in capsys.readouterr().err  # also where the median is overwhelmed
    rows = table(tmp_path)
    assert {(row["byzantine"], row["is_byzantine"]) for row in rows} == {
        ("0", "False"),
        ("40%", "False"),
        ("40%", "True"),
    }
    assert len(rows) == 2**5 * 5
    alone = ["--algorithm", "local:best=true", "--out", str(tmp_path / "alone"), "-q"]
    command("run", *data, *alone)
    logs = [read_events(path)[0] for path in read_rank_logs(tmp_path / "alone").values()]
    errors = [[event for event in events if event["event"] == "round"][-1]["test_rmse"] for events in logs]
    assert [float(row["alone_test_rmse"]) for row in rows[:5]] == errors

    def mean(column: str, **settings: str) -> float:
        wanted = {"topology": "complete", "byzantine": "40%", "is_byzantine": "False", **settings}
        return float(np.mean([float(row[column]) for row in rows if wanted.items() <= row.items()]))

    method = "laplacian (adaptive-gossip)"
    expected = {
        method: max(mean("test_rmse", screen="average", attack=name) for name in ("sign-flip", "alie")),
        f"{method} + median": max(mean("test_rmse", screen="median", attack=name) for name in ("sign-flip", "alie")),
        "learning alone": mean("alone_test_rmse"),
    }
    assert [axes.get_title() for axes in figures[0].axes] == ["ring", "complete"]
    lines = figures[0].axes[1].lines
    ratios = {label: error / expected["learning alone"] for label, error in expected.items()}
    assert {line.get_label(): line.get_ydata()[-1] for line in lines} == pytest.approx(ratios)
    assert lines[-1].get_xdata() == pytest.approx([0, 40])
    cells = list(csv.DictReader((tmp_path / "table.csv").read_text().splitlines()))
    assert [float(cell["mean"]) for cell in cells[-5::2]] == pytest.approx([*expected.values()])
    assert r"topology & screen & 0 & 40\% \\" in (tmp_path / "table.tex").read_text()
    assert (tmp_path / "figure.pdf").read_bytes().startswith(b"%PDF")


def test_a_failed_run_is_shown_in_every_format_and_takes_no_seed_from_the_other_rows(tmp_path):
    results = results_of(np.arange(24.0).reshape(3, 2, 2, 2))
    for index in (5, 10, 11):  # b on x with seed 1, and c on y
        results[index] = results[index]._replace(ranks={}, failed=True)
    summary = summarise_results(results, OVER, Layout(("algorithm",), "topology"))
    assert [summary.cells[(name,), "x"].mean for name in "abc"] == [1.5, 8.5, 17.5]
    assert not summary.cells[("a",), "x"].best
    assert re.search(r"^c .* failed$", format_table(summary, "text"), re.MULTILINE)
    assert all("(1 of 2 failed)" in format_table(summary, form) for form in ("text", "markdown", "latex"))
    assert [cell["failed"] for cell in json.loads(format_table(summary, "json"))["cells"]] == [0, 0, 1, 0, 0, 2]
    write_table_figure(summary, tmp_path / "figure.png", 1)
    assert "b x (1 of 2 failed)" in (tmp_path / "figure.txt").read_text()


def test_a_study_of_screens_keeps_all_seeds_and_ends_with_a_table_for_each_graph(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "120")
    Path("broken.py").write_text(ALONE.replace("rows[0], 0 *", "rows[0], 0 // int(view.round - 2) *"))
    over = ["attack=sign-flip,gaussian", "topology=ring,complete", "screen=median,broken.py:Alone"]
    given = ["--data", "synthetic:rows=20,tasks=6,features=2", "--rounds", "4", "--byzantine", "2", "--seeds", "4"]
    assert command("study", *given, *(f"--over={text}" for text in over), "--jobs", "1", "--out", "study") == 0
    printed = capsys.readouterr()
    assert "ZeroDivisionError" in printed.err
    head, _, *lines = (line.split() for line in printed.out.partition("\n\n")[0].splitlines())
    assert head == ["topology", "screen", "sign-flip", "gaussian"]
    cells = {(graph, screen): rest for graph, screen, *rest in lines}
    assert cells["ring", "broken.py:Alone"] == ["failed", "failed"]
    wanted = {"topology": "ring", "attack": "sign-flip", "byzantine": "False"}
    rows = [row for row in table(Path("study")) if wanted.items() <= row.items()]
    assert {row["seed"] for row in rows} == set("0123")
    for screen, column in (("median", "test_rmse"), ("alone", "alone_test_rmse")):
        assert float(cells["ring", screen][0]) == pytest.approx(np.mean([float(row[column]) for row in rows]), rel=0.01)
    assert ["(!)" in cells[graph, "median"] for graph in ("ring", "complete")] == [True, False]
    command("report", "study")
    assert capsys.readouterr().out == printed.out


def test_a_method_may_name_its_screen_and_a_table_says_which_method_no_attack_has_tested(tmp_path, capsys):
    given = ["--data", "synthetic:rows=20,tasks=5", "--topology", "complete", "--rounds", "8", "--byzantine", "1"]
    given += ["--attack", "stale", "--seeds", "1", "--jobs", "1", "--out", str(tmp_path)]
    command("study", *given, "--algorithm", "laplacian", "--over", "screen=median")
    command("study", *given, "--over", "algorithm=laplacian/median,auto")
    assert "3 runs, 2 of them done" in capsys.readouterr().err
    command("report", str(tmp_path), "--format", "latex")
    assert "For algorithm=auto, the attack had no way to act" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("layout", "words"),
    [
        (Layout(("algorithm",), where={"topology": ["y"]}), "would be empty"),
        (Layout(("algorithm",), where={"topology": ["z"]}), "no topology=z. Its values of topology are: x; y"),
        (Layout(("algorithm",), against={"algorithm": "alone"}), "no algorithm=alone"),
        (Layout(("algorithm",), "algorithm"), "named twice"),
    ],
)
def test_a_table_that_would_say_nothing_is_an_error(layout, words):
    with pytest.raises(ConfigError, match=words):
        summarise_results(results_of(np.ones((3, 1, 2, 2))), OVER, layout)


def test_values_end_at_commas_that_begin_no_further_setting():
    texts = ["algorithm=local,laplacian:strength=0.1,step_size=2,mocha", "compress=top-k"]
    expected = {"algorithm": ["local", "laplacian:strength=0.1,step_size=2", "mocha"], "compressor": ["top-k"]}
    assert parse_over(texts) == expected


@pytest.mark.parametrize(
    ("file", "over", "words"),
    [
        ("", {}, "compares nothing"),
        ("[over]\nalgorithm = 'local'", {}, "no table 'over' of lists"),
        ("seeds = 0", {"algorithm": ["local"]}, "seeds is 0"),
        ('seeds = "1"', {"algorithm": ["local"]}, "seeds is '1'.*without quotes"),
        ("out = 'here'", {"algorithm": ["local"]}, "out is up to the study"),
        ("seeds =", {"algorithm": ["local"]}, "not TOML"),
    ],
)
def test_a_wrong_study_is_refused_in_one_sentence(tmp_path, file, over, words):
    path = tmp_path / "own.toml"
    path.write_text(file)
    with pytest.raises(ConfigError, match=words):
        read_study(str(path), {}, over, None)


def test_unknown_names_and_metrics_are_found_before_anything_is_compared(tmp_path):
    out = ["--out", str(tmp_path / "study"), "--seeds", "1", "--rounds", "2", "--jobs", "1", "-q"]
    data = ["--data", "synthetic:rows=20,tasks=3"]
    with pytest.raises(ConfigError, match="Did you mean 'laplacian'"):
        command("study", *data, "--over", "algorithm=local,laplcian", *out)
    assert not (tmp_path / "study").exists()
    command("study", *data, "--over", "algorithm=local,laplacian", *out)
    for flags, words in ((["--rows", "screen"], "does not vary 'screen'"), (["--metric", "f1"], "have no 'f1'")):
        with pytest.raises(ConfigError, match=words):
            command("report", str(tmp_path / "study"), *flags)
    json.loads((tmp_path / "study" / "study.json").read_text())


def test_the_part_that_ends_last_writes_the_table(tmp_path, capsys, monkeypatch):
    (tmp_path / "own.toml").write_text(STUDY)
    whole, shared = tmp_path / "whole", tmp_path / "shared"
    study = ["study", str(tmp_path / "own.toml"), "--jobs", "1", "--out"]
    command(*study, str(whole))
    monkeypatch.setenv("OMPI_COMM_WORLD_SIZE", "2")  # the ranks of a job share its part
    for rank, part in (("1", 3), ("0", 1), ("0", 2), ("1", 1), ("0", 3), ("1", 2)):
        assert not (shared / "results.csv").exists()
        monkeypatch.setenv("OMPI_COMM_WORLD_RANK", rank)
        command(*study, str(shared), "--part", f"{part}/3")
    assert table(shared) == table(whole)
    files = [shared / f"runs-{part}.jsonl" for part in range(1, 7)]
    assert [len(file.read_text().splitlines()) for file in files] == [2, 2, 1, 1, 1, 1]
    monkeypatch.delenv("OMPI_COMM_WORLD_SIZE")
    command(*study, str(shared))
    assert "does not say how many processes" in capsys.readouterr().err
    monkeypatch.delenv("OMPI_COMM_WORLD_RANK")
    capsys.readouterr()
    command(*study, str(shared))
    assert "8 runs, 8 of them done" in capsys.readouterr().err
    with pytest.raises(ConfigError, match="the K-th of N jobs"):
        command(*study, str(shared), "--part", "4/3")


def test_code_in_the_study_of_somebody_else_does_not_run(tmp_path, monkeypatch):
    (tmp_path / "own.py").write_text("raise SystemExit('it ran')")
    (tmp_path / "own.toml").write_text(f"[over]\nscreen = ['average', '{tmp_path}/own.py:Mine']\n")
    monkeypatch.setattr("os.getuid", lambda: 12345)
    with pytest.raises(ConfigError, match="--trust-code"):
        command("study", str(tmp_path / "own.toml"), "--out", str(tmp_path / "study"), "--jobs", "1")


@pytest.mark.mpi
@pytest.mark.study_figure
def test_runs_on_mpi_have_the_numbers_of_the_simulator(tmp_path):
    given = ["study", "--data", "synthetic:tasks=3,rows=20", "--rounds", "5", "--seeds", "1", "--topology", "complete"]
    given += ["--over", "byzantine=0,34%", "--attack", "sign-flip", "-q"]
    command(*given, "--out", str(tmp_path / "one"), "--jobs", "1")
    command(*given, "--out", str(tmp_path / "mpi"), "--mpi")
    same = ("algorithm", "seed", "rank", "rounds", "test_rmse", "bytes", "is_byzantine", "alone_test_rmse")
    one, mpi = ([[row[name] for name in same] for row in table(tmp_path / name)] for name in ("one", "mpi"))
    assert one == mpi
    assert "time" not in table(tmp_path / "mpi")[0]
    assert (tmp_path / "mpi/figure.png").read_bytes() == (tmp_path / "one/figure.png").read_bytes()


@pytest.mark.mpi
@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "upgrad", "stop": "settled=0.001%"},
        {"algorithm": "laplacian", "screen": "auto"},
        {
            "algorithm": "laplacian",
            "screen": "auto",
            "personalise": False,
            "held_out": 0,
            "data": "exam",
            "tasks": "0-2",
        },
        {"algorithm": "auto"},
        {"algorithm": "diffusion:step_size=1e30"},
    ],
    ids=lambda settings: settings["algorithm"],
)
def test_a_run_on_mpi_is_judged_without_what_it_prints(monkeypatch, settings):
    start = _mpi_run.run_job

    def start_silently(*arguments, **options):
        ended = start(*arguments, **options)
        ended.stderr = ""
        return ended

    monkeypatch.setattr(_mpi_run, "run_job", start_silently)
    raw = {"data": "synthetic:tasks=3,rows=20", "topology": "complete", "rounds": 12, **settings}
    simulated = study_runs.run_once("", raw)
    real = _mpi_run.run_on_mpi("", raw | {"transport": "sync"})
    assert (real.kinds, real.unconverged) == (simulated.kinds, simulated.unconverged)
    assert real.taken.get("training") == simulated.taken.get("training")
    assert [row["test_rmse"] for row in real.rows] == [row["test_rmse"] for row in simulated.rows]
    assert real.rows or real.why.startswith("diverged: rank ")


def test_forbidding_held_out_rows_makes_another_run():
    assert study_runs.compute_run_key({"held_out": 0}) != study_runs.compute_run_key({})


def test_a_published_table_is_repeated_beside_the_published_numbers(tmp_path, capsys, monkeypatch):
    figures = two_domains.STUDY.figures[:3]  # one run
    monkeypatch.setattr(two_domains, "STUDY", two_domains.STUDY._replace(figures=figures))
    given = ["reproduce", "two-domains", "--out", str(tmp_path), "--jobs", "1", "--seeds", "1"]
    command(*given)
    first = capsys.readouterr()
    (line,) = (line.split() for line in first.out.splitlines() if line.startswith("none"))
    assert (line[2], line[4]) == ("(95)", "(73)")
    assert float(line[1]) > float(line[3]) > 50  # the order that the authors found
    command(*given)
    again = capsys.readouterr()
    assert again.out == first.out
    assert "1 run, 1 of them done" in again.err


def _prepared(path: Path, name: str) -> None:
    """Write random rows in the form that a study prepares."""
    rng = np.random.default_rng(0)
    if name.startswith("har"):
        person = np.repeat(np.arange(30), 24)
        np.savez(path, x=rng.normal(size=(720, 4)), y=rng.integers(0, 6, 720), task=person)
        return
    images, digits, test = rng.integers(0, 256, (2200, 784), np.uint8), np.arange(2200) % 10, np.arange(2200) % 11 == 0
    shape = (-1, 28, 28) if name == "multi-mnist" else (-1, 784)
    np.savez(path, x=images.reshape(shape), y=digits, test=test, is_test=test)


@pytest.mark.parametrize(
    ("name", "short"),
    [
        ("har-people", {"QUICK_ROUNDS": 2, "DUAL_ROUNDS": 1}),
        ("har-dirichlet", {"QUICK_ROUNDS": 1, "BATCHES": 1}),
        ("one-label", {"QUICK_ROUNDS": 1, "IMAGES": 8}),
        ("fashion", {"QUICK_ROUNDS": 1, "RANKS": 4, "ALPHA": 1.0}),
        ("multi-mnist", {"QUICK_EPOCHS": 0.002}),
        pytest.param("transformer", {"QUICK_STEPS": 4, "EVERY": 2, "BLOCK": 8}, marks=pytest.mark.slow),
    ],
)
def test_the_runs_of_a_published_table_give_all_its_numbers(name, short, tmp_path, monkeypatch):
    if name not in ("har-people", "har-dirichlet"):
        pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    study = find_study(name)
    module = import_module(f"dmtl.study.published.{STUDIES[name]}")
    for setting, value in short.items():
        monkeypatch.setattr(module, setting, value)
    _prepared(tmp_path / "data.npz", name)
    runs = {json.dumps(figure.settings): figure.settings for figure in study.figures}
    # The first ones, a middle one with most conditions, and the last one: each takes a second.
    chosen = [text for index, text in enumerate(runs) if index in (0, 1, len(runs) - 3, len(runs) - 1)]
    done = {text: study.run(runs[text], 0, True, tmp_path / "data.npz") for text in chosen}
    numbers = [done[text][figure.metric] for figure in study.figures if (text := json.dumps(figure.settings)) in done]
    assert len(numbers) >= len(chosen)
    assert np.isfinite(numbers).all()


def test_ranks_have_the_classes_that_the_generator_of_pfllib_gives_them():
    """Against the counts in a config.json that it wrote for 50 clients and alpha = 0.3 (the repository of FIDSUS)."""
    y = np.arange(70000) % 10
    owner = assign_images_to_ranks(y, 50, 0.3)
    assert np.bincount(y[owner == 0]).tolist() == [0, 55, 110, 139, 37, 1577]
    assert np.bincount(y[owner == 49]).tolist() == [158, 36, 36, 1, 142, 13, 8, 7, 88, 45]


def test_every_published_number_has_one_place():
    for name in STUDIES:
        study = find_study(name)
        places_of = [figure[:3] for figure in study.figures]
        assert len(set(places_of)) == len(places_of)
        assert any(map(study.quick, study.figures))
        json.dumps([figure.settings for figure in study.figures])


def test_mnist_is_the_same_in_each_form_and_nothing_else_is_taken_for_it(tmp_path):
    if not (known := Path("../shared/data/mnist/mnist.npz")).exists():
        pytest.skip("MNIST is not there")
    _mnist.MNIST.prepare(known, tmp_path / "known.npz")
    with np.load(known) as file:
        x, y, test = file["X"], file["y"], file["is_test"]
    for part, rows in (("train", ~test), ("t10k", test)):
        for kind, values in (("images-idx3", x[rows]), ("labels-idx1", y[rows])):
            head = bytes([0, 0, 8, values.ndim]) + np.array(values.shape, ">i4").tobytes()
            (tmp_path / f"{part}-{kind}-ubyte.gz").write_bytes(gzip.compress(head + values.tobytes(), 1))
    _mnist.MNIST.prepare(tmp_path, tmp_path / "same.npz")
    assert (tmp_path / "same.npz").read_bytes() == (tmp_path / "known.npz").read_bytes()
    y[0] = 9 - y[0]
    np.savez(tmp_path / "other.npz", X=x, y=y, is_test=test)
    for wrong in ("other.npz", "missing.npz"):
        with pytest.raises(ConfigError, match=wrong):
            _mnist.MNIST.prepare(tmp_path / wrong, tmp_path / "never.npz")


def test_a_table_without_screens_has_all_of_them(tmp_path, monkeypatch):
    monkeypatch.setattr(command_of, "run_board", lambda wanted, *_: {cell: (0.5,) for cell, _ in wanted})
    board = leaderboard.Screens(leaderboard.SETTINGS, (1,), tmp_path / "all.csv")
    command("leaderboard", "--table", str(board.file))
    assert board.read_published_errors().keys() >= leaderboard.SCREENS.read_published_errors().keys()
    assert {row.partition(":")[0] for row, _, _ in board.read_published_errors()} == set(BUILTIN["screen"])
    with pytest.raises(ConfigError, match="a folder that exists"):
        command("leaderboard", "--table", str(tmp_path / "missing" / "all.csv"))


def test_the_leaderboard_orders_by_places_under_the_worst_attack(tmp_path, monkeypatch, capsys):
    few = {"schools": leaderboard.SETTINGS["schools"] | {"tasks": "0-4", "rounds": 3}}
    board = leaderboard.Screens(few, (1,), tmp_path / "all.csv")
    monkeypatch.setattr(leaderboard, "list_board_attacks", lambda: ["sign-flip", "alie"])
    monkeypatch.setattr(command_of, "SCREENS", board)
    out = ["--out", str(tmp_path / "runs"), "--jobs", "1"]
    command("leaderboard", "average", "median", *out, "--table", str(board.file))
    errors = board.read_published_errors()
    assert {key[0] for key in errors} == {"average", "median"}
    worst = {s: max(errors[s, "schools", attack] for attack in ("sign-flip", "alie")) for s in ("average", "median")}
    standings = board.compute_standings(errors)
    assert [each.screen for each in standings] == sorted(worst, key=worst.get)
    assert [each.place.mean for each in standings] == [1, 2]
    assert all((each.scores["schools"].worst.mean,) == worst[each.screen] for each in standings)
    own = tmp_path / "own.py"
    own.write_text(ALONE)
    monkeypatch.setattr(command_of, "SCREENS", leaderboard.Screens(few, (1, 2), board.file))
    for seeds, runs in ((1, "3 runs, 0"), (2, "6 runs, 3")):  # all are compared on the seeds that all have
        command("leaderboard", f"{own}:Alone", *out, "--seeds", str(seeds), "--resume")
        printed = capsys.readouterr()
        assert f"{runs} of them done" in printed.err
        assert printed.out.split()[-3:] == ["of", "1", "seed."]


def test_a_board_orders_by_its_own_figure_where_larger_is_better(tmp_path):
    class Gains(leaderboard.Screens):
        kind, larger_is_better = "algorithm", True

        def compute_scores(self, errors, place):
            return 1 - np.array(errors[place])

    errors = {("a", "s", "x"): (0.25,), ("a", "s", "y"): (0.75,), ("b", "s", "x"): (0.5,), ("b", "s", "y"): (0.25,)}
    board = Gains({"s": {"byzantine": "1"}}, (1,), tmp_path / "gains.csv")
    board.write(errors, board.file)
    rows = [
        (row, score["s"].attack, score["s"].worst.mean)
        for row, _, score in board.compute_standings(board.read_published_errors())
    ]
    assert rows == [("b", "x", 0.5), ("a", "y", 0.25)]
    assert board.make_run_options(("a", "s", "none"), 1) == {"algorithm": "a", "seed": 1}


def test_every_released_screen_and_attack_is_on_the_leaderboard():
    errors = leaderboard.SCREENS.read_published_errors()
    advice = "Run 'python -m tests.support.leaderboard'."
    assert list_released_components("screen") <= {key[0].partition(":")[0] for key in errors}, advice
    assert {key[0].partition(":")[0] for key in errors} <= set(BUILTIN["screen"]), advice
    attacks = {"none", *leaderboard.list_board_attacks()}
    new_attacks = BUILTIN["attack"].keys() - list_released_components("attack")
    assert {spec for spec in attacks if spec.partition(":")[0] not in new_attacks} <= {key[2] for key in errors}, advice
    assert {key[2] for key in errors} <= attacks, advice


@pytest.mark.parametrize("setting", leaderboard.SETTINGS)
def test_a_published_error_of_the_leaderboard_is_that_of_a_run_today(setting, tmp_path):
    board, cell = leaderboard.SCREENS, (leaderboard.add_board_settings("screen", "huber"), setting, "sybil")
    (error,) = command_of.run_board([(cell, board.make_run_options(cell, board.seeds[0]))], tmp_path, 1)[cell]
    assert error == pytest.approx(board.read_published_errors()[cell][0], abs=1e-4)


def test_the_page_shows_the_numbers_of_the_report_in_a_browser(tmp_path, capsys):
    program = shutil.which("chromium") or shutil.which("google-chrome")
    if program is None:
        pytest.skip("there is no Chromium: apt install chromium")
    (tmp_path / "own.toml").write_text(STUDY.replace('"local", ', '"local", "laplacian", '))
    command("study", str(tmp_path / "own.toml"), "--out", str(tmp_path / "study"), "--jobs", "1", "-q")
    lines = (tmp_path / "study" / "runs.jsonl").read_text().splitlines(keepends=True)
    (tmp_path / "study" / "runs.jsonl").write_text("".join(lines[1:]))  # one run is missing
    command("report", str(tmp_path / "study"), "--html")
    capsys.readouterr()
    command("report", str(tmp_path / "study"), "--rows", "attack", "--columns", "algorithm", "--format", "csv")
    expected = {(row["attack"], row["algorithm"]): row for row in csv.DictReader(StringIO(capsys.readouterr().out))}
    flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"]
    flags += ["--disable-component-update", "--disable-sync", f"--user-data-dir={tmp_path}/browser"]
    flags += ["--no-sandbox"] * (os.geteuid() == 0)
    address = f"file://{tmp_path}/study/study.html#rows=attack&columns=algorithm&sort=2"
    done = subprocess.run([program, *flags, "--dump-dom", address], capture_output=True, text=True, timeout=60)
    (shown_table,) = re.findall(r"<table>.*?</table>", done.stdout)
    head, *rows = [re.findall(r"<t[hd][^>]*>(.*?)</t", row) for row in shown_table.split("<tr>")[1:]]
    assert head == ["attack", "local", "laplacian", "diffusion"]
    for name, *cells in rows:
        for algorithm, cell in zip(head[1:], cells, strict=True):
            assert float(cell.split()[0]) == pytest.approx(float(expected[name, algorithm]["mean"]), rel=0.006)
    assert [float(row[2].split()[0]) for row in rows] == sorted(float(row[2].split()[0]) for row in rows)


def test_places_over_data_sets_have_the_critical_difference_of_the_literature(tmp_path):
    values = np.arange(24.0).reshape(4, 6, 1, 1)  # four methods, always in the same order, on six data sets
    table_of = {((m,), str(d)): Cell(float(values["abcd".index(m), d, 0, 0]), np.nan) for m in "abcd" for d in range(6)}
    made = Table(Layout(("algorithm",), "data", "test_error"), tuple(zip("dcba")), tuple("012345"), table_of, {}, 1)
    ranking = compute_mean_places(made)
    assert ranking.mean == {"a": 1, "b": 2, "c": 3, "d": 4}
    assert ranking.critical == pytest.approx(
        2.569 * np.sqrt(4 * 5 / (6 * 6)), abs=1e-3
    )  # q of 4 methods, Demsar's table 5
    assert "Mean places: a 1.00, b 2.00" in format_table(made, "text")
    write_table_figure(made, tmp_path / "places.pdf", 1)
    assert (tmp_path / "places.pdf").stat().st_size > 1000
