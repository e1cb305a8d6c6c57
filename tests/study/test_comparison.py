"""A table names all in which its cells differ, scores the same ranks, and marks what its figures hide."""

from __future__ import annotations

import csv
import json
import re
import shlex
from io import StringIO
from itertools import product
from pathlib import Path

import pytest

from dmtl.cli.main import cli
from dmtl.settings.config import Config
from dmtl.study._comparison import Planned, describe_differences, drop_common_settings, outline_config
from dmtl.study._results import Result
from dmtl.study.runs import read_stored_runs
from dmtl.study.statistics import Layout, summarise_results

STUDY = "study --data synthetic:rows=20,features=4 --ranks 6 --topology complete --seeds 1 --jobs 1 -q --out study"


@pytest.fixture
def command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(line: str) -> str:
        capsys.readouterr()
        assert not cli.main(shlex.split(line), standalone_mode=False)
        return capsys.readouterr().out

    return run


def list_differences(runs: list[Planned]) -> list[str]:
    return [note.text for note in describe_differences(runs)]


def compare(axis: str, cells: dict[str, tuple[dict, dict]]) -> list[str]:
    """Return the differences between cells that have been asked for some settings, and have taken others."""
    asked = drop_common_settings({label: outline_config(Config(**given)) for label, (given, _) in cells.items()})
    taken = {label: outline_config(Config(**given | chosen)) for label, (given, chosen) in cells.items()}
    return list_differences([Planned({axis: label}, 0, asked[label], taken[label]) for label in cells])


def test_differences_name_any_setting_that_the_planner_has_chosen():
    cells = {"a": ({}, {"algorithm": "pdmm"}), "b": ({}, {"algorithm": {"name": "pdmm", "unheard_of": 3}, "test": 0.5})}
    assert compare("x", cells) == [
        "Cells differ in test: 0.3 for x=a; 0.5 for x=b.",
        "Cells differ in unheard_of of pdmm: none for x=a; 3 for x=b.",
    ]


def test_differences_leave_out_what_the_labels_say():
    screens = {
        "first": ({"screen": "trimmed-mean:2"}, {"screen": [{"name": "trimmed-mean", "b": 2}]}),
        "second": ({"screen": "trimmed-mean:b=3.0"}, {"screen": [{"name": "trimmed-mean", "b": 3}]}),
        "other": ({"screen": "cs-plus:b=1"}, {"screen": [{"name": "cs-plus", "b": 1}]}),
    }
    assert compare("screen", screens) == []
    screens["auto"] = ({"screen": "auto"}, {"screen": "median"})
    assert compare("screen", screens) == ["Cells differ in screen: median for screen=auto."]


def test_differences_between_seeds_are_none_between_cells():
    runs = [Planned({"x": label}, seed, {}, {"": {"rounds": str(seed)}}) for label in "ab" for seed in (1, 2)]
    assert list_differences(runs) == []


def test_differences_give_the_range_of_many_numbers():
    runs = [Planned({"x": str(x), "y": y}, 0, {}, {"": {"rounds": str(5 * x)}}) for x in range(1, 9) for y in "ab"]
    assert list_differences(runs) == ["Cells differ in rounds: from 5 for x=1, to 40 for x=8."]


def test_differences_name_cells_by_few_labels():
    runs = []
    for screen, graph, attackers in product(("auto", "median"), ("ring", "star"), "012"):
        taken = "median" if screen == "median" or graph == "ring" or attackers == "2" else "krum"
        labels = {"screen": screen, "topology": graph, "byzantine": attackers}
        runs.append(Planned(labels, 0, {"": {"screen": screen}}, {"": {"algorithm": "diffusion", "screen": taken}}))
    assert list_differences(runs) == [
        "Cells differ in screen: with screen=auto, median for topology=ring, or byzantine=2; otherwise krum."
    ]


def tabulate(placements: dict[str, set[int]], **layout):
    """Return the table of runs in which the error of a rank is its number."""
    tasks = tuple((rank, "") for rank in range(5))
    results = []
    for label, attackers in placements.items():
        ranks = {rank: {"test_rmse": float(rank)} for rank in range(5) if rank not in attackers}
        results.append(Result({"byzantine": label}, 0, ranks, {}, 0.0, tasks=tasks))
    table = summarise_results(results, {"byzantine": [*placements]}, Layout(("byzantine",), **layout))
    return [table.cells[row, ""].mean for row in table.rows], " ".join(note.text for note in table.notes)


def test_nested_placements_score_the_ranks_that_are_always_honest():
    nested = {"0": set(), "1": {4}, "2": {3, 4}}
    assert tabulate(nested) == ([1, 1, 1], "All cells score the 3 of 5 ranks that are honest in each of them.")
    assert tabulate(nested, where={"byzantine": ["0"]}) == ([2], "")


def test_competing_placements_score_the_ranks_that_are_honest_in_all():
    means, notes = tabulate({"0": set(), "first": {0}, "last": {4}})
    assert means == [2, 2, 2]
    assert "honest in all of them: ranks 1, 2, 3." in notes


def compare_graphs(attackers, sizes=(6, 6), layout=Layout(("topology",))):  # noqa: B008
    """Return a table in which rank 0 has a hard task, and the other ranks and all medians do better on the mesh."""
    results = []
    for (index, graph), screen, seed in product(enumerate(("star", "mesh")), ("average", "median"), range(3)):
        error = 3 - index - (screen == "median") + seed / 10
        ranks = {rank: {"test_rmse": error + 50 * (rank == 0)} for rank in {*range(sizes[index])} - attackers[index]}
        tasks = tuple((rank, f"rank {rank}") for rank in range(sizes[index]))
        results.append(Result({"topology": graph, "screen": screen}, seed, ranks, {}, 0.0, tasks=tasks))
    table = summarise_results(results, {"topology": ["star", "mesh"], "screen": ["average", "median"]}, layout)
    stars = [" ".join((*row, column)).strip() for (row, column), cell in table.cells.items() if cell.best]
    return stars, " ".join(note.text for note in table.notes), table


def test_the_star_goes_to_the_graph_on_which_the_same_ranks_do_better():
    stars, notes, table = compare_graphs([{0}, {1}])
    assert (stars, table.scored) == (["mesh"], "4 of 6")
    assert "ranks 2, 3, 4, 5." in notes
    assert compare_graphs([{0, 2}, {1, 3}])[0] == ["mesh"]  # Half of the honest ranks are enough.


@pytest.mark.parametrize(
    ("attackers", "sizes", "reason"),
    [([{0, 2, 4}, {1, 3, 4}], (6, 6), "less than half"), ([set(), set()], (9, 6), "numbers of ranks")],
)
def test_cells_without_enough_common_ranks_get_no_star(attackers, sizes, reason):
    stars, notes, _ = compare_graphs(attackers, sizes)
    assert not stars
    assert re.search(f"No star is given where [^.]*{reason}", notes)


def test_cells_that_do_not_compete_keep_their_ranks():
    stars, notes, table = compare_graphs([{0}, {1}], layout=Layout(("screen",), "topology"))
    assert sorted(stars) == ["median mesh", "median star"]
    assert table.cells[("median",), "mesh"].mean == pytest.approx(11.1)
    assert "Cells score different ranks" in notes


@pytest.mark.study_figure
def test_every_form_of_a_table_names_the_differences(command):
    command(f"{STUDY} --algorithm laplacian:strength=1 --attack gaussian --screen trimmed-mean --over byzantine=0,2")
    rounds = {
        run.taken[""]["rounds"]
        for run in read_stored_runs(Path("study")).values()
        if "algorithm laplacian" in run.taken
    }
    assert len(rounds) == 2
    command("report study --html")
    complete = [Path("study", name).read_text() for name in ("study.html", "table-notes.txt")]
    complete += [command(f"report study --format {form}") for form in ("csv", "json")]
    for form in complete:
        assert all(f"{count} for byzantine=" in form for count in rounds)
        assert "b of trimmed-mean: 1 for byzantine=0; 2 for byzantine=2" in form
        assert "laplacian has solver=gradient" in form
    brief = [command(f"report study --format {form}") for form in ("text", "markdown")]
    brief += [Path("study/figure.txt").read_text()]
    for form in brief:
        words = " ".join(form.split())
        assert re.search(r"Cells also differ in [^.]*rounds[^.]*b of trimmed-mean", words)
        assert "the 4 of 6" in words
        assert "fast solver is unsafe" not in words


def test_a_named_solver_stays_and_its_loss_is_named(command):
    command(f"{STUDY} --rounds 3 --algorithm laplacian:solver=fast --over screen=average,median")
    legend = json.loads(command("report study --json"))["legend"]
    assert "For screen=median, solver=fast is replaced by gradient: " in legend
    assert "differ in solver" not in legend


@pytest.mark.parametrize(
    ("options", "cells", "replacement"),
    [
        (
            "--screen median --over algorithm=laplacian:solver=fast,laplacian:solver=gradient",
            "algorithm=laplacian:solver=fast",
            "solver=fast is replaced by gradient",
        ),
        ("--screen gate-cap-anchor --held-out 0 --over test=0.2,0.3", "all cells", "--held-out 0 is replaced by 0.3"),
    ],
)
def test_a_replaced_setting_is_named_once_although_the_cells_agree(command, capsys, options, cells, replacement):
    command(f"{STUDY} --rounds 3 {options}")
    assert not cli.main(["report", "study", "--json"], standalone_mode=False)
    printed = capsys.readouterr()
    assert f"For {cells}, {replacement}: " in json.loads(printed.out)["legend"]
    assert replacement not in printed.err


def test_personalised_cells_show_the_error_of_the_method(command):
    command(f"{STUDY} --rounds 20 --algorithm diffusion --screen median --over personalise=false,true")
    plain, personalised, _ = csv.DictReader(StringIO(command("report study --format csv")))
    assert (plain["personalised"], personalised["personalised"]) == ("0", "1")
    assert personalised["method_mean"] == plain["mean"] != personalised["mean"]
    for form in ("text", "markdown", "latex"):
        table = command(f"report study --format {form}").replace("$", "")
        assert table.count(f"[{float(plain['mean']):.3f}]") == 1
        assert "personalised by a last step" in " ".join(table.split())


@pytest.mark.parametrize(
    ("options", "marks"),
    [
        ("--algorithm laplacian:step_size=0.02 --over rounds=15,600", [1, 0]),
        ("--algorithm laplacian:strength=1 --stop settled=0.01% --over rounds=3,600", [1, 0]),
        ("--algorithm auto --over rounds=1,0", [1, 0]),
    ],
)
def test_cells_say_that_they_have_not_converged(command, options, marks):
    command(f"{STUDY} {options}")
    assert [cell["unconverged"] for cell in json.loads(command("report study --json"))["cells"]] == [*marks, 0]
    assert command("report study").count("(u)") == 2  # the cell and its explanation
    assert command("report study --format latex").count(r"\ddag{}") == 2


def test_a_table_names_the_common_test_set(command):
    command(f"{STUDY} --rounds 2 --set test_set=common --over algorithm=diffusion,pdmm")
    assert "common test set" in json.loads(command("report study --json"))["legend"]
