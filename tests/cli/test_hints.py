"""Notes and refusals name the way out, and following them does no harm."""

from __future__ import annotations

import re
from dataclasses import replace
from types import SimpleNamespace

import click
import numpy as np
import pytest

import dmtl
from dmtl.cli import start
from dmtl.cli.main import cli
from dmtl.inputs.cells import is_date
from dmtl.results.report.grid import build_grid
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import summarise_run
from tests.support.runs import summary_of


def run_command(text):
    cli(text.split(), standalone_mode=False)


def begin(capsys, **settings):
    plan = dmtl.plan(dmtl.load({"ranks": 4, "algorithm": "diffusion", **settings}))
    console = start.Console(plan, SimpleNamespace(first=True), quiet=False)
    console.on_begin()
    return plan, console, capsys.readouterr().err


def test_a_long_run_names_its_length_unless_the_user_has(capsys, monkeypatch):
    monkeypatch.setattr(start, "_MANY_ROUNDS", 100)
    attack = {"byzantine": [0], "topology": "complete", "screen": "median"}
    plan, _, printed = begin(capsys, **attack)
    assert f"plans {plan.config.rounds:,} rounds" in printed
    assert "--rounds" not in begin(capsys, rounds=5000, **attack)[2]

    monkeypatch.setattr(start, "PROGRESS_SECONDS", -1)
    _, console, printed = begin(capsys)
    assert "--rounds" not in printed
    for round in (1, 2):
        console.on_evaluation(SimpleNamespace(round=round, losses=[1.0], nodes=[], numbers=[]))
    assert capsys.readouterr().err.count("for up to 10,000 rounds; --rounds") == 1


def test_an_ending_has_the_log_loss_of_the_report_and_leaves_the_guarantee_to_it(tmp_path, capsys):
    rows = [f"s{row % 5},{row % 13},{row % 7},{'yes' if row % 13 == 0 else 'no'}" for row in range(400)]
    (tmp_path / "t.csv").write_text("\n".join(["task,a,b,y", *rows]))
    options = "--algorithm laplacian --topology complete --byzantine 1 --screen auto --rounds 6"
    run_command(f"run --data {tmp_path}/t.csv --target y {options} --out {tmp_path}/run")
    printed = " ".join(capsys.readouterr().err.split())
    assert "personalising limits" not in printed
    report = summarise_run(read_run(tmp_path / "run"))
    assert "personalising limits" in report.defence.guarantee
    ours, alone = map(float, re.search(r"log loss: (\S+); (\S+) alone", printed).groups())
    assert (ours, alone - ours) == pytest.approx((report.classes.log_loss, report.classes.gain), abs=2e-3)


def test_dates_are_told_from_amounts():
    assert all(map(is_date, ["2024-01-31", "31.1.2024", "1/31/24", "2024-01-31T10:00Z", "2024Q1", "3 May 2024"]))
    assert not any(map(is_date, ["12 kg", "10-19", "1000-2000", "2024", "2024.5", "May", "10:30"]))


def test_dates_are_never_advised_as_categories(tmp_path):
    rows = [f"{task},2024-{1 + day // 28:02}-{1 + day % 28:02},{day},{day}.5" for task in "abc" for day in range(60)]
    (tmp_path / "t.csv").write_text("\n".join(["task,date,x,y", *rows]))
    data = f"{tmp_path}/t.csv,categories=onehot"
    with pytest.raises(dmtl.ConfigError, match="a date") as refusal:
        dmtl.plan(dmtl.load({"data": data}))
    assert [*refusal.value.advice] == [("data.drop", ("date",))]
    assert "error on other dates" in " ".join(dmtl.plan(dmtl.load({"data": f"{data},text=date"})).pool.notes)


@pytest.mark.parametrize("header", ["station,lat,lon", "site,x,y", "Birr,53.08,-7.88"])
def test_coordinates_are_no_links(tmp_path, header):
    path = tmp_path / "g.csv"
    path.write_text("\n".join([header, *(f"s{site},5{site}.93,-{site}.25" for site in range(5))]))
    with pytest.raises(dmtl.ConfigError, match="looks like coordinates"):
        run_command(f"topology {path}")


@pytest.mark.parametrize("links", [["a,b", "b,c", "c,d", "d,e", "e,a"], ["a,z", "b,z", "c,z", "d,z", "e,z"]])
def test_links_may_have_coordinates(tmp_path, links):
    path = tmp_path / "g.csv"
    path.write_text("\n".join(["site1,site2,lat,lon", *(f"{link},51.5,7.25" for link in links)]))
    assert dmtl.plan(dmtl.load({"topology": str(path)})).topology.size == len({*",".join(links).split(",")})


@pytest.mark.parametrize(("given", "meant"), [("--html c.html", "--out c "), ("--plot c.png", "--figure c.png")])
def test_a_file_name_in_the_wrong_place_names_its_option(given, meant):
    with pytest.raises(click.UsageError, match=meant):
        run_command(f"report a b {given}")


def test_a_topology_takes_its_ranks_as_mpirun_does(capsys):
    run_command("topology ring -n 20")
    printed = capsys.readouterr().out
    run_command("topology ring --ranks 20")
    assert printed == capsys.readouterr().out


def test_the_table_of_screens_keeps_personalised_runs_apart_and_omits_shared_settings():
    plain = replace(summary_of([4.0]), algorithm="pdmm:cap=1,screened=True", screen="median", attack="", error=4.0)
    personalised = replace(plain, error=2.0, unpersonalised_error=4.0)
    table = build_grid([plain, personalised, replace(plain, algorithm="pdmm:cap=2,screened=True", screen="none")])
    assert table.rows == ("pdmm:cap=1, median", "pdmm:cap=1, median, personalised", "pdmm:cap=2, none")
    assert [table.format_cell(row, 0) for row in (0, 1)] == ["4.00", "2.00 (4.00)"]


def test_a_1_is_far_from_a_nearly_constant_column():
    pd = pytest.importorskip("pandas")
    rare = np.tile([0.002] + [0.0] * 19, 4)
    rare[0] = 1
    table = pd.DataFrame({"site": np.repeat([*"abcd"], 20), "rare": rare, "y": np.sin(np.arange(80))})
    with pytest.warns(Warning, match="rare"):
        model = dmtl.fit(table, target="y", task="site", folds=0, progress=False)
    with pytest.warns(UserWarning, match="extrapolates far"):
        model.predict(pd.DataFrame({"site": ["d"], "rare": [1.0]}))
