"""A table names the cells that did not test what their labels say, and no others."""

from __future__ import annotations

import json

import pytest

from dmtl.study._mpi_run import run_on_mpi
from dmtl.study._results import Result
from dmtl.study._untested import describe_untested_cells
from dmtl.study.runs import RUNS_FILE, run_once
from tests.support.commands import dmtl

STUDY = "study --data synthetic:rows=20,features=3 --ranks 7 --rounds 8 --seeds 2 --jobs 1 --out study"
ATTACKED = "--algorithm laplacian:strength=1 --byzantine 1"
WORDS = ("ranks is a", "same graph", "identical", "no honest message", "no way to act")


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "300")


def list_findings(*arguments):
    done = dmtl(*arguments)
    assert done.code == 0, done.stderr
    return [line for line in done.stdout.splitlines() if any(words in line for words in WORDS)]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (
            "--over topology=ring,torus,path,complete",
            ["A torus of 7 ranks is a ring", "The values ring and torus of topology are the same graph."],
        ),
        (
            "--algorithm local --over topology=complete,random-regular:d=6,ring",
            ["The values complete and random-regular:d=6 of topology are the same graph."],
        ),
        (
            "--algorithm diffusion --over weights=metropolis,uniform --over topology=ring,star",
            ["The values metropolis and uniform of weights give identical results for topology=ring."],
        ),
        (
            f"{ATTACKED} --screen trimmed-mean --over topology=ring,complete --over attack=sign-flip,alie",
            ["For topology=ring, the honest ranks used no honest message"],
        ),
        (
            f"{ATTACKED} --topology complete --over attack=none,sleeper:t0=1000,sign-flip",
            ["For attack=sleeper:t0=1000, the attack had no way to act"],
        ),
        (
            f"{ATTACKED} --topology complete --screen median --over attack=sign-flip,nan",
            ["For attack=nan, the attack had no way to act"],
        ),
        (
            "--topology complete --byzantine 1 --algorithm auto --over attack=nan,extreme,alie",
            ["For attack=nan, or attack=extreme, the attack had no way to act"],
        ),
        ("--topology complete --over algorithm=local,pdmm --over byzantine=0,1 --over attack=alie,silent", []),
    ],
)
def test_cells_that_tested_nothing_are_named(options, expected):
    findings = list_findings(*f"{STUDY} {options}".split())
    assert len(findings) == len(expected), findings
    assert all(map(str.startswith, findings, expected)), findings


def test_a_study_of_an_earlier_release_still_shows_its_identical_results(tmp_path):
    list_findings(*f"{STUDY} --over topology=ring,torus".split())
    file = tmp_path / "study" / RUNS_FILE
    lines = [json.loads(line) | {"warnings": [], "kinds": [""]} for line in file.read_text().splitlines()]
    earlier = [{key: line[key] for key in line.keys() - {"graph", "isolated", "minority_share"}} for line in lines]
    file.write_text("".join(f"{json.dumps(line)}\n" for line in earlier))
    assert list_findings("report", "study") == ["The values ring and torus of topology give identical results."]


@pytest.mark.mpi
def test_ranks_of_mpi_give_the_same_evidence():
    raw = {"data": "synthetic:tasks=3,rows=20", "rounds": 6, "algorithm": "laplacian", "screen": "trimmed-mean:b=1"}
    raw |= {"force": True}
    simulated = run_once("", raw)
    real = run_on_mpi("", raw | {"transport": "sync"})
    assert (real.isolated, real.graph) == (simulated.isolated, simulated.graph)
    assert real.isolated == 3


def make_result(screen, seed, loss, isolated=0):
    return Result({"screen": screen}, seed, {rank: {"loss": loss} for rank in range(6)}, {}, 0.0, isolated=isolated)


@pytest.mark.parametrize(("losses", "is_identical"), [((1.0, 2.0), True), ((1.0, 3.0), False), ((3.0, 2.0), False)])
def test_cells_are_identical_only_if_all_their_seeds_are(losses, is_identical):
    results = [make_result("median", seed, loss) for seed, loss in enumerate((1.0, 2.0))]
    results += [make_result("krum", seed, loss) for seed, loss in enumerate(losses)]
    notes = [note.text for note in describe_untested_cells(results)]
    assert notes == ["The values median and krum of screen give identical results."] * is_identical


@pytest.mark.parametrize(
    ("isolated", "ranks", "is_essential"),
    [(2, "some", False), (3, "at least half of the", True), (5, "at least half of the", True), (6, "the", True)],
)
def test_the_note_on_isolated_ranks_says_how_many_they_are(isolated, ranks, is_essential):
    (note,) = describe_untested_cells([make_result("median", 0, 1.0), make_result("krum", 0, 2.0, isolated)])
    assert note.text == f"For screen=krum, {ranks} honest ranks used no honest message in any logged round."
    assert note.is_essential == is_essential
